//! The master loses power while a configuration file is applied.

use anyhow::ensure;

use super::{Trial, WAIT_TIMEOUT};
use crate::other_node;
use crate::wait::eventually;

const FILE: &str = "/run/torture.toml";
/// Each takes a job, so the fault comes long before the last.
const NETWORKS: usize = 40;

pub(super) fn interrupt(trial: &mut Trial<'_, '_>) -> anyhow::Result<()> {
    let survivor = other_node(trial.node);
    let before = trial.cardume("config export networks")?;
    let network = r"[networks.applied$i]\nnetwork = '10.77.$i.0/24'\ntags = ['applied']\n";
    trial.shell(survivor, &format!("for i in $(seq {NETWORKS}); do printf \"{network}\"; done >{FILE}"))?;

    let (apply, node) = (["cardume", "config", "apply", "-f", FILE], trial.lab.node(survivor)?);
    let first_run = std::thread::scope(|scope| {
        let applying = scope.spawn(|| node.command(apply).timeout(WAIT_TIMEOUT).output());
        eventually("the first network is added", WAIT_TIMEOUT, || {
            ensure!(trial.cardume("network list")?.contains("applied"), "there is none");
            Ok(())
        })?;
        ensure!(!applying.is_finished(), "the file was applied before the power could be cut");
        trial.cut_power()?;
        anyhow::Ok(applying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    })?;
    if !first_run.status.success() {
        trial.outcome.outcome += "; the file was applied again";
        trial.shell(survivor, &apply.join(" "))?;
    }
    trial.cardume(&format!("config diff {FILE}"))?;

    let remove = format!("seq -f applied%g {NETWORKS} | xargs -n 1 cardume network remove; rm {FILE}");
    trial.shell(survivor, &remove)?;
    let after = trial.cardume("config export networks")?;
    ensure!(after == before, "the networks were\n{before}\nand are now\n{after}");
    Ok(())
}
