//! All opcodes: name, parameters, the one of them that names its object (`on`), the name of its hooks (`=>`),
//! and the feature level that introduced it, if not the first (`[since 2]`).

use model::Level;
use schemars::SchemaGenerator;
use serde::{Deserialize, Serialize};

use super::*;

macro_rules! opcodes {
    ($($(#[doc = $doc:literal])+ $([since $level:literal])? $id:literal $variant:ident($parameters:ty) $(, on $object:ident)? $(=> $hooks:literal)?;)*) => {
        /// An operation with its parameters. As JSON: `{"OP_ID": "OP_INSTANCE_STARTUP", "instance_name": "vm1", …}`.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "OP_ID")]
        pub enum Opcode {
            $($(#[doc = $doc])+ #[serde(rename = $id)] $variant($parameters),)*
        }

        /// What is known of each opcode.
        pub const DEFINITIONS: &[Definition] = &[$(Definition {
            id: $id,
            does: concat!($($doc),+).trim_ascii(),
            hooks: opcodes!(@optional $($hooks)?),
            parameters: SchemaGenerator::into_root_schema_for::<$parameters>,
        }),*];

        impl Opcode {
            /// Its name, `OP_INSTANCE_CREATE`.
            pub fn id(&self) -> &'static str {
                match self {
                    $(Opcode::$variant(_) => $id,)*
                }
            }

            /// The feature level that introduced it. An older master could not resume a job that has it.
            pub fn since(&self) -> Level {
                match self {
                    $(Opcode::$variant(_) => opcodes!(@level $($level)?),)*
                }
            }

            /// The object that it works on, as it stands in lists of jobs.
            pub fn object(&self) -> Option<String> {
                match self {
                    $($(Opcode::$variant(op) => Some(op.$object.to_string()),)?)*
                    _ => None,
                }
            }
        }
    };
    (@level) => { Level::FIRST };
    (@level $level:literal) => { Level($level) };
    (@optional) => { None };
    (@optional $value:literal) => { Some($value) };
}

opcodes! {
    /// Checks the whole cluster: submits one job for the configuration and one a group.
    "OP_CLUSTER_VERIFY" ClusterVerify(VerifyCluster);
    /// Checks what is configured.
    "OP_CLUSTER_VERIFY_CONFIG" ClusterVerifyConfig(Verify);
    /// Checks the nodes of a group.
    "OP_CLUSTER_VERIFY_GROUP" ClusterVerifyGroup(VerifyGroup), on group_name => "cluster-verify";
    /// Changes what holds for the whole cluster.
    "OP_CLUSTER_SET_PARAMS" ClusterSetParams(Box<ClusterSetParams>) => "cluster-modify";
    /// Changes the directories in which the remote API may name files and programs (not an opcode of Ganeti).
    [since 4] "OP_CLUSTER_SET_ALLOWED_PATHS" ClusterSetAllowedPaths(ClusterSetAllowedPaths);
    /// Makes sure that every node has the newest configuration.
    "OP_CLUSTER_REDIST_CONF" ClusterRedistConf(Nothing);
    /// Adds a node: prints what has to be typed there, and waits for it.
    "OP_NODE_ADD" NodeAdd(NodeAdd), on node_name => "node-add";
    /// Changes a node's roles and flags.
    "OP_NODE_SET_PARAMS" NodeSetParams(NodeSetParams), on node_name => "node-modify";
    /// Takes a node out of the cluster.
    "OP_NODE_REMOVE" NodeRemove(NodeRemove), on node_name => "node-remove";
    /// Makes an instance.
    "OP_INSTANCE_CREATE" InstanceCreate(Box<InstanceCreate>), on instance_name => "instance-add";
    /// Starts an instance.
    "OP_INSTANCE_STARTUP" InstanceStartup(InstanceStartup), on instance_name => "instance-start";
    /// Stops an instance.
    "OP_INSTANCE_SHUTDOWN" InstanceShutdown(InstanceShutdown), on instance_name => "instance-stop";
    /// Restarts an instance.
    "OP_INSTANCE_REBOOT" InstanceReboot(InstanceReboot), on instance_name => "instance-reboot";
    /// Takes an instance away, with its disks.
    "OP_INSTANCE_REMOVE" InstanceRemove(InstanceRemove), on instance_name => "instance-remove";
    /// Changes an instance's parameters.
    "OP_INSTANCE_SET_PARAMS" InstanceSetParams(Box<InstanceSetParams>), on instance_name => "instance-modify";
    /// Moves a running instance to its secondary node.
    "OP_INSTANCE_MIGRATE" InstanceMigrate(InstanceMigrate), on instance_name => "instance-migrate";
    /// Moves an instance to its secondary node by stopping and starting it.
    "OP_INSTANCE_FAILOVER" InstanceFailover(InstanceFailover), on instance_name => "instance-failover";
    /// Starts an instance again that has ended although it should run (not an opcode of Ganeti: its watcher starts
    /// instances by `OP_INSTANCE_STARTUP`, which would also start one that was shut down meanwhile).
    "OP_INSTANCE_RESTART" InstanceRestart(InstanceRestart), on instance_name => "instance-start";
    /// Gives a mirrored instance another secondary node.
    "OP_INSTANCE_REPLACE_DISKS" InstanceReplaceDisks(InstanceReplaceDisks), on instance_name => "mirrors-replace";
    /// Gives the disks of a mirrored instance one more replica, on another node (not an opcode of Ganeti, where there are two).
    "OP_INSTANCE_ADD_REPLICA" InstanceAddReplica(InstanceReplica), on instance_name => "mirrors-replace";
    /// Takes away the replicas that a secondary node has of a mirrored instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_REMOVE_REPLICA" InstanceRemoveReplica(InstanceReplica), on instance_name => "mirrors-replace";
    /// Makes a disk larger.
    "OP_INSTANCE_GROW_DISK" InstanceGrowDisk(InstanceGrowDisk), on instance_name => "disk-grow";
    /// Shows the disks of a stopped instance on its primary node.
    "OP_INSTANCE_ACTIVATE_DISKS" InstanceActivateDisks(InstanceActivateDisks), on instance_name;
    /// Takes them away again.
    "OP_INSTANCE_DEACTIVATE_DISKS" InstanceDeactivateDisks(InstanceDeactivateDisks), on instance_name;
    /// Compares the replicas of an instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_VERIFY_DISKS" InstanceVerifyDisks(InstanceVerifyDisks), on instance_name;
    /// Submits a migration of each instance whose primary the node is.
    "OP_NODE_MIGRATE" NodeMigrate(NodeMigrate), on node_name => "node-migrate";
    /// Submits jobs that move the node's instances, or their second replicas, elsewhere.
    "OP_NODE_EVACUATE" NodeEvacuate(NodeEvacuate), on node_name;
    /// Begins or ends a node's maintenance: submits jobs that empty it, or that bring its instances back (not an opcode of
    /// Ganeti).
    [since 3] "OP_NODE_MAINTENANCE" NodeMaintenance(NodeMaintenance), on node_name;
    /// Takes a running instance off a node: by live migration, else by failover, else by a shutdown until the node is back
    /// (not an opcode of Ganeti). Each attempt runs the hooks of its own opcode.
    [since 3] "OP_INSTANCE_EVACUATE" InstanceEvacuate(InstanceEvacuate), on instance_name;
    /// Migrates an instance back to a node when its replicas there are in sync (not an opcode of Ganeti).
    [since 3] "OP_INSTANCE_RETURN" InstanceReturn(InstanceReturn), on instance_name;
    /// Shuts all guests down until their nodes are booted again (not an opcode of Ganeti).
    [since 3] "OP_CLUSTER_SHUTDOWN" ClusterShutdown(ClusterShutdown);
    /// Deletes the replicas on a node that belong to no instance (not an opcode of Ganeti).
    [since 3] "OP_NODE_REMOVE_ORPHANS" NodeRemoveOrphans(NodeRemoveOrphans), on node_name;
    /// Gives the cluster another name and address.
    "OP_CLUSTER_RENAME" ClusterRename(ClusterRename), on name => "cluster-rename";
    /// Gives nodes new keys and certificates.
    "OP_CLUSTER_RENEW_CRYPTO" ClusterRenewCrypto(ClusterRenewCrypto);
    /// Runs a shell command on nodes (not an opcode of Ganeti).
    "OP_CLUSTER_RUN_COMMAND" ClusterRunCommand(ClusterRunCommand), on command;
    /// Copies a file to nodes (not an opcode of Ganeti).
    "OP_CLUSTER_COPY_FILE" ClusterCopyFile(ClusterCopyFile), on filename;
    /// Space for disks on nodes.
    "OP_NODE_QUERY_STORAGE" NodeQueryStorage(NodeQueryStorage);
    /// Opens or closes a physical volume for new disks.
    "OP_NODE_MODIFY_STORAGE" NodeModifyStorage(NodeModifyStorage), on node_name;
    /// Takes physical volumes that are lost out of a volume group.
    "OP_REPAIR_NODE_STORAGE" RepairNodeStorage(RepairNodeStorage), on node_name;
    /// All that is known of instances.
    "OP_INSTANCE_QUERY_DATA" InstanceQueryData(InstanceQueryData);
    /// Disks on nodes.
    "OP_NODE_QUERYVOLS" NodeQueryVols(NodeQueryVols);
    /// Runs a program on nodes that they have for that.
    "OP_RESTRICTED_COMMAND" RestrictedCommand(RestrictedCommand), on command;
    /// Switches a node off and on.
    "OP_NODE_POWERCYCLE" NodePowercycle(NodePowercycle), on node_name;
    /// Asks for something of machines from outside.
    "OP_OOB_COMMAND" OobCommand(OobCommand);
    /// Makes a node group.
    "OP_GROUP_ADD" GroupAdd(GroupAdd), on group_name => "group-add";
    /// Changes a node group.
    "OP_GROUP_SET_PARAMS" GroupSetParams(GroupSetParams), on group_name => "group-modify";
    /// Takes an empty node group away.
    "OP_GROUP_REMOVE" GroupRemove(GroupRemove), on group_name => "group-remove";
    /// Gives a node group another name.
    "OP_GROUP_RENAME" GroupRename(GroupRename), on group_name => "group-rename";
    /// Puts nodes into a group.
    "OP_GROUP_ASSIGN_NODES" GroupAssignNodes(GroupAssignNodes), on group_name;
    /// Submits jobs that move the instances of a group to others.
    "OP_GROUP_EVACUATE" GroupEvacuate(GroupEvacuate), on group_name => "group-evacuate";
    /// Makes an IP network.
    "OP_NETWORK_ADD" NetworkAdd(NetworkAdd), on network_name => "network-add";
    /// Changes an IP network.
    "OP_NETWORK_SET_PARAMS" NetworkSetParams(NetworkSetParams), on network_name => "network-modify";
    /// Takes an IP network away.
    "OP_NETWORK_REMOVE" NetworkRemove(NetworkRemove), on network_name => "network-remove";
    /// Gives an IP network another name.
    "OP_NETWORK_RENAME" NetworkRename(NetworkRename), on network_name => "network-rename";
    /// Lets the instances of a group be in an IP network.
    "OP_NETWORK_CONNECT" NetworkConnect(NetworkConnect), on network_name => "network-connect";
    /// Ends that.
    "OP_NETWORK_DISCONNECT" NetworkDisconnect(NetworkDisconnect), on network_name => "network-disconnect";
    /// Copies an instance's disks and configuration into a folder of a node.
    "OP_BACKUP_EXPORT" BackupExport(BackupExport), on instance_name => "instance-export";
    /// Checks that there is such an instance: an export within the cluster needs nothing else.
    "OP_BACKUP_PREPARE" BackupPrepare(BackupPrepare), on instance_name;
    /// Removes an instance's exports.
    "OP_BACKUP_REMOVE" BackupRemove(BackupRemove), on instance_name;
    /// Submits a job for each of several instances that are to be made.
    "OP_INSTANCE_MULTI_ALLOC" InstanceMultiAlloc(InstanceMultiAlloc);
    /// Gives a stopped instance another name.
    "OP_INSTANCE_RENAME" InstanceRename(InstanceRename), on instance_name => "instance-rename";
    /// Puts an operating system on the disks of a stopped instance again.
    "OP_INSTANCE_REINSTALL" InstanceReinstall(InstanceReinstall), on instance_name => "instance-reinstall";
    /// Gives a stopped instance new, empty disks.
    "OP_INSTANCE_RECREATE_DISKS" InstanceRecreateDisks(InstanceRecreateDisks), on instance_name => "instance-recreate-disks";
    /// Moves an instance whose disks are on one node only to another node.
    "OP_INSTANCE_MOVE" InstanceMove(InstanceMove), on instance_name => "instance-move";
    /// Submits a job that moves an instance to another node group.
    "OP_INSTANCE_CHANGE_GROUP" InstanceChangeGroup(InstanceChangeGroup), on instance_name => "instance-change-group";
    /// Ends or begins the taking of new jobs (not an opcode of Ganeti).
    "OP_QUEUE_SET_DRAIN_FLAG" QueueSetDrainFlag(QueueSetDrainFlag);
    /// Gives a job another priority (not an opcode of Ganeti).
    "OP_QUEUE_CHANGE_PRIORITY" QueueChangePriority(QueueChangePriority), on job_id;
    /// Makes a rule for the queue (not an opcode of Ganeti).
    "OP_QUEUE_REPLACE_FILTER" QueueReplaceFilter(QueueReplaceFilter);
    /// Takes a rule for the queue away (not an opcode of Ganeti).
    "OP_QUEUE_DELETE_FILTER" QueueDeleteFilter(QueueDeleteFilter), on uuid;
    /// Has instances that end left alone for a while (not an opcode of Ganeti).
    "OP_WATCHER_SET_PAUSE" WatcherSetPause(WatcherSetPause);
    /// The tags of an object.
    "OP_TAGS_GET" TagsGet(TagsGet);
    /// Where there are tags that match a pattern.
    "OP_TAGS_SEARCH" TagsSearch(TagsSearch), on pattern;
    /// Gives tags to an object.
    "OP_TAGS_SET" TagsSet(Tags);
    /// Takes tags from an object.
    "OP_TAGS_DEL" TagsDel(Tags);
    /// Does nothing for a while.
    "OP_TEST_DELAY" TestDelay(TestDelay), on duration;
}

/// Those of Ganeti's opcodes that are no jobs here, each with what to do instead.
pub const ABSENT: &[(&str, &str)] = &[
    ("OP_CLUSTER_ACTIVATE_MASTER_IP", "the master IP is always up on the master"),
    ("OP_CLUSTER_CONFIG_QUERY", "'GET /2/query/cluster' answers at once"),
    ("OP_CLUSTER_DEACTIVATE_MASTER_IP", "the master IP is always up on the master"),
    ("OP_CLUSTER_DESTROY", "a job cannot outlive its cluster; run 'gnt-cluster destroy'"),
    ("OP_CLUSTER_POST_INIT", "'gnt-cluster init' leaves nothing to do"),
    ("OP_CLUSTER_QUERY", "'gnt-cluster info' and 'GET /2/info' answer at once"),
    ("OP_CLUSTER_REPAIR_DISK_SIZES", "OP_CLUSTER_VERIFY compares the configured disk sizes with the actual ones"),
    ("OP_CLUSTER_VERIFY_DISKS", "'gnt-cluster verify-disks' answers at once"),
    ("OP_EXT_STORAGE_DIAGNOSE", "there are no external storage providers"),
    ("OP_GROUP_VERIFY_DISKS", "'gnt-cluster verify-disks -g' answers at once"),
    ("OP_INSTANCE_CONSOLE", "'GET /2/instances/NAME/console' answers at once"),
    ("OP_OS_DIAGNOSE", "'gnt-os diagnose' and 'GET /2/query/os' answer at once"),
    ("OP_QUERY", "'list' and 'GET /2/query/RESOURCE' answer at once"),
    ("OP_QUERY_FIELDS", "'list-fields' and 'GET /2/query/RESOURCE/fields' answer at once"),
    (
        "OP_TEST_ALLOCATOR",
        "there are no external allocators; 'gnt-instance add --dry-run' tests the built-in placement",
    ),
    ("OP_TEST_DUMMY", "use OP_TEST_DELAY for a job that does nothing"),
    ("OP_TEST_JQUEUE", "'gnt-debug test-jobqueue' tests the queue with OP_TEST_DELAY"),
    ("OP_TEST_OS_PARAMS", "it would show secret parameters; 'gnt-instance add --dry-run' has the OS check them"),
];
