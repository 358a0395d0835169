//! Runs OpenSSH's client with a server's host key and credentials, and with nothing of this node's own configuration.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use model::backup::{Login, SftpServer};
use nix::sys::memfd::{MFdFlags, memfd_create};
use program::{Limit, Program};

use crate::{Error, ErrorKind, printable};

const OPTIONS: [&str; 12] = [
    "StrictHostKeyChecking=yes",
    "HostKeyAlias=target",
    "GlobalKnownHostsFile=/dev/null",
    "CheckHostIP=no",
    "UpdateHostKeys=no",
    "IdentitiesOnly=yes",
    "NumberOfPasswordPrompts=1",
    "ConnectTimeout=15",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
    "LogLevel=ERROR",
    // The default is the slowest of these on a CPU with AES.
    "Ciphers=^aes128-gcm@openssh.com,aes256-gcm@openssh.com",
];
/// How many bytes of the client's messages are kept.
const MAX_MESSAGES: u64 = 16 << 10;
/// How many bytes a command may print.
const MAX_OUTPUT: usize = 4 << 20;
/// The exit status with which the client reports a failure of its own.
const CLIENT_FAILURE: i32 = 255;

/// A running client. Dropping it ends the process.
pub(crate) struct Ssh {
    child: Child,
    messages: Option<JoinHandle<String>>,
    _files: MemoryFiles,
}

/// Files that are on no disk, and vanish with this process.
#[derive(Default)]
struct MemoryFiles(Vec<File>);

impl MemoryFiles {
    /// Returns the new file's path. That names this process, because `ssh` closes the descriptors that it inherits.
    fn add(&mut self, line: &str, mode: u32) -> io::Result<String> {
        let mut file = File::from(memfd_create("ssh", MFdFlags::MFD_CLOEXEC)?);
        file.set_permissions(Permissions::from_mode(mode))?;
        writeln!(file, "{line}")?;
        let path = format!("/proc/{}/fd/{}", fs::read_link("/proc/self")?.display(), file.as_raw_fd());
        self.0.push(file);
        Ok(path)
    }
}

/// How the client reaches a server and logs in.
struct Invocation {
    arguments: Vec<String>,
    environment: Vec<(&'static str, String)>,
    /// The arguments and the environment name these.
    files: MemoryFiles,
}

impl Invocation {
    fn new(server: &SftpServer) -> io::Result<Self> {
        let (mut files, mut environment) = (MemoryFiles::default(), Vec::new());
        let mut arguments = Vec::from(["-F", "none", "-T"].map(String::from));
        arguments.extend(OPTIONS.map(|option| format!("-o{option}")));
        arguments.push(format!("-oUserKnownHostsFile={}", files.add(&format!("target {}", server.host_key), 0o600)?));
        match &server.login {
            Login::PrivateKey(key) => {
                arguments.extend(["-oPreferredAuthentications=publickey", "-oBatchMode=yes", "-i"].map(String::from));
                arguments.push(files.add(&key.0.trim().replace('\r', ""), 0o600)?);
            }
            Login::Password(password) => {
                let script = format!("#!/bin/sh\nexec cat {}", files.add(&password.0, 0o600)?);
                arguments.push("-oPreferredAuthentications=password,keyboard-interactive".into());
                environment.push(("SSH_ASKPASS", files.add(&script, 0o700)?));
                environment.push(("SSH_ASKPASS_REQUIRE", "force".into()));
            }
        }
        arguments.extend(["-p".into(), server.port.to_string(), "-l".into(), server.user.clone()]);
        Ok(Self { arguments, environment, files })
    }
}

/// Runs a script in the server's `sh`, and returns its output. The account's own shell, which may be of any kind, does
/// not see the script.
pub async fn run(server: &SftpServer, script: &str, timeout: Duration) -> Result<String, Error> {
    let Invocation { arguments, environment, files: _files } = Invocation::new(server).map_err(cannot_run)?;
    let host = server.host.as_str();
    let client = Program::new("ssh", Limit::Total(timeout))
        .with_only_path(program::SYSTEM_PATH)
        .envs(environment)
        .args(arguments)
        .args(["--", host, "sh"])
        // The shell reads a group to its end before it runs a program, which could otherwise consume the rest.
        .input(format!("{{\n{script}\n}} </dev/null\n"))
        .max_output(MAX_OUTPUT);
    let output = client.output().await.map_err(|error| match error {
        program::Error::TimedOut(_) => {
            ErrorKind::Unreachable.because(format!("{host} has not answered within {} s", timeout.as_secs()))
        }
        other => cannot_run(other),
    })?;
    let why = last_line(&output.stderr).unwrap_or_else(|| output.status.to_string());
    match output.status.code() {
        Some(0) if output.is_truncated => Err(ErrorKind::Command.because(format!("the answer of {host} is too long"))),
        Some(0) => Ok(output.stdout),
        Some(CLIENT_FAILURE) | None => Err(refusal(server, &output.stderr)
            .unwrap_or_else(|| ErrorKind::Unreachable.because(format!("cannot run a command on {host}: {why}")))),
        Some(_) => Err(ErrorKind::Command.because(format!("{host} answered '{why}'"))),
    }
}

pub(crate) fn cannot_run(error: impl std::fmt::Display) -> Error {
    ErrorKind::Client.because(format!("cannot run 'ssh', of the package openssh-client: {error}"))
}

fn last_line(messages: &str) -> Option<String> {
    messages.trim().lines().last().map(printable)
}

/// Returns why no login has succeeded, if the server was reached. `ssh` has one exit code for all failures, so only its
/// messages tell.
fn refusal(server: &SftpServer, messages: &str) -> Option<Error> {
    let SftpServer { host, user, .. } = server;
    if messages.contains("Host key verification failed") {
        let text = format!("{host} does not have the pinned host key, so nothing was sent to it");
        return Some(ErrorKind::HostKey.because(text));
    }
    let what = match server.login {
        Login::Password(_) => "password",
        Login::PrivateKey(_) => "private key, which must have no passphrase",
    };
    let is_denied = messages.contains("Permission denied (");
    is_denied.then(|| ErrorKind::Login.because(format!("{host} refuses the user '{user}' with this {what}")))
}

impl Ssh {
    /// Starts the client, and returns its connection to the server's SFTP subsystem.
    pub fn start(server: &SftpServer) -> io::Result<(Self, UnixStream)> {
        let Invocation { arguments, environment, files } = Invocation::new(server)?;
        let mut command = Command::new("ssh");
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).envs(environment);
        command.args(arguments).args(["-s", "--", &server.host, "sftp"]);
        let (ours, theirs) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let messages = child.stderr.take().map(|mut stderr| {
            std::thread::spawn(move || {
                let mut kept = Vec::new();
                let _ = (&mut stderr).take(MAX_MESSAGES).read_to_end(&mut kept);
                let _ = io::copy(&mut stderr, &mut io::sink());
                String::from_utf8_lossy(&kept).into_owned()
            })
        });
        Ok((Self { child, messages, _files: files }, ours))
    }

    /// Returns why no session has begun.
    pub fn failure(mut self, server: &SftpServer, cause: &io::Error) -> Error {
        let messages = self.messages.take();
        drop(self);
        let messages = messages.and_then(|thread| thread.join().ok()).unwrap_or_default();
        refusal(server, &messages).unwrap_or_else(|| {
            let why = last_line(&messages).unwrap_or_else(|| cause.to_string());
            ErrorKind::Unreachable.because(format!("cannot start SFTP on {}: {why}", server.host))
        })
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
