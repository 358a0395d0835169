//! Commands: the only way in which the state changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterChange};
use crate::disk::{Epoch, Version};
use crate::filter::JobFilter;
use crate::group::{Group, GroupChange};
use crate::history::{Evidence, HistoryEvent};
use crate::ids::{
    DiskId, Generation, GroupId, InstanceId, JobId, NetworkId, NodeId, ReplicaId, RunId, Timestamp, Uuid,
};
use crate::incarnation::{ForkPoint, Incarnation};
use crate::instance::{AdminState, Instance, InstanceChange, NodeGeneration};
use crate::job::{JobChange, NewJob};
use crate::level::Level;
use crate::network::{Network, NetworkChange};
use crate::node::{Fence, NewNode, NodeChange};
pub use crate::outcome::{Applied, Rejection};
pub use crate::proposal::Proposal;
use crate::secret::{Keys, Secret};

/// A requested change to the state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(clippy::large_enum_variant, reason = "a batch holds few commands, and is short-lived")]
pub enum Command {
    /// Initializes the cluster with its first node. The first entry of the Raft log.
    Init {
        /// The cluster's configuration.
        cluster: Box<Cluster>,
        /// Identity of the first incarnation.
        incarnation: Uuid,
        /// Identity of the group `default`.
        group: Uuid,
        /// The first node; it gets number 1.
        node: NewNode,
    },
    /// Clears everything except the counters of ids that must never be reused. Requires a cluster without instances.
    Destroy,
    /// Changes the cluster's configuration.
    ModifyCluster(ClusterChange),
    /// Changes [`State::allowed_paths`](crate::State::allowed_paths).
    SetAllowedPaths {
        /// Directories to add.
        add: Vec<String>,
        /// Directories to remove, before any are added.
        remove: Vec<String>,
    },
    /// Changes the storage pools, or a disk's pool.
    Pool(crate::pool::PoolChange),
    /// Changes the settings of ACME, or records a result.
    Acme(crate::certificate::AcmeChange),
    /// A server's report about Ceph's blocklist.
    Ceph(crate::ceph::Report),
    /// Lists an image in the library's catalogue.
    AddImage {
        name: String,
        /// The image. Its time is replaced by the proposal's.
        image: crate::image::Image,
    },
    /// Removes an image from the catalogue, unless it is in a CD drive.
    RemoveImage {
        name: String,
    },
    /// Records that all leases granted before the lease duration was shortened have expired.
    EndOldLease {
        /// See [`crate::OldLease::change`].
        change: u64,
    },
    /// Makes `node` the master for Raft term `term`, which allows it to run jobs and act on nodes.
    #[serde(rename = "take_office")]
    BeginMasterTerm {
        /// The Raft leader.
        node: NodeId,
        /// The Raft term.
        term: u64,
    },
    /// Sets the holder of the master IP; `None` once the last holder has released it.
    SetAddressOwner(Option<NodeId>),
    /// Starts a new incarnation of the cluster after forced recovery (protocol, section 11).
    #[serde(rename = "found")]
    ForceRecovery {
        /// The new incarnation; its `n` is higher than any seen before.
        incarnation: Incarnation,
        /// End of the old incarnation's Raft log.
        fork_point: ForkPoint,
        /// The node that continues alone.
        #[serde(default)]
        node: Option<NodeId>,
        /// The nodes that an operator asserts to be powered off. Their generations end.
        #[serde(default)]
        off: Vec<NodeId>,
    },

    /// Changes which keys are in use (protocol, section 16).
    SetKeys(Keys),
    /// Replaces the cluster CA and invalidates all join tokens.
    SetAuthority {
        /// See [`Cluster::ca_certificate`].
        certificate: String,
        /// See [`Cluster::ca_key`].
        key: Secret,
    },
    /// Replaces each secret whose [digest](crate::secret::digest) is named.
    Reencrypt(BTreeMap<u64, Secret>),
    /// Records a signature that lets every member produce a snapshot that other members accept.
    SignSnapshot {
        /// Log index of the last checkpoint.
        index: u64,
        /// The CA's signature of the state at that index, in Base64.
        signature: String,
    },

    /// Permits one machine to join.
    AddToken {
        /// Identity of the token, by which its use is tracked.
        id: Uuid,
        /// SHA-256 of its secret, hexadecimal.
        secret_sha256: String,
        /// Configuration of the new node.
        node: NewNode,
        /// Expiry time.
        expires: Timestamp,
    },
    /// Revokes a join token.
    DropToken {
        /// The token.
        id: Uuid,
    },
    /// Adds the node of a machine that presented the secret, assigns its id and consumes the token.
    AddNode {
        /// The token that permits it.
        token: Uuid,
    },
    /// Changes a node's configuration.
    ModifyNode {
        node: NodeId,
        change: NodeChange,
    },
    /// Removes a node, which must have no instances.
    RemoveNode {
        node: NodeId,
    },
    /// Starts a new generation of a node, after a reboot or after its previous generation ended (protocol, section 3).
    JoinNode {
        node: NodeId,
        /// Kernel boot id.
        boot: String,
        /// The generation that the node last saw, so that a delayed join from an older boot cannot end a newer one.
        previous: Generation,
        /// The runs still present in its hypervisors. The node loses ownership of all other runs.
        runs: Vec<RunId>,
    },
    /// Ends a node's generation (protocol, section 3). Its replicas leave every in-sync set that has another member,
    /// its migrations are cancelled, and its instances may be taken over. An unarmed node requires
    /// [`Evidence::AssertedOff`].
    NodeDead {
        node: NodeId,
        /// The generation that ends.
        #[serde(rename = "life")]
        generation: Generation,
        /// Evidence that this is safe.
        evidence: Evidence,
    },
    /// Records that a dead node is fenced and can no longer run anything: see [`Node::off`](crate::Node::off).
    NodeOff {
        node: NodeId,
        /// The generation that was declared dead.
        #[serde(rename = "life")]
        generation: Generation,
        /// Evidence of the fencing.
        evidence: Evidence,
    },
    /// A node announces that its machine is shutting down (protocol, 9.1): see [`Node::stopping`](crate::Node::stopping).
    /// Migrations to it are cancelled.
    NodeStopping {
        /// The node, which proposes this itself.
        by: NodeGeneration,
    },
    /// Ends the generation of a stopping node that has no guests left: see [`Node::left`](crate::Node::left).
    NodeLeft {
        /// The node, which proposes this itself.
        by: NodeGeneration,
    },
    /// Begins or ends a node's maintenance: see [`Node::maintenance`](crate::Node::maintenance).
    SetMaintenance {
        node: NodeId,
        /// Whether maintenance begins.
        on: bool,
    },
    /// Begins or cancels the shutdown of the cluster: see [`Node::halted`](crate::Node::halted). Migrations are cancelled.
    Halt(bool),
    /// Records whether the node's guard feeds a watchdog. Committed before any lease that relies on it is granted.
    SetWatchdog {
        node: NodeId,
        /// See [`Node::watchdog_s`](crate::Node::watchdog_s).
        seconds: Option<u32>,
    },
    /// Configures power fencing for a node.
    SetFence {
        node: NodeId,
        /// The fence agent; `None` disables power fencing.
        fence: Option<Fence>,
    },
    /// Records that the node's guard and replicas enforce leases, so that it may be declared dead without an operator
    /// (protocol, 7.3). A mirrored disk is strict while all nodes that hold its replicas are armed.
    Arm {
        node: NodeId,
        /// The generation in which enforcement was confirmed.
        #[serde(rename = "life")]
        generation: Generation,
    },
    /// Reverses [`Self::Arm`]. Committed before the node is notified.
    Disarm {
        node: NodeId,
    },
    /// Exempts a node: it is not declared dead automatically, and runs its guests without a lease once it has applied
    /// this command (protocol, 7.5).
    Exempt {
        node: NodeId,
        /// The absent voters, without which the remaining ones are not a majority.
        absent: BTreeSet<NodeId>,
    },
    /// Orders the node to enforce its lease again. It counts as exempt until [`Self::EndExemption`].
    RevokeExemption {
        node: NodeId,
    },
    /// Records the node's confirmation that it enforces its lease and that all its solo writes are in the Raft log.
    EndExemption {
        /// The node and generation that confirmed.
        by: NodeGeneration,
        /// The revocation that it confirmed.
        serial: u64,
    },
    /// Replaces the settings of automatic failover.
    SetHa(crate::HaSettings),

    /// Adds an empty node group.
    AddGroup {
        /// A fresh identity.
        id: GroupId,
        group: Box<Group>,
    },
    /// Changes a node group.
    ModifyGroup {
        group: GroupId,
        change: Box<GroupChange>,
    },
    /// Removes a node group, which must be empty and not the last one.
    RemoveGroup {
        group: GroupId,
    },
    /// Adds an IP network.
    AddNetwork {
        /// A fresh identity.
        id: NetworkId,
        network: Box<Network>,
    },
    /// Changes an IP network.
    ModifyNetwork {
        network: NetworkId,
        change: Box<NetworkChange>,
    },
    /// Adds, replaces or removes a virtual service.
    SetService {
        name: String,
        /// The service; `None` removes it.
        service: Option<Box<crate::service::Service>>,
    },
    /// Changes the rule sets of the guests' firewall.
    Firewall(crate::firewall::FirewallChange),
    /// Makes a server the gateway node until this generation ends (protocol, 8.9).
    MoveGateway {
        /// The server.
        to: NodeGeneration,
    },
    /// Removes an IP network, which must not be connected to any group.
    RemoveNetwork {
        network: NetworkId,
    },

    AddInstance(Box<Instance>),
    /// Changes an instance's configuration.
    ModifyInstance {
        instance: InstanceId,
        change: Box<InstanceChange>,
    },
    /// Changes the private OS parameters of an instance or an operating system.
    SetPrivateOsParams {
        /// The instance or OS definition.
        scope: crate::private_params::OsScope,
        changes: crate::private_params::PrivateChanges,
    },
    /// Replaces or removes the cloud-init settings of an instance.
    SetCloudInit {
        instance: InstanceId,
        settings: Option<Box<crate::cloud_init::CloudInit>>,
    },
    /// Replaces an instance's disks and nodes by those of a staging instance, which is removed (protocol, 9.4). The
    /// disks keep their replication records.
    TransferDisks {
        /// The staging instance. It must have no owner.
        from: InstanceId,
        /// The instance. Its last run must have provably ended.
        to: InstanceId,
    },
    /// Removes an instance, which must have no owner.
    RemoveInstance {
        instance: InstanceId,
    },
    /// Gives `node` the right to run the instance. Committed before the hypervisor is started.
    Own {
        instance: InstanceId,
        node: NodeId,
    },
    /// Releases ownership after the hypervisor process has exited.
    Disown {
        instance: InstanceId,
        /// The run that ended.
        run: RunId,
        /// The new admin state, if it changes too.
        want: Option<AdminState>,
    },

    /// Assigns an instance whose owner's generation has ended to a node with in-sync replicas (protocol, sections 3 and
    /// 9). If that is impossible, the result is [`Applied::Refused`] and the rest of the batch still takes effect.
    Takeover {
        instance: InstanceId,
        to: NodeId,
        /// One sentence for the administrator on why this node was chosen.
        reason: String,
    },

    /// Removes replicas from a disk's in-sync set (protocol, section 5.4); at least one member must remain. The primary
    /// may name its own replica, non-members or no replica: the version is incremented regardless, which invalidates
    /// all older proposals.
    Outdate {
        disk: DiskId,
        /// The primary.
        by: NodeGeneration,
        epoch: Epoch,
        /// The expected version.
        ver: Version,
        replicas: Vec<ReplicaId>,
    },
    /// Adds a replica to the in-sync set, after the primary has established that it holds every acknowledged write.
    InSync {
        disk: DiskId,
        /// The primary.
        by: NodeGeneration,
        epoch: Epoch,
        /// The expected version.
        ver: Version,
        replica: ReplicaId,
        /// The generation of the replica's node during the resync.
        #[serde(rename = "life")]
        generation: Generation,
    },
    /// Like [`Self::Outdate`], but after the fact: the primary of a disk in manual mode has already continued alone
    /// (protocol, 7.2).
    Solo {
        disk: DiskId,
        /// The primary.
        by: NodeGeneration,
        epoch: Epoch,
        /// The expected version.
        ver: Version,
        /// The replicas that the primary dropped.
        replicas: Vec<ReplicaId>,
    },
    /// Begins a live migration. The result is the new run.
    Prepare {
        instance: InstanceId,
        /// A fresh identity for the migration.
        migration: Uuid,
        /// The target node, which must hold an in-sync replica of each disk.
        to: NodeId,
    },
    /// Commits a live migration: the target node now owns the instance and its disks.
    Handover {
        migration: Uuid,
    },
    /// Aborts a live migration: the instance stays on the source node.
    Cancel {
        migration: Uuid,
    },
    /// Allocates a run for a standby VM on another node, for use if the owner's generation ends. Replaces any earlier
    /// standby. The result is the run, or [`Applied::Refused`].
    StandBy {
        /// The instance, which must be running on another node and not migrating.
        instance: InstanceId,
        /// The standby node, which must hold an in-sync replica of each disk.
        to: NodeId,
    },
    /// Drops an instance's standby, if it has one, and a session of fault tolerance whose VM has died.
    StandDown {
        instance: InstanceId,
    },
    /// Gives each disk a primary of its own while no node is in sync for all of them, or ends that (protocol, T11).
    Reunite {
        instance: InstanceId,
    },
    /// A node begins, advances or ends a session of fault tolerance (protocol, section 13).
    Ft(crate::ft::Report),
    /// Adds an out-of-sync replica to a disk.
    AddReplica {
        disk: DiskId,
        /// The expected version.
        ver: Version,
        /// A fresh identity for the replica.
        replica: ReplicaId,
        node: NodeId,
        /// Its slot, not taken by another replica.
        slot: u8,
    },
    /// Removes a replica; an in-sync one only if another remains in sync, and never from the primary node.
    RemoveReplica {
        disk: DiskId,
        /// The expected version.
        ver: Version,
        replica: ReplicaId,
    },
    /// Records a disk's larger size, after every member has grown.
    Grow {
        disk: DiskId,
        /// The expected version; ignored for a disk without replicas.
        ver: Version,
        size_mib: u64,
    },
    /// Records a complete comparison of a disk's in-sync replicas.
    Compared {
        disk: DiskId,
        /// Bytes that differ, and were not repaired.
        differing: u64,
    },
    /// Force-promotes one node's replicas on an operator's command, whatever the in-sync sets (protocol, section 11).
    Force {
        instance: InstanceId,
        node: NodeId,
        /// For each disk, the last version that the node's replica followed; its `left` if it is inconsistent.
        bases: Vec<(DiskId, Version)>,
        /// Whether the operator asserts that the instance's recorded owner is powered off.
        asserted_off: bool,
    },

    /// Changes a snapshot or a baseline, or begins a rollback (protocol, section 17).
    Snapshot(crate::snapshot::SnapshotChange),
    /// A node reports on its replica's part of a snapshot or a baseline.
    ReportCut(crate::snapshot::CutReport),
    /// A node reports how far its replicas have got, or that one went back in time (protocol, section 18).
    ReportReplicas(crate::rewind::ReplicasReport),
    /// Excludes a node whose Raft store went back in time, or adds it again.
    Rewind(crate::rewind::RewindChange),
    /// Adds an event to the history without changing anything else.
    Note(Box<HistoryEvent>),
    /// Schedules drills, or advances one (protocol, 9.3).
    Drill(crate::drill::DrillChange),
    /// Changes a placement rule, or automatic balancing.
    Placement(crate::rules::PlacementChange),
    /// Changes a project, or an instance's place in one.
    Project(crate::project::ProjectChange),
    /// A node reports when its guests ran.
    Observe(crate::availability::Observations),
    /// Records that problems have begun or ended.
    RecordProblems(crate::health::ProblemChanges),
    /// Changes an alert target or a silence.
    Alerts(crate::alert::AlertChange),
    /// Changes a backup target or schedule, or records a result.
    Backups(crate::backup::BackupChange),
    /// Changes a standby copy, or records a promotion.
    Standby {
        instance: InstanceId,
        change: crate::standby::StandbyChange,
    },

    /// Queues a job.
    SubmitJob(NewJob),
    /// Records a job's progress. Accepted only from the current master.
    RecordJob {
        job: JobId,
        /// The changes, in order.
        changes: Vec<JobChange>,
    },
    /// Requests cancellation of a job. A job that has not started ends immediately.
    CancelJob {
        job: JobId,
    },
    /// Requests that a running job abort. It fails at its next long wait and rolls back.
    KillJob {
        job: JobId,
    },
    /// Removes a finished job from the queue.
    ArchiveJob {
        job: JobId,
    },
    /// Changes the priority of an unfinished job.
    SetPriority {
        job: JobId,
        /// −20 (first) to 19 (last).
        priority: i8,
    },
    /// Adds or replaces a job filter, and sets its watermark.
    SetFilter {
        id: Uuid,
        filter: Box<JobFilter>,
    },
    /// Removes a job filter.
    DropFilter {
        id: Uuid,
    },
    /// Adds, modifies or removes a user of the remote API, or one of the user's tokens, and records that in the history.
    ChangeUser {
        /// The user's name.
        user: String,
        change: crate::user::UserChange,
        /// The requesting user.
        by: String,
    },
    /// Adds, modifies or removes a group of users, and records that in the history.
    ChangeUserGroup {
        group: String,
        change: crate::user_group::UserGroupChange,
        /// The requesting user.
        by: String,
    },
    /// Adds, modifies or removes a directory, or stores what it says of its users.
    ChangeDirectory {
        directory: String,
        change: crate::directory::DirectoryChange,
        /// The requesting user.
        by: String,
    },
    /// Sets [`crate::user::Accounts::expired_until`] to the time of the proposal.
    ExpireAccess,
    /// Suspends automatic restarts of stopped instances until the given time; `None` resumes them.
    PauseWatcher(Option<Timestamp>),
    /// Raises the feature level (protocol, section 15). No job may be in progress.
    SetLevel {
        level: Level,
        /// The nodes that have stamped their stores with it. Every node must be among them.
        stamped: BTreeSet<NodeId>,
    },
}
