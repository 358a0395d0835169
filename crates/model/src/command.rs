//! Commands: the only way in which the state changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterChange};
use crate::disk::{Epoch, Version};
use crate::filter::JobFilter;
use crate::group::{Group, GroupChange};
use crate::history::{Evidence, Happening};
use crate::ids::{DiskId, GroupId, InstanceId, JobId, Life, NetworkId, NodeId, ReplicaId, RunId, Timestamp, Uuid};
use crate::incarnation::{ForkPoint, Incarnation};
use crate::instance::{AdminState, Instance, InstanceChange, NodeLife};
use crate::job::{JobChange, NewJob};
use crate::level::Level;
use crate::network::{Network, NetworkChange};
use crate::node::{Fence, NewNode, NodeChange};
pub use crate::outcome::{Applied, Rejection};
use crate::secret::{Keys, Secret};

/// A change of the state that somebody asks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(clippy::large_enum_variant, reason = "a batch holds few commands, and is short-lived")]
pub enum Command {
    /// Makes the cluster, with its first node. The first entry of a log.
    Init {
        /// Its configuration.
        cluster: Box<Cluster>,
        /// Identity of the first incarnation.
        incarnation: Uuid,
        /// Identity of the group `default`.
        group: Uuid,
        /// The first node; it gets number 1.
        node: NewNode,
    },
    /// Forgets everything but the numbers that must never be given again. Only for a cluster without instances.
    Destroy,
    /// Changes the cluster's configuration.
    ModifyCluster(ClusterChange),
    /// Changes [`State::allowed_paths`](crate::State::allowed_paths).
    SetAllowedPaths {
        /// Directories to list.
        add: Vec<String>,
        /// Directories to take off the list first.
        remove: Vec<String>,
    },
    /// All leases that were granted before the lease was shortened have ended.
    EndOldLease {
        /// See [`crate::OldLease::change`].
        change: u64,
    },
    /// `node` leads from now on, in Raft term `term`: it may run jobs and act on nodes.
    TakeOffice {
        /// The leader.
        node: NodeId,
        /// Its term.
        term: u64,
    },
    /// Who holds the cluster's address. `None`: nobody, its last holder has dropped it.
    SetAddressOwner(Option<NodeId>),
    /// A new incarnation of the cluster, after forced recovery (protocol, section 11).
    Found {
        /// It; `n` is higher than every one seen.
        incarnation: Incarnation,
        /// End of the old one's log.
        fork_point: ForkPoint,
        /// The node that goes on alone.
        #[serde(default)]
        node: Option<NodeId>,
        /// The nodes that an operator asserts to be off: their lives end.
        #[serde(default)]
        off: Vec<NodeId>,
    },

    /// Changes which keys are in use (protocol, section 16).
    SetKeys(Keys),
    /// Replaces the cluster CA. Join tokens end.
    SetAuthority {
        /// See [`Cluster::ca_certificate`].
        certificate: String,
        /// See [`Cluster::ca_key`].
        key: Secret,
    },
    /// Replaces each secret whose [digest](crate::secret::digest) is named.
    Reencrypt(BTreeMap<u64, Secret>),
    /// Lets every member make a snapshot that others accept from it.
    SignSnapshot {
        /// Log index of the last checkpoint.
        index: u64,
        /// The CA's signature of the state at that index, in Base64.
        signature: String,
    },

    /// Permits one machine to join.
    AddToken {
        /// Name of the token, to watch it.
        id: Uuid,
        /// SHA-256 of its secret, hexadecimal.
        secret_sha256: String,
        /// What the node will be.
        node: NewNode,
        /// When it expires.
        expires: Timestamp,
    },
    /// Withdraws the permission.
    DropToken {
        /// Its name.
        id: Uuid,
    },
    /// A machine has shown the secret: the node gets its number. Consumes the token.
    AddNode {
        /// The token that permits it.
        token: Uuid,
    },
    /// Changes a node's configuration.
    ModifyNode {
        /// The node.
        node: NodeId,
        /// What changes.
        change: NodeChange,
    },
    /// Takes a node away. It must have no instances.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// A node starts a new life (protocol, section 3): its kernel was booted, or its old life was ended.
    JoinNode {
        /// The node.
        node: NodeId,
        /// Identity of its boot.
        boot: String,
        /// The life that it knew of; a delayed join of an older boot must not end a newer life.
        previous: Life,
        /// The runs that its hypervisors still have; what it owns with other runs is no longer its.
        runs: Vec<RunId>,
    },
    /// Ends a node's life (protocol, section 3): its replicas leave every in-sync set that has another member, its migrations
    /// end, and what it owns may be taken over. Of a node that is armed; of others only with [`Evidence::AssertedOff`].
    NodeDead {
        /// The node.
        node: NodeId,
        /// Its life.
        life: Life,
        /// Why that is safe.
        evidence: Evidence,
    },
    /// A life that was declared dead surely runs nothing any more: see [`Node::off`](crate::Node::off).
    NodeOff {
        /// The node.
        node: NodeId,
        /// Its life.
        life: Life,
        /// How that is known.
        evidence: Evidence,
    },
    /// A node announces that its machine is shutting down (protocol, 9.1): see [`Node::stopping`](crate::Node::stopping).
    /// Migrations to it are cancelled.
    NodeStopping {
        /// The node, which proposes this itself.
        by: NodeLife,
    },
    /// A stopping node runs no guest any more, and ends its life: see [`Node::left`](crate::Node::left).
    NodeLeft {
        /// The node, which proposes this itself.
        by: NodeLife,
    },
    /// Begins or ends a node's maintenance: see [`Node::maintenance`](crate::Node::maintenance).
    SetMaintenance {
        /// The node.
        node: NodeId,
        /// Which of the two.
        on: bool,
    },
    /// Begins or cancels the shutdown of the cluster: see [`Node::halted`](crate::Node::halted). Migrations are cancelled.
    Halt(bool),
    /// The node's guard feeds a watchdog, or does not any more. Committed before the guard gets a lease on it.
    SetWatchdog {
        /// The node.
        node: NodeId,
        /// See [`Node::watchdog_s`](crate::Node::watchdog_s).
        seconds: Option<u32>,
    },
    /// How a node is switched off from outside.
    SetFence {
        /// The node.
        node: NodeId,
        /// `None`: nobody can.
        fence: Option<Fence>,
    },
    /// The node's guard enforces leases and its replicas know it: it may be declared dead without an operator (protocol,
    /// 7.3). A mirrored disk is strict while all nodes with replicas of it are armed.
    Arm {
        /// The node.
        node: NodeId,
        /// The life in which that was found.
        life: Life,
    },
    /// The contrary. Committed first, then told to the node.
    Disarm {
        /// The node.
        node: NodeId,
    },
    /// The node is not declared dead automatically, and runs its guests without a lease once it has read this (protocol, 7.5).
    Exempt {
        /// The node.
        node: NodeId,
        /// The voters without which the others are no majority.
        absent: BTreeSet<NodeId>,
    },
    /// The node is to enforce its lease again. It counts as exempt until [`Self::EndExemption`].
    RevokeExemption {
        /// The node.
        node: NodeId,
    },
    /// The node has confirmed that it enforces its lease, and that the log knows of all that it wrote alone.
    EndExemption {
        /// The node, in the life in which it did.
        by: NodeLife,
        /// The revocation that it confirmed.
        serial: u64,
    },
    /// Replaces the settings of automatic failover.
    SetHa(crate::HaSettings),

    /// Adds a node group; it has no nodes yet.
    AddGroup {
        /// A fresh identity.
        id: GroupId,
        /// It.
        group: Box<Group>,
    },
    /// Changes a node group.
    ModifyGroup {
        /// It.
        group: GroupId,
        /// What changes.
        change: Box<GroupChange>,
    },
    /// Takes a node group away. It must have no nodes, and must not be the last one.
    RemoveGroup {
        /// It.
        group: GroupId,
    },
    /// Adds an IP network.
    AddNetwork {
        /// A fresh identity.
        id: NetworkId,
        /// It.
        network: Box<Network>,
    },
    /// Changes an IP network.
    ModifyNetwork {
        /// It.
        network: NetworkId,
        /// What changes.
        change: Box<NetworkChange>,
    },
    /// Takes an IP network away. It must not be connected to any group.
    RemoveNetwork {
        /// It.
        network: NetworkId,
    },

    /// Adds an instance.
    AddInstance(Box<Instance>),
    /// Changes an instance's configuration.
    ModifyInstance {
        /// The instance.
        instance: InstanceId,
        /// What changes.
        change: Box<InstanceChange>,
    },
    /// Changes the private OS parameters of an instance or an operating system.
    SetPrivateOsParams {
        /// Whose.
        scope: crate::private_params::OsScope,
        /// What changes.
        changes: crate::private_params::PrivateChanges,
    },
    /// Takes an instance away. It must not be owned.
    RemoveInstance {
        /// The instance.
        instance: InstanceId,
    },
    /// Gives `node` the right to run the instance. Committed before the hypervisor is started.
    Own {
        /// The instance.
        instance: InstanceId,
        /// The node.
        node: NodeId,
    },
    /// Gives the right back: the hypervisor's process is gone.
    Disown {
        /// The instance.
        instance: InstanceId,
        /// The run that ended.
        run: RunId,
        /// What is wanted of the instance from now on, where that changes too.
        want: Option<AdminState>,
    },

    /// Gives an instance whose owner's life has ended to a node whose replicas are in sync (protocol, sections 3 and 9). An
    /// item of its own in a batch: where it can't be done the answer is [`Applied::Refused`], and the rest of the batch takes
    /// effect.
    Takeover {
        /// The instance.
        instance: InstanceId,
        /// The node.
        to: NodeId,
        /// Why that one: for people, one sentence.
        reason: String,
    },

    /// A disk's primary goes on without some replicas (protocol, section 5.4). At least one member has to stay. Naming its
    /// own replica, replicas that are no members, or none, is fine: the version grows all the same, which ends every
    /// older proposal.
    Outdate {
        /// The disk.
        disk: DiskId,
        /// The primary.
        by: NodeLife,
        /// Its epoch.
        epoch: Epoch,
        /// The version that it knows.
        ver: Version,
        /// The replicas.
        replicas: Vec<ReplicaId>,
    },
    /// A disk's primary found a replica to hold every acknowledged write: it joins the in-sync set.
    InSync {
        /// The disk.
        disk: DiskId,
        /// The primary.
        by: NodeLife,
        /// Its epoch.
        epoch: Epoch,
        /// The version that it knows.
        ver: Version,
        /// The replica.
        replica: ReplicaId,
        /// The life of the replica's node in which that was found.
        life: Life,
    },
    /// As [`Self::Outdate`], afterwards: the primary of a disk in manual mode has gone on alone already (protocol, 7.2).
    Solo {
        /// The disk.
        disk: DiskId,
        /// The primary.
        by: NodeLife,
        /// Its epoch.
        epoch: Epoch,
        /// The version that it knows.
        ver: Version,
        /// The replicas that it went on without.
        replicas: Vec<ReplicaId>,
    },
    /// Begins a live migration. Its new run is the answer.
    Prepare {
        /// The instance.
        instance: InstanceId,
        /// A fresh identity for the migration.
        migration: Uuid,
        /// Where to; a member of each disk's in-sync set lies there.
        to: NodeId,
    },
    /// Decides a live migration: the destination has the instance and its disks from now on.
    Handover {
        /// The migration.
        migration: Uuid,
    },
    /// Decides a live migration: the instance stays where it is.
    Cancel {
        /// The migration.
        migration: Uuid,
    },
    /// Lets a process be made for an instance on another node, in case the owner's life ends. Its run is the answer, or
    /// [`Applied::Refused`]. An earlier one is over.
    StandBy {
        /// The instance; it runs elsewhere and does not migrate.
        instance: InstanceId,
        /// Where; a member of each disk's in-sync set lies there.
        to: NodeId,
    },
    /// It is not needed any more. Nothing changes where there is none.
    StandDown {
        /// The instance.
        instance: InstanceId,
    },
    /// Gives a disk one more replica, which is not in sync yet.
    AddReplica {
        /// The disk.
        disk: DiskId,
        /// The version that the proposer knows.
        ver: Version,
        /// A fresh identity for it.
        replica: ReplicaId,
        /// Its node.
        node: NodeId,
        /// Its slot, not taken by another replica.
        slot: u8,
    },
    /// Takes a replica away. One that is in sync goes only if another one stays that is, and not from the instance's primary
    /// node.
    RemoveReplica {
        /// The disk.
        disk: DiskId,
        /// The version that the proposer knows.
        ver: Version,
        /// The replica.
        replica: ReplicaId,
    },
    /// Makes a disk larger. Every member has grown already.
    Grow {
        /// The disk.
        disk: DiskId,
        /// The version that the proposer knows; of a disk without replicas it does not matter.
        ver: Version,
        /// The new size.
        size_mib: u64,
    },
    /// The replicas of a disk that are in sync were compared as a whole.
    Compared {
        /// The disk.
        disk: DiskId,
        /// Bytes that differ, and were not repaired.
        differing: u64,
    },
    /// Promotes the replicas on one node whatever the state says about them (protocol, section 11). An operator's word.
    Force {
        /// The instance.
        instance: InstanceId,
        /// The node.
        node: NodeId,
        /// Per disk the version up to which that node's replica had followed; its `left` if it is inconsistent.
        bases: Vec<(DiskId, Version)>,
        /// The operator asserts that the node which owns the instance in the state is off.
        asserted_off: bool,
    },

    /// Adds to the history what is no command.
    Note(Box<Happening>),

    /// Queues a job.
    SubmitJob(NewJob),
    /// Records what happened to a job. Only the master in office may.
    RecordJob {
        /// The job.
        job: JobId,
        /// What happened, in order.
        changes: Vec<JobChange>,
    },
    /// Asks for the cancellation of a job. One that has not begun ends at once.
    CancelJob {
        /// The job.
        job: JobId,
    },
    /// Asks for the end of a job that runs. It fails where it would wait for long, and undoes what it has begun.
    KillJob {
        /// The job.
        job: JobId,
    },
    /// Takes a finished job out of the queue.
    ArchiveJob {
        /// The job.
        job: JobId,
    },
    /// Gives a job that has not ended another priority.
    SetPriority {
        /// The job.
        job: JobId,
        /// −20 (first) to 19 (last).
        priority: i8,
    },
    /// Makes a rule for the queue, or another one in its place. Its watermark is set here.
    SetFilter {
        /// Its identity.
        id: Uuid,
        /// It.
        filter: Box<JobFilter>,
    },
    /// Takes a rule for the queue away.
    DropFilter {
        /// Its identity.
        id: Uuid,
    },
    /// Adds, modifies or removes a user of the remote API, or one of the user's tokens, and records that in the history.
    ChangeUser {
        /// The user's name.
        user: String,
        /// What is done.
        change: crate::user::UserChange,
        /// Who asked for it.
        by: String,
    },
    /// Until then instances that ended although they should run are left alone; `None`: they are seen to again.
    PauseWatcher(Option<Timestamp>),
    /// Raises the feature level (protocol, section 15). No job may be in progress.
    SetLevel {
        /// The new level.
        level: Level,
        /// The nodes that have stamped their stores with it. Every node must be among them.
        stamped: BTreeSet<NodeId>,
    },
}

/// A batch of commands, accepted or rejected as a whole: one log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// Incarnation in which it was made. Another one than the state's is rejected.
    pub incarnation: Incarnation,
    /// Term of the office in which it was made, for what only the master may do. Another one is rejected, so that what an
    /// old master had under way can't take effect under the new one.
    pub office: Option<u64>,
    /// Time of the proposer.
    pub at: Timestamp,
    /// What to do.
    pub commands: Vec<Command>,
}

impl Proposal {
    /// Whether it leaves the configuration as it is, which is everything but the jobs. Most entries of a log do.
    pub fn is_only_about_jobs(&self) -> bool {
        use Command::{ArchiveJob, RecordJob, SubmitJob};
        self.commands.iter().all(|command| matches!(command, SubmitJob(_) | RecordJob { .. } | ArchiveJob { .. }))
    }
}
