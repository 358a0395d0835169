//! The endpoints of the rows in the table of requests. Only those that have more than their row says are named here.

use model::JobId;
use model::alert::Channel;
use protocol::backups::SetTargetLocation;
use protocol::balance::Options;
use protocol::wire::{Request, RequestId, RequestSecrets};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Kind::{Flag, Text};
use super::{Action, Argument, Endpoint, Granted, Method, Parameters, argument, endpoint, role};
use crate::rapi::problem::Problem;
use crate::rapi::users::Role;
use crate::rapi::{arguments, grants, openapi, shapes};

const BALANCE: &[Argument] = &[argument("max_moves", Text), argument("disk_moves", Flag)];
const SCOPE: &[Argument] = &[argument("target", Text), argument("code", Text), argument("object", Text)];
const GRANT: &[Argument] = &[argument("instance", Text), argument("tag", Text), argument("token", Text)];

/// Converts parameters whose form in a URL is not that in the request.
type Shape = fn(&mut Parameters) -> Result<(), Problem>;

/// Describes how an HTTP request is converted to a row's request.
#[derive(Clone, Copy, Debug)]
pub struct Binding {
    pub id: RequestId,
    /// The parameters that the path's placeholders set, in order.
    pub path: &'static [&'static str],
    shape: Shape,
    read: fn(Parameters) -> serde_json::Result<Request>,
}

pub(super) fn endpoints() -> impl Iterator<Item = Endpoint> {
    RequestId::ALL.iter().filter_map(|id| Some(adapted(*id, of_row(*id)?))).flatten()
}

fn of_row(id: RequestId) -> Option<Endpoint> {
    let row = id.definition();
    let (route, reader) = row.route.zip(row.reader)?;
    let binding = Binding { id, path: route.parameters, shape: |_| Ok(()), read: reader.read };
    Some(Endpoint {
        // The table of endpoints is built once, and lives as long as the process.
        arguments: Vec::from_iter(reader.query.iter().copied().map(|name| argument(name, Text))).leak(),
        granted: row.grant.map(Granted::Role),
        ..endpoint(route.method, route.path, role(row.access), row.summary(), Action::Request(binding))
    })
}

/// Returns a row's endpoint as it was released, and its second route if it has one.
fn adapted(id: RequestId, row: Endpoint) -> Vec<Endpoint> {
    let second = |method, path, summary| Endpoint { method, path, summary, granted: None, ..row };
    match id {
        RequestId::ApplyBalance => vec![row.shaped(no_parameters)],
        RequestId::AuditTrail => vec![row.shaped(audit)],
        RequestId::Balance => vec![row.with(BALANCE).shaped(balance)],
        RequestId::BootTestPicture => vec![row.granting(Granted::Console)],
        RequestId::CancelJob => vec![Endpoint { action: Action::CancelJob, ..row }],
        RequestId::ChangeGrant => {
            let revoke = second(Method::Delete, row.path, "Revokes a grant").with(GRANT);
            vec![row.calling(id, grants::grant), revoke.calling(id, grants::revoke)]
        }
        RequestId::ChangeGroupGrant => {
            let revoke = second(Method::Delete, row.path, "Revokes a group's grant").with(&GRANT[..2]);
            vec![row.calling(id, grants::grant_to_group), revoke.calling(id, grants::revoke_from_group)]
        }
        RequestId::Disks => vec![row.shaped(one_instance)],
        RequestId::EndSilence => vec![row.with(SCOPE)],
        // A `GET` has no body, so it changes nothing.
        RequestId::HaSet => {
            let show = second(Method::Get, row.path, "Returns the settings of automatic failover");
            vec![row, Endpoint { role: Role::Read, ..show }]
        }
        RequestId::HostKeys => vec![row.shaped(port)],
        RequestId::KillJob => vec![row.shaped(job_id)],
        RequestId::ModifyAlertTarget => vec![row.shaped(|body| previous::<Channel>(body.get("previous")).map(drop))],
        RequestId::SetDirectory => {
            vec![row, second(Method::Post, row.path, "Adds a directory, after trying it").shaped(no_replace)]
        }
        RequestId::SetSchedule => {
            vec![row, second(Method::Post, row.path, "Adds a backup schedule").shaped(no_replace)]
        }
        RequestId::SetTargetLocation => vec![row.calling(id, set_location)],
        RequestId::Why => {
            vec![row, second(Method::Get, "/2/nodes/{node}/why", "Returns a node's state and history, in sentences")]
        }
        _ => vec![row],
    }
}

impl Endpoint {
    fn shaped(mut self, shape: Shape) -> Self {
        if let Action::Request(binding) = &mut self.action {
            binding.shape = shape;
        }
        self
    }

    fn calling(self, id: RequestId, call: fn(&str, Parameters, Value) -> Result<Request, Problem>) -> Self {
        Self { action: Action::Call(id, call), ..self }
    }
}

impl Binding {
    /// Returns the schema of all parameters, if the row has one.
    pub fn schema(&self) -> Option<Value> {
        self.id.definition().schema()
    }

    /// Builds the request from the values of the placeholders, the query arguments and the body.
    pub fn request(
        &self,
        endpoint: &Endpoint,
        path: &[String],
        mut query: Parameters,
        body: Value,
    ) -> Result<Request, Problem> {
        query.retain(|name, _| endpoint.arguments.iter().any(|argument| argument.parameter == name));
        let mut parameters = if endpoint.has_body() { shapes::object(body)? } else { Parameters::new() };
        let placed = self.path.iter().zip(path).map(|(name, value)| ((*name).to_owned(), json!(value)));
        arguments::add_from_url(&mut parameters, placed.chain(query))?;
        (self.shape)(&mut parameters)?;
        (self.read)(parameters).map_err(|error| match self.id.definition().secrets {
            // The parser's error would quote a key, a URL or a password that is in the wrong place.
            RequestSecrets::Fields => Problem::bad_request(expected_body(endpoint)),
            _ => Problem::bad_request(format!("Invalid parameters: {error}")),
        })
    }
}

fn expected_body(endpoint: &Endpoint) -> String {
    let schema = openapi::body(endpoint).unwrap_or_default();
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    match &Vec::from_iter(required.map(|name| format!("a valid '{name}'")))[..] {
        [] => "The body has an unknown or invalid parameter".into(),
        names => format!("The body must have {}, and no unknown or invalid parameter", names.join(" and ")),
    }
}

fn no_parameters(parameters: &mut Parameters) -> Result<(), Problem> {
    if parameters.is_empty() {
        return Ok(());
    }
    Err(Problem::bad_request("This method takes no parameters; GET returns the plan"))
}

fn balance(parameters: &mut Parameters) -> Result<(), Problem> {
    let default = Options::default();
    parameters.entry("disk_moves").or_insert(default.disk_moves.into());
    number(parameters, "max_moves", default.max_moves, "'max_moves' has to be a whole number")
}

fn audit(parameters: &mut Parameters) -> Result<(), Problem> {
    for name in ["since", "until"] {
        let Some(value) = parameters.get_mut(name) else { continue };
        let at = value.as_str().and_then(|text| protocol::audit::parse_time(text, crate::audit::now()));
        let text = format!("'{name}' has to be a duration such as 30d, or a time such as 2026-11-01T08:00:00Z");
        *value = json!(at.ok_or_else(|| Problem::bad_request(text))?);
    }
    number(parameters, "limit", protocol::audit::AuditTrail::default().page_size(), "'limit' has to be a whole number")
}

fn port(parameters: &mut Parameters) -> Result<(), Problem> {
    number(parameters, "port", model::backup::SSH_PORT, "The port has to be from 1 to 65535")
}

/// Replaces the text of a query argument by its number.
fn number<T>(parameters: &mut Parameters, name: &str, default: T, refusal: &str) -> Result<(), Problem>
where
    T: std::str::FromStr + Into<Value>,
{
    let number = parameters.get(name).and_then(Value::as_str).map_or(Ok(default), str::parse);
    parameters.insert(name.into(), number.map_err(|_| Problem::bad_request(refusal))?.into());
    Ok(())
}

fn one_instance(parameters: &mut Parameters) -> Result<(), Problem> {
    parameters.entry("names").and_modify(|name| *name = json!([name.take()]));
    Ok(())
}

fn job_id(parameters: &mut Parameters) -> Result<(), Problem> {
    let text = parameters.get("id").and_then(Value::as_str).unwrap_or_default();
    let id = text.parse().map(JobId).map_err(|_| Problem::unknown("Job", text))?;
    parameters.insert("id".into(), json!(id));
    Ok(())
}

fn no_replace(parameters: &mut Parameters) -> Result<(), Problem> {
    parameters.insert("no_replace".into(), true.into());
    Ok(())
}

fn set_location(name: &str, _: Parameters, mut body: Value) -> Result<Request, Problem> {
    let previous = previous(body.as_object_mut().and_then(|members| members.remove("previous")).as_ref())?;
    // The body is a part of the one that adds a target, so that errors name the same parameters.
    let location = only(only(body, "repository")?, "location")?;
    Ok(SetTargetLocation { name: name.into(), location, previous }.into())
}

/// Reads what a client says it has seen. `null` is refused, since it would make the edit unconditional.
fn previous<T: DeserializeOwned>(given: Option<&Value>) -> Result<Option<T>, Problem> {
    let parsed = given.map(T::deserialize).transpose();
    parsed.map_err(|_| Problem::bad_request("'previous' must be what a GET of this path has returned"))
}

/// Reads the only member of an object. The parser's own error could quote a secret.
fn only<T: DeserializeOwned>(object: Value, key: &str) -> Result<T, Problem> {
    let mut members = shapes::object(object)?;
    match members.remove(key).map(serde_json::from_value) {
        Some(Ok(value)) if members.is_empty() => Ok(value),
        _ => Err(Problem::bad_request(format!("The body must have a valid '{key}', and nothing beside it"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts a request to a route, whose placeholder is `7`, and returns what is sent to the daemon.
    fn convert(method: Method, path: &str, query: Value, body: Value) -> Result<Value, Problem> {
        let endpoint = endpoints().find(|endpoint| (endpoint.method, endpoint.path) == (method, path)).unwrap();
        let Action::Request(binding) = endpoint.action else { panic!("{path} has its own adapter") };
        binding.request(&endpoint, &["7".into()], shapes::object(query)?, body).map(|request| json!(request))
    }

    #[test]
    fn a_url_alone_makes_the_request_of_each_route_without_a_body() {
        for endpoint in endpoints().filter(|it| !it.has_body() && matches!(it.action, Action::Request(_))) {
            let request = convert(endpoint.method, endpoint.path, json!({"reason": "test"}), Value::Null);
            assert!(request.is_ok(), "{}: {request:?}", endpoint.path);
        }
    }

    #[test]
    fn the_url_and_the_body_are_merged() {
        let schedule = "/2/backups/schedules/{schedule}";
        let body = json!({"target": "nas", "interval_s": 60});
        let added = convert(Method::Post, schedule, Value::Null, body.clone()).unwrap();
        let added = &added["request"]["set_schedule"];
        assert_eq!(
            [&added["name"], &added["target"], &added["no_replace"]],
            [&json!("7"), &json!("nas"), &json!(true)]
        );
        let set = convert(Method::Put, schedule, Value::Null, body).unwrap();
        assert_eq!(set["request"]["set_schedule"].get("no_replace"), None);
        let renamed = json!({"name": "other", "target": "nas", "interval_s": 60});
        assert!(convert(Method::Put, schedule, Value::Null, renamed).is_err());

        let killed = convert(Method::Post, "/2/jobs/{job}/kill", Value::Null, Value::Null).unwrap();
        assert_eq!(killed, json!({"call": "kill_job", "id": 7}));
        let ended = convert(Method::Delete, "/2/alerts/silences", json!({"code": "crash"}), Value::Null).unwrap();
        assert_eq!(ended["request"], json!({"end_silence": {"target": null, "code": "crash", "object": null}}));
    }

    #[test]
    fn a_reader_cannot_change_a_setting_through_the_body_of_a_get() {
        let shown = convert(Method::Get, "/2/ha", Value::Null, json!({"grace_s": 1})).unwrap();
        assert_eq!(shown, json!({"call": "ha_set", "grace_s": null, "exempt_after": null}));
    }

    #[test]
    fn a_refusal_quotes_no_secret() {
        let body = json!({"name": "chat", "channel": "https://example.com/hunter2"});
        let refusal = format!("{:?}", convert(Method::Post, "/2/alerts/targets", Value::Null, body).unwrap_err());
        assert!(refusal.contains("'channel'") && !refusal.contains("hunter2"), "{refusal}");
    }
}
