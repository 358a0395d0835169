//! The description of an instance that is sent to a node.

use model::{
    Disk, DiskAccess, DiskId, DiskIdentity, DiskTemplate, Instance, InstanceId, ParamValue, Params, State, hv_key,
};
use placement::Need;
use serde::{Deserialize, Serialize};

use crate::{ErrorCode, Failure};

/// Describes the disks of an instance.
pub fn disks(state: &State, instance: &Instance) -> Vec<DiskRef> {
    let pools = |disk: &Disk| match disk.pools().all(|id| id.is_implicit()) {
        true => Vec::new(),
        false => disk.pools().filter_map(|id| state.pool(id)).collect(),
    };
    let params = state.filled_diskparams(instance.disk_template, state.group_of(instance.primary));
    let sparse = params.get("sparse").and_then(ParamValue::as_bool);
    let stripes = params.get("stripes").and_then(ParamValue::as_int).and_then(|stripes| u32::try_from(stripes).ok());
    instance
        .disks
        .iter()
        .zip(0u8..)
        .map(|(disk, slot)| DiskRef {
            instance: instance.name.clone(),
            index: slot.into(),
            slot,
            template: instance.disk_template,
            file_storage_dir: state.storage_dir(instance.disk_template, disk),
            pools: pools(disk),
            disk: disk.clone(),
            sparse: sparse.unwrap_or(false),
            stripes: stripes.unwrap_or(1),
            adopt: None,
            unzeroed: false,
        })
        .collect()
}

/// The description of a disk that is sent to the node that holds it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DiskRef {
    /// Name of its instance; part of its path.
    pub instance: String,
    /// Index of the disk in the instance.
    pub index: usize,
    /// How it is stored.
    pub template: DiskTemplate,
    /// Directory for file disks.
    pub file_storage_dir: String,
    /// The pools of [`Disk::pools`]; empty if that is only the default one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<model::pool::Pool>,
    /// The disk's configuration.
    pub disk: Disk,
    /// Whether a new replica is allocated on write rather than up front. Mirrored disks only.
    #[serde(default)]
    pub sparse: bool,
    /// Number of stripes of a new logical volume.
    #[serde(default)]
    pub stripes: u32,
    /// Name of the logical volume to adopt, or to release on rollback.
    #[serde(default)]
    pub adopt: Option<String>,
    /// Whether a new replica's volume keeps its former content: see [`model::fill::starts_unzeroed`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unzeroed: bool,
    /// Its slot in the VM: see [`NicRef::slot`].
    pub slot: u8,
}

/// A NIC with its effective parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NicRef {
    /// Its slot in the VM. Equal to its index at start, and stable while other NICs are hot-plugged.
    pub slot: u8,
    /// MAC address.
    pub mac: String,
    /// IP address assigned to the guest.
    pub ip: Option<String>,
    /// `mode`, `link`, `vlan`.
    pub params: Params,
    /// Identity.
    pub uuid: String,
    pub name: Option<String>,
    /// Its IP network as variables for scripts and hooks, under Ganeti's names such as `NETWORK_SUBNET`.
    #[serde(default)]
    pub network: super::Variables,
    /// The MTU that a paravirtual NIC tells the guest. Like the slot, it is fixed when the device is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
}

/// An instance with its effective parameters: everything needed to start it or run its OS scripts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InstanceSpec {
    /// Identity.
    pub id: InstanceId,
    pub name: String,
    /// Name of its primary node.
    pub primary: String,
    /// Names of the nodes that hold further replicas.
    pub secondaries: Vec<String>,
    pub hypervisor: String,
    /// Operating system.
    pub os: String,
    /// Effective hypervisor parameters.
    pub hvparams: Params,
    /// Effective backend parameters.
    pub beparams: Params,
    /// Parameters of the operating system's scripts.
    pub osparams: Params,
    pub disks: Vec<DiskRef>,
    /// Network interfaces.
    pub nics: Vec<NicRef>,
    /// TCP port of its VNC console.
    pub network_port: Option<u16>,
    /// User IDs that it may run as with `security_model=pool`.
    #[serde(default)]
    pub uid_pool: model::UidPool,
    /// Those of its `vcpus` that were plugged in after its start.
    #[serde(default)]
    pub added_vcpus: u32,
    /// See [`Hardware::ejected`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejected: Vec<String>,
    /// Its cloud-init seed. The master decrypts the user data only in the RPCs that create a VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<SeedSpec>,
    /// For a guest that has booted on another node: its [`Hardware::seed_revision`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed_revision: Option<String>,
}

/// The content of the drive for cloud-init.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeedSpec {
    /// A seed with these settings.
    NoCloud(Box<model::cloud_init::CloudInit>),
    /// Zeroes: the settings were removed, but a migrating guest still has the drive.
    Blank,
}

/// A node's own network settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkDefaults {
    /// The prefix length of its subnet that contains the address in question, if it has one.
    pub prefix_length: Option<u8>,
    /// Its default gateway, if that is in the same subnet.
    pub gateway: Option<std::net::Ipv4Addr>,
    /// Its name servers, except local ones.
    pub nameservers: Vec<std::net::IpAddr>,
    /// Its DNS search domains.
    pub search_domains: Vec<String>,
}

/// Requirements that a node is asked to check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// What instances need.
    pub needs: Vec<Need>,
    /// Also report the requirements of the node's running guests.
    pub running: bool,
}

/// The virtual hardware that a run actually has, regardless of later configuration changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// Hypervisor parameters, including one-time overrides given at start.
    pub hvparams: Params,
    /// Network interfaces.
    pub nics: Vec<NicRef>,
    /// Disks, except state disks.
    pub disks: Vec<PluggedDisk>,
    /// Virtual CPUs that were plugged in.
    pub added_vcpus: u32,
    /// A slot in an unknown state, because a hotplug operation on it did not complete.
    pub unsure: Option<Slot>,
    /// The CD drives that are there but empty, by the names of their parameters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ejected: Vec<String>,
    /// Whether it has the drive for the cloud-init seed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_seed: bool,
    /// The [revision](model::cloud_init::CloudInit::revision) of the settings that it has booted with. For display
    /// only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed_revision: Option<String>,
    /// The slots of an attached backup's disks, including any that may be only partly plugged in or out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backup_slots: Vec<u8>,
    /// The ID of that backup. For display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

impl Hardware {
    /// Whether it has the CD drive of that parameter.
    pub fn has_drive(&self, parameter: &str) -> bool {
        let image = self.hvparams.get(parameter).and_then(|value| value.as_text());
        image.is_some_and(|path| !path.is_empty()) || self.ejected.iter().any(|drive| drive == parameter)
    }

    /// Returns what a migration destination needs for a QEMU guest of this machine type, except the files taken from
    /// the configuration.
    pub fn needs(&self, machine: &str) -> Vec<Need> {
        let mut hvparams = self.hvparams.clone();
        hvparams.retain(|name, _| !REPLACEABLE.contains(&name.as_str()));
        hvparams.insert(hv_key!(machine_version).into(), model::ParamValue::Text(machine.into()));
        placement::needs("kvm", &hvparams, self.nics.iter().map(|nic| &nic.params), [])
    }
}

/// Parameters that name host files whose paths are invisible to the guest.
const REPLACEABLE: [&str; 4] =
    [hv_key!(kernel_path), hv_key!(initrd_path), hv_key!(vnc_password_file), hv_key!(vnc_x509_path)];

/// A disk that is plugged into a VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluggedDisk {
    pub id: DiskId,
    pub slot: u8,
    /// Whether the guest may write.
    pub access: DiskAccess,
    /// What the guest knows it by.
    #[serde(default, skip_serializing_if = "DiskIdentity::is_empty")]
    pub identity: DiskIdentity,
}

impl From<&DiskRef> for PluggedDisk {
    fn from(disk: &DiskRef) -> Self {
        Self { id: disk.disk.id, slot: disk.slot, access: disk.disk.access, identity: disk.disk.identity.clone() }
    }
}

/// A device slot in a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slot {
    /// For a network interface.
    Nic(u8),
    Disk(u8, DiskId),
    /// For a virtual CPU.
    Cpu(u32),
}

/// The target of a hotplug operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Device {
    /// The NIC with this UUID.
    Nic(String),
    Disk(DiskId),
    /// The number of virtual CPUs.
    Cpus,
    /// The CD in the drive of that parameter.
    Cdrom(String),
    /// The values of [`RATE_LIMITS`].
    RateLimits,
}

/// The parameters that limit a guest's disk and network rates.
pub const RATE_LIMITS: [&str; 4] =
    [hv_key!(disk_bandwidth), hv_key!(disk_iops), hv_key!(net_bandwidth_in), hv_key!(net_bandwidth_out)];

impl InstanceSpec {
    /// What a node must have for this machine.
    pub fn needs(&self) -> Vec<Need> {
        let (nics, disks) = (self.nics.iter().map(|nic| &nic.params), self.disks.iter().map(|it| &it.disk));
        placement::needs(&self.hypervisor, &self.hvparams, nics, disks)
    }

    /// Returns the spec of a migration destination that matches the source's `hardware`, if that is known.
    pub fn with(self, hardware: Option<Hardware>) -> Self {
        let Some(Hardware { mut hvparams, nics, disks, added_vcpus, ejected, has_seed, seed_revision, .. }) = hardware
        else {
            return self;
        };
        let seed = has_seed.then(|| self.seed.clone().unwrap_or(SeedSpec::Blank));
        // The files that the run was started with may no longer exist.
        for name in REPLACEABLE {
            if let (Some(old), Some(new)) = (hvparams.get_mut(name), self.hvparams.get(name))
                && old.as_text() != Some("")
                && new.as_text() != Some("")
            {
                old.clone_from(new);
            }
        }
        // The guest can't see this parameter, so a migration frees it of vhost-net, which fault tolerance excludes.
        if let Some(ft) = self.hvparams.get(hv_key!(ft))
            && (ft.as_bool() == Some(true) || hvparams.contains_key(hv_key!(ft)))
        {
            hvparams.insert(hv_key!(ft).into(), ft.clone());
        }
        // Nor can it see QEMU's user, so a guest that was started before the upgrade gets its own too.
        if let Some(auto) = self.hvparams.get(hv_key!(security_model)).filter(|model| model.as_text() == Some("auto"))
            && let Some(recorded) = hvparams.get_mut(hv_key!(security_model))
            && recorded.as_text() == Some("none")
        {
            recorded.clone_from(auto);
        }
        let plugged = |it: &PluggedDisk| {
            let mut disk = self.disks.iter().find(|disk| disk.disk.id == it.id)?.clone();
            (disk.slot, disk.disk.access) = (it.slot, it.access);
            disk.disk.identity.clone_from(&it.identity);
            Some(disk)
        };
        // The run's parameters decide which of the state disks it uses.
        let state_disks = self.disks.iter().filter(|disk| disk.disk.role.is_some()).cloned();
        let disks = disks.iter().filter_map(plugged).chain(state_disks).collect();
        Self { hvparams, nics, disks, added_vcpus, ejected, seed, seed_revision, ..self }
    }
}

/// Returns the error for a requirement that a node does not meet.
pub fn unmet(node: &str, need: &Need, why: &str) -> Failure {
    let text = match need {
        Need::Bridge { .. } => format!("Error checking bridges on destination node '{node}': {why}"),
        Need::Firewall => format!("Node '{node}' can't run an instance that has a rule set: {why}"),
        _ => format!("Hypervisor parameter validation failed on node {node}: {why}"),
    };
    Failure::refused(ErrorCode::EnvironmentError, text)
}
