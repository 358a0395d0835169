//! Static metadata about opcodes.

use std::sync::OnceLock;

use model::Level;
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::Value;

use super::names::Kind;
use super::{Access, DEFINITIONS, JobClass, OpId, Opcode, Secrets};
use crate::operation::{Command, Route};

/// The definition of an opcode.
#[derive(Debug)]
pub struct Definition {
    /// Its name, `OP_INSTANCE_CREATE`.
    pub id: &'static str,
    /// What it does, in a sentence.
    pub does: &'static str,
    /// Base name of its hook directories.
    pub hooks: Option<&'static str>,
    /// The feature level that introduced it.
    pub since: Level,
    /// Who may submit it.
    pub access: Access,
    /// Which slots of the queue it takes.
    pub class: JobClass,
    /// What is redacted in its record.
    pub secrets: Secrets,
    /// The kind of object to which it gives a name, and the parameter that has the name.
    pub new_name: Option<(Kind, &'static str)>,
    /// The parameters that a grant allows besides `instance_name`, as keys between slashes. `*` stands for any list
    /// index. `None` if no grant allows the opcode.
    pub grant: Option<&'static [&'static str]>,
    pub route: Option<Route>,
    /// Who may use its route. That can be fewer than may submit it on a node.
    pub route_access: Access,
    pub command: Option<Command>,
    pub generated: Option<Generated>,
    pub(super) parameters: fn(SchemaGenerator) -> Schema,
    pub(super) reply: Option<fn(SchemaGenerator) -> Schema>,
}

/// A command that only reads its [options](Command::options), submits the opcode and follows the job. It has no code in
/// `cli`.
#[derive(Clone, Copy, Debug)]
pub struct Generated {
    /// Its line of help.
    pub about: &'static str,
    /// Whether it asks for confirmation, with [`Opcode::warning`].
    pub asks: bool,
    pub read: fn(&clap::ArgMatches) -> Result<Opcode, clap::Error>,
}

impl OpId {
    /// Identifies a [stored opcode](model::Op::input) without parsing its parameters.
    pub fn of(input: &Value) -> Option<Self> {
        Self::parse(input["OP_ID"].as_str()?)
    }

    /// Returns whether a stored opcode is this one.
    pub fn matches(self, input: &Value) -> bool {
        input["OP_ID"] == self.as_str()
    }

    /// Returns its entry in the table.
    pub const fn definition(self) -> &'static Definition {
        &DEFINITIONS[self as usize]
    }

    /// Returns its name, such as `OP_INSTANCE_CREATE`.
    pub const fn as_str(self) -> &'static str {
        self.definition().id
    }
}

impl Definition {
    /// Looks up a definition by opcode name.
    pub fn of(id: &str) -> Option<&'static Self> {
        OpId::parse(id).map(OpId::definition)
    }

    /// Returns the first sentence of [`Self::does`], without its full stop and its comparison with Ganeti.
    pub const fn summary(&self) -> &'static str {
        let mut rest = self.does.as_bytes();
        while let [_, after @ ..] = rest
            && !matches!(rest, [b'.'] | [b'.', b' ', ..] | [b' ', b'(', b'n', b'o', b't', b' ', ..])
        {
            rest = after;
        }
        self.does.split_at(self.does.len() - rest.len()).0
    }

    /// Returns the [schema](Self::schema) of an opcode by its name, and generates it only once.
    pub fn cached_schema(id: &str) -> Option<&'static Value> {
        static SCHEMAS: [OnceLock<Value>; DEFINITIONS.len()] = [const { OnceLock::new() }; DEFINITIONS.len()];
        let (definition, schema) = DEFINITIONS.iter().zip(&SCHEMAS).find(|(definition, _)| definition.id == id)?;
        Some(schema.get_or_init(|| definition.schema()))
    }

    /// Returns the parameters as a self-contained OpenAPI 3.0 schema.
    pub fn schema(&self) -> Value {
        (self.parameters)(self_contained().into_generator()).to_value()
    }

    /// Likewise for the result. `None` if that is always `null`.
    pub fn reply_schema(&self) -> Option<Value> {
        self.reply.map(|schema| schema(self_contained().for_serialize().into_generator()).to_value())
    }
}

fn self_contained() -> SchemaSettings {
    SchemaSettings::openapi3().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_the_first_sentence_without_ganeti() {
        for (id, summary) in [
            (OpId::InstanceStartup, "Starts an instance"),
            (OpId::InstanceThaw, "Thaws a guest's file systems"),
            (OpId::ServiceAdd, "Adds a virtual service"),
        ] {
            assert_eq!(id.definition().summary(), summary);
        }
    }

    /// The compiler checks the fields, but serde can give them other names.
    #[test]
    fn a_route_and_a_grant_name_parameters_as_json_does() {
        for definition in DEFINITIONS {
            let placed = definition.route.into_iter().flat_map(|route| route.parameters);
            let granted = definition.grant.into_iter().flat_map(|paths| paths.iter().chain(&["instance_name"]));
            let schema = definition.schema();
            for path in placed.chain(granted) {
                let name = path.split('/').next().unwrap();
                assert!(schema["properties"].get(name).is_some(), "{} has no {path}", definition.id);
            }
        }
    }
}
