//! `OP_STANDBY_FOLLOW` and `OP_STANDBY_UNFOLLOW`: standby copies of all instances of another cluster, or of those with
//! a tag (Y11).
//!
//! The subscription is recorded before any copy is added. Whatever then fails, the master's survey finds what is
//! missing, and submits the opcode again.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use model::backup::{BackupChange, INTERVAL_RANGE};
use model::standby::{CopySettings, Site, Subscription, SubscriptionChange};
use model::{Command, State, Uuid};
use protocol::backups::means_cluster;
use protocol::op::{OpId, StandbyAdd, StandbyFollow, StandbyUnfollow};
use protocol::standby::missing_copies;
use protocol::{Failure, Opcode};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::children::{self, Child, MAX_COPIES, Outcome};
use super::source::Source;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::backup::repository;
use crate::ops::backup::standby::check_map;
use crate::ops::{wrong_input, wrong_state};

/// Maximum number of tags in a subscription.
const MAX_TAGS: usize = 64;

#[derive(Serialize, Deserialize)]
struct Plan {
    source: Uuid,
    subscription: Subscription,
    /// The name of each missing instance, and the ID of one of its backups.
    missing: Vec<(String, String)>,
}

fn command(change: SubscriptionChange) -> Command {
    Command::Backups(BackupChange::Subscription(change))
}

pub async fn follow(ctx: &Context, op: StandbyFollow) -> Result<Vec<String>, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    if !op.only_missing {
        ctx.commit("subscribe", vec![command(SubscriptionChange::Set(Box::new(plan.subscription.clone())))]).await?;
    }
    let copies = Semaphore::new(MAX_COPIES);
    let additions = Vec::from_iter((0..plan.missing.len()).map(|index| add(ctx, &plan, index, &copies)));
    let failure = match children::supervise(ctx, try_join_all(additions)).await.caught()? {
        Ok(outcomes) => {
            let ends = plan.missing.iter().zip(outcomes);
            let failures = Vec::from_iter(ends.filter_map(|((name, _), end)| Some((name.clone(), end.err()?))));
            (!failures.is_empty()).then(|| children::describe(&failures))
        }
        Err(killed) => Some(killed.text),
    };
    let (target, source, job) = (op.target.clone(), plan.source, ctx.job());
    ctx.commit("outcome", vec![command(SubscriptionChange::Outcome { target, source, job, failure: failure.clone() })])
        .await?;
    if let Some(why) = failure {
        let text =
            format!("Not all copies were added: {why}. The master tries again, until 'cardume standby unfollow'");
        return Err(Failure::failed(text).into());
    }
    ctx.log(format!("{} copies are added. A new instance gets one after its first backup", plan.missing.len())).await?;
    Ok(plan.missing.into_iter().map(|(name, _)| name).collect())
}

async fn add(ctx: &Context, plan: &Plan, index: usize, copies: &Semaphore) -> Result<Outcome, Halt> {
    let ((name, backup), Subscription { settings, disk_template, pool, .. }) =
        (&plan.missing[index], &plan.subscription);
    let request = StandbyAdd {
        instance_name: name.clone(),
        target: settings.target.clone(),
        backup_id: Some(backup.clone()),
        replace: false,
        max_age_s: Some(settings.max_age_s),
        network_map: settings.networks.clone(),
        pnode: None,
        snode: None,
        disk_template: *disk_template,
        pool: pool.clone(),
        with_networks: true,
    };
    let (step, ops) = (format!("add-{index}"), vec![Opcode::StandbyAdd(request)]);
    let _turn = copies.acquire().await;
    Child { step, instance: name, words: ("copying", "a standby copy"), ops }.run(ctx).await
}

async fn check(ctx: &Context, op: &StandbyFollow) -> Result<Plan, Halt> {
    children::check_alone(ctx, OpId::StandbyFollow, &op.target)?;
    if op.max_age_s.is_some_and(|age| !INTERVAL_RANGE.contains(&age)) {
        return Err(wrong_input("The maximum age has to be from 1 minute to 366 days").into());
    }
    op.tags.iter().try_for_each(|tag| model::tags::check(tag)).map_err(wrong_input)?;
    let ((_, all), lists) =
        futures::try_join!(repository::list(ctx, &op.target), super::read_lists(ctx, &op.target, None))?;
    let state = ctx.state();
    let Source { id, name } = Source::choose(&state, &op.target, op.cluster.as_deref(), &all)?;
    if id == repository::cluster_id(&state) {
        return Err(wrong_input(format!("A cluster can't follow itself, and '{name}' is this one")).into());
    }
    let Some(list) = lists.iter().find(|list| Some(list.cluster) == id) else {
        return Err(wrong_state(format!(
            "The target has no list of the instances of cluster '{name}'. Nothing was changed; finish the upgrade of \
             that cluster and make a backup there, or name the instances"
        ))
        .into());
    };
    let subscription = subscription(&state, op, Site { id: list.cluster, name: name.chars().take(253).collect() })?;
    let missing = missing_copies(&state, &subscription, list, &all, ctx.now());
    let missing = Vec::from_iter(missing.into_iter().map(|(name, backup)| (name.to_owned(), backup.id.clone())));
    let used = BTreeSet::from_iter(list.instances.values().flat_map(|instance| &instance.tags));
    let unused = Vec::from_iter(op.tags.iter().filter(|tag| !used.contains(tag)));
    for tag in unused {
        ctx.warn(format!("No instance of cluster '{name}' has the tag '{tag}' yet")).await?;
    }
    Ok(Plan { source: list.cluster, subscription, missing })
}

/// Returns the subscription as it is after the request.
fn subscription(state: &State, op: &StandbyFollow, source: Site) -> Result<Subscription, Failure> {
    let old = state.sites.subscription(&op.target, source.id);
    if op.only_missing {
        return old.cloned().ok_or_else(|| wrong_state(format!("Cluster '{}' is not followed", source.name)));
    }
    let mut settings = old.map_or_else(|| CopySettings::new(&op.target), |old| old.settings.clone());
    (settings.source, settings.with_networks) = (Some(source), true);
    settings.max_age_s = op.max_age_s.unwrap_or(settings.max_age_s);
    settings.networks.extend(op.network_map.clone());
    check_map(state, &settings.networks)?;
    let tags = match old {
        None => op.tags.clone(),
        Some(old) if old.tags.is_empty() || op.tags.is_empty() => BTreeSet::new(),
        Some(old) => &old.tags | &op.tags,
    };
    if tags.len() > MAX_TAGS {
        return Err(wrong_input(format!("At most {MAX_TAGS} tags of one cluster can be followed")));
    }
    if let Some(name) = op.pool.as_ref().filter(|name| !super::plan::has_pool(state, name)) {
        return Err(wrong_input(format!("This cluster has no pool '{name}'")));
    }
    Ok(Subscription {
        settings,
        tags,
        disk_template: op.disk_template.or(old.and_then(|old| old.disk_template)),
        pool: op.pool.clone().or(old.and_then(|old| old.pool.clone())),
        removed: BTreeSet::new(),
        failure: None,
    })
}

pub async fn unfollow(ctx: &Context, op: StandbyUnfollow) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let of_target = state.sites.subscriptions.iter().filter(|it| it.settings.target == op.target);
        let is_meant =
            |site: &Site| op.cluster.as_ref().is_none_or(|wanted| means_cluster(wanted, &site.name, Some(site.id)));
        let sources = Vec::from_iter(of_target.filter_map(|it| it.settings.source.clone()).filter(is_meant));
        if sources.is_empty() {
            let text = format!("No such cluster is followed through '{}'; see 'cardume standby list'", op.target);
            return Err(wrong_state(text).into());
        }
        Ok(sources)
    };
    let sources: Vec<Site> = ctx.step("check", check).await?;
    let end = |site: &Site| command(SubscriptionChange::End { target: op.target.clone(), source: site.id });
    let commands = sources.iter().map(end).collect();
    ctx.commit("end", commands).await?;
    ctx.log("New instances get no copies any more. The copies that exist are still updated").await
}
