//! `cardume user history`: a view of the audit trail.

use model::limits::AUDIT_PAGE;
use protocol::audit::{AuditTrail, Kind, Record};
use protocol::users::UserEvent;

use crate::client::CallError;
use crate::error::Error;
use crate::session::Session;

/// Returns the changes of users, oldest first. `recent` are those that the cluster's state has, which reach back before
/// the upgrade that began the trail.
pub(super) async fn events(session: &mut Session, mut recent: Vec<UserEvent>) -> Result<Vec<UserEvent>, Error> {
    let (mut events, mut is_incomplete) = (Vec::new(), false);
    for kind in [Kind::User, Kind::SignIn] {
        let mut query = AuditTrail { kind: Some(kind), limit: Some(AUDIT_PAGE.value), ..AuditTrail::default() };
        loop {
            let page = match session.client.ask(query.clone()).await {
                Ok(page) => page,
                // The cluster's level is too low, or this user or node may not read the trail.
                Err(CallError::Refused(_)) => {
                    session.warn("These are only the recent changes, because the audit trail can't be read here.");
                    return Ok(recent);
                }
                Err(error) => return Err(error.into()),
            };
            events.extend(page.records.iter().filter_map(Record::user_event));
            is_incomplete |= !page.warnings.is_empty() || !page.gaps.is_empty();
            query.before = page.next;
            if page.next.is_none() {
                break;
            }
        }
    }
    if is_incomplete {
        session.warn("Changes may be missing; 'cardume audit' says why.");
    }
    let first = events.iter().map(|event| event.at).min();
    recent.retain(|event| first.is_none_or(|first| event.at < first));
    events.extend(recent);
    events.sort_by_key(|event| event.at);
    Ok(events)
}
