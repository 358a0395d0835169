//! Which backups a request means.
//!
//! Names change and are reused, so an existing instance's name stands for its UUID. That is not enough: an instance
//! keeps its UUID when a second cluster restores it, and both clusters may then back it up to the same target.

use model::backup::Doubt;
use model::{State, Timestamp};
use protocol::backups::{BackupEntry, ambiguous_id, check_id, incomplete_listing, means_cluster, short_id};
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
    /// The name or the UUID of the cluster that made it.
    pub cluster: Option<&'a str>,
}

impl Selection<'_> {
    /// Returns the instance's name in full. A shortened name of an existing instance may also be the whole name of a
    /// removed one, which only the backups show, and which wins.
    pub fn full_name(self, state: &State, all: &[BackupEntry]) -> Result<Option<String>, Failure> {
        let Some(typed) = self.instance_name else { return Ok(None) };
        let names = state.instance_names();
        let found = names.lookup(typed);
        let existing = found.as_ref().ok().and_then(|name| state.instance_by_name((*name)?)).map(|it| it.id);
        let mut chosen = all.iter().filter(|backup| self.backup_id.is_none_or(|id| backup.id.starts_with(id)));
        if chosen.any(|backup| backup.instance == typed && Some(backup.instance_id) != existing) {
            return Ok(Some(typed.to_owned()));
        }
        Ok(Some(found?.unwrap_or(typed).to_owned()))
    }

    /// Returns the matching backups of all clusters, of which there must be one at least.
    pub fn filter(self, state: &State, target: &str, all: Vec<BackupEntry>) -> Result<Vec<BackupEntry>, Failure> {
        self.backup_id.map_or(Ok(()), check_id)?;
        let unlisted = incomplete_listing(&all);
        let (matching, others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .filter(|backup| self.at.is_none_or(|at| backup.time.0 / 1_000_000 <= at))
            .filter(|backup| self.backup_id.is_none_or(|id| backup.id.starts_with(id)))
            .filter(|backup| self.is_of_cluster(backup))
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
        let only_own = exists && has_own && self.backup_id.is_none() && self.cluster.is_none();
        let (mut candidates, foreign): (Vec<_>, Vec<_>) = self
            .filter(state, target, all)?
            .into_iter()
            // Its own job has withdrawn it, and would have removed it from a target with full access.
            .filter(|backup| self.backup_id.is_some() || backup.doubt != Some(Doubt::Damaged))
            .partition(|backup| !only_own || backup.is_from(cluster) || backup.is_from_predecessor(cluster));
        if candidates.iter().any(|backup| backup.is_from(cluster)) {
            candidates.retain(|backup| !backup.is_from_predecessor(cluster));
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
        // Without an instance only the cluster's configuration is read, and the doubts are about disks.
        if let Some(warning) = newest.warning().filter(|_| self.instance_name.is_some() && self.backup_id.is_none()) {
            return Err(wrong_input(format!(
                "{warning}. Nothing was changed; choose it or another one of 'cardume backup history' with --id"
            )));
        }
        let is_rival = |other: &&BackupEntry| {
            !(is_same_cluster(other, &newest) || other.is_from(cluster) && newest.is_from(cluster))
        };
        match candidates.iter().rfind(is_rival) {
            None => Ok(newest),
            Some(other) => Err(wrong_input(format!(
                "Several clusters have made such backups on '{target}': '{}' the {}, and '{}' the {}. Nothing was \
                 changed; choose a cluster with --cluster, or a backup with --id",
                newest.cluster,
                describe(&newest),
                other.cluster,
                describe(other)
            ))),
        }
    }

    fn is_of_cluster(self, backup: &BackupEntry) -> bool {
        self.cluster.is_none_or(|wanted| means_cluster(wanted, &backup.cluster, backup.cluster_id))
    }

    fn is_of_instance(self, state: &State, backup: &BackupEntry) -> bool {
        // An ID may also choose the backup of a former bearer of the name.
        let matches = |name: &str| backup.is_of(state, name) || self.backup_id.is_some() && backup.instance == name;
        self.instance_name.is_none_or(matches)
    }

    /// `others` are the backups that were passed over because of their instance or their cluster. `unlisted` is the
    /// warning about unreadable ones.
    fn not_found(self, state: &State, target: &str, others: &[BackupEntry], unlisted: Option<String>) -> Failure {
        let id = self.backup_id.map(|id| format!(" {id}")).unwrap_or_default();
        let of = self.instance_name.map(|name| format!(" of instance '{name}'")).unwrap_or_default();
        let by = self.cluster.map(|name| format!(" by cluster '{name}'")).unwrap_or_default();
        let until = self.at.map(|at| date_time_utc(Timestamp(at.saturating_mul(1_000_000))));
        let until = until.map(|time| format!(" from {time} or earlier")).unwrap_or_default();
        let mut text = format!(
            "Backup target '{target}' has no backup{id}{of}{by}{until}; 'cardume backup history --target {target}' lists \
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

fn is_same_cluster(one: &BackupEntry, other: &BackupEntry) -> bool {
    match one.cluster_id.zip(other.cluster_id) {
        Some((one, other)) => one == other,
        None => one.cluster == other.cluster,
    }
}

#[cfg(test)]
mod tests {
    use model::Uuid;
    use model::testing::{INSTANCE, mirrored};
    use serde_json::{from_value, json};

    use super::*;

    const BY_NAME: Selection<'_> = Selection { instance_name: Some("vm1"), at: None, backup_id: None, cluster: None };
    const BY_ID: Selection<'_> = Selection { backup_id: Some("00000000"), ..BY_NAME };
    const NONE: Result<usize, &str> = Err("has no backup");
    const RIVALS: Result<usize, &str> = Err("Several clusters");
    const MOVED: Result<usize, &str> = Err("changed sites");

    /// Returns a cluster with `vm1`, created at second 100.
    fn cluster() -> State {
        let mut state = json!(mirrored("cc", 2));
        state["cluster"]["ctime"] = 100_000_000.into();
        from_value(state).unwrap()
    }

    /// Returns a backup whose ID begins with its position. `words` say how it differs from this cluster's backup of
    /// `vm1` at second 200.
    fn entry((position, words): (usize, &str)) -> BackupEntry {
        let mut entry = json!({
            "id": format!("{position:08}ff"), "instance": "vm1", "instance_id": INSTANCE, "cluster": "cluster01",
            "cluster_id": model::testing::new_cluster().uuid, "time": 200_000_000, "frozen": false, "disks": [],
        });
        for word in words.split(' ').filter(|word| *word != "own") {
            let (key, value) = match word {
                "foreign" => ("cluster_id", json!(Uuid::from_u128(2))),
                "third" => ("cluster_id", json!(Uuid::from_u128(3))),
                "v0.8" => ("cluster_id", json!(null)),
                "cluster02" => ("cluster", json!(word)),
                "namesake" => ("instance_id", json!(Uuid::nil())),
                "vm" => ("instance", json!(word)),
                "same-prefix" => ("id", json!("00000000aa")),
                "damaged" | "suspect" | "differed" | "other_disk" => ("doubt", json!(word)),
                "replicas_differed" => (word, json!(true)),
                "promoted" => ("site", json!({"promotion": 1})),
                "handover" | "superseded" => ("site", json!({"promotion": 0, "last": word})),
                second => ("time", json!(second.parse::<u64>().unwrap() * 1_000_000)),
            };
            entry[key] = value;
        }
        from_value(entry).unwrap()
    }

    /// Each row has a listing, and the position of the chosen backup or words of the refusal.
    #[track_caller]
    fn check(state: &State, selection: Selection<'_>, rows: &[(&str, Result<usize, &str>)]) {
        for (listing, expected) in rows {
            let all: Vec<_> = listing.split(", ").enumerate().map(entry).collect();
            match (selection.choose(state, "nas", all.clone()), expected) {
                (Ok(chosen), Ok(position)) if chosen == all[*position] => {}
                (Err(refusal), Err(words)) if refusal.text.contains(words) => {}
                (outcome, _) => panic!("{listing}: expected {expected:?}, got {outcome:?}"),
            }
        }
    }

    #[test]
    fn an_existing_instance_gets_its_last_backup_from_this_cluster_or_else_from_one_other() {
        let rows = [
            ("own 300, own 200", Ok(1)),
            ("own, vm, namesake, damaged, foreign", Ok(1)),
            ("v0.8, own cluster02", Ok(1)),
            ("foreign, foreign cluster02, namesake", Ok(1)),
            ("foreign cluster02, v0.8 cluster02", Ok(1)),
            ("foreign, third", RIVALS),
            ("foreign, v0.8 cluster02", RIVALS),
            ("namesake, damaged", NONE),
            ("namesake", Err("--id 00000000 chooses it")),
        ];
        check(&cluster(), BY_NAME, &rows);
    }

    #[test]
    fn a_free_name_means_the_backups_made_under_it_by_one_cluster_and_its_predecessor() {
        let rows = [
            ("own, namesake, vm", Ok(1)),
            ("own, foreign", RIVALS),
            ("foreign 99, own", Ok(1)),
            ("foreign 100, own", RIVALS),
            ("foreign cluster02 99, own", RIVALS),
            ("own, own 99", Ok(1)),
        ];
        check(&State { instances: Default::default(), ..cluster() }, BY_NAME, &rows);
    }

    #[test]
    fn a_named_cluster_ends_the_rivalry_and_overrides_this_one() {
        let rows = [("foreign cluster02, third", Ok(0)), ("foreign cluster02, own", Ok(0)), ("own", NONE)];
        for selection in [BY_NAME, Selection::default()] {
            check(&cluster(), Selection { cluster: Some("cluster02"), ..selection }, &rows);
        }
    }

    #[test]
    fn a_time_chooses_the_last_backup_up_to_it() {
        let rows = [("150, 149, 151", Ok(0)), ("151", NONE), ("foreign 99, own", Ok(0)), ("foreign 150, own", NONE)];
        check(&cluster(), Selection { at: Some(150), ..BY_NAME }, &rows);
    }

    #[test]
    fn an_id_chooses_any_backup_that_was_made_under_the_name() {
        let rows = ["foreign, own", "namesake, own", "damaged, own", "superseded"].map(|listing| (listing, Ok(0)));
        check(&cluster(), BY_ID, &rows);
        check(&cluster(), BY_ID, &[("namesake vm", NONE), ("own, same-prefix", Err("give more digits"))]);
    }

    #[test]
    fn disks_that_may_be_wrong_are_chosen_only_by_their_id() {
        for doubt in ["suspect", "differed", "other_disk", "replicas_differed"] {
            check(&cluster(), BY_NAME, &[(doubt, Err("with --id"))]);
            check(&cluster(), Selection { at: Some(200), ..BY_NAME }, &[(doubt, Err("with --id"))]);
            check(&cluster(), BY_ID, &[(doubt, Ok(0))]);
            check(&cluster(), Selection::default(), &[(doubt, Ok(0))]);
        }
    }

    #[test]
    fn the_configuration_comes_from_this_clusters_last_backup_of_any_instance() {
        let rows = [("own, namesake vm superseded, foreign", Ok(1)), ("foreign", Ok(0)), ("foreign, third", RIVALS)];
        check(&cluster(), Selection::default(), &rows);
    }

    #[test]
    fn a_backup_from_before_a_change_of_sites_is_not_the_default() {
        let mut state = cluster();
        check(&state, BY_NAME, &[("superseded", MOVED), ("handover", Ok(0)), ("foreign promoted", Ok(0))]);
        let site = json!({"id": Uuid::nil(), "name": "cluster01"});
        let promotion = json!({"instance": INSTANCE, "number": 1, "site": site, "at": 0, "repository_id": "r"});
        state.sites.promoted.insert(INSTANCE, from_value(promotion).unwrap());
        check(&state, BY_NAME, &[("own", MOVED), ("own, promoted", Ok(1))]);
        for explicit in [BY_ID, Selection { at: Some(200), ..BY_NAME }] {
            check(&state, explicit, &[("own", Ok(0))]);
        }
    }
}
