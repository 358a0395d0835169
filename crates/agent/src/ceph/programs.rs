//! Runs Ceph's programs. Their standard input is a `ceph.conf` without a name, so no key is on a command line or a disk.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use model::ceph::{Connection, User, monitor_address};
use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use protocol::Failure;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};

use crate::member::Member;
use crate::secrets::Readers;

/// Timeout for a command whose work does not grow with an image. It outlasts the 20 s in which Ceph notices a failed
/// OSD, and ends before an RPC does.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(25);
/// Bytes of a program's output. A diff of that size has a million extents.
const MAX_OUTPUT: u64 = 64 << 20;
const MONITOR_PORT: u16 = 3300;

/// A command fails if one of its requests hangs, and blocklists a client whose lock it breaks.
const MANAGER_SETTINGS: &str =
    "rados_osd_op_timeout = 60\nrados_mon_op_timeout = 60\nrbd_blocklist_on_break_lock = true\n";
/// A guest's requests wait for as long as Ceph does. Its user can't blocklist, and need not (X6).
const GUEST_SETTINGS: &str = "rbd_blocklist_on_break_lock = false\nclient_mount_timeout = 20\n";

/// The connection with its keys in plain text.
#[derive(Clone)]
pub(super) struct Programs {
    pub connection: Connection,
    /// The name of the configuration file, by which [`processes::kill`](super::processes::kill) finds the programs.
    pub mark: String,
    pub run_dir: PathBuf,
}

/// Why a program has failed.
pub(super) struct Error {
    /// Its exit code, which is an error number.
    pub errno: Option<Errno>,
    text: String,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::failed(error.text)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self { errno: None, text: error.to_string() }
    }
}

/// Turns one error number into `None`.
pub(super) fn unless<T>(errno: Errno, outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if error.errno == Some(errno) => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Programs {
    pub fn new(member: &Member, mut connection: Connection) -> Result<Self, Failure> {
        for key in connection.secrets_mut() {
            *key = member.state_dir.keyring.keys().decrypt_for(Readers::Servers, key)?;
        }
        Ok(Self { connection, mark: super::processes::mark_of(member), run_dir: member.config.run_dir.clone() })
    }

    fn config(&self, user: &User, settings: &str) -> String {
        let (monitors, key) = (self.connection.monitors.join(","), &user.key.0);
        format!("[global]\nmon_host = {monitors}\nkey = {key}\nkeyring = /dev/null\nrbd_cache = false\n{settings}")
    }

    pub fn guest_config(&self) -> String {
        self.config(&self.connection.guest, GUEST_SETTINGS)
    }

    /// Returns the addresses that the routing table chooses for the monitors. It sends nothing.
    pub fn source_addresses(&self) -> Result<BTreeSet<Ipv4Addr>, Failure> {
        let source = |monitor: &String| {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
            socket.connect((monitor_address(monitor)?, MONITOR_PORT)).ok()?;
            let IpAddr::V4(address) = socket.local_addr().ok()?.ip() else { return None };
            Some(address)
        };
        let addresses = BTreeSet::from_iter(self.connection.monitors.iter().filter_map(source));
        if addresses.is_empty() { Err(Failure::failed("there is no route to any monitor")) } else { Ok(addresses) }
    }

    pub fn spawn(&self, program: &str, arguments: &[&str], config: &str) -> io::Result<Child> {
        let mut file = File::from(memfd_create(self.mark.as_str(), MFdFlags::MFD_CLOEXEC)?);
        file.write_all(config.as_bytes())?;
        let mut command = Command::new(program);
        command.args(arguments).env_remove("CEPH_ARGS").stdin(file).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn().map_err(|error| {
            io::Error::other(format!(
                "cannot run {program}: {error}; Ceph needs ceph-common, qemu-utils and qemu-block-extra"
            ))
        })
    }

    /// Starts `ceph` or `rbd` as the daemons' user.
    pub fn start(&self, program: &str, arguments: &[&str]) -> io::Result<Child> {
        let user = &self.connection.manager;
        let arguments = [&["--conf", "/proc/self/fd/0", "--id", &user.name], arguments].concat();
        self.spawn(program, &arguments, &self.config(user, MANAGER_SETTINGS))
    }

    /// Runs `ceph` or `rbd`, and returns its output.
    pub async fn run(&self, program: &str, arguments: &[&str], timeout: Duration) -> Result<Vec<u8>, Error> {
        let outcome = tokio::time::timeout(timeout, finish(self.start(program, arguments)?)).await;
        outcome.map_err(|_| io::Error::other(format!("Ceph has not answered within {} s", timeout.as_secs())))?
    }

    /// Like [`Self::run`], for output in JSON.
    pub async fn query<T: DeserializeOwned>(
        &self,
        program: &str,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<T, Error> {
        let output = self.run(program, &[arguments, &["--format", "json"]].concat(), timeout).await?;
        let unreadable =
            |error| io::Error::other(format!("unexpected output of '{program} {}': {error}", arguments.join(" ")));
        Ok(serde_json::from_slice(&output).map_err(unreadable)?)
    }
}

/// Waits for a program, and returns its output.
async fn finish(mut child: Child) -> Result<Vec<u8>, Error> {
    let (output, errors) = tokio::try_join!(read_all(child.stdout.take()), read_all(child.stderr.take()))?;
    let status = child.wait().await?;
    if status.success() {
        return Ok(output);
    }
    Err(Error { errno: status.code().map(Errno::from_raw), text: format!("{} ({status})", message(&errors)) })
}

pub(super) async fn read_all(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    if let Some(stream) = stream
        && stream.take(MAX_OUTPUT).read_to_end(&mut all).await? as u64 == MAX_OUTPUT
    {
        return Err(io::Error::other("the output of a Ceph command is too large"));
    }
    Ok(all)
}

/// Returns a program's own messages, without the log of its libraries, whose lines begin with the date.
pub(super) fn message(errors: &[u8]) -> String {
    let errors = String::from_utf8_lossy(errors);
    let own = errors.lines().map(str::trim).filter(|line| line.starts_with(|first: char| !first.is_ascii_digit()));
    format!("{:.400}", Vec::from_iter(own).join("; "))
}
