//! The opcode table. Each line gives the name, the parameter type, the parameter that names the object (`on`), the hook
//! name (`=>`) and, unless it is the first, the feature level that introduced the opcode (`[since 2]`).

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

        /// The definitions of all opcodes.
        pub const DEFINITIONS: &[Definition] = &[$(Definition {
            id: $id,
            does: concat!($($doc),+).trim_ascii(),
            hooks: opcodes!(@optional $($hooks)?),
            parameters: SchemaGenerator::into_root_schema_for::<$parameters>,
        }),*];

        impl Opcode {
            /// Returns the opcode's name, such as `OP_INSTANCE_CREATE`.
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

            /// Returns the name of the object that the opcode acts on, as shown in job lists.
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
    /// Verifies the cluster: submits one job for the configuration and one per node group.
    "OP_CLUSTER_VERIFY" ClusterVerify(VerifyCluster);
    /// Verifies the cluster configuration.
    "OP_CLUSTER_VERIFY_CONFIG" ClusterVerifyConfig(Verify);
    /// Verifies the nodes of a group.
    "OP_CLUSTER_VERIFY_GROUP" ClusterVerifyGroup(VerifyGroup), on group_name => "cluster-verify";
    /// Modifies cluster-wide settings.
    "OP_CLUSTER_SET_PARAMS" ClusterSetParams(Box<ClusterSetParams>) => "cluster-modify";
    /// Changes the directories in which the remote API may name files and programs (not an opcode of Ganeti).
    [since 4] "OP_CLUSTER_SET_ALLOWED_PATHS" ClusterSetAllowedPaths(ClusterSetAllowedPaths);
    /// Ensures that every node has the latest configuration.
    "OP_CLUSTER_REDIST_CONF" ClusterRedistConf(Nothing);
    /// Adds a node: prints the command to run on it, and waits for it to join.
    "OP_NODE_ADD" NodeAdd(NodeAdd), on node_name => "node-add";
    /// Changes a node's roles and flags.
    "OP_NODE_SET_PARAMS" NodeSetParams(NodeSetParams), on node_name => "node-modify";
    /// Removes a node from the cluster.
    "OP_NODE_REMOVE" NodeRemove(NodeRemove), on node_name => "node-remove";
    /// Creates an instance.
    "OP_INSTANCE_CREATE" InstanceCreate(Box<InstanceCreate>), on instance_name => "instance-add";
    /// Starts an instance.
    "OP_INSTANCE_STARTUP" InstanceStartup(InstanceStartup), on instance_name => "instance-start";
    /// Stops an instance.
    "OP_INSTANCE_SHUTDOWN" InstanceShutdown(InstanceShutdown), on instance_name => "instance-stop";
    /// Restarts an instance.
    "OP_INSTANCE_REBOOT" InstanceReboot(InstanceReboot), on instance_name => "instance-reboot";
    /// Freezes a guest's file systems through its agent, for a limited time (not an opcode of Ganeti).
    [since 5] "OP_INSTANCE_FREEZE" InstanceFreeze(InstanceFreeze), on instance_name;
    /// Thaws a guest's file systems. Fails if they have not stayed frozen until now (not an opcode of Ganeti).
    [since 5] "OP_INSTANCE_THAW" InstanceThaw(InstanceThaw), on instance_name;
    /// Creates a copy of an instance or of one of its snapshots (not an opcode of Ganeti).
    [since 7] "OP_INSTANCE_CLONE" InstanceClone(InstanceClone), on instance_name => "instance-add";
    /// Takes a snapshot of all disks of a mirrored instance (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_CREATE" SnapshotCreate(SnapshotCreate), on instance_name;
    /// Removes a snapshot (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_REMOVE" SnapshotRemove(SnapshotRemove), on instance_name;
    /// Returns the disks of a stopped instance to a snapshot (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_ROLLBACK" SnapshotRollback(SnapshotRollback), on instance_name;
    /// Aborts an unfinished rollback, and leaves the disks as they are (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_ABORT_ROLLBACK" SnapshotAbortRollback(SnapshotAbortRollback), on instance_name;
    /// Stops tracking an instance's changes since a baseline (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_REMOVE_BASELINE" SnapshotRemoveBaseline(SnapshotRemoveBaseline), on instance_name;
    /// Returns the NBD URIs of a snapshot's disks, and the contexts of their changes (not an opcode of Ganeti).
    [since 7] "OP_SNAPSHOT_QUERY_EXPORTS" SnapshotQueryExports(SnapshotQueryExports), on instance_name;
    /// Removes an instance and its disks.
    "OP_INSTANCE_REMOVE" InstanceRemove(InstanceRemove), on instance_name => "instance-remove";
    /// Changes an instance's parameters.
    "OP_INSTANCE_SET_PARAMS" InstanceSetParams(Box<InstanceSetParams>), on instance_name => "instance-modify";
    /// Migrates a running instance to its secondary node.
    "OP_INSTANCE_MIGRATE" InstanceMigrate(InstanceMigrate), on instance_name => "instance-migrate";
    /// Moves an instance to its secondary node by stopping and starting it.
    "OP_INSTANCE_FAILOVER" InstanceFailover(InstanceFailover), on instance_name => "instance-failover";
    /// Restarts an instance that stopped although it should be running (not in Ganeti, whose watcher uses
    /// `OP_INSTANCE_STARTUP`; that would also start an instance that was shut down in the meantime).
    "OP_INSTANCE_RESTART" InstanceRestart(InstanceRestart), on instance_name => "instance-start";
    /// Replaces a replica of a mirrored instance's disks, in place or on a new secondary node.
    "OP_INSTANCE_REPLACE_DISKS" InstanceReplaceDisks(InstanceReplaceDisks), on instance_name => "mirrors-replace";
    /// Adds a replica of a mirrored instance's disks on another node (not in Ganeti, which always has two).
    "OP_INSTANCE_ADD_REPLICA" InstanceAddReplica(InstanceReplica), on instance_name => "mirrors-replace";
    /// Removes a secondary node's replicas of a mirrored instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_REMOVE_REPLICA" InstanceRemoveReplica(InstanceReplica), on instance_name => "mirrors-replace";
    /// Grows a disk.
    "OP_INSTANCE_GROW_DISK" InstanceGrowDisk(InstanceGrowDisk), on instance_name => "disk-grow";
    /// Makes the disks of a stopped instance accessible on its primary node.
    "OP_INSTANCE_ACTIVATE_DISKS" InstanceActivateDisks(InstanceActivateDisks), on instance_name;
    /// Deactivates the disks of a stopped instance.
    "OP_INSTANCE_DEACTIVATE_DISKS" InstanceDeactivateDisks(InstanceDeactivateDisks), on instance_name;
    /// Compares the replicas of an instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_VERIFY_DISKS" InstanceVerifyDisks(InstanceVerifyDisks), on instance_name;
    /// Submits a migration of each instance whose primary the node is.
    "OP_NODE_MIGRATE" NodeMigrate(NodeMigrate), on node_name => "node-migrate";
    /// Submits jobs that move the node's instances, or its secondary replicas, to other nodes.
    "OP_NODE_EVACUATE" NodeEvacuate(NodeEvacuate), on node_name;
    /// Begins or ends a node's maintenance: submits jobs that empty it, or that bring its instances back (not an opcode of
    /// Ganeti).
    [since 3] "OP_NODE_MAINTENANCE" NodeMaintenance(NodeMaintenance), on node_name;
    /// Moves a running instance off a node: by live migration, else by failover, else by shutting it down until the
    /// node returns (not an opcode of Ganeti). Each attempt runs the hooks of its own opcode.
    [since 3] "OP_INSTANCE_EVACUATE" InstanceEvacuate(InstanceEvacuate), on instance_name;
    /// Migrates an instance back to a node when its replicas there are in sync (not an opcode of Ganeti).
    [since 3] "OP_INSTANCE_RETURN" InstanceReturn(InstanceReturn), on instance_name;
    /// Shuts all guests down until their nodes are booted again (not an opcode of Ganeti).
    [since 3] "OP_CLUSTER_SHUTDOWN" ClusterShutdown(ClusterShutdown);
    /// Rehearses a takeover with a canary instance (not an opcode of Ganeti).
    [since 6] "OP_CLUSTER_DRILL" ClusterDrill(ClusterDrill) => "cluster-drill";
    /// Sets or removes the schedule of drills (not an opcode of Ganeti).
    [since 6] "OP_CLUSTER_SCHEDULE_DRILL" ClusterScheduleDrill(ClusterScheduleDrill);
    /// Sets or replaces the placement rule of a tag (not an opcode of Ganeti).
    [since 8] "OP_CLUSTER_SET_RULE" ClusterSetRule(ClusterSetRule);
    /// Removes a placement rule (not an opcode of Ganeti).
    [since 8] "OP_CLUSTER_REMOVE_RULE" ClusterRemoveRule(ClusterRemoveRule);
    /// Switches automatic balancing on or off (not an opcode of Ganeti).
    [since 8] "OP_CLUSTER_SCHEDULE_BALANCE" ClusterScheduleBalance(ClusterScheduleBalance);
    /// Deletes the replicas on a node that belong to no instance (not an opcode of Ganeti).
    [since 3] "OP_NODE_REMOVE_ORPHANS" NodeRemoveOrphans(NodeRemoveOrphans), on node_name;
    /// Changes the cluster's name and master IP.
    "OP_CLUSTER_RENAME" ClusterRename(ClusterRename), on name => "cluster-rename";
    /// Renews keys and certificates.
    "OP_CLUSTER_RENEW_CRYPTO" ClusterRenewCrypto(ClusterRenewCrypto);
    /// Runs a shell command on nodes (not an opcode of Ganeti).
    "OP_CLUSTER_RUN_COMMAND" ClusterRunCommand(ClusterRunCommand), on command;
    /// Copies a file to nodes (not an opcode of Ganeti).
    "OP_CLUSTER_COPY_FILE" ClusterCopyFile(ClusterCopyFile), on filename;
    /// Lists the storage of nodes.
    "OP_NODE_QUERY_STORAGE" NodeQueryStorage(NodeQueryStorage);
    /// Allows or forbids allocation on a physical volume.
    "OP_NODE_MODIFY_STORAGE" NodeModifyStorage(NodeModifyStorage), on node_name;
    /// Removes missing physical volumes from a volume group.
    "OP_REPAIR_NODE_STORAGE" RepairNodeStorage(RepairNodeStorage), on node_name;
    /// Returns detailed information about instances.
    "OP_INSTANCE_QUERY_DATA" InstanceQueryData(InstanceQueryData);
    /// Lists the volumes on nodes.
    "OP_NODE_QUERYVOLS" NodeQueryVols(NodeQueryVols);
    /// Runs one of the nodes' restricted commands.
    "OP_RESTRICTED_COMMAND" RestrictedCommand(RestrictedCommand), on command;
    /// Power-cycles a node.
    "OP_NODE_POWERCYCLE" NodePowercycle(NodePowercycle), on node_name;
    /// Runs an out-of-band management command on nodes.
    "OP_OOB_COMMAND" OobCommand(OobCommand);
    /// Creates a node group.
    "OP_GROUP_ADD" GroupAdd(GroupAdd), on group_name => "group-add";
    /// Changes a node group.
    "OP_GROUP_SET_PARAMS" GroupSetParams(GroupSetParams), on group_name => "group-modify";
    /// Removes an empty node group.
    "OP_GROUP_REMOVE" GroupRemove(GroupRemove), on group_name => "group-remove";
    /// Renames a node group.
    "OP_GROUP_RENAME" GroupRename(GroupRename), on group_name => "group-rename";
    /// Assigns nodes to a group.
    "OP_GROUP_ASSIGN_NODES" GroupAssignNodes(GroupAssignNodes), on group_name;
    /// Submits jobs that move the instances of a group to others.
    "OP_GROUP_EVACUATE" GroupEvacuate(GroupEvacuate), on group_name => "group-evacuate";
    /// Creates an IP network.
    "OP_NETWORK_ADD" NetworkAdd(NetworkAdd), on network_name => "network-add";
    /// Changes an IP network.
    "OP_NETWORK_SET_PARAMS" NetworkSetParams(NetworkSetParams), on network_name => "network-modify";
    /// Removes an IP network.
    "OP_NETWORK_REMOVE" NetworkRemove(NetworkRemove), on network_name => "network-remove";
    /// Renames an IP network.
    "OP_NETWORK_RENAME" NetworkRename(NetworkRename), on network_name => "network-rename";
    /// Connects an IP network to a node group, so that the group's instances can use it.
    "OP_NETWORK_CONNECT" NetworkConnect(NetworkConnect), on network_name => "network-connect";
    /// Disconnects an IP network from a node group.
    "OP_NETWORK_DISCONNECT" NetworkDisconnect(NetworkDisconnect), on network_name => "network-disconnect";
    /// Adds a virtual service (not an opcode of Ganeti).
    [since 8] "OP_SERVICE_ADD" ServiceAdd(ServiceAdd), on service_name;
    /// Changes a virtual service (not an opcode of Ganeti).
    [since 8] "OP_SERVICE_SET_PARAMS" ServiceSetParams(ServiceSetParams), on service_name;
    /// Removes a virtual service (not an opcode of Ganeti).
    [since 8] "OP_SERVICE_REMOVE" ServiceRemove(ServiceRemove), on service_name;
    /// Adds a disk image or an ISO image to the library, and copies it to all nodes (not an opcode of Ganeti).
    [since 5] "OP_IMAGE_ADD" ImageAdd(ImageAdd), on image_name;
    /// Removes an image from the library (not an opcode of Ganeti).
    [since 5] "OP_IMAGE_REMOVE" ImageRemove(ImageRemove), on image_name;
    /// Exports an instance's disks and configuration to a directory on a node.
    "OP_BACKUP_EXPORT" BackupExport(BackupExport), on instance_name => "instance-export";
    /// Checks that the instance exists; an export within the cluster needs no other preparation.
    "OP_BACKUP_PREPARE" BackupPrepare(BackupPrepare), on instance_name;
    /// Removes an instance's exports.
    "OP_BACKUP_REMOVE" BackupRemove(BackupRemove), on instance_name;
    /// Backs an instance and the cluster's configuration up to a backup target (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_RUN" BackupRun(BackupRun), on instance_name;
    /// Restores an instance from a backup target, as a new instance or in place (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_RESTORE" BackupRestore(BackupRestore), on instance_name;
    /// Adds the users, networks, schedules, alert targets and defaults of a backup that the cluster lacks (not an opcode
    /// of Ganeti).
    [since 7] "OP_BACKUP_RESTORE_CONFIG" BackupRestoreConfig(BackupRestoreConfig), on target;
    /// Checks that the backups on a target can be restored (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_VERIFY" BackupVerify(BackupVerify), on target;
    /// Removes backups from a target (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_FORGET" BackupForget(BackupForget), on target;
    /// Deletes the data on a target that no backup needs (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_PRUNE" BackupPrune(BackupPrune), on target;
    /// Restores a backup as a temporary instance without NICs, and checks that it boots (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_VERIFY_BOOT" BackupVerifyBoot(BackupVerifyBoot), on instance_name;
    /// Shows the disks of a backup as read-only files on a node (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_MOUNT" BackupMount(BackupMount), on instance_name;
    /// Removes the files of mounted backups from all nodes (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_UNMOUNT" BackupUnmount(BackupUnmount);
    /// Plugs the disks of a backup read-only into a running instance (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_ATTACH" BackupAttach(BackupAttach), on instance_name;
    /// Unplugs the disks of a backup from an instance (not an opcode of Ganeti).
    [since 7] "OP_BACKUP_DETACH" BackupDetach(BackupDetach), on instance_name;
    /// Submits a creation job for each of several instances.
    "OP_INSTANCE_MULTI_ALLOC" InstanceMultiAlloc(InstanceMultiAlloc);
    /// Renames a stopped instance.
    "OP_INSTANCE_RENAME" InstanceRename(InstanceRename), on instance_name => "instance-rename";
    /// Reinstalls the operating system of a stopped instance.
    "OP_INSTANCE_REINSTALL" InstanceReinstall(InstanceReinstall), on instance_name => "instance-reinstall";
    /// Replaces the disks of a stopped instance with new, empty ones.
    "OP_INSTANCE_RECREATE_DISKS" InstanceRecreateDisks(InstanceRecreateDisks), on instance_name => "instance-recreate-disks";
    /// Moves an instance whose disks are on one node only to another node.
    "OP_INSTANCE_MOVE" InstanceMove(InstanceMove), on instance_name => "instance-move";
    /// Submits a job that moves an instance to another node group.
    "OP_INSTANCE_CHANGE_GROUP" InstanceChangeGroup(InstanceChangeGroup), on instance_name => "instance-change-group";
    /// Drains or undrains the job queue (not an opcode of Ganeti).
    "OP_QUEUE_SET_DRAIN_FLAG" QueueSetDrainFlag(QueueSetDrainFlag);
    /// Changes a job's priority (not an opcode of Ganeti).
    "OP_QUEUE_CHANGE_PRIORITY" QueueChangePriority(QueueChangePriority), on job_id;
    /// Creates or replaces a job filter (not an opcode of Ganeti).
    "OP_QUEUE_REPLACE_FILTER" QueueReplaceFilter(QueueReplaceFilter);
    /// Deletes a job filter (not an opcode of Ganeti).
    "OP_QUEUE_DELETE_FILTER" QueueDeleteFilter(QueueDeleteFilter), on uuid;
    /// Pauses or resumes the automatic restart of crashed instances (not an opcode of Ganeti).
    "OP_WATCHER_SET_PAUSE" WatcherSetPause(WatcherSetPause);
    /// Returns the tags of an object.
    "OP_TAGS_GET" TagsGet(TagsGet);
    /// Searches all objects for tags that match a pattern.
    "OP_TAGS_SEARCH" TagsSearch(TagsSearch), on pattern;
    /// Adds tags to an object.
    "OP_TAGS_SET" TagsSet(Tags);
    /// Removes tags from an object.
    "OP_TAGS_DEL" TagsDel(Tags);
    /// Sleeps for a given time, for testing.
    "OP_TEST_DELAY" TestDelay(TestDelay), on duration;
}

/// Ganeti opcodes that are not jobs here, each with its alternative.
pub const ABSENT: &[(&str, &str)] = &[
    ("OP_CLUSTER_ACTIVATE_MASTER_IP", "the master IP is always up on the master"),
    ("OP_CLUSTER_CONFIG_QUERY", "'GET /2/query/cluster' answers at once"),
    ("OP_CLUSTER_DEACTIVATE_MASTER_IP", "the master IP is always up on the master"),
    ("OP_CLUSTER_DESTROY", "a job cannot outlive its cluster; run 'cardume cluster destroy'"),
    ("OP_CLUSTER_POST_INIT", "'cardume cluster init' leaves nothing to do"),
    ("OP_CLUSTER_QUERY", "'cardume cluster info' and 'GET /2/info' answer at once"),
    ("OP_CLUSTER_REPAIR_DISK_SIZES", "OP_CLUSTER_VERIFY compares the configured disk sizes with the actual ones"),
    ("OP_CLUSTER_VERIFY_DISKS", "'cardume cluster verify-disks' answers at once"),
    ("OP_EXT_STORAGE_DIAGNOSE", "there are no external storage providers"),
    ("OP_GROUP_VERIFY_DISKS", "'cardume cluster verify-disks -g' answers at once"),
    ("OP_INSTANCE_CONSOLE", "'GET /2/instances/NAME/console' answers at once"),
    ("OP_OS_DIAGNOSE", "'cardume os diagnose' and 'GET /2/query/os' answer at once"),
    ("OP_QUERY", "'list' and 'GET /2/query/RESOURCE' answer at once"),
    ("OP_QUERY_FIELDS", "'list-fields' and 'GET /2/query/RESOURCE/fields' answer at once"),
    (
        "OP_TEST_ALLOCATOR",
        "there are no external allocators; 'cardume instance add --dry-run' tests the built-in placement",
    ),
    ("OP_TEST_DUMMY", "use OP_TEST_DELAY for a job that does nothing"),
    ("OP_TEST_JQUEUE", "'cardume debug test-jobqueue' tests the queue with OP_TEST_DELAY"),
    ("OP_TEST_OS_PARAMS", "it would show secret parameters; 'cardume instance add --dry-run' has the OS check them"),
];
