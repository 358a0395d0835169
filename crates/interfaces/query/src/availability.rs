//! Sums up the instances' availability records for a period.

use std::collections::{BTreeMap, BTreeSet};

use model::availability::{Availability, Outage};
use model::limits::REPORTED_OUTAGES;
use model::{Instance, State, Timestamp};
use protocol::availability::{Downtime, OutageReport, TakeoverTimes, Uptime};
use protocol::format::natural_cmp;
use protocol::{ErrorCode, Failure};

/// Reports on the named instances, or on all, from `since` or from the start of their records.
pub fn report(
    state: &State,
    names: &[String],
    since: Option<Timestamp>,
    with_outages: bool,
    now: Timestamp,
) -> Result<Vec<Uptime>, Failure> {
    let refuse = |text: String| Failure::refused(ErrorCode::WrongInput, text);
    let since = since.unwrap_or_default();
    if since > now {
        return Err(refuse("The period begins in the future; give an earlier time".into()));
    }
    let mut missing: BTreeSet<&str> = names.iter().map(String::as_str).collect();
    let instances = state.instances.values().filter(|it| !state.is_canary(it.id));
    let mut instances: Vec<_> = instances.filter(|it| names.is_empty() || missing.remove(it.name.as_str())).collect();
    if let Some(name) = missing.first() {
        return Err(state.instance_names().unknown(name).into());
    }
    instances.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    let outages =
        |instance: &Instance| state.availability.get(&instance.id).into_iter().flat_map(move |it| within(it, since));
    if with_outages {
        REPORTED_OUTAGES
            .check(instances.iter().map(|it| outages(it).count()).sum())
            .map_err(|limit| refuse(format!("The report {limit}; ask for fewer instances or a shorter period")))?;
    }
    let uptime = |instance: &Instance| {
        let never_ran = || Uptime { until: now, ..Uptime::default() };
        let sums = state.availability.get(&instance.id).map_or_else(never_ran, |record| sum(record, since, now));
        let outages = with_outages.then(|| outages(instance).map(|it| outage(state, it, sums.until)).collect());
        Uptime { name: instance.name.clone(), outages, ..sums }
    };
    Ok(instances.into_iter().map(uptime).collect())
}

fn within(record: &Availability, since: Timestamp) -> impl Iterator<Item = &Outage> {
    record.outages.iter().filter(move |outage| outage.end.is_none_or(|end| end > since))
}

fn sum(record: &Availability, since: Timestamp, now: Timestamp) -> Uptime {
    // The totals of old outages can't be divided.
    let (since, mut totals) = match since <= record.since {
        true => (record.since, record.earlier.clone()),
        false => (since.max(record.listed_since), BTreeMap::new()),
    };
    let until = record.present(now);
    for outage in within(record, since) {
        let micros = outage.end.unwrap_or(until).0.saturating_sub(outage.start.max(since).0);
        totals.entry(outage.cause).or_default().add(micros, outage.start_unknown && outage.start > since);
    }
    let causes: BTreeMap<_, _> = totals
        .into_iter()
        .map(|(cause, it)| (cause, Downtime { count: it.count, ms: it.micros / 1000, at_least: it.at_least }))
        .collect();
    let [planned_ms, unplanned_ms]: [u64; 2] = [true, false]
        .map(|planned| causes.iter().filter(|(cause, _)| cause.is_planned() == planned).map(|(_, it)| it.ms).sum());
    // The guest has not run in the time up to an outage that is dated in the future.
    let end = until.unless_future(now).unwrap_or(if since < now { now } else { until });
    let up_ms = ms_between(since, end).saturating_sub(planned_ms + unplanned_ms);
    let availability = (up_ms + unplanned_ms > 0).then(|| 100.0 * up_ms as f64 / (up_ms + unplanned_ms) as f64);
    let (since, down) = (Some(since), record.down());
    Uptime { since, until, down, up_ms, planned_ms, unplanned_ms, availability, causes, ..Uptime::default() }
}

fn outage(state: &State, outage: &Outage, until: Timestamp) -> OutageReport {
    let Outage { cause, start, start_unknown, end, node, to, takeover } = *outage;
    let ms = |at| ms_between(start, at);
    OutageReport {
        cause,
        planned: cause.is_planned(),
        start,
        end,
        ms: ms(end.unwrap_or(until)),
        at_least: start_unknown,
        node: state.node_name(node),
        to: to.map(|node| state.node_name(node)),
        takeover: takeover.map(|it| TakeoverTimes { ran_ms: it.ran.map(ms), answered_ms: it.answered.map(ms) }),
    }
}

fn ms_between(start: Timestamp, end: Timestamp) -> u64 {
    end.0.saturating_sub(start.0) / 1000
}

#[cfg(test)]
mod tests {
    use model::NodeId;
    use model::availability::{Cause, Total};
    use model::testing::{INSTANCE, mirrored};

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp(ms * 1000)
    }

    #[test]
    fn the_time_up_to_an_outage_in_the_future_is_no_uptime() {
        let mut record = Availability::default();
        let (cause, start, end, node) = (Cause::Crash, at(9_000_000), Some(at(9_000_100)), NodeId(1));
        record.outages.push_back(Outage { cause, start, start_unknown: false, end, node, to: None, takeover: None });
        let sums = sum(&record, at(0), at(1000));
        assert_eq!((sums.up_ms, sums.unplanned_ms), (900, 100));
    }

    #[test]
    fn a_period_counts_its_part_of_each_outage_and_says_where_it_really_begins() {
        let mut state = mirrored("cc", 2);
        let never_ran = report(&state, &[], None, false, at(1000)).unwrap().remove(0);
        assert_eq!((never_ran.since, never_ran.availability), (None, None));

        let mut record = Availability::default();
        (record.since, record.listed_since) = (at(100), at(300));
        record.earlier.insert(Cause::Crash, Total { count: 2, micros: 100_000, at_least: false });
        for (cause, start, end) in [(Cause::Crash, 400, Some(500)), (Cause::Stop, 900, None)] {
            let (start, end, node) = (at(start), end.map(at), NodeId(1));
            record.outages.push_back(Outage { cause, start, start_unknown: true, end, node, to: None, takeover: None });
        }
        state.availability.insert(INSTANCE, record);
        let since = |ms| report(&state, &["vm1".into(), "vm1".into()], Some(at(ms)), true, at(1000));
        let sums = |ms| {
            let [it] = &since(ms).unwrap()[..] else { panic!("an instance is reported once") };
            (it.since.unwrap(), it.up_ms, it.planned_ms, it.unplanned_ms, it.availability.map(f64::floor))
        };
        assert_eq!(sums(0), (at(100), 600, 100, 200, Some(75.0)));
        assert_eq!(sums(200), (at(300), 500, 100, 100, Some(83.0)));
        assert_eq!(sums(450), (at(450), 400, 100, 50, Some(88.0)));
        assert_eq!(sums(950), (at(950), 0, 50, 0, None));
        assert_eq!([0, 450].map(|ms| since(ms).unwrap()[0].causes[&Cause::Crash].at_least), [true, false]);
        assert!(since(1001).unwrap_err().text.contains("future"));
        assert!(report(&state, &["vm9".into()], None, false, at(1000)).unwrap_err().text.contains("vm9"));
    }
}
