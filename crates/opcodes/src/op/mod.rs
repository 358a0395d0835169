//! Opcodes: the operations that a job is made of, with Ganeti's names and parameters.

mod backup;
mod cluster;
mod debug;
mod disks;
mod group;
mod hooks;
mod instance;
mod moves;
mod network;
mod node;
mod queue;
mod tags;

use serde::{Deserialize, Serialize};

pub use backup::*;
pub use cluster::*;
pub use debug::*;
pub use disks::*;
pub use group::*;
pub use instance::*;
pub use moves::*;
pub use network::*;
pub use node::*;
pub use queue::*;
pub use tags::*;

/// An operation with its parameters. As JSON: `{"OP_ID": "OP_INSTANCE_STARTUP", "instance_name": "vm1", …}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "OP_ID")]
pub enum Opcode {
    /// Checks the whole cluster: submits one job for the configuration and one a group.
    #[serde(rename = "OP_CLUSTER_VERIFY")]
    ClusterVerify(Verify),
    /// Checks what is configured.
    #[serde(rename = "OP_CLUSTER_VERIFY_CONFIG")]
    ClusterVerifyConfig(Verify),
    /// Checks the nodes of a group.
    #[serde(rename = "OP_CLUSTER_VERIFY_GROUP")]
    ClusterVerifyGroup(VerifyGroup),
    /// Changes what holds for the whole cluster.
    #[serde(rename = "OP_CLUSTER_SET_PARAMS")]
    ClusterSetParams(ClusterSetParams),
    /// Makes sure that every node has the newest configuration.
    #[serde(rename = "OP_CLUSTER_REDIST_CONF")]
    ClusterRedistConf {},
    /// Adds a node: prints what has to be typed there, and waits for it.
    #[serde(rename = "OP_NODE_ADD")]
    NodeAdd(NodeAdd),
    /// Changes a node's roles and flags.
    #[serde(rename = "OP_NODE_SET_PARAMS")]
    NodeSetParams(NodeSetParams),
    /// Takes a node out of the cluster.
    #[serde(rename = "OP_NODE_REMOVE")]
    NodeRemove {
        /// Its name.
        node_name: String,
    },
    /// Makes an instance.
    #[serde(rename = "OP_INSTANCE_CREATE")]
    InstanceCreate(Box<InstanceCreate>),
    /// Starts an instance.
    #[serde(rename = "OP_INSTANCE_STARTUP")]
    InstanceStartup(InstanceStartup),
    /// Stops an instance.
    #[serde(rename = "OP_INSTANCE_SHUTDOWN")]
    InstanceShutdown(InstanceShutdown),
    /// Restarts an instance.
    #[serde(rename = "OP_INSTANCE_REBOOT")]
    InstanceReboot(InstanceReboot),
    /// Takes an instance away, with its disks.
    #[serde(rename = "OP_INSTANCE_REMOVE")]
    InstanceRemove(InstanceRemove),
    /// Changes an instance's parameters.
    #[serde(rename = "OP_INSTANCE_SET_PARAMS")]
    InstanceSetParams(Box<InstanceSetParams>),
    /// Moves a running instance to its secondary node.
    #[serde(rename = "OP_INSTANCE_MIGRATE")]
    InstanceMigrate(InstanceMigrate),
    /// Moves an instance to its secondary node by stopping and starting it.
    #[serde(rename = "OP_INSTANCE_FAILOVER")]
    InstanceFailover(InstanceFailover),
    /// Starts an instance again that has ended although it should run (not an opcode of Ganeti: its watcher starts
    /// instances by `OP_INSTANCE_STARTUP`, which would also start one that was shut down meanwhile).
    #[serde(rename = "OP_INSTANCE_RESTART")]
    InstanceRestart(InstanceRestart),
    /// Gives a mirrored instance another secondary node.
    #[serde(rename = "OP_INSTANCE_REPLACE_DISKS")]
    InstanceReplaceDisks(InstanceReplaceDisks),
    /// Gives the disks of a mirrored instance one more replica, on another node (not an opcode of Ganeti, where there are two).
    #[serde(rename = "OP_INSTANCE_ADD_REPLICA")]
    InstanceAddReplica(InstanceReplica),
    /// Takes away the replicas that a secondary node has of a mirrored instance's disks (not an opcode of Ganeti).
    #[serde(rename = "OP_INSTANCE_REMOVE_REPLICA")]
    InstanceRemoveReplica(InstanceReplica),
    /// Makes a disk larger.
    #[serde(rename = "OP_INSTANCE_GROW_DISK")]
    InstanceGrowDisk(InstanceGrowDisk),
    /// Shows the disks of a stopped instance on its primary node.
    #[serde(rename = "OP_INSTANCE_ACTIVATE_DISKS")]
    InstanceActivateDisks(InstanceActivateDisks),
    /// Takes them away again.
    #[serde(rename = "OP_INSTANCE_DEACTIVATE_DISKS")]
    InstanceDeactivateDisks(InstanceDeactivateDisks),
    /// Compares the replicas of an instance's disks (not an opcode of Ganeti).
    #[serde(rename = "OP_INSTANCE_VERIFY_DISKS")]
    InstanceVerifyDisks(InstanceVerifyDisks),
    /// Submits a migration of each instance whose primary the node is.
    #[serde(rename = "OP_NODE_MIGRATE")]
    NodeMigrate(NodeMigrate),
    /// Submits jobs that move the node's instances, or their second replicas, elsewhere.
    #[serde(rename = "OP_NODE_EVACUATE")]
    NodeEvacuate(NodeEvacuate),
    /// Gives the cluster another name and address.
    #[serde(rename = "OP_CLUSTER_RENAME")]
    ClusterRename(ClusterRename),
    /// Gives nodes new keys and certificates.
    #[serde(rename = "OP_CLUSTER_RENEW_CRYPTO")]
    ClusterRenewCrypto(ClusterRenewCrypto),
    /// Runs a shell command on nodes (not an opcode of Ganeti).
    #[serde(rename = "OP_CLUSTER_RUN_COMMAND")]
    ClusterRunCommand(ClusterRunCommand),
    /// Copies a file to nodes (not an opcode of Ganeti).
    #[serde(rename = "OP_CLUSTER_COPY_FILE")]
    ClusterCopyFile(ClusterCopyFile),
    /// Space for disks on nodes.
    #[serde(rename = "OP_NODE_QUERY_STORAGE")]
    NodeQueryStorage(NodeQueryStorage),
    /// All that is known of instances.
    #[serde(rename = "OP_INSTANCE_QUERY_DATA")]
    InstanceQueryData(InstanceQueryData),
    /// Disks on nodes.
    #[serde(rename = "OP_NODE_QUERYVOLS")]
    NodeQueryVols(NodeQueryVols),
    /// Runs a program on nodes that they have for that.
    #[serde(rename = "OP_RESTRICTED_COMMAND")]
    RestrictedCommand(RestrictedCommand),
    /// Switches a node off and on.
    #[serde(rename = "OP_NODE_POWERCYCLE")]
    NodePowercycle(NodePowercycle),
    /// Asks for something of machines from outside.
    #[serde(rename = "OP_OOB_COMMAND")]
    OobCommand(OobCommand),
    /// Makes a node group.
    #[serde(rename = "OP_GROUP_ADD")]
    GroupAdd(GroupAdd),
    /// Changes a node group.
    #[serde(rename = "OP_GROUP_SET_PARAMS")]
    GroupSetParams(GroupSetParams),
    /// Takes an empty node group away.
    #[serde(rename = "OP_GROUP_REMOVE")]
    GroupRemove(GroupRemove),
    /// Gives a node group another name.
    #[serde(rename = "OP_GROUP_RENAME")]
    GroupRename(GroupRename),
    /// Puts nodes into a group.
    #[serde(rename = "OP_GROUP_ASSIGN_NODES")]
    GroupAssignNodes(GroupAssignNodes),
    /// Submits jobs that move the instances of a group to others.
    #[serde(rename = "OP_GROUP_EVACUATE")]
    GroupEvacuate(GroupEvacuate),
    /// Makes an IP network.
    #[serde(rename = "OP_NETWORK_ADD")]
    NetworkAdd(NetworkAdd),
    /// Changes an IP network.
    #[serde(rename = "OP_NETWORK_SET_PARAMS")]
    NetworkSetParams(NetworkSetParams),
    /// Takes an IP network away.
    #[serde(rename = "OP_NETWORK_REMOVE")]
    NetworkRemove(NetworkRemove),
    /// Gives an IP network another name.
    #[serde(rename = "OP_NETWORK_RENAME")]
    NetworkRename(NetworkRename),
    /// Lets the instances of a group be in an IP network.
    #[serde(rename = "OP_NETWORK_CONNECT")]
    NetworkConnect(NetworkConnect),
    /// Ends that.
    #[serde(rename = "OP_NETWORK_DISCONNECT")]
    NetworkDisconnect(NetworkDisconnect),
    /// Copies an instance's disks and configuration into a folder of a node.
    #[serde(rename = "OP_BACKUP_EXPORT")]
    BackupExport(BackupExport),
    /// Removes an instance's exports.
    #[serde(rename = "OP_BACKUP_REMOVE")]
    BackupRemove(BackupRemove),
    /// Submits a job for each of several instances that are to be made.
    #[serde(rename = "OP_INSTANCE_MULTI_ALLOC")]
    InstanceMultiAlloc(InstanceMultiAlloc),
    /// Gives a stopped instance another name.
    #[serde(rename = "OP_INSTANCE_RENAME")]
    InstanceRename(InstanceRename),
    /// Puts an operating system on the disks of a stopped instance again.
    #[serde(rename = "OP_INSTANCE_REINSTALL")]
    InstanceReinstall(InstanceReinstall),
    /// Gives a stopped instance new, empty disks.
    #[serde(rename = "OP_INSTANCE_RECREATE_DISKS")]
    InstanceRecreateDisks(InstanceRecreateDisks),
    /// Moves an instance whose disks are on one node only to another node.
    #[serde(rename = "OP_INSTANCE_MOVE")]
    InstanceMove(InstanceMove),
    /// Submits a job that moves an instance to another node group.
    #[serde(rename = "OP_INSTANCE_CHANGE_GROUP")]
    InstanceChangeGroup(InstanceChangeGroup),
    /// Ends or begins the taking of new jobs (not an opcode of Ganeti).
    #[serde(rename = "OP_QUEUE_SET_DRAIN_FLAG")]
    QueueSetDrainFlag(QueueSetDrainFlag),
    /// Gives a job another priority (not an opcode of Ganeti).
    #[serde(rename = "OP_QUEUE_CHANGE_PRIORITY")]
    QueueChangePriority(QueueChangePriority),
    /// Makes a rule for the queue (not an opcode of Ganeti).
    #[serde(rename = "OP_QUEUE_REPLACE_FILTER")]
    QueueReplaceFilter(QueueReplaceFilter),
    /// Takes a rule for the queue away (not an opcode of Ganeti).
    #[serde(rename = "OP_QUEUE_DELETE_FILTER")]
    QueueDeleteFilter(QueueDeleteFilter),
    /// Has instances that end left alone for a while (not an opcode of Ganeti).
    #[serde(rename = "OP_WATCHER_SET_PAUSE")]
    WatcherSetPause(WatcherSetPause),
    /// The tags of an object.
    #[serde(rename = "OP_TAGS_GET")]
    TagsGet(TagsGet),
    /// Where there are tags that match a pattern.
    #[serde(rename = "OP_TAGS_SEARCH")]
    TagsSearch(TagsSearch),
    /// Gives tags to an object.
    #[serde(rename = "OP_TAGS_SET")]
    TagsSet(Tags),
    /// Takes tags from an object.
    #[serde(rename = "OP_TAGS_DEL")]
    TagsDel(Tags),
    /// Does nothing for a while.
    #[serde(rename = "OP_TEST_DELAY")]
    TestDelay(TestDelay),
}

fn yes() -> bool {
    true
}

fn shutdown_timeout() -> u32 {
    DEFAULT_SHUTDOWN_TIMEOUT
}

/// Seconds that a guest has to shut down by itself, unless the user says otherwise (Ganeti's value).
pub const DEFAULT_SHUTDOWN_TIMEOUT: u32 = 120;

impl Opcode {
    /// Its name, `OP_INSTANCE_CREATE`.
    pub fn id(&self) -> &'static str {
        match self {
            Opcode::ClusterVerify(_) => "OP_CLUSTER_VERIFY",
            Opcode::ClusterVerifyConfig(_) => "OP_CLUSTER_VERIFY_CONFIG",
            Opcode::ClusterVerifyGroup(_) => "OP_CLUSTER_VERIFY_GROUP",
            Opcode::ClusterSetParams(_) => "OP_CLUSTER_SET_PARAMS",
            Opcode::ClusterRedistConf {} => "OP_CLUSTER_REDIST_CONF",
            Opcode::NodeAdd(_) => "OP_NODE_ADD",
            Opcode::NodeSetParams(_) => "OP_NODE_SET_PARAMS",
            Opcode::NodeRemove { .. } => "OP_NODE_REMOVE",
            Opcode::InstanceCreate(_) => "OP_INSTANCE_CREATE",
            Opcode::InstanceStartup(_) => "OP_INSTANCE_STARTUP",
            Opcode::InstanceShutdown(_) => "OP_INSTANCE_SHUTDOWN",
            Opcode::InstanceReboot(_) => "OP_INSTANCE_REBOOT",
            Opcode::InstanceRemove(_) => "OP_INSTANCE_REMOVE",
            Opcode::InstanceSetParams(_) => "OP_INSTANCE_SET_PARAMS",
            Opcode::InstanceMigrate(_) => "OP_INSTANCE_MIGRATE",
            Opcode::InstanceFailover(_) => "OP_INSTANCE_FAILOVER",
            Opcode::InstanceRestart(_) => "OP_INSTANCE_RESTART",
            Opcode::InstanceReplaceDisks(_) => "OP_INSTANCE_REPLACE_DISKS",
            Opcode::InstanceAddReplica(_) => "OP_INSTANCE_ADD_REPLICA",
            Opcode::InstanceRemoveReplica(_) => "OP_INSTANCE_REMOVE_REPLICA",
            Opcode::InstanceGrowDisk(_) => "OP_INSTANCE_GROW_DISK",
            Opcode::InstanceActivateDisks(_) => "OP_INSTANCE_ACTIVATE_DISKS",
            Opcode::InstanceDeactivateDisks(_) => "OP_INSTANCE_DEACTIVATE_DISKS",
            Opcode::InstanceVerifyDisks(_) => "OP_INSTANCE_VERIFY_DISKS",
            Opcode::NodeMigrate(_) => "OP_NODE_MIGRATE",
            Opcode::NodeEvacuate(_) => "OP_NODE_EVACUATE",
            Opcode::ClusterRename(_) => "OP_CLUSTER_RENAME",
            Opcode::ClusterRenewCrypto(_) => "OP_CLUSTER_RENEW_CRYPTO",
            Opcode::ClusterRunCommand(_) => "OP_CLUSTER_RUN_COMMAND",
            Opcode::ClusterCopyFile(_) => "OP_CLUSTER_COPY_FILE",
            Opcode::NodeQueryStorage(_) => "OP_NODE_QUERY_STORAGE",
            Opcode::InstanceQueryData(_) => "OP_INSTANCE_QUERY_DATA",
            Opcode::NodeQueryVols(_) => "OP_NODE_QUERYVOLS",
            Opcode::RestrictedCommand(_) => "OP_RESTRICTED_COMMAND",
            Opcode::NodePowercycle(_) => "OP_NODE_POWERCYCLE",
            Opcode::OobCommand(_) => "OP_OOB_COMMAND",
            Opcode::GroupAdd(_) => "OP_GROUP_ADD",
            Opcode::GroupSetParams(_) => "OP_GROUP_SET_PARAMS",
            Opcode::GroupRemove(_) => "OP_GROUP_REMOVE",
            Opcode::GroupRename(_) => "OP_GROUP_RENAME",
            Opcode::GroupAssignNodes(_) => "OP_GROUP_ASSIGN_NODES",
            Opcode::GroupEvacuate(_) => "OP_GROUP_EVACUATE",
            Opcode::NetworkAdd(_) => "OP_NETWORK_ADD",
            Opcode::NetworkSetParams(_) => "OP_NETWORK_SET_PARAMS",
            Opcode::NetworkRemove(_) => "OP_NETWORK_REMOVE",
            Opcode::NetworkRename(_) => "OP_NETWORK_RENAME",
            Opcode::NetworkConnect(_) => "OP_NETWORK_CONNECT",
            Opcode::NetworkDisconnect(_) => "OP_NETWORK_DISCONNECT",
            Opcode::BackupExport(_) => "OP_BACKUP_EXPORT",
            Opcode::BackupRemove(_) => "OP_BACKUP_REMOVE",
            Opcode::InstanceMultiAlloc(_) => "OP_INSTANCE_MULTI_ALLOC",
            Opcode::InstanceRename(_) => "OP_INSTANCE_RENAME",
            Opcode::InstanceReinstall(_) => "OP_INSTANCE_REINSTALL",
            Opcode::InstanceRecreateDisks(_) => "OP_INSTANCE_RECREATE_DISKS",
            Opcode::InstanceMove(_) => "OP_INSTANCE_MOVE",
            Opcode::InstanceChangeGroup(_) => "OP_INSTANCE_CHANGE_GROUP",
            Opcode::QueueSetDrainFlag(_) => "OP_QUEUE_SET_DRAIN_FLAG",
            Opcode::QueueChangePriority(_) => "OP_QUEUE_CHANGE_PRIORITY",
            Opcode::QueueReplaceFilter(_) => "OP_QUEUE_REPLACE_FILTER",
            Opcode::QueueDeleteFilter(_) => "OP_QUEUE_DELETE_FILTER",
            Opcode::WatcherSetPause(_) => "OP_WATCHER_SET_PAUSE",
            Opcode::TagsGet(_) => "OP_TAGS_GET",
            Opcode::TagsSearch(_) => "OP_TAGS_SEARCH",
            Opcode::TagsSet(_) => "OP_TAGS_SET",
            Opcode::TagsDel(_) => "OP_TAGS_DEL",
            Opcode::TestDelay(_) => "OP_TEST_DELAY",
        }
    }

    /// The object that it works on, as it stands in lists of jobs.
    pub fn object(&self) -> Option<String> {
        match self {
            Opcode::ClusterVerify(_)
            | Opcode::ClusterVerifyConfig(_)
            | Opcode::ClusterSetParams(_)
            | Opcode::ClusterRedistConf {}
            | Opcode::ClusterRenewCrypto(_)
            | Opcode::TagsGet(_)
            | Opcode::TagsSet(_)
            | Opcode::TagsDel(_) => None,
            Opcode::TagsSearch(op) => Some(op.pattern.clone()),
            Opcode::ClusterVerifyGroup(op) => Some(op.group_name.clone()),
            Opcode::NodeAdd(op) => Some(op.node_name.clone()),
            Opcode::NodeSetParams(op) => Some(op.node_name.clone()),
            Opcode::NodeRemove { node_name } => Some(node_name.clone()),
            Opcode::InstanceCreate(op) => Some(op.instance_name.clone()),
            Opcode::InstanceStartup(op) => Some(op.instance_name.clone()),
            Opcode::InstanceShutdown(op) => Some(op.instance_name.clone()),
            Opcode::InstanceReboot(op) => Some(op.instance_name.clone()),
            Opcode::InstanceRemove(op) => Some(op.instance_name.clone()),
            Opcode::InstanceSetParams(op) => Some(op.instance_name.clone()),
            Opcode::InstanceMigrate(op) => Some(op.instance_name.clone()),
            Opcode::InstanceFailover(op) => Some(op.instance_name.clone()),
            Opcode::InstanceRestart(op) => Some(op.instance_name.clone()),
            Opcode::InstanceReplaceDisks(op) => Some(op.instance_name.clone()),
            Opcode::InstanceAddReplica(op) | Opcode::InstanceRemoveReplica(op) => Some(op.instance_name.clone()),
            Opcode::InstanceGrowDisk(op) => Some(op.instance_name.clone()),
            Opcode::InstanceActivateDisks(op) => Some(op.instance_name.clone()),
            Opcode::InstanceDeactivateDisks(op) => Some(op.instance_name.clone()),
            Opcode::InstanceVerifyDisks(op) => Some(op.instance_name.clone()),
            Opcode::NodeMigrate(op) => Some(op.node_name.clone()),
            Opcode::NodeEvacuate(op) => Some(op.node_name.clone()),
            Opcode::ClusterRename(op) => Some(op.name.clone()),
            Opcode::ClusterRunCommand(op) => Some(op.command.clone()),
            Opcode::ClusterCopyFile(op) => Some(op.filename.clone()),
            Opcode::NodeQueryStorage(_) => None,
            Opcode::NodeQueryVols(_) | Opcode::InstanceQueryData(_) => None,
            Opcode::RestrictedCommand(op) => Some(op.command.clone()),
            Opcode::NodePowercycle(op) => Some(op.node_name.clone()),
            Opcode::OobCommand(_) => None,
            Opcode::GroupAdd(op) => Some(op.group_name.clone()),
            Opcode::GroupSetParams(op) => Some(op.group_name.clone()),
            Opcode::GroupRemove(op) => Some(op.group_name.clone()),
            Opcode::GroupRename(op) => Some(op.group_name.clone()),
            Opcode::GroupAssignNodes(op) => Some(op.group_name.clone()),
            Opcode::GroupEvacuate(op) => Some(op.group_name.clone()),
            Opcode::NetworkAdd(op) => Some(op.network_name.clone()),
            Opcode::NetworkSetParams(op) => Some(op.network_name.clone()),
            Opcode::NetworkRemove(op) => Some(op.network_name.clone()),
            Opcode::NetworkRename(op) => Some(op.network_name.clone()),
            Opcode::NetworkConnect(op) => Some(op.network_name.clone()),
            Opcode::NetworkDisconnect(op) => Some(op.network_name.clone()),
            Opcode::BackupExport(op) => Some(op.instance_name.clone()),
            Opcode::BackupRemove(op) => Some(op.instance_name.clone()),
            Opcode::InstanceMultiAlloc(_) => None,
            Opcode::InstanceRename(op) => Some(op.instance_name.clone()),
            Opcode::InstanceReinstall(op) => Some(op.instance_name.clone()),
            Opcode::InstanceRecreateDisks(op) => Some(op.instance_name.clone()),
            Opcode::InstanceMove(op) => Some(op.instance_name.clone()),
            Opcode::InstanceChangeGroup(op) => Some(op.instance_name.clone()),
            Opcode::QueueSetDrainFlag(_) => None,
            Opcode::QueueChangePriority(op) => Some(op.job_id.to_string()),
            Opcode::QueueReplaceFilter(_) => None,
            Opcode::QueueDeleteFilter(op) => Some(op.uuid.to_string()),
            Opcode::WatcherSetPause(_) => None,
            Opcode::TestDelay(op) => Some(op.duration.to_string()),
        }
    }

    /// One line for lists of jobs, `INSTANCE_CREATE(vm1)`.
    pub fn summary(&self) -> String {
        let name = self.id().trim_start_matches("OP_");
        match self.object() {
            Some(object) => format!("{name}({object})"),
            None => name.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_opcode_is_written_as_ganeti_writes_it() {
        let op = Opcode::InstanceShutdown(InstanceShutdown {
            instance_name: "vm1".into(),
            timeout: 60,
            no_remember: false,
            force: false,
        });
        let json = serde_json::to_value(&op).unwrap();
        assert_eq!(json["OP_ID"], op.id());
        assert_eq!(json["instance_name"], "vm1");
        assert_eq!(op.summary(), "INSTANCE_SHUTDOWN(vm1)");
    }

    #[test]
    fn what_is_left_out_has_its_default() {
        let json = serde_json::json!({"OP_ID": "OP_INSTANCE_SHUTDOWN", "instance_name": "vm1"});
        let Opcode::InstanceShutdown(op) = serde_json::from_value(json).unwrap() else { panic!("another opcode") };
        assert_eq!(op.timeout, DEFAULT_SHUTDOWN_TIMEOUT);
    }
}
