//! Starts a QEMU as for a guest, and ends it as soon as it has answered. No table, event or log knows of it.

use std::sync::Arc;

use super::Inner;
use super::command::StartMode;
use super::rundir::RunDir;
use crate::error::{Error, Result};
use crate::machine::MachineSpec;

impl Inner {
    /// See [`Hypervisor::try_start`](crate::Hypervisor::try_start).
    pub(super) async fn try_start(self: Arc<Self>, spec: MachineSpec) -> Result<()> {
        let _turn = self.trial.lock().await;
        let dir = RunDir::of_trial(&self.config.run_dir);
        let remove = || dir.remove().map_err(Error::io(format!("remove {}", dir.path().display())));
        // A daemon that died during a trial has taken its QEMU with it, but not the files.
        remove()?;
        let run = self.bring_up(&dir, MachineSpec { keeps_logs: false, ..spec }, StartMode::Trial).await?;
        run.kill()?;
        run.outcome().await.map_err(Error::io("wait for the end of QEMU"))?;
        remove()
    }
}
