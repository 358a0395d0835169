//! How long a login lasts.

use crate::Timestamp;
use crate::user::Session;

#[test]
fn a_session_has_expired_after_12_hours_or_if_it_was_opened_in_the_future() {
    let minute = |minutes: u64| Timestamp(0).plus_seconds(minutes * 60);
    let (opened, ends) = (100, 100 + 12 * 60);
    let session = Session { user: "ana".into(), expires: minute(ends), owner_until: None };
    // Clocks may differ by 5 minutes.
    let expired = [opened - 6, opened - 5, ends - 1, ends].map(|now| session.is_expired(minute(now)));
    assert_eq!(expired, [true, false, false, true]);
}
