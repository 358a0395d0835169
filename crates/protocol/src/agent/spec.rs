//! An instance as a node has to know it.

use model::{Disk, DiskAccess, DiskId, DiskTemplate, InstanceId, Params, hv_key};
use placement::Need;
use serde::{Deserialize, Serialize};

use crate::{ErrorCode, Failure};

/// A disk, as the node that holds it has to know it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskRef {
    /// Name of its instance; part of its path.
    pub instance: String,
    /// Its place in the instance.
    pub index: usize,
    /// How it is stored.
    pub template: DiskTemplate,
    /// Folder for files.
    pub file_storage_dir: String,
    /// It.
    pub disk: Disk,
    /// A new replica takes space as guests write; else all of it at once. Only of mirrored disks.
    #[serde(default)]
    pub sparse: bool,
    /// Over how many devices of the volume group a new one is spread. Only of volumes.
    #[serde(default)]
    pub stripes: u32,
    /// Name of a volume that is to become this disk, or is to be given back. Only of volumes.
    #[serde(default)]
    pub adopt: Option<String>,
    /// Its place in the machine: see [`NicRef::slot`].
    pub slot: u8,
}

/// A network interface with the parameters that hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicRef {
    /// Its place in the machine: at a start that in the list, but it stays while others are plugged in and out.
    pub slot: u8,
    /// Hardware address.
    pub mac: String,
    /// Address that the guest is told to use.
    pub ip: Option<String>,
    /// `mode`, `link`, `vlan`.
    pub params: Params,
    /// Identity.
    pub uuid: String,
    /// Name.
    pub name: Option<String>,
    /// What scripts and hooks are told of its IP network, by Ganeti's names: `NETWORK_SUBNET`.
    #[serde(default)]
    pub network: super::Variables,
}

/// An instance with all parameters that hold: what is needed to start it or to run its operating system's scripts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceSpec {
    /// Identity.
    pub id: InstanceId,
    /// Name.
    pub name: String,
    /// Name of its primary node.
    pub primary: String,
    /// Names of the nodes that hold further replicas.
    pub secondaries: Vec<String>,
    /// Hypervisor.
    pub hypervisor: String,
    /// Operating system.
    pub os: String,
    /// Hypervisor parameters that hold.
    pub hvparams: Params,
    /// Back-end parameters that hold.
    pub beparams: Params,
    /// Parameters of the operating system's scripts.
    pub osparams: Params,
    /// Disks.
    pub disks: Vec<DiskRef>,
    /// Network interfaces.
    pub nics: Vec<NicRef>,
    /// TCP port of its screen.
    pub network_port: Option<u16>,
    /// Whom it may run as with `security_model=pool`.
    #[serde(default)]
    pub uid_pool: model::UidPool,
    /// Those of its `vcpus` that were plugged in after its start.
    #[serde(default)]
    pub added_vcpus: u32,
    /// See [`Hardware::ejected`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejected: Vec<String>,
}

/// What a node is asked to look for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// What instances need.
    pub needs: Vec<Need>,
    /// Also tell what its guests need as they run.
    pub running: bool,
}

/// What a run's machine is made of, whatever was configured since it was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// Hypervisor parameters, with those of that one start.
    pub hvparams: Params,
    /// Network interfaces.
    pub nics: Vec<NicRef>,
    /// Disks.
    pub disks: Vec<PluggedDisk>,
    /// Virtual CPUs that were plugged in.
    pub added_vcpus: u32,
    /// A slot that may or may not have a device: one was being plugged in or out, and that has not ended.
    pub unsure: Option<Slot>,
    /// The CD drives that are there but empty, by the names of their parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejected: Vec<String>,
}

impl Hardware {
    /// Whether it has the CD drive of that parameter.
    pub fn has_drive(&self, parameter: &str) -> bool {
        let image = self.hvparams.get(parameter).and_then(|value| value.as_text());
        image.is_some_and(|path| !path.is_empty()) || self.ejected.iter().any(|drive| drive == parameter)
    }

    /// What the destination of a migration needs for a guest of QEMU with this machine type, but for the files that are taken
    /// from the configuration.
    pub fn needs(&self, machine: &str) -> Vec<Need> {
        let mut hvparams = self.hvparams.clone();
        hvparams.retain(|name, _| !REPLACEABLE.contains(&name.as_str()));
        hvparams.insert(hv_key!(machine_version).into(), model::ParamValue::Text(machine.into()));
        placement::needs("kvm", &hvparams, self.nics.iter().map(|nic| &nic.params), [])
    }
}

/// Parameters that name files of which the guest does not see which they are.
const REPLACEABLE: [&str; 4] =
    [hv_key!(kernel_path), hv_key!(initrd_path), hv_key!(vnc_password_file), hv_key!(vnc_x509_path)];

/// A disk that a machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluggedDisk {
    /// Which.
    pub id: DiskId,
    /// Where.
    pub slot: u8,
    /// Whether the guest may write.
    pub access: DiskAccess,
}

impl From<&DiskRef> for PluggedDisk {
    fn from(disk: &DiskRef) -> Self {
        Self { id: disk.disk.id, slot: disk.slot, access: disk.disk.access }
    }
}

/// A place in a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slot {
    /// For a network interface.
    Nic(u8),
    /// For that disk.
    Disk(u8, DiskId),
    /// For a virtual CPU.
    Cpu(u32),
}

/// What a hotplug is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Device {
    /// The network interface of that identity.
    Nic(String),
    /// That disk.
    Disk(DiskId),
    /// The number of virtual CPUs.
    Cpus,
    /// The CD in the drive of that parameter.
    Cdrom(String),
}

impl InstanceSpec {
    /// What a node must have for this machine.
    pub fn needs(&self) -> Vec<Need> {
        let (nics, disks) = (self.nics.iter().map(|nic| &nic.params), self.disks.iter().map(|it| &it.disk));
        placement::needs(&self.hypervisor, &self.hvparams, nics, disks)
    }

    /// The machine that is to take over the memory of one with that hardware, if that is known.
    pub fn with(self, hardware: Option<Hardware>) -> Self {
        let Some(Hardware { mut hvparams, nics, disks, added_vcpus, ejected, .. }) = hardware else { return self };
        // Those of its start may be gone.
        for name in REPLACEABLE {
            if let (Some(old), Some(new)) = (hvparams.get_mut(name), self.hvparams.get(name))
                && old.as_text() != Some("")
                && new.as_text() != Some("")
            {
                old.clone_from(new);
            }
        }
        let plugged = |it: &PluggedDisk| {
            let mut disk = self.disks.iter().find(|disk| disk.disk.id == it.id)?.clone();
            (disk.slot, disk.disk.access) = (it.slot, it.access);
            Some(disk)
        };
        Self { hvparams, nics, disks: disks.iter().filter_map(plugged).collect(), added_vcpus, ejected, ..self }
    }
}

/// A node's refusal of a need that it does not meet.
pub fn unmet(node: &str, need: &Need, why: &str) -> Failure {
    let text = match need {
        Need::Bridge { .. } => format!("Error checking bridges on destination node '{node}': {why}"),
        _ => format!("Hypervisor parameter validation failed on node {node}: {why}"),
    };
    Failure::refused(ErrorCode::EnvironmentError, text)
}
