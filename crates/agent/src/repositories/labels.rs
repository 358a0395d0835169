//! What the cluster notes in the labels of a backup, which restic shows as tags.

use std::collections::BTreeMap;

use backup::{BackupInfo, Kind};
use model::{InstanceId, Timestamp};
use protocol::agent::NewBackup;
use protocol::backups::{BackupDisk, BackupEntry};

const CLUSTER: &str = "cluster";
const SCHEDULE: &str = "schedule";
const FROZEN: &str = "frozen";
/// The fraction of the backup's time, which orders the backups of one second.
const MICROSECONDS: &str = "microseconds";

/// Returns the labels that the backups of one schedule share.
pub(super) fn series(cluster: &str, schedule: Option<&str>) -> BTreeMap<String, String> {
    let labels = [(CLUSTER, cluster)].into_iter().chain(schedule.map(|name| (SCHEDULE, name)));
    labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(super) fn of(new: &NewBackup) -> BTreeMap<String, String> {
    let mut labels = series(&new.cluster, new.schedule.as_deref());
    labels.insert(FROZEN.into(), new.frozen.to_string());
    labels.insert(MICROSECONDS.into(), new.time.subsec_micros().to_string());
    labels
}

/// Returns `None` for what is not the backup of an instance. Any holder of the key can have written the names.
pub(super) fn entry(mut info: BackupInfo) -> Option<BackupEntry> {
    let printable = |text: String| text.replace(char::is_control, "?");
    let micros: u64 = info.labels.get(MICROSECONDS).and_then(|it| it.parse().ok()).unwrap_or(0);
    let time = u64::try_from(info.time).ok()?.checked_mul(1_000_000)?.checked_add(micros % 1_000_000)?;
    (info.subject.kind == Kind::Instance).then_some(BackupEntry {
        id: info.id,
        instance: printable(info.subject.name),
        instance_id: InstanceId(info.subject.id.parse().ok()?),
        cluster: printable(info.labels.remove(CLUSTER).unwrap_or_default()),
        time: Timestamp(time),
        schedule: info.labels.remove(SCHEDULE).map(printable),
        frozen: info.labels.get(FROZEN).is_some_and(|it| it == "true"),
        disks: info.disks.into_iter().map(|disk| BackupDisk { name: disk.name, size: disk.size }).collect(),
    })
}
