//! The options of `cardume backup restore` that choose a cluster, or all of its instances.

use clap::{ArgGroup, Args};
use protocol::Opcode;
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
    /// With --all or --tag: you are certain that the guests no longer run in that cluster, so start those that ran
    #[arg(long, requires = "several")]
    source_is_off: bool,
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
            source_is_off: self.source_is_off,
            start_now: false,
            disk_template: each.disk_template,
            pool: each.pool,
            ignore_ipolicy: each.ignore_ipolicy,
        })
    }
}
