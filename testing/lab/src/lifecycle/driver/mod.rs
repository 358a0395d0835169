//! Executes operations on real clusters, and compares the result with the model.
//!
//! Changes are commands that an operator could type, and are recorded for the report. Observations use the daemons'
//! sockets and the nodes' files, which is cheaper. The driver waits for what the cluster does in the background, such as
//! a takeover, but never for bytes to become right.

mod checks;
mod class;
mod cluster;
mod config_copy;
mod damage;
mod ft;
mod ganeti;
mod identifiers;
mod import_host;
mod instance;
mod kvm;
mod observe;
mod older_data;
mod removable;
mod settings;
mod setup;
mod standby;
mod thin;
mod vanishing;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use super::Lifecycle;
use super::model::{Identity, Model, Outcome};
use super::operation::{Action, Label, Operation, Site};
use crate::{Lab, Output};

/// How long a command may take, and the cluster's work in the background.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// What has differed from the model.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    Command,
    Instances,
    Identifiers,
    Settings,
    Disks,
    Snapshots,
    Backups,
    Protection,
}

pub(super) struct Driver {
    lab: Lab,
    kvm: bool,
    ft: bool,
    /// The instances that were protected after the last operation.
    protected: BTreeSet<String>,
    met_sessions: usize,
    /// The protected instances whose primary the current operation has powered off.
    awaited_resumes: Vec<String>,
    resumed_guests: usize,
    /// The state before the current operation while its commands run, and after it during the checks.
    model: Model,
    commands: Vec<String>,
    /// Whether the first site reaches the repository through one of its nodes.
    is_target_on_node: bool,
    instance_uuids: BTreeMap<Identity, String>,
    identifiers: identifiers::History,
    backup_ids: BTreeMap<Label, String>,
    /// Empty until an operation needs them.
    removable: Vec<removable::Removable>,
    /// Whether each backup could be read, as last seen. Damage to a pack clears this.
    readable: BTreeMap<Label, bool>,
    /// Whether a pack was damaged since the last successful verification.
    may_have_damaged_pack: bool,
    seen_opcodes: BTreeSet<String>,
    compared_bytes: Cell<usize>,
}

impl Driver {
    pub fn start(run: &Lifecycle) -> anyhow::Result<Driver> {
        let (kvm, ft) = (run.kvm || run.ft, run.ft);
        Ok(Driver {
            lab: setup::start(run.config.clone(), kvm, ft)?,
            kvm,
            ft,
            protected: BTreeSet::new(),
            met_sessions: 0,
            awaited_resumes: Vec::new(),
            resumed_guests: 0,
            model: Model::default(),
            commands: Vec::new(),
            is_target_on_node: false,
            instance_uuids: BTreeMap::new(),
            identifiers: identifiers::History::default(),
            backup_ids: BTreeMap::new(),
            removable: Vec::new(),
            readable: BTreeMap::new(),
            may_have_damaged_pack: false,
            seen_opcodes: BTreeSet::new(),
            compared_bytes: Cell::new(0),
        })
    }

    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    pub fn into_lab(self) -> Lab {
        self.lab
    }

    pub fn commands(&self) -> &[String] {
        &self.commands
    }

    pub fn compared_bytes(&self) -> usize {
        self.compared_bytes.get()
    }

    pub fn met_sessions(&self) -> usize {
        self.met_sessions
    }

    pub fn resumed_guests(&self) -> usize {
        self.resumed_guests
    }

    pub fn execute(&mut self, operation: &Operation) -> Result<(), (Check, anyhow::Error)> {
        let concerns = |name: &String| operation.instance().is_none_or(|own| own == name.as_str());
        self.met_sessions += usize::from(self.protected.iter().any(concerns));
        let (next, outcome) = self.perform(operation).map_err(|error| (Check::Command, error))?;
        let before = std::mem::replace(&mut self.model, next);
        if let Some(failed) = self.model.powered_off {
            for name in std::mem::take(&mut self.awaited_resumes) {
                self.check_resumed(operation.site, &name, failed).map_err(|error| (Check::Protection, error))?;
            }
        }
        self.check(operation, &before)?;
        if self.kvm {
            self.check_identifiers(operation, outcome, &before).map_err(|error| (Check::Identifiers, error))?;
        }
        if self.ft {
            self.protected = self.wait_for_sessions(operation).map_err(|error| (Check::Protection, error))?;
        }
        Ok(())
    }

    /// Runs an operation's commands, and returns the model's next state and outcome.
    fn perform(&mut self, operation: &Operation) -> anyhow::Result<(Model, Outcome)> {
        let (next, outcome) = self.model.after(operation).context("the model does not define this operation")?;
        // These settings change no result, so the model does not know them.
        if outcome == Outcome::Succeeds && self.model.powered_off.is_none() && operation.kind() == "snapshot" {
            let count = self.commands.len();
            let (pacing, poll_max) = (["yes", "no"][count % 2], [0, 300, 1000][count % 3]);
            let line = format!("cluster modify -D drbd:pacing={pacing},poll-max={poll_max}");
            self.cardume(operation.site, &line, outcome)?;
        }
        match &operation.action {
            Action::Instance { instance, action } => self.act_on_instance(operation.site, instance, action, outcome)?,
            Action::Standby { instance, action } => self.act_on_standby(operation.site, instance, action, outcome)?,
            Action::Cluster(action) => self.act_on_cluster(operation.site, action, outcome)?,
        }
        if outcome == Outcome::Succeeds {
            self.check_opcodes(operation)?;
        }
        Ok((next, outcome))
    }

    fn is_up(&self, node: &str) -> bool {
        self.model.powered_off != Some(node)
    }

    /// Returns the node on which a site's commands are typed.
    fn console(&self, site: Site) -> &'static str {
        if self.is_up(site.node(0)) { site.node(0) } else { site.node(1) }
    }

    /// Runs a shell command without recording it.
    fn shell(&self, node: &str, line: &str, outcome: Outcome) -> anyhow::Result<Output> {
        let output = self.lab.node(node)?.command(["sh", "-c", line]).timeout(SETTLE_TIMEOUT).output()?;
        // Any other code is a usage error or a crash, and no refusal.
        let codes: &[i32] = match outcome {
            Outcome::Succeeds => &[0],
            Outcome::Fails => &[1],
            Outcome::Either => &[0, 1],
        };
        let (code, text) = (output.code(), format!("{}{}", output.stdout, output.stderr));
        ensure!(codes.contains(&code), "'{line}' exited with {code} instead of {}:\n{}", codes[0], text.trim_end());
        Ok(output)
    }

    fn run(&mut self, node: &str, line: &str, outcome: Outcome) -> anyhow::Result<Output> {
        let remark = if outcome == Outcome::Fails { "    # must fail" } else { "" };
        self.commands.push(format!("{node}# {line}{remark}"));
        self.shell(node, line, outcome)
    }

    fn cardume(&mut self, site: Site, arguments: &str, outcome: Outcome) -> anyhow::Result<Output> {
        self.run(self.console(site), &format!("cardume {arguments}"), outcome)
    }

    fn backup_id(&self, label: Label) -> anyhow::Result<&str> {
        self.backup_ids.get(&label).and_then(|id| id.get(..8)).context("the backup has no ID")
    }

    /// Returns the arguments that choose a backup.
    fn backup_choice(&self, label: Label) -> anyhow::Result<String> {
        let backup = self.model.backup(label).context("the model lacks the backup")?;
        Ok(format!("--id {} {}", self.backup_id(label)?, backup.name))
    }
}
