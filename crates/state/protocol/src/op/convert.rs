//! Converts the values of an opcode's parameters to the types of its schema, from every form that Ganeti takes: numbers
//! and booleans as strings, sizes with units, `default`.

use model::ParamValue;
use model::params::{fixed, input};
use serde_json::{Map, Value, json};

/// The parameters that hold [`model::Params`], directly or by hypervisor, OS or disk template.
const PARAMETER_MAPS: &[&str] = &["beparams", "diskparams", "hvparams", "ndparams", "nicparams", "os_hvp"];

/// Texts that consist of digits in the usual case, so that clients send numbers.
const NUMERIC_TEXTS: &[&str] = &["link", "network_link", "network_vlan", "serial", "vlan"];

/// A value that has no form of its type.
pub(super) struct Invalid {
    /// The way to the value, innermost first: keys, and positions as `item 2`.
    pub path: Vec<String>,
    pub cause: String,
}

impl Invalid {
    fn within(mut self, step: String) -> Self {
        self.path.push(step);
        self
    }
}

/// Converts the members of an object. A member that is `null` is removed unless that has a meaning.
pub(super) fn members(schema: &Value, members: &mut Map<String, Value>) -> Result<(), Invalid> {
    // Ganeti's older name for a NIC's link.
    if schema["properties"].get("link").is_some()
        && !members.contains_key("link")
        && let Some(bridge) = members.remove("bridge")
    {
        members.insert("link".into(), bridge);
    }
    for (name, value) in members.iter_mut() {
        if let Some(schema) = member(schema, name) {
            convert(name, schema, value).map_err(|invalid| invalid.within(name.clone()))?;
        }
    }
    members.retain(|name, value| !value.is_null() || member(schema, name).is_none_or(is_nullable));
    Ok(())
}

fn convert(name: &str, schema: &Value, value: &mut Value) -> Result<(), Invalid> {
    let schema = without_option(schema);
    let kind = schema["type"].as_str().unwrap_or_default();
    match value {
        Value::Null => {}
        Value::Object(entries) if PARAMETER_MAPS.contains(&name) => parameters(schema, entries),
        Value::Object(entries) if name == "osparams" => os_parameters(schema, entries),
        Value::Object(entries) => members(schema, entries)?,
        Value::Array(items) if kind == "array" => {
            for (index, item) in items.iter_mut().enumerate() {
                // A tuple has a schema for each position.
                let schema = schema["items"].get(index).unwrap_or(&schema["items"]);
                convert("", schema, item).map_err(|invalid| invalid.within(format!("item {}", index + 1)))?;
            }
        }
        Value::Number(number) if kind == "string" && NUMERIC_TEXTS.contains(&name) => {
            *value = number.to_string().into();
        }
        _ if !matches!(kind, "boolean" | "integer" | "number") => {}
        Value::String(text) if text == input::DEFAULT && !name.is_empty() => *value = Value::Null,
        _ => *value = scalar(name, kind, value).map_err(|cause| Invalid { path: Vec::new(), cause })?,
    }
    Ok(())
}

fn scalar(name: &str, kind: &str, value: &Value) -> Result<Value, String> {
    let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    let (converted, expected) = match kind {
        "boolean" => (input::boolean(&text).map(Value::from), "true or false"),
        "number" => (text.parse().ok().filter(|it: &f64| it.is_finite()).map(Value::from), "a number"),
        _ if value.is_u64() => return Ok(value.clone()),
        _ if is_size(name) => (input::size(&text).map(Value::from), "a size such as 512, 512m or 4g"),
        _ => (text.strip_suffix(".0").unwrap_or(&text).parse::<i64>().ok().map(Value::from), "a whole number"),
    };
    converted.ok_or_else(|| format!("expected {expected}, not '{:.100}'", text.escape_debug().to_string()))
}

/// Returns whether an integer of this name is a size in MiB.
fn is_size(name: &str) -> bool {
    ["amount", "disk-size", "memory", "memory-size", "runtime_mem", "size"].contains(&name)
}

/// Converts hypervisor, back-end and similar parameters, and removes those that ask for the existing behaviour.
fn parameters(schema: &Value, entries: &mut Map<String, Value>) {
    entries.retain(|name, value| {
        let Some(schema) = member(schema, name) else { return true };
        if let Value::Object(inner) = value {
            parameters(schema, inner);
            return true;
        }
        if fixed::is_implied(name, value) {
            return false;
        }
        // A parameter's value can't be a float, which is how some languages write every number.
        if value.is_f64() {
            *value = value.to_string().trim_end_matches(".0").into();
        }
        if let Ok(given) = serde_json::from_value::<ParamValue>(value.clone()) {
            *value = json!(input::parameter(name, given));
        }
        !value.is_null() || is_nullable(schema)
    });
}

/// OS parameters have no types. Where they are changed, `default` restores the inherited value.
fn os_parameters(schema: &Value, entries: &mut Map<String, Value>) {
    let schema = &schema["additionalProperties"];
    for value in entries.values_mut() {
        match value {
            Value::Object(inner) => os_parameters(schema, inner),
            _ if *value == input::DEFAULT && is_nullable(schema) => *value = Value::Null,
            _ => {}
        }
    }
}

/// Returns the schema of a struct's field or of a map's values.
fn member<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    schema["properties"].get(name).or_else(|| schema.get("additionalProperties").filter(|it| it.is_object()))
}

fn alternatives(schema: &Value) -> impl Iterator<Item = &Value> {
    schema["anyOf"].as_array().into_iter().flatten()
}

fn is_nullable(schema: &Value) -> bool {
    schema["nullable"] == true || alternatives(schema).any(is_nullable)
}

/// Returns the schema of `T` for that of `Option<T>`, where they differ by more than `nullable`.
fn without_option(schema: &Value) -> &Value {
    match schema["anyOf"].as_array().map(Vec::as_slice) {
        Some([inner, none]) if is_nullable(none) => without_option(inner),
        _ => schema,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Opcode;
    use crate::op::DEFINITIONS;

    fn read(id: &str, parameters: Value) -> Result<Opcode, String> {
        Opcode::read(&format!("OP_{id}"), parameters.as_object().unwrap().clone()).map_err(|failure| failure.text)
    }

    #[test]
    fn every_form_gives_the_opcode_of_the_plain_form() {
        for (id, written, plain) in [
            (
                "CLUSTER_SET_PARAMS",
                json!({"beparams": {"default": {"vcpus": 2}}, "nicparams": {"default": {"link": "br1"}}}),
                json!({"beparams": {"vcpus": 2}, "nicparams": {"link": "br1"}}),
            ),
            (
                "INSTANCE_CREATE",
                json!({
                    "instance_name": "a", "start": "False", "name_check": 0, "file_driver": "loop",
                    "disks": [{"size": "1G", "mode": null}, {"size": 16.0, "access": "kernelspace", "spindles": 1}],
                    "nics": [{"bridge": "br1", "vlan": 7}],
                    "beparams": {"memory": ".5g", "vcpus": "auto", "auto_balance": "no", "spindle_use": 2.0},
                    "hvparams": {"kernel_path": false, "acpi": null, "migration_mode": "live"},
                    "osparams": {"size": "default"},
                }),
                json!({
                    "instance_name": "a", "start": false, "name_check": false,
                    "disks": [{"size": 1024}, {"size": 16}], "nics": [{"link": "br1", "vlan": "7"}],
                    "beparams": {"memory": 512, "auto_balance": false, "spindle_use": 2},
                    "hvparams": {"kernel_path": ""}, "osparams": {"size": "default"},
                }),
            ),
            (
                "INSTANCE_SET_PARAMS",
                json!({
                    "instance_name": "a", "runtime_mem": "1g", "offline": "yes", "beparams": {"vcpus": "default"},
                    "osparams": {"fs": "default"}, "disks": [{"action": "add", "index": -1, "disk": {"size": "2g"}}],
                }),
                json!({
                    "instance_name": "a", "runtime_mem": 1024, "offline": true, "beparams": {"vcpus": null},
                    "osparams": {"fs": null}, "disks": [{"action": "add", "index": -1, "disk": {"size": 2048}}],
                }),
            ),
            (
                "INSTANCE_RECREATE_DISKS",
                json!({"instance_name": "a", "disks": [["0", {"size": "1g"}]]}),
                json!({"instance_name": "a", "disks": [[0, {"size": 1024}]]}),
            ),
            (
                "CLUSTER_SET_PARAMS",
                json!({
                    "max_running_jobs": "5", "maintain_node_health": true, "reserved_lvs": [],
                    "hvparams": {"kvm": {"acpi": "default"}}, "diskparams": {"drbd": {"sparse": 1}},
                    "ndparams": {"exclusive_storage": false, "cpu_speed": 1.0},
                    "ipolicy": {"vcpu-ratio": "2.5", "spindle-ratio": "default", "std": {"disk-size": "1g"}},
                }),
                json!({
                    "max_running_jobs": 5, "hvparams": {"kvm": {"acpi": null}}, "diskparams": {"drbd": {"sparse": true}},
                    "ipolicy": {"vcpu-ratio": 2.5, "spindle-ratio": null, "std": {"disk-size": 1024}},
                }),
            ),
            ("INSTANCE_SHUTDOWN", json!({"instance_name": "a", "timeout": "default"}), json!({"instance_name": "a"})),
            ("CLUSTER_RENEW_CRYPTO", json!({"cluster_key": "no"}), json!({})),
            ("TEST_DELAY", json!({"duration": "0.5"}), json!({"duration": 0.5})),
        ] {
            // The plain form is parsed without any conversion.
            let mut plain = plain;
            plain["OP_ID"] = format!("OP_{id}").into();
            assert_eq!(read(id, written), Ok(serde_json::from_value(plain).unwrap()));
        }
    }

    #[test]
    fn every_number_and_boolean_of_every_opcode_is_taken_as_a_string() {
        for definition in DEFINITIONS {
            let schema = definition.schema();
            for (name, parameter) in schema["properties"].as_object().into_iter().flatten() {
                let (text, expected) = match parameter["type"].as_str() {
                    Some("boolean") => ("True", json!(true)),
                    Some("integer") if parameter["description"].as_str().unwrap().contains("MiB") => {
                        ("1g", json!(1024))
                    }
                    Some("integer") => ("7", json!(7)),
                    Some("number") => ("7", json!(7.0)),
                    _ => continue,
                };
                let mut given = Map::from_iter([(name.clone(), text.into())]);
                assert!(members(&schema, &mut given).is_ok() && given[name] == expected, "{} {name}", definition.id);
            }
        }
    }

    #[test]
    fn an_invalid_value_is_located() {
        let instance = |disk: Value| json!({"instance_name": "a", "disks": [{"size": 1}, disk]});
        let batch = |second: Value| {
            let why = read("INSTANCE_MULTI_ALLOC", json!({"instances": [instance(json!({})), second]})).unwrap_err();
            why.strip_prefix("Parameter 'instances' ").unwrap().to_owned()
        };
        assert_eq!(
            batch(instance(json!({"size": "1,5g"}))),
            "is invalid: item 2: disks: item 2: size: expected a size such as 512, 512m or 4g, not '1,5g'"
        );
        assert_eq!(batch(json!({})), "is invalid: item 2: missing field 'instance_name'");
        assert_eq!(
            batch(instance(json!({"sise": 1}))),
            "has 'sise' in item 2: disks: item 2, which is not known here. Did you mean 'size'?"
        );
    }
}
