//! Named points at which a test holds the daemon, to end something exactly there.
//!
//! They exist only with the cargo feature `fault-points`, which only dev-dependencies enable, and only in a daemon that was
//! started with `CARDUME_FAULT_POINTS` naming a directory. A point `P` holds whoever comes to it while the file `P` is in
//! that directory; `P.reached` is made as soon as somebody is held. Points are
//! - `master.CALL.before` and `master.CALL.after`: the master is about to ask a node, or has its answer;
//! - `master.COMMIT.before` and `master.COMMIT.after`, with the name of the first command of a proposal of a job;
//! - `node.CALL.before` and `node.CALL.after`: a node is about to do what it was asked, or is about to answer;
//! - `node.sending.begun` and `node.sending.complete`: the first of a guest's memory has left the source, and no more leaves
//!   it while it is held; the sending has ended, well or not, and nobody was told yet.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// Whether this build has fault points. Without them the compiler removes everything below.
const ENABLED: bool = cfg!(feature = "fault-points");

/// Environment variable that names the directory.
const VARIABLE: &str = "CARDUME_FAULT_POINTS";

/// How often the file is looked for while somebody is held.
const LOOK: Duration = Duration::from_millis(10);

/// The directory that the environment names. It is created: by that the lab sees that this build has fault points.
pub(crate) fn directory() -> std::io::Result<Option<PathBuf>> {
    let directory = if ENABLED { std::env::var_os(VARIABLE).map(PathBuf::from) } else { None };
    directory.iter().try_for_each(std::fs::create_dir_all)?;
    Ok(directory)
}

/// Comes to a point.
pub async fn point(folder: Option<&PathBuf>, name: impl FnOnce() -> String) {
    if ENABLED && let Some(folder) = folder {
        hold(folder, &name()).await;
    }
}

async fn hold(folder: &Path, name: &str) {
    let asked = folder.join(name);
    if !asked.exists() {
        return;
    }
    if let Err(error) = std::fs::write(folder.join(format!("{name}.reached")), "") {
        tracing::error!(%error, name, "a fault point could not be reported");
    }
    tracing::info!(name, "held at a fault point");
    while asked.exists() {
        tokio::time::sleep(LOOK).await;
    }
}
