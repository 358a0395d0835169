//! The schemas of successful replies.

use protocol::availability::Uptime;
use protocol::events::EventPage;
use protocol::users::{InstanceRights, UserReport};
use protocol::wire::{Field, NodeStatus, RequestId, Resource, Table};
use query::fields;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::objects::{self, list, nullable, object, of_type, texts};
use super::schema_of;
use crate::rapi::backup_files::Listing;
use crate::rapi::jobs;
use crate::rapi::requester::resource;
use crate::rapi::sessions::SessionAction;
use crate::rapi::table::{Action, Collection, Endpoint};

/// Returns the status and the description of an endpoint's successful response.
pub(super) fn success(endpoint: &Endpoint, generator: &mut SchemaGenerator) -> (&'static str, Value) {
    let done = |content| ("200", json!({ "description": "Done", "content": content }));
    let job_id = || json!({ "type": "integer", "description": "The job's ID" });
    let schema = match &endpoint.action {
        Action::WebSocket(_) => return ("101", json!({ "description": "The connection is a WebSocket now" })),
        Action::EventStream => return done(json!({ "text/event-stream": { "schema": of_type("string") } })),
        Action::BackupFiles { extract: true } => return done(bytes()),
        Action::BackupFiles { extract: false } => of::<Listing>(generator),
        Action::Nothing => null(),
        Action::Version => of_type("integer"),
        Action::OpenApi => of_type("object"),
        Action::Features | Action::OperatingSystems | Action::ClusterTags | Action::Tags(_) => texts(),
        Action::Info => named(generator, "ClusterObject", objects::settings()),
        Action::Show(collection) => member(generator, collection),
        Action::List(collection) => list(member(generator, collection)),
        Action::NodeRole => {
            json!({ "type": "string", "enum": ["master", "master-candidate", "drained", "offline", "regular"] })
        }
        Action::Console => {
            let given = ["instance", "kind", "host", "user"].map(|name| (name, of_type("string")));
            let absent = ["port", "display", "message"].map(|name| (name, null()));
            object(given.into_iter().chain(absent).chain([("command", texts())]))
        }
        Action::Snapshots => {
            let all = fields::all(Resource::Snapshot);
            list(named(
                generator,
                "SnapshotObject",
                with_fields(Resource::Snapshot, all.iter().map(|it| it.name.as_str())),
            ))
        }
        Action::Job => named(generator, "JobDetails", with_fields(Resource::Job, jobs::FIELDS.iter().copied())),
        Action::WaitForJob => nullable(object([("job_info", list(json!({}))), ("log_entries", objects::log())])),
        Action::CancelJob => list(json!({ "anyOf": [of_type("boolean"), of_type("string")] })),
        Action::Query => of::<Table>(generator),
        Action::QueryFields => object([("fields", of::<Vec<Field>>(generator))]),
        Action::Events => of::<EventPage>(generator),
        Action::Uptime if endpoint.placeholders().next().is_some() => of::<Uptime>(generator),
        Action::Uptime => of::<Vec<Uptime>>(generator),
        Action::Request(binding) if binding.id == RequestId::ConfigSchema => of_type("object"),
        Action::Request(binding) => of_row(generator, binding.id),
        Action::Call(id, _) => of_row(generator, *id),
        Action::Session(action) => of_session(generator, *action),
        Action::Submit(operation) if operation.awaited => {
            operation.opcode.definition().reply_schema().unwrap_or_else(null)
        }
        Action::Submit(_) | Action::Upload => job_id(),
    };
    done(json!({ "application/json": { "schema": schema } }))
}

/// The content of a file.
pub(super) fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}

/// OpenAPI 3.0 has no type for it.
fn null() -> Value {
    json!({ "nullable": true, "enum": [null] })
}

fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    schema_of(generator, SchemaGenerator::subschema_for::<T>)
}

fn of_row(generator: &mut SchemaGenerator, id: RequestId) -> Value {
    id.definition().reply.map_or_else(null, |reply| schema_of(generator, reply))
}

/// Adds a schema to the components, and returns the reference to it.
fn named(generator: &mut SchemaGenerator, name: &str, schema: Value) -> Value {
    generator.definitions_mut().insert(name.to_owned(), schema);
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn with_fields<'a>(what: Resource, names: impl Iterator<Item = &'a str>) -> Value {
    object(names.map(|name| (name, objects::field(what, name))))
}

/// An object of a collection. Without `bulk=1`, a listing has only its ID and its `uri`.
fn member(generator: &mut SchemaGenerator, collection: &Collection) -> Value {
    let Ok(what) = resource(collection.resource) else { unreachable!("a collection names a resource") };
    let mut schema = with_fields(what, collection.fields.iter().copied());
    schema["properties"][collection.id] = objects::field(what, collection.key);
    if what == Resource::Node {
        schema["properties"]["secondary_ip"] = objects::field(what, "sip");
    }
    schema["properties"]["uri"] = of_type("string");
    named(generator, &format!("{}Object", collection.kind.replace(' ', "")), schema)
}

fn of_session(generator: &mut SchemaGenerator, action: SessionAction) -> Value {
    match action {
        SessionAction::Readiness => {
            let kinds = of::<std::collections::BTreeMap<String, model::directory::DirectoryKind>>(generator);
            object([("has_users", of_type("boolean")), ("directories", kinds)])
        }
        SessionAction::LeaveForProvider => {
            object(["url", "state", "code_verifier"].map(|key| (key, of_type("string"))))
        }
        SessionAction::Open | SessionAction::ReturnFromProvider => {
            object([("token", of_type("string")), ("expires_in", of_type("integer"))])
        }
        SessionAction::Show => object([
            ("user", of_type("string")),
            ("role", of_type("string")),
            ("owner", of_type("boolean")),
            ("acts_as_owner", of_type("boolean")),
            ("status", of::<NodeStatus>(generator)),
            ("instances", of::<Vec<InstanceRights>>(generator)),
        ]),
        SessionAction::Users => {
            of::<UserReport>(generator);
            let report = &generator.definitions()["UserReport"]["properties"];
            object(["users", "tokens", "grants"].map(|key| (key, report[key].clone())))
        }
        SessionAction::End | SessionAction::SetTotp | SessionAction::SetPassword | SessionAction::Account(_) => null(),
    }
}
