//! A real OpenSSH server as a backup target. It runs on the lab's client, and sees the directory that the nodes share.

use crate::layout::CLIENT_ADDRESS;
use crate::{Error, Lab};

/// The lab's SFTP server.
#[derive(Debug)]
pub struct Nas;

impl Nas {
    /// The directory with its files `host_key.pub`, `user_key` and `password`, and its account's `home`.
    pub const DIRECTORY: &str = "/srv/ganeti/shared-file-storage/sshd";
    /// Its account's password.
    pub const PASSWORD: &str = "it's a $ecret";

    /// Starts it, and waits until it listens. It keeps the keys that it had before.
    pub fn start(lab: &Lab) -> Result<(), Error> {
        let (script, address) = (include_str!("nas.sh"), CLIENT_ADDRESS.to_string());
        let line = ["unshare", "--mount", "sh", "-ec", script, "nas.sh", Self::DIRECTORY, &address, Self::PASSWORD];
        lab.client()?.command(line).checked().map(drop)
    }

    /// Sends a signal such as `KILL` to the server and its sessions.
    pub fn signal(lab: &Lab, signal: &str) -> Result<(), Error> {
        signal_server(lab, Self::DIRECTORY, signal)
    }

    /// Returns the location of a directory, and the options that `cardume backup target add` needs for it, for a shell.
    pub fn target(path: &str) -> String {
        let dir = Self::DIRECTORY;
        format!(
            "sftp:nas@{CLIENT_ADDRESS}:{path} --ssh-key-file {dir}/user_key --host-key \"$(cat {dir}/host_key.pub)\""
        )
    }
}

/// Sends a signal to the server on the client that has its file `pid` in `directory`, and to its sessions.
pub(crate) fn signal_server(lab: &Lab, directory: &str, signal: &str) -> Result<(), Error> {
    let family = "family() { for child in $(pgrep -P $1); do family $child; done; echo $1; }";
    // A session may end meanwhile. The exit code is that for the server, which comes last.
    let script = format!("{family}; for pid in $(family $(cat {directory}/pid)); do kill -{signal} $pid; done");
    lab.client()?.command(["sh", "-c", &script]).checked().map(drop)
}
