//! Authorization of requests.

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use protocol::handle::Answer;
use protocol::wire::{Request, RequestSecrets};
use protocol::{ErrorCode, Failure};

use crate::error_response::ErrorResponse;

/// The authenticated sender of a request. The authenticating layer stores it in the request's extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The name recorded in jobs and in the audit log, such as `root` or `uid:1000`.
    pub name: String,
    /// Whether the caller has write access. Otherwise it is read-only.
    pub may_change: bool,
}

impl Caller {
    /// Fails with status 403 if the request `changes` something and the caller is read-only.
    pub(crate) fn authorize(&self, what: &str, changes: bool) -> Result<(), ErrorResponse> {
        if self.may_change || !changes {
            return Ok(());
        }
        let text = format!(
            "User '{}' has read-only access, which does not allow this request ({what}). Run it as root",
            self.name
        );
        Err(ErrorResponse::new(StatusCode::FORBIDDEN, Failure::refused(ErrorCode::WrongState, text)))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ErrorResponse;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ErrorResponse> {
        parts.extensions.get::<Caller>().cloned().ok_or_else(|| {
            let text = "The request is not authenticated";
            ErrorResponse::new(StatusCode::UNAUTHORIZED, Failure::refused(ErrorCode::WrongState, text))
        })
    }
}

/// Fails with status 403 if no role of the remote API may send the request, whatever its route says.
pub(crate) fn authorize_remote(request: &Request) -> Result<(), ErrorResponse> {
    if !request.is_local_only() {
        return Ok(());
    }
    let text = "The remote API does not allow this request. Run it as root on a node";
    Err(ErrorResponse::new(StatusCode::FORBIDDEN, Failure::refused(ErrorCode::WrongState, text)))
}

/// Returns what the audit log may say about the failure of a request.
pub(crate) fn audited_failure(secrets: RequestSecrets, failure: &Failure) -> &str {
    if secrets != RequestSecrets::Fields {
        &failure.text
    } else if failure.cause.reason == Some(model::ErrorReason::NotGranted) {
        "not_granted"
    } else {
        failure.code.map_or("failed", ErrorCode::word)
    }
}

/// Deserializes the daemon's reply, as bytes in order to share the parsers of [`protocol::wire::ApiRequest`].
pub(crate) fn parse_reply<'a, T: serde::Deserialize<'a>>(reply: &'a Answer) -> Result<T, Failure> {
    serde_json::from_slice(reply.get().as_bytes())
        .map_err(|why| Failure::failed(format!("Cannot parse the daemon's reply: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::JobId;
    use protocol::Opcode;
    use protocol::wire::{Join, Query, Resource, Submit};
    use serde_json::json;

    fn submit(ops: Vec<Opcode>) -> Request {
        Request::Submit(Submit { ops, ..Submit::default() })
    }

    #[test]
    fn read_only_callers_cannot_change_anything() {
        let id = JobId(1);
        let join = Join { address: "10.0.0.5".into(), token: "secret".into() };
        let query = Query { what: Resource::Instance, fields: Vec::new(), names: None };
        for (request, changing) in [
            (Request::Status, false),
            (Request::Job { id, after: 0, status: None, wait: 0 }, false),
            (Request::Query(query), false),
            (Request::ClusterInfo, false),
            (Request::NodeInfo { names: Vec::new() }, false),
            (Request::InstanceInfo { names: Vec::new(), is_static: true }, false),
            (Request::Join(join), true),
            (Request::Users, false),
            (Request::ChangeUser { user: "alice".into(), change: model::user::UserChange::Remove }, true),
            (Request::Credential { claim: protocol::users::Claim::User("alice".into()) }, true),
            (Request::Destroy, true),
            (Request::Report { node: None }, true),
            (Request::MasterFailover, true),
            (submit(Vec::new()), true),
            (Request::CancelJob { id }, true),
            (Request::KillJob { id }, true),
            (Request::ArchiveJob { id }, true),
        ] {
            assert_eq!(request.changes(), changing, "{request:?}");
            let reader = Caller { name: "uid:1000".into(), may_change: false };
            assert_eq!(reader.authorize("it", request.changes()).is_ok(), !changing, "{request:?}");
            let root = Caller { name: "root".into(), may_change: true };
            assert!(root.authorize("it", request.changes()).is_ok());
        }
    }

    #[test]
    fn the_remote_api_neither_destroys_without_a_preview_nor_names_unchecked_paths() {
        for (request, is_allowed) in [
            (Request::Destroy, false),
            (Request::Recover { off: Vec::new(), commit: true }, false),
            (Request::HaFence { node: "node02".into(), fence: None }, false),
            (Request::HaSwitch { on: true }, true),
            (submit(Vec::new()), true),
        ] {
            assert_eq!(authorize_remote(&request).is_ok(), is_allowed, "{request:?}");
        }
    }

    #[test]
    fn the_audit_log_omits_an_error_that_may_quote_a_secret() {
        let failure = Failure::refused(ErrorCode::WrongInput, "'sesame' is invalid");
        let job = |id| submit(vec![serde_json::from_value(json!({"OP_ID": id, "instance_name": "vm1"})).unwrap()]);
        for (request, logged) in [
            (Request::ChangeUser { user: "sesame".into(), change: model::user::UserChange::Remove }, "wrong_input"),
            (job("OP_INSTANCE_REINSTALL"), "wrong_input"),
            (job("OP_INSTANCE_SHUTDOWN"), "'sesame' is invalid"),
        ] {
            assert_eq!(audited_failure(request.secrets(), &failure), logged);
        }
        assert_eq!(audited_failure(RequestSecrets::Fields, &Failure::not_granted("'sesame'")), "not_granted");
    }

    #[test]
    fn request_descriptions_omit_secrets() {
        let join = Request::Join(Join { address: "10.0.0.5".into(), token: "secret".into() });
        assert_eq!(join.describe(), "join 10.0.0.5");
        let op = Opcode::NodeRemove(protocol::op::NodeRemove { node_name: "node02".into() });
        assert_eq!(submit(vec![op.clone(), op]).describe(), "submit NODE_REMOVE(node02), NODE_REMOVE(node02)");
    }
}
