//! Gives QEMU its UEFI firmware and TPM, and manages the run's [helper](crate::firmware) that stores their state.

use std::convert::Infallible;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{DirBuilderExt as _, fchown};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::json;
use vm_handle::{Pidfd, ProcessId};

use super::command::StartMode;
use super::launch::open_disk;
use super::run::Run;
use super::rundir::RunDir;
use super::spawn::{Identity, spawn};
use crate::error::{Error, Result};
use crate::firmware::{Config, Device, HELPER_COMMAND, Location, Ovmf};
use crate::machine::{DiskSource, DiskSpec, MachineSpec};
use crate::nbd::Export;

/// The file in the run's directory that identifies the helper's process.
const PROCESS_FILE: &str = "firmware-helper.json";
/// swtpm's directory in the run's.
const TPM_DIR: &str = "tpm";
/// This program, even if an upgrade has replaced its file.
const PROGRAM: &str = "/proc/self/exe";

/// A helper that is ready to be spawned. Keep it until QEMU is spawned too.
pub(super) struct Helper {
    config: Config,
    descriptors: Descriptors,
    tpm_dir: Option<File>,
    /// QEMU's arguments for the devices.
    pub arguments: Vec<String>,
}

/// What each of the two processes inherits.
#[derive(Default)]
struct Descriptors {
    qemu: Vec<OwnedFd>,
    helper: Vec<OwnedFd>,
}

impl Descriptors {
    /// Creates a connection, and returns QEMU's end and the helper's.
    fn connect(&mut self) -> Result<(RawFd, RawFd)> {
        let (qemu, helper) = UnixStream::pair().map_err(Error::io("connect QEMU to its firmware helper"))?;
        let numbers = (qemu.as_raw_fd(), helper.as_raw_fd());
        self.qemu.push(qemu.into());
        self.helper.push(helper.into());
        Ok(numbers)
    }

    /// Opens the disk of a device, and returns QEMU's socket and what the helper needs.
    fn device(&mut self, instance: &str, name: &str, source: &DiskSource) -> Result<(RawFd, Device)> {
        let disk = match source {
            DiskSource::Nbd { socket, export, .. } => {
                Location::Nbd(Export { socket: socket.clone(), name: export.clone() })
            }
            DiskSource::Rbd(_) => {
                return Err(Error::BadSpec {
                    instance: instance.into(),
                    problem: format!("{name} can't be kept in Ceph"),
                });
            }
            DiskSource::File { .. } => {
                let disk = DiskSpec {
                    id: name.into(),
                    slot: 0,
                    source: source.clone(),
                    read_only: false,
                    labels: Default::default(),
                };
                let file = open_disk(instance, &disk)?.map(|(file, _)| OwnedFd::from(file));
                let number = file.as_ref().map_or(-1, AsRawFd::as_raw_fd);
                self.helper.extend(file);
                Location::File(number)
            }
        };
        let (qemu, socket) = self.connect()?;
        Ok((qemu, Device { socket, disk }))
    }
}

impl Helper {
    /// Opens what the helper needs; `None` if the machine needs no helper.
    pub fn prepare(spec: &MachineSpec, start_mode: StartMode, dir: &RunDir) -> Result<Option<Helper>> {
        let state = &spec.qemu.firmware_state;
        if state.uefi.is_none() && state.tpm.is_none() {
            return Ok(None);
        }
        let (mut descriptors, mut arguments, mut tpm_dir) = (Descriptors::default(), Vec::new(), None);
        let (_, lifetime) = descriptors.connect()?;
        let mut config = Config { incoming: start_mode == StartMode::Incoming, lifetime, flash: None, tpm: None };
        if let Some((ovmf, source)) = &state.uefi {
            let (socket, device) = descriptors.device(&spec.instance, "the UEFI variables", source)?;
            arguments.extend(uefi_arguments(*ovmf, socket));
            config.flash = Some((device, ovmf.template().into()));
        }
        if let Some(source) = &state.tpm {
            let (socket, device) = descriptors.device(&spec.instance, "the TPM's state", source)?;
            arguments.extend(tpm_arguments(socket));
            let path = dir.path().join(TPM_DIR);
            let opened = DirBuilder::new().mode(0o700).create(&path).and_then(|()| File::open(&path));
            let opened = opened.map_err(Error::io(format!("create {}", path.display())))?;
            config.tpm = Some((device, opened.as_raw_fd()));
            tpm_dir = Some(opened);
        }
        Ok(Some(Helper { config, descriptors, tpm_dir, arguments }))
    }

    /// Returns the descriptors that QEMU inherits.
    pub fn qemu_descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.descriptors.qemu.iter().map(AsRawFd::as_raw_fd)
    }

    /// Spawns the helper as QEMU's user. If QEMU is not spawned, it exits when `self` is dropped.
    pub fn spawn(&self, dir: &RunDir, log: &File, identity: &Identity) -> Result<()> {
        let start = || -> io::Result<Option<ProcessId>> {
            if let Some(directory) = &self.tpm_dir {
                fchown(directory, Some(identity.uid), Some(identity.gid))?;
            }
            let inherit = self.descriptors.helper.iter().map(AsRawFd::as_raw_fd);
            let inherit = inherit.chain(self.tpm_dir.as_ref().map(AsRawFd::as_raw_fd)).collect();
            let arguments = [HELPER_COMMAND.to_owned(), serde_json::to_string(&self.config)?];
            let identity = Identity { groups: Vec::new(), ..identity.clone() };
            let pid = spawn(Path::new(PROGRAM), &arguments, log.try_clone()?, inherit, identity)?;
            let (process, pidfd) = (ProcessId::of(pid).ok(), Pidfd::open(pid)?);
            tokio::spawn(async move { pidfd.exited().await.map(|()| pidfd.reap()) });
            Ok(process)
        };
        // If it has exited already, QEMU fails to start, and the reason is in the log.
        start().map_err(Error::io("start the firmware helper"))?.map_or(Ok(()), |it| dir.write(PROCESS_FILE, &it))
    }
}

fn uefi_arguments(ovmf: Ovmf, socket: RawFd) -> Vec<String> {
    let code = json!({"driver": "file", "node-name": "efi-code", "filename": ovmf.code(), "read-only": true});
    let vars = json!({"driver": "nbd", "node-name": "efi-vars", "server": {"type": "fd", "str": socket.to_string()}});
    let (code, vars) = (code.to_string(), vars.to_string());
    let mut arguments = vec!["-blockdev", &code, "-blockdev", &vars, "-machine", "pflash0=efi-code,pflash1=efi-vars"];
    if ovmf.secure_boot {
        // Only the firmware, in system management mode, may write the variables.
        arguments.extend(["-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on"]);
        // Not every build of OVMF can resume from suspend to RAM in that mode.
        arguments.extend(["-global", "ICH9-LPC.disable_s3=1"]);
    }
    arguments.into_iter().map(str::to_owned).collect()
}

fn tpm_arguments(socket: RawFd) -> [String; 6] {
    let chardev = format!("socket,id=tpm,fd={socket}");
    ["-chardev", &chardev, "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", "tpm-crb,tpmdev=tpm"].map(str::to_owned)
}

/// Returns the process of a run's helper, if it has or had one.
pub(super) fn process_of(dir: &RunDir) -> Option<ProcessId> {
    dir.read_back(PROCESS_FILE).ok()?
}

/// Kills a run's helper and waits for it, so that it cannot write to a disk that the next run uses.
pub(super) async fn stop(dir: &RunDir) {
    let stopping = async {
        let Some(pidfd) = process_of(dir).map_or(Ok(None), |process| process.open())? else { return Ok(()) };
        pidfd.signal(Signal::SIGKILL)?;
        pidfd.exited().await
    };
    if let Err(error) = stopping.await {
        tracing::warn!("cannot stop the firmware helper of {}: {error}", dir.path().display());
    }
}

/// Kills QEMU once its helper has exited, because it would let the guest believe that UEFI variables were stored. The
/// guest is then restarted as after any other crash.
pub(super) async fn watch(run: &Run) -> Infallible {
    let instance = &run.record.instance;
    if let Some(process) = process_of(&run.dir) {
        let exited = match process.open() {
            Ok(Some(pidfd)) => pidfd.exited().await,
            gone => gone.map(drop),
        };
        tracing::info!(instance, run = run.record.run, "the firmware helper has exited");
        if let Err(error) = exited.map_err(Error::io("watch the firmware helper")).and_then(|()| run.kill()) {
            tracing::warn!(instance, "{}", crate::error::with_causes(&error));
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helper_of_a_frozen_run_is_found() {
        let process = process_of(&RunDir::at(frozen::path(5, "firmware/run"))).unwrap();
        assert_eq!((process.pid, process.start_time), (412, 90_210));
    }
}
