//! Which cluster's backups a request means.

use model::{State, Uuid};
use protocol::backups::{BackupEntry, means_cluster};
use protocol::format::date_time_utc;
use protocol::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

use crate::ops::backup::repository::cluster_id;
use crate::ops::wrong_input;

/// How many clusters an error names.
const MAX_NAMED: usize = 8;

/// A cluster that has made backups.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// `None` if all its backups are from before feature level 9.
    pub id: Option<Uuid>,
    /// The name in its last backup.
    pub name: String,
}

impl Source {
    pub fn has_made(&self, backup: &BackupEntry) -> bool {
        match self.id.zip(backup.cluster_id) {
            Some((own, other)) => own == other,
            None => backup.cluster_id.is_none() && backup.cluster == self.name,
        }
    }

    /// Returns the only cluster in a listing that `wanted` can mean. This cluster counts only if no other does: it may
    /// have made backups since it began to recover the other, and may have that one's name.
    pub fn choose(state: &State, target: &str, wanted: Option<&str>, all: &[BackupEntry]) -> Result<Self, Failure> {
        let mut found: Vec<(Self, &BackupEntry)> = Vec::new();
        for backup in all.iter().rev() {
            let is_own = backup.cluster_id.is_none() && state.cluster.as_ref().is_some_and(|own| backup.is_from(own));
            let id = if is_own { cluster_id(state) } else { backup.cluster_id };
            let is_known = |(source, _): &(Self, _)| match id {
                Some(_) => source.id == id,
                None => source.name == backup.cluster && source.id != cluster_id(state),
            };
            if !found.iter().any(is_known) {
                found.push((Self { id, name: backup.cluster.clone() }, backup));
            }
        }
        let named = Vec::from_iter(found.iter().take(MAX_NAMED).map(|(source, last)| {
            let id = source.id.map(|id| format!("{id}, ")).unwrap_or_default();
            format!("'{}' ({id}last backup {})", source.name, date_time_utc(last.time))
        }));
        found.retain(|(source, _)| wanted.is_none_or(|wanted| means_cluster(wanted, &source.name, source.id)));
        if found.len() > 1 {
            found.retain(|(source, _)| source.id != cluster_id(state));
        }
        let text = match (&found[..], wanted) {
            ([(only, _)], _) => return Ok(only.clone()),
            ([], Some(wanted)) if !all.is_empty() => {
                format!("Backup target '{target}' has no backups of cluster '{wanted}', only of {}", named.join(", "))
            }
            ([], _) => format!("Backup target '{target}' has no backups"),
            _ => {
                return Err(wrong_input(format!(
                    "Several clusters have made backups on '{target}': {}. Nothing was changed; give the name or the \
                     UUID of one with --cluster",
                    named.join(", ")
                )));
            }
        };
        Err(Failure::refused(ErrorCode::UnknownEntity, text))
    }
}
