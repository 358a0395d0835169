//! Static metadata about opcodes.

use std::sync::OnceLock;

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use super::DEFINITIONS;

/// The definition of an opcode.
#[derive(Debug)]
pub struct Definition {
    /// Its name, `OP_INSTANCE_CREATE`.
    pub id: &'static str,
    /// What it does, in a sentence.
    pub does: &'static str,
    /// Base name of its hook directories.
    pub hooks: Option<&'static str>,
    pub(super) parameters: fn(SchemaGenerator) -> Schema,
}

impl Definition {
    /// Looks up a definition by opcode name.
    pub fn of(id: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.id == id)
    }

    /// Returns the [schema](Self::schema) of an opcode by its name, and generates it only once.
    pub(super) fn cached_schema(id: &str) -> Option<&'static Value> {
        static SCHEMAS: [OnceLock<Value>; DEFINITIONS.len()] = [const { OnceLock::new() }; DEFINITIONS.len()];
        let (definition, schema) = DEFINITIONS.iter().zip(&SCHEMAS).find(|(definition, _)| definition.id == id)?;
        Some(schema.get_or_init(|| definition.schema()))
    }

    /// Returns the parameters as a self-contained OpenAPI 3.0 schema.
    pub fn schema(&self) -> Value {
        let settings = SchemaSettings::openapi3().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        (self.parameters)(settings.into_generator()).to_value()
    }
}
