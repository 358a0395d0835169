//! The keys of an object, and how a value of a file becomes the value that an export would have.

use model::params::{self, ParamDef};
use model::{DiskTemplate, ParamValue};
use protocol::Opcode;
use protocol::op::OpId;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::values::{into_table, items, lists, members, merged, tidy};

pub(crate) struct Key {
    pub name: String,
    pub schema: Value,
    reader: Reader,
}

enum Reader {
    /// The parameter of the same name, with placeholders for those that the opcode requires.
    Parameter(OpId, Value),
    Typed(fn(Value) -> serde_json::Result<Value>),
}

impl Key {
    /// Returns a key for each parameter of an opcode, so that a new parameter is a new key unless it is excepted.
    pub fn parameters(op: OpId, required: Value, except: &str) -> Vec<Self> {
        let schema = op.definition().schema();
        let key = |(name, schema): (&String, &Value)| {
            let mut schema = schema.clone();
            allow_units(&mut schema);
            Self { name: name.clone(), schema, reader: Reader::Parameter(op, required.clone()) }
        };
        members(&schema["properties"]).filter(|(name, _)| !lists(except, name)).map(key).collect()
    }

    /// Returns a key that is no parameter, or whose parameter says how to change it and not what it is.
    pub fn of<T: JsonSchema + Serialize + DeserializeOwned>(name: &str, description: &str) -> Self {
        let settings = SchemaSettings::draft07().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        let mut schema = settings.into_generator().into_root_schema_for::<T>();
        schema.remove("title");
        Self::with_schema::<T>(name, description, schema.to_value())
    }

    /// Like [`Self::of`], for a type without a schema.
    pub fn with_schema<T: Serialize + DeserializeOwned>(name: &str, description: &str, mut schema: Value) -> Self {
        schema["description"] = description.into();
        let read = |value| serde_json::from_value::<T>(value).and_then(serde_json::to_value);
        Self { name: name.into(), schema, reader: Reader::Typed(read) }
    }

    /// Returns the key's value after `given` was laid over `old`.
    pub fn read(&self, old: &Value, given: &Value) -> Result<Value, String> {
        let is_structure = self.schema.get("additionalProperties").is_none_or(|schema| !schema.is_object());
        match self.name.as_str() {
            "disks" | "nics" if given.is_array() => {
                let devices = items(given).iter().enumerate().map(|(index, device)| merged(&old[index], device));
                self.canonical(devices.collect())
            }
            // A reader would fill in the omitted fields of a structure. Another variant inherits nothing.
            _ if is_structure => self
                .canonical(tidy(merged(old, given)))
                .or_else(|error| self.canonical(given.clone()).map_err(|_| error)),
            _ => Ok(merged(old, &self.canonical(given.clone())?)),
        }
    }

    fn canonical(&self, value: Value) -> Result<Value, String> {
        let (op, required) = match &self.reader {
            Reader::Typed(read) => return read(value).map_err(|error| error.to_string().replace('`', "'")),
            Reader::Parameter(op, required) => (op, required),
        };
        let mut parameters = into_table(required.clone());
        parameters.insert(self.name.clone(), value.clone());
        let opcode = Opcode::read(op.as_str(), parameters).map_err(|failure| failure.text)?;
        // An opcode omits some empty values.
        let mut value = into_table(json!(opcode)).remove(&self.name).unwrap_or(value);
        if value.is_null() {
            return Err("It needs a value; omit the key to leave it as it is".into());
        }
        check_tables(&self.name, &mut value)?;
        Ok(value)
    }
}

/// Lets a schema accept sizes such as `4g`, as the opcodes do.
fn allow_units(schema: &mut Value) {
    if let Some(size) = schema.pointer_mut("/items/properties/size/type") {
        *size = json!(["integer", "string"]);
    }
}

/// Checks the parameters that have a table of definitions. That of a hypervisor depends on the object.
fn check_tables(key: &str, value: &mut Value) -> Result<(), String> {
    match key {
        "beparams" => check_parameters(params::BACKEND, value),
        "nicparams" => check_parameters(params::NIC, value),
        "ndparams" => check_parameters(params::NODE, value),
        "diskparams" => value.as_object_mut().into_iter().flatten().try_for_each(|(template, value)| {
            let template: DiskTemplate = serde_json::from_value(json!(template)).map_err(|error| error.to_string())?;
            check_parameters(params::disk(template), value)
        }),
        _ => Ok(()),
    }
}

/// Spells a table of parameters as the cluster stores it.
pub(crate) fn check_parameters(definitions: &[ParamDef], table: &mut Value) -> Result<(), String> {
    let mut checked = json!({});
    for (name, value) in members(table) {
        let value: Option<ParamValue> = serde_json::from_value(value.clone()).map_err(|error| error.to_string())?;
        let is_memory = name == "memory" && definitions.iter().any(|definition| definition.name == "maxmem");
        for name in if is_memory { vec!["maxmem", "minmem"] } else { vec![name.as_str()] } {
            let definition = definitions.iter().find(|definition| definition.name == name);
            let definition = definition.ok_or_else(|| params::ParamError::unknown(definitions, name).to_string())?;
            let value = value.as_ref().map(|value| definition.check(value)).transpose();
            checked[name] = json!(value.map_err(|error| error.to_string())?);
        }
    }
    *table = checked;
    Ok(())
}
