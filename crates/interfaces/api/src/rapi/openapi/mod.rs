//! Generates the OpenAPI document of the remote API, for client generators and similar tools.

mod bodies;
mod objects;
mod replies;

use std::sync::LazyLock;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

pub(super) use self::bodies::body;
use super::arguments::{DRY_RUN, REASON, preview};
use super::table::{self, Action, Argument, Endpoint, Kind};
use super::users::Role;

/// Returns the document, which is built on first use.
pub fn document() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(build_document);
    &DOCUMENT
}

fn build_document() -> Value {
    let mut generator = SchemaSettings::openapi3().for_serialize().into_generator();
    let mut paths: Map<String, Value> = Map::new();
    for endpoint in table::all() {
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method.as_str().to_lowercase()] = method(endpoint, &mut generator);
    }
    let mut document = json!({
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
    });
    for (name, schema) in generator.take_definitions(true).into_iter().flat_map(with_variants) {
        let taken = document["components"]["schemas"].as_object_mut().and_then(|all| all.insert(name.clone(), schema));
        assert!(taken.is_none(), "the name {name} is that of a schema above");
    }
    simplify(&mut document);
    document
}

/// Returns a component, and one for each of its variants that is an object. Generators fail on unnamed ones.
fn with_variants((name, mut schema): (String, Value)) -> Vec<(String, Value)> {
    let mut components = Vec::new();
    let variants = schema.get_mut("oneOf").and_then(Value::as_array_mut).into_iter().flatten();
    for (index, variant) in variants.enumerate().filter(|(_, variant)| variant.get("properties").is_some()) {
        let own = format!("{name}.{}", variant_name(variant).map_or_else(|| index.to_string(), str::to_owned));
        let reference = json!({ "$ref": format!("#/components/schemas/{own}") });
        components.push((own, std::mem::replace(variant, reference)));
    }
    components.push((name, schema));
    components
}

/// Serde writes a variant as an object whose only key is its name, or with its name as the value of a tag.
fn variant_name(variant: &Value) -> Option<&str> {
    let required = variant["required"].as_array()?;
    let tag = |key: &Value| match variant["properties"][key.as_str()?]["enum"].as_array()?.as_slice() {
        [name] => name.as_str(),
        _ => None,
    };
    required.iter().find_map(tag).or(required.first()?.as_str())
}

/// Rewrites what OpenAPI 3.0 lacks, or what generators make clumsy types of.
fn simplify(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(simplify),
        Value::Object(schema) => {
            // A tuple becomes a list of any of its types.
            if schema.get("type").is_some_and(|kind| kind == "array")
                && let Some(items) = schema.get_mut("items").filter(|items| items.is_array())
            {
                *items = json!({ "anyOf": items.take() });
            }
            // An enum has an alternative for each word that is documented.
            let words = |variant: &Value| variant["enum"].as_array().filter(|_| variant["type"] == "string").cloned();
            let variants = schema.get("oneOf").and_then(Value::as_array);
            if let Some(words) = variants.and_then(|all| all.iter().map(words).collect::<Option<Vec<_>>>()) {
                schema.remove("oneOf");
                schema.extend([("type".to_owned(), json!("string")), ("enum".to_owned(), words.concat().into())]);
            }
            schema.values_mut().for_each(simplify);
        }
        _ => {}
    }
}

/// Returns the schema of a type, which refers to the components that it adds to `generator`.
fn schema_of(generator: &mut SchemaGenerator, describe: fn(&mut SchemaGenerator) -> schemars::Schema) -> Value {
    let mut schema = describe(generator);
    generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
    schema.to_value()
}

fn method(endpoint: &Endpoint, generator: &mut SchemaGenerator) -> Value {
    let in_path = endpoint
        .placeholders()
        .map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    let common = [&REASON, &DRY_RUN].into_iter().take(if endpoint.opcode().is_some() { 2 } else { 1 });
    let in_url = endpoint.arguments.iter().chain(common).chain(preview(endpoint)).map(argument);
    let problem = |text: &str| {
        let schema = json!({ "$ref": "#/components/schemas/Problem" });
        json!({ "description": text, "content": { "application/json": { "schema": schema } } })
    };
    let mut method = json!({
        "summary": endpoint.summary,
        "operationId": operation_id(endpoint),
        "tags": [endpoint.path.split('/').nth(2).filter(|_| endpoint.path.starts_with("/2/")).unwrap_or("cluster")],
        "parameters": in_path.chain(in_url).collect::<Vec<_>>(),
        "responses": { "default": problem("Refused or failed") },
        "x-role": endpoint.role.as_str(),
    });
    let (status, response) = replies::success(endpoint, generator);
    method["responses"][status] = response;
    if let Some(granted) = endpoint.granted {
        method["x-grant"] = granted.to_string().into();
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
    if matches!(endpoint.action, Action::Upload) {
        method["requestBody"] = json!({ "required": true, "content": replies::bytes() });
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
    fn every_reply_and_body_has_a_schema() {
        let mut untyped = Vec::new();
        for endpoint in table::all() {
            let method = &document()["paths"][endpoint.path][endpoint.method.as_str().to_lowercase()];
            let reply = method["responses"]["200"]["content"]["application/json"].get("schema");
            let reads_body = matches!(endpoint.action, Action::Session(_) | Action::Call(..)) && endpoint.has_body();
            if reply == Some(&json!({})) || reply == Some(&json!(true)) || reads_body && body(endpoint).is_none() {
                untyped.push(endpoint.path);
            }
        }
        assert_eq!(untyped, [""; 0]);
    }

    /// schemars numbers the second type of a name, and a generated client would change whenever their order does.
    #[test]
    fn no_component_is_numbered() {
        let components = document()["components"]["schemas"].as_object().unwrap();
        let is_numbered = |name: &&String| {
            let stem = name.trim_end_matches(|character: char| character.is_ascii_digit());
            stem != name.as_str() && components.contains_key(stem.trim_end_matches('.'))
        };
        assert_eq!(Vec::from_iter(components.keys().filter(is_numbered)), [""; 0], "use #[schemars(rename)]");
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
