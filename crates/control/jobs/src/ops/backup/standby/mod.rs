//! Standby copies of another cluster's instances (protocol, section 21).
//!
//! | module | job |
//! |---|---|
//! | [`add`], [`handover`] | make an instance a copy |
//! | [`update`] | brings a copy to a newer backup, whose configuration [`received`] fits to this cluster |
//! | [`networks`] | adds the networks and the services that a copy brings along |
//! | [`pairing`] | finds the disk of the copy that each disk of that backup continues |
//! | [`boot_test`], [`promote`] | start copies |
//! | [`undo`] | keeps a copy one whole backup while an update or a test writes to it |
//! | [`restrictions`] | keeps all other operations from writing to it |

pub mod add;
pub mod boot_test;
pub mod handover;
mod networks;
mod pairing;
pub mod promote;
mod received;
pub mod restrictions;
mod undo;
pub mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use model::standby::{Content, Promotion, StandbyChange, StandbyCopy};
use model::{Command, InstanceId, State, Timestamp};
use protocol::Failure;
use protocol::agent::calls;
use protocol::backups::{BackupEntry, short_id};
use protocol::format::date_time_utc;
use protocol::op::InstanceStartup;
use protocol::op::replies::HeldBackup;
use protocol::standby::{age_s, age_text};

pub(super) use self::received::check_map;
use super::repository;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::instance::{self, find, find_id};
use crate::ops::{wrong_input, wrong_state};

/// Maximum number of instances in a test or a promotion, which keeps the job's record within its limit.
const MAX_INSTANCES: usize = 64;

/// Names of instances that start together, each group after a delay.
type Batches = Vec<(Duration, Vec<String>)>;

fn change(instance: InstanceId, change: StandbyChange) -> Command {
    Command::Standby { instance, change }
}

/// Returns a copy and the backup that it holds.
fn copy_of(state: &State, id: InstanceId) -> Result<(&StandbyCopy, &Content), Failure> {
    let name = &find_id(state, id)?.name;
    let Some(copy) = state.sites.copies.get(&id) else {
        return Err(wrong_state(format!("Instance '{name}' is no standby copy; 'cardume standby list' shows those")));
    };
    let unsaved =
        || wrong_state(format!("The last backup of '{name}' is missing. Nothing was changed; see 'cardume status'"));
    Ok((copy, copy.content.as_ref().ok_or_else(unsaved)?))
}

fn find_all(state: &State, names: &BTreeSet<String>) -> Result<Vec<InstanceId>, Failure> {
    if !(1..=MAX_INSTANCES).contains(&names.len()) {
        return Err(wrong_input(format!("Name from 1 to {MAX_INSTANCES} standby copies")));
    }
    names.iter().map(|name| Ok(find(state, name)?.id)).collect()
}

/// Names the backup that a copy holds, and its age.
fn describe(content: &Content, now: Timestamp) -> String {
    let age = age_s(content.time, now).map_or("dated in the future".into(), |age| format!("{} old", age_text(age)));
    format!("backup {} from {}, {age}", short_id(&content.backup), date_time_utc(content.time))
}

/// Returns the result of an operation: what each copy holds.
fn report(state: &State, ids: &[InstanceId]) -> Result<BTreeMap<String, HeldBackup>, Halt> {
    let mut all = BTreeMap::new();
    for id in ids {
        let held = copy_of(state, *id).ok().map(|(_, content)| content);
        let (backup, time) = held.map(|content| (content.backup.clone(), content.time)).unzip();
        all.insert(find_id(state, *id)?.name.clone(), HeldBackup { backup, time, is_final: state.sites.is_final(*id) });
    }
    Ok(all)
}

async fn read_target(ctx: &Context, target: &str) -> Result<(Vec<Promotion>, Vec<BackupEntry>), Halt> {
    let marks = repository::on_any_node(ctx, calls::ListPromotions { repository: repository::of(ctx, target)? });
    let ((_, marks), (_, backups)) = futures::try_join!(marks, repository::list(ctx, target))?;
    Ok((marks, backups))
}

/// Returns a target's backups, after recording the promotions that it shows.
async fn survey(ctx: &Context, target: &str) -> Result<Vec<BackupEntry>, Halt> {
    let (marks, backups) = read_target(ctx, target).await?;
    let news = protocol::standby::news(&ctx.state(), &marks, ctx.now());
    if !news.is_empty() && !ctx.is_dry_run() {
        ctx.propose(news).await?;
    }
    Ok(backups)
}

/// Runs work on a copy, and records its outcome for `cardume status`.
async fn with_outcome<F>(ctx: &Context, id: InstanceId, work: impl FnOnce() -> F) -> Result<(), Halt>
where
    F: Future<Output = Result<(), Halt>>,
{
    let outcome = ctx.attempt("failed", work).await?;
    if !ctx.is_dry_run() {
        let failure = outcome.as_ref().err().map(|failure| failure.text.trim_end_matches('.').to_owned());
        ctx.commit("outcome", vec![change(id, StandbyChange::Outcome { job: ctx.job(), failure })]).await?;
    }
    Ok(outcome?)
}

/// Orders copies by their sources' rules. This cluster's start order for a tag takes precedence.
fn start_order(state: &State, ids: &[InstanceId]) -> Batches {
    let received = ids.iter().filter_map(|id| copy_of(state, *id).ok()).flat_map(|(_, held)| &held.start_order);
    let own = state.placement.rules.iter().filter(|(_, rule)| !rule.after.is_empty());
    let rules = received.chain(own).map(|(tag, rule)| (tag.clone(), rule.clone())).collect();
    let instances = ids.iter().filter_map(|id| state.instances.get(id));
    ha_rules::order::batches(
        &rules,
        &instances.map(|instance| (instance.name.clone(), instance.tags.clone())).collect(),
    )
}

/// Returns the parameters for one start that keep a copy under test from the node's USB devices.
fn isolation(state: &State, name: &str) -> model::Params {
    let devices = model::hv_key!(usb_devices);
    let copy =
        state.instance_by_name(name).filter(|copy| state.sites.is_copy(copy.id) && copy.hvparams.contains_key(devices));
    copy.map(|_| (devices.to_owned(), model::ParamValue::Text(String::new()))).into_iter().collect()
}

/// Starts as many instances as possible, and returns why each of the others did not start.
async fn start_all(ctx: &Context, batches: &Batches) -> Result<BTreeMap<String, Failure>, Halt> {
    let mut failures = BTreeMap::new();
    for (index, (delay, names)) in batches.iter().enumerate() {
        let after = if delay.is_zero() { String::new() } else { format!(" in {} s", delay.as_secs()) };
        ctx.log(format!("* starting {}{after}", names.join(", "))).await?;
        ctx.step(&format!("delay-{index}"), || ctx.unless_killed(ctx.world().sleep(*delay))).await?;
        let starts = names.iter().map(|name| async move {
            let (ctx, op) = (
                ctx.within(&format!("start-{name}")),
                InstanceStartup {
                    instance_name: name.clone(),
                    hvparams: isolation(&ctx.state(), name),
                    ..InstanceStartup::default()
                },
            );
            ctx.attempt("failed", || instance::startup(&ctx, op)).await
        });
        for (name, outcome) in names.iter().zip(join_all(starts).await) {
            failures.extend(outcome.caught()?.flatten().err().map(|failure| (name.clone(), failure)));
        }
        // A kill aborts only one wait, and must not pass for the failure of one guest.
        if ctx.was_killed() {
            return Err(crate::killed(ctx.job()).into());
        }
    }
    Ok(failures)
}

/// Joins the failures of several instances into one sentence.
fn join(failures: &BTreeMap<String, Failure>) -> String {
    Vec::from_iter(failures.iter().map(|(name, failure)| format!("{name}: {}", failure.text))).join("; ")
}
