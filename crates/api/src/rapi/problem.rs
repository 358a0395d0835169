//! Refusals as Ganeti's clients read them: `{"code": 404, "message": "Not Found", "explain": "Instance 'vm9' not known"}`.

use std::time::Duration;

use axum::Json;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use protocol::Failure;
use serde_json::json;

use crate::refusal::Refusal;

/// What Ganeti calls the place where one logs in. Part of `{HA1}` passwords.
pub const REALM: &str = "Ganeti Remote API";

/// A request that is refused, or failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Whose turn it is.
    pub status: StatusCode,
    /// What was wrong, with which object, and what to do.
    pub explain: String,
    /// When it may be tried again.
    pub wait: Option<Duration>,
}

impl Problem {
    /// Any refusal.
    pub fn new(status: StatusCode, explain: impl Into<String>) -> Self {
        Self { status, explain: explain.into(), wait: None }
    }

    /// A request that makes no sense.
    pub fn bad(explain: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, explain)
    }

    /// No such object.
    pub fn unknown(kind: &str, name: impl std::fmt::Display) -> Self {
        Failure::unknown(kind, name).into()
    }

    /// Something that Ganeti has and Cardume has not.
    pub fn not_built(what: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("Cardume does not support {what} yet"))
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        Refusal::from(failure).into()
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.status(), refusal.failure().text.clone())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let message = self.status.canonical_reason().unwrap_or("Error");
        let body = Json(json!({ "code": self.status.as_u16(), "message": message, "explain": self.explain }));
        let mut response = (self.status, body).into_response();
        if self.status == StatusCode::UNAUTHORIZED
            && let Ok(value) = HeaderValue::from_str(&format!("Basic realm=\"{REALM}\""))
        {
            response.headers_mut().insert(WWW_AUTHENTICATE, value);
        }
        if let Some(wait) = self.wait {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(wait.as_secs().max(1)));
        }
        response
    }
}
