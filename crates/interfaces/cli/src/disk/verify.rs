//! `cardume disk verify`, and `gnt-cluster verify-disks`.

use clap::Args;
use protocol::disks::{DiskComparison, DiskReport};
use protocol::op::InstanceVerifyDisks;
use protocol::wire::Resource;

use super::render::differs;
use super::status::reports;
use crate::error::Error;
use crate::instances::Instances;
use crate::listing;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow};

/// Maximum number of differing ranges that are listed.
const MAX_LISTED_RANGES: usize = 8;

#[derive(Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    instances: Instances,
    /// Overwrite differing ranges from the node that --from names, and keep the old data in a snapshot
    #[arg(long)]
    repair: bool,
    /// With --repair: the node with the right data; without it, only what is provably damaged is repaired
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// With --from: also replace the other nodes' copies of older snapshots, which can't be undone
    #[arg(long, requires = "from")]
    replace_snapshots: bool,
    /// Repair what is provably damaged; from feature level 10 every comparison does
    #[arg(long, conflicts_with_all = ["repair", "from"])]
    self_repair: bool,
    /// With --repair: don't ask for confirmation
    #[arg(short, long, requires = "repair")]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
    /// Print JSON
    #[arg(long, conflicts_with_all = ["submit", "print_jobid"])]
    json: bool,
}

impl VerifyArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            if self.from.is_some() && !self.repair {
                return Err(Error::message("--from names the source of a repair; give --repair too"));
            }
            session.is_confirmed = self.force;
            // Scripts have always repaired without a question.
            if let Some(source) =
                self.from.as_deref().filter(|_| confirm::is_attended(session) && !self.force && !self.job.dry_run)
            {
                let disks = reports(session, std::slice::from_ref(&instance_name)).await?;
                if let Some(mut question) = repair_question(&disks, source) {
                    if self.replace_snapshots {
                        question += &format!(" Of all older snapshots, only the copies on {source} will be kept.");
                    }
                    confirm::confirm(session, false, &format!("{question} Continue?"), "--force")?;
                }
            }
            // The opcode takes one or the other.
            let (repair, repair_from) = (self.repair && self.from.is_none(), self.from.clone());
            let op = InstanceVerifyDisks {
                instance_name: instance_name.clone(),
                repair,
                repair_from,
                replace_snapshots: self.replace_snapshots,
                self_repair: self.self_repair,
            };
            let result = if self.json {
                follow::for_json(session, op, &self.job).await?
            } else {
                follow::one(session, op, &self.job).await?
            };
            let Some(compared) = result else { return Ok(0) };
            let sound = compared.disks.iter().all(|disk| disk.differing_bytes == 0 && disk.unchecked_bytes == 0);
            if self.json {
                session.json(&serde_json::json!(compared))?;
                return Ok(u8::from(!sound));
            }
            for disk in compared.disks.iter().filter(|disk| disk.differing_bytes > 0) {
                session.say(difference(&instance_name, disk))?;
            }
            if sound {
                session.say(format_args!("All replicas of the disks of {instance_name} are identical."))?;
            }
            Ok(u8::from(!sound))
        };
        self.instances.each(session, "verify", work).await
    }
}

/// Returns the question before a repair. `None` without mirrored disks, which the job refuses.
fn repair_question(disks: &[DiskReport], source: &str) -> Option<String> {
    let first = disks.first()?;
    let instance = &first.instance;
    let nodes = first.replicas.iter().map(|replica| replica.node.as_str());
    let targets: Vec<&str> = nodes.filter(|node| !model::names::is_same_host(node, source)).collect();
    let known: u64 = disks.iter().filter(|disk| differs(disk)).filter_map(|disk| Some(disk.compared?.differing)).sum();
    let amount = if known > 0 { format!(" ({} KiB when last compared)", known.div_ceil(1024)) } else { String::new() };
    Some(format!(
        "Where the replicas of {instance} differ{amount}, the data on {source} will overwrite the data on {}. This \
         does not check which is right.",
        targets.join(" and ")
    ))
}

/// Describes where the replicas of a disk differ.
fn difference(instance: &str, disk: &DiskComparison) -> String {
    let range = |(offset, len): &(u64, u64)| format!("{len} at {offset}");
    let mut named: Vec<String> = disk.differing.iter().take(MAX_LISTED_RANGES).map(range).collect();
    if disk.differing.len() > MAX_LISTED_RANGES {
        named.push("...".to_owned());
    }
    let differ = if disk.repaired { "differed" } else { "differ" };
    let nodes = disk.replicas.join(" and ");
    format!("{instance} disk/{}: {nodes} {differ} in these bytes: {}", disk.index, named.join(", "))
}

/// Lists the degraded mirrored disks and how to fix each. Exits with 1 if there are any.
pub(crate) async fn all(session: &mut Session, group: Option<String>) -> Result<u8, Error> {
    let mut disks = reports(session, &[]).await?;
    if let Some(group) = group {
        let groups = listing::existing(session, Resource::Group, vec![group]).await?;
        let there = listing::having(session, Resource::Instance, "pnode.group", &groups).await?;
        disks.retain(|disk| there.contains(&disk.instance));
    }
    let mut unanswered: Vec<(&str, &str)> = Vec::new();
    let degraded: Vec<&DiskReport> = disks.iter().filter(|disk| is_degraded(disk)).collect();
    for disk in &disks {
        let unknown = disk.replicas.iter().filter(|replica| replica.report.is_none());
        unanswered
            .extend(unknown.map(|replica| (replica.node.as_str(), replica.why.as_deref().unwrap_or("no answer"))));
    }
    unanswered.sort_unstable();
    unanswered.dedup();
    if session.wants_json {
        session.json(&serde_json::json!({ "degraded": degraded, "unanswered": unanswered }))?;
    }
    if degraded.is_empty() && unanswered.is_empty() {
        session.say("No disks need to be activated.")?;
        return Ok(0);
    }
    for (node, why) in unanswered {
        session.say(format_args!("Error gathering data on node {node}: {why}"))?;
    }
    for disk in degraded {
        session.say(session.naming.spell(&degradation(disk)))?;
    }
    Ok(1)
}

/// Whether a replica lacks writes or can't be used.
fn is_degraded(disk: &DiskReport) -> bool {
    let has = |node: &str| disk.in_sync.iter().any(|member| member == node);
    disk.replicas
        .iter()
        .any(|replica| !has(&replica.node) || replica.report.as_ref().is_some_and(|report| report.failed.is_some()))
}

fn degradation(disk: &DiskReport) -> String {
    let name = format!("Instance {} disk/{}", disk.instance, disk.index);
    let missing = disk.replicas.iter().filter(|replica| !disk.in_sync.contains(&replica.node));
    let missing: Vec<&str> = missing.map(|replica| replica.node.as_str()).collect();
    if let Some((node, why)) =
        disk.replicas.iter().find_map(|it| Some((&it.node, it.report.as_ref()?.failed.as_ref()?)))
    {
        let instance = &disk.instance;
        return format!(
            "{name}: the replica on {node} can't be used: {why}; 'cardume instance replace-disks' gives {instance} another one"
        );
    }
    let missing = missing.join(", ");
    match &disk.primary {
        Some(_) => {
            format!("{name} is degraded: {missing} is not in sync; it is brought up to date as soon as it answers")
        }
        None => format!(
            "{name} is degraded: {missing} is not in sync; 'cardume instance startup {0}' or 'cardume instance activate-disks \
             --wait-for-sync {0}' brings it up to date",
            disk.instance
        ),
    }
}
