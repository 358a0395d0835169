//! Runs Xen's `xl` tool and parses its output.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use program::{Limit, Program, SYSTEM_PATH};
use tokio::process::Command;
use vm_handle::ProcessId;

use crate::error::{Error, Result};
use crate::rundir::RunDir;

/// The file in a run's directory that identifies the process creating its domain.
const XL_PID_FILE: &str = "xl.pid";

/// Builds a command with a clean environment, in its own process group so that signals to the daemon's do not reach it.
pub(super) fn command(program: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    // Its messages are quoted in our errors.
    command.args(arguments).env_clear().env("LC_ALL", "C").env("PATH", SYSTEM_PATH).current_dir("/");
    command.stdin(Stdio::null()).process_group(0);
    command
}

/// Runs a short command and returns its output. [`Error::Xl`] has its error output. It is killed after `timeout`.
pub(super) async fn output(program: &Path, arguments: &[&str], timeout: Duration) -> Result<String> {
    let command = Program::new(program, Limit::Total(timeout)).args(arguments).with_only_path(SYSTEM_PATH);
    command.run().await.map_err(|error| Error::Xl { command: arguments.join(" "), said: error.to_string() })
}

/// Destroys a domain, and waits up to `timeout`. The command goes on after that: freeing much memory takes long, and
/// killing its helpers would leave a part of the domain behind.
pub(super) async fn destroy(program: &Path, domain: &str, timeout: Duration) -> Result<()> {
    let command = Program::new(program, Limit::None).args(["destroy", domain]).with_only_path(SYSTEM_PATH);
    let said = match tokio::time::timeout(timeout, tokio::spawn(command.run())).await {
        Ok(Ok(Ok(_))) => return Ok(()),
        Ok(Ok(Err(error))) => error.to_string(),
        _ => format!("it has not ended within {} s", timeout.as_secs()),
    };
    Err(Error::Xl { command: format!("destroy {domain}"), said })
}

/// Runs a command whose children may outlive it and keep its output open, so the output goes to a log. Dropping the
/// future does not kill it; its process is recorded in the run's directory until it exits. It is killed when `aborted`
/// resolves. The error describes the failure, without the log.
pub(super) async fn run(
    program: &Path,
    arguments: &[&str],
    input: Option<File>,
    log: File,
    dir: &RunDir,
    timeout: Duration,
    aborted: impl Future<Output = ()>,
) -> Result<(), String> {
    let mut command = command(program, arguments);
    if let Some(input) = input {
        command.stdin(input);
    }
    command.stdout(log.try_clone().map_err(|error| error.to_string())?).stderr(log);
    let mut child = command.spawn().map_err(|error| format!("{}: {error}", program.display()))?;
    let pid_file = dir.path().join(XL_PID_FILE);
    if let Some(process) = child.id().and_then(|pid| ProcessId::of(pid as i32).ok()) {
        // The record matters only if the daemon dies in the meantime.
        let _ = std::fs::write(&pid_file, process.to_string());
    }
    let ended = tokio::select! {
        ended = child.wait() => Ok(ended),
        () = tokio::time::sleep(timeout) => Err(format!("xl was not done within {timeout:?}")),
        () = aborted => Err("the start was aborted".to_owned()),
    };
    let _ = std::fs::remove_file(&pid_file);
    match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("xl ended with {status}")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(why) => {
            // Kill it, so that no domain appears after the caller has given up.
            let _ = child.kill().await;
            Err(why)
        }
    }
}

/// Waits for a command that a previous daemon started through [`run`] and that may still create a domain.
pub(super) async fn wait_for_last(dir: &RunDir, timeout: Duration) {
    let process = std::fs::read_to_string(dir.path().join(XL_PID_FILE)).ok().and_then(|text| text.parse().ok());
    if let Some(Ok(Some(process))) = process.map(|process: ProcessId| process.open()) {
        let _ = tokio::time::timeout(timeout, process.exited()).await;
    }
}

/// The host's properties from `xl info`. Memory is in MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Machine {
    pub version: String,
    pub memory_total_mib: u64,
    pub memory_free_mib: u64,
    pub cpus: u32,
    pub cpu_nodes: u32,
    pub cpu_sockets: u32,
    /// Without it, Xen can't tell which pages a PV domain has changed.
    pub has_shadow_paging: bool,
}

impl Machine {
    /// Parses the output; `None` if a field is missing.
    pub fn parse(info: &str) -> Option<Machine> {
        let field = |name: &str| {
            let values = info.lines().filter_map(|line| line.split_once(':'));
            values.into_iter().find_map(|(key, value)| (key.trim() == name).then(|| value.trim()))
        };
        let number = |name: &str| field(name)?.parse::<u32>().ok();
        let cpus = number("nr_cpus")?;
        let per_socket = number("cores_per_socket")?.checked_mul(number("threads_per_core")?)?;
        Some(Machine {
            version: field("xen_version")?.to_owned(),
            memory_total_mib: number("total_memory")?.into(),
            memory_free_mib: number("free_memory")?.into(),
            cpus,
            cpu_nodes: number("nr_nodes")?,
            cpu_sockets: cpus.div_ceil(per_socket.max(1)).max(1),
            has_shadow_paging: field("virt_caps").is_none_or(|caps| caps.split(' ').any(|cap| cap == "shadow")),
        })
    }
}

/// Returns the memory of all domains except dom0 in MiB, from the output of `xl list`.
pub(super) fn guests_mib(list: &str) -> u64 {
    let domains = list.lines().filter_map(|line| {
        // Parse from the end (time, state, vCPUs, memory, number), because a name may contain spaces.
        let mut fields = line.split_ascii_whitespace().rev().skip(3);
        let memory: u64 = fields.next()?.parse().ok()?;
        let number: u32 = fields.next()?.parse().ok()?;
        (number != 0).then_some(memory)
    });
    domains.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xl_info_is_parsed() {
        let info = include_str!("../../tests/fixtures/xen/xl-info.txt");
        let machine = Machine::parse(info).unwrap();
        assert_eq!(
            machine,
            Machine {
                version: "4.17.7".into(),
                memory_total_mib: 1399,
                memory_free_mib: 681,
                cpus: 1,
                cpu_nodes: 1,
                cpu_sockets: 1,
                has_shadow_paging: false
            }
        );
        assert_eq!(Machine::parse("host : node2"), None);
        assert_eq!(Machine::parse(&format!("cores_per_socket: 65536\nthreads_per_core: 65536\n{info}")), None);
    }

    #[test]
    fn the_control_domain_is_no_guest() {
        assert_eq!(guests_mib(include_str!("../../tests/fixtures/xen/xl-list.txt")), 128 + 96);
    }

    #[tokio::test]
    async fn the_error_quotes_the_failed_commands_output() {
        let shell = Path::new("/bin/sh");
        assert_eq!(output(shell, &["-c", "echo 5"], Duration::from_secs(30)).await.unwrap(), "5\n");
        let error =
            output(shell, &["-c", "echo no such domain >&2; exit 1"], Duration::from_secs(30)).await.unwrap_err();
        assert!(error.to_string().contains("no such domain"), "{error}");
        let late = output(shell, &["-c", "sleep 1000"], Duration::from_millis(10)).await.unwrap_err();
        assert!(late.to_string().contains("has not ended within"), "{late}");
    }

    fuzzer::tests!(xl_output);

    fn xl_output(fuzzer: fuzzer::Fuzzer) {
        let info = include_str!("../../tests/fixtures/xen/xl-info.txt");
        fuzzer.text(&[info], |text| Machine::parse(text).is_some());
        fuzzer.text(&[include_str!("../../tests/fixtures/xen/xl-list.txt")], |text| guests_mib(text) > 0);
    }
}
