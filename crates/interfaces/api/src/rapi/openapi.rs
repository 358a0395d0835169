//! Generates the OpenAPI document of the remote API, for client generators and similar tools.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::arguments::{DRY_RUN, REASON, preview};
use super::table::{self, Action, Argument, Endpoint, Kind};
use super::users::Role;

/// Returns the document, which is built on first use.
pub fn document() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(build_document);
    &DOCUMENT
}

fn build_document() -> Value {
    let mut paths: Map<String, Value> = Map::new();
    for endpoint in table::all() {
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method.as_str().to_lowercase()] = method(endpoint);
    }
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Cardume: Ganeti's remote API",
            "version": "2",
            "description": "Methods that change something submit a job and return its ID. /2/jobs/{job} reports the job's status \
                 and result. 'x-result' is the schema of the opcode's entry in 'opresult' after a success; without it, \
                 the entry is null.",
        },
        "paths": paths,
        "security": [{ "login": [] }, { "token": [] }],
        "components": {
            "securitySchemes": {
                "login": { "type": "http", "scheme": "basic" },
                "token": { "type": "http", "scheme": "bearer", "description": "A token from 'cardume token create'" },
            },
            "schemas": {
                "Problem": {
                    "type": "object",
                    "required": ["code", "message", "explain"],
                    "properties": {
                        "code": { "type": "integer", "description": "The HTTP status code" },
                        "message": { "type": "string", "description": "The HTTP reason phrase" },
                        "explain": { "type": "string", "description": "As 'detail', or Ganeti's text for a missing object" },
                        "detail": { "type": "string", "description": "What went wrong, and what to do" },
                        "cause": {
                            "type": "object",
                            "properties": {
                                "reason": { "type": "string", "description": "A stable name, such as 'name_in_use'" },
                                "parameter": { "type": "string", "description": "What is at fault: 'disks/0/size'" },
                            },
                        },
                    },
                },
            },
        },
    })
}

fn method(endpoint: &Endpoint) -> Value {
    let in_path = endpoint
        .placeholders()
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    let common = [&REASON, &DRY_RUN].into_iter().take(if endpoint.opcode().is_some() { 2 } else { 1 });
    let in_url = endpoint.arguments.iter().chain(common).chain(preview(endpoint)).map(argument);
    let problem = |text: &str| {
        let schema = json!({ "$ref": "#/components/schemas/Problem" });
        json!({ "description": text, "content": { "application/json": { "schema": schema } } })
    };
    let answer = match &endpoint.action {
        Action::Submit(operation) if operation.awaited => {
            operation.opcode.definition().reply_schema().unwrap_or_else(|| json!({}))
        }
        Action::Submit(_) => json!({ "type": "integer", "description": "The job's ID" }),
        _ => json!({}),
    };
    let mut method = json!({
        "summary": endpoint.summary,
        "operationId": operation_id(endpoint),
        "tags": [endpoint.path.split('/').nth(2).filter(|_| endpoint.path.starts_with("/2/")).unwrap_or("cluster")],
        "parameters": in_path.chain(in_url).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": "Done", "content": { "application/json": { "schema": answer } } },
            "default": problem("Refused or failed"),
        },
        "x-role": endpoint.role.as_str(),
    });
    if matches!(endpoint.action, Action::EventStream) {
        method["responses"]["200"]["content"] = json!({ "text/event-stream": { "schema": { "type": "string" } } });
    }
    if let Some(granted) = endpoint.granted {
        method["x-grant"] = granted.to_string().into();
    }
    if matches!(endpoint.action, Action::BackupFiles { extract: true }) {
        let schema = json!({ "type": "string", "format": "binary" });
        method["responses"]["200"]["content"] = json!({ "application/octet-stream": { "schema": schema } });
    }
    if endpoint.role == Role::Anyone {
        method["security"] = json!([]);
    }
    if let Some(opcode) = endpoint.opcode() {
        method["x-opcode"] = json!(opcode);
    }
    if let Action::Submit(operation) = &endpoint.action
        && !operation.awaited
        && let Some(schema) = operation.opcode.definition().reply_schema()
    {
        method["x-result"] = schema;
    }
    if let Some(schema) = body(endpoint) {
        method["requestBody"] = json!({ "content": { "application/json": { "schema": schema } } });
    }
    method
}

/// Returns a unique operation ID, such as `put_2_instances_instance_startup`.
fn operation_id(endpoint: &Endpoint) -> String {
    let words = endpoint.path.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    [endpoint.method.as_str().to_lowercase().as_str()].into_iter().chain(words).collect::<Vec<_>>().join("_")
}

fn argument(argument: &Argument) -> Value {
    let (schema, explode) = match argument.kind {
        Kind::Flag => (json!({ "type": "integer", "enum": [0, 1] }), None),
        Kind::Text => (json!({ "type": "string" }), None),
        Kind::List => (json!({ "type": "array", "items": { "type": "string" } }), Some(false)),
        Kind::Numbers => (json!({ "type": "array", "items": { "type": "integer" } }), Some(false)),
        Kind::Repeated => (json!({ "type": "array", "items": { "type": "string" } }), Some(true)),
    };
    let mut parameter = json!({ "name": argument.name, "in": "query", "schema": schema });
    if let Some(explode) = explode {
        parameter["explode"] = json!(explode);
    }
    parameter
}

/// Returns the schema of the request body: the operation's parameters, except those that the URL supplies.
pub(super) fn body(endpoint: &Endpoint) -> Option<Value> {
    let (all, path, fixed) = match &endpoint.action {
        Action::Submit(operation) => (operation.opcode.definition().schema(), operation.path, operation.fixed),
        Action::Request(binding) if endpoint.has_body() => (binding.schema()?, binding.path, &[][..]),
        Action::Query if endpoint.method == table::Method::Put => {
            let fields = json!({ "type": "array", "items": { "type": "string" } });
            return Some(
                json!({ "type": "object", "properties": { "fields": fields, "qfilter": { "type": "array" } } }),
            );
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_document_matches_the_endpoint_table() {
        let document = document();
        let paths = document["paths"].as_object().unwrap();
        assert_eq!(paths.len(), table::all().map(|it| it.path).collect::<BTreeSet<_>>().len());
        let methods: Vec<&Value> = paths.values().flat_map(|path| path.as_object().unwrap().values()).collect();
        assert_eq!(methods.len(), table::all().count());
        let ids: BTreeSet<_> = methods.iter().map(|method| method["operationId"].as_str().unwrap()).collect();
        assert_eq!(ids.len(), methods.len(), "duplicate operation ID");

        let grow = &paths["/2/instances/{instance}/disk/{disk}/grow"]["post"];
        assert_eq!(grow["requestBody"]["content"]["application/json"]["schema"]["required"], json!(["amount"]));
        assert_eq!(grow["parameters"][1]["name"], "disk");
        let timeout = &paths["/2/instances/{instance}/shutdown"]["put"]["requestBody"]["content"]["application/json"];
        let timeout = &timeout["schema"]["properties"]["timeout"];
        assert_eq!((&timeout["type"], &timeout["default"]), (&json!("integer"), &json!(120)));
        assert_eq!(paths["/version"]["get"]["security"], json!([]));
    }

    #[test]
    fn a_route_has_the_result_of_its_opcode() {
        let paths = &document()["paths"];
        let snapshot = &paths["/2/instances/{instance}/snapshots"]["post"];
        assert_eq!(snapshot["x-result"]["properties"]["frozen"]["type"], "boolean");
        assert!(paths["/2/instances/{instance}/startup"]["put"].get("x-result").is_none());
        // This one waits for its job, so the result is the response.
        let filter = &paths["/2/filters"]["post"];
        assert_eq!(filter["responses"]["200"]["content"]["application/json"]["schema"]["format"], "uuid");
        assert!(filter.get("x-result").is_none());
    }
}
