//! Starts the replica manager, on the listening sockets of the previous disk process if the guard has kept them.

use std::sync::Arc;
use std::time::Duration;

use mirror::manager::{Listeners, ReplicaManager, ReplicaManagerConfig};
use model::RunId;
use nbd::RunOfProcess;
use rpc::Identity;
use tokio::time::Instant;

use super::Server;
use crate::wire::{RECONNECT_DELAY, Settings};
use crate::{Error, Result};

/// How long a socket may be in use: the guard may be about to send it, or its previous owner about to close it.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);

impl Server {
    pub(super) async fn start(&self, settings: &Settings) -> Result<(Arc<ReplicaManager>, Arc<Identity>)> {
        // Xen's disks are opened by the daemon, as root.
        let runs = self.run_dir.join("kvm");
        let run_of = move |pid| hypervisor::run_of_process(&runs, pid)?.strip_prefix("run-")?.parse().ok().map(RunId);
        let config = ReplicaManagerConfig {
            node: settings.node,
            boot: settings.boot.clone(),
            dir: settings.replicas.clone(),
            run_dir: crate::manager_dir(&self.run_dir),
            listen: settings.listen,
            port: settings.listen.port(),
            user: Some(settings.qemu_user),
            runs: RunOfProcess::new(run_of),
            engine: mirror::engine::Config::default(),
            lease: mirror::driver::Lease::new(self.until.subscribe(), guard::boottime),
            strict: self.strict.subscribe(),
            exempt: self.exempt.subscribe(),
            on_thread_start: guard::priority::daemon_thread,
        };
        let identity = Arc::new(load_identity(settings).await?);
        let deadline = Instant::now() + BIND_TIMEOUT;
        let listeners = loop {
            match self.inherited(&config).map_or_else(|| Listeners::bind(&config), Ok) {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(RECONNECT_DELAY).await,
                listeners => break listeners.map_err(Error::of)?,
            }
        };
        let (replication, nbd) = (listeners.replication.try_clone(), listeners.nbd.try_clone());
        self.link
            .sockets
            .send_replace(Some(vec![replication.map_err(Error::of)?.into(), nbd.map_err(Error::of)?.into()]));
        let manager = ReplicaManager::start(config, listeners, identity.clone(), self.authority.clone(), drbd::start);
        Ok((manager.await.map_err(Error::of)?, identity))
    }

    /// Returns the sockets from the guard. If they have another address, the guard is made to close them.
    fn inherited(&self, config: &ReplicaManagerConfig) -> Option<Listeners> {
        let listeners = match self.link.sockets.borrow().as_deref()? {
            [replication, nbd] => {
                Listeners { replication: replication.try_clone().ok()?.into(), nbd: nbd.try_clone().ok()?.into() }
            }
            _ => return None,
        };
        if listeners.replication.local_addr().ok()? != config.listen {
            self.link.sockets.send_replace(Some(Vec::new()));
            return None;
        }
        Some(listeners)
    }
}

pub(super) async fn load_identity(settings: &Settings) -> Result<Identity> {
    let dir = settings.identity.clone();
    let loaded = fsutil::blocking(move || Identity::load(&dir)).await;
    loaded
        .map_err(Error::of)?
        .ok_or_else(|| Error(format!("there is no certificate in {}", settings.identity.display())))
}
