//! The kinds of operations: how often each is tried, which opcodes it submits, and how its arguments are drawn.

use super::model::SECTORS_PER_MIB;
use super::operation::ClusterAction::{self, *};
use super::operation::InstanceAction::{self, *};
use super::operation::{PackDamage, Route, StandbyAction};
use super::plan::Arguments;

pub(super) enum Draw {
    Instance(fn(&mut Arguments<'_>) -> InstanceAction),
    Standby(fn(&mut Arguments<'_>) -> StandbyAction),
    Cluster(fn(&mut Arguments<'_>) -> ClusterAction),
}

pub(super) struct Kind {
    pub name: &'static str,
    /// Relative. A kind that is seldom possible has more. One with 0 is drawn only where it is favoured.
    pub weight: usize,
    /// Without `OP_`. The driver checks that the cluster has had jobs with them.
    pub opcodes: Opcodes,
    pub draw: Draw,
}

type Opcodes = &'static [&'static str];

const fn instance(
    name: &'static str,
    weight: usize,
    opcodes: Opcodes,
    draw: fn(&mut Arguments<'_>) -> InstanceAction,
) -> Kind {
    Kind { name, weight, opcodes, draw: Draw::Instance(draw) }
}

const fn standby(
    name: &'static str,
    weight: usize,
    opcodes: Opcodes,
    draw: fn(&mut Arguments<'_>) -> StandbyAction,
) -> Kind {
    Kind { name, weight, opcodes, draw: Draw::Standby(draw) }
}

const fn cluster(
    name: &'static str,
    weight: usize,
    opcodes: Opcodes,
    draw: fn(&mut Arguments<'_>) -> ClusterAction,
) -> Kind {
    Kind { name, weight, opcodes, draw: Draw::Cluster(draw) }
}

/// Clocks are stepped by more than a run takes, so their offsets alone order the dates of backups.
const DAY_S: u64 = 86_400;

pub(super) const KINDS: &[Kind] = &[
    instance("add", 30, &["INSTANCE_CREATE"], |any| Add {
        placement: any.placement(),
        sizes_mib: (0..=any.rng.below(3)).map(|_| any.size_mib()).collect(),
        byte: any.byte(),
    }),
    instance("remove", 28, &["INSTANCE_REMOVE"], |_| Remove),
    instance("rename", 45, &["INSTANCE_RENAME"], |any| Rename { to: any.name() }),
    instance("start", 30, &["INSTANCE_STARTUP"], |_| Start),
    instance("stop", 4, &["INSTANCE_SHUTDOWN"], |_| Stop),
    instance("reboot", 5, &["INSTANCE_REBOOT"], |_| Reboot),
    instance("ft-on", 0, &["INSTANCE_SET_PARAMS"], |_| FtOn),
    instance("ft-off", 0, &["INSTANCE_SET_PARAMS"], |_| FtOff),
    instance("reinstall", 8, &["INSTANCE_REINSTALL"], |any| Reinstall { byte: any.byte() }),
    instance("write", 200, &[], |any| Write { disk: any.disk(), sectors: any.sectors(1), byte: any.byte() }),
    instance("discard", 50, &[], |any| Discard { disk: any.disk(), sectors: any.sectors(8) }),
    instance("add-disk", 22, &["INSTANCE_SET_PARAMS"], |any| AddDisk {
        disk: any.rng.below(3),
        size_mib: any.size_mib(),
    }),
    instance("remove-disk", 26, &["INSTANCE_SET_PARAMS"], |any| RemoveDisk { disk: any.disk() }),
    instance("grow-disk", 12, &["INSTANCE_GROW_DISK"], |any| GrowDisk { disk: any.disk() }),
    instance("move-disk", 45, &["INSTANCE_MOVE_DISK"], |any| MoveDisk { disk: any.disk() }),
    instance("recreate-disk", 5, &["INSTANCE_RECREATE_DISKS"], |any| RecreateDisk { disk: any.disk() }),
    instance("convert", 30, &["INSTANCE_SET_PARAMS"], |any| Convert { template: any.template() }),
    instance("migrate", 20, &["INSTANCE_MIGRATE"], |_| Migrate),
    instance("failover", 20, &["INSTANCE_FAILOVER"], |_| Failover),
    instance("move", 30, &["INSTANCE_MOVE"], |_| Move),
    instance("replace-replica", 25, &["INSTANCE_REPLACE_DISKS"], |any| ReplaceReplica {
        role: any.role(),
        label: any.new_label,
    }),
    instance("roll-back-data", 60, &["INSTANCE_REPLACE_DISKS"], |any| RollBackData {
        role: any.role(),
        disk: any.disk(),
        sectors: any.sectors(1),
        byte: any.byte(),
    }),
    instance("move-replica", 12, &["INSTANCE_REPLACE_DISKS"], |_| MoveReplica),
    instance("add-replica", 8, &["INSTANCE_ADD_REPLICA"], |_| AddReplica),
    instance("remove-replica", 80, &["INSTANCE_REMOVE_REPLICA"], |_| RemoveReplica),
    instance("damage-replica", 35, &[], |any| DamageReplica {
        role: any.role(),
        disk: any.disk(),
        sector: any.sectors(1).start,
    }),
    instance("verify-replicas", 15, &["INSTANCE_VERIFY_DISKS"], |_| VerifyReplicas),
    instance("repair-replica", 20, &["INSTANCE_VERIFY_DISKS"], |any| RepairReplica { label: any.new_label }),
    instance("self-repair", 50, &["INSTANCE_VERIFY_DISKS"], |any| SelfRepair {
        label: any.new_label,
        role: any.role(),
        disk: any.disk(),
        sector: any.sectors(1).start,
    }),
    instance("snapshot", 60, &["SNAPSHOT_CREATE"], |any| Snapshot { snapshot: any.snapshot() }),
    instance("remove-snapshot", 40, &["SNAPSHOT_REMOVE"], |any| RemoveSnapshot { snapshot: any.snapshot() }),
    instance("rollback", 110, &["SNAPSHOT_ROLLBACK"], |any| Rollback { snapshot: any.snapshot() }),
    instance("clone", 90, &["INSTANCE_CLONE"], |any| Clone {
        to: any.name(),
        snapshot: any.rng.chance(75).then(|| any.snapshot()),
        template: any.template(),
    }),
    instance(
        "class",
        40,
        &[
            "PROJECT_ADD",
            "PROJECT_SET_PARAMS",
            "PROJECT_ASSIGN",
            "PROJECT_CREATE_INSTANCE",
            "PROJECT_RESET",
            "PROJECT_REMOVE",
            "INSTANCE_CLONE_MANY",
        ],
        |any| Class { to: any.name() },
    ),
    instance("thin-clone", 40, &["INSTANCE_CLONE"], |any| ThinClone {
        to: any.name(),
        snapshot: any.rng.chance(60).then(|| any.snapshot()),
    }),
    instance("export", 12, &["BACKUP_EXPORT"], |any| Export { node: any.node(), shutdown: any.rng.chance(50) }),
    instance("remove-export", 5, &["BACKUP_REMOVE"], |_| RemoveExport),
    instance("import", 40, &["INSTANCE_CREATE"], |any| Import { to: any.name(), placement: any.placement() }),
    instance("import-ganeti", 8, &["INSTANCE_CREATE"], |any| ImportGaneti {
        placement: any.placement(),
        source: any.node(),
        size_mib: any.size_mib(),
        sectors: any.sectors(1),
        byte: any.byte(),
    }),
    instance("import-foreign", 0, &["IMAGE_INSPECT", "INSTANCE_CREATE"], |any| ImportForeign {
        placement: any.placement(),
        machine: any.rng.next_u64() as u32,
        size_mib: any.size_mib(),
        sectors: any.sectors(1),
        byte: any.byte(),
    }),
    instance("import-host", 0, &["INSTANCE_CREATE", "BACKUP_FINISH_RESTORE"], |any| ImportHost {
        node: any.node(),
        machine: any.rng.next_u64() as u32,
        size_mib: any.size_mib(),
        sectors: any.sectors(1),
        byte: any.byte(),
    }),
    instance("test-boot", 0, &["INSTANCE_TEST_BOOT"], |_| TestBoot),
    instance("boot-backup", 0, &["BACKUP_VERIFY_BOOT"], |any| BootBackup { label: any.label() }),
    instance("backup", 65, &["BACKUP_RUN"], |any| Backup { label: any.new_label, full: any.rng.chance(15) }),
    instance("scheduled-backup", 10, &["BACKUP_RUN"], |any| ScheduledBackup { label: any.new_label }),
    instance("expire", 35, &["BACKUP_FORGET"], |any| Expire { keep: any.rng.one_of([1, 1, 2]) }),
    instance("restore", 25, &["BACKUP_RESTORE"], |any| Restore { placement: any.placement() }),
    instance("restore-id", 10, &["BACKUP_RESTORE"], |any| RestoreId { label: any.label(), placement: any.placement() }),
    instance("restore-lost", 10, &["BACKUP_RESTORE"], |any| RestoreLost { label: any.label() }),
    instance("restore-now", 25, &["BACKUP_RESTORE", "BACKUP_FINISH_RESTORE"], |any| RestoreNow { label: any.label() }),
    instance("restore-site", 30, &["BACKUP_RESTORE_SITE"], |any| RestoreSite {
        label: any.new_label,
        template: any.template(),
    }),
    instance("removable-backup", 20, &["BACKUP_RUN"], |any| RemovableBackup {
        usb: any.rng.below(2),
        label: any.new_label,
    }),
    instance("removable-restore", 8, &["BACKUP_RESTORE"], |any| {
        let usb = any.rng.below(2);
        RemovableRestore { usb, label: any.label_on(usb) }
    }),
    standby("standby-add", 20, &["STANDBY_ADD"], |any| StandbyAction::Add {
        of: any.foreign_label(),
        placement: any.placement_of_copy(),
    }),
    standby("standby-update", 20, &["STANDBY_UPDATE"], |any| StandbyAction::Update {
        full: any.rng.chance(15),
        power_failure: any.power_failure(),
    }),
    standby("standby-test", 40, &["STANDBY_TEST"], |any| StandbyAction::Test { power_failure: any.power_failure() }),
    standby("standby-handover", 3, &["STANDBY_HANDOVER"], |any| StandbyAction::Handover { label: any.new_label }),
    standby("standby-follow", 30, &["STANDBY_ADD"], |any| StandbyAction::Follow { label: any.new_label }),
    standby("standby-promote", 40, &["STANDBY_PROMOTE"], |any| StandbyAction::Promote { start: any.rng.chance(80) }),
    standby("standby-promote-planned", 15, &["STANDBY_PROMOTE"], |_| StandbyAction::PromotePlanned),
    standby("standby-overrule", 100, &["STANDBY_PROMOTE"], |_| StandbyAction::Overrule),
    cluster("forget", 10, &["BACKUP_FORGET"], |any| Forget { label: any.label() }),
    cluster("protect", 10, &[], |any| Protect { label: any.label() }),
    cluster("unprotect", 25, &[], |any| Unprotect { label: any.label() }),
    cluster("set-min-age", 14, &[], |_| SetMinAge),
    cluster("clear-min-age", 40, &[], |_| ClearMinAge),
    cluster("relocate-target", 16, &[], |any| {
        let node = Route::Node(any.node());
        RelocateTarget { route: any.rng.one_of([Route::Shared, Route::Sftp, node, node]) }
    }),
    cluster("prune", 8, &["BACKUP_PRUNE"], |_| Prune),
    cluster("verify-backups", 12, &["BACKUP_VERIFY"], |_| VerifyBackups),
    cluster("damage-pack", 6, &[], |any| DamagePack {
        pack: any.rng.below(100),
        offset: any.rng.below(1 << 20),
        damage: any.rng.one_of([PackDamage::Overwrite, PackDamage::Truncate, PackDamage::Remove]),
    }),
    cluster("hide-backup", 8, &[], |any| HideBackup { label: any.label(), with_receipt: any.rng.chance(50) }),
    cluster("restore-damaged", 12, &[], |any| RestoreDamaged { label: any.label() }),
    cluster("restore-with-gaps", 25, &[], |any| RestoreWithGaps { label: any.label() }),
    instance("set-notes", 6, &["INSTANCE_SET_PARAMS"], |any| SetNotes { notes: any.notes() }),
    instance("grant", 8, &[], |_| Grant),
    instance("revoke", 3, &[], |_| Revoke),
    instance("attach-rule-set", 16, &["FIREWALL_SET_PARAMS"], |any| AttachRuleSet { set: any.rule_set() }),
    instance("detach-rule-set", 5, &["FIREWALL_SET_PARAMS"], |any| DetachRuleSet { set: any.rule_set() }),
    cluster("add-rule-set", 6, &["FIREWALL_ADD"], |any| AddRuleSet { set: any.rule_set() }),
    cluster("remove-rule-set", 2, &["FIREWALL_REMOVE"], |any| RemoveRuleSet {
        set: any.rule_set(),
        force: any.rng.chance(50),
    }),
    cluster("remove-orphans", 3, &["NODE_REMOVE_ORPHANS"], |any| RemoveOrphans { node: any.node() }),
    cluster("power-off", 10, &[], |any| PowerOff { node: any.node(), torn: any.rng.range(0, 1000) }),
    cluster("power-on", 45, &[], |_| PowerOn),
    cluster("power-on-unattended", 20, &[], |_| PowerOnUnattended),
    cluster("cut-replication", 5, &[], |_| CutReplication),
    cluster("heal-replication", 30, &[], |_| HealReplication),
    cluster("resync-from-damage", 5, &["INSTANCE_VERIFY_DISKS"], |any| ResyncFromDamage {
        node: any.node(),
        sector: any.rng.below(SECTORS_PER_MIB),
        byte: any.byte(),
    }),
    cluster("rewind", 12, &["NODE_ADD"], |_| Rewind),
    cluster("power-cycle", 4, &[], |any| PowerCycle { torn: any.rng.range(0, 1000) }),
    cluster("step-clock", 5, &[], |any| StepClock {
        node: any.rng.chance(30).then(|| any.node()),
        offset_s: any.rng.one_of([0, 0, 2 * DAY_S, 30 * DAY_S]),
    }),
    cluster("compare-all", 1, &[], |_| CompareAll),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The opcodes that no kind lists, after the reason.
    const NOT_DRAWN: &[(&str, &str)] = &[
        (
            "the driver uses it to write a stopped instance's disks, or to read a backup",
            "INSTANCE_ACTIVATE_DISKS INSTANCE_DEACTIVATE_DISKS BACKUP_MOUNT BACKUP_UNMOUNT",
        ),
        (
            "it changes nothing",
            "CLUSTER_VERIFY CLUSTER_VERIFY_CONFIG CLUSTER_VERIFY_GROUP CLUSTER_REDIST_CONF NODE_QUERY_STORAGE \
             NODE_QUERYVOLS INSTANCE_QUERY_DATA SNAPSHOT_QUERY_EXPORTS BACKUP_PREPARE TAGS_GET TAGS_SEARCH TEST_DELAY \
             IMAGE_PLAN_IMPORT",
        ),
        (
            "it only chooses and combines operations that are drawn",
            "NODE_MIGRATE NODE_EVACUATE NODE_MAINTENANCE NODE_POWERCYCLE GROUP_EVACUATE CLUSTER_SHUTDOWN \
             INSTANCE_EVACUATE INSTANCE_RETURN INSTANCE_RESTART INSTANCE_CHANGE_GROUP INSTANCE_MULTI_ALLOC POOL_REBUILD \
             STANDBY_FOLLOW STANDBY_UNFOLLOW",
        ),
        ("it needs a real guest", "INSTANCE_FREEZE INSTANCE_THAW BACKUP_ATTACH BACKUP_DETACH CLUSTER_DRILL"),
        ("it needs systemd, and moves guests only by operations that are drawn", "CLUSTER_UPGRADE"),
        ("disks of this size are filled before it could run", "BACKUP_CANCEL_RESTORE"),
        ("it writes only to a drive without disks, and then does what POOL_REBUILD does", "DRIVE_FORMAT DRIVE_REPLACE"),
        ("it needs an ACME server, and touches no instance", "CERTIFICATE_RENEW"),
        ("it needs LVM", "NODE_MODIFY_STORAGE REPAIR_NODE_STORAGE"),
        ("it needs an interrupted job, and leaves an undefined content", "SNAPSHOT_ABORT_ROLLBACK"),
        ("it serves other programs' incremental copies, which the model lacks", "SNAPSHOT_REMOVE_BASELINE"),
        ("the clusters keep their names and nodes", "CLUSTER_RENAME NODE_SET_PARAMS NODE_REMOVE"),
        (
            "it runs or copies what the operator supplies",
            "CLUSTER_RUN_COMMAND CLUSTER_COPY_FILE RESTRICTED_COMMAND OOB_COMMAND",
        ),
        (
            "it touches neither an instance's disks nor its identity",
            "CLUSTER_SET_PARAMS CLUSTER_SET_ALLOWED_PATHS CLUSTER_SCHEDULE_DRILL CLUSTER_SET_RULE CLUSTER_REMOVE_RULE \
             CLUSTER_SCHEDULE_BALANCE CLUSTER_RENEW_CRYPTO GROUP_ADD GROUP_SET_PARAMS GROUP_REMOVE GROUP_RENAME \
             GROUP_ASSIGN_NODES NETWORK_ADD NETWORK_SET_PARAMS NETWORK_REMOVE NETWORK_RENAME NETWORK_CONNECT \
             NETWORK_DISCONNECT SERVICE_ADD SERVICE_SET_PARAMS SERVICE_REMOVE IMAGE_ADD IMAGE_REMOVE \
             BACKUP_RESTORE_CONFIG QUEUE_SET_DRAIN_FLAG QUEUE_CHANGE_PRIORITY QUEUE_REPLACE_FILTER \
             QUEUE_DELETE_FILTER WATCHER_SET_PAUSE TAGS_SET TAGS_DEL POOL_ADD POOL_SET_PARAMS POOL_REMOVE",
        ),
    ];

    #[test]
    fn every_opcode_is_drawn_or_listed_with_a_reason() {
        let drawn: BTreeSet<&str> = KINDS.iter().flat_map(|kind| kind.opcodes).copied().collect();
        let listed: BTreeSet<&str> = NOT_DRAWN.iter().flat_map(|(_, opcodes)| opcodes.split_whitespace()).collect();
        let all: BTreeSet<&str> = protocol::op::DEFINITIONS.iter().map(|opcode| &opcode.id["OP_".len()..]).collect();
        let (known, none) = (&drawn | &listed, BTreeSet::new());
        assert_eq!(&all - &known, none, "draw these opcodes in KINDS, or give a reason in NOT_DRAWN");
        assert_eq!(&known - &all, none, "these opcodes do not exist");
        assert_eq!(&drawn & &listed, none, "these opcodes are drawn");
    }
}
