//! Queries the installed QEMU's version and machine types, by starting it without a machine.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::process::Command;

use super::qmp::Qmp;
use super::spawn::kill_with_parent;
use crate::error::{Error, QmpError, Result};
use crate::machine::Chipset;

/// How long QEMU may take to answer a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The properties of the installed QEMU.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Capabilities {
    /// The version for display, e.g. `10.0.2 (Debian 1:10.0.2+ds-2)`.
    pub version: String,
    /// Major and minor version.
    pub release: (u32, u32),
    /// The versioned machine type that `pc` is an alias of. A guest keeps it, so that it can migrate across QEMU
    /// versions.
    pub machine: String,
}

impl Capabilities {
    /// Whether an I/O thread is safe for these disks. A guest can't see the thread, so it migrates between a QEMU with
    /// one and a QEMU without.
    ///
    /// - Before 9.0 its disks need a lock that QEMU mishandles: 7.2 aborts when an NBD disk is resized.
    /// - With a file, QEMU 10.0 can lose the interrupt of a request that completes while the VM is being paused. The
    ///   guest then waits for that disk for ever.
    pub fn has_reliable_io_thread(&self, disks: &[crate::DiskSpec]) -> bool {
        self.release >= (9, 0) && !disks.iter().any(|disk| matches!(disk.source, crate::DiskSource::File { .. }))
    }

    /// Whether virtio-net has properties for UDP segmentation offload. An older QEMU never offers it.
    pub fn knows_uso(&self) -> bool {
        self.release >= (8, 2)
    }

    /// Returns the newest versioned machine type with this chipset. QEMU releases both under the same version.
    pub fn newest_machine(&self, chipset: Chipset) -> String {
        match chipset {
            Chipset::Pc => self.machine.clone(),
            Chipset::Q35 => {
                self.machine.strip_prefix("pc-i440fx-").map_or("q35".into(), |version| format!("pc-q35-{version}"))
            }
        }
    }
}

#[derive(Deserialize)]
struct Version {
    qemu: Numbers,
    #[serde(default)]
    package: String,
}

#[derive(Deserialize)]
struct Numbers {
    major: u32,
    minor: u32,
    micro: u32,
}

#[derive(Deserialize)]
struct Machine {
    name: String,
    alias: Option<String>,
}

pub(super) async fn query(binary: &Path) -> Result<Capabilities> {
    let queries = |qmp: Qmp| async move {
        let version = qmp.execute("query-version", Value::Null, QUERY_TIMEOUT).await?;
        let machines = qmp.execute("query-machines", Value::Null, QUERY_TIMEOUT).await?;
        parse_capabilities(version, machines).map_err(|error| QmpError::Lost {
            instance: "(none)".into(),
            command: "query-machines".into(),
            reason: error.to_string(),
        })
    };
    with_probe_qemu(binary, "tcg", queries).await
}

/// Starts QEMU without a machine, runs `queries` against it, and kills it.
pub(super) async fn with_probe_qemu<T, F>(binary: &Path, accelerator: &str, queries: impl FnOnce(Qmp) -> F) -> Result<T>
where
    F: Future<Output = std::result::Result<T, QmpError>>,
{
    let (ours, theirs) = socket_pair().map_err(Error::io("make a socket pair"))?;
    let mut command = Command::new(binary);
    command
        .args(["-machine", "none", "-accel", accelerator, "-nodefaults", "-no-user-config"])
        .args(["-display", "none", "-S", "-qmp", "stdio"])
        .env("LC_ALL", "C")
        .stdin(theirs.0)
        .stdout(theirs.1)
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    // QEMU outlives the end of its input, and a daemon that exits or is killed drops nothing.
    kill_with_parent(command.as_std_mut());
    let spawned = command.spawn();
    // Closes the child's end of the socket here, so that its exit ends the queries.
    drop(command);
    let mut child = spawned.map_err(|source| spawn_error(binary, source))?;
    let (qmp, conversation) = Qmp::open(ours, "(none)", |_| {});
    let result = queries(qmp).await;
    conversation.abort();
    // The queries are done; kill and reap it.
    let _ = child.start_kill();
    let output = tokio::time::timeout(QUERY_TIMEOUT, child.wait_with_output()).await;
    result.map_err(|source| Error::Capabilities {
        binary: binary.to_owned(),
        said: match output {
            Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim_end().to_owned(),
            _ => String::new(),
        },
        source: Box::new(source),
    })
}

/// Returns a socket pair: our end, and the other as a child's standard input and output.
fn socket_pair() -> io::Result<(UnixStream, (OwnedFd, OwnedFd))> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, (theirs.try_clone()?.into(), theirs.into())))
}

pub(super) fn parse_capabilities(version: Value, machines: Value) -> serde_json::Result<Capabilities> {
    let version: Version = serde_json::from_value(version)?;
    let machines: Vec<Machine> = serde_json::from_value(machines)?;
    let pc = machines.into_iter().find(|machine| machine.alias.as_deref() == Some("pc"));
    let Numbers { major, minor, micro } = version.qemu;
    let package = if version.package.is_empty() { String::new() } else { format!(" ({})", version.package) };
    Ok(Capabilities {
        version: format!("{major}.{minor}.{micro}{package}"),
        release: (major, minor),
        machine: pc.map_or_else(|| "pc".to_owned(), |machine| machine.name),
    })
}

/// Converts a spawn error, recognizing a missing executable.
pub(super) fn spawn_error(binary: &Path, source: std::io::Error) -> Error {
    if source.kind() == std::io::ErrorKind::NotFound {
        Error::MissingBinary { binary: binary.to_owned(), package: "qemu-system-x86" }
    } else {
        Error::io(format!("start {}", binary.display()))(source)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use serde_json::json;

    use super::*;
    use vm_handle::Pidfd;

    #[test]
    fn the_versioned_machine_behind_pc_is_found() {
        let version = json!({"qemu": {"major": 10, "minor": 0, "micro": 2}, "package": "Debian 1:10.0.2"});
        let machines = json!([
            {"name": "pc-i440fx-9.2", "cpu-max": 255},
            {"name": "pc-q35-10.0", "alias": "q35"},
            {"name": "pc-i440fx-10.0", "alias": "pc", "x-new": true},
        ]);
        let result = parse_capabilities(version, machines).unwrap();
        assert_eq!(result.version, "10.0.2 (Debian 1:10.0.2)");
        assert_eq!(result.machine, "pc-i440fx-10.0");
    }

    #[tokio::test]
    async fn a_program_that_fails_is_quoted() {
        // `ls` rejects QEMU's options.
        let message = query(Path::new("/bin/ls")).await.unwrap_err().to_string();
        assert!(message.contains("invalid option"), "{message}");
    }

    /// The kernel treats the end of the thread that started a child like the end of its process.
    #[tokio::test]
    async fn a_probe_ends_with_its_parent() {
        let runtime = tokio::runtime::Handle::current();
        let parent = std::thread::spawn(move || {
            let _entered = runtime.enter();
            let queries = |_| std::future::pending::<std::result::Result<(), QmpError>>();
            let mut probe = Box::pin(with_probe_qemu(Path::new("qemu-system-x86_64"), "tcg", queries));
            assert!(probe.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let pid = std::fs::read_to_string("/proc/thread-self/children").unwrap().trim().parse().unwrap();
            (probe, Pidfd::open(pid).unwrap())
        });
        let (_probe, qemu) = parent.join().unwrap();
        tokio::time::timeout(QUERY_TIMEOUT, qemu.exited()).await.expect("QEMU has exited").unwrap();
    }

    #[tokio::test]
    async fn a_missing_program_names_its_package() {
        let error = query(Path::new("/nonexistent/qemu-system-x86_64")).await.unwrap_err();
        let message = error.to_string();
        assert!(message.contains("/nonexistent/qemu") && message.contains("qemu-system-x86"), "{message}");
    }
}
