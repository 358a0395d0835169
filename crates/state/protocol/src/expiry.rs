//! The expiry time of a user or a grant, as people write it.

use model::Timestamp;

use crate::{ErrorCode, Failure};

/// Parses `never`, `now`, a duration from `now` such as `90d`, or what [`parse_absolute`] does.
pub fn parse(text: &str, now: Timestamp) -> Result<Option<Timestamp>, Failure> {
    let text = text.trim();
    let after = |seconds: u64| of_second(now.seconds().checked_add(i64::try_from(seconds).ok()?)?);
    let at = match text {
        "never" => return Ok(None),
        "now" => after(0),
        // A bare number may be a year as well as seconds.
        _ if text.parse::<u64>().is_ok() => None,
        _ => crate::op::duration(text).map_or_else(|| parse_absolute(text), after),
    };
    let advice = "Give the expiry as a date such as 2027-07-01, a time such as 2027-07-01T18:00:00+02:00, a duration \
                  such as 90d, 'now' or 'never'";
    at.map(Some).ok_or_else(|| Failure::refused(ErrorCode::WrongInput, advice).at("expires"))
}

/// Parses an RFC 3339 time, or a date, which means the end of that day in UTC.
pub fn parse_absolute(text: &str) -> Option<Timestamp> {
    of_second(text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}T23:59:59Z").parse()).ok()?.as_second())
}

fn of_second(second: i64) -> Option<Timestamp> {
    jiff::Timestamp::from_second(second).ok()?;
    Some(Timestamp(0).plus_seconds(u64::try_from(second).ok().filter(|second| *second > 0)?))
}

/// Writes a time as [`parse_absolute`] reads it.
pub fn text(at: Timestamp) -> String {
    jiff::Timestamp::from_second(at.seconds()).unwrap_or(jiff::Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_date_a_time_or_a_duration() {
        let now = Timestamp(parse_absolute("2027-01-08T12:00:00Z").unwrap().0 + 999);
        for (typed, meant) in [
            ("2027-07-01", "2027-07-01T23:59:59Z"),
            (" 2027-07-01T18:00:00+02:00 ", "2027-07-01T16:00:00Z"),
            ("2d", "2027-01-10T12:00:00Z"),
            ("now", "2027-01-08T12:00:00Z"),
        ] {
            assert_eq!(parse(typed, now).unwrap().map(text).as_deref(), Some(meant), "{typed}");
        }
        assert_eq!(parse("never", now), Ok(None));
        for bad in ["", "2028", "20270701", "2027-07-01 18:00", "01/07/2027", "1969-01-01", "99999999w", "-1d"] {
            assert!(parse(bad, now).is_err(), "{bad}");
        }
    }
}
