//! Reads a document from TOML, and remembers the line of each key.

use std::collections::BTreeMap;

use protocol::config::{Fault, Settings};
use serde_json::{Number, Value};
use toml::de::{DeTable, DeValue};

use crate::text;

pub struct File {
    pub document: Settings,
    lines: BTreeMap<Vec<String>, usize>,
}

impl File {
    /// An error begins with its line, and quotes nothing of the file, which might be a secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        let starts = std::iter::once(0).chain(text.match_indices('\n').map(|(offset, _)| offset + 1)).collect();
        let mut reader = Reader { starts, lines: BTreeMap::new() };
        let table = DeTable::parse(text).map_err(|error| {
            format!("line {}: {}", reader.line(error.span().map_or(0, |span| span.start)), error.message())
        })?;
        let document = reader.table(table.get_ref(), &[])?;
        Ok(Self { document, lines: reader.lines })
    }

    /// Returns a fault with its key and its line; for a key that the file lacks, that of the enclosing table.
    pub fn describe(&self, fault: &Fault) -> String {
        // The line of a section is that of another object than one that the file lacks.
        let line =
            (fault.path.len().min(2)..=fault.path.len()).rev().find_map(|length| self.lines.get(&fault.path[..length]));
        let place = line.map(|line| format!("line {line}: ")).unwrap_or_default();
        format!("{place}{}: {}", text::key(&fault.path), fault.text)
    }

    /// Returns the fault that a refusal of the whole document names, such as a text that is too long.
    pub fn fault_of(parameter: Option<&str>, text: &str) -> Option<Fault> {
        let path = parameter?.strip_prefix("document/")?.split('/').map(str::to_owned).collect();
        Some(Fault { path, text: text.to_owned() })
    }
}

struct Reader {
    /// The offset of each line.
    starts: Vec<usize>,
    lines: BTreeMap<Vec<String>, usize>,
}

impl Reader {
    fn line(&self, offset: usize) -> usize {
        self.starts.partition_point(|start| *start <= offset)
    }

    fn table(&mut self, table: &DeTable<'_>, path: &[String]) -> Result<Settings, String> {
        let mut settings = Settings::new();
        for (key, value) in table {
            let name = key.get_ref().to_string();
            let value = self.value(value.get_ref(), key.span().start, [path, std::slice::from_ref(&name)].concat())?;
            settings.insert(name, value);
        }
        Ok(settings)
    }

    fn value(&mut self, value: &DeValue<'_>, offset: usize, path: Vec<String>) -> Result<Value, String> {
        let line = self.line(offset);
        let refusal = |why: &str| format!("line {line}: {}: {why}", text::key(&path));
        let value = match value {
            DeValue::String(text) => Value::from(text.to_string()),
            DeValue::Boolean(flag) => Value::from(*flag),
            DeValue::Integer(number) => {
                i64::from_str_radix(number.as_str(), number.radix()).map_err(|_| refusal("It is too large"))?.into()
            }
            DeValue::Float(number) => {
                let number = number.as_str().parse().ok().and_then(Number::from_f64);
                Value::Number(number.ok_or_else(|| refusal("It is not a finite number"))?)
            }
            DeValue::Datetime(_) => return Err(refusal("Write a time in quotes")),
            DeValue::Table(table) => Value::Object(self.table(table, &path)?),
            DeValue::Array(items) => {
                let mut values = Vec::new();
                for (index, item) in items.iter().enumerate() {
                    let path = [&path[..], &[index.to_string()]].concat();
                    values.push(self.value(item.get_ref(), item.span().start, path)?);
                }
                Value::Array(values)
            }
        };
        self.lines.insert(path, line);
        Ok(value)
    }
}
