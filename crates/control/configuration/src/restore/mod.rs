//! `restore-config`: the plan for the document of a backup, reduced to what only adds.
//!
//! The comparison, the order and the check for a stale change are those of `config apply`. Each kind says in its
//! [`Restoring`] which of its changes are made; the others are named, with the command that makes them.

pub(crate) mod accounts;
pub(crate) mod records;

use model::caller::{ROOT, has_root_rights};
use model::{Command, State, Timestamp};
use protocol::config::{Action, Change, Settings};
use protocol::op::replies::DifferentSetting;
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::kinds::{self, Restoring};
use crate::{Operation, plan, text};

/// A cluster, and the backup from which it is restored.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub state: &'a State,
    /// `state` with the backup's objects in place of its own.
    pub then: &'a State,
    pub now: Timestamp,
    /// The caller.
    pub by: &'a str,
}

/// What a restore does.
#[derive(Default)]
pub struct Restoration {
    /// What the cluster lacks and gets, each with its description, in order.
    pub additions: Vec<(String, Change)>,
    /// The description of what is left out, and the reason.
    pub refusals: Vec<(String, &'static str)>,
    pub different: Vec<DifferentSetting>,
}

/// How an addition is made.
pub enum Work {
    Opcodes(Vec<Opcode>),
    /// One Raft entry, so that no user exists without the TOTP key, even for a moment.
    Entry(Vec<Command>),
}

/// Whether a restore adds the missing objects of a section. A backup has those as records, and not in its document.
pub fn adds_objects(section: &str) -> bool {
    kinds::find(section).is_some_and(|kind| matches!(kind.restoring, Restoring::Missing | Restoring::Record(_)))
}

/// Returns what the results of a restore call an object.
pub fn describe(section: &str, name: &str) -> String {
    format!("{} {name:?}", text::noun(section))
}

/// Compares the document of a backup with the cluster. `is_target_trusted` says that root or an owner has added the target.
pub fn compare(state: &State, caller: &str, is_target_trusted: bool, mut document: Settings) -> Restoration {
    // Users, programs and paths are root's to choose, and so is the author of a repository that supplies them.
    let is_trusted = has_root_rights(caller) && is_target_trusted;
    let is_allowed = |section: &str| is_trusted || kinds::find(section).is_none_or(|kind| !kind.restoring_needs_trust);
    document.retain(|section, _| is_allowed(section.as_str()) || !adds_objects(section));
    let (plan, mut found) = (plan::compare(state, ROOT, &document), Restoration::default());
    for mut change in plan.changes.into_iter().filter(|change| change.action != Action::Remove) {
        let Some(kind) = kinds::find(&change.kind) else { continue };
        if !has_root_rights(caller) {
            let why = "it differs, and only root on a node or an owner may see how";
            found.refusals.extend(crate::withhold(&mut change).iter().map(|path| (text::key(path), why)));
        }
        if change.action == Action::Add && adds_objects(kind.name) {
            found.additions.push((describe(kind.name, &change.name), change));
            continue;
        }
        if let Restoring::Unset(parts) = kind.restoring
            && is_allowed(kind.name)
        {
            for &(keys, what) in parts {
                found.additions.extend(fill(&mut change, keys).map(|part| (what.to_owned(), part)));
            }
        }
        found.different.extend(differences(&change));
    }
    for fault in plan.faults {
        found.refusals.push((format!("{} ({})", text::key(&fault.path), fault.text), "this cluster can't compare it"));
    }
    if !is_trusted {
        let why = "only root on a node or an owner can restore them, from a target that one of them has added";
        found.refusals.push(("users, alert targets and defaults".into(), why));
    }
    found
}

/// Returns how to make one of the additions, after those before it. Fails if its object has changed since the comparison.
pub fn prepare(source: Source<'_>, change: &Change) -> Result<Work, Failure> {
    let (kind, _) = plan::present(source.state, change)?;
    if let Restoring::Record(record) = kind.restoring {
        let commands = record(source, &change.name).ok_or_else(|| Failure::failed("the backup has no record of it"))?;
        return Ok(Work::Entry(commands));
    }
    let opcode = |operation| match operation {
        Operation::Job(opcode) => Ok(*opcode),
        Operation::Request(_) => Err(Failure::failed("no job can make this change")),
    };
    let operations = plan::operations(source.state, source.now, change)?;
    operations.into_iter().map(opcode).collect::<Result<_, _>>().map(Work::Opcodes)
}

/// Returns the part of a change that sets only what is unset in these keys, and counts that part as made.
fn fill(change: &mut Change, keys: &str) -> Option<Change> {
    fn filled(own: &Value, saved: &Value) -> Value {
        match (own, saved) {
            (Value::Object(table), Value::Object(saved)) => {
                let mut table = table.clone();
                table.extend(saved.iter().map(|(key, value)| (key.clone(), filled(&own[key], value))));
                Value::Object(table)
            }
            (Value::Array(own), Value::Array(saved)) => {
                own.iter().chain(saved.iter().filter(|item| !own.contains(item))).cloned().collect()
            }
            (Value::Null, _) => saved.clone(),
            _ => own.clone(),
        }
    }
    let mut part = Change { before: Default::default(), after: Default::default(), ..change.clone() };
    for key in keys.split(' ') {
        let Some(saved) = change.after.get(key) else { continue };
        let own = change.before.get(key).cloned().unwrap_or_default();
        // An interval of 0 is no schedule.
        let new = if own == 0 { saved.clone() } else { filled(&own, saved) };
        // That the cluster has further tags or schedules is nothing to restore.
        if new.is_array() || *saved == 0 {
            change.after.insert(key.into(), new.clone());
        }
        if new != own {
            part.before.extend(change.before.insert(key.into(), new.clone()).map(|own| (key.to_owned(), own)));
            part.after.insert(key.into(), new);
        }
    }
    (!part.after.is_empty()).then_some(part)
}

/// Names what a change would set, each with the command that sets it.
pub fn differences(change: &Change) -> Vec<DifferentSetting> {
    let object = text::path(&change.kind, &change.name);
    let setting = |path: &[String], present: Value, saved: Value| {
        let key = text::key(&[&object[..], path].concat());
        let line = format!("{key} = {}", text::value(&saved));
        // The shell's `echo` may expand backslashes.
        let print = if line.contains('\\') { "printf %s" } else { "echo" };
        let command = format!("{print} '{}' | cardume config apply -", line.replace('\'', r"'\''"));
        DifferentSetting { key, saved, present, command }
    };
    if change.action != Action::Modify {
        return vec![setting(&[], Value::Null, json!(change.after))];
    }
    // Values that depend on each other, such as the bounds of the memory, must be set by one command. So must a
    // section of which the cluster has nothing.
    let depth = usize::from(change.name.is_empty() && !change.before.is_empty());
    let found = Vec::from_iter(text::settings(change).into_iter().filter(|found| !found.after.is_null()));
    let of_group = |group: &[text::Setting]| {
        if let [only] = group {
            return setting(&only.path, only.before.clone(), only.after.clone());
        }
        let (mut present, mut saved) = (Value::Null, Value::Null);
        for found in group {
            let values = [(&mut present, &found.before), (&mut saved, &found.after)];
            for (table, value) in values.into_iter().filter(|(_, value)| !value.is_null()) {
                found.path[depth..].iter().fold(table, |table, key| &mut table[key]).clone_from(value);
            }
        }
        setting(&group[0].path[..depth], present, saved)
    };
    found.chunk_by(|one, next| one.path[..depth] == next.path[..depth]).map(of_group).collect()
}
