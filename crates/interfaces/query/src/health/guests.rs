//! Guests that are down, paused, out of reach or on the wrong node, have panicked, or fail their health check.

use model::availability::Cause;
use model::health::Severity::{Critical, Warning};
use model::params::HvParams;
use model::{AdminState, Instance, Provision, State};
use protocol::health::{Code, GuestState, NodeState};

use super::{Finding, Findings};

/// Seconds after which a job's step no longer excuses that a guest is down.
const LONG_STEP_THRESHOLD_S: u64 = 20;

pub(super) fn state_of(found: &Findings<'_>, instance: &Instance) -> GuestState {
    let owner = instance.owner.filter(|owner| !found.state.has_ended(*owner));
    let reported = match owner.map(|owner| found.survey.facts(owner.node)) {
        Some(None) => return GuestState::Unknown,
        Some(Some(facts)) => instance.run.and_then(|run| facts.guests.get(&run).copied()),
        None => None,
    };
    let is_changing = instance.provision != Provision::Ready
        || instance.migration.is_some()
        || found.survey.changing.contains(&instance.name);
    match reported {
        Some(state @ (GuestState::Running | GuestState::IoError | GuestState::Unknown)) => state,
        None if instance.want == AdminState::Up && is_kept_down(found, instance) => GuestState::Down,
        _ if is_changing => GuestState::Changing,
        Some(GuestState::Paused) => GuestState::Paused,
        _ if instance.want == AdminState::Up => GuestState::Down,
        _ => GuestState::Stopped,
    }
}

/// Returns whether the job that a guest's start waits for is at long work, rather than between a stop and a start.
fn is_kept_down(found: &Findings<'_>, instance: &Instance) -> bool {
    let holder = found.survey.observed.as_ref().and_then(|observed| observed.guest_holders.get(&instance.name));
    let Some(job) = holder.and_then(|id| found.state.jobs.get(id)) else { return false };
    let steps = job.ops.iter().flat_map(|op| op.steps.values());
    let progress = steps.map(|step| step.done.as_ref().map_or(step.begun, |done| done.at));
    let last = progress.chain(job.ops.iter().filter_map(|op| op.exec)).max();
    !matches!(instance.provision, Provision::Creating(_) | Provision::Removing(_))
        && last.is_some_and(|at| at.has_elapsed(LONG_STEP_THRESHOLD_S, found.survey.now))
}

/// Whether a paused guest has not run since it was created or stopped, as after `startup --paused`.
fn was_started_paused(state: &State, instance: &Instance) -> bool {
    state.availability.get(&instance.id).is_none_or(|it| it.down() == Some(Cause::Stop))
}

fn is_asleep(found: &Findings<'_>, instance: &Instance) -> bool {
    let facts = found.survey.facts(instance.primary);
    facts.zip(instance.run).is_some_and(|(facts, run)| facts.probes.asleep.contains(&run))
}

pub(super) fn check(found: &mut Findings<'_>) {
    unexpected(found);
    for instance in found.instances() {
        let (name, node) = (&instance.name, found.state.node_name(instance.primary));
        health_check(found, instance);
        crash_dump(found, instance);
        halted(found, instance);
        unplugged_usb(found, instance);
        unmanaged(found, instance);
        match state_of(found, instance) {
            GuestState::Running | GuestState::Stopped => {}
            GuestState::Paused if is_asleep(found, instance) => {
                let advice =
                    format!("Wake it with 'cardume instance startup {name}', and switch suspending off in the guest.");
                found.add(Code::GuestPaused, name, Critical, format!("{name} has gone to sleep on {node}."), advice);
            }
            GuestState::Paused if was_started_paused(found.state, instance) => {}
            GuestState::Changing | GuestState::Unknown => {
                found.keep(Code::GuestDown, name);
                found.keep(Code::GuestPaused, name);
            }
            GuestState::Down => match found.node_state(instance.primary) {
                NodeState::Maintenance | NodeState::ShutDown => {
                    let text = format!("{name} is stopped while {node} is out of service.");
                    found.add(Code::GuestDown, name, Warning, text, "It starts when its node is back in service.");
                }
                _ => {
                    let advice = format!("'cardume why {name}' shows the cause, and how to start it.");
                    found.add(Code::GuestDown, name, Critical, format!("{name} should run, but is down."), advice);
                }
            },
            GuestState::IoError => {
                let text = format!("{name} is paused on {node} after an I/O error.");
                let advice = "Its storage is full or failing. The guest resumes by itself when that is repaired.";
                found.add(Code::GuestPaused, name, Critical, text, advice);
                let text = format!("is paused after an I/O error on node {node}. {advice}");
                found.for_verify.push(Finding::error("EINSTANCEFAULTYDISK", "instance", name, text));
            }
            GuestState::Paused => {
                let advice = format!(
                    "If its node has lost the majority, it resumes when that is back. Otherwise 'cardume instance \
                     startup {name}' resumes it, unless a signal has stopped its process."
                );
                found.add(Code::GuestPaused, name, Critical, format!("{name} is paused on {node}."), advice);
            }
        }
    }
}

fn unexpected(found: &mut Findings<'_>) {
    for (_, node, guests) in found.probed(Code::GuestUnexpected, |probes| probes.unexpected_guests.as_ref()) {
        let names = Vec::from_iter(guests.difference(&found.survey.changing).map(String::as_str)).join(", ");
        if !names.is_empty() {
            let text = format!("{node} has guests that should not run there: {names}.");
            let advice =
                "They may use the addresses and disks of other guests. Kill their processes or domains on that node.";
            found.add(Code::GuestUnexpected, node, Critical, text, advice);
        } else if !guests.is_empty() {
            found.keep(Code::GuestUnexpected, node);
        }
    }
}

fn unmanaged(found: &mut Findings<'_>, instance: &Instance) {
    let (name, Some(run)) = (&instance.name, instance.run) else { return };
    let Some(facts) = found.survey.facts(instance.primary) else { return found.keep(Code::GuestUnmanaged, name) };
    if let Some(why) = facts.probes.unmanaged.get(&run) {
        let node = found.state.node_name(instance.primary);
        let text = format!("{name} may still work, but {node} cannot examine or control it: {why}.");
        let advice = format!(
            "It can't be migrated or asked to shut down. Save its work from inside, and run 'cardume instance reboot \
             {name}', which kills it and starts it again."
        );
        found.add(Code::GuestUnmanaged, name, Critical, text, advice);
    }
}

fn crash_dump(found: &mut Findings<'_>, instance: &Instance) {
    let name = &instance.name;
    match (found.survey.facts(instance.primary), instance.run) {
        (None, Some(_)) => found.keep(Code::CrashDump, name),
        (Some(facts), Some(run)) if facts.probes.crash_dumps.contains(&run) => {
            let advice = format!(
                "It should reboot by itself; see 'cardume instance console {name}'. The dump is on its own disk."
            );
            found.add(
                Code::CrashDump,
                name,
                Warning,
                format!("{name} has panicked, and has begun a crash dump."),
                advice,
            );
        }
        _ => {}
    }
}

/// Nothing restarts such a guest: the same boot would fail again, and a console's text is weak evidence for a kill.
fn halted(found: &mut Findings<'_>, instance: &Instance) {
    let (name, Some(run)) = (&instance.name, instance.run) else { return };
    let Some(facts) = found.survey.facts(instance.primary) else { return found.keep(Code::GuestHalted, name) };
    if let Some(what) = facts.probes.halted.get(&run) {
        let advice = format!(
            "'cardume instance console {name}' shows why. Repair that, then run 'cardume instance reboot {name}'."
        );
        found.add(Code::GuestHalted, name, Critical, format!("{name} {what}."), advice);
    }
}

fn unplugged_usb(found: &mut Findings<'_>, instance: &Instance) {
    let (name, Some(run)) = (&instance.name, instance.run) else { return };
    let Some(by_run) = found.survey.facts(instance.primary).and_then(|facts| facts.probes.unplugged_usb.as_ref())
    else {
        return found.keep(Code::UsbUnplugged, name);
    };
    let Some(devices) = by_run.get(&run) else { return };
    let devices = Vec::from_iter(devices.iter().map(ToString::to_string)).join(", ");
    let node = found.state.node_name(instance.primary);
    let text = format!("{name} has lost USB devices that were unplugged from {node}: {devices}.");
    let advice = format!("Plug them in again. The guest gets them back with 'cardume instance reboot {name}'.");
    found.add(Code::UsbUnplugged, name, Warning, text, advice);
}

fn health_check(found: &mut Findings<'_>, instance: &Instance) {
    let (name, state) = (&instance.name, found.state);
    let hv = || HvParams::decode(&state.hvparams_of(instance, &instance.hvparams));
    match found.survey.facts(instance.primary).and_then(|facts| facts.probes.checks.get(&instance.run?)) {
        _ if instance.want != AdminState::Up || instance.owner.is_none() && !found.survey.changing.contains(name) => {}
        Some(Err(why)) => {
            let restart = match hv().health_restart {
                0 => String::new(),
                seconds => {
                    format!(" It is restarted if this lasts for {seconds} s, unless its node or disks have a problem.")
                }
            };
            let advice = format!("Look at the guest with 'cardume instance console {name}'.{restart}");
            found.add(Code::CheckFailing, name, Critical, format!("{name} fails its health check: {why}."), advice);
        }
        None if super::recorded(state, Code::CheckFailing, name).is_some() && hv().health_check.is_some() => {
            found.keep(Code::CheckFailing, name);
        }
        Some(Ok(())) | None => {}
    }
}
