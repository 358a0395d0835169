//! The hooks of opcodes: programs of the site's own that run before and after them.

use super::Opcode;

impl Opcode {
    /// What kind of object it works on, and the name of its hooks' folders, as in Ganeti. `None`: it has no hooks of its own.
    pub fn hooks(&self) -> Option<(&'static str, &'static str)> {
        let name = match self {
            Opcode::ClusterVerifyGroup(_) => "cluster-verify",
            Opcode::ClusterSetParams(_) => "cluster-modify",
            Opcode::ClusterRename(_) => "cluster-rename",
            Opcode::NodeAdd(_) => "node-add",
            Opcode::NodeSetParams(_) => "node-modify",
            Opcode::NodeRemove { .. } => "node-remove",
            Opcode::NodeMigrate(_) => "node-migrate",
            Opcode::GroupAdd(_) => "group-add",
            Opcode::GroupSetParams(_) => "group-modify",
            Opcode::GroupRemove(_) => "group-remove",
            Opcode::GroupRename(_) => "group-rename",
            Opcode::GroupEvacuate(_) => "group-evacuate",
            Opcode::NetworkAdd(_) => "network-add",
            Opcode::NetworkSetParams(_) => "network-modify",
            Opcode::NetworkRemove(_) => "network-remove",
            Opcode::NetworkRename(_) => "network-rename",
            Opcode::NetworkConnect(_) => "network-connect",
            Opcode::NetworkDisconnect(_) => "network-disconnect",
            Opcode::InstanceCreate(_) => "instance-add",
            Opcode::InstanceStartup(_) | Opcode::InstanceRestart(_) => "instance-start",
            Opcode::InstanceShutdown(_) => "instance-stop",
            Opcode::InstanceReboot(_) => "instance-reboot",
            Opcode::InstanceRemove(_) => "instance-remove",
            Opcode::InstanceSetParams(_) => "instance-modify",
            Opcode::InstanceMigrate(_) => "instance-migrate",
            Opcode::InstanceFailover(_) => "instance-failover",
            Opcode::InstanceRename(_) => "instance-rename",
            Opcode::InstanceReinstall(_) => "instance-reinstall",
            Opcode::InstanceRecreateDisks(_) => "instance-recreate-disks",
            Opcode::InstanceMove(_) => "instance-move",
            Opcode::InstanceChangeGroup(_) => "instance-change-group",
            Opcode::BackupExport(_) => "instance-export",
            Opcode::InstanceGrowDisk(_) => return Some(("INSTANCE", "disk-grow")),
            Opcode::InstanceReplaceDisks(_) | Opcode::InstanceAddReplica(_) | Opcode::InstanceRemoveReplica(_) => {
                return Some(("INSTANCE", "mirrors-replace"));
            }
            Opcode::ClusterVerify(_)
            | Opcode::ClusterVerifyConfig(_)
            | Opcode::ClusterRedistConf {}
            | Opcode::ClusterRenewCrypto(_)
            | Opcode::ClusterRunCommand(_)
            | Opcode::ClusterCopyFile(_)
            | Opcode::NodeEvacuate(_)
            | Opcode::NodeQueryStorage(_)
            | Opcode::NodeQueryVols(_)
            | Opcode::InstanceQueryData(_)
            | Opcode::RestrictedCommand(_)
            | Opcode::NodePowercycle(_)
            | Opcode::OobCommand(_)
            | Opcode::GroupAssignNodes(_)
            | Opcode::InstanceActivateDisks(_)
            | Opcode::InstanceDeactivateDisks(_)
            | Opcode::InstanceVerifyDisks(_)
            | Opcode::InstanceMultiAlloc(_)
            | Opcode::BackupRemove(_)
            | Opcode::QueueSetDrainFlag(_)
            | Opcode::QueueChangePriority(_)
            | Opcode::QueueReplaceFilter(_)
            | Opcode::QueueDeleteFilter(_)
            | Opcode::WatcherSetPause(_)
            | Opcode::TagsGet(_)
            | Opcode::TagsSearch(_)
            | Opcode::TagsSet(_)
            | Opcode::TagsDel(_)
            | Opcode::TestDelay(_) => return None,
        };
        let object = match name.split('-').next() {
            Some("cluster") => "CLUSTER",
            Some("node") => "NODE",
            Some("group") => "GROUP",
            Some("network") => "NETWORK",
            _ => "INSTANCE",
        };
        Some((object, name))
    }
}
