//! `cardume user history`: a view of the audit trail.

use model::limits::AUDIT_PAGE;
use protocol::audit::{AuditTrail, Kind, Record};
use protocol::users::{UserEvent, UserReport};

use crate::client::CallError;
use crate::error::Error;
use crate::session::Session;

/// By how many microseconds the trail and the state may differ on the time of one change. They have it from two clocks.
const SKEW_US: u64 = 60_000_000;

/// Returns the changes of users, oldest first.
pub(super) async fn events(session: &mut Session, report: UserReport) -> Result<Vec<UserEvent>, Error> {
    let of_kind = |kind| AuditTrail { kind: Some(kind), limit: Some(AUDIT_PAGE.value), ..AuditTrail::default() };
    let owners = report.users.into_iter().filter(|user| user.owner);
    let sign_ins = owners.map(|owner| AuditTrail { object: Some(owner.name), ..of_kind(Kind::SignIn) });
    let (mut events, mut is_readable, mut is_incomplete) = (Vec::new(), false, false);
    for mut query in std::iter::once(of_kind(Kind::User)).chain(sign_ins) {
        loop {
            let page = match session.client.ask(query.clone()).await {
                Ok(page) => page,
                // The cluster's level is too low, or this user or node may not read the trail.
                Err(CallError::Refused(_)) if !is_readable => {
                    session.warn("These are only the recent changes, because the audit trail can't be read here.");
                    return Ok(report.history);
                }
                Err(error) => return Err(error.into()),
            };
            events.extend(page.records.iter().filter_map(Record::user_event));
            is_incomplete |= !page.warnings.is_empty() || !page.gaps.is_empty();
            (is_readable, query.before) = (true, page.next);
            if page.next.is_none() {
                break;
            }
        }
    }
    if is_incomplete {
        session.warn("Changes may be missing; 'cardume audit' says why.");
    }
    Ok(merged(events, report.history))
}

/// Adds the changes that only the state has: those from before the trail or in a gap of it, and those that a job has made.
fn merged(mut trail: Vec<UserEvent>, mut recent: Vec<UserEvent>) -> Vec<UserEvent> {
    trail.sort_by_key(|event| event.at);
    recent.retain(|event| {
        let from = trail.partition_point(|other| other.at.0.saturating_add(SKEW_US) < event.at.0);
        let mut near = trail[from..].iter().take_while(|other| other.at.0.abs_diff(event.at.0) <= SKEW_US);
        // The state calls a group `group:NAME`, and a directory likewise.
        let name = event.user.split_once(':').map_or(event.user.as_str(), |(_, name)| name);
        !near.any(|other| other.user == name && other.by == event.by)
    });
    trail.extend(recent);
    trail.sort_by_key(|event| event.at);
    trail
}

#[cfg(test)]
mod tests {
    use model::Timestamp;

    use super::*;

    #[test]
    fn the_state_adds_only_what_the_trail_lacks() {
        let event = |seconds, user: &str| UserEvent {
            at: Timestamp(0).plus_seconds(seconds),
            by: "root".into(),
            user: user.into(),
            change: String::new(),
        };
        let all = merged(vec![event(500, "ana")], vec![event(100, "ana"), event(501, "ana"), event(502, "bob")]);
        assert_eq!(all, [event(100, "ana"), event(500, "ana"), event(502, "bob")]);
    }
}
