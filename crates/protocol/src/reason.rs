//! The reason trail: who wanted an opcode, and why. Jobs that a job submits inherit it.

use model::Timestamp;
use model::limits::{JOB_REASONS, REASON_LENGTH};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ErrorCode, Failure};

/// The parameter of every opcode that has its trail.
pub const TRAIL: &str = "reason";

/// Who says so (`gnt:user`), what, and when in nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason(pub String, pub String, pub u64);

impl Reason {
    /// What a user gives, who leaves the time to the master.
    pub fn of_user(text: &str) -> Self {
        Self("gnt:user".into(), text.into(), 0)
    }

    /// Looks at a trail that a client gives.
    ///
    /// # Errors
    /// It is too long, or speaks in the name of a job.
    pub fn check(trail: &[Self]) -> Result<(), Failure> {
        let refused = |text| Failure::refused(ErrorCode::WrongInput, text);
        JOB_REASONS.check(trail.len()).map_err(|limit| refused(format!("The reason trail {limit}")))?;
        for Self(source, text, _) in trail {
            REASON_LENGTH.check(source.len() + text.len()).map_err(|limit| refused(format!("A reason {limit}")))?;
            if source.starts_with("gnt:opcode") {
                return Err(refused("The reason source 'gnt:opcode' is reserved for jobs".into()));
            }
        }
        Ok(())
    }

    /// With that time, unless it has one.
    pub fn dated(self, now: Timestamp) -> Self {
        Self(self.0, self.1, if self.2 == 0 { now.0.saturating_mul(1000) } else { self.2 })
    }

    /// The trail in an opcode's input.
    pub fn trail(input: &Value) -> Vec<Self> {
        input.get(TRAIL).and_then(|trail| Vec::deserialize(trail).ok()).unwrap_or_default()
    }

    /// Of `rate-limit:3:label`: how many jobs with this very text may run at once.
    pub fn rate_limit(&self) -> Option<usize> {
        self.1.strip_prefix("rate-limit:")?.split_once(':')?.0.parse().ok().filter(|limit| *limit > 0)
    }
}
