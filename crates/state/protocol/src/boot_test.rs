//! Boot tests: how a guest is judged, and the results in the daemon's API.

use std::time::Duration;

use model::backup::BootVerdict;
use model::{JobId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::agent::BootSigns;
use crate::op::replies::Evidence;

/// The time between two calls of [`BootWatch::judge`].
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a guest that has only written to its disks must go on running, in polls.
const MIN_SETTLING_POLLS: u32 = 20;
/// A boot loader writes at most a few sectors; an OS that mounts its root file system writes at least this many bytes.
const MIN_WRITTEN: u64 = 4096;

/// Decides from a guest's signs whether it has booted.
pub struct BootWatch {
    timeout_s: u32,
    settling_polls: u32,
    polls_since_writing: u32,
}

impl BootWatch {
    /// Waits for a better sign than writes until the timeout.
    pub fn new(timeout_s: u32) -> Self {
        Self { timeout_s, settling_polls: u32::MAX, polls_since_writing: 0 }
    }

    /// Waits for a better sign than writes only for so many polls.
    pub fn settling_within(self, settling_polls: u32) -> Self {
        Self { settling_polls, ..self }
    }

    /// Returns the seconds after which the guest is late.
    pub fn timeout_s(&self) -> u64 {
        self.timeout_s.into()
    }

    /// Returns what shows that the guest has booted, or a clause about its failure; `None` while it may still boot.
    pub fn judge(&mut self, signs: BootSigns, is_late: bool) -> Option<Result<Evidence, String>> {
        match signs {
            BootSigns { has_failed: true, has_prompt: false, .. } => {
                return Some(Err("its serial console shows a kernel panic or an emergency shell".into()));
            }
            BootSigns { is_running: false, .. } => return Some(Err("the guest has stopped".into())),
            BootSigns { has_agent: true, .. } => return Some(Ok(Evidence::Agent)),
            BootSigns { has_prompt: true, .. } => return Some(Ok(Evidence::Prompt)),
            BootSigns { bytes_written: MIN_WRITTEN.., .. } => self.polls_since_writing += 1,
            _ => self.polls_since_writing = 0,
        }
        let (polls, timeout_s) = (self.polls_since_writing, self.timeout_s);
        if polls > self.settling_polls || is_late && polls > MIN_SETTLING_POLLS {
            return Some(Ok(Evidence::Writes));
        }
        (polls == 0 && is_late).then(|| {
            Err(format!(
                "within {timeout_s} s, no guest agent answered, no login prompt appeared, and nothing was written"
            ))
        })
    }
}

/// The boot tests of an instance's backups, or of a standby copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BootTestInfo {
    /// The name of the instance.
    pub instance: String,
    /// The last test that was completed.
    pub last: Option<BootTestResult>,
    /// When the next scheduled test is or was due.
    pub due: Option<Timestamp>,
    /// Whether that is too long ago.
    pub overdue: bool,
}

/// See [`model::backup::BootTest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BootTestResult {
    pub verdict: BootVerdict,
    /// What was seen of the guest.
    pub text: String,
    /// When it ended.
    pub at: Timestamp,
    pub duration_s: u64,
    /// The ID of the backup.
    pub backup: String,
    /// Its job. A user who sees the instance only by a grant is not told.
    pub job: Option<JobId>,
    /// Whether a picture of the screen was kept.
    pub has_picture: bool,
}

/// A guest's screen at the end of its last boot test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BootTestPicture {
    /// The PNG file, in Base64.
    pub png: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNNING: BootSigns =
        BootSigns { is_running: true, has_agent: false, has_prompt: false, has_failed: false, bytes_written: 0 };

    #[test]
    fn writes_are_accepted_only_after_the_timeout_and_a_panic_outweighs_an_agent() {
        let (mut watch, writing) = (BootWatch::new(5), BootSigns { bytes_written: MIN_WRITTEN, ..RUNNING });
        assert_eq!(watch.judge(RUNNING, false), None);
        assert!(watch.judge(RUNNING, true).unwrap().unwrap_err().contains("nothing was written"));
        assert!((0..100).all(|_| watch.judge(writing, false).is_none()));
        assert_eq!(watch.judge(writing, true), Some(Ok(Evidence::Writes)));
        assert_eq!(watch.judge(BootSigns { has_agent: true, ..writing }, false), Some(Ok(Evidence::Agent)));
        let panicked = BootSigns { has_agent: true, has_failed: true, ..writing };
        assert!(watch.judge(panicked, false).unwrap().unwrap_err().contains("panic"));
    }
}
