//! The last step of a run: whatever the operations have made of the first cluster, its export must make an empty
//! cluster equal to it.

use std::fs;

use anyhow::ensure;

use super::Driver;
use super::setup::{POOL_DIRECTORY, SHARED, write_os_definition};
use crate::lifecycle::Lifecycle;
use crate::lifecycle::operation::Site;
use crate::{Config, Lab};

/// The other lab has neither this one's backup servers nor its image files.
const EXPORT: &str =
    "cardume config export cluster groups nodes pools networks rules instances firewall services alerts users ha";

impl Driver {
    pub(in crate::lifecycle) fn copy_config(&self, run: &Lifecycle) -> anyhow::Result<()> {
        // Its pool would need a second Ceph cluster.
        if run.config.ceph_osds > 0 {
            return Ok(());
        }
        let site = Site::First;
        let original = self.lab.run_checked(self.console(site), EXPORT)?;
        let mut config = Config { nodes: site.nodes().len() as u8, witness: false, ..run.config.clone() };
        config.dir.as_mut_os_string().push("c");
        config.daemon.push(format!("--os-search-path={SHARED}/os"));
        config.private_qemu |= self.ft;
        let lab = Lab::up(config)?;
        let shared = lab.client()?.files.shared();
        write_os_definition(&shared.join("os/pattern"))?;
        fs::create_dir(shared.join(site.cluster()))?;
        fs::write(shared.join("cluster.toml"), &original)?;
        lab.form_of(&Vec::from_iter(site.nodes().iter().map(|node| (*node).to_owned())), &["--lease=5000"])?;
        for node in site.nodes() {
            lab.run_checked(node, &format!("mkdir {POOL_DIRECTORY}"))?;
        }
        let apply = ["cardume", "config", "apply", "--force", &format!("{SHARED}/cluster.toml")];
        let applied = lab.node(site.node(0))?.command(apply).timeout(10 * super::SETTLE_TIMEOUT).output()?;
        ensure!(applied.code() == 0, "the export can't be applied:\n{original}\n{}{}", applied.stdout, applied.stderr);
        let copy = lab.run_checked(site.node(0), EXPORT)?;
        let settings =
            |text: &str| Vec::from_iter(text.lines().filter(|line| !line.starts_with("uuid = ")).map(str::to_owned));
        ensure!(settings(&copy) == settings(&original), "the export was\n{original}\nbut its copy has\n{copy}");
        Ok(lab.down()?)
    }
}
