//! The times of a backup schedule.
//!
//! Its *nominal* times are `start + n × interval`. With a time zone, each is read as a local time at the schedule's
//! fixed offset, and is due when the zone's clocks show that. A local time that the zone skips is moved later by the
//! length of the gap, and one that it repeats counts the first time.

use jiff::ZonedDateTime;
use jiff::tz::{Offset, TimeZone};
use model::Timestamp;
use model::backup::{Schedule, ScheduleZone};
use protocol::backups::SetSchedule;
use protocol::{ErrorCode, Failure};

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
const WEEK_S: u64 = 7 * DAY_S;
/// Microseconds by which no zone has ever changed its offset.
const MAX_SHIFT_US: u64 = 26 * HOUR_S * 1_000_000;

/// Returns the first time of a schedule that is not before `at`.
pub fn first_from(schedule: &Schedule, at: Timestamp) -> Timestamp {
    next(schedule, at).due
}

/// Returns the start that leaves a schedule the same times, except for those before `at`.
pub fn start_from(schedule: &Schedule, at: Timestamp) -> Timestamp {
    next(schedule, at).nominal
}

/// Returns the zone with which a schedule keeps the local time that it has at `at`.
pub fn zone(name: &str, interval_s: u64, at: Timestamp) -> Result<ScheduleZone, String> {
    if !interval_s.is_multiple_of(HOUR_S) {
        return Err("With a time zone, the interval has to be a whole number of hours".into());
    }
    // The directory of zones has 'localtime' too, which may be another zone on the next master.
    let found = TimeZone::get(name).ok().and_then(|zone| {
        let name = zone.iana_name().filter(|name| *name != "localtime")?.to_owned();
        Some(ScheduleZone { name, offset_s: zone.to_offset(instant(at)?).seconds() })
    });
    found.ok_or_else(|| format!("The master's package tzdata has no time zone {name:?}; write it as in Europe/Lisbon"))
}

/// Returns the present in the zone in which a schedule's times are written: its own, or else this node's.
pub fn now_in(zone: Option<&str>) -> Result<ZonedDateTime, String> {
    let named =
        |name| TimeZone::get(name).map_err(|_| format!("Unknown time zone {name:?}; write it as in Europe/Lisbon"));
    Ok(jiff::Timestamp::now().to_zoned_datetime(zone.map_or_else(|| Ok(TimeZone::system()), named)?))
}

/// Replaces `at` by `start`. Without a `time_zone`, it is read in the zone of this process, so the one that shows times
/// to the user does this: the command line, or else the node that is asked. No master receives an `at`.
pub fn resolve_start(request: &mut SetSchedule) -> Result<(), Failure> {
    let Some(at) = request.at.take() else { return Ok(()) };
    let invalid = |parameter: &str, text: String| Failure::refused(ErrorCode::WrongInput, text).at(parameter);
    if request.start.is_some() {
        return Err(invalid("at", "Give either 'at' or 'start'".into()));
    }
    let now = now_in(request.time_zone.as_deref()).map_err(|why| invalid("time_zone", why))?;
    request.start = Some(parse_start(&at, request.interval_s, &now).map_err(|why| invalid("at", why))?);
    Ok(())
}

/// Reads the time of a schedule's next backups, as seconds since 1970. Without a date, it is the next occurrence.
fn parse_start(text: &str, interval_s: u64, now: &ZonedDateTime) -> Result<u64, String> {
    let is_named = |name: &str, day: &ZonedDateTime| {
        ["%a", "%A"].iter().any(|format| day.strftime(format).to_string().eq_ignore_ascii_case(name))
    };
    let (weekday, time) = match text.split_once(' ') {
        Some((day, time)) if day.starts_with(char::is_alphabetic) => (Some(day), time),
        _ => (None, text),
    };
    let start = match jiff::civil::Time::strptime("%H:%M", time) {
        Ok(time) => {
            let days = std::iter::successors(Some(now.date()), |day| day.tomorrow().ok()).take(15);
            let mut times = days.filter_map(|day| now.time_zone().to_zoned_datetime(day.to_datetime(time)).ok());
            // Daylight saving time may skip it on one day, which must not move it on all the others.
            let found = times.find(|at| at >= now && at.time() == time && weekday.is_none_or(|day| is_named(day, at)));
            found.map(|at| at.timestamp())
        }
        Err(_) => text.parse().ok().or_else(|| now.time_zone().to_timestamp(text.parse().ok()?).ok()),
    };
    let start = start.and_then(|at| u64::try_from(at.as_second()).ok());
    let start =
        start.ok_or_else(|| format!("Invalid time {text:?}; write 02:00, 'Sun 02:00' or '2026-11-01 02:00'"))?;
    if weekday.is_some() && !interval_s.is_multiple_of(WEEK_S) {
        return Err("With a weekday, the interval has to be a whole number of weeks".into());
    }
    Ok(start)
}

/// Returns the shortest text that [`resolve_start`] reads as a schedule's next time.
pub fn start_text(next: Timestamp, interval_s: u64, zone: TimeZone) -> Option<String> {
    let format = match interval_s {
        ..=DAY_S => "%H:%M",
        WEEK_S => "%a %H:%M",
        _ => "%Y-%m-%d %H:%M",
    };
    Some(instant(next)?.to_zoned_datetime(zone).strftime(format).to_string())
}

struct Time {
    nominal: Timestamp,
    due: Timestamp,
}

fn next(schedule: &Schedule, at: Timestamp) -> Time {
    // A master that does not know the zone must still make backups.
    next_in_zone(schedule, at).unwrap_or_else(|| {
        let nominal = nominal_from(schedule, at);
        Time { nominal, due: nominal }
    })
}

fn next_in_zone(schedule: &Schedule, at: Timestamp) -> Option<Time> {
    let ScheduleZone { name, offset_s } = schedule.time_zone.as_ref()?;
    let (zone, offset) = (TimeZone::get(name).ok()?, Offset::from_seconds(*offset_s).ok()?);
    let mut nominal = nominal_from(schedule, Timestamp(at.0.saturating_sub(MAX_SHIFT_US)));
    loop {
        let due = zone.to_timestamp(offset.to_datetime(instant(nominal)?)).ok()?;
        let due = Timestamp(due.as_microsecond().try_into().ok()?);
        if due >= at {
            return Some(Time { nominal, due });
        }
        nominal = nominal.plus_seconds(schedule.interval_s.max(1));
    }
}

fn nominal_from(schedule: &Schedule, at: Timestamp) -> Timestamp {
    let interval = schedule.interval_s.saturating_mul(1_000_000).max(1);
    let periods = at.0.saturating_sub(schedule.start.0).div_ceil(interval);
    Timestamp(schedule.start.0.saturating_add(periods.saturating_mul(interval)))
}

fn instant(time: Timestamp) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_microsecond(time.0.try_into().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utc(time: &str) -> Timestamp {
        Timestamp(format!("2021-{time}Z").parse::<jiff::Timestamp>().unwrap().as_microsecond() as u64)
    }

    /// At 02:30 in Berlin, which 28 March lacked and 31 October had twice.
    fn nightly() -> Schedule {
        let (start, interval_s) = (utc("01-01 01:30"), 24 * HOUR_S);
        let (target, instances, tags, keep, verify_days, boot_test) = Default::default();
        let time_zone = Some(zone("Europe/Berlin", interval_s, start).unwrap());
        Schedule {
            target,
            alternates: [].into(),
            instances,
            tags,
            interval_s,
            start,
            keep,
            verify_days,
            boot_test,
            time_zone,
        }
    }

    #[test]
    fn a_daily_schedule_runs_once_on_the_days_when_the_clocks_change() {
        for (from, expected) in [
            ("03-27 01:30", "03-27 01:30"),
            ("03-27 01:31", "03-28 01:30"),
            ("03-28 01:31", "03-29 00:30"),
            ("10-30 00:31", "10-31 00:30"),
            ("10-31 00:31", "11-01 01:30"),
        ] {
            assert_eq!(first_from(&nightly(), utc(from)), utc(expected), "{from}");
        }
    }

    #[test]
    fn a_start_without_a_date_is_its_next_occurrence() {
        // A Tuesday, five days before the clocks skipped from 02:00 to 03:00.
        let now = "2021-03-23T12:00[Europe/Berlin]".parse().unwrap();
        for (text, interval_s, expected) in [
            ("23:00", DAY_S, "03-23 22:00"),
            ("2:00", WEEK_S, "03-24 01:00"),
            ("2:00", 30 * DAY_S, "03-24 01:00"),
            ("fri 02:00", WEEK_S, "03-26 01:00"),
            ("Tuesday 11:00", 2 * WEEK_S, "03-30 09:00"),
            ("Sun 02:30", WEEK_S, "04-04 00:30"),
            ("2021-05-01 02:00", DAY_S, "05-01 00:00"),
            ("2021-05-01T02:00Z", DAY_S, "05-01 02:00"),
        ] {
            assert_eq!(parse_start(text, interval_s, &now), Ok(utc(expected).0 / 1_000_000), "{text}");
        }
        for (text, interval_s) in [("25:00", DAY_S), ("soon", DAY_S), ("soon 02:00", WEEK_S), ("Fri 02:00", DAY_S)] {
            parse_start(text, interval_s, &now).unwrap_err();
        }
        let eve = "2021-03-27T12:00[Europe/Berlin]".parse().unwrap();
        assert_eq!(parse_start("02:30", DAY_S, &eve), Ok(utc("03-29 00:30").0 / 1_000_000));
    }

    #[test]
    fn the_text_of_a_start_means_that_start() {
        let now: ZonedDateTime = "2021-03-23T12:00[Europe/Berlin]".parse().unwrap();
        for (interval_s, next) in [(DAY_S, "03-24 01:00"), (WEEK_S, "03-27 01:00"), (2 * WEEK_S, "04-03 01:00")] {
            let text = start_text(utc(next), interval_s, now.time_zone().clone()).unwrap();
            assert_eq!(parse_start(&text, interval_s, &now), Ok(utc(next).0 / 1_000_000), "{text}");
        }
    }

    #[test]
    fn a_later_start_keeps_the_local_time() {
        let schedule = Schedule { start: start_from(&nightly(), utc("07-01 01:00")), ..nightly() };
        assert_eq!(first_from(&schedule, Timestamp(0)), utc("07-02 00:30"));
        assert_eq!(first_from(&schedule, utc("12-01 00:00")), utc("12-01 01:30"));
    }

    #[test]
    fn an_unknown_zone_is_refused_but_stops_no_stored_schedule() {
        for name in ["Mars/Olympus", "localtime", "Etc/Unknown", "../../etc/localtime", ""] {
            zone(name, HOUR_S, Timestamp(0)).unwrap_err();
        }
        let time_zone = Some(ScheduleZone { name: "Mars/Olympus".into(), offset_s: 3600 });
        assert_eq!(first_from(&Schedule { time_zone, ..nightly() }, utc("07-01 00:00")), utc("07-01 01:30"));
    }
}
