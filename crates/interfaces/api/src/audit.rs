//! Hands the records of requests and sign-ins to the daemon's audit trail.

use std::collections::BTreeSet;
use std::time::SystemTime;

use model::Timestamp;
use protocol::Failure;
use protocol::audit::{Kind, Origin, Outcome, Record, bounded};
use protocol::handle::{Answer, Handle};
use protocol::wire::Request;

use crate::access::{audited_failure, parse_reply};

/// What is known of a request besides its user.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub origin: Origin,
    /// The reason in the URL.
    pub reason: Option<String>,
}

pub(crate) fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64))
}

impl Source {
    pub(crate) fn of_client(address: Option<std::net::IpAddr>) -> Self {
        Self { origin: Origin { address, ..Origin::default() }, reason: None }
    }

    fn mark(&self, record: Record) -> Record {
        Record { origin: Some(self.origin.clone()), reason: self.reason.clone(), ..record }
    }

    /// Executes a request. Its record is stored first, so that a change whose node fails is in the trail too.
    pub(crate) async fn call(&self, handle: &dyn Handle, user: &str, request: Request) -> Result<Answer, Failure> {
        let Some(mut record) = Record::of_request(now(), user, &request).map(|record| self.mark(record)) else {
            return handle.call(request, user).await;
        };
        let mut details = Vec::new();
        if let Request::ApplyConfigChange(request) = &request {
            details = configuration::text::public_details(&request.change);
            // A section without objects has no name.
            record.action.truncate(record.action.trim_end().len());
            // Only the keys, since a client may have written a secret in place of its reference.
            let keys = BTreeSet::from_iter(request.change.before.keys().chain(request.change.after.keys()));
            let keys = format!("keys={}", Vec::from_iter(keys.into_iter().map(String::as_str)).join(","));
            record.parameters = Some(bounded(format!("{keys} {}", record.parameters.unwrap_or_default()).trim_end()));
        }
        // The records of an accepted job come from the replicated state.
        let (is_job, secrets) = (is_job(&request), request.secrets());
        let queues_job = matches!(
            request,
            Request::ApplyConfigChange(_)
                | Request::ApplyBalance
                | Request::UpgradeFinish(_)
                | Request::SetCertificate(_)
                | Request::AdmitMachine { .. }
        );
        if !is_job {
            handle.audit(record.clone()).await;
        }
        let answer = handle.call(request, user).await;
        match &answer {
            Ok(id) if is_job => handle.audit_origin(parse_reply(id)?, self.origin.clone()).await,
            Ok(reply) => {
                let job = if queues_job { parse_reply(reply).unwrap_or(None) } else { None };
                if let Some(job) = job {
                    handle.audit_origin(job, self.origin.clone()).await;
                    // The job may yet fail.
                    record.action += " (queued as a job)";
                    record.job = Some(job);
                } else if !details.is_empty() {
                    // Only now are the keys known to be right: a misspelt one may hold a secret.
                    record.action = bounded(&format!("{} ({})", record.action, details.join(", ")));
                }
                handle.audit(record.end(now(), Outcome::Success, None)).await;
            }
            Err(failure) => {
                handle.audit(record.end(now(), Outcome::of(failure), Some(audited_failure(secrets, failure)))).await;
            }
        }
        answer
    }

    /// Records a request that is not executed.
    pub(crate) async fn refuse(&self, handle: &dyn Handle, user: &str, request: &Request, failure: &Failure) {
        if let Some(record) = Record::of_request(now(), user, request) {
            let error = audited_failure(request.secrets(), failure);
            handle.audit(self.mark(record).end(now(), Outcome::Refused, Some(error))).await;
        }
    }

    /// Records something that has ended and is no [`Request`]. With an error it was refused.
    pub(crate) async fn note(&self, handle: &dyn Handle, note: Note<'_>, error: Option<&str>) {
        let mut record = self.mark(Record::unique(now(), note.kind, note.user, note.action));
        record.add_object(note.object, None);
        let outcome = if error.is_some() { Outcome::Refused } else { Outcome::Success };
        handle.audit(record.end(now(), outcome, error)).await;
    }
}

/// See [`Source::note`].
#[derive(Clone, Copy)]
pub(crate) struct Note<'a> {
    pub kind: Kind,
    pub user: &'a str,
    pub action: &'a str,
    /// Empty if there is none.
    pub object: &'a str,
}

fn is_job(request: &Request) -> bool {
    matches!(request, Request::Submit(_)) || matches!(request, Request::Restricted { inner, .. } if is_job(inner))
}
