//! What the master asks of a node. Every call can be repeated: a second one finds the work done.

mod arguments;
mod level;
mod reply;
mod spec;

use std::net::Ipv4Addr;

use model::{DiskId, DiskTemplate, Fence, InstanceId, NodeId, RunId, State, Uuid};
use serde::{Deserialize, Serialize};

pub use self::arguments::*;
pub use self::reply::*;
pub use self::spec::{Device, DiskRef, Hardware, InstanceSpec, NicRef, PluggedDisk, Slot, Survey, unmet};
use crate::op::MigrationMode;

/// A request to a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Call {
    /// Nothing: does the node answer? Reply: [`Reply::Done`].
    Ping,
    /// Does this node reach another one's daemon? Reply: [`Reply::Done`], or a failure.
    Probe {
        /// The other one.
        node: NodeId,
    },
    /// Follows the symbolic links in absolute paths, as far as they exist. Reply: [`Reply::Paths`], in the same order; empty
    /// for one that leads nowhere.
    ResolvePaths {
        /// The paths.
        paths: Vec<String>,
    },
    /// What the node has and runs. Reply: [`Reply::Facts`].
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
    Verify(Box<VerifyRequest>),
    /// Which operating systems the node has. Reply: [`Reply::Systems`].
    Systems,
    /// Could the node create an instance so? Reply: [`Reply::Done`].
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
    CreateDisk(DiskRef),
    /// Takes a disk away; of a mirrored one, this node's replica. Reply: [`Reply::Done`].
    RemoveDisk(DiskRef),
    /// The replicas that take space on this node, known to the cluster or not. Reply: [`Reply::StoredReplicas`].
    StoredReplicas {
        /// `/dev/<volume group>`; empty: there is none.
        volumes: String,
    },
    /// Deletes one of them that belongs to no instance. Reply: [`Reply::Done`].
    RemoveOrphan(StoredReplica),
    /// How large a volume is that is to become a disk. Reply: [`Reply::Mib`].
    MeasureVolume {
        /// `/dev/<volume group>`.
        volumes: String,
        /// Its name.
        name: String,
    },
    /// Makes a disk larger; of a mirrored one, this node's replica. Reply: [`Reply::Done`].
    GrowDisk {
        /// It, with the size that it has.
        disk: DiskRef,
        /// The size that it shall have.
        size_mib: u64,
    },
    /// Creates or extends the logical volume of this node's replica, and zeroes what is new for about half a second. It is
    /// repeated until nothing is left; [`Call::CreateDisk`] and [`Call::GrowDisk`] would do the rest without progress.
    /// Reply: [`Reply::Mib`], what is left.
    ZeroVolume {
        /// The disk, with the size that it has.
        disk: DiskRef,
        /// The size that it shall have.
        size_mib: u64,
    },
    /// Shows a running guest the new size of a disk that has grown on all its nodes. Reply: [`Reply::Done`].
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
    AttachDisks {
        /// They.
        disks: Vec<DiskRef>,
        /// The run; `None` where they are not mirrored.
        run: Option<RunId>,
    },
    /// Ends what [`Call::AttachDisks`] began; mirrored disks are brought to their orderly end, and can be disowned.
    /// Reply: [`Reply::Done`].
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
    CopyDisk {
        /// Where from.
        from: Box<DiskRef>,
        /// Where to.
        to: Box<DiskRef>,
        /// The run in which the mirrored one of them is attached.
        run: RunId,
    },
    /// How this node's replicas are. Reply: [`Reply::Replicas`].
    Replicas {
        /// Of which disks; none: all.
        disks: Vec<DiskId>,
    },
    /// Begins to compare all replicas in sync of a disk that this node serves, while its guest goes on; one that is under way
    /// goes on instead. [`Call::Replicas`] tells how far it is. Reply: [`Reply::Done`].
    VerifyDisk {
        /// It.
        disk: DiskId,
        /// Copy what differs from this node's replica to the others.
        repair: bool,
    },
    /// As [`Call::VerifyDisk`]; what differs is copied from one replica to all others. Reply: [`Reply::Done`].
    RepairDisk {
        /// The disk.
        disk: DiskId,
        /// The node whose replica is right.
        from: NodeId,
    },
    /// Digests of this node's replica of a disk that nobody serves. Reply: [`Reply::Digests`].
    DigestDisk(DiskRef),
    /// Has a disk that is a file belong to an instance of another name from now on. Reply: [`Reply::Done`].
    RenameDisk {
        /// It, with the old name.
        disk: DiskRef,
        /// The new name.
        to: String,
    },
    /// Runs a script of the operating system. Reply: [`Reply::Done`].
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
    StandBy {
        /// The instance.
        spec: Box<InstanceSpec>,
        /// The run that [`model::Command::StandBy`] answered.
        run: RunId,
    },
    /// Stops an instance, by its own means if it can. Reply: [`Reply::Stopped`], when the process is gone.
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
    LookAtRun {
        /// Hypervisor that has it.
        hypervisor: String,
        /// It.
        run: RunId,
    },
    /// Makes the destination of a migration (protocol, H2): paused, waiting for memory; its disks are on standby.
    /// Reply: [`Reply::Done`].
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
    Quiesce {
        /// The migration.
        migration: Uuid,
        /// The disks.
        disks: Vec<DiskId>,
    },
    /// Lets frames for the guest come to the destination from now on, where they wait until it runs (H4). Reply:
    /// [`Reply::Done`].
    TakeFrames {
        /// The instance at the destination.
        id: InstanceId,
        /// Its run there.
        run: RunId,
    },
    /// After the handover was committed: serves the disks to the destination's run, lets the guest go on there and
    /// announces it (H6, H7). Reply: [`Reply::Done`].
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
    Hotplug {
        /// The instance.
        spec: Box<InstanceSpec>,
        /// Its run.
        run: RunId,
        /// They.
        devices: Vec<Device>,
    },
    /// Asks a running guest to have so much memory. Reply: [`Reply::Done`].
    Balloon {
        /// Hypervisor that has it.
        hypervisor: String,
        /// Its run.
        run: RunId,
        /// MiB.
        memory_mib: u64,
    },
    /// Lets replicas of the kernel's DRBD that are not in sync be overwritten, whatever they hold. Reply: [`Reply::Done`].
    GiveUpHistory {
        /// Their disks.
        disks: Vec<DiskId>,
    },
    /// Drops the cluster's address. Reply: [`Reply::Done`].
    AddressDown {
        /// Address.
        address: Ipv4Addr,
        /// Prefix length.
        netmask: u8,
        /// Interface.
        netdev: String,
    },
    /// Has the node applied the log up to there? Waits for it. Reply: [`Reply::Done`].
    CaughtUp {
        /// Index in the log.
        index: u64,
    },
    /// Waits. Reply: [`Reply::Done`].
    Delay {
        /// Milliseconds.
        millis: u64,
    },
    /// Runs the hooks of these names, those of one after those of the other. Reply: [`Reply::Hooks`].
    RunHooks {
        /// Names of their folders, without the phase: `instance-start`.
        names: Vec<String>,
        /// The phase.
        phase: HookPhase,
        /// What they are told.
        variables: Variables,
    },
    /// Runs a program that the node has for that. Reply: [`Reply::Output`].
    RunRestricted {
        /// Its name.
        command: String,
    },
    /// Runs a line in a shell, as root. Reply: [`Reply::Output`].
    RunCommand {
        /// It.
        command: String,
    },
    /// Reads a part of a file. Reply: [`Reply::File`].
    ReadFile {
        /// Its absolute path.
        path: String,
        /// Where to begin, bytes.
        offset: u64,
    },
    /// Writes a part of a copy of a file; the copy takes the place of what is there when it is complete. Reply:
    /// [`Reply::Done`].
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
    FinishExport {
        /// Name of the instance.
        name: String,
        /// Its configuration, JSON.
        config: String,
        /// Its disks.
        keep: Vec<DiskId>,
    },
    /// The configuration of an export. Reply: [`Reply::Export`].
    ReadExport {
        /// Name of the instance.
        name: String,
    },
    /// Removes an export. Reply: [`Reply::Removed`].
    RemoveExport {
        /// Name of the instance.
        name: String,
    },
    /// Names of the instances of which there are exports. Reply: [`Reply::Names`].
    Exports,
    /// Asks a fence agent to do something with the machine that it is for. Reply: [`Reply::Powered`].
    Fence {
        /// How.
        fence: Fence,
        /// What.
        action: FenceAction,
    },
    /// Runs the program that switches a node from outside. Reply: [`Reply::Output`], with its standard output alone.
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
    PhysicalVolumes {
        /// Its name.
        group: String,
    },
    /// Opens or closes one of them for new volumes. Reply: [`Reply::Done`].
    SetAllocatable {
        /// Its path.
        device: String,
        /// Which of the two.
        allocatable: bool,
    },
    /// Takes those out of it that are lost and hold no volume. Reply: [`Reply::Done`].
    RepairGroup {
        /// Its name.
        group: String,
    },
    /// Makes a new key for the node, and a request for a certificate. Reply: [`Reply::Request`].
    RequestCertificate,
    /// Takes the certificate that came of the last request, for all connections from now on. Reply: [`Reply::Done`].
    TakeCertificate {
        /// PEM.
        certificate: String,
    },
    /// Accepts node certificates of this CA from now on. Reply: [`Reply::Done`].
    Trust {
        /// Its certificate, PEM.
        authority: String,
        /// And of no other CA. It must have signed the node's own certificate then.
        only: bool,
    },
    /// Presents another certificate to users of the remote API. Reply: [`Reply::Done`].
    TakeApiCertificate {
        /// A whole file in PEM, with certificates and key; `None`: the node's own certificate.
        file: Option<FilePart>,
    },
    /// Gets ready to be declared dead without an operator (protocol, 7.3): all replicas store that their disks are strict, the
    /// guard holds a lease and stops guests when it runs out. Reply: [`Reply::Done`]; then it may be committed.
    Arm,
    /// After its disarming was committed: guests are not stopped for a lease any more. Reply: [`Reply::Done`].
    Disarm,
    /// The node is no longer a member: it forgets the cluster. Reply: [`Reply::Done`], before it does.
    Leave,
}

impl Call {
    /// Its name in messages and for fault points: `create_disk`.
    pub fn name(&self) -> &'static str {
        match self {
            Call::Ping => "ping",
            Call::Probe { .. } => "probe",
            Call::ResolvePaths { .. } => "resolve_paths",
            Call::Facts { .. } => "facts",
            Call::MeasureVolume { .. } => "measure_volume",
            Call::Verify(_) => "verify",
            Call::Systems => "systems",
            Call::CheckInstance { .. } => "check_instance",
            Call::CreateDisk(_) => "create_disk",
            Call::RemoveDisk(_) => "remove_disk",
            Call::StoredReplicas { .. } => "stored_replicas",
            Call::RemoveOrphan(_) => "remove_orphan",
            Call::GrowDisk { .. } => "grow_disk",
            Call::ZeroVolume { .. } => "zero_volume",
            Call::ShowSize { .. } => "show_size",
            Call::AttachDisks { .. } => "attach_disks",
            Call::DetachDisks { .. } => "detach_disks",
            Call::CopyDisk { .. } => "copy_disk",
            Call::Replicas { .. } => "replicas",
            Call::VerifyDisk { .. } => "verify_disk",
            Call::RepairDisk { .. } => "repair_disk",
            Call::DigestDisk(_) => "digest_disk",
            Call::InstallSystem { .. } => "install_system",
            Call::Start { .. } => "start",
            Call::StandBy { .. } => "stand_by",
            Call::Stop { .. } => "stop",
            Call::LookAtRun { .. } => "look_at_run",
            Call::Receive { .. } => "receive",
            Call::Send { .. } => "send",
            Call::LookAtSending { .. } => "look_at_sending",
            Call::Quiesce { .. } => "quiesce",
            Call::TakeFrames { .. } => "take_frames",
            Call::Continue { .. } => "continue",
            Call::Stay { .. } => "stay",
            Call::Reset { .. } => "reset",
            Call::Hotplug { .. } => "hotplug",
            Call::Balloon { .. } => "balloon",
            Call::GiveUpHistory { .. } => "give_up_history",
            Call::AddressDown { .. } => "address_down",
            Call::CaughtUp { .. } => "caught_up",
            Call::Delay { .. } => "delay",
            Call::RenameDisk { .. } => "rename_disk",
            Call::FinishExport { .. } => "finish_export",
            Call::ReadExport { .. } => "read_export",
            Call::RemoveExport { .. } => "remove_export",
            Call::Exports => "exports",
            Call::RunHooks { .. } => "run_hooks",
            Call::RunRestricted { .. } => "run_restricted",
            Call::RunCommand { .. } => "run_command",
            Call::ReadFile { .. } => "read_file",
            Call::WriteFile { .. } => "write_file",
            Call::Fence { .. } => "fence",
            Call::RequestCertificate => "request_certificate",
            Call::TakeCertificate { .. } => "take_certificate",
            Call::Trust { .. } => "trust",
            Call::TakeApiCertificate { .. } => "take_api_certificate",
            Call::OutOfBand { .. } => "out_of_band",
            Call::PhysicalVolumes { .. } => "physical_volumes",
            Call::SetAllocatable { .. } => "set_allocatable",
            Call::RepairGroup { .. } => "repair_group",
            Call::Arm => "arm",
            Call::Disarm => "disarm",
            Call::Leave => "leave",
        }
    }

    /// [`Call::Facts`] for the cluster of that state.
    pub fn facts(state: &State) -> Self {
        let cluster = state.cluster.as_ref();
        let folder = |template| cluster.map_or_else(String::new, |cluster| cluster.folder(template));
        let (file_storage_dir, volumes) = (folder(DiskTemplate::File), folder(DiskTemplate::Plain));
        Call::Facts { file_storage_dir, volumes, soon: false, survey: None }
    }

    /// The same for who doesn't wait long for a node.
    pub fn facts_soon(state: &State) -> Self {
        let mut call = Self::facts(state);
        if let Call::Facts { soon, .. } = &mut call {
            *soon = true;
        }
        call
    }

    /// [`Call::Facts`] with a [`Survey`].
    pub fn asking(mut self, needs: Vec<placement::Need>, running: bool) -> Self {
        if let Call::Facts { survey, .. } = &mut self {
            *survey = Some(Survey { needs, running });
        }
        self
    }

    /// [`Call::Facts`] that does not ask LVM.
    pub fn without_volumes(mut self) -> Self {
        if let Call::Facts { volumes, .. } = &mut self {
            volumes.clear();
        }
        self
    }
}

/// Folder for exported instances, on each node.
pub const EXPORTS: &str = "/srv/ganeti/export";

/// How much of a disk one digest is of, in bytes; the last one may be of less.
pub const DIGEST_CHUNK: u64 = 4 << 20;
