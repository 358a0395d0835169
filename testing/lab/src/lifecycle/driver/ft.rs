//! What differs in a run with fault tolerance.
//!
//! The guests are real VMs with real sessions, but they find nothing to boot. So the driver remains the only writer.

use std::collections::BTreeSet;

use anyhow::ensure;
use model::ft::FtState;
use protocol::wire::Resource;

use super::{Driver, SETTLE_TIMEOUT};
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Action, InstanceAction, Operation, Site};
use crate::wait::eventually;

/// Returns what is appended to an action's command.
pub(super) fn options(action: &InstanceAction) -> &'static str {
    use InstanceAction::*;
    match action {
        Add { .. } => " -H kvm:ft=on -B memory=128",
        // The firmware ignores the power button.
        Stop => " --timeout=0",
        Remove | Reboot | Failover | Export { shutdown: true, .. } | Restore { .. } | RestoreId { .. } => {
            " --shutdown-timeout=0"
        }
        _ => "",
    }
}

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
            let rows: Vec<(String, bool, Option<FtState>)> = self.query(site, Resource::Instance, "name,hv/ft,ft_state")?;
            let mut protected = BTreeSet::new();
            for (name, has_ft, state) in rows {
                let wants_ft = switched.filter(|_| operation.instance() == Some(name.as_str())).unwrap_or(has_ft);
                let wanted =
                    if wants_ft && self.expected(site, &name)?.running { FtState::Protected } else { FtState::Off };
                ensure!(state == Some(wanted) || self.model.is_degraded(site), "{name} is {state:?}, and not {wanted:?}");
                if state == Some(FtState::Protected) {
                    protected.insert(name);
                }
            }
            Ok(protected)
        })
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
