//! Our opcodes beside the list of Ganeti 3.0's, and the page that is made of their definitions.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod parameters;

use protocol::op::{ABSENT, DEFINITIONS, Definition};
use serde_json::Value;

#[test]
fn each_opcode_has_one_answer() {
    let all: Vec<&str> = include_str!("opcodes.txt").lines().collect();
    assert_eq!(all.len(), 76);
    for id in all {
        assert_ne!(Definition::of(id).is_some(), ABSENT.iter().any(|(absent, _)| *absent == id), "{id}");
    }
}

/// Returns the allowed values of a parameter, or its type.
fn kind(schema: &Value) -> Vec<String> {
    let each = |key: &str| schema[key].as_array().into_iter().flatten();
    let words = each("enum").filter_map(Value::as_str).map(|word| format!("`{word}`"));
    let found: Vec<String> = words.chain(["oneOf", "anyOf"].into_iter().flat_map(each).flat_map(kind)).collect();
    if found.is_empty() { schema["type"].as_str().map(str::to_owned).into_iter().collect() } else { found }
}

/// Returns the type of a result, or of a part of it, in words.
fn shape(schema: &Value) -> String {
    shape_unless_null(schema) + if schema["nullable"] == true { " or null" } else { "" }
}

fn shape_unless_null(schema: &Value) -> String {
    let each = |all: &[Value], between: &str| Vec::from_iter(all.iter().map(shape)).join(between);
    match (&schema["anyOf"], &schema["items"], &schema["additionalProperties"]) {
        (Value::Array(choices), ..) => each(choices, " or "),
        (_, Value::Array(positions), _) => format!("[{}]", each(positions, ", ")),
        (_, item @ Value::Object(_), _) => format!("list of {}", shape(item)),
        (.., value @ Value::Object(_)) => format!("map of {}", shape(value)),
        _ if schema["oneOf"][0]["type"] == "object" => "object".into(),
        _ if kind(schema).is_empty() => "any value".into(),
        _ => kind(schema).join(", "),
    }
}

/// Returns a description as one line.
fn about(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().replace('\n', " ")
}

fn result(schema: &Value) -> String {
    // Of a list or a map, the elements are described.
    let elements = [&schema["items"], &schema["additionalProperties"]];
    let described = elements
        .into_iter()
        .find(|element| element.get("description").or(element.get("properties")).is_some())
        .unwrap_or(schema);
    let mut text = format!("\nResult: {}. {}", shape(schema), about(described)).trim_end().to_owned() + "\n";
    let Some(keys) = described["properties"].as_object() else { return text };
    text += "\n| key | type | |\n|---|---|---|\n";
    for (name, key) in keys {
        assert!(!about(key).is_empty(), "the key '{name}' of a result needs a doc comment");
        let is_required = described["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
        // An option that can be absent is never null.
        let shape = if is_required { shape(key) } else { format!("{}, or absent", shape_unless_null(key)) };
        text += &format!("| `{name}` | {shape} | {} |\n", about(key));
    }
    text
}

fn section(definition: &Definition) -> String {
    let hooks = definition.hooks.map_or_else(String::new, |name| format!(" Hooks: `{name}`."));
    let result = definition.reply_schema().as_ref().map(result).unwrap_or_default();
    format!("\n## {}\n\n{}{hooks}\n{}{result}", definition.id, definition.does, parameters(&definition.schema()))
}

fn parameters(schema: &Value) -> String {
    let Some(parameters) = schema["properties"].as_object() else { return String::new() };
    let mut text = "\n| parameter | type | default | |\n|---|---|---|---|\n".to_owned();
    for (name, parameter) in parameters {
        let default = match &parameter["default"] {
            _ if schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name)) => {
                "*required*".into()
            }
            Value::Null => String::new(),
            value => format!("`{value}`"),
        };
        let about = parameter["description"].as_str().unwrap().replace('\n', " ");
        text += &format!("| `{name}` | {} | {default} | {about} |\n", kind(parameter).join(", "));
    }
    text
}

#[test]
fn the_page_in_the_documentation_is_in_step() {
    let mut page =
        "# Opcodes\n\nJobs consist of opcodes. Their parameters are used in the request bodies of the [remote \
         API](rapi.md) and by `gnt-debug submit-job`. A test generates this page from the opcode definitions.\n\n\
         The result of a successful opcode is its entry in the job's `opresult`. It is null if none is given here, and \
         after a dry run that has stopped before its first change. The remote API's `/2/openapi.json` describes the \
         nested objects, for the opcodes that have a route.\n"
            .to_owned();
    let mut sections: Vec<String> = DEFINITIONS.iter().map(section).collect();
    sections.sort();
    page.extend(sections);
    page += "\n## Ganeti's other opcodes\n\nThese are rejected with the following messages.\n\n";
    page.extend(ABSENT.iter().map(|(id, why)| format!("- `{id}`: {why}\n")));
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/opcodes.md");
    match std::env::var_os("CARDUME_WRITE_DOCS") {
        Some(_) => std::fs::write(file, page).unwrap(),
        None => assert!(std::fs::read_to_string(file).unwrap() == page, "run this with CARDUME_WRITE_DOCS=1"),
    }
}
