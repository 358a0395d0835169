//! Which instances ask for fault tolerance, and what a session needs of them and of their nodes (F1, F2).

use super::{FtState, Phase};
use crate::capabilities::{self, Checkpoints};
use crate::params::{Firmware, HvParams, NicType};
use crate::{AdminState, Disk, Instance, Level, NodeGeneration, NodeId, ParamValue, Params, Provision, State, hv_key};

/// Upper bound on the checkpoint interval, because every other operation on the guest waits for the next checkpoint.
const MAX_CHECKPOINT_INTERVAL_MS: u64 = 10_000;

/// The only value of `ft_written` that has a mechanism. Version 0.9.0 also stored `boot` and `resume`.
pub const REWIND: &str = "rewind";

/// Removes a value of `ft_written` that would be shown, but have no effect, from [`Level::XEN_REWINDS`] on.
pub(crate) fn drop_obsolete_mode(hvparams: &mut Params) {
    hvparams.retain(|name, value| name != hv_key!(ft_written) || value.as_text() == Some(REWIND));
}

/// Returns why a VM with these parameters can't have a session.
pub fn unsupported_hardware(params: &HvParams) -> Option<String> {
    let why = if params.nic_type == NicType::Paravirtual && params.virtio_net_queues > 1 {
        "the frames of a NIC with several queues can't be held (virtio_net_queues)"
    } else if params.tpm {
        "checkpoints do not cover the state of a TPM (tpm)"
    } else if params.firmware == Firmware::Uefi {
        "checkpoints do not cover UEFI variables (firmware=uefi)"
    } else if !params.usb_devices.is_empty() {
        "checkpoints do not cover a USB device of the node (usb_devices)"
    } else if params.kvm_extra.is_some() {
        "extra arguments for QEMU may add devices that checkpoints do not cover (kvm_extra)"
    } else {
        return None;
    };
    Some(why.to_owned())
}

impl State {
    /// Returns whether an instance has `ft=on`, whether or not that can protect it.
    pub fn has_ft(&self, instance: &Instance) -> bool {
        self.hvparam(instance, hv_key!(ft)).and_then(ParamValue::as_bool) == Some(true)
    }

    /// Returns whether an instance has `ft=on`, and its hypervisor and the feature level give it sessions for that.
    pub fn wants_session(&self, instance: &Instance) -> bool {
        let rewinds = || self.hvparam(instance, hv_key!(ft_written)).and_then(ParamValue::as_text) == Some(REWIND);
        let has_sessions = match capabilities::hypervisor(&instance.hypervisor).checkpoints {
            None => false,
            Some(Checkpoints::Qemu) => self.level >= crate::replay::SESSIONS,
            // Version 0.9.0 rejects every other session in `apply`.
            Some(Checkpoints::Remus) => self.level >= Level::XEN_REWINDS || rewinds(),
        };
        has_sessions && self.has_ft(instance)
    }

    /// Returns the milliseconds that a guest runs between two checkpoints, if Remus takes them.
    pub fn remus_interval_ms(&self, instance: &Instance) -> Option<u64> {
        let checkpoints = capabilities::hypervisor(&instance.hypervisor).checkpoints;
        (checkpoints == Some(Checkpoints::Remus) && self.wants_session(instance)).then(|| {
            let params = HvParams::decode(&self.hvparams_of(instance, &instance.hvparams));
            params.ft_interval.min(MAX_CHECKPOINT_INTERVAL_MS)
        })
    }

    /// Looks through the layers of `hvparams_of` without its copies, because this is done often for every instance.
    fn hvparam<'a>(&'a self, instance: &'a Instance, key: &str) -> Option<&'a ParamValue> {
        let cluster = self.cluster.iter().map(|cluster| &cluster.hvparams);
        let systems = self.os_settings(&instance.os).map(|settings| &settings.hvparams);
        let inherited = cluster.chain(systems).filter_map(|layer| layer.get(&instance.hypervisor));
        inherited.chain([&instance.hvparams]).filter_map(|params| params.get(key)).last()
    }

    /// Returns an instance's protection.
    pub fn ft_state(&self, instance: &Instance) -> FtState {
        if instance.run.is_none() || instance.want != AdminState::Up || !self.has_ft(instance) {
            return FtState::Off;
        }
        match self.ft.sessions.get(&instance.id).map(|session| session.phase) {
            Some(Phase::Protected) => FtState::Protected,
            Some(Phase::Syncing) => FtState::Syncing,
            Some(Phase::Stopped | Phase::Resuming) | None => FtState::Unprotected,
        }
    }

    /// Returns why an instance's configuration rules out a session, whether or not it has `ft=on`.
    pub fn ft_unsupported(&self, instance: &Instance) -> Option<String> {
        if capabilities::hypervisor(&instance.hypervisor).checkpoints.is_none() {
            return Some(format!("the output of a guest under {} can't be held", instance.hypervisor));
        }
        if !instance.disk_template.is_mirrored() {
            return Some(format!("its disk template is {}, and not a mirrored one", instance.disk_template));
        }
        if instance.disks.iter().any(Disk::uses_kernel_drbd) {
            return Some("its disks use kernel DRBD, and only the built-in mirror can rewind them".into());
        }
        unsupported_hardware(&HvParams::decode(&self.hvparams_of(instance, &instance.hvparams))).or_else(|| {
            let (index, role) =
                instance.disks.iter().enumerate().find_map(|(index, disk)| Some((index, disk.role?)))?;
            Some(format!("disk/{index} holds {}, which checkpoints do not cover", role.content()))
        })
    }

    /// Returns the backup node for a new session, or why there can be none now (F1).
    pub fn ft_backup(&self, instance: &Instance) -> Result<NodeId, String> {
        self.check_new_session(instance)?;
        let mut obstacles = Vec::new();
        for node in &instance.secondaries {
            match self.check_backup_node(instance, *node) {
                Ok(_) => return Ok(*node),
                Err(why) => obstacles.push(why),
            }
        }
        Err(if obstacles.is_empty() { "it has no secondary node".into() } else { obstacles.join("; ") })
    }

    /// Checks the conditions of F1 that do not depend on the backup node.
    pub(crate) fn check_new_session(&self, instance: &Instance) -> Result<(), String> {
        match self.ft.sessions.get(&instance.id).map(|session| session.phase) {
            Some(Phase::Syncing | Phase::Protected) => return Err("it has a session already".into()),
            Some(Phase::Stopped | Phase::Resuming) => return Err("it is being taken over".into()),
            None => {}
        }
        if instance.owner.is_none_or(|owner| self.has_ended(owner)) {
            return Err("it is not running".into());
        }
        self.ft_unsupported(instance).map_or_else(|| self.check_protectable(instance), Err)
    }

    /// Checks what must hold of an instance throughout a session (F2).
    pub(crate) fn check_protectable(&self, instance: &Instance) -> Result<(), String> {
        let why = if !self.has_ft(instance) {
            "it has ft=off"
        } else if !self.wants_session(instance) {
            "it needs ft_written=rewind until the upgrade is finished"
        } else if instance.want != AdminState::Up || instance.provision != Provision::Ready {
            "it is not marked to be up"
        } else if instance.migration.is_some() {
            "it is migrating"
        } else if instance.standby.is_some() {
            "its takeover is being prepared"
        } else if self.rollback(instance).is_some() {
            "it is being rolled back"
        } else if instance.fill_map().is_some() {
            "it is still being restored"
        } else if instance.mirrors().any(crate::Mirror::differs) {
            "the replicas of one of its disks differ"
        } else {
            return self.why_unprotected(instance).map_or(Ok(()), Err);
        };
        Err(why.to_owned())
    }

    /// Checks what must hold of a backup node throughout a session (F2). Returns its generation.
    pub(crate) fn check_backup_node(&self, instance: &Instance, id: NodeId) -> Result<NodeGeneration, String> {
        let Some(node) = self.nodes.get(&id).filter(|_| instance.secondaries.contains(&id)) else {
            return Err(format!("{} is not one of its secondary nodes", self.node_name(id)));
        };
        let name = &node.name;
        if let Some(why) = node.why_unavailable().or(node.offline.then_some("is marked offline")) {
            return Err(format!("{name} {why}"));
        }
        let backup = self.live(id).ok_or_else(|| format!("{name} is down"))?;
        match instance.mirrors().position(|mirror| !mirror.is_member_on(id)) {
            Some(index) => Err(format!("the replica of disk/{index} on {name} is not in sync")),
            None => Ok(backup),
        }
    }
}
