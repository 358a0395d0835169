//! The table of problems. A row has the code, the kind of its object, how `verify` reports it, and its possible causes.

use model::health::ObjectKind;
use serde::{Deserialize, Serialize};

use self::InVerify::{Rechecked, Under, Warning};

/// How `cardume cluster verify` reports a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InVerify {
    /// As a warning with the problem's code, which leaves the exit code unchanged.
    Warning,
    /// Under one of these codes, on which scripts rely. If the verification has no such finding, as a [`Warning`].
    Under(&'static [&'static str]),
    /// The problem is the result of the verification's own checks, which it runs again.
    Rechecked,
}

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $kind:ident, $verify:expr, [$($cause:ident),*];)+) => {
        named! {
            /// The kind of a problem (`docs/reference/problems.md`). Causes come before their effects.
            Code { $($(#[$doc])* $variant = $text,)+ }
        }

        impl Code {
            /// Looks a code up by its name; `None` for one of a later version.
            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|code| code.as_str() == name)
            }

            /// The kind of object that has this problem.
            pub fn kind(self) -> ObjectKind {
                match self { $(Self::$variant => ObjectKind::$kind,)+ }
            }

            /// How `verify` reports it.
            pub fn in_verify(self) -> InVerify {
                match self { $(Self::$variant => $verify,)+ }
            }

            /// The problems from which it may follow, the most likely first.
            pub fn causes(self) -> &'static [Self] {
                match self { $(Self::$variant => &[$(Self::$cause),*],)+ }
            }
        }
    };
}

codes! {
    /// There is no master that a majority follows.
    NoQuorum = "no_quorum", Cluster, Warning, [];
    /// A node's Raft store went back in time.
    NodeRewound = "node_rewound", Node, Warning, [];
    /// A replica went back in time.
    ReplicaRewound = "replica_rewound", Instance, Warning, [];
    /// A node's copy of the cluster state differs from the others', or is too new for it.
    StateDiverged = "state_diverged", Node, Under(&["ENODESTATE"]), [];
    /// A server is dead or unreachable.
    NodeDown = "node_down", Node, Under(&["ENODERPC"]), [];
    /// A witness is dead or unreachable.
    WitnessAway = "witness_away", Node, Under(&["ECLUSTERWITNESS"]), [];
    /// An operator has taken a node out of service.
    NodeMaintenance = "node_maintenance", Node, Under(&["ENODEPLANNED"]), [];
    /// A network between nodes is cut, or drops large packets.
    LinkFailing = "link_failing", Cluster, Warning, [];
    /// SMART reports a fault of a physical drive.
    DriveFailing = "drive_failing", Node, Warning, [];
    /// An md array lacks a member, or has a faulty one.
    RaidDegraded = "raid_degraded", Node, Warning, [];
    /// One of several failing drives of a node.
    DriveFault = "drive_fault", Cluster, Warning, [];
    /// One of several degraded arrays of a node.
    ArrayFault = "array_fault", Cluster, Warning, [];
    /// The boot loader could not be written to a system disk.
    BootLoaderFailing = "boot_loader_failing", Node, Warning, [];
    /// A file system hangs, or returns errors.
    MountFailing = "mount_failing", Node, Warning, [];
    /// A node can't use a storage pool.
    PoolUnavailable = "pool_unavailable", Node, Warning, [];
    /// Ceph refuses writes, or soon will.
    CephFull = "ceph_full", Cluster, Warning, [];
    /// Requests to Ceph wait for long.
    CephSlow = "ceph_slow", Cluster, Warning, [];
    /// The Ceph user whose key every QEMU has could fence servers.
    CephGuestMayBlocklist = "ceph_guest_may_blocklist", Cluster, Warning, [];
    /// A server's entries in Ceph's blocklist can't be added or removed.
    CephFencePending = "ceph_fence_pending", Node, Warning, [];
    /// The storage of replicas is very slow.
    SlowStorage = "slow_storage", Node, Warning, [];
    /// A file system is nearly out of space or inodes.
    DiskFilling = "disk_filling", Node, Warning, [];
    /// A node's daemon would not start again, because a file that it has open or has read is gone or damaged.
    StateFilesLost = "state_files_lost", Node, Warning, [MountFailing];
    /// A node's daemon keeps crashing, but not fast enough to lose the lease.
    DaemonCrashing = "daemon_crashing", Node, Warning, [MountFailing, DiskFilling];
    /// A server has failed its start trial.
    StartFailing = "start_failing", Node, Warning, [MountFailing, DiskFilling];
    /// A server can't write the logs of its guests.
    LogsFailing = "logs_failing", Node, Warning, [MountFailing, DiskFilling];
    /// A server can't store the audit trail, or pass it to syslog.
    AuditFailing = "audit_failing", Node, Warning, [MountFailing, DiskFilling];
    /// The cluster configuration is close to its size limit.
    ConfigurationFilling = "configuration_filling", Cluster, Warning, [];
    /// A node cannot set up the networking of guests.
    NetworkFailing = "network_failing", Node, Warning, [];
    /// A node that is up can't be reached on one of its ports.
    PortBlocked = "port_blocked", Node, Warning, [NetworkFailing];
    /// A server can't use a backup target, a fence device or an alert target.
    TargetUnreachable = "target_unreachable", Node, Warning, [];
    /// Two machines have one IP address.
    AddressConflict = "address_conflict", Cluster, Warning, [];
    /// Frames with the MAC address of a node or of one of its guests reach that node from outside.
    MacConflict = "mac_conflict", Node, Warning, [];
    /// A bridge of guests is down, or has lost its uplink.
    BridgeFailing = "bridge_failing", Node, Warning, [];
    /// The host's firewall drops the packets of guests or services.
    FirewallDropping = "firewall_dropping", Node, Warning, [];
    /// A node cannot measure something, so its state is unknown.
    ProbeFailing = "probe_failing", Node, Warning, [];
    /// The file or volume of a disk is gone or too short.
    DiskMissing = "disk_missing", Instance, Under(&["EINSTANCEMISSINGDISK"]), [PoolUnavailable];
    /// A node has a guest that the cluster has not given to it.
    GuestUnexpected = "guest_unexpected", Node, Under(&["ENODEORPHANINSTANCE", "EINSTANCEWRONGNODE"]), [];
    /// A guest has panicked, and handles that itself.
    CrashDump = "crash_dump", Instance, Warning, [];
    /// A guest's VM runs, but its console shows that it has panicked or failed to boot.
    GuestHalted = "guest_halted", Instance, Warning, [];
    /// A guest that should run does not.
    GuestDown = "guest_down", Instance, Under(&["EINSTANCEDOWN", "EINSTANCEBADNODE"]),
        [NodeRewound, NodeDown, NodeMaintenance, DiskMissing, StartFailing];
    /// A guest is paused, or has gone to sleep.
    GuestPaused = "guest_paused", Instance, Warning, [NoQuorum];
    /// A guest's disk requests are not answered.
    IoStalled = "io_stalled", Instance, Warning, [NoQuorum, SlowStorage];
    /// A guest's VM exists, but its node can neither examine nor control it.
    GuestUnmanaged = "guest_unmanaged", Instance, Warning, [IoStalled];
    /// A running guest has lost a USB device.
    UsbUnplugged = "usb_unplugged", Instance, Warning, [];
    /// A guest's agent reports a full file system.
    GuestFsFull = "guest_fs_full", Instance, Warning, [];
    /// A guest fails its health check.
    CheckFailing = "check_failing", Instance, Warning, [NetworkFailing, BridgeFailing, CrashDump, GuestHalted, IoStalled];
    /// A guest has stopped answering on its network.
    GuestSilent = "guest_silent", Instance, Warning, [NetworkFailing, BridgeFailing, MacConflict, CrashDump, GuestHalted, IoStalled];
    /// Backends of a virtual service fail their health check.
    BackendDown = "backend_down", Cluster, Warning, [];
    /// A mirrored instance has only one usable copy.
    SingleCopy = "single_copy", Instance, Under(&["EINSTANCEFAULTYDISK", "EINSTANCEBADNODE"]),
        [NodeRewound, NodeDown, NodeMaintenance, LinkFailing, PoolUnavailable, SlowStorage];
    /// A replica is in sync and its node is up, but its primary has no connection to it.
    ReplicaDisconnected = "replica_disconnected", Instance, Under(&["EINSTANCEFAULTYDISK"]), [LinkFailing, PortBlocked];
    /// The replicas of a disk hold different data.
    ReplicasDiffer = "replicas_differ", Instance, Under(&["EINSTANCEFAULTYDISK"]), [];
    /// No replica of a disk that is in sync is free of known damage.
    DiskDamaged = "disk_damaged", Instance, Under(&["EINSTANCEFAULTYDISK"]), [];
    /// A replica is being resynchronised, or waits for that.
    Resync = "resync", Instance, Under(&["EINSTANCEFAULTYDISK"]), [];
    /// A guest that was started at once needs data that its backup does not give.
    RestoreStalled = "restore_stalled", Instance, Warning, [];
    /// A guest that was started at once still depends on its backup.
    RestoreUnfinished = "restore_unfinished", Instance, Warning, [];
    /// A rollback was begun, and no node is working on it.
    RollbackUnfinished = "rollback_unfinished", Instance, Warning, [];
    /// The move of a disk to another pool was interrupted.
    MoveUnfinished = "move_unfinished", Instance, Warning, [];
    /// A snapshot has lost its data.
    SnapshotGivenUp = "snapshot_given_up", Instance, Warning, [];
    /// A replica that is in sync lacks a snapshot.
    SnapshotCopyMissing = "snapshot_copy_missing", Instance, Warning, [];
    /// The failure of a server would need an operator.
    NoAutomaticFailover = "no_automatic_failover", Cluster, Under(&["ECLUSTERHA", "ECLUSTERQUORUM", "ENODEEXEMPT"]),
        [NoQuorum, NodeRewound, NodeDown, NodeMaintenance, WitnessAway];
    /// An instance would not fit or start on another node.
    NoTakeoverTarget = "no_takeover_target", Instance, Warning, [];
    /// A node lacks the memory for the instances that it would get if another one failed.
    MemoryShort = "memory_short", Node, Under(&["ENODEN1"]), [];
    /// A running guest with `ft=on` would boot after a takeover.
    FtUnprotected = "ft_unprotected", Instance, Under(&["EINSTANCENOCHECKPOINT"]), [SingleCopy, NoAutomaticFailover];
    /// Running instances break a placement rule.
    RuleBroken = "rule_broken", Cluster, Warning, [];
    /// A project ends within a week, and has instances that run.
    ProjectEnding = "project_ending", Cluster, Warning, [];
    /// Problems keep ending and beginning again.
    Flapping = "flapping", Cluster, Warning, [];
    /// Data is stored where it is not safe.
    StorageUnsafe = "storage_unsafe", Node, Warning, [];
    /// A node's Raft log is on a slow disk.
    SlowFsync = "slow_fsync", Node, Warning, [];
    /// A node's clock differs from the master's.
    ClockSkew = "clock_skew", Node, Under(&["ENODETIME"]), [];
    /// The master's clock has recently been stepped.
    ClockJumped = "clock_jumped", Cluster, Warning, [];
    /// Something is recorded as having happened in the future.
    TimeInFuture = "time_in_future", Cluster, Warning, [];
    /// A certificate expires soon, or has expired.
    CertificateExpiring = "certificate_expiring", Node, Under(&["ECLUSTERCERT"]), [];
    /// The last order of a certificate by ACME has failed, or its renewal is overdue.
    RenewalFailing = "renewal_failing", Cluster, Warning, [];
    /// Nodes support a higher feature level than the cluster has.
    UpgradeUnfinished = "upgrade_unfinished", Cluster, Under(&["ECLUSTERUPGRADE"]), [];
    /// The periodic inspection has found an error in the cluster's configuration that no other problem explains.
    ClusterDefect = "cluster_defect", Cluster, Rechecked, [];
    /// Likewise on a node.
    NodeDefect = "node_defect", Node, Rechecked, [];
    /// Likewise in an instance.
    InstanceDefect = "instance_defect", Instance, Rechecked, [];
    /// The last drill failed.
    DrillFailed = "drill_failed", Cluster, Warning, [];
    /// A scheduled drill has not run.
    DrillOverdue = "drill_overdue", Cluster, Warning, [];
    /// Another cluster has promoted or restored an instance, which may therefore run twice.
    PromotedElsewhere = "promoted_elsewhere", Instance, Warning, [];
    /// A standby copy holds too old a backup.
    StandbyStale = "standby_stale", Instance, Warning, [];
    /// A standby copy could not be updated or has failed its test, or an instance's handover is incomplete.
    StandbyFailing = "standby_failing", Instance, Warning, [];
    /// A standby copy would not start after its promotion, because its node lacks a bridge.
    StandbyBridgeMissing = "standby_bridge_missing", Instance, Warning, [];
    /// An instance of a cluster that this one follows could not get its standby copy.
    StandbyIncomplete = "standby_incomplete", Cluster, Warning, [];
    /// The last backup of an instance failed.
    BackupFailed = "backup_failed", Instance, Warning, [];
    /// A disk differed from its previous backup where nothing had been written.
    BackupDiffered = "backup_differed", Instance, Warning, [];
    /// A guest could not be frozen for several backups in a row.
    FreezeFailing = "freeze_failing", Instance, Warning, [];
    /// A scheduled backup has not been made.
    BackupOverdue = "backup_overdue", Instance, Warning, [];
    /// An instance's backup did not boot in its last test.
    BootTestFailed = "boot_test_failed", Instance, Warning, [];
    /// A scheduled boot test has not been completed.
    BootTestOverdue = "boot_test_overdue", Instance, Warning, [];
    /// A backup schedule covers no instance.
    ScheduleEmpty = "schedule_empty", Cluster, Warning, [];
    /// The cluster has a backup target, and an instance is not backed up.
    BackupMissing = "backup_missing", Instance, Warning, [];
    /// A backup target has damaged or vanished backups, or cannot be verified or pruned.
    BackupTargetFailing = "backup_target_failing", Cluster, Warning, [];
    /// A backup target is nearly full.
    BackupTargetFilling = "backup_target_filling", Cluster, Warning, [];
    /// The master can't ask a directory.
    DirectoryFailing = "directory_failing", Cluster, Warning, [];
    /// Alerts cannot be delivered to a target.
    AlertFailing = "alert_failing", Cluster, Warning, [];
}
