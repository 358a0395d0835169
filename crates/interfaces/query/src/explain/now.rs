//! Describes the current status of an instance or a node.

use std::collections::BTreeSet;

use ha_rules::takeover::plan_without;
use model::capabilities::StorageKind;
use model::ft::{FtState, Recovery};
use model::{AdminState, Disk, HistoryEvent, Instance, Job, NodeGeneration, NodeId, Provision, State};
use placement::{Demand, Purpose, Target};
use protocol::agent::Facts;

use super::events::with_full_stop;
use super::{Observations, join_names, node_names, seconds};
use crate::ft;
use crate::health::{replicas, rewind};

/// Describes where an instance runs or why it does not, the status of its disks, and what happens if its node dies.
pub fn instance(state: &State, observed: &Observations, instance: &Instance) -> Vec<String> {
    let name = &instance.name;
    let owner = instance.owner;
    let mut now = match instance.provision {
        Provision::Creating(job) => vec![match state.holds_former_disks_of(instance.id) {
            Some(restored) => format!("{name} has the former disks of {} until its restore ends.", restored.name),
            None => format!("{name} is being created by job {job}."),
        }],
        Provision::Removing(job) => vec![format!("{name} is being removed by job {job}.")],
        Provision::Converting(job) => vec![format!("The disks of {name} are being converted by job {job}.")],
        Provision::Ready => match owner {
            None if state.awaits_reunion(instance) => vec![format!("{name} does not run.")],
            None => awaiting(state, instance).map_or_else(|| idle(state, observed, instance), |text| vec![text]),
            Some(owner) if state.has_ended(owner) => orphaned(state, observed, instance, owner)
                .into_iter()
                .chain(no_copy(state, observed, instance))
                .collect(),
            Some(owner) => {
                let runs = |facts: &Facts| facts.instances.iter().any(|live| Some(live.run) == instance.run);
                let is_down =
                    instance.want == AdminState::Up && observed.facts.get(&owner.node).is_some_and(|it| !runs(it));
                let cause = if is_down {
                    obstacle(state, observed, instance).or_else(|| last_failure(state, instance))
                } else {
                    no_copy(state, observed, instance)
                };
                std::iter::once(owned(state, observed, instance, owner)).chain(cause).collect()
            }
        },
    };
    if state.awaits_reunion(instance) {
        let when = if instance.is_being_reunited() { "now" } else { "once their nodes are up" };
        now.push(format!("Its disks are in sync on different nodes. It can start after a resync, which runs {when}."));
    }
    now.extend(start_order(state, observed, instance));
    now.extend(restart_delay(state, observed, instance));
    if let Some(migration) = instance.migration {
        let to = state.node_name(migration.to.node);
        now.push(format!("It is migrating to {to}; the source node owns it until the migration completes."));
    }
    now.extend(instance.disks.iter().enumerate().map(|(index, it)| disk(state, observed, instance, index, it)));
    now.extend(owner.and_then(|owner| takeover_prospect(state, observed, instance, owner)));
    now.extend(fault_tolerance(state, instance));
    now
}

/// Says whether a takeover would resume the guest, and whether the last one did.
fn fault_tolerance(state: &State, instance: &Instance) -> Vec<String> {
    let Some(ft) = ft::committed(state, instance) else { return Vec::new() };
    let next = match ft.state {
        FtState::Off => None,
        FtState::Protected => {
            ft.backup.map(|node| format!("It is protected: {node} stores its checkpoints, and can resume it."))
        }
        FtState::Syncing | FtState::Unprotected => {
            let why = with_full_stop(&ft::why_unprotected(state, instance));
            Some(format!("It has ft=on, but is not protected: {why}"))
        }
    };
    let last = state.ft.recoveries.get(&instance.id).map(|recovery| match recovery {
        Recovery::Resumed => "Its last takeover resumed it from a checkpoint.".to_owned(),
        Recovery::Booted(why) => format!("Its last takeover booted it: {}", with_full_stop(why)),
    });
    let earlier = if ft.state == FtState::Protected { ft::interruption(state, instance) } else { None };
    let earlier = earlier.map(|last| {
        let (time, why) = (protocol::format::date_time_utc(last.at), with_full_stop(&last.reason.to_string()));
        format!("Its protection was interrupted at {time}: {why}")
    });
    next.into_iter().chain(earlier).chain(last).collect()
}

/// Names the instance for which a start would wait now.
fn start_order(state: &State, observed: &Observations, instance: &Instance) -> Option<String> {
    let is_down = |facts: &&Facts| facts.instances.iter().all(|live| Some(live.run) != instance.run);
    let may_wait = instance.want == AdminState::Up && ha_rules::order::is_ordered(state, instance);
    let facts = observed.facts.get(&instance.primary).filter(is_down).filter(|_| may_wait)?;
    let other =
        ha_rules::order::awaited(state, instance, model::Timestamp(facts.time), |node| observed.has_lease(node))?;
    Some(format!("Its automatic start waits for {}, at most until the timeout in 'cardume rule list'.", other.name))
}

/// Names the job that a guest waits for, if it should run and is known to be down.
fn restart_delay(state: &State, observed: &Observations, instance: &Instance) -> Option<String> {
    let is_down = match instance.owner.filter(|owner| !state.has_ended(*owner)) {
        Some(owner) => observed.facts.get(&owner.node)?.instances.iter().all(|live| Some(live.run) != instance.run),
        None => true,
    };
    if !is_down || instance.want != AdminState::Up || instance.provision != Provision::Ready {
        return None;
    }
    let restarts = |job: &&Job| !job.status.is_final() && job.ops.iter().any(|op| op.restarts(&instance.name));
    let holder = observed.guest_holders.get(&instance.name).and_then(|id| state.jobs.get(id));
    if let Some(job) = holder.filter(|job| !restarts(job)) {
        let (id, summary) = (job.id, &job.ops.iter().find(|op| !op.status.is_final())?.summary);
        return Some(format!("Its start waits for job {id}, {summary}. 'cardume job cancel --kill {id}' ends that."));
    }
    if let Some(job) = state.jobs.values().find(restarts) {
        return Some(format!("Its restart is job {}, which is {}.", job.id, job.status.as_str()));
    }
    let now = model::Timestamp(observed.facts.get(&instance.primary)?.time);
    let advice = "Automatic restarts are paused; 'cardume cluster watcher continue' resumes them.";
    state.is_watcher_paused(now).then(|| advice.to_owned())
}

/// Describes an instance that should run, but whose node is in a planned outage.
fn awaiting(state: &State, instance: &Instance) -> Option<String> {
    let node = state.nodes.get(&instance.primary).filter(|_| instance.want == AdminState::Up)?;
    Some(format!(
        "{} starts when its node is back in service: {} {}.",
        instance.name,
        node.name,
        node.why_unavailable()?
    ))
}

/// Describes an instance without an owner.
fn idle(state: &State, observed: &Observations, instance: &Instance) -> Vec<String> {
    let name = &instance.name;
    let down = format!("{name} does not run, although it should");
    match (instance.want, obstacle(state, observed, instance)) {
        (AdminState::Down, obstacle) => {
            std::iter::once(format!("{name} is stopped, as configured.")).chain(obstacle).collect()
        }
        (AdminState::UserDown, Some(obstacle)) => {
            vec![format!("{name} is stopped: its guest powered itself off."), obstacle]
        }
        (AdminState::UserDown, None) => {
            vec![format!(
                "{name} is stopped: its guest powered itself off. 'cardume instance startup {name}' starts it."
            )]
        }
        (AdminState::Offline, _) if state.sites.is_copy(instance.id) => {
            vec![format!("{name} is a stopped standby copy; see 'cardume standby list'.")]
        }
        (AdminState::Offline, _) => vec![format!("{name} is stopped and marked offline.")],
        (AdminState::Up, Some(obstacle)) => {
            vec![
                format!("{down}."),
                obstacle,
                format!("Once that is fixed, 'cardume instance startup {name}' starts it."),
            ]
        }
        (AdminState::Up, None) => {
            let advice =
                format!("{down}: it stopped, and no node owns it. 'cardume instance startup {name}' starts it.");
            std::iter::once(advice).chain(last_failure(state, instance)).collect()
        }
    }
}

/// Returns what prevents an instance from starting on its primary node.
fn obstacle(state: &State, observed: &Observations, instance: &Instance) -> Option<String> {
    if let Some(cause) = went_back(state, instance).or_else(|| no_copy(state, observed, instance)) {
        return Some(cause);
    }
    let node = instance.primary;
    let target = Target::new(state, node, observed.hosts.get(&node), Some(&instance.name));
    let demand = Demand { in_sync: false, ..Demand::new(state, instance, Purpose::Start) };
    let obstacle = placement::check(state, &demand, &target).err()?;
    Some(format!("It can't be started on {}: {}", state.node_name(node), with_full_stop(&obstacle.to_string())))
}

/// Says so, with the way out, if a member of a disk has failed, and no other can be used.
fn no_copy(state: &State, observed: &Observations, instance: &Instance) -> Option<String> {
    let failure = |disk: &Disk, node: NodeId| observed.failed.get(&(disk.id, node));
    let (index, node, why) = instance.disks.iter().enumerate().find_map(|(index, disk)| {
        let members = disk.mirror.as_ref()?.replicas.values().filter(|it| it.member.is_some());
        let present = members.filter(|it| state.live(it.node).is_some());
        let failures: Option<Vec<_>> = present.map(|it| Some((index, it.node, failure(disk, it.node)?))).collect();
        failures?.into_iter().next()
    })?;
    let nodes = std::iter::once(instance.primary).chain(instance.secondaries.iter().copied());
    let others = nodes.filter(|node| instance.disks.iter().all(|disk| failure(disk, *node).is_none())).collect();
    let (node, advice) = (state.node_name(node), replicas::advice_without_copy(state, instance, &others));
    Some(format!("It has no usable copy of disk/{index}: the replica on {node} has failed ({why}). {advice}"))
}

/// Says so, with the way out, if an instance can't start because its data went back in time.
fn went_back(state: &State, instance: &Instance) -> Option<String> {
    let nodes = BTreeSet::from_iter(instance.rewound_nodes());
    let is_blocked = instance.lacks_current_data() || nodes.contains(&instance.primary);
    let advice = rewind::advice(state, instance).filter(|_| is_blocked)?;
    Some(format!("It can't be started: its data on {} went back in time. {advice}", node_names(state, nodes)))
}

/// Why its last start failed, if it did.
fn last_failure(state: &State, instance: &Instance) -> Option<String> {
    state.history.iter().rev().find_map(|record| match &record.what {
        HistoryEvent::NotStarted { instance: id, node, run, reason, .. } if *id == instance.id => {
            let is_last = instance.run.is_none_or(|newest| newest == *run);
            let text = format!("Its last start, on {}, failed: {}", state.node_name(*node), with_full_stop(reason));
            Some(is_last.then_some(text))
        }
        HistoryEvent::Started { instance: id, .. } | HistoryEvent::Moved { instance: id, .. } if *id == instance.id => {
            Some(None)
        }
        _ => None,
    })?
}

/// Describes an instance whose owner is alive.
fn owned(state: &State, observed: &Observations, instance: &Instance, owner: NodeGeneration) -> String {
    let (name, node) = (&instance.name, state.node_name(owner.node));
    let Some(facts) = observed.facts.get(&owner.node) else {
        return format!("{name} belongs to {node}, which does not answer: it is not known whether it runs.");
    };
    match facts.instances.iter().find(|live| Some(live.run) == instance.run) {
        Some(live) if live.state == "running" => format!("{name} runs on {node}."),
        Some(live) if live.has_io_error() => format!(
            "{name} is paused on {node} after an I/O error: its storage is full or failing. It resumes by itself when that \
             is repaired."
        ),
        Some(live) if live.is_asleep() => {
            format!("{name} has gone to sleep on {node}. 'cardume instance startup {name}' wakes it.")
        }
        Some(live) if live.is_unmanaged() => format!(
            "{name} has a process on {node} and may still work, but {node} cannot examine or control it. 'cardume \
             instance reboot {name}' kills it and starts it again."
        ),
        Some(live) => format!("{name} is on {node}, but its guest is not running: it is {}.", live.state),
        None if instance.want == AdminState::Up => {
            format!("{name} should run on {node}, but has no process there: it has just stopped, or is starting.")
        }
        None => format!("{name} was on {node} and has stopped."),
    }
}

/// Describes an instance whose owner's generation has ended.
fn orphaned(state: &State, observed: &Observations, instance: &Instance, owner: NodeGeneration) -> Vec<String> {
    let (name, had) = (&instance.name, state.node_name(owner.node));
    let past = match state.nodes.get(&owner.node) {
        None => "has left the cluster",
        Some(node) if node.left => "was shut down",
        Some(node) if node.dead => "is dead",
        Some(_) => "has since rejoined in a new generation",
    };
    let mut now = vec![format!("{name} does not run: {had}, its last owner, {past}.")];
    if instance.want != AdminState::Up {
        now.push(format!("It is not meant to run: its admin state is {}.", instance.want.as_str()));
        return now;
    }
    let choice = plan_without(state, &observed.hosts, &observed.silent(state))
        .into_iter()
        .find(|choice| choice.instance == instance.id);
    match choice.map(|choice| choice.to) {
        Some(Ok(_)) if observed.guest_holders.contains_key(name) => {}
        Some(Ok((to, why))) => {
            now.push(format!("It is about to be taken over by {}: {}", state.node_name(to), with_full_stop(&why)))
        }
        Some(Err(why)) => {
            now.push(format!("No node takes it over: {}", with_full_stop(&why)));
            now.extend(recovery_advice(state, instance, owner));
        }
        None => {}
    }
    now
}

/// Advises the operator about an instance that cannot be taken over.
fn recovery_advice(state: &State, instance: &Instance, owner: NodeGeneration) -> Option<String> {
    if let Some(cause) = went_back(state, instance).filter(|_| instance.lacks_current_data()) {
        return Some(cause);
    }
    let has_all = |node: &NodeId| {
        let has = |disk: &Disk| disk.mirror.as_ref().is_some_and(|mirror| mirror.replica_on(*node).is_some());
        instance.disks.iter().all(has)
    };
    let to = instance.secondaries.iter().find(|node| has_all(node) && state.live(**node).is_some())?;
    let (had, to, name) = (state.node_name(owner.node), state.node_name(*to), &instance.name);
    if instance.mirrors().any(|mirror| mirror.unverified) {
        return Some(format!(
            "It does not restart automatically, even with {had} running. 'cardume instance failover \
             --ignore-consistency {name}' starts it. While {had} is down, run that only if it is powered off: writes \
             that reached only {had} are then lost."
        ));
    }
    Some(format!(
        "It restarts automatically when {had} is back. If {had} is powered off and stays off, 'cardume instance failover \
         --ignore-consistency {name}' starts it on {to} from the replicas there ('cardume node failover \
         --ignore-consistency {had}' does so for all of its instances). Writes that reached only {had} are then lost."
    ))
}

fn disk(state: &State, observed: &Observations, instance: &Instance, index: usize, disk: &Disk) -> String {
    let Some(mirror) = &disk.mirror else {
        let node = state.node_name(instance.primary);
        return match instance.disk_template.capabilities().storage {
            Some(StorageKind::SharedFiles) => format!("disk/{index} is a file on shared storage."),
            Some(StorageKind::Ceph) => {
                format!("disk/{index} is an image in Ceph, which fences a server that is declared dead.")
            }
            Some(StorageKind::Volumes) => format!("disk/{index} is a logical volume on {node}, and is not mirrored."),
            Some(StorageKind::Files | StorageKind::Replicas) | None => {
                format!("disk/{index} is a file on {node}, and is not mirrored.")
            }
        };
    };
    let dead = |node: NodeId| state.nodes.get(&node).is_none_or(|node| node.dead);
    let with_state = |node: NodeId| {
        let name = state.node_name(node);
        let how = if state.nodes.get(&node).is_some_and(|node| node.left) { "shut down" } else { "dead" };
        if dead(node) { format!("{name} ({how})") } else { name }
    };
    // List the primary node first.
    let mut replicas: Vec<_> = mirror.replicas.values().collect();
    replicas.sort_by_key(|replica| (replica.node != instance.primary, replica.node));
    let members = replicas.iter().filter(|replica| replica.member.is_some());
    let members: Vec<String> = members.map(|replica| with_state(replica.node)).collect();
    let only = if members.len() == 1 { " only" } else { "" };
    let members = if members.is_empty() { "no node".to_owned() } else { join_names(&members) };
    let mut text = format!("disk/{index} is in sync on {members}{only}");
    for replica in replicas.iter().filter(|replica| replica.member.is_none()) {
        let node = with_state(replica.node);
        if replica.left.v == 0 {
            text += &format!("; the replica on {node} is not complete yet");
        } else {
            text += &format!("; the replica on {node} is out of sync since version {}", replica.left);
        }
    }
    for replica in &replicas {
        if let Some(why) = observed.failed.get(&(disk.id, replica.node)) {
            text += &format!("; the replica on {} has failed ({why})", state.node_name(replica.node));
        }
    }
    if state.is_damaged(disk) {
        text += &format!("; it is damaged on {}", node_names(state, state.damaged_nodes(disk)));
    } else if mirror.differs() {
        text += "; its replicas differed when they were last compared";
    }
    if mirror.unverified {
        text += "; this is unverified after the forced recovery, so it is unknown which replica has the newest writes";
    }
    text + "."
}

/// Describes what happens to a running instance if its node dies.
fn takeover_prospect(
    state: &State,
    observed: &Observations,
    instance: &Instance,
    owner: NodeGeneration,
) -> Option<String> {
    let choices = observed.rehearse(state, owner.node);
    let choice = choices.into_iter().find(|choice| choice.instance == instance.id)?;
    let node = state.node_name(owner.node);
    Some(match choice.to {
        Ok((to, why)) => format!("If {node} dies, {} takes it over: {}", state.node_name(to), with_full_stop(&why)),
        Err(why) => format!("If {node} dies, no node takes it over: {}", with_full_stop(&why)),
    })
}

/// Describes a node's status, and what happens if it dies.
pub fn node(state: &State, observed: &Observations, id: NodeId) -> Vec<String> {
    let Some(node) = state.nodes.get(&id) else { return Vec::new() };
    let name = &node.name;
    let mut now = Vec::new();
    if let Some(master_term) = state.master_term.filter(|it| it.node == id) {
        now.push(format!("{name} is the master (term {}).", master_term.term));
    }
    now.push(match state.live(id) {
        Some(at) => format!("{name} is a member in generation {}.", at.generation),
        None if node.left => format!("{name} has left as planned. It joins again when it is back."),
        None if node.dead => {
            format!(
                "{name} is dead: its generation {} has ended. It starts a new one when it returns.",
                node.generation
            )
        }
        None => format!("{name} has not joined yet."),
    });
    now.extend(node.why_unavailable().filter(|_| !node.left).map(|why| format!("It {why}.")));
    if node.offline {
        now.push(
            "It is marked offline, so it is not contacted ('cardume node modify --offline=no' clears that).".into(),
        );
    }
    if node.drained {
        now.push("It is marked drained: it takes over instances only if no other node can.".into());
    }
    if !node.vm_capable || node.left {
        now.push("It runs no instances.".into());
        return now;
    }
    if let Some(why) = state.why_exempt(id) {
        now.push(format!(
            "{why}. Its guests run without a majority. If it dies, 'cardume node failover --ignore-consistency {name}' moves them."
        ));
    } else if node.armed {
        now.push(
            "It is armed: it pauses its guests when its lease expires, so it can be declared dead without an operator."
                .into(),
        );
    } else {
        let why = observed.why_unarmed(state, id);
        now.push(format!("It is not armed, so only an operator can declare it dead: {}", with_full_stop(&why)));
    }
    if let Some(left) = observed.grace.get(&id).filter(|left| !left.is_zero() && node.armed && !node.dead) {
        now.push(format!(
            "Its grace period ends in {}: the majority has only just formed. 'cardume ha set --grace' shortens it.",
            seconds(*left)
        ));
    }
    match observed.ages.get(&id) {
        Some(age) => now.push(format!("Its last lease was granted {} ago.", seconds(*age))),
        None => now.push("The current master has not granted it a lease yet.".into()),
    }
    let has = |instance: &&Instance| instance.owner.is_some_and(|owner| owner.node == id && !state.has_ended(owner));
    let mut has: Vec<String> = state.instances.values().filter(has).map(|instance| instance.name.clone()).collect();
    has.sort_by(|one, other| protocol::format::natural_cmp(one, other));
    match has.is_empty() {
        true => now.push("It owns no instances.".into()),
        false => now.push(format!("It owns {}.", join_names(&has))),
    }
    for choice in observed.rehearse(state, id) {
        let instance = state.instances.get(&choice.instance).map_or_else(String::new, |it| it.name.clone());
        now.push(match choice.to {
            Ok((to, why)) => {
                format!("If it dies, {} takes {instance} over: {}", state.node_name(to), with_full_stop(&why))
            }
            Err(why) => format!("If it dies, {instance} is not taken over: {}", with_full_stop(&why)),
        });
    }
    now
}
