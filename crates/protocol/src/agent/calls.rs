//! The table of node RPCs. Each entry is a request struct here, and the variant of [`Call`] of the same name.

use std::net::Ipv4Addr;

use model::{DiskId, InstanceId, NodeId, RunId, Uuid};

use super::table::node_rpcs;
use super::{
    Device, DiskRef, FailedHook, FenceAction, FilePart, HookPhase, InstanceSpec, LiveRun, Output, Problem, Reply,
    Sending, Stopped, StorageUnit, StoredReplica, Survey, SystemInfo, SystemScript, Variables, VerifyRequest,
};
use crate::disks::ReplicaReport;
use crate::op::MigrationMode;

node_rpcs! {
    /// Nothing: does the node answer? Reply: [`Reply::Done`].
    ["ping", FIRST, ReadOnly -> Done]
    Ping,
    /// Does this node reach another one's daemon? Reply: [`Reply::Done`], or a failure.
    ["probe", THIRD, ReadOnly -> Done]
    Probe {
        /// The other one.
        node: NodeId,
    },
    /// Follows the symbolic links in absolute paths, as far as they exist. Reply: [`Reply::Paths`], in the same order; empty
    /// for one that leads nowhere.
    ["resolve_paths", FOURTH, ReadOnly -> Paths(Vec<String>)]
    ResolvePaths {
        /// The paths.
        paths: Vec<String>,
    },
    /// What the node has and runs. Reply: [`Reply::Facts`].
    ["facts", FIRST, ReadOnly -> Facts(Box<super::Facts>)]
    Facts {
        /// Folder for disks, whose space is asked for.
        file_storage_dir: String,
        /// `/dev/<volume group>`, whose space is asked for; empty: there is none.
        #[serde(default)]
        volumes: String,
        /// An answer within half a second is worth more than the newest figures.
        #[serde(default)]
        soon: bool,
        /// What to look for besides. Sent at every level: an older node ignores it, and answers without [`Facts::inventory`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        survey: Option<Survey>,
    },
    /// Looks for what is wrong. Reply: [`Reply::Problems`].
    ["verify", FIRST, ReadOnly -> Problems(Vec<Problem>)]
    Verify(Box<VerifyRequest>),
    /// Which operating systems the node has. Reply: [`Reply::Systems`].
    ["systems", FIRST, ReadOnly -> Systems(Vec<SystemInfo>)]
    Systems,
    /// Could the node create an instance so? Reply: [`Reply::Done`].
    ["check_instance", FIRST, ReadOnly -> Done]
    CheckInstance {
        /// It.
        spec: Box<InstanceSpec>,
        /// Will the operating system's scripts be run?
        install: bool,
        /// May it be a variant that the operating system does not list?
        #[serde(default)]
        force_variant: bool,
    },
    /// Makes a disk; of a mirrored one, the replica that the disk's record gives to this node, which is in sync from birth
    /// if it is a member there. Reply: [`Reply::Done`].
    ["create_disk", FIRST, Mutating -> Done]
    CreateDisk(DiskRef),
    /// Takes a disk away; of a mirrored one, this node's replica. Reply: [`Reply::Done`].
    ["remove_disk", FIRST, Mutating -> Done]
    RemoveDisk(DiskRef),
    /// The replicas that take space on this node, known to the cluster or not. Reply: [`Reply::StoredReplicas`].
    ["stored_replicas", THIRD, ReadOnly -> StoredReplicas(Vec<StoredReplica>)]
    StoredReplicas {
        /// `/dev/<volume group>`; empty: there is none.
        volumes: String,
    },
    /// Deletes one of them that belongs to no instance. Reply: [`Reply::Done`].
    ["remove_orphan", THIRD, Mutating -> Done]
    RemoveOrphan(StoredReplica),
    /// How large a volume is that is to become a disk. Reply: [`Reply::Mib`].
    ["measure_volume", FIRST, ReadOnly -> Mib(u64)]
    MeasureVolume {
        /// `/dev/<volume group>`.
        volumes: String,
        /// Its name.
        name: String,
    },
    /// Makes a disk larger; of a mirrored one, this node's replica. Reply: [`Reply::Done`].
    ["grow_disk", FIRST, Mutating -> Done]
    GrowDisk {
        /// It, with the size that it has.
        disk: DiskRef,
        /// The size that it shall have.
        size_mib: u64,
    },
    /// Creates or extends the logical volume of this node's replica, and zeroes what is new for about half a second. It is
    /// repeated until nothing is left; [`Call::CreateDisk`] and [`Call::GrowDisk`] would do the rest without progress.
    /// Reply: [`Reply::Mib`], what is left.
    ["zero_volume", THIRD, Mutating -> Mib(u64)]
    ZeroVolume {
        /// The disk, with the size that it has.
        disk: DiskRef,
        /// The size that it shall have.
        size_mib: u64,
    },
    /// Shows a running guest the new size of a disk that has grown on all its nodes. Reply: [`Reply::Done`].
    ["show_size", FIRST, Mutating -> Done]
    ShowSize {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Its run.
        run: RunId,
        /// The disk, with its new size.
        disk: DiskRef,
    },
    /// Shows disks as files on this node, for a host attachment: of mirrored ones in the run that was committed for it.
    /// Reply: [`Reply::Paths`], in the order of the disks.
    ["attach_disks", FIRST, Mutating -> Paths(Vec<String>)]
    AttachDisks {
        /// They.
        disks: Vec<DiskRef>,
        /// The run; `None` where they are not mirrored.
        run: Option<RunId>,
    },
    /// Ends what [`Call::AttachDisks`] began; mirrored disks are brought to their orderly end, and can be disowned.
    /// Reply: [`Reply::Done`].
    ["detach_disks", FIRST, Mutating -> Done]
    DetachDisks {
        /// They.
        disks: Vec<DiskRef>,
        /// The run.
        run: Option<RunId>,
        /// Even if somebody has them open.
        force: bool,
    },
    /// Copies the content of one disk of this node into another one, of the same size, that reads zeroes: both are
    /// attached already, if they are mirrored. Reply: [`Reply::Done`].
    ["copy_disk", FIRST, Mutating -> Done]
    CopyDisk {
        /// Where from.
        from: Box<DiskRef>,
        /// Where to.
        to: Box<DiskRef>,
        /// The run in which the mirrored one of them is attached.
        run: RunId,
    },
    /// How this node's replicas are. Reply: [`Reply::Replicas`].
    ["replicas", FIRST, ReadOnly -> Replicas(Vec<ReplicaReport>)]
    Replicas {
        /// Of which disks; none: all.
        disks: Vec<DiskId>,
    },
    /// Begins to compare all replicas in sync of a disk that this node serves, while its guest goes on; one that is under way
    /// goes on instead. [`Call::Replicas`] tells how far it is. Reply: [`Reply::Done`].
    ["verify_disk", FIRST, Mutating -> Done]
    VerifyDisk {
        /// It.
        disk: DiskId,
        /// Copy what differs from this node's replica to the others.
        repair: bool,
    },
    /// As [`Call::VerifyDisk`]; what differs is copied from one replica to all others. Reply: [`Reply::Done`].
    ["repair_disk", THIRD, Mutating -> Done]
    RepairDisk {
        /// The disk.
        disk: DiskId,
        /// The node whose replica is right.
        from: NodeId,
    },
    /// Digests of this node's replica of a disk that nobody serves. Reply: [`Reply::Digests`].
    // Not read-only: it reads a whole disk, which a dry run must not do.
    ["digest_disk", FIRST, Mutating -> Digests(Vec<String>)]
    DigestDisk(DiskRef),
    /// Has a disk that is a file belong to an instance of another name from now on. Reply: [`Reply::Done`].
    ["rename_disk", FIRST, Mutating -> Done]
    RenameDisk {
        /// It, with the old name.
        disk: DiskRef,
        /// The new name.
        to: String,
    },
    /// Runs a script of the operating system. Reply: [`Reply::Done`].
    ["install_system", FIRST, Mutating -> Done]
    InstallSystem {
        /// Which.
        #[serde(default)]
        script: SystemScript,
        /// The instance.
        spec: Box<InstanceSpec>,
        /// The run in which its disks are attached meanwhile, if they are mirrored: as by [`Call::AttachDisks`], and not
        /// detached afterwards.
        run: Option<RunId>,
    },
    /// Starts an instance. Reply: [`Reply::Done`], when it runs.
    ["start", FIRST, Mutating -> Done]
    Start {
        /// It.
        spec: Box<InstanceSpec>,
        /// The run that was committed for it.
        run: RunId,
        /// Leave it paused.
        paused: bool,
    },
    /// Makes what would be started if the instance's node died: paused, its disks on standby. [`Call::Start`] lets it go on when
    /// its run was given the instance. Reply: [`Reply::Done`].
    ["stand_by", FIRST, Mutating -> Done]
    StandBy {
        /// The instance.
        spec: Box<InstanceSpec>,
        /// The run that [`model::Command::StandBy`] answered.
        run: RunId,
    },
    /// Stops an instance, by its own means if it can. Reply: [`Reply::Stopped`], when the process is gone.
    ["stop", FIRST, Mutating -> Stopped(Stopped)]
    Stop {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// Identity, to find what was made for it.
        id: InstanceId,
        /// Its run.
        run: RunId,
        /// Seconds that the guest has; 0: it is ended at once.
        timeout: u32,
        /// Its mirrored disks, which it is disconnected from for good.
        disks: Vec<DiskId>,
        /// Bring the disks to their orderly end, so that they can be disowned. Not for the paused destination of a
        /// migration, and not for the source after a handover: they serve nothing.
        release: bool,
    },
    /// How a run is. Reply: [`Reply::Run`].
    ["look_at_run", FIRST, ReadOnly -> Run(Option<LiveRun>)]
    LookAtRun {
        /// Hypervisor that has it.
        hypervisor: String,
        /// It.
        run: RunId,
    },
    /// Makes the destination of a migration (protocol, H2): paused, waiting for memory; its disks are on standby.
    /// Reply: [`Reply::Done`].
    ["receive", FIRST, Mutating -> Done]
    Receive {
        /// The instance.
        spec: Box<InstanceSpec>,
        /// The run that the migration prepared.
        run: RunId,
        /// The migration.
        migration: Uuid,
        /// The source's versioned machine type, from [`LiveRun::machine`].
        machine: String,
    },
    /// Begins to send a run to its destination (H3), unless it is being sent or was. Reply: [`Reply::Sending`].
    ["send", FIRST, Mutating -> Sending(Sending)]
    Send {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// Its run.
        run: RunId,
        /// The migration.
        migration: Uuid,
        /// The destination.
        to: NodeId,
        /// The run there.
        to_run: RunId,
        /// How.
        mode: MigrationMode,
    },
    /// How far the sending is; waits up to `wait_ms` for its end. Reply: [`Reply::Sending`].
    ["look_at_sending", FIRST, ReadOnly -> Sending(Sending)]
    LookAtSending {
        /// Hypervisor that has it.
        hypervisor: String,
        /// The run at the source.
        run: RunId,
        /// The migration.
        migration: Uuid,
        /// Milliseconds.
        wait_ms: u64,
    },
    /// Closes the run's disks for a migration (H4): all that was acknowledged is on all members and flushed. Reply:
    /// [`Reply::Done`].
    ["quiesce", FIRST, Mutating -> Done]
    Quiesce {
        /// The migration.
        migration: Uuid,
        /// The disks.
        disks: Vec<DiskId>,
    },
    /// Lets frames for the guest come to the destination from now on, where they wait until it runs (H4). Reply:
    /// [`Reply::Done`].
    ["take_frames", FIRST, Mutating -> Done]
    TakeFrames {
        /// The instance at the destination.
        id: InstanceId,
        /// Its run there.
        run: RunId,
    },
    /// After the handover was committed: serves the disks to the destination's run, lets the guest go on there and
    /// announces it (H6, H7). Reply: [`Reply::Done`].
    ["continue", FIRST, Mutating -> Done]
    Continue {
        /// Hypervisor.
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
    /// After the cancellation was committed: the source's run has its disks again and goes on. Reply: [`Reply::Done`], also
    /// if it has ended meanwhile.
    ["stay", FIRST, Mutating -> Done]
    Stay {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// Its run.
        run: RunId,
        /// The migration that was cancelled.
        migration: Uuid,
        /// Its mirrored disks.
        disks: Vec<DiskId>,
    },
    /// Restarts the guest in the same process. Reply: [`Reply::Done`].
    ["reset", FIRST, Mutating -> Done]
    Reset {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Name, for messages.
        instance: String,
        /// Its run.
        run: RunId,
    },
    /// Makes some devices of a running guest as they are configured: there, gone, or connected elsewhere. Reply:
    /// [`Reply::Done`].
    ["hotplug", FIRST, Mutating -> Done]
    Hotplug {
        /// The instance.
        spec: Box<InstanceSpec>,
        /// Its run.
        run: RunId,
        /// They.
        devices: Vec<Device>,
    },
    /// Asks a running guest to have so much memory. Reply: [`Reply::Done`].
    ["balloon", FIRST, Mutating -> Done]
    Balloon {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Its run.
        run: RunId,
        /// MiB.
        memory_mib: u64,
    },
    /// Lets replicas of the kernel's DRBD that are not in sync be overwritten, whatever they hold. Reply: [`Reply::Done`].
    ["give_up_history", FIRST, Mutating -> Done]
    GiveUpHistory {
        /// Their disks.
        disks: Vec<DiskId>,
    },
    /// Drops the cluster's address. Reply: [`Reply::Done`].
    ["address_down", FIRST, Mutating -> Done]
    AddressDown {
        /// Address.
        address: Ipv4Addr,
        /// Prefix length.
        netmask: u8,
        /// Interface.
        netdev: String,
    },
    /// Has the node applied the log up to there? Waits for it. Reply: [`Reply::Done`].
    ["caught_up", FIRST, ReadOnly -> Done]
    CaughtUp {
        /// Index in the log.
        index: u64,
    },
    /// Waits. Reply: [`Reply::Done`].
    // Not read-only: a dry run must not wait.
    ["delay", FIRST, Mutating -> Done]
    Delay {
        /// Milliseconds.
        millis: u64,
    },
    /// Runs the hooks of these names, those of one after those of the other. Reply: [`Reply::Hooks`].
    ["run_hooks", FIRST, Mutating -> Hooks(Vec<FailedHook>)]
    RunHooks {
        /// Names of their folders, without the phase: `instance-start`.
        names: Vec<String>,
        /// The phase.
        phase: HookPhase,
        /// What they are told.
        variables: Variables,
    },
    /// Runs a program that the node has for that. Reply: [`Reply::Output`].
    ["run_restricted", FIRST, Mutating -> Output(Output)]
    RunRestricted {
        /// Its name.
        command: String,
    },
    /// Runs a line in a shell, as root. Reply: [`Reply::Output`].
    ["run_command", FIRST, Mutating -> Output(Output)]
    RunCommand {
        /// It.
        command: String,
    },
    /// Reads a part of a file. Reply: [`Reply::File`].
    ["read_file", FIRST, ReadOnly -> File(FilePart)]
    ReadFile {
        /// Its absolute path.
        path: String,
        /// Where to begin, bytes.
        offset: u64,
    },
    /// Writes a part of a copy of a file; the copy takes the place of what is there when it is complete. Reply:
    /// [`Reply::Done`].
    ["write_file", FIRST, Mutating -> Done]
    WriteFile {
        /// Its absolute path.
        path: String,
        /// Distinguishes this copy from others.
        copy: Uuid,
        /// Where the part before ended, bytes.
        offset: u64,
        /// The part.
        part: FilePart,
    },
    /// Makes an export of disks that are in its folder: writes its configuration, and removes disks of an older one. Reply:
    /// [`Reply::Done`].
    ["finish_export", FIRST, Mutating -> Done]
    FinishExport {
        /// Name of the instance.
        name: String,
        /// Its configuration, JSON.
        config: String,
        /// Its disks.
        keep: Vec<DiskId>,
    },
    /// The configuration of an export. Reply: [`Reply::Export`].
    ["read_export", FIRST, ReadOnly -> Export(Option<String>)]
    ReadExport {
        /// Name of the instance.
        name: String,
    },
    /// Removes an export. Reply: [`Reply::Removed`].
    ["remove_export", FIRST, Mutating -> Removed(bool)]
    RemoveExport {
        /// Name of the instance.
        name: String,
    },
    /// Names of the instances of which there are exports. Reply: [`Reply::Names`].
    ["exports", FIRST, ReadOnly -> Names(Vec<String>)]
    Exports,
    /// Asks a fence agent to do something with the machine that it is for. Reply: [`Reply::Powered`].
    ["fence", FIRST, Mutating -> Powered(bool)]
    Fence {
        /// How.
        fence: model::Fence,
        /// What.
        action: FenceAction,
    },
    /// Runs the program that switches a node from outside. Reply: [`Reply::Output`], with its standard output alone.
    ["out_of_band", FIRST, Mutating -> Output(Output)]
    OutOfBand {
        /// Its path.
        program: String,
        /// What it is to do, `power-on`.
        command: String,
        /// Name of that node.
        node: String,
        /// Seconds after which it is ended.
        timeout: u16,
    },
    /// The devices of a volume group. Reply: [`Reply::Units`].
    ["physical_volumes", FIRST, ReadOnly -> Units(Vec<StorageUnit>)]
    PhysicalVolumes {
        /// Its name.
        group: String,
    },
    /// Opens or closes one of them for new volumes. Reply: [`Reply::Done`].
    ["set_allocatable", FIRST, Mutating -> Done]
    SetAllocatable {
        /// Its path.
        device: String,
        /// Which of the two.
        allocatable: bool,
    },
    /// Takes those out of it that are lost and hold no volume. Reply: [`Reply::Done`].
    ["repair_group", FIRST, Mutating -> Done]
    RepairGroup {
        /// Its name.
        group: String,
    },
    /// Makes a new key for the node, and a request for a certificate. Reply: [`Reply::Request`].
    ["request_certificate", FIRST, Mutating -> Request(String)]
    RequestCertificate,
    /// Takes the certificate that came of the last request, for all connections from now on. Reply: [`Reply::Done`].
    ["take_certificate", FIRST, Mutating -> Done]
    TakeCertificate {
        /// PEM.
        certificate: String,
    },
    /// Accepts node certificates of this CA from now on. Reply: [`Reply::Done`].
    ["trust", FOURTH, Mutating -> Done]
    Trust {
        /// Its certificate, PEM.
        authority: String,
        /// And of no other CA. It must have signed the node's own certificate then.
        only: bool,
    },
    /// Presents another certificate to users of the remote API. Reply: [`Reply::Done`].
    ["take_api_certificate", FIRST, Mutating -> Done]
    TakeApiCertificate {
        /// A whole file in PEM, with certificates and key; `None`: the node's own certificate.
        file: Option<FilePart>,
    },
    /// Gets ready to be declared dead without an operator (protocol, 7.3): all replicas store that their disks are strict, the
    /// guard holds a lease and stops guests when it runs out. Reply: [`Reply::Done`]; then it may be committed.
    ["arm", FIRST, Mutating -> Done]
    Arm,
    /// After its disarming was committed: guests are not stopped for a lease any more. Reply: [`Reply::Done`].
    ["disarm", FIRST, Mutating -> Done]
    Disarm,
    /// The node is no longer a member: it forgets the cluster. Reply: [`Reply::Done`], before it does.
    ["leave", FIRST, Mutating -> Done]
    Leave,
}
