//! The table of node RPCs. Each entry is a request struct here, and the variant of [`Call`] of the same name.

use std::net::Ipv4Addr;

use model::pool::Pool;
use model::{DiskId, InstanceId, NodeId, RunId, Uuid};

use super::table::node_rpcs;
use super::{
    Device, DiskRef, FailedHook, FenceAction, FilePart, HookPhase, InstanceSpec, LiveRun, OsInfo, OsScript, Output,
    Problem, Reply, Sending, Stopped, StorageUnit, StoredReplica, Survey, Variables, VerifyRequest,
};
use crate::disks::ReplicaReport;
use crate::drill::{CanaryReport, CanaryRun};
use crate::op::MigrationMode;
use crate::usage::{GuestFileSystem, GuestLoad};

node_rpcs! {
    /// Checks that the node is reachable.
    ["ping", ReadOnly -> Done]
    Ping,
    /// Checks that this node can reach another node's daemon.
    ["probe", ReadOnly -> Done]
    Probe {
        /// The node to probe.
        node: NodeId,
    },
    /// Follows the symbolic links in absolute paths, as far as they exist. Returns them in the same order; one that
    /// cannot be resolved is empty.
    ["resolve_paths", ReadOnly -> Paths(Vec<String>)]
    ResolvePaths {
        paths: Vec<String>,
    },
    /// Returns the node's own network settings, as defaults for a guest with a static address.
    ["query_network_defaults", ReadOnly -> NetworkDefaults(super::NetworkDefaults)]
    QueryNetworkDefaults {
        /// The address whose subnet is wanted.
        address: Option<std::net::Ipv4Addr>,
    },
    /// Returns what an update would do. Fails on a node without apt or systemd.
    ["query_packages", ReadOnly -> Packages(Box<super::Packages>)]
    QueryPackages,
    /// Starts apt, unless this task has been started, and returns its progress. It outlives the daemon and the job.
    ["run_apt", Mutating -> Apt(super::AptProgress)]
    RunApt {
        /// Identifies the run.
        task: Uuid,
        /// What to do.
        action: super::AptAction,
        /// The boot ID. The call fails after another boot, which has forgotten the task.
        boot: String,
    },
    /// Begins a clean reboot of the node.
    ["reboot_node", Mutating -> Done]
    RebootNode {
        /// The boot ID. The call does nothing after another boot.
        boot: String,
    },
    /// Returns the node's resources and running instances.
    ["facts", ReadOnly -> Facts(Box<super::Facts>)]
    Facts {
        /// Directory for file disks, whose space is reported.
        file_storage_dir: String,
        /// `/dev/<volume group>`, whose space is reported; empty if there is none.
        #[serde(default)]
        volumes: String,
        /// The added pools, whose space is reported.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pools: Vec<Pool>,
        /// Prefer a reply within half a second to the latest figures.
        #[serde(default)]
        soon: bool,
        /// Additional requirements to check, for [`Facts::inventory`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        survey: Option<Survey>,
    },
    /// Runs the node's verification checks.
    ["verify", ReadOnly -> Problems(Vec<Problem>)]
    Verify(Box<VerifyRequest>),
    /// Lists the node's OS definitions.
    ["systems", ReadOnly -> Systems(Vec<OsInfo>)]
    ListOs,
    /// Checks that the node could create this instance.
    ["check_instance", ReadOnly -> Done]
    CheckInstance {
        spec: Box<InstanceSpec>,
        /// Whether the OS scripts will be run.
        install: bool,
        /// Whether to allow a variant that the OS definition does not list.
        #[serde(default)]
        force_variant: bool,
    },
    /// Creates a disk. For a mirrored disk, creates the replica that the disk record assigns to this node; it starts in
    /// sync if the record lists it in the in-sync set.
    ["create_disk", Mutating -> Done]
    CreateDisk(DiskRef),
    /// Removes a disk, or this node's replica of a mirrored disk.
    ["remove_disk", Mutating -> Done]
    RemoveDisk(DiskRef),
    /// Lists the replicas that take space on this node, known to the cluster or not.
    ["stored_replicas", ReadOnly -> StoredReplicas(Vec<StoredReplica>)]
    StoredReplicas {
        /// `/dev/<volume group>`; empty: there is none.
        volumes: String,
    },
    /// Deletes a stored replica that belongs to no instance.
    ["remove_orphan", Mutating -> Done]
    RemoveOrphan(StoredReplica),
    /// Checks that [`Call::PreparePool`] would find the pool's storage.
    ["check_pool", ReadOnly -> Done]
    CheckPool(Pool),
    /// Creates a pool's own directory, after which the node uses the pool.
    ["prepare_pool", Mutating -> Done]
    PreparePool(Pool),
    /// Removes a pool's own directory. Fails if that is not empty.
    ["release_pool", Mutating -> Done]
    ReleasePool(Pool),
    /// Lists the physical drives, and reads those that are not in use.
    ["list_drives", ReadOnly -> Drives(crate::drives::ServerDrives), since: DRIVES]
    ListDrives,
    /// Erases one drive or two, which become a RAID1, and makes an XFS file system there. A repetition begins again.
    ["format_drives", Mutating -> Done, since: DRIVES]
    FormatDrives {
        /// The drives as they were listed. One that has changed since is refused.
        drives: Vec<crate::drives::Drive>,
        /// The UUID of the new file system.
        file_system: Uuid,
        label: String,
    },
    /// Finds out how a drive can replace a failed member of arrays.
    ["plan_replacement", ReadOnly -> Replacement(Box<crate::drives::Replacement>), since: DRIVES]
    PlanReplacement {
        /// The new drive, as the user has named it.
        drive: String,
        /// The device of one of the arrays.
        array: Option<String>,
    },
    /// Partitions a drive, and adds it to the arrays. Returns whether it has got a boot loader.
    ["replace_drive", Mutating -> HasBootLoader(bool), since: DRIVES]
    ReplaceDrive {
        /// The result of [`Call::PlanReplacement`].
        plan: Box<crate::drives::Replacement>,
        /// The ID of the new partition table, by which a repetition recognises it.
        table: Uuid,
    },
    /// Tries both users on a temporary image in a Ceph pool.
    ["check_ceph", ReadOnly -> Ceph(super::CephCheck)]
    CheckCeph {
        /// The connection, whose new keys are not encrypted.
        connection: Box<model::ceph::Connection>,
        /// The pool's name in Ceph.
        pool: String,
    },
    /// Returns the health checks of Ceph which say that it could not do without another machine.
    ["ceph_degradations", ReadOnly -> Names(Vec<String>), since: CEPH_RECOVERY]
    CephDegradations,
    /// Starts the rollback that the state names for an RBD image, unless that was done. Answers as a copy task does.
    ["roll_back_image", Mutating -> Copy(super::CopyProgress)]
    RollBackImage {
        /// The opcode that it is for.
        owner: super::TaskOwner,
        disk: Box<DiskRef>,
        /// The run of the host attachment.
        run: RunId,
    },
    /// Like [`Call::SnapshotSpace`], for the replicas in a pool.
    ["pool_snapshot_space", ReadOnly -> Mib(u64)]
    PoolSnapshotSpace(Pool),
    /// Copies this node's replica to a pool for about a second. It is repeated until no MiB are left.
    ["move_replica", Mutating -> Mib(u64)]
    MoveReplica {
        disk: Box<DiskRef>,
        to: Pool,
        /// Whether the replica switches to the copy in the end.
        finish: bool,
    },
    /// Abandons any move of this node's replica, and deletes its unused copies. Returns the pool that has the replica.
    ["end_replica_move", Mutating -> Pool(model::PoolId)]
    EndReplicaMove(DiskRef),
    /// Returns the size of a volume that is to be adopted as a disk.
    ["measure_volume", ReadOnly -> Mib(u64)]
    MeasureVolume {
        /// `/dev/<volume group>`.
        volumes: String,
        name: String,
    },
    /// Returns the size that a guest may have used of a disk, which can exceed the recorded one.
    ["measure_disk", ReadOnly -> Mib(u64), since: WHOLE_DISKS]
    MeasureDisk(DiskRef),
    /// Grows a disk, or this node's replica of a mirrored disk.
    ["grow_disk", Mutating -> Done]
    GrowDisk {
        /// The disk, with its current size.
        disk: DiskRef,
        /// The new size.
        size_mib: u64,
    },
    /// Creates or extends the logical volume of this node's replica or of a `plain` disk, and zeroes what is new for
    /// about half a second. It is repeated until nothing is left; for a replica, [`Call::CreateDisk`] and
    /// [`Call::GrowDisk`] would do the rest without progress. Returns the MiB that are left.
    ["zero_volume", Mutating -> Mib(u64)]
    ZeroVolume {
        /// The disk, with its current size.
        disk: DiskRef,
        /// The new size.
        size_mib: u64,
    },
    /// Notifies a running guest of a disk's new size, once the disk has grown on all its nodes.
    ["show_size", Mutating -> Done]
    NotifyResize {
        /// Name of the hypervisor.
        hypervisor: String,
        run: RunId,
        /// The disk, with its new size.
        disk: DiskRef,
    },
    /// Exposes disks as files on this node for a host attachment; mirrored disks use the run committed for it. Returns
    /// the paths in the order of the disks.
    ["attach_disks", Mutating -> Paths(Vec<String>)]
    AttachDisks {
        disks: Vec<DiskRef>,
        /// The run; `None` where they are not mirrored.
        run: Option<RunId>,
    },
    /// Reverses [`Call::AttachDisks`]. Mirrored disks are closed cleanly and can then be disowned.
    ["detach_disks", Mutating -> Done]
    DetachDisks {
        disks: Vec<DiskRef>,
        run: Option<RunId>,
        /// Detach them even if they are open.
        force: bool,
    },
    /// Fails unless a new disk is a sparse file that can share blocks with others.
    ["check_reflinks", ReadOnly -> Done, since: THIN_CLONES]
    CheckReflinks {
        /// The disk, which no instance has yet.
        disk: DiskRef,
    },
    /// Makes a new disk, or this node's replica of it, share the blocks of a capture (protocol, C19). It works for about
    /// half a second, and returns the MiB that are done. After a failure the disk's content is undefined.
    ["link_capture", Mutating -> Mib(u64), since: THIN_CLONES]
    LinkCapture {
        /// A capture that this node can read.
        capture: super::CaptureRef,
        /// One of its disks.
        from: DiskId,
        /// A disk of the same size, which no instance has yet.
        to: DiskRef,
        /// The result of the previous call, or 0.
        done_mib: u64,
    },
    /// Starts a copy, unless that was done. Returns its result, or after a second its progress.
    ["run_copy_task", Mutating -> Copy(super::CopyProgress)]
    RunCopyTask {
        /// The opcode that the copy is for.
        owner: super::TaskOwner,
        task: Box<super::CopyTask>,
    },
    /// Returns the status of this node's replicas.
    ["replicas", ReadOnly -> Replicas(Vec<ReplicaReport>)]
    Replicas {
        /// The disks to report; empty for all.
        disks: Vec<DiskId>,
    },
    /// Starts an online verification of the in-sync replicas of a disk that this node serves, unless one is already
    /// running. [`Call::Replicas`] reports its progress.
    ["verify_disk", Mutating -> Done]
    VerifyDisk {
        disk: DiskId,
        /// Copy what differs from this node's replica to the others.
        repair: bool,
    },
    /// As [`Call::VerifyDisk`]; what differs is copied from one replica to all others.
    ["repair_disk", Mutating -> Done]
    RepairDisk {
        disk: DiskId,
        /// The node whose replica is authoritative.
        from: NodeId,
    },
    /// As [`Call::VerifyDisk`]; what the kept digests show to be damaged is copied from an intact replica.
    ["self_repair_disk", Mutating -> Done]
    SelfRepairDisk {
        disk: DiskId,
        /// The nodes whose replicas may be overwritten.
        nodes: Vec<NodeId>,
    },
    /// Returns digests of this node's replica of an inactive disk.
    // Not read-only: it reads a whole disk, which a dry run must not do.
    ["digest_disk", Mutating -> Digests(Vec<String>)]
    DigestDisk(DiskRef),
    /// Moves a file disk to the path for its instance's new name.
    ["rename_disk", Mutating -> Done]
    RenameDisk {
        /// The disk, with the old instance name.
        disk: DiskRef,
        /// The new name.
        to: String,
    },
    /// Runs a script of the operating system.
    ["install_system", Mutating -> Done]
    RunOsScript {
        /// The script to run.
        #[serde(default)]
        script: OsScript,
        spec: Box<InstanceSpec>,
        /// The run in which its disks are attached meanwhile, if they are mirrored: as by [`Call::AttachDisks`], and
        /// not detached afterwards.
        run: Option<RunId>,
    },
    /// Starts an instance, or resumes or wakes the guest of that run. Returns when it runs.
    ["start", Mutating -> Done]
    Start {
        spec: Box<InstanceSpec>,
        /// The run that was committed for it.
        run: RunId,
        /// Leave it paused.
        paused: bool,
    },
    /// Prepares a paused VM, with its disks on standby, to take over if the instance's node dies. [`Call::Start`]
    /// resumes it once its run owns the instance.
    ["stand_by", Mutating -> Done]
    StandBy {
        spec: Box<InstanceSpec>,
        /// The run that [`model::Command::StandBy`] answered.
        run: RunId,
    },
    /// Stops an instance, by a clean guest shutdown if possible. Returns once the process has exited.
    ["stop", Mutating -> Stopped(Stopped)]
    Stop {
        /// Name of the hypervisor.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// Instance ID, used to find the resources created for it.
        id: InstanceId,
        run: RunId,
        /// Seconds to wait for a clean shutdown; 0 stops the guest immediately.
        timeout: u32,
        /// Its mirrored disks, from which the run is permanently disconnected.
        disks: Vec<DiskId>,
        /// Close the disks cleanly, so that they can be disowned. Not set for the paused destination of a migration or
        /// the source after a handover, which serve no disks.
        release: bool,
        /// Fail after the timeout, and leave the guest running.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        only_cleanly: bool,
    },
    /// Returns the state of a run.
    ["look_at_run", ReadOnly -> Run(Option<LiveRun>)]
    QueryRun {
        /// Name of the hypervisor.
        hypervisor: String,
        run: RunId,
    },
    /// Returns the virtual hardware of those runs of which this node has a record.
    ["query_hardware", ReadOnly -> Hardware(Vec<(RunId, super::Hardware)>)]
    QueryHardware {
        runs: Vec<RunId>,
    },
    /// Returns the load of this node's guests, as far as it has been sampled.
    ["guest_loads", ReadOnly -> Loads(std::collections::BTreeMap<RunId, GuestLoad>), since: GUEST_USAGE]
    GuestLoads,
    /// Returns the file systems that guest agents have last reported. It asks no guest.
    ["guest_file_systems", ReadOnly -> FileSystems(std::collections::BTreeMap<RunId, Vec<GuestFileSystem>>), since: GUEST_USAGE]
    GuestFileSystems {
        runs: Vec<RunId>,
    },
    /// Returns the bytes that disks take on this node. Omits those that it can't measure at once.
    ["disk_allocations", ReadOnly -> Allocations(std::collections::BTreeMap<DiskId, u64>), since: GUEST_USAGE]
    DiskAllocations {
        /// The instances whose disks are measured.
        instances: Vec<InstanceId>,
    },
    /// Lists this node's USB devices except hubs, each as `VENDOR:PRODUCT NAME`.
    ["usb_devices", ReadOnly -> Names(Vec<String>)]
    UsbDevices,
    /// Creates the destination VM of a migration (protocol, H2): paused, waiting for memory, with its disks on standby.
    ["receive", Mutating -> Done]
    Receive {
        spec: Box<InstanceSpec>,
        /// The run that the migration prepared.
        run: RunId,
        migration: Uuid,
        /// The source's versioned machine type, from [`LiveRun::machine`].
        machine: String,
    },
    /// Begins to send a run to its destination (H3), unless it is being sent or was.
    ["send", Mutating -> Sending(Sending)]
    Send {
        /// Name of the hypervisor.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        run: RunId,
        migration: Uuid,
        /// The destination.
        to: NodeId,
        /// The run there.
        to_run: RunId,
        /// Live or non-live.
        mode: MigrationMode,
    },
    /// Returns the transfer's progress, after waiting up to `wait_ms` for it to end.
    ["look_at_sending", ReadOnly -> Sending(Sending)]
    QueryTransfer {
        /// Name of the hypervisor.
        hypervisor: String,
        /// The run at the source.
        run: RunId,
        migration: Uuid,
        /// Milliseconds.
        wait_ms: u64,
    },
    /// Closes the run's disks for a migration (H4): all that was acknowledged is on all members and flushed.
    ["quiesce", Mutating -> Done]
    Quiesce {
        migration: Uuid,
        disks: Vec<DiskId>,
    },
    /// Redirects the guest's Ethernet frames to the destination, where they are queued until it runs (H4).
    ["take_frames", Mutating -> Done]
    RedirectFrames {
        /// The instance at the destination.
        id: InstanceId,
        /// Its run there.
        run: RunId,
    },
    /// After the handover is committed: serves the disks to the destination's run, resumes the guest there and
    /// announces it on the network (H6, H7).
    ["continue", Mutating -> Done]
    ResumeOnTarget {
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// The run at the destination.
        run: RunId,
        /// Its mirrored disks.
        disks: Vec<DiskId>,
        /// Leave the guest paused, as it was at the source.
        paused: bool,
    },
    /// After a cancellation is committed: reopens the disks for the source's run and resumes it. Succeeds even if the
    /// run has ended meanwhile.
    ["stay", Mutating -> Done]
    ResumeOnSource {
        /// Name of the hypervisor.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        run: RunId,
        /// The migration that was cancelled.
        migration: Uuid,
        /// Its mirrored disks.
        disks: Vec<DiskId>,
    },
    /// Restarts the guest in the same process.
    ["reset", Mutating -> Done]
    Reset {
        /// Name of the hypervisor.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        run: RunId,
    },
    /// Adds, removes or reconnects devices of a running guest to match its configuration.
    ["hotplug", Mutating -> Done]
    Hotplug {
        spec: Box<InstanceSpec>,
        run: RunId,
        /// The devices to update.
        devices: Vec<Device>,
    },
    /// Sets the balloon target of a running guest.
    ["balloon", Mutating -> Done]
    Balloon {
        /// Name of the hypervisor.
        hypervisor: String,
        run: RunId,
        memory_mib: u64,
    },
    /// Allows out-of-sync kernel DRBD replicas to be overwritten, discarding their data.
    ["give_up_history", Mutating -> Done]
    DiscardDiverged {
        /// Their disks.
        disks: Vec<DiskId>,
    },
    /// Takes down the master IP.
    ["address_down", Mutating -> Done]
    AddressDown {
        address: Ipv4Addr,
        /// Prefix length.
        netmask: u8,
        /// Interface.
        netdev: String,
    },
    /// Waits until the node has applied the Raft log up to an index.
    ["caught_up", ReadOnly -> Done]
    CaughtUp {
        /// Raft log index.
        index: u64,
    },
    /// Waits.
    // Not read-only: a dry run must not wait.
    ["delay", Mutating -> Done]
    Delay {
        /// Milliseconds.
        millis: u64,
    },
    /// Runs the named hook directories in order.
    ["run_hooks", Mutating -> Hooks(Vec<FailedHook>)]
    RunHooks {
        /// Directory names without the phase, such as `instance-start`.
        names: Vec<String>,
        phase: HookPhase,
        /// The hooks' environment.
        variables: Variables,
    },
    /// Runs one of the node's restricted commands.
    ["run_restricted", Mutating -> Output(Output)]
    RunRestricted {
        /// Its name.
        command: String,
    },
    /// Runs a line in a shell, as root.
    ["run_command", Mutating -> Output(Output)]
    RunCommand {
        /// The shell command line.
        command: String,
    },
    /// Reads a part of a file.
    ["read_file", ReadOnly -> File(FilePart)]
    ReadFile {
        /// Its absolute path.
        path: String,
        /// Where to begin, bytes.
        offset: u64,
    },
    /// Writes a part of a copy of a file; the copy replaces the file when it is complete.
    ["write_file", Mutating -> Done]
    WriteFile {
        /// Its absolute path.
        path: String,
        /// Distinguishes this copy from others.
        copy: Uuid,
        /// Where the part before ended, bytes.
        offset: u64,
        part: FilePart,
    },
    /// Completes an export whose disks are in its directory: writes its configuration and removes the disks of an older
    /// export.
    ["finish_export", Mutating -> Done]
    FinishExport {
        /// Name of the instance.
        name: String,
        /// Its configuration, JSON.
        config: String,
        keep: Vec<DiskId>,
    },
    /// Returns the configuration of an export: its `config.json`, or else Ganeti's `config.ini`.
    ["read_export", ReadOnly -> Export(Option<String>)]
    ReadExport {
        /// Name of the instance.
        name: String,
    },
    /// Removes an export.
    ["remove_export", Mutating -> Removed(bool)]
    RemoveExport {
        /// Name of the instance.
        name: String,
    },
    /// Lists the exported instances.
    ["exports", ReadOnly -> Names(Vec<String>)]
    Exports,
    /// Freezes the file systems of a QEMU guest through its agent. If they are frozen, only the deadline changes. After a
    /// failure the node thaws them.
    ["freeze", Mutating -> Done]
    Freeze {
        /// The guest's run.
        run: RunId,
        /// Seconds after which the node thaws them by itself.
        seconds: u32,
    },
    /// Thaws them. Returns whether the last freeze has lasted until a request of this kind.
    ["thaw", Mutating -> Thawed(bool)]
    Thaw {
        /// The guest's run.
        run: RunId,
    },
    /// Takes a snapshot that the state has announced, of disks that this node serves.
    ["cut_snapshot", Mutating -> Cut(super::CutResult)]
    CutSnapshot {
        snapshot: model::SnapshotId,
        /// The mirrored disks of its instance: all, or none if they are in Ceph.
        disks: Vec<DiskId>,
        /// The run that they are served to.
        run: RunId,
        /// Freeze the guest's file systems meanwhile, if its agent runs.
        freeze: bool,
    },
    /// Makes disks without snapshots readable as they are now, until [`Call::EndCapture`] or the end of the opcode.
    ["begin_capture", Mutating -> Freezing(super::Freezing)]
    BeginCapture {
        /// The capture.
        id: Uuid,
        /// The opcode that it is for.
        owner: super::TaskOwner,
        /// All disks of the instance.
        disks: Vec<DiskRef>,
        /// The instance's run.
        run: Option<RunId>,
        /// For a running QEMU, the directory for the data that its guest overwrites. Otherwise the disks are read in
        /// place.
        store_dir: Option<String>,
        /// Freeze the guest's file systems meanwhile, if its agent runs.
        freeze: bool,
    },
    /// Returns where captured disks can be read on this node. Fails if the capture has not stayed intact.
    ["open_capture", ReadOnly -> Sources(Vec<super::CaptureSource>)]
    OpenCapture {
        capture: super::CaptureRef,
        disks: Vec<DiskId>,
    },
    /// Reverses [`Call::BeginCapture`].
    ["end_capture", Mutating -> Done]
    EndCapture {
        /// The capture.
        id: Uuid,
    },
    /// Returns the bytes that each snapshot takes on this node.
    ["snapshot_usage", ReadOnly -> SnapshotUsage(std::collections::BTreeMap<model::SnapshotId, u64>)]
    SnapshotUsage,
    /// Like [`Call::SnapshotUsage`], for one instance.
    ["snapshot_usage_of", ReadOnly -> SnapshotUsage(std::collections::BTreeMap<model::SnapshotId, u64>), since: LARGE_DISKS]
    SnapshotUsageOf {
        instance: model::InstanceId,
    },
    /// Returns the MiB that snapshots may still take on this node before it gives one up.
    ["snapshot_space", ReadOnly -> Mib(u64)]
    SnapshotSpace,
    /// Returns the parts of a range in which this node's copy of a snapshot may have data.
    ["map_snapshot", ReadOnly -> Ranges(Vec<(u64, u64)>)]
    MapSnapshot {
        snapshot: model::SnapshotId,
        /// One of its disks.
        disk: DiskId,
        /// Offset and length, in bytes.
        range: (u64, u64),
        /// Only the parts that a rollback on this node would write.
        changed: bool,
    },
    /// Returns one SHA-256 of ranges of this node's copy of a snapshot.
    // Not read-only, for the reason of `DigestDisk`.
    ["digest_snapshot", Mutating -> Digest([u8; 32])]
    DigestSnapshot {
        snapshot: model::SnapshotId,
        /// One of its disks.
        disk: DiskId,
        /// Offsets and lengths, in bytes.
        ranges: Vec<(u64, u64)>,
    },
    /// Returns the MiB that a rollback has yet to write.
    ["query_rollback", ReadOnly -> Mib(u64)]
    QueryRollback {
        /// The disks, which this node serves.
        disks: Vec<DiskId>,
    },
    /// Like [`Call::RunImageTask`] with [`super::ImageTask::Open`], for a file on this node. It uses only temporary space.
    ["inspect_image", ReadOnly -> Image(super::ImageProgress)]
    InspectImage {
        /// The opcode that needs the image.
        owner: super::TaskOwner,
        /// The file.
        source: crate::op::ImageSource,
    },
    /// Starts work on an image, unless that was done. Returns its result, or after a second its progress.
    ["run_image_task", Mutating -> Image(super::ImageProgress)]
    RunImageTask {
        /// The opcode that the work is for.
        owner: super::TaskOwner,
        /// The work.
        task: Box<super::ImageTask>,
    },
    /// Returns the files of images that an opcode has opened here, for filling disks. Fails if one needs a conversion.
    ["pin_images", ReadOnly -> SourceFiles(Box<model::fill::SourceFiles>), since: FILLED_DISKS]
    PinImages {
        /// The opcode.
        owner: super::TaskOwner,
        /// The image of each disk.
        sources: Vec<Option<crate::op::ImageSource>>,
    },
    /// Opens the files from [`Self::PinImages`], and returns them as this node finds them now, without their server.
    ["check_source_files", ReadOnly -> SourceFiles(Box<model::fill::SourceFiles>), since: FILLED_DISKS]
    CheckSourceFiles {
        source: Box<model::fill::SourceFiles>,
    },
    /// Checks that the node has what [`super::ImageTask::Convert`] needs.
    ["check_converter", ReadOnly -> Done]
    CheckConverter {
        /// Whether the guest is Windows.
        is_windows: bool,
    },
    /// Lists the images of the library of which this node has a copy.
    ["images", ReadOnly -> Names(Vec<String>)]
    Images,
    /// Lists the backup targets whose removable disks this node should have, and lacks.
    ["absent_backup_disks", ReadOnly -> Names(Vec<String>)]
    AbsentBackupDisks,
    /// Lists the file systems on this node's drives that could be backup targets.
    ["unmounted_disks", ReadOnly -> UnmountedDisks(Vec<crate::backups::UnmountedDisk>)]
    UnmountedDisks,
    /// Opens a backup repository.
    ["open_repository", Mutating -> Repository(super::OpenedRepository)]
    OpenRepository {
        /// The repository, with encrypted secrets as in the state.
        repository: Box<model::backup::Repository>,
        /// Create it if its location is empty.
        create: bool,
    },
    /// Lists the backups in a repository, in the order in which they were made.
    ["list_backups", ReadOnly -> Backups(Vec<crate::backups::BackupEntry>)]
    ListBackups {
        repository: Box<model::backup::Repository>,
        /// If the repository has known damage, find the backups of this instance that it affects. That takes longer.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        damage_of: Option<InstanceId>,
        /// A random ID for this listing. With it, the node does not wait for a long one, but answers that it is [in
        /// progress](crate::Failure::is_in_progress), and the caller repeats the call.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        poll: Option<model::Uuid>,
        /// Fail if a backup can't be read, which an empty reply has no entry to say. From level 10.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        must_be_complete: bool,
    },
    /// Returns the last list of instances that each cluster has stored in a repository.
    ["read_instance_lists", ReadOnly -> InstanceLists(Vec<model::instance_list::InstanceList>), since: SITE_RECOVERY]
    ReadInstanceLists {
        repository: Box<model::backup::Repository>,
        /// Ignore the lists from after this second since 1970.
        until: Option<u64>,
    },
    /// Stores the cluster's list of instances in a repository, unless its last one there says the same.
    ["write_instance_list", Mutating -> Done, since: SITE_RECOVERY]
    WriteInstanceList {
        repository: Box<model::backup::Repository>,
        list: Box<model::instance_list::InstanceList>,
    },
    /// Returns the marks of promotions in a repository: the last one of each cluster for each instance.
    ["list_promotions", ReadOnly -> Promotions(Vec<model::standby::Promotion>)]
    ListPromotions {
        repository: Box<model::backup::Repository>,
    },
    /// Stores the marks of promotions in a repository. A repetition stores them again, which is harmless.
    ["mark_promotions", Mutating -> Done]
    MarkPromotions {
        repository: Box<model::backup::Repository>,
        promotions: Vec<model::standby::Promotion>,
    },
    /// Fails unless this node can read the record of a backup. That takes no longer for a large one.
    ["find_backup", ReadOnly -> Done, since: FILLED_DISKS]
    FindBackup {
        repository: Box<model::backup::Repository>,
        /// The backup's ID.
        backup: String,
    },
    /// Returns the configuration in a backup.
    ["read_backup_manifest", ReadOnly -> Manifest(model::Secret)]
    ReadBackupManifest {
        repository: Box<model::backup::Repository>,
        /// The backup's ID.
        backup: String,
    },
    /// Compares the backups in a repository with their receipts.
    ["audit_backups", ReadOnly -> Audit(super::Audit), since: BACKUP_ACCOUNTING]
    AuditBackups {
        repository: Box<model::backup::Repository>,
    },
    /// Measures the file system of a repository, if it has one that tells.
    ["measure_backup_target", ReadOnly -> TargetSpace(Option<model::backup::Space>), since: BACKUP_ACCOUNTING]
    MeasureBackupTarget {
        repository: Box<model::backup::Repository>,
    },
    /// Writes the receipts that backups lack, and then the mark of [`Audit::is_begun`](super::Audit::is_begun).
    /// A call that times out leaves less for the next.
    ["adopt_backups", Mutating -> Done, since: BACKUP_ACCOUNTING]
    AdoptBackups {
        repository: Box<model::backup::Repository>,
        /// Whether an owner has accepted the loss of the roster. Otherwise that fails the call.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accepts_loss: bool,
    },
    /// Writes or cancels this cluster's [stand-in](super::Audit::STAND_IN_PREFIX).
    ["set_stand_in", Mutating -> Done, since: BACKUP_ACCOUNTING]
    SetStandIn {
        repository: Box<model::backup::Repository>,
        /// Whether this cluster's count misses backups there.
        is_needed: bool,
    },
    /// Removes backups, but not their data. Returns their IDs.
    ["forget_backups", Mutating -> Names(Vec<String>)]
    ForgetBackups {
        repository: Box<model::backup::Repository>,
        /// The backups.
        expiry: super::Expiry,
    },
    /// Starts an opcode's work on a repository, unless that was done. Returns its result, or after a second its progress.
    ["run_backup_task", Mutating -> Backup(super::BackupProgress)]
    RunBackupTask {
        /// The opcode that the work is for. It has one task on a node.
        owner: super::TaskOwner,
        repository: Box<model::backup::Repository>,
        /// The work.
        task: super::BackupTask,
    },
    /// Shows the disks of a backup as read-only files, unless that was done, and returns their paths. They stay until
    /// they are unmounted or the daemon ends.
    ["mount_backup", Mutating -> Paths(Vec<String>)]
    MountBackup {
        repository: Box<model::backup::Repository>,
        /// The backup's ID.
        backup: String,
    },
    /// Removes the files of mounted backups, even if they are open. Returns the backups' IDs.
    ["unmount_backups", Mutating -> Names(Vec<String>)]
    UnmountBackups {
        /// The beginning of their IDs; empty for all.
        prefix: String,
    },
    /// Plugs disks of a backup read-only into a QEMU guest, in place of any other backup's.
    ["attach_backup", Mutating -> Done]
    AttachBackup {
        repository: Box<model::backup::Repository>,
        /// The backup's ID.
        backup: String,
        /// The disks' names in the backup. The guest sees the serial numbers `backup0`, `backup1` and so on.
        disks: Vec<String>,
        /// The guest's run.
        run: RunId,
    },
    /// Unplugs the disks of a backup from a guest. Returns whether it had any.
    ["detach_backup", Mutating -> Removed(bool)]
    DetachBackup {
        /// The guest's run.
        run: RunId,
    },
    /// Returns the signs that a guest has booted.
    ["query_boot", ReadOnly -> Boot(super::BootSigns)]
    QueryBoot {
        hypervisor: String,
        run: RunId,
    },
    /// Saves a picture of a guest's screen for a boot test. Returns whether it has one.
    ["save_picture", Mutating -> Saved(bool), since: BOOT_TESTS]
    SavePicture {
        /// The instance that is tested.
        instance: InstanceId,
        /// The job of the test.
        job: model::JobId,
        /// The guest's run.
        run: RunId,
    },
    /// Returns the picture of a boot test, as PNG in Base64.
    ["read_picture", ReadOnly -> Picture(String), since: BOOT_TESTS]
    ReadPicture {
        /// The instance that was tested.
        instance: InstanceId,
        /// The job of the test.
        job: model::JobId,
    },
    /// Writes the boot sector of a drill's canary to its disk.
    ["install_canary", Mutating -> Done]
    InstallCanary(CanaryRun),
    /// Waits until this node serves the canary's disk to the run.
    ["await_promotion", ReadOnly -> Done]
    AwaitPromotion(CanaryRun),
    /// Returns the canary's last report on this node, also after its process has exited.
    ["read_canary", ReadOnly -> Canary(Option<CanaryReport>)]
    ReadCanary(CanaryRun),
    /// Runs a fence agent against the node that it controls.
    ["fence", Mutating -> Powered(bool)]
    Fence {
        /// The fence agent and its options.
        fence: model::Fence,
        /// The action to perform.
        action: FenceAction,
    },
    /// Runs a node's out-of-band management program. Returns its standard output only.
    ["out_of_band", Mutating -> Output(Output)]
    OutOfBand {
        /// Its path.
        program: String,
        /// The command, such as `power-on`.
        command: String,
        /// Name of the target node.
        node: String,
        /// Seconds after which the program is killed.
        timeout: u16,
    },
    /// Lists the physical volumes of a volume group.
    ["physical_volumes", ReadOnly -> Units(Vec<StorageUnit>)]
    PhysicalVolumes {
        /// Its name.
        group: String,
    },
    /// Allows or forbids allocation on a physical volume.
    ["set_allocatable", Mutating -> Done]
    SetAllocatable {
        /// Its path.
        device: String,
        /// Whether allocation is allowed.
        allocatable: bool,
    },
    /// Removes missing physical volumes that hold no logical volume from a volume group.
    ["repair_group", Mutating -> Done]
    RepairGroup {
        /// Its name.
        group: String,
    },
    /// Checks that the node can provide a network feature. Returns the MTU that a private network can have there.
    ["check_network", ReadOnly -> Mtu(u16)]
    CheckNetwork {
        feature: super::NetworkFeature,
    },
    /// Asks by ARP which machines have these addresses. Without the bridge, none has.
    ["probe_addresses", ReadOnly -> Holders(super::AddressHolders), since: NETWORK_PROBES]
    ProbeAddresses {
        bridge: String,
        /// The VLAN, unless it is the bridge's own.
        vlan: Option<u16>,
        addresses: Vec<Ipv4Addr>,
    },
    /// Returns once the firewall's rules in the node's state are in force for its guests.
    ["apply_firewall", Mutating -> Done]
    ApplyFirewall,
    /// Returns the packets that the firewall's rules have matched on the node.
    ["firewall_counts", ReadOnly -> FirewallCounts(model::firewall::Counts), since: FIREWALL_EXCEPTIONS]
    FirewallCounts,
    /// Returns whether the node's hypervisor can take part in a session of fault tolerance.
    ["check_ft", ReadOnly -> FtSupport(super::FtSupport)]
    CheckFt {
        hypervisor: String,
    },
    /// Generates a new node key and a certificate signing request.
    ["request_certificate", Mutating -> Request(String)]
    RequestCertificate,
    /// Installs the certificate issued for the last request, for all new connections.
    ["take_certificate", Mutating -> Done]
    InstallCertificate {
        /// PEM.
        certificate: String,
    },
    /// Accepts node certificates of this CA from now on.
    ["trust", Mutating -> Done]
    Trust {
        /// Its certificate, PEM.
        authority: String,
        /// Stop trusting all other CAs. This CA must then have signed the node's own certificate.
        only: bool,
    },
    /// Installs a certificate for the remote API.
    ["take_api_certificate", Mutating -> Done]
    InstallApiCertificate {
        /// A complete PEM file, with certificates and key; `None`: the node's own certificate.
        file: Option<FilePart>,
    },
    /// Answers the HTTP-01 challenges of an order on port 80, for a limited time.
    ["answer_challenges", Mutating -> Done, since: ACME]
    AnswerChallenges {
        /// The key authorisation of each token. Without any, the port is closed.
        answers: std::collections::BTreeMap<String, String>,
    },
    /// Prepares the node to be declared dead automatically (protocol, 7.3): all replicas persist strict mode, and the
    /// guard takes a lease and stops guests when it expires. Arming may then be committed.
    ["arm", Mutating -> Done]
    Arm,
    /// After disarming is committed: the guard no longer stops guests when the lease expires.
    ["disarm", Mutating -> Done]
    Disarm,
    /// Instructs a removed node to forget the cluster. It replies first.
    ["leave", Mutating -> Done]
    Leave,
}
