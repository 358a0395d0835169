//! Compares what the driver believes with QEMU's own state and with the running processes, regularly.
//!
//! A run's state follows from the events that we know of, and the runs are those that were started or adopted here.
//! Whatever changes either in another way would otherwise go unnoticed for good.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::run::Run;
use super::rundir::RunDir;
use super::{Inner, processes};
use crate::error::{Result, with_causes};
use crate::logs;
use crate::state::Running;

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A QEMU counts as silent when it has left a query unanswered for so many of these intervals in a row.
const SILENCE_INTERVAL: Duration = Duration::from_secs(10);
const SILENT_INTERVALS: u32 = 3;

impl Run {
    /// Drop it when the run has ended.
    pub(super) async fn check_regularly(&self) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.restore_files();
            if self.log.is_in(&self.dir) {
                logs::cap_logs(self.dir.path());
            }
            self.compare_state().await;
        }
    }

    /// Writes again what was deleted from the run's directory. The disk process serves only a QEMU that it finds there.
    pub(super) fn restore_files(&self) {
        if let Err(error) = self.dir.restore(&self.record, &self.process) {
            tracing::warn!(instance = self.record.instance, "{}", with_causes(&error));
        }
    }

    async fn compare_state(&self) {
        let (changes, believed) = (self.status.changes(), self.status.state());
        // One query without a timeout, so that none pile up.
        let mut query = pin!(self.refresh(Duration::MAX));
        let mut silent = 0;
        while timeout(SILENCE_INTERVAL, &mut query).await.is_err() {
            // The guard stops guests by a signal for as long as their node has no lease.
            silent = if self.process.is_stopped() { 0 } else { silent + 1 };
            if silent == SILENT_INTERVALS {
                let seconds = (SILENCE_INTERVAL * silent).as_secs();
                self.status.lose_control(format!("its QEMU has not answered for {seconds} s"));
            }
        }
        self.status.announce_difference(changes, believed);
    }
}

impl Inner {
    /// Adopts the QEMUs of this driver that it does not know. Fails if it can't tell that there are no more.
    pub(super) async fn adopt_unknown(self: &Arc<Self>) -> Result<Vec<Running>> {
        let inner = Arc::clone(self);
        let found = fsutil::blocking(move || processes::find(&inner.config, |run| !inner.table.contains(run))).await?;
        let mut adopted = Vec::new();
        for (record, process) in found {
            let dir = RunDir::of(&self.config.run_dir, &record.run);
            if let Some(run) = self.adopt_process(&dir, record, process).await? {
                tracing::warn!(instance = run.record.instance, run = run.record.run, "found a QEMU without a record");
                adopted.push(self.register(run).running());
            }
        }
        Ok(adopted)
    }

    pub(super) async fn watch_processes(self: Arc<Self>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.adopt_unknown().await {
                tracing::warn!("{}", with_causes(&error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::qemu::qmp::server::Server;
    use crate::qemu::run::tests::run_of;
    use crate::state::LiveState;

    async fn answer(server: &mut Server, status: &str) {
        for reply in [json!({"status": status}), json!({})] {
            let question = server.receive().await;
            server.send(json!({"return": reply, "id": question["id"]})).await;
        }
    }

    #[tokio::test]
    async fn a_change_without_an_event_is_noticed_and_an_unknown_state_is_named() {
        let root = tempfile::tempdir().unwrap();
        let (run, listener) = run_of(root.path(), std::process::id()).await;
        let mut server = Server::accept(&listener).await;
        server.greet().await;
        for (status, state, fault) in [
            ("running", LiveState::Running, None),
            ("suspended", LiveState::Asleep, None),
            ("dozing", LiveState::Unmanaged, Some("its QEMU is in the unknown state \"dozing\"")),
            ("internal-error", LiveState::Crashed, None),
        ] {
            let supervisor = run.status.migrations();
            tokio::join!(run.compare_state(), answer(&mut server, status));
            assert_eq!((run.running().state, run.running().unmanaged.as_deref()), (state, fault));
            assert!(supervisor.has_changed().unwrap(), "{status}");
        }
    }
}
