//! Whole clusters in `cardume backup restore` and `history`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args};
use protocol::Opcode;
use protocol::backups::BackupEntry;
use protocol::op::{BackupRestore, BackupRestoreSite};

/// The options that concern one instance.
const FOR_ONE: [&str; 7] = ["id", "new_name", "node", "start", "no_nics", "allow_gaps", "ignore_consistency"];

#[derive(Args)]
#[command(group(ArgGroup::new("what").args(["instance_name", "all", "tags"]).required(true)))]
#[command(group(ArgGroup::new("several").args(["all", "tags"]).conflicts_with_all(FOR_ONE)))]
pub(crate) struct SiteArgs {
    /// Restore all instances of a lost cluster, each in the state that it had
    #[arg(long)]
    all: bool,
    /// Likewise, those that had this tag; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Only the backups that the cluster with this name or UUID has made
    #[arg(long, value_name = "CLUSTER")]
    pub(super) cluster: Option<String>,
}

impl SiteArgs {
    pub(super) fn is_chosen(&self) -> bool {
        self.all || !self.tags.is_empty()
    }

    /// `each` has the options that apply to every instance.
    pub(super) fn request(self, each: BackupRestore) -> Opcode {
        Opcode::BackupRestoreSite(BackupRestoreSite {
            target: each.target,
            cluster: self.cluster,
            tags: self.tags.into_iter().collect(),
            at: each.at,
            source_is_off: each.source_is_off,
            start_now: each.start_now,
            disk_template: each.disk_template,
            pool: each.pool,
            ignore_ipolicy: each.ignore_ipolicy,
        })
    }
}

/// Returns lines that say what has become of the instances in a history. Scripts rely on the columns of its table.
pub(super) fn last_states(backups: &[BackupEntry]) -> Vec<String> {
    let newest = BTreeMap::from_iter(backups.iter().map(|backup| ((backup.cluster_id, backup.instance_id), backup)));
    let mut names = BTreeMap::<_, BTreeSet<&str>>::new();
    for (backup, state) in newest.into_values().filter_map(|backup| Some((backup, backup.last_state?))) {
        names.entry((&backup.cluster, backup.cluster_id, state.as_str())).or_default().insert(&backup.instance);
    }
    let lines = names.into_iter().map(|((cluster, _, state), names)| {
        format!("Last state in '{cluster}', {state}: {}.", Vec::from_iter(names).join(", "))
    });
    lines.collect()
}
