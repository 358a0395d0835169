//! A node's view of the file system: the host's, with private writable directories and the other nodes' files hidden.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use crate::layout::Files;
use crate::pdu::PDU_DIR;

/// The directory of the commands (`gnt-cluster`, `cardume`, …) inside a node.
pub(crate) const BIN: &str = "/run/lab/bin";

/// Host directories that must exist because nodes mount over them.
pub(crate) const MOUNT_POINTS: [&str; 6] = [
    "/var/lib/cardume",
    "/var/log/cardume",
    "/srv/ganeti/file-storage",
    "/srv/ganeti/shared-file-storage",
    "/srv/ganeti/export",
    "/srv/cardume",
];

/// Sets up the mounts of the calling process, which must be PID 1 in its own namespaces.
pub(crate) fn make_private(files: &Files, member: &str) -> io::Result<()> {
    // Keep the following mounts from propagating to the host.
    mount_at(None, "/", None, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None)?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount_at(Some("proc"), "/proc", Some("proc"), safe | MsFlags::MS_NOEXEC, None)?;
    // sysfs shows the network namespace of the process that mounted it.
    mount_at(Some("sysfs"), "/sys", Some("sysfs"), safe | MsFlags::MS_NOEXEC, None)?;

    // Open the sources before the lab's directory is hidden by a mount.
    let [state, logs, disks, shared, exports, pools] = MOUNT_POINTS;
    let own = [
        (open_path(files.state(member))?, state),
        (open_path(files.logs(member))?, logs),
        (open_path(files.disks(member))?, disks),
        (open_path(files.shared())?, shared),
        (open_path(files.exports(member))?, exports),
        (open_path(files.hosts(member))?, "/etc/hosts"),
        (open_path(files.bin())?, BIN),
        (open_path(files.pdu_dir())?, PDU_DIR),
    ];
    let dir = files.dir().to_string_lossy().into_owned();
    mount_at(Some("tmpfs"), &dir, Some("tmpfs"), safe | MsFlags::MS_RDONLY, Some("size=4k,mode=0555"))?;
    mount_at(Some("tmpfs"), "/tmp", Some("tmpfs"), safe, Some("mode=1777"))?;
    mount_at(Some("tmpfs"), "/run", Some("tmpfs"), safe, Some("mode=0755"))?;
    mount_at(Some("tmpfs"), pools, Some("tmpfs"), safe, Some("mode=0755"))?;
    fs::create_dir_all(BIN)?;
    fs::create_dir_all(PDU_DIR)?;
    fs::create_dir_all("/run/lock")?;
    for (source, target) in own {
        let source = format!("/proc/self/fd/{}", source.as_raw_fd());
        mount_at(Some(&source), target, None, MsFlags::MS_BIND, None)?;
    }
    Ok(())
}

/// Opens a file with `O_PATH`.
fn open_path(path: PathBuf) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_PATH).open(&path).map_err(|error| with_path("open", &path, error))
}

fn mount_at(
    source: Option<&str>,
    target: &str,
    kind: Option<&str>,
    flags: MsFlags,
    options: Option<&str>,
) -> io::Result<()> {
    mount(source, target, kind, flags, options).map_err(|error| with_path("mount on", Path::new(target), error.into()))
}

fn with_path(action: &str, path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("can't {action} {}: {error}", path.display()))
}
