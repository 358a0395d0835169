//! Authorization of requests, their descriptions for the audit log, and redaction of replies.

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use protocol::handle::{Answer, to_answer};
use protocol::op::OpId;
use protocol::wire::Request;
use protocol::{ErrorCode, Failure};
use serde_json::{Value, json};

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

/// Summarizes a request for the audit log. Omits secrets such as join tokens.
pub(crate) fn describe(request: &Request) -> String {
    match request {
        Request::Status => "status".into(),
        Request::Init(init) => format!("init {}", init.cluster_name),
        Request::Join(join) => format!("join {}", join.address),
        Request::Destroy => "destroy".into(),
        Request::MasterFailover => "master-failover".into(),
        Request::PrepareShutdown { .. } => "prepare shutdown".into(),
        Request::Submit(submit) | Request::Try(submit) => {
            let ops: Vec<_> = submit.ops.iter().map(protocol::Opcode::summary).collect();
            let how = if matches!(request, Request::Try(_)) { "try" } else { "submit" };
            format!("{how} {}", ops.join(", "))
        }
        Request::Preview(submit) => {
            format!("preview {}", Vec::from_iter(submit.ops.iter().map(protocol::Opcode::summary)).join(", "))
        }
        Request::Job { id, .. } => format!("job {id}"),
        Request::CancelJob { id } => format!("cancel job {id}"),
        Request::KillJob { id } => format!("kill job {id}"),
        Request::ArchiveJob { id } => format!("archive job {id}"),
        Request::Query(query) => format!("query {:?}", query.what).to_lowercase(),
        Request::ClusterInfo => "cluster info".into(),
        Request::ClusterSettings => "cluster settings".into(),
        Request::NodeInfo { .. } => "node info".into(),
        Request::InstanceInfo { .. } => "instance info".into(),
        Request::Disks { .. } => "disks".into(),
        Request::Recover { off, commit } => {
            let without = if off.is_empty() { String::new() } else { format!(" without {}", off.join(", ")) };
            format!("{}{without}", if *commit { "recover" } else { "check recovery" })
        }
        Request::Why { name } => format!("why {name}"),
        Request::Health => "health".into(),
        Request::Events { .. } => "events".into(),
        Request::Uptime { .. } => "uptime".into(),
        Request::Load { .. } => "load".into(),
        Request::Drills => "drill list".into(),
        Request::Rules => "rule list".into(),
        Request::Balance(_) => "balance".into(),
        Request::ApplyBalance => "balance --apply".into(),
        Request::Report { .. } => "report".into(),
        Request::HaBound => "ha bound".into(),
        Request::HaPlan { .. } => "ha plan".into(),
        Request::HaStatus => "ha status".into(),
        Request::UpgradeStatus => "upgrade status".into(),
        Request::UpgradeFinish => "upgrade finish".into(),
        Request::HaFence { node, fence } => {
            format!("ha fence {node} {}", fence.as_ref().map_or("--none", |fence| fence.agent.as_str()))
        }
        Request::HaSet { .. } => "ha set".into(),
        Request::Alert { request } => request.to_string(),
        Request::Backup { request } => request.to_string(),
        Request::Users => "user list".into(),
        Request::ChangeUser { user, change } if change.check(user).is_ok() => format!("user {user}: {change}"),
        Request::ChangeUser { .. } => "user: a malformed change".into(),
        Request::Credential { .. } => "credential".into(),
        Request::HaFenceTest { .. } => "ha fence-test".into(),
        Request::HaSwitch { on } => format!("ha {}", if *on { "arm" } else { "disarm" }),
    }
}

/// Redacts a reply for a read-only caller: the steps and log of a job that adds a node contain its join token. From
/// version 0.4.0 on the master redacts that and more (`jobs::visibility`); this covers an older master.
pub(crate) fn redact_reply(request: &Request, reply: Answer) -> Result<Answer, Failure> {
    if !matches!(request, Request::Job { .. }) {
        return Ok(reply);
    }
    let mut job: Value = parse_reply(&reply)?;
    let ops = job.get_mut("ops").and_then(Value::as_array_mut).into_iter().flatten();
    for op in ops.filter(|op| OpId::NodeAdd.matches(&op["input"])) {
        op["log"] = json!([]);
        op["steps"] = json!({});
    }
    to_answer(&job)
}

/// Deserializes the daemon's reply.
pub(crate) fn parse_reply<'a, T: serde::Deserialize<'a>>(reply: &'a Answer) -> Result<T, Failure> {
    serde_json::from_str(reply.get()).map_err(|why| Failure::failed(format!("Cannot parse the daemon's reply: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::JobId;
    use protocol::Opcode;
    use protocol::wire::{Join, Query, Resource, Submit};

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
    fn request_descriptions_omit_secrets() {
        let join = Request::Join(Join { address: "10.0.0.5".into(), token: "secret".into() });
        assert_eq!(describe(&join), "join 10.0.0.5");
        let op = Opcode::NodeRemove(protocol::op::NodeRemove { node_name: "node02".into() });
        assert_eq!(describe(&submit(vec![op.clone(), op])), "submit NODE_REMOVE(node02), NODE_REMOVE(node02)");
    }

    #[test]
    fn readers_of_jobs_see_no_join_token() {
        let request = Request::Job { id: JobId(1), after: 0, status: None, wait: 0 };
        let op = |id| json!({"input": {"OP_ID": id}, "log": ["word"], "steps": {"plan": "word"}, "status": "running"});
        let reply = to_answer(&json!({"ops": [op("OP_NODE_ADD"), op("OP_TEST_DELAY")]})).unwrap();
        let reply: Value = parse_reply(&redact_reply(&request, reply).unwrap()).unwrap();
        assert_eq!(reply["ops"][1], op("OP_TEST_DELAY"));
        assert_eq!(
            reply["ops"][0],
            json!({"input": {"OP_ID": "OP_NODE_ADD"}, "log": [], "steps": {}, "status": "running"})
        );
    }
}
