//! Lends a run the files that only the shared user can read, so that the run can still have a UID of its own.
//!
//! Whoever gave a file to that user meant it for QEMU. It is opened with that user's rights, not with root's.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{setfsgid, setfsuid};

use super::users::SharedUser;
use crate::error::{Error, Result};
use crate::machine::{Boot, MachineSpec, VncTls};

/// The directory with the copies, in that of the run.
const COPIES: &str = "lent";
/// What QEMU looks for in the directory of a TLS server.
const TLS_FILES: [&str; 5] = ["ca-cert.pem", "ca-crl.pem", "dh-params.pem", "server-cert.pem", "server-key.pem"];

/// Opens a CD image if only the shared user can read it.
pub(super) fn open_cdrom(shared: SharedUser, image: &Path) -> Result<Option<OwnedFd>> {
    let opened = shared.is_needed("-r", image).then(|| open(shared, image)).transpose();
    Ok(opened.map_err(Error::io(format!("open the CD image {}", image.display())))?.map(OwnedFd::from))
}

/// Copies such files if QEMU opens them by their paths, and changes `spec` to name the copies. Only root can enter the
/// run's directory, so QEMU reaches them through the returned descriptor.
pub(super) fn copy_files(shared: SharedUser, spec: &mut MachineSpec, run_dir: &Path) -> Result<Option<OwnedFd>> {
    let mut files = Vec::from_iter(spec.qemu.firmware.as_mut().map(|path| ("firmware", path)));
    if let Boot::Kernel { kernel, initrd, .. } = &mut spec.boot {
        files.push(("kernel", kernel));
        files.extend(initrd.as_mut().map(|path| ("initrd", path)));
    }
    files.retain(|(_, path)| shared.is_needed("-r", path));
    let tls_dir = match spec.vnc.as_mut().and_then(|vnc| vnc.tls.as_mut()) {
        Some(VncTls::X509 { dir, .. }) => Some(dir),
        Some(VncTls::Anonymous) | None => None,
    };
    let tls_dir = tls_dir.filter(|dir| TLS_FILES.iter().any(|name| shared.is_needed("-r", &dir.join(name))));
    if files.is_empty() && tls_dir.is_none() {
        return Ok(None);
    }

    let copies = run_dir.join(COPIES);
    let created = fs::create_dir(&copies).and_then(|()| fs::set_permissions(&copies, Permissions::from_mode(0o755)));
    let opened = created.and_then(|()| File::open(&copies));
    let opened = opened.map_err(Error::io(format!("create {}", copies.display())))?;
    let in_qemu = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let failed = |path: &Path| Error::io(format!("copy {} for QEMU", path.display()));
    for (name, path) in files {
        copy(shared, path, &copies.join(name)).map_err(failed(path))?;
        *path = in_qemu.join(name);
    }
    if let Some(dir) = tls_dir {
        for name in TLS_FILES {
            match copy(shared, &dir.join(name), &copies.join(name)) {
                // Some are optional, and QEMU names any other.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                outcome => outcome.map_err(failed(&dir.join(name)))?,
            }
        }
        *dir = in_qemu;
    }
    Ok(Some(opened.into()))
}

fn copy(shared: SharedUser, from: &Path, to: &Path) -> io::Result<()> {
    let mut source = open(shared, from)?;
    if !source.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut target = File::create_new(to)?;
    io::copy(&mut source, &mut target)?;
    target.set_permissions(Permissions::from_mode(0o444))
}

fn open(shared: SharedUser, path: &Path) -> io::Result<File> {
    as_user(shared, || File::open(path))
}

/// Opens a file with the shared user's rights. The IDs for file access belong to a thread, and end with it.
pub(super) fn as_user(shared: SharedUser, open: impl FnOnce() -> io::Result<File> + Send) -> io::Result<File> {
    let as_shared_user = || {
        setfsgid(shared.gid.into());
        setfsuid(shared.uid.into());
        open()
    };
    std::thread::scope(|scope| scope.spawn(as_shared_user).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;

    use super::*;

    const SHARED: SharedUser = SharedUser { uid: 64_777, gid: 64_777 };

    #[test]
    fn only_a_file_that_needs_the_shared_user_is_lent() {
        let file = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
        fs::write(&file, "kernel").unwrap();
        for (owner, mode, is_lent) in [(0, 0o600, false), (SHARED.uid, 0o600, true), (SHARED.uid, 0o640, false)] {
            chown(&file, Some(owner), Some(SHARED.gid)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            assert_eq!(open_cdrom(SHARED, file.path()).unwrap().is_some(), is_lent, "{owner} {mode:o}");

            let boot = Boot::Kernel { kernel: file.path().into(), initrd: None, args: String::new() };
            let (mut spec, run_dir) = (MachineSpec::new("vm1", "1", 64, 1, boot), tempfile::tempdir().unwrap());
            let copies = copy_files(SHARED, &mut spec, run_dir.path()).unwrap();
            let Boot::Kernel { kernel, .. } = &spec.boot else { unreachable!() };
            assert_eq!((copies.is_some(), kernel != file.path()), (is_lent, is_lent), "{owner} {mode:o}");
            assert_eq!(fs::read_to_string(kernel).unwrap(), "kernel");
        }
    }
}
