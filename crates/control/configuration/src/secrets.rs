//! References to secrets. A document has one wherever the cluster has a secret.
//!
//! A plan does not know the values, so any two references are equal: it sets a secret that is missing, and leaves one
//! that exists.

use protocol::config::Fault;
use serde_json::Value;

use crate::kinds::Kind;
use crate::values::visit;

/// Where a client finds a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference<'a> {
    /// `env:NAME`
    Variable(&'a str),
    /// `file:PATH`
    File(&'a str),
}

impl<'a> Reference<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(':').filter(|(_, name)| !name.is_empty())? {
            ("env", name) => Some(Self::Variable(name)),
            ("file", path) => Some(Self::File(path)),
            _ => None,
        }
    }
}

impl Kind {
    /// Calls `visitor` with the path and the value of each secret of an object.
    pub(crate) fn visit_secrets(&self, object: &mut Value, visitor: &mut dyn FnMut(&[String], &mut Value)) {
        self.secrets.split_ascii_whitespace().for_each(|pattern| visit(object, pattern, visitor));
    }

    /// Replaces each secret by a reference to a variable that is named after its place.
    pub(crate) fn conceal(&self, name: &str, object: &mut Value) {
        self.visit_secrets(object, &mut |path, secret| {
            let words = ["cardume", self.name, name].into_iter().chain(path.iter().map(String::as_str));
            let variable = Vec::from_iter(words.filter(|word| !word.is_empty()).map(variable_part)).join("_");
            *secret = format!("env:{variable}").into();
        });
    }

    /// Refuses a secret that is written into the document, without repeating it. `default` removes a secret.
    pub(crate) fn check_references(&self, given: &mut Value) -> Result<(), Fault> {
        let mut outcome = Ok(());
        self.visit_secrets(given, &mut |path, value| {
            if *value == "default" && path.len() > 1 {
                *value = Value::Null;
            } else if value.as_str().and_then(Reference::parse).is_none() {
                let text = "This is a secret, so write \"env:VARIABLE\" or \"file:PATH\" in its place".into();
                outcome = Err(Fault { path: path.to_vec(), text });
            }
        });
        outcome
    }

    /// Returns `old` with the reference that `new` has, wherever both have one.
    pub(crate) fn with_references_of(&self, old: &Value, new: &Value) -> Value {
        let mut old = old.clone();
        self.visit_secrets(&mut old, &mut |path, reference| {
            let other = path.iter().fold(new, |table, key| &table[key]);
            if other.is_string() {
                reference.clone_from(other);
            }
        });
        old
    }
}

/// Spells a name as a part of a variable's name. Other characters become their codes, because the users `a.b` and `a-b`
/// must not share a password.
fn variable_part(name: &str) -> String {
    let spell = |character: char| match character {
        'a'..='z' | '0'..='9' | '_' => character.to_ascii_uppercase().to_string(),
        other => format!("x{:02x}", u32::from(other)),
    };
    name.chars().map(spell).collect()
}
