//! Clones an instance while its disks are in a pool with reflinks (protocol, C19).

use anyhow::ensure;

use super::Driver;
use crate::XfsPool;
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::{Role, Site};

impl Driver {
    /// The pool would not outlast a power failure, so all disks leave it again. A move copies each replica on its own
    /// node, and so the checks that follow see what each has shared.
    pub(super) fn thin_clone(
        &mut self,
        site: Site,
        name: &str,
        to: &str,
        snapshot: Option<&str>,
    ) -> anyhow::Result<()> {
        let source = self.listed(site, name)?;
        let (console, xfs) = (self.console(site), XfsPool::NAME);
        let nodes = format!("{}:{}", source.primary, source.node(Role::Secondary)?);
        let option = snapshot.map_or_else(String::new, |snapshot| format!("--snapshot {snapshot} "));
        let clone = format!("cardume instance clone -n {nodes} {option}{name} {to}");
        self.commands.push(format!("{console}# {clone}    # with its disks in a pool on XFS"));

        let run = |line: &str| self.shell(console, line, Outcome::Succeeds);
        let pool = XfsPool::add(&self.lab, site.nodes(), 320)?;
        for disk in 0..source.disks.len() {
            run(&format!("cardume disk move --pool {xfs} {name} {disk}"))?;
        }
        let log = run(&format!("{clone} 2>&1"))?.stdout;
        // A snapshot may be in doubt, or not yet on a new replica.
        ensure!(snapshot.is_some() || !log.contains("copying disk"), "the clone is not thin:\n{log}");
        for (disk, former) in source.pools.iter().enumerate() {
            run(&format!("cardume disk move --pool {former} {name} {disk}"))?;
        }
        for disk in 0..self.listed(site, to)?.disks.len() {
            run(&format!("cardume disk move --pool default {to} {disk}"))?;
        }
        pool.remove()
    }
}
