//! Strict parsing of user-supplied opcodes: an unknown parameter is an error unless it is known to have no effect.

use base::spelling;
use model::limits::OPCODE_PARAMETERS;
use model::params::{fixed, input};
use serde_json::{Map, Value};

use super::convert::{self, Invalid};
use super::{ABSENT, DEFINITIONS, Definition, OpId, Opcode, devices};
use crate::{ErrorCode, Failure};

type Parameters = Map<String, Value>;

/// Ganeti parameters that have no effect here at any value: hints for its locking and allocator, and overrides of
/// checks that Cardume does not make.
const WITHOUT_EFFECT: &[&str] = &[
    "allow_runtime_changes",
    "comment",
    "conflicts_check",
    "debug_level",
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
    "dry_run",
    "file_storage_dir",
    "forthcoming",
    "hotplug",
    "identify_defaults",
    "ignore_consistency",
    "ignore_remove_failures",
    "osparams_private",
    "osparams_private_cluster",
    "osparams_secret",
    "tags",
];

/// Returns the backquoted words in a serde error message.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn invalid(text: String) -> Failure {
    Failure::refused(ErrorCode::WrongInput, text)
}

fn read(opcode: &str, parameters: &Parameters) -> Result<Opcode, String> {
    let mut input = parameters.clone();
    input.insert("OP_ID".into(), opcode.into());
    serde_json::from_value(Value::Object(input)).map_err(|error| error.to_string())
}

impl Opcode {
    /// Parses the opcode `id` from its parameters. A `null` parameter counts as omitted, and values may have any form
    /// that Ganeti takes.
    ///
    /// # Errors
    /// The opcode does not exist, or a parameter is unknown, missing or of the wrong type.
    pub fn read(id: &str, mut parameters: Map<String, Value>) -> Result<Self, Failure> {
        let Some(schema) = Definition::cached_schema(id) else {
            return Err(invalid(match ABSENT.iter().find(|(absent, _)| *absent == id) {
                Some((_, why)) => format!("{id} is not available as a job in Cardume: {why}"),
                None => {
                    format!("There is no opcode '{id}'{}", spelling::suggestion(id, DEFINITIONS.iter().map(|it| it.id)))
                }
            }));
        };
        parameters.retain(|_, value| !value.is_null());
        OPCODE_PARAMETERS.check(parameters.len()).map_err(|limit| invalid(format!("{id} {limit}")))?;
        if parameters.contains_key("OP_ID") {
            let text = format!("This is {id}, so 'OP_ID' can't be among its parameters");
            return Err(invalid(text).at("OP_ID"));
        }
        if id == OpId::InstanceRecreateDisks.as_str() && parameters.contains_key("iallocator") {
            let text = format!("{id} takes no 'iallocator' here; name the new nodes in 'nodes'");
            return Err(invalid(text).at("iallocator"));
        }
        if id == OpId::InstanceStartup.as_str() {
            // Ganeti uses this to clean up a guest that has shut itself down. Here such a guest leaves nothing behind.
            parameters.remove("shutdown_timeout");
        }
        if id == OpId::InstanceMigrate.as_str() || id == OpId::NodeMigrate.as_str() {
            // `live` is the deprecated form of `mode`.
            if let Some(live) = parameters.remove("live") {
                let flag = live.as_bool().or_else(|| live.as_str().and_then(input::boolean));
                let mode = flag.map_or(live, |live| if live { "live" } else { "non-live" }.into());
                parameters.entry("mode").or_insert(mode);
            }
        }
        if id == OpId::ClusterSetParams.as_str() {
            // The cluster's settings show these within `default`, and clients send back what they have read.
            for name in ["beparams", "nicparams"] {
                if let Some(given) = parameters.get_mut(name)
                    && let Some(within) =
                        given.as_object_mut().filter(|it| it.len() == 1).and_then(|it| it.remove("default"))
                {
                    *given = within;
                }
            }
        }
        devices::convert(id, &mut parameters).map_err(invalid)?;
        convert::members(schema, &mut parameters).map_err(|Invalid { mut path, cause }| {
            let name = path.pop().unwrap_or_default();
            let steps: Vec<String> = path.into_iter().rev().chain([cause]).collect();
            invalid(format!("Parameter '{name}' is invalid: {}", steps.join(": "))).at(name)
        })?;
        parameters.retain(|_, value| !value.is_null());
        let built = read(id, &parameters).map_err(|error| locate_error(id, &parameters, &error))?;
        let known = serde_json::to_value(&built).unwrap_or_default();
        for (name, value) in &parameters {
            let is_known = schema["properties"].get(name).is_some();
            if !is_known && !is_harmless(name, value) {
                let hint = list_parameters(name, schema);
                let text = format!("{id} does not take the parameter '{name}' here{hint}");
                return Err(invalid(text).at(name));
            }
            let unknown = known.get(name).and_then(|known| unknown_key(value, known, &schema["properties"][name]));
            if let Some(UnknownKey { key, path, hint }) = unknown {
                let place = if path.is_empty() { String::new() } else { format!(" in {}", path.join(": ")) };
                let text = format!("Parameter '{name}' has '{key}'{place}, which is not known here{hint}");
                return Err(invalid(text).at(name));
            }
        }
        Ok(built)
    }
}

/// Returns whether an unknown parameter can safely be ignored.
fn is_harmless(name: &str, value: &Value) -> bool {
    value.is_null()
        || WITHOUT_EFFECT.contains(&name)
        || (ONLY_EMPTY.contains(&name) && fixed::is_empty(value))
        || fixed::is_implied(name, value)
}

/// Returns the end of the message about an unknown parameter: the nearest parameter of the opcode, or all of them.
fn list_parameters(unknown: &str, schema: &Value) -> String {
    let names: Vec<&str> =
        schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
    match spelling::suggestion(unknown, names.iter().copied()) {
        nearest if !nearest.is_empty() => nearest,
        _ if names.is_empty() => "; it takes none".into(),
        _ => format!("; it takes {}", names.join(", ")),
    }
}

/// A key inside a parameter that the opcode does not have.
struct UnknownKey {
    key: String,
    /// The way to the object that has the key, outermost first.
    path: Vec<String>,
    /// The suggestion of a similar key.
    hint: String,
}

/// Returns whether a schema has a property of this name, at any depth.
fn declares(schema: &Value, name: &str) -> bool {
    match schema {
        Value::Object(parts) => {
            schema["properties"].get(name).is_some() || parts.values().any(|part| declares(part, name))
        }
        Value::Array(parts) => parts.iter().any(|part| declares(part, name)),
        _ => false,
    }
}

/// Returns the first key that is in `given` but not in `understood`. `schema` is that of the whole parameter.
fn unknown_key(given: &Value, understood: &Value, schema: &Value) -> Option<UnknownKey> {
    let within = |step: String, mut unknown: UnknownKey| {
        unknown.path.insert(0, step);
        unknown
    };
    match (given, understood) {
        (Value::Object(given), Value::Object(understood)) => {
            given.iter().find_map(|(name, value)| match understood.get(name) {
                Some(understood) => unknown_key(value, understood, schema).map(|unknown| within(name.clone(), unknown)),
                None if is_harmless(name, value) => None,
                // A field that older nodes don't know is not written while it has its default.
                None if fixed::is_empty(value) && declares(schema, name) => None,
                None => {
                    let hint = spelling::suggestion(name, understood.keys().map(String::as_str));
                    Some(UnknownKey { key: name.clone(), path: Vec::new(), hint })
                }
            })
        }
        (Value::Array(given), Value::Array(understood)) if given.len() == understood.len() => {
            given.iter().zip(understood).zip(1..).find_map(|((given, understood), number)| {
                unknown_key(given, understood, schema).map(|unknown| within(format!("item {number}"), unknown))
            })
        }
        _ => None,
    }
}

/// Names the invalid parameter, which serde does not. Each parameter is parsed alone, in linear total time; the invalid
/// one reproduces the error.
fn locate_error(opcode: &str, parameters: &Parameters, error: &str) -> Failure {
    let missing = error.strip_prefix("missing field ").and_then(|_| quoted(error).next());
    let is_needed = |name: &&str| {
        // Rules out a field missing inside a parameter: supplying it at the top level would not change the error.
        let mut filled = parameters.clone();
        filled.insert((*name).to_owned(), Value::Null).is_none()
            && read(opcode, &filled).err().as_deref() != Some(error)
    };
    if let Some(name) = missing.filter(is_needed) {
        return invalid(format!("{opcode} needs the parameter '{name}'")).at(name);
    }
    let is_at_fault = |(name, value): &(&String, &Value)| {
        let alone = Parameters::from_iter([((*name).clone(), (*value).clone())]);
        read(opcode, &alone).err().as_deref() == Some(error)
    };
    // The parameters of a flattened type are read only if no other is missing. The schema bounds these attempts.
    let known = Definition::cached_schema(opcode).map(|schema| &schema["properties"]);
    let is_in_the_way = |(name, _): &(&String, &Value)| {
        known.is_some_and(|known| known.get(name).is_some()) && {
            let mut others = parameters.clone();
            others.remove(*name);
            read(opcode, &others).is_ok()
        }
    };
    match parameters.iter().find(is_at_fault).or_else(|| parameters.iter().find(is_in_the_way)) {
        Some((name, value)) => {
            let mut items = value.as_array().into_iter().flatten();
            let item = items.position(|item| is_at_fault(&(name, &Value::Array(vec![item.clone()]))));
            let item = item.map(|index| format!("item {}: ", index + 1)).unwrap_or_default();
            invalid(format!("Parameter '{name}' is invalid: {item}{}", plain(error))).at(name)
        }
        None => invalid(format!("The parameters of {opcode} are invalid: {}", plain(error))),
    }
}

/// Rewords the errors of serde and the standard library that name a Rust type.
fn plain(error: &str) -> String {
    if error == "invalid IPv4 socket address syntax" {
        return "expected an IPv4 address and a port, such as 192.0.2.10:443".into();
    }
    let range = match error.rsplit_once(", expected ").map(|(_, expected)| expected) {
        Some("u8") => "from 0 to 255",
        Some("u16") => "from 0 to 65535",
        Some("u32") => "from 0 to 4294967295",
        Some("u64" | "usize") => "from 0",
        Some("i8") => "from -128 to 127",
        Some("i32") => "from -2147483648 to 2147483647",
        Some("a nonzero u16") => "from 1 to 65535",
        Some("a nonzero u32") => "from 1 to 4294967295",
        _ => return error.replace('`', "'"),
    };
    let given = quoted(error).next().map(|value| format!(", not '{value}'")).unwrap_or_default();
    format!("expected a whole number {range}{given}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn explain(id: &str, parameters: Value) -> String {
        Opcode::read(id, parameters.as_object().unwrap().clone())
            .map_or_else(|failure| failure.text, |built| built.summary())
    }

    #[test]
    fn nothing_is_ignored_that_would_change_something() {
        let shutdown = |parameters| explain("OP_INSTANCE_SHUTDOWN", parameters);
        assert_eq!(shutdown(json!({"instance_name": "vm1", "timeout": 5})), "INSTANCE_SHUTDOWN(vm1)");
        assert_eq!(shutdown(json!({"instance_name": "vm1", "timeout": null})), "INSTANCE_SHUTDOWN(vm1)");
        assert_eq!(
            shutdown(json!({"instance_name": "vm1", "tmeout": 5})),
            "OP_INSTANCE_SHUTDOWN does not take the parameter 'tmeout' here. Did you mean 'timeout'?"
        );
        assert!(shutdown(json!({"instance_name": "vm1", "wait": 5})).ends_with("instance_name, no_remember, timeout"));
        assert!(explain("OP_INSTANCE_SHUTDWN", json!({})).ends_with("Did you mean 'OP_INSTANCE_SHUTDOWN'?"));
        assert_eq!(shutdown(json!({})), "OP_INSTANCE_SHUTDOWN needs the parameter 'instance_name'");
        assert!(shutdown(json!({"instance_name": "vm1", "timeout": "soon"})).starts_with("Parameter 'timeout' is"));
        assert!(shutdown(json!({"instance_name": 1})).starts_with("Parameter 'instance_name' is"));
        assert!(shutdown(json!({"instance_name": "vm1", "OP_ID": "OP_NODE_REMOVE"})).contains("'OP_ID'"));
        assert_eq!(explain("OP_NO_SUCH", json!({})), "There is no opcode 'OP_NO_SUCH'");
        assert!(explain("OP_QUERY", json!({})).contains("/2/query"));
    }

    #[test]
    fn a_nested_flag_may_be_given_its_default_but_not_misspelt() {
        let modify = |flag: &str| {
            let parameters = json!({"instance_name": "vm1", "cloud_init": {"enabled": true, flag: false}});
            Opcode::read("OP_INSTANCE_SET_PARAMS", parameters.as_object().unwrap().clone())
        };
        modify("repeat_first_boot").unwrap();
        assert!(modify("repeat_frist_boot").unwrap_err().text.contains("'repeat_frist_boot'"));
    }

    #[test]
    fn an_error_names_no_rust_type() {
        let add = |address, port| {
            explain("OP_SERVICE_ADD", json!({"service_name": "www", "address": address, "backend_port": port}))
        };
        assert_eq!(
            add("192.0.2.1", 80),
            "Parameter 'address' is invalid: expected an IPv4 address and a port, such as 192.0.2.10:443"
        );
        assert_eq!(
            add("192.0.2.1:80", 70_000),
            "Parameter 'backend_port' is invalid: expected a whole number from 0 to 65535, not '70000'"
        );
    }

    #[test]
    fn an_error_names_its_parameter() {
        for (parameters, name) in [
            (json!({}), "instance_name"),
            (json!({"instance_name": "vm1", "timeout": "soon"}), "timeout"),
            (json!({"instance_name": "vm1", "tmeout": 5}), "tmeout"),
        ] {
            let failure = Opcode::read("OP_INSTANCE_SHUTDOWN", parameters.as_object().unwrap().clone()).unwrap_err();
            assert_eq!(failure.cause.parameter.as_deref(), Some(name));
        }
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
        assert!(create(json!({"disks": [{"size": 1, "metavg": "x"}]})).starts_with("Parameter 'disks' "));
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
