//! Updates this machine with its own apt, and reboots it.
//!
//! Cardume's package restarts the daemon while it is installed. So apt runs as a transient unit of systemd, and leaves
//! its progress in files for whichever daemon is asked next. Every change goes through systemd, which also keeps a lab
//! node from updating or rebooting the host whose files it shares.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hypervisor::{ProcessId, VmId};
use model::Uuid;
use program::{Limit, Program};
use protocol::Failure;
use protocol::agent::{AptAction, AptProgress, Packages};

use crate::config::Config;
use crate::to_failure;

/// Timeout of the programs that the daemon waits for.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(100);
/// How much of apt's output an error quotes.
const TAIL_SIZE: u64 = 2048;
const TAIL_LINES: usize = 8;
/// The directories and name prefixes of the files that only a boot loads. Debian's kernel packages do not create
/// `/run/reboot-required` unless unattended-upgrades is installed.
const BOOT_FILES: [(&str, &str); 4] =
    [("/boot", "vmlinuz-"), ("/boot", "xen-"), ("/lib/firmware/intel-ucode", ""), ("/lib/firmware/amd-ucode", "")];

/// Returns what an update would do.
pub async fn query(config: &Config) -> Result<Packages, Failure> {
    check_systemd()?;
    // A job that was killed leaves apt running, which may yet restart this node's service.
    for task in fs::read_dir(config.run_dir.join("apt")).into_iter().flatten().flatten() {
        if let Ok(AptProgress::Running(_)) = progress(&task.path()) {
            return Err(Failure::failed(format!(
                "the apt of an earlier job still runs; see {}/log",
                task.path().display()
            )));
        }
    }
    let simulation = run("apt-get", &["--simulate", "--with-new-pkgs", "upgrade"]).await?;
    let disk_process = fs::read_to_string(guard::files::lock_file(&guard::disks::directory(&config.run_dir)));
    let pids = [Some(std::process::id().cast_signed()), disk_process.ok().and_then(|pid| pid.trim().parse().ok())];
    let mut processes = pids.into_iter().filter_map(|pid| ProcessId::of(pid?).ok());
    Ok(Packages {
        pending: pending(&simulation),
        kept_back: kept_back(&simulation),
        reboot_reason: reboot_reason().map_err(to_failure)?,
        boot: config.boot.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        daemon_outdated: processes.any(|process| VmId::Process(process).is_outdated()),
    })
}

/// Starts a task unless it has been started, and returns its progress.
pub async fn run_apt(config: &Config, task: Uuid, action: AptAction, boot: &str) -> Result<AptProgress, Failure> {
    check_systemd()?;
    if boot != config.boot {
        return Err(Failure::failed("it has rebooted unexpectedly; 'dpkg --audit' there shows what was interrupted"));
    }
    let dir = config.run_dir.join("apt").join(task.to_string());
    if !dir.join("log").exists() {
        let script = dir.join("apt.sh");
        fs::create_dir_all(&dir).and_then(|()| fs::write(&script, include_str!("apt.sh"))).map_err(to_failure)?;
        let action = match action {
            AptAction::Download => "download",
            AptAction::Install => "install",
        };
        // With this type, the program returns once the script holds its lock.
        let options = ["--quiet", "--collect", "--service-type=forking", "--description=Cardume: apt"];
        run("systemd-run", &[options, ["--", "/bin/sh", &script.to_string_lossy(), action]].concat()).await?;
    }
    progress(&dir)
}

/// Begins a reboot, unless the boot `boot` has already ended.
pub async fn reboot(config: &Config, boot: &str) -> Result<(), Failure> {
    check_systemd()?;
    if boot != config.boot {
        return Ok(());
    }
    // The installation may have failed there a moment ago, which the master does not know yet.
    let unbootable = unbootable_disks();
    if !unbootable.is_empty() {
        return Err(Failure::failed(format!(
            "it was not rebooted, because its boot loader could not be written to {}; see 'cardume status'",
            unbootable.join(", ")
        )));
    }
    let Err(failure) = run("systemctl", &["reboot"]).await else { return Ok(()) };
    // systemd may refuse a repeated request.
    let state = Program::new("systemctl", Limit::Total(PROGRAM_TIMEOUT)).args(["is-system-running"]).output().await;
    if state.is_ok_and(|state| state.stdout.trim() == "stopping") { Ok(()) } else { Err(failure) }
}

/// Returns the disks on which the last run of `cardume-boot-loader` has failed, on a machine that was installed from the
/// image. The file is in memory, so reading it never waits. Each boot tries the disks again.
pub(crate) fn unbootable_disks() -> Vec<String> {
    let failures = std::fs::read_to_string("/run/cardume-boot-loader.failed").unwrap_or_default();
    failures.split_whitespace().map(str::to_owned).collect()
}

fn check_systemd() -> Result<(), Failure> {
    // The test of sd_booted(3).
    if Path::new("/run/systemd/system").is_dir() {
        Ok(())
    } else {
        Err(Failure::failed("it does not run systemd; update it by hand, and name the other nodes with --node"))
    }
}

async fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let output = Program::new(program, Limit::Total(PROGRAM_TIMEOUT)).args(arguments).run().await;
    output.map_err(|error| Failure::failed(format!("{program} failed: {:.2000}", error.to_string())))
}

/// Reads the files that `apt.sh` writes.
fn progress(dir: &Path) -> Result<AptProgress, Failure> {
    // The lock comes first: once it is free, the other files are complete.
    let is_running = match File::open(dir.join("lock")).map_err(to_failure)?.try_lock_shared() {
        Ok(()) => false,
        Err(TryLockError::WouldBlock) => true,
        Err(TryLockError::Error(error)) => return Err(to_failure(error)),
    };
    let log = dir.join("log");
    let mut lines = last_lines(&tail(&log).map_err(to_failure)?);
    if is_running {
        return Ok(AptProgress::Running(lines.pop().unwrap_or_default()));
    }
    let end = match fs::read_to_string(dir.join("status")).unwrap_or_default().trim() {
        "0" => return Ok(AptProgress::Done),
        "" => "was killed".into(),
        code => format!("failed with exit code {code}"),
    };
    Err(Failure::failed(format!("apt {end}. Its output, {}, ends with:\n  {}", log.display(), lines.join("\n  "))))
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_SIZE)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_SIZE).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn last_lines(output: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(output);
    let mut lines = Vec::from_iter(text.trim_end().lines().map(|line| line.replace(char::is_control, " ")));
    lines.split_off(lines.len().saturating_sub(TAIL_LINES))
}

/// A package whose installation has failed earlier has only a `Conf` line.
fn pending(simulation: &str) -> Vec<String> {
    let actions = simulation.lines().filter_map(|line| line.strip_prefix("Inst ").or(line.strip_prefix("Conf ")));
    let names = BTreeSet::from_iter(actions.filter_map(|action| action.split(' ').next()));
    names.into_iter().map(str::to_owned).collect()
}

fn kept_back(simulation: &str) -> Vec<String> {
    let section = simulation.lines().skip_while(|line| *line != "The following packages have been kept back:").skip(1);
    section.take_while(|line| line.starts_with(' ')).flat_map(str::split_whitespace).map(str::to_owned).collect()
}

fn reboot_reason() -> io::Result<Option<String>> {
    if Path::new("/run/reboot-required").exists() {
        return Ok(Some("a package has created /run/reboot-required".into()));
    }
    // As in the boot ID, the start of process 1 is the boot. The kernel reports it in hundredths of a second.
    let uptime = guard::boottime().saturating_sub(Duration::from_millis(ProcessId::of(1)?.start_time * 10));
    for (dir, prefix) in BOOT_FILES {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with(prefix) {
                continue;
            }
            // dpkg sets the modification time to that of the build.
            let installed = SystemTime::UNIX_EPOCH + Duration::from_secs(entry.metadata()?.ctime().unsigned_abs());
            if installed.elapsed().is_ok_and(|age| age < uptime) {
                return Ok(Some(format!("{} was installed after the last boot", entry.path().display())));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_simulation_names_pending_and_held_packages() {
        let simulation = "\
Calculating upgrade...
The following packages have been kept back:
  ovmf qemu-system-x86
  qemu-utils
The following packages will be upgraded:
  cardume
1 upgraded, 0 newly installed, 0 to remove and 3 not upgraded.
1 not fully installed or removed.
Inst cardume [0.8.0] (0.8.0+1 Cardume:stable [amd64])
Conf swtpm (0.7.1-1.3 Debian:12.5/stable [amd64])
Conf cardume (0.8.0+1 Cardume:stable [amd64])
";
        assert_eq!(pending(simulation), ["cardume", "swtpm"]);
        assert_eq!(kept_back(simulation), ["ovmf", "qemu-system-x86", "qemu-utils"]);
    }

    #[test]
    fn a_task_that_ends_without_a_status_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let lock = File::create(dir.path().join("lock")).unwrap();
        lock.lock().unwrap();
        fs::write(dir.path().join("log"), "Reading\nUnpacking\x1b\n").unwrap();
        assert_eq!(progress(dir.path()).unwrap(), AptProgress::Running("Unpacking ".into()));
        lock.unlock().unwrap();
        assert!(progress(dir.path()).unwrap_err().text.starts_with("apt was killed"));
    }
}
