//! This node's part of `cardume cluster verify`.

use std::path::Path;
use std::time::Duration;

use drbd::ModuleError;
use hypervisor::VmId;
use model::Level;
use model::capabilities::StorageKind;
use network::{Netlink, bridge};
use protocol::Failure;
use protocol::agent::{Defect, DiskRef, Problem, VerifyRequest};
use protocol::health::{FileSystemType, MountContent};

use super::Inspector;
use super::equipment::{Equipment, Finding, Outcome, Status};
use super::host_names::Name;
use crate::disks::spec_of;
use crate::host::programs;
use crate::{SharedProbes, mounts};

/// A name server that is down must not make the whole inspection time out.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

impl Inspector {
    async fn judge_host_name(&self) -> Outcome {
        let name = &self.config.host_name;
        let unanswered = |_| Name { name: name.clone(), address: Err("no answer".into()), is_local: false };
        tokio::time::timeout(LOOKUP_TIMEOUT, Name::resolve(name)).await.unwrap_or_else(unanswered).judge_as_host_name()
    }

    /// Returns the reports of Raft log entries that this node once had and the cluster lacks (protocol, section 11).
    fn diverged_reports(&self) -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(&self.config.state_dir).into_iter().flatten().flatten();
        let beyond = |name: &str| name.starts_with("log.") && name.ends_with(".beyond");
        let found = entries.filter(|entry| entry.file_name().to_str().is_some_and(beyond));
        found.map(|entry| entry.path()).collect()
    }

    pub(crate) async fn verify(
        &self,
        request: &VerifyRequest,
        level: Level,
        probes: &SharedProbes,
    ) -> Result<Vec<Problem>, Failure> {
        let mut problems = Vec::new();
        let mut node = |code: &str, text: String, warning: bool| {
            problems.push(Problem { warning, ..Problem::error(code, "node", "", text) });
        };
        // A request without peers or hypervisors asks only about disks.
        let runs_guests = !request.hypervisors.is_empty();
        if level >= Level::INSPECTIONS && (runs_guests || !request.peers.is_empty()) {
            let mut findings = crate::blocking(move || Equipment::examine(runs_guests).judge()).await;
            findings.push(Finding::new("host", self.judge_host_name().await));
            for Finding { check, message, remedy, .. } in findings.into_iter().filter(|it| it.status != Status::Ok) {
                node(Problem::HOST_CODE, format!("{check}: {message}. {}", remedy.unwrap_or_default()), true);
            }
        }
        let directories = probes.lock().mounts.clone().unwrap_or_default();
        for mount in directories.iter().filter(|mount| mount.file_system == Ok(FileSystemType::Volatile)) {
            let MountContent::Disks(template) = mount.content else { continue };
            if request.instances.iter().flat_map(|spec| &spec.disks).any(|disk| disk.template == template) {
                let code = match template.is_stored_in(StorageKind::SharedFiles) {
                    true => "ENODESHAREDFILESTORAGEPATHUNUSABLE",
                    false => "ENODEFILESTORAGEPATHUNUSABLE",
                };
                node(code, format!("{} is in memory, so a reboot destroys its disks", mount.path), false);
            }
        }
        for guest in self
            .hypervisors
            .vms(|can| can.host_process)
            .await
            .iter()
            .filter(|guest| guest.vm_id.as_ref().is_some_and(VmId::is_outdated))
        {
            let text =
                format!("instance {} runs a QEMU that has since been replaced; migrate or restart it", guest.instance);
            node("ENODEVERSION", text, true);
        }
        for name in &request.hypervisors {
            match self.hypervisors.get(name) {
                Ok(driver) => {
                    for text in driver.verify().await {
                        node("ENODEHV", format!("hypervisor {name} verify failure: '{text}'"), false);
                    }
                }
                Err(failure) => node("ENODEHV", failure.text, false),
            }
        }
        if let Some(ours) = &request.drbd_minors {
            match drbd::minors_in_use() {
                Ok(found) => found.iter().filter(|minor| !ours.contains(minor)).for_each(|minor| {
                    node("ENODEDRBD", format!("unallocated drbd minor {minor} is in use"), false);
                }),
                Err(error @ ModuleError::Missing) => node("ENODEDRBD", error.to_string(), false),
                Err(error @ ModuleError::Version(_)) => node("ENODEDRBDVERSION", error.to_string(), false),
            }
        }
        for program in &request.oob_programs {
            if let Err(failure) = programs::check_program(program.as_ref()) {
                node("ENODEOOBPATH", format!("oob_program {}", failure.text), false);
            }
        }
        if let Some(dir) = request.shared_file_storage_dir.as_deref()
            && let Err(why) = check_writable(dir.as_ref(), false).await
        {
            node("ENODESHAREDFILESTORAGEPATHUNUSABLE", why, false);
        }
        let net = Netlink::open().map_err(|error| Failure::failed(crate::chain(&error)))?;
        let mut missing = Vec::new();
        for name in &request.bridges {
            if !bridge::exists(&net, name).await.unwrap_or(false) {
                missing.push(name.as_str());
            } else if let Ok(Some(delay)) = bridge::stp_delay(&net, name).await {
                let text = format!(
                    "bridge {name} runs STP: a guest has no network for {} s after a start or a takeover, and a migration \
                     waits as long. If the bridge has a single uplink, switch STP off",
                    delay.as_secs()
                );
                node("ENODENET", text, true);
            }
        }
        if !missing.is_empty() {
            node("ENODENET", format!("missing bridges: {}", missing.join(", ")), false);
        }
        for (name, address) in &request.peers {
            let connect = tokio::net::TcpStream::connect((*address, self.config.node_port));
            let why = match tokio::time::timeout(std::time::Duration::from_secs(2), connect).await {
                Ok(Ok(_)) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "no answer within 2 s".into(),
            };
            node("ENODENET", format!("tcp communication with node '{name}': {why}"), false);
        }
        for path in self.diverged_reports() {
            let text = format!(
                "'{}' lists changes from this node's Raft log that the cluster discarded in 'master-failover \
                 --no-voting'; review it, then remove it and the saved log beside it",
                path.display()
            );
            node("ENODEFILECHECK", text, true);
        }
        let (mirrored, disks): (Vec<&DiskRef>, Vec<&DiskRef>) =
            request.disks.iter().partition(|disk| disk.template.is_mirrored());
        let mut orphans = Vec::new();
        if !request.volumes.is_empty() {
            let group = Path::new(&request.volumes);
            let plain = disks.iter().filter(|disk| disk.template.is_stored_in(StorageKind::Volumes));
            let known = plain.map(|disk| spec_of(disk)).collect::<Vec<_>>();
            match storage::Lvm.orphans(group, &known).await {
                Ok(found) => orphans.extend(found),
                Err(error) => node("ENODELVM", crate::chain(&error), false),
            }
        }
        if !request.file_storage_dir.is_empty() {
            let files = disks.iter().filter(|disk| !disk.template.is_stored_in(StorageKind::Volumes));
            let known = files.map(|disk| spec_of(disk)).collect::<Vec<_>>();
            let dir = Path::new(&request.file_storage_dir);
            // A missing directory is created with the first disk.
            let listing = async {
                check_writable(dir, true).await?;
                storage::File.orphans(dir, &known).await.map_err(|error| crate::chain(&error))
            };
            match listing.await {
                Ok(found) => orphans.extend(found),
                Err(why) => node("ENODEFILESTORAGEPATHUNUSABLE", why, false),
            }
        }
        for orphan in orphans {
            node("ENODEORPHANLV", format!("volume {} is unknown", orphan.display()), true);
        }
        for spec in &request.instances {
            if let Err(failure) = self.machines.check_machine(spec).await {
                let text = format!("instance {} could not be started: {}", spec.name, failure.text);
                let defect = Some(Defect::Unstartable(spec.name.clone()));
                problems.push(Problem { defect, ..Problem::error("ENODEHV", "node", "", text) });
            }
        }
        let mut lacking = Vec::new();
        // A job may be replacing a replica, so only one that the periodic check misses is looked at.
        let missed = probes.lock().missing_disks.clone().unwrap_or_default();
        let replicas = request.instances.iter().flat_map(|spec| &spec.disks);
        let deleted =
            Vec::from_iter(replicas.filter(|disk| disk.disk.mirror.is_some() && missed.contains_key(&disk.disk.id)));
        for disk in [disks, deleted].concat() {
            match self.disks.health(disk).await {
                Ok(storage::Health::Good) => {}
                Ok(health) => {
                    let is_missing = matches!(health, storage::Health::Missing { .. });
                    lacking.push((disk, health.to_string(), is_missing.then_some(Defect::DiskMissing)));
                }
                Err(why) => lacking.push((disk, why, None)),
            }
        }
        if !mirrored.is_empty() {
            let replicas = self.disks.replicas(&[]).await?;
            for disk in mirrored {
                match replicas.iter().find(|replica| replica.disk == disk.disk.id) {
                    None => lacking.push((disk, "its replica is missing".into(), Some(Defect::DiskMissing))),
                    // It is open, so it is not missing; `verify` has another code for it.
                    Some(replica) if replica.state == "Failed" => {}
                    Some(replica) => {
                        let Some(why) = replica.failed.clone() else { continue };
                        let is_lost = self.disks.is_replica_lost(disk).await;
                        lacking.push((disk, why, is_lost.then_some(Defect::DiskMissing)));
                    }
                }
            }
        }
        for (disk, text, defect) in lacking {
            let text = format!("disk/{}: {text}", disk.index);
            problems
                .push(Problem { defect, ..Problem::error("EINSTANCEMISSINGDISK", "instance", &disk.instance, text) });
        }
        Ok(problems)
    }
}

async fn check_writable(dir: &Path, may_be_missing: bool) -> Result<(), String> {
    let why = match mounts::probe(dir, |dir| nix::unistd::access(&dir.join("."), nix::unistd::AccessFlags::W_OK)).await
    {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(nix::errno::Errno::ENOENT)) if may_be_missing => return Ok(()),
        Ok(Err(error)) => error.desc().to_owned(),
        Err(why) => why,
    };
    Err(format!("{}: {why}", dir.display()))
}
