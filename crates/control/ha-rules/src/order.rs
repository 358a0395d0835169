//! Start order: an instance waits for those that its rules name, but not for ever (T9).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::rules::Rule;
use model::{AdminState, HistoryEvent, Instance, InstanceId, NodeId, Provision, RunId, State, Timestamp};

use crate::Now;
use crate::mutant::{ActiveMutant, Mutant};

/// A wait that nobody has asked about for this long has ended. Those that go on are polled every few seconds.
const WAIT_TTL: Duration = Duration::from_secs(30);

/// Returns whether a rule may delay an instance's start. One that resumes from a checkpoint does not boot.
pub fn is_ordered(state: &State, instance: &Instance) -> bool {
    state.rules_of(instance).any(|(_, rule)| !rule.after.is_empty()) && !state.ft.sessions.contains_key(&instance.id)
}

fn dependencies<'a>(state: &'a State, rule: &'a Rule) -> impl Iterator<Item = &'a Instance> {
    let should_run = |it: &&Instance| it.want == AdminState::Up && it.provision == Provision::Ready;
    state.instances.values().filter(should_run).filter(|it| !it.tags.is_disjoint(&rule.after))
}

/// Returns an instance that should start before this one, and has not yet run for the rule's delay.
pub fn awaited<'a>(
    state: &'a State,
    instance: &'a Instance,
    now: Timestamp,
    has_lease: impl Fn(NodeId) -> bool,
) -> Option<&'a Instance> {
    state.rules_of(instance).find_map(|(tag, rule)| {
        let is_up = |since: Timestamp| rule.delay_s == 0 || since.has_elapsed(rule.delay_s, now);
        let mut others = dependencies(state, rule).filter(|it| follows(tag, rule, &instance.tags, &it.tags));
        // After a cold start, the state still has the runs of a node that has not come back.
        others.find(|it| !(has_lease(it.primary) && running_since(state, it).is_some_and(is_up)))
    })
}

/// Returns whether the rule of `tag` orders two instances, given by their tags. It does not if each would wait for the other.
fn follows(tag: &str, rule: &Rule, later: &BTreeSet<String>, earlier: &BTreeSet<String>) -> bool {
    let waits = |one: &BTreeSet<String>, other: &BTreeSet<String>| one.contains(tag) && !other.is_disjoint(&rule.after);
    waits(later, earlier) && !waits(earlier, later)
}

/// Returns how long after one instance another starts, both given by their tags. `None` if no rule orders them.
pub fn delay_between(
    rules: &BTreeMap<String, Rule>,
    earlier: &BTreeSet<String>,
    later: &BTreeSet<String>,
) -> Option<Duration> {
    let own = later.iter().filter_map(|tag| rules.get_key_value(tag));
    own.filter(|(tag, rule)| follows(tag, rule, later, earlier))
        .map(|(_, rule)| Duration::from_secs(rule.delay_s))
        .max()
}

/// Divides stopped instances, given with their tags, into batches that are started one after another, each after a delay.
/// Instances that wait for each other in a cycle start together.
pub fn batches(
    rules: &BTreeMap<String, Rule>,
    instances: &BTreeMap<String, BTreeSet<String>>,
) -> Vec<(Duration, Vec<String>)> {
    let (mut batches, mut now_s) = (Vec::new(), 0);
    let mut started = BTreeMap::<&String, u64>::new();
    while started.len() < instances.len() {
        // How many others must start first, also indirectly, and when the dependencies that were started have booted.
        let readiness = |name: &String, tags| {
            let (mut missing, mut at_s) = (BTreeSet::from([name]), now_s);
            let (mut seen, mut pending) = (BTreeSet::new(), Vec::<&BTreeSet<String>>::from([tags]));
            while let Some(tags) = pending.pop() {
                let own = tags.iter().filter_map(|tag| rules.get_key_value(tag));
                for (tag, rule) in own.filter(|(tag, rule)| !rule.after.is_empty() && seen.insert(*tag)) {
                    for (other, its_tags) in instances.iter().filter(|(_, other)| follows(tag, rule, tags, other)) {
                        match started.get(other) {
                            Some(since_s) => at_s = at_s.max(since_s + rule.delay_s),
                            None => pending.extend(missing.insert(other).then_some(its_tags)),
                        }
                    }
                }
            }
            (missing.len() - 1, at_s)
        };
        let mut waiting = BTreeMap::<_, Vec<&String>>::new();
        for (name, tags) in instances.iter().filter(|(name, _)| !started.contains_key(name)) {
            waiting.entry(readiness(name, tags)).or_default().push(name);
        }
        let Some(((_, at_s), names)) = waiting.pop_first() else { break };
        started.extend(names.iter().map(|name| (*name, at_s)));
        batches.push((Duration::from_secs(at_s - now_s), names.into_iter().cloned().collect()));
        now_s = at_s;
    }
    batches
}

/// Returns when the cluster started an instance's run, or the earliest time if an administrator did. `None` if it does
/// not run.
fn running_since(state: &State, instance: &Instance) -> Option<Timestamp> {
    let current = instance.run.filter(|_| instance.owner.is_some_and(|owner| !state.has_ended(owner)))?;
    let recorded = state.history.iter().rev().find_map(|record| match record.what {
        HistoryEvent::Started { run, .. } if run == current => Some(Some(record.at)),
        HistoryEvent::TakenOver { run, .. }
        | HistoryEvent::NotStarted { run, .. }
        | HistoryEvent::Crashed { run, .. } => (run == current).then_some(None),
        _ => None,
    });
    recorded.unwrap_or_else(|| {
        // A restart owns its run before it has started it.
        let restarts = state.jobs_in_progress().flat_map(|job| &job.ops).any(|op| op.restarts(&instance.name));
        (!restarts).then_some(Timestamp(0))
    })
}

/// Returns the longest wait: the times of the instance's rules, and of all rules of what it waits for. An instance thus
/// outwaits its dependencies, even if those start only at their own timeout.
fn timeout(state: &State, instance: &Instance) -> Duration {
    let (mut seen, mut pending, mut seconds) = (BTreeSet::new(), vec![instance], 0);
    while let Some(instance) = pending.pop() {
        for (_, rule) in state.rules_of(instance).filter(|(tag, rule)| !rule.after.is_empty() && seen.insert(*tag)) {
            seconds += rule.delay_s + rule.timeout_s;
            pending.extend(dependencies(state, rule));
        }
    }
    Duration::from_secs(seconds)
}

struct Wait {
    deadline: Now,
    asked: Now,
}

/// One master's record of the starts that it delays.
#[derive(Default)]
pub struct StartOrder {
    waits: BTreeMap<(InstanceId, Option<RunId>), Wait>,
}

impl StartOrder {
    /// Returns whether the start of an instance has to wait. `is_blocked` says whether there is an [`awaited`] one.
    pub fn delays(
        &mut self,
        now: Now,
        state: &State,
        instance: &Instance,
        is_blocked: bool,
        broken: ActiveMutant,
    ) -> bool {
        let key = (instance.id, instance.run);
        self.waits.retain(|other, wait| now < wait.asked + WAIT_TTL && (is_blocked || *other != key));
        if !is_blocked || broken.is(Mutant::StartsInAnyOrder) {
            return false;
        }
        let wait =
            self.waits.entry(key).or_insert_with(|| Wait { deadline: now + timeout(state, instance), asked: now });
        wait.asked = now;
        now < wait.deadline || broken.is(Mutant::WaitsForEver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add, cluster, vm};

    /// Returns running instances with these tags, one letter each. b starts after a, c after b, and y after x.
    fn tagged(tags: &[&str]) -> State {
        let mut state = cluster();
        for (number, tags) in (1..).zip(tags) {
            add(&mut state, number, 128, 5, &[1, 2]);
            state.instances.get_mut(&vm(number)).unwrap().tags = tags.chars().map(String::from).collect();
        }
        for (tag, earlier) in [("b", "a"), ("c", "b"), ("y", "x")] {
            let rule = Rule { after: [earlier.into()].into(), delay_s: 1, timeout_s: 9, affinity: None };
            std::sync::Arc::make_mut(&mut state.placement).rules.insert(tag.into(), rule);
        }
        state
    }

    #[test]
    fn timeouts_add_up_along_a_chain_and_end_in_a_cycle() {
        let seconds = |state: State| Vec::from_iter(state.instances.values().map(|it| timeout(&state, it).as_secs()));
        assert_eq!(seconds(tagged(&["a", "b", "cx", "y"])), [0, 10, 20, 30]);
        assert_eq!(seconds(tagged(&["ay", "bx"])), [20, 20]);
    }

    #[test]
    fn batches_keep_the_order_and_omit_no_instance() {
        let mut rules = tagged(&[]).placement.rules.clone();
        rules.get_mut("y").unwrap().delay_s = 60;
        for (names, expected) in [
            ("c b a x y z", "0 a x z, 1 b, 1 c, 58 y"),
            ("c y", "0 c y"),
            ("ab ba b", "0 ab ba, 1 b"),
            ("ay ya bx c", "0 ay bx ya, 1 c"),
            ("", ""),
        ] {
            let instances = names.split_whitespace().map(|it| (it.into(), it.chars().map(String::from).collect()));
            let all = batches(&rules, &instances.collect());
            let all = all.iter().map(|(delay, names)| format!("{} {}", delay.as_secs(), names.join(" ")));
            assert_eq!(Vec::from_iter(all).join(", "), expected);
        }
    }

    #[test]
    fn only_an_instance_that_should_run_and_may_not_is_awaited() {
        let waits =
            |state: &State, lease| awaited(state, &state.instances[&vm(2)], Timestamp(u64::MAX), |_| lease).is_some();
        let mut state = tagged(&["a", "b"]);
        assert!(!waits(&state, true) && waits(&state, false) && waits(&state.after_death(NodeId(1)), true));
        state.instances.get_mut(&vm(1)).unwrap().want = AdminState::Down;
        assert!(!waits(&state, false) && !waits(&tagged(&["ab", "ab"]), false));
    }
}
