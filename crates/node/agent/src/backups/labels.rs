//! What the cluster notes in the labels of a backup, which restic shows as tags.

use std::collections::BTreeMap;

use backup::{BackupInfo, Kind};
use model::standby::{LastBackup, SiteNote};
use model::{InstanceId, Timestamp};
use protocol::agent::NewBackup;
use protocol::backups::{BackupDisk, BackupEntry};

const CLUSTER: &str = "cluster";
const CLUSTER_ID: &str = "cluster-uuid";
const SCHEDULE: &str = "schedule";
const FROZEN: &str = "frozen";
const REPLICAS_DIFFERED: &str = "replicas-differed";
const PROMOTION: &str = "promotion";
const LAST: &str = "last";
const LAST_VALUES: [(LastBackup, &str); 2] =
    [(LastBackup::Handover, "handover"), (LastBackup::Superseded, "superseded")];
/// The fraction of the backup's time.
const MICROSECONDS: &str = "microseconds";

pub(super) fn of(new: &NewBackup) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::from([(CLUSTER.to_owned(), new.cluster.clone())]);
    labels.extend(new.schedule.clone().map(|name| (SCHEDULE.into(), name)));
    labels.extend(new.cluster_id.map(|id| (CLUSTER_ID.into(), id.to_string())));
    labels.insert(FROZEN.into(), new.frozen.to_string());
    if new.replicas_differed {
        labels.insert(REPLICAS_DIFFERED.into(), true.to_string());
    }
    if new.site.promotion > 0 {
        labels.insert(PROMOTION.into(), new.site.promotion.to_string());
    }
    if let Some((_, value)) = LAST_VALUES.into_iter().find(|(last, _)| new.site.last == Some(*last)) {
        labels.insert(LAST.into(), value.into());
    }
    labels.insert(MICROSECONDS.into(), new.time.subsec_micros().to_string());
    labels
}

/// Returns `None` for what is not the backup of an instance. Any holder of the key can have written the names.
pub(super) fn entry(mut info: BackupInfo) -> Option<BackupEntry> {
    let printable = |text: String| text.replace(char::is_control, "?");
    let micros: u64 = info.labels.get(MICROSECONDS).and_then(|it| it.parse().ok()).unwrap_or(0);
    let time = u64::try_from(info.time).ok()?.checked_mul(1_000_000)?.checked_add(micros % 1_000_000)?;
    let last = LAST_VALUES.into_iter().find(|(_, value)| info.labels.get(LAST).is_some_and(|label| label == value));
    let promotion = info.labels.get(PROMOTION).and_then(|number| number.parse().ok()).unwrap_or(0);
    (info.subject.kind == Kind::Instance).then_some(BackupEntry {
        id: info.id,
        instance: printable(info.subject.name),
        instance_id: InstanceId(info.subject.id.parse().ok()?),
        cluster: printable(info.labels.remove(CLUSTER).unwrap_or_default()),
        cluster_id: info.labels.get(CLUSTER_ID).and_then(|id| id.parse().ok()),
        time: Timestamp(time),
        schedule: info.labels.remove(SCHEDULE).map(printable),
        frozen: info.labels.get(FROZEN).is_some_and(|it| it == "true"),
        site: SiteNote { promotion, last: last.map(|(last, _)| last) },
        replicas_differed: info.labels.contains_key(REPLICAS_DIFFERED),
        disks: info.disks.into_iter().map(|disk| BackupDisk { name: disk.name, size: disk.size }).collect(),
        doubt: info.doubt,
        unreadable_beside: None,
        protected: false,
        last_state: None,
    })
}
