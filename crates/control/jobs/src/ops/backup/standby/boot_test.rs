//! `OP_STANDBY_TEST`: boots copies on a network of their own, and discards what they write.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use model::network::Overlay;
use model::{InstanceId, Level, Timestamp, capabilities};
use protocol::Failure;
use protocol::agent::{NetworkFeature, calls};
use protocol::boot_test::BootWatch;
use protocol::op::StandbyTest;
use protocol::op::replies::{Booted, Evidence};
use serde::{Deserialize, Serialize};

use super::{Batches, copy_of, find_all, join, start_all, start_order, undo};
use crate::context::{ABORT_STEP, Context, Halt, HaltExt};
use crate::ops::backup::boot_test;
use crate::ops::backup::boot_test::result::Tested;
use crate::ops::instance::{current_run, find_id};
use crate::ops::network::preflight::check_servers;
use crate::ops::snapshot::has_snapshots;
use crate::ops::{wrong_input, wrong_state};

/// The guests are configured for their real networks, and learn a smaller MTU between servers by path MTU discovery.
const MTU: u16 = 1500;
/// A copy is not updated during its test.
const MAX_KEEP_S: u64 = 86_400;

#[derive(Serialize, Deserialize)]
struct Plan {
    copies: Vec<InstanceId>,
    batches: Batches,
    network: Overlay,
}

type Outcomes = BTreeMap<String, Result<Evidence, Failure>>;

pub async fn run(ctx: &Context, op: StandbyTest) -> Result<BTreeMap<String, Booted>, Halt> {
    let plan = ctx.step("check", || check(ctx, &op)).await?;
    let outcomes = ctx.attempt(ABORT_STEP, || ctx.step("booted", || boot(ctx, &op, &plan))).await?;
    let mut failures = BTreeMap::new();
    for (name, id) in op.instance_names.iter().zip(&plan.copies) {
        let undone = undo::settle(&ctx.stage(&format!("after-{name}")), *id).await;
        if let Err(failure) = undone.reword(|why| format!("its changes are not discarded yet: {why}")).caught()? {
            failures.insert(name.clone(), failure);
        }
    }
    let (mut result, mut unproven) = (BTreeMap::new(), Vec::new());
    for (name, outcome) in outcomes? {
        match outcome {
            Ok(Evidence::Writes) => unproven.push(name),
            Ok(evidence) => _ = result.insert(name, Booted { evidence }),
            Err(failure) => drop(failures.entry(name).or_insert(failure)),
        }
    }
    if failures.is_empty() && !unproven.is_empty() {
        let what = format!("the copy of {}", unproven.join(", and of "));
        return Err(boot_test::unproven(ctx, &what, "repeat the test with --keep and look at its console").into());
    }
    if failures.is_empty() {
        return ctx.log("The test has passed, and its changes are discarded").await.map(|()| result);
    }
    let text = format!("The test has failed for {}. To look at a console, repeat it with --keep", join(&failures));
    Err(Failure::failed(text).into())
}

/// Keeps a copy's result, with a picture of its screen. A replay tests the copy again, and replaces both.
async fn record(
    ctx: &Context,
    id: InstanceId,
    began: Timestamp,
    outcome: &Result<Evidence, Failure>,
) -> Result<(), Halt> {
    let state = ctx.state();
    if state.level < Level::BOOT_TESTS || ctx.was_killed() {
        return Ok(());
    }
    let (instance, (copy, content)) = (find_id(&state, id)?, copy_of(&state, id)?);
    let mut tested = Tested::since(ctx, began, outcome.clone());
    if let Some(run) = current_run(&state, instance).filter(|_| capabilities::hypervisor(&instance.hypervisor).screen) {
        let saved =
            ctx.call(instance.primary, calls::SavePicture { instance: id, job: ctx.job(), run }).await.caught()?;
        tested.picture = matches!(saved, Ok(true)).then_some(instance.primary);
    }
    ctx.propose(vec![tested.command(ctx, id, &copy.settings.target, &content.backup)]).await.map(drop)
}

async fn check(ctx: &Context, op: &StandbyTest) -> Result<Plan, Halt> {
    boot_test::check_timeout(op.timeout)?;
    if op.keep_s > MAX_KEEP_S {
        return Err(wrong_input("A test can keep its guests running for at most a day").into());
    }
    let state = ctx.state();
    let copies = find_all(&state, &op.instance_names)?;
    for (name, id) in op.instance_names.iter().zip(&copies) {
        copy_of(&state, *id)?;
        if !has_snapshots(find_id(&state, *id)?) {
            return Err(wrong_state(format!(
                "The standby copy '{name}' can't have snapshots, so a test could not be undone. Nothing was changed; \
                 'cardume backup verify --boot {name}' boots its backup"
            ))
            .into());
        }
    }
    if state.level >= Level::BOOT_TESTS {
        let names = Vec::from_iter(op.instance_names.iter().map(String::as_str));
        boot_test::memory::check(ctx, &names).await?;
    }
    // The isolation needs the same table of nftables as DHCP.
    check_servers(ctx, NetworkFeature::Dhcp).await?;
    let private = state.networks.values().filter_map(|network| network.settings.private);
    let taken = Vec::from_iter(private.chain(state.sites.copies.values().filter_map(|copy| copy.test)));
    let mut network = Overlay { id: ctx.new_uuid().as_u128() as u16, mtu: MTU };
    while taken.iter().any(|other| other.id == network.id) {
        network.id = network.id.wrapping_add(1);
    }
    Ok(Plan { batches: start_order(&state, &copies), copies, network })
}

async fn boot(ctx: &Context, op: &StandbyTest, plan: &Plan) -> Result<Outcomes, Halt> {
    for (name, id) in op.instance_names.iter().zip(&plan.copies) {
        let ctx = ctx.stage(&format!("before-{name}"));
        undo::settle(&ctx, *id).await?;
        undo::begin(&ctx, *id, Some(plan.network)).await?;
    }
    let began = ctx.now();
    let not_started = &start_all(ctx, &plan.batches).await?;
    let watches = op.instance_names.iter().zip(&plan.copies).map(|(name, id)| async move {
        let outcome = match not_started.get(name) {
            Some(failure) => Err(failure.clone()),
            None => boot_test::watch(ctx, name, BootWatch::new(op.timeout)).await.caught()?,
        };
        record(ctx, *id, began, &outcome).await?;
        Ok((name.clone(), outcome))
    });
    let watch_all = || async { ctx.unless_killed(join_all(watches)).await?.into_iter().collect() };
    let outcomes: Outcomes = ctx.step("watch", watch_all).await?;
    for (name, outcome) in &outcomes {
        match outcome {
            Ok(Evidence::Writes) => ctx.warn(format!("Whether the standby copy {name} boots is unknown")).await?,
            Ok(evidence) => ctx.log(format!("The standby copy {name} boots: {}", evidence.describe())).await?,
            Err(failure) => ctx.warn(format!("The standby copy {name} was not seen to boot: {}", failure.text)).await?,
        }
    }
    if op.keep_s > 0 {
        let (time, job) = (protocol::op::duration_text(op.keep_s), ctx.job());
        ctx.log(format!("* keeping them for {time}; 'cardume job cancel --kill {job}' ends the test")).await?;
        let end = ctx.step("keep", || async { Ok(ctx.now().plus_seconds(op.keep_s)) }).await?;
        let left = Duration::from_micros(end.0.saturating_sub(ctx.now().0)).min(Duration::from_secs(op.keep_s));
        // A kill is the ordinary way to end it, and changes nothing about its result.
        let _ = ctx.unless_killed(ctx.world().sleep(left)).await.caught()?;
    }
    Ok(outcomes)
}
