//! Limits on the rate and number of each user's requests (`docs/reference/input-limits.md`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use model::limits::{CONCURRENT_REQUESTS, Exceeded, REQUEST_RATE};
use parking_lot::Mutex;
use protocol::handle::Answer;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Listings of one user that are being made or sent. Each may take tens of MiB until the client has read it; further ones wait.
const LISTINGS: usize = 8;
/// The requests of this long may come at once.
const BURST: Duration = Duration::from_secs(1);

/// What each user has asked for lately.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<Users>);

#[derive(Default)]
struct Users {
    by_name: HashMap<String, Usage>,
    /// At this many, the idle ones are forgotten.
    prune_at: usize,
}

struct Usage {
    /// When the requests so far will have been used up at the allowed rate.
    busy_until: Instant,
    /// Each [`Pass`] of the user holds a reference, which counts them.
    listings: Arc<Listings>,
}

struct Listings(Arc<Semaphore>);

/// A request that was let in. It counts until this is dropped.
pub(crate) struct Pass {
    listings: Arc<Listings>,
    listing: Option<OwnedSemaphorePermit>,
}

impl Throttle {
    /// Lets a request of `user` in, or names the limit that it exceeds.
    pub(crate) fn admit(&self, user: &str, now: Instant) -> Result<Pass, Exceeded> {
        let mut users = self.0.lock();
        if users.by_name.len() >= users.prune_at {
            users.by_name.retain(|_, usage| usage.busy_until > now || Arc::strong_count(&usage.listings) > 1);
            users.prune_at = 2 * users.by_name.len() + 64;
        }
        let new = || Usage { busy_until: now, listings: Arc::new(Listings(Arc::new(Semaphore::new(LISTINGS)))) };
        let usage = users.by_name.entry(user.to_owned()).or_insert_with(new);
        CONCURRENT_REQUESTS.check(Arc::strong_count(&usage.listings))?;
        let busy_until = usage.busy_until.max(now) + Duration::from_secs(1) / REQUEST_RATE.value as u32;
        if busy_until > now + BURST {
            return Err(Exceeded(REQUEST_RATE));
        }
        usage.busy_until = busy_until;
        Ok(Pass { listings: Arc::clone(&usage.listings), listing: None })
    }
}

impl Pass {
    /// Waits until the user may have one more listing.
    pub(crate) async fn begin_listing(&mut self) {
        self.listing = Arc::clone(&self.listings.0).acquire_owned().await.ok();
    }
}

/// The text of a refusal with status 429.
pub(crate) fn too_many(user: &str, limit: Exceeded) -> String {
    format!("User '{user}' {limit}. Nothing was done; try again in a second")
}

/// The response with an answer. The request counts until the last byte is sent.
pub(crate) fn respond(answer: Answer, pass: Option<Pass>) -> Response {
    struct Counted {
        answer: Answer,
        _pass: Option<Pass>,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            self.answer.get().as_bytes()
        }
    }
    let body = Body::from(Bytes::from_owner(Counted { answer, _pass: pass }));
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_has_a_rate_of_their_own() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        let admitted = |user, at| (0..3000).filter(|_| throttle.admit(user, at).is_ok()).count();
        assert_eq!(admitted("bob", start), 2000);
        assert_eq!(throttle.admit("bob", start).err(), Some(Exceeded(REQUEST_RATE)));
        assert_eq!(admitted("alice", start), 2000);
        assert_eq!(admitted("bob", start + Duration::from_millis(100)), 200);
        assert_eq!(admitted("bob", start + Duration::from_secs(60)), 2000);
    }

    #[test]
    fn a_request_counts_until_its_response_is_gone() {
        let (throttle, now) = (Throttle::default(), Instant::now());
        let response = |_| respond(Answer::default(), Some(throttle.admit("bob", now).unwrap()));
        let mut unread: Vec<_> = (0..256).map(response).collect();
        assert_eq!(throttle.admit("bob", now).err(), Some(Exceeded(CONCURRENT_REQUESTS)));
        unread.pop();
        assert!(throttle.admit("bob", now).is_ok());
    }

    #[test]
    fn idle_users_are_forgotten() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        for second in 0..1000 {
            drop(throttle.admit(&second.to_string(), start + Duration::from_secs(second)).unwrap());
        }
        assert!(throttle.0.lock().by_name.len() < 100);
    }
}
