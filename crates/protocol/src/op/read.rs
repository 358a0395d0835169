//! Strict parsing of user-supplied opcodes: an unknown parameter is an error unless it is known to have no effect.

use model::limits::OPCODE_PARAMETERS;
use serde_json::{Map, Value};

use super::{ABSENT, Definition, Opcode};

type Parameters = Map<String, Value>;

/// Ganeti parameters that have no effect here at any value: hints for its locking and allocator, and overrides of
/// checks that Cardume does not make.
const WITHOUT_EFFECT: &[&str] = &[
    "allow_runtime_changes",
    "conflicts_check",
    "early_release",
    "force",
    "iallocator",
    "ignore_hvversions",
    "ignore_secondaries",
    "ignore_size",
    "ignore_soft_errors",
    "interruptible",
    "long_sleep",
    "opportunistic_locking",
    "use_locking",
    "verbose",
    "wait_for_sync",
];

/// Ganeti parameters that are accepted only if they are empty or false.
const ONLY_EMPTY: &[&str] = &[
    "cleanup",
    "commit",
    "disks",
    "file_driver",
    "file_storage_dir",
    "forthcoming",
    "hotplug",
    "identify_defaults",
    "ignore_consistency",
    "ignore_remove_failures",
    "instance_communication",
    "osparams_private",
    "osparams_private_cluster",
    "osparams_secret",
    "tags",
];

/// Returns the backquoted words in a serde error message.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn read(opcode: &str, parameters: &Parameters) -> Result<Opcode, String> {
    let mut input = parameters.clone();
    input.insert("OP_ID".into(), opcode.into());
    serde_json::from_value(Value::Object(input)).map_err(|error| error.to_string())
}

impl Opcode {
    /// Parses the opcode `id` from its parameters. A `null` parameter counts as omitted.
    ///
    /// # Errors
    /// The opcode does not exist, or a parameter is unknown, missing or of the wrong type.
    pub fn read(id: &str, mut parameters: Map<String, Value>) -> Result<Self, String> {
        if Definition::of(id).is_none() {
            return Err(match ABSENT.iter().find(|(absent, _)| *absent == id) {
                Some((_, why)) => format!("{id} is not available as a job in Cardume: {why}"),
                None => format!("There is no opcode '{id}'"),
            });
        }
        parameters.retain(|_, value| !value.is_null());
        OPCODE_PARAMETERS.check(parameters.len()).map_err(|limit| format!("{id} {limit}"))?;
        if parameters.contains_key("OP_ID") {
            return Err(format!("This is {id}, so 'OP_ID' can't be among its parameters"));
        }
        if id == "OP_INSTANCE_RECREATE_DISKS" && parameters.contains_key("iallocator") {
            return Err(format!("{id} takes no 'iallocator' here; name the new nodes in 'nodes'"));
        }
        if id == "OP_INSTANCE_STARTUP" {
            // Ganeti uses this to clean up a guest that has shut itself down. Here such a guest leaves nothing behind.
            parameters.remove("shutdown_timeout");
        }
        if id == "OP_INSTANCE_MIGRATE" || id == "OP_NODE_MIGRATE" {
            // `live` is the deprecated form of `mode`.
            if let Some(live) = parameters.remove("live") {
                let mode = live.as_bool().map_or(live, |live| if live { "live" } else { "non-live" }.into());
                parameters.entry("mode").or_insert(mode);
            }
        }
        let built = read(id, &parameters).map_err(|error| locate_error(id, &parameters, &error))?;
        let known = serde_json::to_value(&built).unwrap_or_default();
        for (name, value) in &parameters {
            match known.get(name).map(|understood| unknown_key(value, understood)) {
                None if !is_harmless(name, value) => {
                    return Err(format!("{id} does not take the parameter '{name}' here; {}", list_parameters(&known)));
                }
                Some(Some(extra)) => {
                    return Err(format!("Parameter '{name}' of {id} has '{extra}', which is not known here"));
                }
                _ => {}
            }
        }
        Ok(built)
    }
}

/// Returns whether an unknown parameter can safely be ignored.
fn is_harmless(name: &str, value: &Value) -> bool {
    let is_empty = matches!(value, Value::Bool(false))
        || value.as_str() == Some("")
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty);
    let is_plain = name == "compress" && value == "none";
    value.is_null() || is_plain || WITHOUT_EFFECT.contains(&name) || (is_empty && ONLY_EMPTY.contains(&name))
}

/// Lists the parameters of an opcode, as the last clause of an error message.
fn list_parameters(known: &Value) -> String {
    let names = known.as_object().into_iter().flat_map(|known| known.keys()).filter(|name| *name != "OP_ID");
    let names: Vec<&str> = names.map(String::as_str).collect();
    if names.is_empty() { "it takes none".into() } else { format!("it takes {}", names.join(", ")) }
}

/// Returns the first key that is in `given` but not in `understood`.
fn unknown_key(given: &Value, understood: &Value) -> Option<String> {
    match (given, understood) {
        (Value::Object(given), Value::Object(understood)) => {
            given.iter().find_map(|(name, value)| match understood.get(name) {
                Some(understood) => unknown_key(value, understood),
                None if is_harmless(name, value) => None,
                None => Some(name.clone()),
            })
        }
        (Value::Array(given), Value::Array(understood)) if given.len() == understood.len() => {
            given.iter().zip(understood).find_map(|(given, understood)| unknown_key(given, understood))
        }
        _ => None,
    }
}

/// Names the invalid parameter, which serde does not. Each parameter is parsed alone, in linear total time; the invalid
/// one reproduces the error.
fn locate_error(opcode: &str, parameters: &Parameters, error: &str) -> String {
    let missing = error.strip_prefix("missing field ").and_then(|_| quoted(error).next());
    let is_needed = |name: &&str| {
        // Rules out a field missing inside a parameter: supplying it at the top level would not change the error.
        let mut filled = parameters.clone();
        filled.insert((*name).to_owned(), Value::Null).is_none()
            && read(opcode, &filled).err().as_deref() != Some(error)
    };
    if let Some(name) = missing.filter(is_needed) {
        return format!("{opcode} needs the parameter '{name}'");
    }
    let is_at_fault = |(name, value): &(&String, &Value)| {
        let alone = Parameters::from_iter([((*name).clone(), (*value).clone())]);
        read(opcode, &alone).err().as_deref() == Some(error)
    };
    match parameters.iter().find(is_at_fault) {
        Some((name, _)) => format!("Parameter '{name}' of {opcode} is invalid: {}", error.replace('`', "'")),
        None => format!("The parameters of {opcode} are invalid: {}", error.replace('`', "'")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn explain(id: &str, parameters: Value) -> String {
        Opcode::read(id, parameters.as_object().unwrap().clone()).map_or_else(|why| why, |built| built.summary())
    }

    #[test]
    fn nothing_is_ignored_that_would_change_something() {
        let shutdown = |parameters| explain("OP_INSTANCE_SHUTDOWN", parameters);
        assert_eq!(shutdown(json!({"instance_name": "vm1", "timeout": 5})), "INSTANCE_SHUTDOWN(vm1)");
        assert_eq!(shutdown(json!({"instance_name": "vm1", "timeout": null})), "INSTANCE_SHUTDOWN(vm1)");
        assert_eq!(
            shutdown(json!({"instance_name": "vm1", "tmeout": 5})),
            "OP_INSTANCE_SHUTDOWN does not take the parameter 'tmeout' here; it takes force, ignore_offline_nodes, instance_name, no_remember, \
             timeout"
        );
        assert_eq!(shutdown(json!({})), "OP_INSTANCE_SHUTDOWN needs the parameter 'instance_name'");
        assert!(shutdown(json!({"instance_name": "vm1", "timeout": "5"})).starts_with("Parameter 'timeout' of"));
        assert!(shutdown(json!({"instance_name": 1})).starts_with("Parameter 'instance_name' of"));
        assert!(shutdown(json!({"instance_name": "vm1", "OP_ID": "OP_NODE_REMOVE"})).contains("'OP_ID'"));
        assert_eq!(explain("OP_NO_SUCH", json!({})), "There is no opcode 'OP_NO_SUCH'");
        assert!(explain("OP_QUERY", json!({})).contains("/2/query"));
    }

    #[test]
    fn too_many_parameters_are_refused_before_any_is_read() {
        let storage = |count| explain("OP_NODE_QUERY_STORAGE", (0..count).map(|key| (format!("k{key}"), 0)).collect());
        assert_eq!(storage(128), "OP_NODE_QUERY_STORAGE needs the parameter 'output_fields'");
        assert_eq!(storage(18_000), "OP_NODE_QUERY_STORAGE exceeds the limit 'opcode-parameters' of 128 parameters");
    }

    #[test]
    fn harmless_ganeti_parameters_are_accepted() {
        let create = |extra: Value| {
            let mut parameters = json!({"instance_name": "vm1", "disks": [{"size": 128}]});
            parameters.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            explain("OP_INSTANCE_CREATE", parameters)
        };
        assert_eq!(create(json!({"iallocator": "hail", "hotplug": false})), "INSTANCE_CREATE(vm1)");
        assert!(
            create(json!({"hotplug": true})).starts_with("OP_INSTANCE_CREATE does not take the parameter 'hotplug'")
        );
        assert!(create(json!({"disks": [{"size": 1, "metavg": "x"}]})).starts_with("Parameter 'disks' of"));
        assert!(create(json!({"disks": [{"sise": 1}]})).contains("'disks'"));
        assert_eq!(create(json!({"compress": "none"})), "INSTANCE_CREATE(vm1)");
        let older = Opcode::read(
            "OP_INSTANCE_MIGRATE",
            json!({"instance_name": "a", "live": false}).as_object().unwrap().clone(),
        );
        assert_eq!(json!(older.unwrap())["mode"], "non-live");
        assert_eq!(create(json!({"hvparams": {"acpi": true}})), "INSTANCE_CREATE(vm1)");
    }
}
