//! The opcode table.
//!
//! An entry begins with the name, the parameter type, the [reply type](super::replies) (`->`; without it, the result is
//! `null`), the parameter that names the object (`on`) and the hook name (`=>`). `since`, `later`, `settings` and the
//! columns after `names` can be left out. In the columns, `op` stands for the parameters. The first sentence of the doc
//! comment is the summary of the route. If the reply type is a plain one, such as `String`, a later sentence says what it
//! means.
//!
//! | column | says |
//! |---|---|
//! | role | which [`Access`] it needs; in braces, each parameter that needs more |
//! | class | which slots of the queue it takes: [`JobClass`] |
//! | `since` | the feature level that it needs, if that is above [`Level::MIN`] |
//! | `later` | each parameter that needs a higher level than the opcode |
//! | `settings` | the field with [`model::settings`], whose own rows have their roles and levels |
//! | `on_failure` | what happens when the guest of an instance that it locks fails: [`OnFailure`] |
//! | `destroys` | whether it [destroys data](Opcode::is_destructive) |
//! | `secrets` | which [`Secrets`] its record holds |
//! | `paths` | which parameters can name files of a node: [`Paths`] |
//! | `names` | which parameters name objects, each with its [`Meaning`], in the order of their resolution; after `new`, the one that gives an object its name |
//! | `grant` | which parameters besides `instance_name` a grant allows; without it, no grant allows the opcode. The module `grantable` says what must not be here |
//! | `route` | its main [`Route`], and the parameters that the placeholders set; after `for`, the [`Access`] that the route needs, if that is more |
//! | `command` | its [`Command`]. With a line of help after `=>`, the command is [generated](Generated) from the `Args` of the parameter type |
//! | `asks` | what a generated command says before it asks whether to continue |

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, FromArgMatches};
use model::{Level, Uuid};
use schemars::SchemaGenerator;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::columns::OnFailure::{Aborts, Continues, Controls, ControlsFrom};
use super::columns::{is_set, opcodes};
use super::names::Kind::{BackupTarget, Group, Image, Instance, Network, Node, RuleSet, Service};
use super::names::Meaning::{BackedUp, Existing, SnapshotOf, Verbatim};
use super::names::{HasNames as _, Meaning, Visitor};
use super::replies::*;
use super::*;
use crate::agent::StoredReplica;
use crate::inspection::Inspection;
use crate::operation::{Command, Method, Route};
use crate::upgrade::UpgradeResult;
use crate::wire::Cell;

opcodes! {
    |op|
    /// Verifies the cluster: submits one job for the configuration and one per node group.
    "OP_CLUSTER_VERIFY" ClusterVerify(VerifyCluster) -> SubmittedJobs
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [group_name: Group],
         route: Post "/2/verify", command: "cluster verify"];
    /// Verifies the cluster configuration. Returns whether it has found no error.
    "OP_CLUSTER_VERIFY_CONFIG" ClusterVerifyConfig(Verify) -> bool
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: []];
    /// Verifies the nodes of a group. Returns whether it has found no error.
    "OP_CLUSTER_VERIFY_GROUP" ClusterVerifyGroup(VerifyGroup) -> bool, on group_name => "cluster-verify"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [group_name: Group]];
    /// Modifies cluster-wide settings.
    "OP_CLUSTER_SET_PARAMS" ClusterSetParams(Box<ClusterSetParams>) => "cluster-modify"
        [Admin { witness_commands: Root }, Short, settings: settings, on_failure: Continues, destroys: false,
         secrets: Parameters, paths: Cluster(op), names: [],
         route: Put "/2/modify", command: "cluster modify"];
    /// Changes the directories in which the remote API may name files and programs (not an opcode of Ganeti).
    "OP_CLUSTER_SET_ALLOWED_PATHS" ClusterSetAllowedPaths(ClusterSetAllowedPaths)
        [Root, Short, on_failure: Continues, destroys: false, secrets: None, paths: RootOnly, names: [],
         route: Post "/2/allowed-paths", command: "allowed-path add"];
    /// Ensures that every node has the latest configuration.
    "OP_CLUSTER_REDIST_CONF" ClusterRedistConf(Nothing)
        [Operate, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/redistribute-config", command: "cluster redist-conf"];
    /// Adds a node: prints the command to run on it, and waits for it to join.
    /// Returns jobs if a returning node needs new replicas.
    "OP_NODE_ADD" NodeAdd(NodeAdd) -> Option<SubmittedJobs>, on node_name => "node-add"
        [Admin, Short, later: { by_code: Level::JOIN_CODES }, on_failure: Continues, destroys: false, secrets: JoinToken,
         paths: Node(&op.node_name, &op.ndparams),
         names: [group: Group, node_name: if op.readd { Existing(Node) } else { Verbatim }] + new(node_name: Node),
         route: Post "/2/nodes" for Root, command: "node add"];
    /// Changes a node's roles and flags.
    "OP_NODE_SET_PARAMS" NodeSetParams(NodeSetParams) -> Modified, on node_name => "node-modify"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: Node(&op.node_name, &op.ndparams),
         names: [node_name: Node],
         route: Post "/2/nodes/{node}/modify" (node_name), command: "node modify"];
    /// Removes a node from the cluster.
    "OP_NODE_REMOVE" NodeRemove(NodeRemove), on node_name => "node-remove"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_name: Node],
         route: Delete "/2/nodes/{node}" (node_name) for Root, command: "node remove"];
    /// Creates an instance. Returns the names of the new instance's nodes.
    "OP_INSTANCE_CREATE" InstanceCreate(Box<InstanceCreate>) -> Vec<String>, on instance_name => "instance-add"
        [Admin, Bulk, later: { project: Level::PROJECTS, member: Level::PROJECTS },
         on_failure: Controls, destroys: false, secrets: Parameters,
         paths: Creations(std::slice::from_ref(&**op)),
         names: [pnode: Node, snode: Node, group_name: Group, nics: Network, src_node: Node, cdrom: Image,
             disks: Image, hvparams: Image, uefi_variables: Image] + new(instance_name: Instance),
         route: Post "/2/instances", command: "instance add"];
    /// Starts an instance.
    "OP_INSTANCE_STARTUP" InstanceStartup(InstanceStartup), on instance_name => "instance-start"
        [Operate { hvparams: Admin, beparams: Admin }, Short, on_failure: Controls, destroys: false, secrets: None,
         paths: Startup(op), names: [instance_name: Instance, hvparams: Image],
         grant: [force], route: Put "/2/instances/{instance}/startup" (instance_name), command: "instance startup"];
    /// Stops an instance.
    "OP_INSTANCE_SHUTDOWN" InstanceShutdown(InstanceShutdown), on instance_name => "instance-stop"
        [Operate, Short, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [timeout, force], route: Put "/2/instances/{instance}/shutdown" (instance_name),
         command: "instance shutdown"];
    /// Restarts an instance.
    "OP_INSTANCE_REBOOT" InstanceReboot(InstanceReboot), on instance_name => "instance-reboot"
        [Operate, Short, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [reboot_type, shutdown_timeout], route: Post "/2/instances/{instance}/reboot" (instance_name),
         command: "instance reboot"];
    /// Freezes a guest's file systems through its agent, for a limited time (not an opcode of Ganeti).
    "OP_INSTANCE_FREEZE" InstanceFreeze(InstanceFreeze), on instance_name
        [Operate, Short, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [duration], route: Put "/2/instances/{instance}/freeze" (instance_name), command: "instance freeze"];
    /// Thaws a guest's file systems. Fails if they have not stayed frozen until now (not an opcode of Ganeti).
    "OP_INSTANCE_THAW" InstanceThaw(InstanceThaw), on instance_name
        [Operate, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [], route: Put "/2/instances/{instance}/thaw" (instance_name), command: "instance thaw"];
    /// Creates a copy of an instance or of one of its snapshots (not an opcode of Ganeti).
    /// Returns the names of the new instance's nodes.
    "OP_INSTANCE_CLONE" InstanceClone(InstanceClone) -> Vec<String>, on instance_name => "instance-add"
        [Admin, Bulk,
         later: { no_ip_check: Level::NETWORK_PROBES, project: Level::PROJECTS, member: Level::PROJECTS,
                  tags: Level::PROJECTS, spread: Level::PROJECTS },
         on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [source_name: Instance, snapshot_name: SnapshotOf(&op.source_name), pnode: Node, snode: Node,
             nics: Network] + new(instance_name: Instance),
         route: Post "/2/instances/{instance}/clone" (source_name), command: "instance clone"];
    /// Makes several clones of an instance, and spreads them over the servers (not an opcode of Ganeti).
    /// Returns the names of the new ones.
    "OP_INSTANCE_CLONE_MANY" InstanceCloneMany(InstanceCloneMany) -> Vec<String>, on source_name
        [Admin, Bulk, since: Level::PROJECTS, on_failure: Continues, destroys: false, secrets: None, paths: Inherited,
         names: [source_name: Instance, snapshot_name: SnapshotOf(&op.source_name)],
         route: Post "/2/instances/{instance}/clones" (source_name), command: "instance clone"];
    /// Adds a project (not an opcode of Ganeti).
    "OP_PROJECT_ADD" ProjectAdd(Box<ProjectSettings>), on project_name
        [Admin, Short, since: Level::PROJECTS, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [networks: Network],
         route: Post "/2/projects", command: "project add" => "Add a project, with a private network of its own"];
    /// Changes a project (not an opcode of Ganeti).
    "OP_PROJECT_SET_PARAMS" ProjectSetParams(Box<ProjectSettings>), on project_name
        [Admin, Short, since: Level::PROJECTS, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [networks: Network],
         route: Put "/2/projects/{project}/modify" (project_name),
         command: "project modify" => "Change a project's members, templates, quotas or end date"];
    /// Removes a project, and on request its instances (not an opcode of Ganeti).
    "OP_PROJECT_REMOVE" ProjectRemove(ProjectRemove), on project_name
        [Admin, Bulk, since: Level::PROJECTS, on_failure: Continues, destroys: op.with_instances, secrets: None,
         paths: None, names: [],
         route: Post "/2/projects/{project}/remove" (project_name),
         command: "project remove" => "Remove a project, and with --instances all its instances", asks: op.loss()];
    /// Replaces the clones in a project by new ones of their templates (not an opcode of Ganeti).
    "OP_PROJECT_RESET" ProjectReset(ProjectReset), on project_name
        [Admin, Bulk, since: Level::PROJECTS, on_failure: Continues, destroys: true, secrets: None, paths: Inherited,
         names: [source_name: Instance],
         route: Post "/2/projects/{project}/reset" (project_name),
         command: "project reset" => "Replace a project's clones by new ones of their templates", asks: op.loss()];
    /// Puts an instance into a project, gives it to a member, or takes it out (not an opcode of Ganeti).
    "OP_PROJECT_ASSIGN" ProjectAssign(ProjectAssign), on instance_name
        [Admin, Short, since: Level::PROJECTS, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Put "/2/instances/{instance}/project" (instance_name),
         command: "project assign" => "Put an instance into a project, give it to a member, or take it out"];
    /// Creates a member's instance, as a clone of a template or of the member's own (not an opcode of Ganeti).
    /// Returns its name.
    "OP_PROJECT_CREATE_INSTANCE" ProjectCreateInstance(ProjectCreateInstance) -> String,
        on instance_name => "instance-add"
        [Admin, Bulk, since: Level::PROJECTS, on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [source_name: Instance] + new(instance_name: Instance),
         grant: [project_name, source_name, member, vcpus, memory, network, pool, start],
         route: Post "/2/projects/{project}/instances" (project_name),
         command: "project create-instance" => "Create an instance as a project's member does"];
    /// Checks that a temporary clone of an instance boots, without NICs (not an opcode of Ganeti).
    "OP_INSTANCE_TEST_BOOT" InstanceTestBoot(InstanceTestBoot) -> Booted, on instance_name
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [instance_name: Instance],
         route: Post "/2/instances/{instance}/test-boot" (instance_name), command: "instance test-boot"];
    /// Takes a snapshot of all disks of a mirrored instance (not an opcode of Ganeti).
    "OP_SNAPSHOT_CREATE" SnapshotCreate(SnapshotCreate) -> TakenSnapshot, on instance_name
        [Operate, Short, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, snapshot_name: SnapshotOf(&op.instance_name)],
         grant: [snapshot_name, freeze], route: Post "/2/instances/{instance}/snapshots" (instance_name),
         command: "snapshot create" => "Take a snapshot of a running or stopped instance"];
    /// Removes a snapshot (not an opcode of Ganeti).
    "OP_SNAPSHOT_REMOVE" SnapshotRemove(SnapshotRemove), on instance_name
        [Admin, Short, on_failure: Continues, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance, snapshot_name: SnapshotOf(&op.instance_name)],
         grant: [snapshot_name],
         route: Delete "/2/instances/{instance}/snapshots/{snapshot}" (instance_name, snapshot_name),
         command: "snapshot remove" => "Remove a snapshot, and free its space",
         asks: format!("Snapshot {} of instance {} will be deleted.", op.snapshot_name, op.instance_name)];
    /// Returns the disks of a stopped instance to a snapshot (not an opcode of Ganeti).
    "OP_SNAPSHOT_ROLLBACK" SnapshotRollback(SnapshotRollback), on instance_name
        [Admin, Bulk, on_failure: Controls, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance, snapshot_name: SnapshotOf(&op.instance_name), source_node: Node],
         grant: [snapshot_name],
         route: Post "/2/instances/{instance}/snapshots/{snapshot}/rollback" (instance_name, snapshot_name),
         command: "snapshot rollback" => "Return the disks of a stopped instance to a snapshot; all snapshots stay",
         asks: op.loss()];
    /// Aborts an unfinished rollback, and leaves the disks as they are (not an opcode of Ganeti).
    "OP_SNAPSHOT_ABORT_ROLLBACK" SnapshotAbortRollback(SnapshotAbortRollback), on instance_name
        [Admin, Short, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [], route: Delete "/2/instances/{instance}/rollback" (instance_name),
         command: "snapshot abort-rollback"
             => "Abort a rollback that can't be finished, and leave the disks as they are",
         asks: format!("The disks of {} will keep a mix of old and new data.", op.instance_name)];
    /// Stops tracking an instance's changes since a baseline (not an opcode of Ganeti).
    "OP_SNAPSHOT_REMOVE_BASELINE" SnapshotRemoveBaseline(SnapshotRemoveBaseline), on instance_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Delete "/2/instances/{instance}/baselines/{baseline}" (instance_name, baseline),
         command: "snapshot remove-baseline" => "Stop tracking the changes since a baseline"];
    /// Returns the NBD URIs of a snapshot's disks, and the contexts of their changes (not an opcode of Ganeti).
    "OP_SNAPSHOT_QUERY_EXPORTS" SnapshotQueryExports(SnapshotQueryExports) -> Vec<SnapshotExport>, on instance_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, snapshot_name: SnapshotOf(&op.instance_name), node_name: Node],
         route: Get "/2/instances/{instance}/snapshots/{snapshot}/nbd" (instance_name, snapshot_name),
         command: "snapshot nbd"];
    /// Keeps a stopped copy of another cluster's instance up to date from its backups (not an opcode of Ganeti).
    /// Returns what each copy holds, by its name.
    "OP_STANDBY_ADD" StandbyAdd(StandbyAdd) -> BTreeMap<String, HeldBackup>, on instance_name
        [Admin, Bulk, later: { with_networks: Level::SITE_RECOVERY }, on_failure: Controls, destroys: op.replace,
         secrets: None, paths: Inherited,
         names: [instance_name: BackedUp, target: BackupTarget, pnode: Node, snode: Node],
         route: Post "/2/standby", command: "standby add"];
    /// Keeps standby copies of all instances of another cluster, or of those with a tag (not an opcode of Ganeti).
    /// Returns the names of the copies that it has added.
    "OP_STANDBY_FOLLOW" StandbyFollow(StandbyFollow) -> Vec<String>, on target
        [Admin, Bulk, since: Level::SITE_RECOVERY, on_failure: Continues, destroys: false, secrets: None,
         paths: Inherited, names: [target: BackupTarget],
         route: Post "/2/standby/follow", command: "standby add"];
    /// Stops adding standby copies of another cluster's new instances (not an opcode of Ganeti).
    "OP_STANDBY_UNFOLLOW" StandbyUnfollow(StandbyUnfollow), on target
        [Admin, Short, since: Level::SITE_RECOVERY, on_failure: Continues, destroys: false, secrets: None,
         paths: None, names: [target: BackupTarget],
         route: Post "/2/standby/unfollow", command: "standby unfollow"];
    /// Brings a standby copy to the newest backup of its source (not an opcode of Ganeti).
    /// Returns what each copy holds, by its name.
    "OP_STANDBY_UPDATE" StandbyUpdate(StandbyUpdate) -> BTreeMap<String, HeldBackup>, on instance_name
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [instance_name: Instance],
         route: Post "/2/standby/update", command: "standby update"];
    /// Boots standby copies on an isolated network, and discards their changes (not an opcode of Ganeti).
    /// Returns the evidence for each copy, by its name.
    "OP_STANDBY_TEST" StandbyTest(StandbyTest) -> BTreeMap<String, Booted>
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_names: Instance],
         route: Post "/2/standby/test", command: "standby test"];
    /// Makes standby copies ordinary instances, and starts them (not an opcode of Ganeti).
    /// Returns what each copy held, by its name.
    "OP_STANDBY_PROMOTE" StandbyPromote(StandbyPromote) -> BTreeMap<String, HeldBackup>
        [Admin, Short, on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [instance_names: Instance],
         route: Post "/2/standby/promote", command: "standby promote"];
    /// Stops an instance and makes a last backup, from which another cluster continues (not an opcode of Ganeti).
    /// Returns what each copy holds, by its name.
    "OP_STANDBY_HANDOVER" StandbyHandover(StandbyHandover) -> BTreeMap<String, HeldBackup>, on instance_name
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target: BackupTarget],
         route: Post "/2/standby/handover", command: "standby handover"];
    /// Removes an instance and its disks.
    "OP_INSTANCE_REMOVE" InstanceRemove(InstanceRemove), on instance_name => "instance-remove"
        [Admin, Short, on_failure: Controls, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [shutdown_timeout], route: Delete "/2/instances/{instance}" (instance_name),
         command: "instance remove"];
    /// Changes an instance's parameters.
    "OP_INSTANCE_SET_PARAMS" InstanceSetParams(Box<InstanceSetParams>) -> Modified,
        on instance_name => "instance-modify"
        [Admin, Short, later: { notes_revision: Level::NOTES_REVISIONS, no_ip_check: Level::NETWORK_PROBES },
         on_failure: if op.disk_template.is_some() { Controls } else { Aborts },
         destroys: op.disks.iter().any(|change| change.action == ListAction::Remove), secrets: Parameters,
         paths: Instance(op), names: [instance_name: Instance, nics: Network, remote_node: Node, hvparams: Image],
         grant: [beparams[vcpus], beparams[memory], beparams[minmem], beparams[maxmem], runtime_mem, hotplug,
             hvparams[boot_order], hvparams[cdrom_image_path], hvparams[cdrom2_image_path], disks[*].action,
             disks[*].index, disks[*].disk.size, disks[*].disk.name, cloud_init, notes, notes_revision],
         route: Put "/2/instances/{instance}/modify" (instance_name), command: "instance modify"];
    /// Migrates a running instance to its secondary node. Returns null after a cleanup, or a failover in its place.
    "OP_INSTANCE_MIGRATE" InstanceMigrate(InstanceMigrate) -> Option<Migrated>, on instance_name => "instance-migrate"
        [Operate { ignore_ipolicy: Admin, ignore_damage: Admin }, Move, later: { ignore_damage: Level::KNOWN_DAMAGE },
         on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target_node: Node],
         grant: [mode, allow_failover], route: Put "/2/instances/{instance}/migrate" (instance_name),
         command: "instance migrate"];
    /// Moves an instance to its secondary node by stopping and starting it.
    "OP_INSTANCE_FAILOVER" InstanceFailover(InstanceFailover), on instance_name => "instance-failover"
        [Operate { ignore_consistency: Admin, ignore_ipolicy: Admin, ignore_damage: Admin }, Move,
         later: { ignore_damage: Level::KNOWN_DAMAGE }, on_failure: Controls, destroys: false, secrets: None,
         paths: None, names: [instance_name: Instance, target_node: Node],
         grant: [shutdown_timeout], route: Put "/2/instances/{instance}/failover" (instance_name),
         command: "instance failover"];
    /// Restarts an instance that stopped although it should be running (not in Ganeti, whose watcher uses
    /// `OP_INSTANCE_STARTUP`; that would also start an instance that was shut down in the meantime).
    "OP_INSTANCE_RESTART" InstanceRestart(InstanceRestart), on instance_name => "instance-start"
        [Admin, Short, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target_node: Node]];
    /// Replaces a replica of a mirrored instance's disks, in place or on a new secondary node.
    "OP_INSTANCE_REPLACE_DISKS" InstanceReplaceDisks(InstanceReplaceDisks), on instance_name => "mirrors-replace"
        [Admin, Bulk, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, remote_node: Node, old_secondary: Node],
         route: Post "/2/instances/{instance}/replace-disks" (instance_name), command: "instance replace-disks"];
    /// Adds a replica of a mirrored instance's disks on another node (not in Ganeti, which always has two).
    "OP_INSTANCE_ADD_REPLICA" InstanceAddReplica(InstanceReplica), on instance_name => "mirrors-replace"
        [Admin, Bulk, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, node_name: Node],
         route: Post "/2/instances/{instance}/replicas/{node}" (instance_name, node_name), command: "disk add-replica"];
    /// Removes a secondary node's replicas of a mirrored instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_REMOVE_REPLICA" InstanceRemoveReplica(InstanceReplica), on instance_name => "mirrors-replace"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, node_name: Node],
         route: Delete "/2/instances/{instance}/replicas/{node}" (instance_name, node_name),
         command: "disk remove-replica"];
    /// Grows a disk.
    "OP_INSTANCE_GROW_DISK" InstanceGrowDisk(InstanceGrowDisk), on instance_name => "disk-grow"
        [Admin, Bulk, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         grant: [disk, uuid, amount, absolute],
         route: Post "/2/instances/{instance}/disk/{disk}/grow" (instance_name, disk), command: "instance grow-disk"];
    /// Makes the disks of a stopped instance accessible on its primary node.
    "OP_INSTANCE_ACTIVATE_DISKS" InstanceActivateDisks(InstanceActivateDisks) -> Vec<ActiveDisk>, on instance_name
        [Operate, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Put "/2/instances/{instance}/activate-disks" (instance_name), command: "instance activate-disks"];
    /// Deactivates the disks of a stopped instance.
    "OP_INSTANCE_DEACTIVATE_DISKS" InstanceDeactivateDisks(InstanceDeactivateDisks), on instance_name
        [Operate, Short, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Put "/2/instances/{instance}/deactivate-disks" (instance_name), command: "instance deactivate-disks"];
    /// Compares the replicas of an instance's disks (not an opcode of Ganeti).
    "OP_INSTANCE_VERIFY_DISKS" InstanceVerifyDisks(InstanceVerifyDisks) -> ComparedDisks, on instance_name
        [Admin, Bulk, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, repair_from: Node],
         route: Post "/2/instances/{instance}/verify-disks" (instance_name), command: "disk verify"];
    /// Submits a migration of each instance whose primary the node is.
    "OP_NODE_MIGRATE" NodeMigrate(NodeMigrate) -> SubmittedJobs, on node_name => "node-migrate"
        [Operate { ignore_ipolicy: Admin }, Move, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [node_name: Node, target_node: Node],
         route: Post "/2/nodes/{node}/migrate" (node_name), command: "node migrate"];
    /// Submits jobs that move the node's instances, or its secondary replicas, to other nodes.
    "OP_NODE_EVACUATE" NodeEvacuate(NodeEvacuate) -> SubmittedJobs, on node_name
        [Operate, Move, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [node_name: Node, remote_node: Node],
         route: Post "/2/nodes/{node}/evacuate" (node_name), command: "node evacuate"];
    /// Begins or ends a node's maintenance: submits jobs that empty it, or that bring its instances back (not an opcode of
    /// Ganeti).
    "OP_NODE_MAINTENANCE" NodeMaintenance(NodeMaintenance) -> SubmittedJobs, on node_name
        [Admin, Move, later: { ignore_damage: Level::KNOWN_DAMAGE }, on_failure: Continues, destroys: false,
         secrets: None, paths: None, names: [node_name: Node],
         route: Put "/2/nodes/{node}/maintenance" (node_name), command: "node maintenance"];
    /// Moves a running instance off a node: by live migration, else by failover, else by shutting it down until the
    /// node returns (not an opcode of Ganeti). Each attempt runs the hooks of its own opcode.
    "OP_INSTANCE_EVACUATE" InstanceEvacuate(InstanceEvacuate), on instance_name
        [Admin, Move, later: { ignore_damage: Level::KNOWN_DAMAGE },
         on_failure: ControlsFrom(&["migration", "shutdown"]), destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, node_name: Node]];
    /// Migrates an instance back to a node when its replicas there are in sync (not an opcode of Ganeti).
    "OP_INSTANCE_RETURN" InstanceReturn(InstanceReturn), on instance_name
        [Admin, Bulk, on_failure: ControlsFrom(&["migration"]), destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, node_name: Node]];
    /// Shuts all guests down until their nodes are booted again (not an opcode of Ganeti).
    "OP_CLUSTER_SHUTDOWN" ClusterShutdown(ClusterShutdown)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/shutdown" for Root, command: "cluster shutdown"];
    /// Rehearses a takeover with a canary instance (not an opcode of Ganeti).
    "OP_CLUSTER_DRILL" ClusterDrill(ClusterDrill) -> PassedDrill => "cluster-drill"
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [source_node: Node, target_node: Node],
         route: Post "/2/drills", command: "drill run"];
    /// Updates the packages of one node at a time, and reboots it if needed (not an opcode of Ganeti).
    "OP_CLUSTER_UPGRADE" ClusterUpgrade(ClusterUpgrade) -> UpgradeResult
        [Admin, Bulk, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_names: Node],
         route: Put "/2/upgrade" for Root, command: "cluster upgrade"];
    /// Sets or removes the schedule of drills (not an opcode of Ganeti).
    "OP_CLUSTER_SCHEDULE_DRILL" ClusterScheduleDrill(ClusterScheduleDrill)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/drills/schedule", command: "drill schedule"];
    /// Sets or replaces the placement rule of a tag (not an opcode of Ganeti).
    "OP_CLUSTER_SET_RULE" ClusterSetRule(ClusterSetRule)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/rules/{tag}" (tag), command: "rule set"];
    /// Removes a placement rule (not an opcode of Ganeti).
    "OP_CLUSTER_REMOVE_RULE" ClusterRemoveRule(ClusterRemoveRule)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Delete "/2/rules/{tag}" (tag), command: "rule remove" => "Remove a rule; its instances keep their tag"];
    /// Switches automatic balancing on or off (not an opcode of Ganeti).
    "OP_CLUSTER_SCHEDULE_BALANCE" ClusterScheduleBalance(ClusterScheduleBalance)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/balance/schedule", command: "balance"];
    /// Deletes the replicas on a node that belong to no instance (not an opcode of Ganeti).
    /// Returns those replicas, also in a dry run.
    "OP_NODE_REMOVE_ORPHANS" NodeRemoveOrphans(NodeRemoveOrphans) -> Vec<StoredReplica>, on node_name
        [Admin, Short, on_failure: Continues, destroys: true, secrets: None, paths: None, names: [node_name: Node],
         command: "disk remove-orphans"];
    /// Changes the cluster's name and master IP. Returns the new name.
    "OP_CLUSTER_RENAME" ClusterRename(ClusterRename) -> String, on name => "cluster-rename"
        [Admin, Short, later: { master_ip: Level::RENUMBERING }, on_failure: Continues, destroys: false, secrets: None,
         paths: None, names: [],
         command: "cluster rename"];
    /// Renews keys and certificates.
    "OP_CLUSTER_RENEW_CRYPTO" ClusterRenewCrypto(ClusterRenewCrypto)
        [Admin { rapi_certificate: Root }, Short, on_failure: Continues, destroys: false, secrets: None,
         paths: RootOnly, names: [rapi_certificate: Node],
         command: "cluster renew-crypto"];
    /// Orders a new certificate by ACME (not an opcode of Ganeti).
    "OP_CERTIFICATE_RENEW" CertificateRenew(Nothing)
        [Root, Short, since: Level::ACME, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Post "/2/certificate/renew", command: "certificate renew"];
    /// Runs a shell command on nodes (not an opcode of Ganeti).
    "OP_CLUSTER_RUN_COMMAND" ClusterRunCommand(ClusterRunCommand) -> Vec<CommandOutput>, on command
        [Root, Short, on_failure: Continues, destroys: false, secrets: All, paths: RootOnly,
         names: [nodes: Node, group_name: Group],
         command: "cluster command"];
    /// Copies a file to nodes (not an opcode of Ganeti).
    "OP_CLUSTER_COPY_FILE" ClusterCopyFile(ClusterCopyFile) -> Vec<CopiedFile>, on filename
        [Root, Short, on_failure: Continues, destroys: false, secrets: All, paths: RootOnly,
         names: [nodes: Node, group_name: Group, source: Node],
         command: "cluster copyfile"];
    /// Lists the storage of nodes. Returns a row of the `output_fields` for each storage unit.
    "OP_NODE_QUERY_STORAGE" NodeQueryStorage(NodeQueryStorage) -> Vec<Vec<Value>>
        [Read, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [nodes: Node],
         route: Get "/2/nodes/{node}/storage" (nodes), command: "node list-storage"];
    /// Allows or forbids allocation on a physical volume.
    "OP_NODE_MODIFY_STORAGE" NodeModifyStorage(NodeModifyStorage), on node_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_name: Node],
         route: Put "/2/nodes/{node}/storage/modify" (node_name), command: "node modify-storage"];
    /// Removes missing physical volumes from a volume group.
    "OP_REPAIR_NODE_STORAGE" RepairNodeStorage(RepairNodeStorage), on node_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_name: Node],
         route: Put "/2/nodes/{node}/storage/repair" (node_name), command: "node repair-storage"];
    /// Returns detailed information about instances. Each instance's name maps to a tree with Ganeti's keys.
    "OP_INSTANCE_QUERY_DATA" InstanceQueryData(InstanceQueryData) -> BTreeMap<String, Value>
        [Read, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [instances: Instance],
         route: Get "/2/instances/{instance}/info" (instances)];
    /// Lists the volumes on nodes. Returns a row of the `output_fields` for each.
    "OP_NODE_QUERYVOLS" NodeQueryVols(NodeQueryVols) -> Vec<Vec<Value>>
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [nodes: Node],
         command: "node volumes"];
    /// Runs one of the nodes' restricted commands. Returns the outcomes in the order of the nodes.
    "OP_RESTRICTED_COMMAND" RestrictedCommand(RestrictedCommand) -> Vec<RestrictedOutput>, on command
        [Root, Short, on_failure: Continues, destroys: false, secrets: All, paths: RootOnly, names: [nodes: Node],
         command: "node restricted-command"];
    /// Power-cycles a node. Returns a message that says so.
    "OP_NODE_POWERCYCLE" NodePowercycle(NodePowercycle) -> String, on node_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_name: Node],
         route: Post "/2/nodes/{node}/powercycle" (node_name), command: "node powercycle"];
    /// Runs an out-of-band management command on nodes. Returns `[[0, node], [state, value]]` for each.
    "OP_OOB_COMMAND" OobCommand(OobCommand) -> Vec<[Cell; 2]>
        [Root, Short, on_failure: Continues, destroys: false, secrets: All, paths: None, names: [node_names: Node],
         command: "node power"];
    /// Creates a node group.
    "OP_GROUP_ADD" GroupAdd(GroupAdd), on group_name => "group-add"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None,
         paths: Group(&op.group_name, &op.ndparams), names: [] + new(group_name: Group),
         route: Post "/2/groups", command: "group add"];
    /// Changes a node group.
    "OP_GROUP_SET_PARAMS" GroupSetParams(GroupSetParams) -> Modified, on group_name => "group-modify"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None,
         paths: Group(&op.group_name, &op.ndparams), names: [group_name: Group],
         route: Put "/2/groups/{group}/modify" (group_name), command: "group modify"];
    /// Removes an empty node group.
    "OP_GROUP_REMOVE" GroupRemove(GroupRemove), on group_name => "group-remove"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [group_name: Group],
         route: Delete "/2/groups/{group}" (group_name), command: "group remove"];
    /// Renames a node group. Returns the new name.
    "OP_GROUP_RENAME" GroupRename(GroupRename) -> String, on group_name => "group-rename"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [group_name: Group] + new(new_name: Group),
         route: Put "/2/groups/{group}/rename" (group_name), command: "group rename"];
    /// Assigns nodes to a group.
    "OP_GROUP_ASSIGN_NODES" GroupAssignNodes(GroupAssignNodes), on group_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [group_name: Group, nodes: Node],
         route: Put "/2/groups/{group}/assign-nodes" (group_name), command: "group assign-nodes"];
    /// Submits jobs that move the instances of a group to others.
    "OP_GROUP_EVACUATE" GroupEvacuate(GroupEvacuate) -> SubmittedJobs, on group_name => "group-evacuate"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [group_name: Group, target_groups: Group],
         route: Post "/2/groups/{group}/evacuate" (group_name), command: "group evacuate"];
    /// Creates an IP network.
    "OP_NETWORK_ADD" NetworkAdd(NetworkAdd), on network_name => "network-add"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [] + new(network_name: Network),
         route: Post "/2/networks", command: "network add"];
    /// Changes an IP network.
    "OP_NETWORK_SET_PARAMS" NetworkSetParams(NetworkSetParams), on network_name => "network-modify"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [network_name: Network],
         route: Put "/2/networks/{network}/modify" (network_name), command: "network modify"];
    /// Removes an IP network.
    "OP_NETWORK_REMOVE" NetworkRemove(NetworkRemove), on network_name => "network-remove"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [network_name: Network],
         route: Delete "/2/networks/{network}" (network_name), command: "network remove"];
    /// Renames an IP network. Returns the new name.
    "OP_NETWORK_RENAME" NetworkRename(NetworkRename) -> String, on network_name => "network-rename"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [network_name: Network] + new(new_name: Network),
         route: Put "/2/networks/{network}/rename" (network_name), command: "network rename"];
    /// Connects an IP network to a node group, so that the group's instances can use it.
    "OP_NETWORK_CONNECT" NetworkConnect(NetworkConnect), on network_name => "network-connect"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [group_name: Group, network_name: Network],
         route: Put "/2/networks/{network}/connect" (network_name), command: "network connect"];
    /// Disconnects an IP network from a node group.
    "OP_NETWORK_DISCONNECT" NetworkDisconnect(NetworkDisconnect), on network_name => "network-disconnect"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [group_name: Group, network_name: Network],
         route: Put "/2/networks/{network}/disconnect" (network_name), command: "network disconnect"];
    /// Adds a virtual service (not an opcode of Ganeti).
    "OP_SERVICE_ADD" ServiceAdd(ServiceAdd), on service_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [settings.instance_name: Instance] + new(service_name: Service),
         route: Post "/2/services",
         command: "service add" => "Add a virtual service, or publish a port of one instance"];
    /// Changes a virtual service (not an opcode of Ganeti).
    "OP_SERVICE_SET_PARAMS" ServiceSetParams(ServiceSetParams), on service_name
        [Admin, Short, later: { address: Level::RENUMBERING }, on_failure: Continues, destroys: false, secrets: None,
         paths: None, names: [service_name: Service, settings.instance_name: Instance],
         route: Put "/2/services/{service}/modify" (service_name),
         command: "service modify" => "Change a service's backends, weights, stickiness or health check"];
    /// Removes a virtual service (not an opcode of Ganeti).
    "OP_SERVICE_REMOVE" ServiceRemove(ServiceRemove), on service_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [service_name: Service],
         route: Delete "/2/services/{service}" (service_name),
         command: "service remove" => "Remove a service; its instances are not affected"];
    /// Adds a rule set to the guests' firewall (not an opcode of Ganeti).
    "OP_FIREWALL_ADD" FirewallAdd(FirewallAdd), on set_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [settings.instances: Instance] + new(set_name: RuleSet),
         route: Post "/2/firewall", command: "firewall add" => "Add a rule set"];
    /// Changes a rule set of the guests' firewall (not an opcode of Ganeti).
    "OP_FIREWALL_SET_PARAMS" FirewallSetParams(Box<FirewallSetParams>), on set_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [set_name: RuleSet, settings.instances: Instance, attach: Instance, detach: Instance],
         route: Put "/2/firewall/{set}/modify" (set_name),
         command: "firewall modify"
             => "Change a set's rules, defaults, instances or tags; running guests follow at once"];
    /// Removes a rule set of the guests' firewall (not an opcode of Ganeti).
    "OP_FIREWALL_REMOVE" FirewallRemove(FirewallRemove), on set_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [set_name: RuleSet],
         route: Delete "/2/firewall/{set}" (set_name), command: "firewall remove" => "Remove a rule set"];
    /// Adds a storage pool (not an opcode of Ganeti).
    "OP_POOL_ADD" PoolAdd(PoolAdd), on pool_name
        [Admin { directory: Root, rbd: Root, drives: Root, ceph: Root }, Short, later: { drives: Level::DRIVES },
         on_failure: Continues, destroys: false,
         secrets: Parameters, paths: RootOnly, names: [settings.exclude: Node],
         route: Post "/2/pools", command: "pool add"];
    /// Changes a storage pool (not an opcode of Ganeti).
    "OP_POOL_SET_PARAMS" PoolSetParams(PoolSetParams), on pool_name
        [Admin { drives: Root, ceph: Root }, Short, later: { drives: Level::DRIVES },
         on_failure: Continues, destroys: false, secrets: Parameters, paths: RootOnly,
         names: [new_name: Verbatim, include: Node, settings.exclude: Node],
         route: Put "/2/pools/{pool}/modify" (pool_name), command: "pool modify"];
    /// Removes a storage pool that has no disks (not an opcode of Ganeti).
    "OP_POOL_REMOVE" PoolRemove(PoolRemove), on pool_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Delete "/2/pools/{pool}" (pool_name), command: "pool remove" => "Remove a pool that has no disks"];
    /// Takes a new drive into a pool, and submits jobs that recreate the lost replicas (not an opcode of Ganeti).
    "OP_POOL_REBUILD" PoolRebuild(PoolRebuild) -> SubmittedJobs, on pool_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [node_name: Node],
         route: Post "/2/pools/{pool}/rebuild" (pool_name), command: "pool rebuild"];
    /// Formats a drive, or a mirrored pair, for a pool or for backups (not an opcode of Ganeti).
    "OP_DRIVE_FORMAT" DriveFormat(DriveFormat) -> Formatted, on node_name
        [Root, Short, since: Level::DRIVES, on_failure: Continues, destroys: !op.erase.is_empty(), secrets: None,
         paths: None, names: [node_name: Node],
         route: Post "/2/nodes/{node}/drives/format" (node_name), command: "drive format"];
    /// Puts a new drive in the place of a failed member of md arrays, with its boot loader (not an opcode of Ganeti).
    "OP_DRIVE_REPLACE" DriveReplace(DriveReplace), on node_name
        [Root, Short, since: Level::DRIVES, on_failure: Continues, destroys: !op.erase.is_empty(), secrets: None,
         paths: None, names: [node_name: Node],
         route: Post "/2/nodes/{node}/drives/replace" (node_name), command: "drive replace"];
    /// Moves disks to another storage pool; mirrored ones also under a running guest (not an opcode of Ganeti).
    "OP_INSTANCE_MOVE_DISK" InstanceMoveDisk(InstanceMoveDisk), on instance_name
        [Admin, Bulk, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, secondary: Node],
         route: Post "/2/instances/{instance}/move-disk" (instance_name),
         command: "disk move" => "Move an instance's disks to another storage pool"];
    /// Adds a disk image or an ISO image to the library, and copies it to all nodes (not an opcode of Ganeti).
    "OP_IMAGE_ADD" ImageAdd(ImageAdd), on image_name
        [Admin, Bulk, later: { accept_doubtful: Level::DOUBTFUL_IMAGES }, on_failure: Continues, destroys: false,
         secrets: Parameters, paths: Image(Some(&op.source)), names: [source: Image] + new(image_name: Image),
         route: Post "/2/images", command: "image add"];
    /// Looks at the partitions, boot loaders and drivers on a machine's disks (not an opcode of Ganeti).
    "OP_IMAGE_INSPECT" ImageInspect(ImageInspect) -> Inspection
        [Admin, Bulk, on_failure: Continues, destroys: false, secrets: Parameters, paths: Images(&op.images),
         names: [images: Image],
         route: Post "/2/image-inspections"];
    /// Reads another hypervisor's machine, and plans the instance that it becomes.
    "OP_IMAGE_PLAN_IMPORT" ImagePlanImport(ImagePlanImport) -> ImportPlan
        [Admin, Bulk, later: { accept_doubtful: Level::DOUBTFUL_IMAGES }, on_failure: Continues, destroys: false,
         secrets: Parameters, paths: Image(Some(&op.source)), names: [source: Image],
         route: Post "/2/import-plans", command: "instance import"];
    /// Removes an image from the library (not an opcode of Ganeti).
    "OP_IMAGE_REMOVE" ImageRemove(ImageRemove), on image_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [image_name: Image],
         route: Delete "/2/images/{image}" (image_name),
         command: "image remove"
             => "Remove an image from the library and from all nodes; disks that were made from it are not affected",
         asks: format!("Image {} will be deleted from all nodes.", op.image_name)];
    /// Exports an instance's disks and configuration to a directory on a node.
    "OP_BACKUP_EXPORT" BackupExport(BackupExport) -> ExportStatus, on instance_name => "instance-export"
        [Admin, Bulk, on_failure: if op.shutdown || op.remove_instance { Controls } else { Continues },
         destroys: op.remove_instance, secrets: None, paths: None, names: [instance_name: Instance, target_node: Node],
         route: Put "/2/instances/{instance}/export" (instance_name), command: "backup export"];
    /// Checks that the instance exists; an export within the cluster needs no other preparation.
    "OP_BACKUP_PREPARE" BackupPrepare(BackupPrepare), on instance_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Put "/2/instances/{instance}/prepare-export" (instance_name)];
    /// Removes an instance's exports.
    "OP_BACKUP_REMOVE" BackupRemove(BackupRemove), on instance_name
        [Admin, Short, on_failure: Continues, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Delete "/2/exports/{instance}" (instance_name), command: "backup remove"];
    /// Backs an instance and the cluster's configuration up to a backup target (not an opcode of Ganeti).
    "OP_BACKUP_RUN" BackupRun(BackupRun) -> model::backup::Success, on instance_name
        [Admin, Bulk, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target: BackupTarget],
         route: Post "/2/instances/{instance}/backup" (instance_name), command: "backup run"];
    /// Restores an instance from a backup target, as a new instance or in place (not an opcode of Ganeti).
    "OP_BACKUP_RESTORE" BackupRestore(BackupRestore) -> RestoredBackup, on instance_name
        [Admin, Bulk,
         later: { start_now: Level::FILLED_DISKS, cluster: Level::SITE_RECOVERY, recovery: Level::SITE_RECOVERY,
             source_is_off: Level::SITE_RECOVERY },
         on_failure: Controls, destroys: op.replace, secrets: None, paths: Inherited,
         names: [instance_name: BackedUp, target: BackupTarget, pnode: Node, snode: Node] + new(new_name: Instance),
         route: Post "/2/backups/targets/{target}/restore" (target), command: "backup restore"];
    /// Ends a restore whose guest has started at once (not an opcode of Ganeti). The watcher submits it when all data
    /// is copied.
    "OP_BACKUP_FINISH_RESTORE" BackupFinishRestore(BackupFinishRestore), on instance_name
        [Admin, Short, since: Level::FILLED_DISKS, on_failure: Continues,
         destroys: op.allow_gaps || op.source_is_unchanged, secrets: None, paths: None, names: [instance_name: Instance],
         route: Post "/2/instances/{instance}/restore/finish" (instance_name),
         command: "backup finish-restore" => "End a restore or an import with --start-now whose source is damaged",
         asks: format!("This can't be undone for {}.", op.instance_name)];
    /// Cancels a restore whose guest has started at once, and discards what it has written (not an opcode of Ganeti).
    "OP_BACKUP_CANCEL_RESTORE" BackupCancelRestore(BackupCancelRestore), on instance_name
        [Admin, Short, since: Level::FILLED_DISKS, on_failure: Controls, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Post "/2/instances/{instance}/restore/cancel" (instance_name),
         command: "backup cancel-restore" => "Undo a restore with --start-now that is not complete yet",
         asks: format!("All that {} has written since its restore will be lost.", op.instance_name)];
    /// Adds the users, networks, schedules, alert targets and defaults of a backup that the cluster lacks (not an opcode
    /// of Ganeti).
    "OP_BACKUP_RESTORE_CONFIG" BackupRestoreConfig(BackupRestoreConfig) -> RestoredConfig, on target
        [Admin, Short, later: { cluster: Level::SITE_RECOVERY },
         on_failure: Continues, destroys: false, secrets: Settings, paths: Inherited,
         names: [target: BackupTarget],
         route: Post "/2/backups/targets/{target}/restore-config" (target), command: "backup restore-config"];
    /// Restores the instances of a lost cluster, each in the state that it had (not an opcode of Ganeti).
    "OP_BACKUP_RESTORE_SITE" BackupRestoreSite(BackupRestoreSite) -> RestoredSite, on target
        [Admin, Bulk, since: Level::SITE_RECOVERY, on_failure: Continues, destroys: false, secrets: None,
         paths: Inherited, names: [target: BackupTarget],
         route: Post "/2/backups/targets/{target}/restore-site" (target), command: "backup restore"];
    /// Checks that the backups on a target can be restored (not an opcode of Ganeti).
    "OP_BACKUP_VERIFY" BackupVerify(BackupVerify) -> VerifiedBackups, on target
        [Admin, Bulk, later: { accept_suspect: Level::KNOWN_DAMAGE }, on_failure: Continues, destroys: false,
         secrets: None, paths: None, names: [target: BackupTarget, instance_name: BackedUp],
         route: Post "/2/backups/targets/{target}/verify" (target), command: "backup verify"];
    /// Removes backups from a target (not an opcode of Ganeti). Returns their IDs.
    "OP_BACKUP_FORGET" BackupForget(BackupForget) -> Vec<String>, on target
        [Admin, Bulk, on_failure: Continues, destroys: true, secrets: None, paths: None,
         names: [target: BackupTarget, instance_name: BackedUp],
         route: Post "/2/backups/targets/{target}/forget" (target), command: "backup forget"];
    /// Deletes the data on a target that no backup needs (not an opcode of Ganeti).
    "OP_BACKUP_PRUNE" BackupPrune(BackupPrune) -> Pruned, on target
        [Admin, Bulk, on_failure: Continues, destroys: op.accept_vanished, secrets: None, paths: None,
         names: [target: BackupTarget],
         route: Post "/2/backups/targets/{target}/prune" (target), command: "backup prune"];
    /// Boots a backup without NICs, discards its changes, and keeps the result (not an opcode of Ganeti).
    "OP_BACKUP_VERIFY_BOOT" BackupVerifyBoot(BackupVerifyBoot) -> BootedBackup, on instance_name
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: Inherited,
         names: [instance_name: BackedUp, target: BackupTarget],
         route: Post "/2/backups/targets/{target}/verify-boot" (target), command: "backup verify"];
    /// Shows the disks of a backup as read-only files on a node (not an opcode of Ganeti).
    "OP_BACKUP_MOUNT" BackupMount(BackupMount) -> MountedBackup, on instance_name
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: BackedUp, target: BackupTarget, node_name: Node],
         route: Post "/2/backups/targets/{target}/mount" (target), command: "backup mount"];
    /// Removes the files of mounted backups from all nodes (not an opcode of Ganeti).
    "OP_BACKUP_UNMOUNT" BackupUnmount(BackupUnmount) -> Vec<UnmountedBackup>
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Post "/2/backups/unmount", command: "backup unmount" => "Remove the files of mounted backups"];
    /// Plugs the disks of a backup read-only into a running instance (not an opcode of Ganeti).
    "OP_BACKUP_ATTACH" BackupAttach(BackupAttach) -> AttachedBackup, on instance_name
        [Admin, Short, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: BackedUp, target: BackupTarget, to_instance: Instance],
         route: Post "/2/backups/targets/{target}/attach" (target), command: "backup attach"];
    /// Unplugs the disks of a backup from an instance (not an opcode of Ganeti).
    "OP_BACKUP_DETACH" BackupDetach(BackupDetach), on instance_name
        [Admin, Short, on_failure: Aborts, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance],
         route: Post "/2/instances/{instance}/detach-backup" (instance_name),
         command: "backup detach" => "Unplug the disks of a backup from an instance"];
    /// Submits a creation job for each of several instances.
    "OP_INSTANCE_MULTI_ALLOC" InstanceMultiAlloc(InstanceMultiAlloc) -> SubmittedJobs
        [Admin, Short, on_failure: Continues, destroys: false, secrets: Parameters, paths: Creations(&op.instances),
         names: [instances: Instance],
         route: Post "/2/instances-multi-alloc"];
    /// Renames a stopped instance. Returns the new name.
    "OP_INSTANCE_RENAME" InstanceRename(InstanceRename) -> String, on instance_name => "instance-rename"
        [Admin, Short, later: { restart: Level::CONFIG_FILES }, on_failure: Controls, destroys: false, secrets: None,
         paths: None, names: [instance_name: Instance] + new(new_name: Instance),
         route: Put "/2/instances/{instance}/rename" (instance_name), command: "instance rename"];
    /// Reinstalls the operating system of a stopped instance.
    "OP_INSTANCE_REINSTALL" InstanceReinstall(InstanceReinstall), on instance_name => "instance-reinstall"
        [Admin, Bulk, later: { accept_doubtful: Level::DOUBTFUL_IMAGES }, on_failure: Controls, destroys: true,
         secrets: Parameters, paths: Image(op.image.as_ref()), names: [instance_name: Instance, image: Image],
         route: Post "/2/instances/{instance}/reinstall" (instance_name), command: "instance reinstall"];
    /// Replaces the disks of a stopped instance with new, empty ones.
    "OP_INSTANCE_RECREATE_DISKS" InstanceRecreateDisks(InstanceRecreateDisks), on instance_name => "instance-recreate-disks"
        [Admin, Bulk, on_failure: Controls, destroys: true, secrets: None, paths: None,
         names: [instance_name: Instance, nodes: Node],
         route: Post "/2/instances/{instance}/recreate-disks" (instance_name), command: "instance recreate-disks"];
    /// Moves an instance whose disks are on one node only to another node.
    "OP_INSTANCE_MOVE" InstanceMove(InstanceMove), on instance_name => "instance-move"
        [Admin, Bulk, on_failure: Controls, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target_node: Node],
         route: Put "/2/instances/{instance}/move" (instance_name), command: "instance move"];
    /// Submits a job that moves an instance to another node group.
    "OP_INSTANCE_CHANGE_GROUP" InstanceChangeGroup(InstanceChangeGroup) -> SubmittedJobs,
        on instance_name => "instance-change-group"
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None,
         names: [instance_name: Instance, target_groups: Group],
         route: Put "/2/instances/{instance}/change-group" (instance_name), command: "instance change-group"];
    /// Drains or undrains the job queue (not an opcode of Ganeti).
    "OP_QUEUE_SET_DRAIN_FLAG" QueueSetDrainFlag(QueueSetDrainFlag)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         command: "cluster queue"];
    /// Changes a job's priority (not an opcode of Ganeti).
    "OP_QUEUE_CHANGE_PRIORITY" QueueChangePriority(QueueChangePriority), on job_id
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         command: "job change-priority"];
    /// Creates or replaces a job filter (not an opcode of Ganeti). Returns its UUID.
    "OP_QUEUE_REPLACE_FILTER" QueueReplaceFilter(QueueReplaceFilter) -> Uuid
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Post "/2/filters", command: "filter add"];
    /// Deletes a job filter (not an opcode of Ganeti).
    "OP_QUEUE_DELETE_FILTER" QueueDeleteFilter(QueueDeleteFilter), on uuid
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Delete "/2/filters/{uuid}" (uuid), command: "filter delete"];
    /// Pauses or resumes the automatic restart of crashed instances (not an opcode of Ganeti).
    /// Returns the end of the pause, in seconds since 1970.
    "OP_WATCHER_SET_PAUSE" WatcherSetPause(WatcherSetPause) -> Option<i64>
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         route: Put "/2/watcher" for Root, command: "cluster watcher"];
    /// Returns the tags of an object.
    "OP_TAGS_GET" TagsGet(TagsGet) -> BTreeSet<String>
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [name: op.kind]];
    /// Searches all objects for tags that match a pattern.
    "OP_TAGS_SEARCH" TagsSearch(TagsSearch) -> Vec<FoundTag>, on pattern
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [],
         command: "cluster search-tags"];
    /// Adds tags to an object.
    "OP_TAGS_SET" TagsSet(Tags)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [name: op.kind],
         route: Put "/2/tags", command: "cluster add-tags"];
    /// Removes tags from an object.
    "OP_TAGS_DEL" TagsDel(Tags)
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [name: op.kind],
         route: Delete "/2/tags", command: "cluster remove-tags"];
    /// Sleeps for a given time, for testing.
    "OP_TEST_DELAY" TestDelay(TestDelay), on duration
        [Admin, Short, on_failure: Continues, destroys: false, secrets: None, paths: None, names: [on_nodes: Node],
         command: "debug delay"];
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
