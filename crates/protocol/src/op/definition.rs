//! What can be told of an opcode without having one.

use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use super::DEFINITIONS;

/// A kind of opcode.
#[derive(Debug)]
pub struct Definition {
    /// Its name, `OP_INSTANCE_CREATE`.
    pub id: &'static str,
    /// What it does, in a sentence.
    pub does: &'static str,
    /// The name of its hooks' folders.
    pub hooks: Option<&'static str>,
    pub(super) parameters: fn(SchemaGenerator) -> Schema,
}

impl Definition {
    /// The one of that name.
    pub fn of(id: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.id == id)
    }

    /// Its parameters, as a schema of OpenAPI 3.0 that refers to no other.
    pub fn schema(&self) -> Value {
        let settings = SchemaSettings::openapi3().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        (self.parameters)(settings.into_generator()).to_value()
    }
}
