//! Files that vanish from the backup target, and come back.

use anyhow::{Context as _, ensure};

use super::Driver;
use super::setup::SHARED;
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Label, Site};

impl Driver {
    /// While a backup's files are away, the site must say so and prune nothing. Then the backup must be whole.
    pub(super) fn hide_backup(&mut self, site: Site, label: Label, with_receipt: bool) -> anyhow::Result<()> {
        let (node, id) = (self.console(site), self.backup_id(label)?.to_owned());
        let directories = if with_receipt { "snapshots receipts" } else { "snapshots" };
        let for_each = |command: String| format!("for dir in {directories}; do {command} || exit; done");
        let (home, away) = (format!("{SHARED}/backups/$dir"), format!("{SHARED}/away/$dir"));
        self.run(node, &for_each(format!("mkdir -p {away} && mv {home}/{id}* {away}")), Outcome::Succeeds)?;
        for command in ["prune", "verify --quick"] {
            let output = self.cardume(site, &format!("backup {command} --target nas"), Outcome::Fails)?;
            ensure!(output.stderr.contains(&id), "it does not miss the backup {id}: {}", output.stderr);
        }
        self.run(node, &for_each(format!("mv {away}/* {home}")), Outcome::Succeeds)?;
        self.cardume(site, "backup verify --quick --target nas", Outcome::Succeeds)?;
        let backup = self.model.backup(label).context("the model lacks the backup")?.clone();
        self.check_backup(site, &backup)
    }
}
