//! NFS and SMB shares, which each operation mounts for itself.
//!
//! So there is no mount to keep alive or to repair, and a server that hangs holds only the processes that use it.

use std::fs::File;
use std::io;
use std::time::Duration;

use model::backup::{Share, ShareProtocol};
use nix::mount::MsFlags;
use program::{Limit, Program};

use super::detached::{self, MOUNT_POINT, NONE, RESTRICTIONS};
use crate::error::{ErrorKind, Result};

/// Below the time that the master gives a new target.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// `soft` fails a request after about a minute and a half, so that a job can end; every file is synced before it
/// counts as written. The repository's locks are files, and another server must see a new one at once.
const NFS_OPTIONS: &str = "soft,timeo=150,retrans=2,retry=0,nolock,lookupcache=positive";
/// On a connection of its own, a password that has changed on the server is noticed at once.
const SMB_OPTIONS: &str = "soft,nosharesock,nohandlecache,file_mode=0600,dir_mode=0700";

/// Mounts a share, and returns its root directory.
pub(super) fn mount(share: &Share, is_read_only: bool) -> Result<File> {
    let attach = || {
        helper(share).dying_with_caller().run_blocking().map_err(|error| io::Error::other(explain(share, &error)))?;
        // The helpers don't know `nosymfollow`.
        let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | RESTRICTIONS;
        flags.set(MsFlags::MS_RDONLY, is_read_only);
        Ok(nix::mount::mount(NONE, MOUNT_POINT, NONE, flags, NONE)?)
    };
    detached::mount(attach)
        .map_err(|error| ErrorKind::Unreachable.because(format!("cannot mount {}: {error}", share.source())))
}

/// Returns the program that finds the server's address and agrees on a version with it.
fn helper(share: &Share) -> Program {
    let program = |name: &str, options: &str| {
        Program::new(name, Limit::Total(MOUNT_TIMEOUT)).args([
            share.source().as_str(),
            MOUNT_POINT,
            "-n",
            "-o",
            options,
        ])
    };
    match share.protocol {
        ShareProtocol::Nfs => program("mount.nfs", NFS_OPTIONS).of_package("nfs-common"),
        ShareProtocol::Smb => {
            let program = program("mount.cifs", &format!("{SMB_OPTIONS},{}", share.account_options()));
            let password = share.password.as_ref().map(|password| password.0.as_str()).unwrap_or_default();
            // Every user can read a process's arguments.
            program.of_package("cifs-utils").without_env("PASSWD").envs([("PASSWD_FD", "0")]).input(password)
        }
    }
}

/// `mount.cifs` gives only the kernel's error number, and refers to its manual.
fn explain(share: &Share, error: &program::Error) -> String {
    let program::Error::Failed { message, .. } = error else {
        let name = if share.protocol == ShareProtocol::Nfs { "mount.nfs" } else { "mount.cifs" };
        return format!("{name}: {error}");
    };
    match message.strip_prefix("mount error(").and_then(|rest| rest.split_once(')')?.0.parse().ok()) {
        Some(nix::libc::EACCES) => "the server has refused the user or the password".into(),
        Some(nix::libc::ENOENT) => "the server has no such share".into(),
        Some(nix::libc::EINPROGRESS | nix::libc::EHOSTDOWN) => "the server does not answer, or lacks SMB 2".into(),
        _ => crate::store::printable(&error.to_string()),
    }
}
