//! The schemas of request bodies. They contain no references, so that an error message can use them too.

use model::backup::Location;
use protocol::users::{GrantSettings, UserSettings};
use protocol::wire::RequestId;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::objects::{list, object, texts};
use crate::rapi::accounts::AccountAction;
use crate::rapi::sessions::{SessionAction, SignIn, TotpChange};
use crate::rapi::table::{Action, Endpoint};

/// Returns the schema of the request body: the operation's parameters, except those that the URL supplies.
pub(in crate::rapi) fn body(endpoint: &Endpoint) -> Option<Value> {
    let (all, path, fixed) = match &endpoint.action {
        Action::Submit(operation) => (operation.opcode.definition().schema(), operation.path, operation.fixed),
        _ if !endpoint.has_body() => return None,
        Action::Request(binding) => (binding.schema()?, binding.path, &[][..]),
        Action::Query => return Some(object([("fields", texts()), ("names", texts()), ("qfilter", list(json!({})))])),
        Action::Session(action) => return of_session(*action),
        Action::Call(RequestId::ChangeGrant | RequestId::ChangeGroupGrant, _) => return Some(of::<GrantSettings>()),
        Action::Call(RequestId::SetTargetLocation, _) => {
            let repository = object([("location", of::<Location>())]);
            return Some(object([("repository", repository), ("previous", of::<Location>())]));
        }
        _ => return None,
    };
    let in_body = |name: &str| {
        !path.contains(&name)
            && fixed.iter().all(|(fixed, _)| *fixed != name)
            && endpoint.arguments.iter().all(|argument| argument.parameter != name)
    };
    let mut properties = all["properties"].as_object()?.clone();
    properties.retain(|name, _| in_body(name));
    let mut schema = json!({ "type": "object", "properties": properties });
    let required = all["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let required: Vec<&str> = required.filter(|name| in_body(name)).collect();
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    (!properties.is_empty()).then_some(schema)
}

fn of_session(action: SessionAction) -> Option<Value> {
    match action {
        SessionAction::Open => Some(of::<SignIn>()),
        SessionAction::LeaveForProvider => Some(of::<crate::rapi::providers::Departure>()),
        SessionAction::ReturnFromProvider => Some(of::<crate::rapi::providers::Arrival>()),
        SessionAction::SetTotp => Some(of::<TotpChange>()),
        SessionAction::SetPassword => Some(of::<protocol::users::PasswordChange>()),
        SessionAction::Account(AccountAction::Add | AccountAction::Modify) => Some(of::<UserSettings>()),
        _ => None,
    }
}

fn of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::openapi3().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let mut schema = settings.into_generator().into_root_schema_for::<T>();
    // Generators name a class after it, and two routes may have this body.
    schema.remove("title");
    schema.to_value()
}
