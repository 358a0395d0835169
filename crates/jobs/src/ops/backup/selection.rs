//! Which backups a request means.
//!
//! Names change and are reused, so an existing instance's name stands for its UUID. That is not enough: an instance
//! keeps its UUID when a second cluster restores it, and both clusters may then back it up to the same target.

use model::{Cluster, State, Timestamp};
use protocol::backups::{BackupEntry, ambiguous_id, check_id, incomplete_listing, short_id};
use protocol::format::date_time_utc;
use protocol::{ErrorCode, Failure};

use super::repository::describe;
use crate::ops::wrong_input;

/// Conditions on backups. An absent one matches all.
#[derive(Clone, Copy, Default)]
pub struct Selection<'a> {
    /// The name of the instance that was backed up.
    pub instance_name: Option<&'a str>,
    /// The latest time, in seconds since 1970.
    pub at: Option<u64>,
    /// The beginning of the ID.
    pub backup_id: Option<&'a str>,
}

impl Selection<'_> {
    /// Returns the matching backups of all clusters, of which there must be one at least.
    pub fn filter(self, state: &State, target: &str, all: Vec<BackupEntry>) -> Result<Vec<BackupEntry>, Failure> {
        self.backup_id.map_or(Ok(()), check_id)?;
        let unlisted = incomplete_listing(&all);
        let (matching, others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .filter(|backup| self.at.is_none_or(|at| backup.time.0 / 1_000_000 <= at))
            .filter(|backup| self.backup_id.is_none_or(|id| backup.id.starts_with(id)))
            .partition(|backup| self.is_of_instance(state, backup));
        match (self.backup_id, &matching[..]) {
            (_, []) => Err(self.not_found(state, target, &others, unlisted)),
            (Some(id), [_, _, ..]) => Err(ambiguous_id(id)),
            _ => Ok(matching),
        }
    }

    /// Returns the newest matching backup. Of what exists here and was backed up here, it takes no other site's backup.
    /// Otherwise it refuses to choose between clusters.
    pub fn choose(self, state: &State, target: &str, all: Vec<BackupEntry>) -> Result<BackupEntry, Failure> {
        let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
        let exists = self.instance_name.is_none_or(|name| state.instance_by_name(name).is_some());
        let has_own = all.iter().any(|backup| backup.is_from(cluster) && self.is_of_instance(state, backup));
        let only_own = exists && has_own && self.backup_id.is_none();
        let (mut candidates, foreign): (Vec<_>, Vec<_>) = self
            .filter(state, target, all)?
            .into_iter()
            // Its own job has withdrawn it, and would have removed it from a target with full access.
            .filter(|backup| self.backup_id.is_some() || backup.doubt != Some(model::backup::Doubt::Damaged))
            .partition(|backup| !only_own || backup.is_from(cluster) || is_from_predecessor(backup, cluster));
        if candidates.iter().any(|backup| backup.is_from(cluster)) {
            candidates.retain(|backup| !is_from_predecessor(backup, cluster));
        }
        if self.at.is_some() {
            // The listing has the order of making, which a wrong clock can separate from that of the times.
            candidates.sort_by_key(|backup| backup.time);
        }
        let newest =
            candidates.pop().ok_or_else(|| self.not_found(state, target, &foreign, incomplete_listing(&foreign)))?;
        let is_from_before_move =
            self.at.is_none() && newest.site.promotion < state.sites.note(newest.instance_id).promotion;
        let is_superseded = newest.site.last == Some(model::standby::LastBackup::Superseded);
        if self.instance_name.is_some() && self.backup_id.is_none() && (is_from_before_move || is_superseded) {
            return Err(wrong_input(format!(
                "The instance has changed sites since the {}. Nothing was changed; choose a backup with --id",
                describe(&newest)
            )));
        }
        let is_rival = |other: &&BackupEntry| {
            !(is_same_cluster(other, &newest) || other.is_from(cluster) && newest.is_from(cluster))
        };
        match candidates.iter().rfind(is_rival) {
            None => Ok(newest),
            Some(other) => Err(wrong_input(format!(
                "Several clusters have made such backups on '{target}': '{}' the {}, and '{}' the {}. Nothing was \
                 changed; choose a backup with --id",
                newest.cluster,
                describe(&newest),
                other.cluster,
                describe(other)
            ))),
        }
    }

    fn is_of_instance(self, state: &State, backup: &BackupEntry) -> bool {
        // An ID may also choose the backup of a former bearer of the name, even if that was taken for a shortened one.
        let was_called = |name: &str| {
            name.strip_prefix(&backup.instance).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let matches = |name| backup.is_of(state, name) || self.backup_id.is_some() && was_called(name);
        self.instance_name.is_none_or(matches)
    }

    /// `others` are the backups that were passed over because of their instance or their cluster. `unlisted` is the
    /// warning about unreadable ones.
    fn not_found(self, state: &State, target: &str, others: &[BackupEntry], unlisted: Option<String>) -> Failure {
        let id = self.backup_id.map(|id| format!(" {id}")).unwrap_or_default();
        let of = self.instance_name.map(|name| format!(" of instance '{name}'")).unwrap_or_default();
        let until = self.at.map(|at| date_time_utc(Timestamp(at.saturating_mul(1_000_000))));
        let until = until.map(|time| format!(" from {time} or earlier")).unwrap_or_default();
        let mut text = format!(
            "Backup target '{target}' has no backup{id}{of}{until}; 'cardume backup history --target {target}' lists \
             its backups"
        );
        if let Some(namesake) = others.iter().rfind(|backup| Some(backup.instance.as_str()) == self.instance_name) {
            let is_same = namesake.is_of(state, &namesake.instance);
            let origin = if is_same { "was made by" } else { "is of another instance with that name, in" };
            text += &format!(
                ". The {} {origin} cluster '{}'; --id {} chooses it",
                describe(namesake),
                namesake.cluster,
                short_id(&namesake.id)
            );
        }
        if let Some(warning) = unlisted {
            text += &format!(". {warning}");
        }
        Failure::refused(ErrorCode::UnknownEntity, text)
    }
}

/// Returns whether a backup was made by a cluster that `cluster` has replaced under the same name.
fn is_from_predecessor(backup: &BackupEntry, cluster: &Cluster) -> bool {
    !backup.is_from(cluster) && backup.cluster == cluster.name && backup.time < cluster.ctime
}

fn is_same_cluster(one: &BackupEntry, other: &BackupEntry) -> bool {
    match one.cluster_id.zip(other.cluster_id) {
        Some((one, other)) => one == other,
        None => one.cluster == other.cluster,
    }
}
