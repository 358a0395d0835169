//! What differs in a run with fault tolerance.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use model::ft::FtState;
use protocol::wire::Resource;

use super::{Driver, SETTLE_TIMEOUT};
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Action, InstanceAction, Operation, Site};
use crate::wait::eventually;

impl Driver {
    /// Waits until every guest with `ft=on` is protected, unless a node is down. Returns those that are.
    pub(super) fn wait_for_sessions(&self, operation: &Operation) -> anyhow::Result<BTreeSet<String>> {
        let site = operation.site;
        let switched = match &operation.action {
            Action::Instance { action: InstanceAction::FtOn, .. } => Some(true),
            Action::Instance { action: InstanceAction::FtOff, .. } => Some(false),
            _ => None,
        };
        eventually("the guests with ft=on are protected", 2 * SETTLE_TIMEOUT, || {
            let rows: Vec<(String, bool, Option<FtState>)> =
                self.query(site, Resource::Instance, "name,hv/ft,ft_state")?;
            let mut protected = BTreeSet::new();
            for (name, has_ft, state) in rows {
                let wants_ft = switched.filter(|_| operation.instance() == Some(name.as_str())).unwrap_or(has_ft);
                let wanted =
                    if wants_ft && self.expected(site, &name)?.running { FtState::Protected } else { FtState::Off };
                ensure!(
                    state == Some(wanted) || self.model.is_degraded(site),
                    "{name} is {state:?}, and not {wanted:?}"
                );
                if state == Some(FtState::Protected) {
                    protected.insert(name);
                }
            }
            Ok(protected)
        })
    }

    /// Returns the protected instances whose primary is `node`.
    pub(super) fn protected_on(&self, site: Site, node: &str) -> anyhow::Result<Vec<String>> {
        if self.protected.is_empty() {
            return Ok(Vec::new());
        }
        let own = self.instances(site)?.into_iter().filter(|listed| listed.primary == node);
        Ok(own.map(|listed| listed.name).filter(|name| self.protected.contains(name)).collect())
    }

    /// Requires that the takeover from `failed` resumes a guest, unless its session had ended before.
    pub(super) fn check_resumed(&mut self, site: Site, name: &str, failed: &str) -> anyhow::Result<()> {
        let (outcome, reason) = eventually(&format!("{name} is taken over"), SETTLE_TIMEOUT, || {
            let rows: Vec<(String, String, Option<String>, Option<String>)> =
                self.query(site, Resource::Instance, "name,pnode,ft_takeover,ft_takeover_reason")?;
            let (_, primary, outcome, reason) = rows.into_iter().find(|row| row.0 == name).context("it is gone")?;
            // Until it moves, the outcome is that of an earlier takeover.
            ensure!(primary != failed, "it is still on {failed}");
            Ok((outcome.context("no outcome is recorded")?, reason.unwrap_or_default()))
        })?;
        let is_resumed = outcome == "resumed";
        let had_ended = reason.starts_with("it was not protected; the last recorded cause");
        ensure!(is_resumed || had_ended, "{name} was protected, but was {outcome}: {reason}");
        self.resumed_guests += usize::from(is_resumed);
        Ok(())
    }

    /// Waits until a checkpoint covers the driver's writes, since a takeover rightly rewinds all others. A snapshot is
    /// complete only then (F11).
    pub(super) fn wait_for_checkpoints(&mut self, site: Site) -> anyhow::Result<()> {
        for name in self.protected.clone() {
            self.cardume(site, &format!("snapshot create {name} final"), Outcome::Succeeds)?;
            self.cardume(site, &format!("snapshot remove -f {name} final"), Outcome::Succeeds)?;
        }
        Ok(())
    }
}
