//! The plan for a whole document, and the operations for one of its changes.

use std::collections::{BTreeMap, BTreeSet};

use base::spelling;
use data_encoding::BASE64;
use model::caller::{has_root_rights, remote_user};
use model::{Proposal, Secret, State, Timestamp};
use protocol::config::{Action, ApplyConfigChange, Change, Fault, Plan, Settings};
use protocol::op::Access;
use protocol::{ErrorCode, Failure};
use serde_json::{Value, json};

use crate::compare::{self, blank};
use crate::edit::{Edit, Operation, fault, typed};
use crate::kinds::{self, KINDS, Kind};
use crate::values::{contains, delta, differing, lists, members, visit};
use crate::{VERSION, text};

/// The objects of a document, by section.
type Sections<'a> = BTreeMap<&'static str, BTreeMap<&'a str, &'a Value>>;

/// Returns the differences between a document and the cluster, whether or not an operation could end them.
pub fn compare(state: &State, caller: &str, document: &Settings) -> Plan {
    compare_after_renames(state, caller, document).0
}

/// A plan, with what a forecast of its outcome needs.
pub struct Planned {
    pub plan: Plan,
    /// The state after the renames, whose names the other changes use.
    pub renamed: State,
}

/// Returns the changes that `caller` has to apply so that the cluster agrees with the document. `check` makes an
/// operation's own checks. It gets the state after the renames, and each change's operations in their order, with
/// references in place of secrets. The changes with the [titles](text::title) in `postponed` follow the others, in
/// that order.
pub fn plan(
    state: &State,
    caller: &str,
    now: Timestamp,
    document: &Settings,
    postponed: &[String],
    mut check: impl FnMut(&State, &Change, &Operation) -> Result<(), Failure>,
) -> Planned {
    let (Plan { mut changes, mut faults, warnings }, renamed) = compare_after_renames(state, caller, document);
    let present = BTreeMap::from_iter(KINDS.iter().map(|kind| (kind.name, kind.objects(&renamed))));
    let mut known = BTreeMap::from_iter(KINDS.iter().map(|kind| {
        let in_document = document.get(kind.name).into_iter().flat_map(members).map(|(name, _)| name);
        (kind.name, BTreeSet::from_iter(present[kind.name].keys().chain(in_document).cloned()))
    }));
    kinds::projects::bring_networks(&mut changes, known.entry("networks").or_default());
    changes.sort_by_cached_key(|change| {
        let title = text::title(change);
        postponed.iter().position(|other| *other == title)
    });
    for removal in changes.iter().filter(|change| change.action == Action::Remove) {
        if let Some(names) = known.get_mut(removal.kind.as_str()) {
            names.remove(&removal.name);
        }
    }
    let (mut checked, mut starts) = (Vec::new(), Vec::new());
    for mut change in changes {
        let Some(kind) = kinds::find(&change.kind) else { continue };
        let (state, old) = match (change.action, present.get(kind.name).and_then(|all| all.get(&change.name))) {
            (Action::Rename, _) => (state, Value::Null),
            (_, Some(old)) => (&renamed, old.clone()),
            // An earlier change adds it.
            (Action::Modify, None) => (&renamed, json!(change.before)),
            (_, None) => (&renamed, Value::Null),
        };
        let outcome = check_names(kind, &change, &known)
            .and_then(|()| edit(kind, state, now, &change, old, &BTreeMap::new()))
            .and_then(|edit| {
                check_rights(&edit, caller)?;
                Ok((references(kind, &edit), edit.effects, edit.operations))
            });
        match outcome {
            Ok((references, effects, operations)) => {
                (change.references, change.effects) = (references, effects);
                if let Err(failure) = operations.iter().try_for_each(|operation| check(&renamed, &change, operation))
                    && !follows_from(&faults, &change, &failure)
                {
                    faults.push(within(kind, &change.name, located(kind, &change, failure)));
                }
            }
            Err(fault) => faults.push(within(kind, &change.name, fault)),
        }
        starts.extend(kinds::instances::split_start(&mut change));
        if change.action != Action::Modify || change.before != change.after {
            checked.push(change);
        }
    }
    // A guest starts last, when its rule sets apply and the removals have freed memory.
    checked.extend(starts);
    Planned { plan: Plan { changes: checked, faults, warnings }, renamed }
}

fn compare_after_renames(state: &State, caller: &str, document: &Settings) -> (Plan, State) {
    let (mut plan, mut state) = (Plan::default(), state.clone());
    let (sections, complete) = read_sections(document, &mut plan.faults);
    // The other changes are planned for the renamed objects, in which the cluster has also updated their mentions.
    for kind in KINDS.iter().filter(|kind| kind.renaming.is_some()) {
        rename(kind, &sections[kind.name], &mut state, &mut plan);
    }
    let mut removals = Vec::new();
    let projects = document.get("projects").unwrap_or(&Value::Null);
    let belongings = kinds::projects::belongings(&state, projects, complete.contains("projects"));
    for kind in KINDS {
        let (present, given) = (kind.objects(&state), &sections[kind.name]);
        if complete.contains(kind.name) {
            let others = present.iter().filter(|(name, _)| !given.contains_key(name.as_str()));
            let others = others.filter(|(name, _)| !belongings.contains(&(kind.name, String::clone(name))));
            let others = Vec::from_iter(others.map(|(name, old)| compare::removal(kind, name, old)));
            if kind.is_removed_first { plan.changes.extend(others) } else { removals.push(others) }
        }
        let spellings = BTreeMap::from_iter(present.keys().map(|name| (name.to_ascii_lowercase(), name)));
        for (name, given) in given {
            let old = present.get(*name).unwrap_or(&Value::Null);
            let twin = spellings.get(&name.to_ascii_lowercase()).filter(|_| old.is_null());
            let outcome = match twin {
                Some(twin) => Err(fault("", format!("Write the name as the cluster does: '{twin}'"))),
                None => compare::object(kind, &state, caller, name, old, given),
            };
            match outcome {
                Ok(change) => plan.changes.extend(change),
                Err(fault) => plan.faults.push(within(kind, name, fault)),
            }
        }
    }
    plan.changes.extend(removals.into_iter().rev().flatten());
    (plan, state)
}

/// Returns the objects of each section, and the sections that are declared complete.
fn read_sections<'a>(document: &'a Settings, faults: &mut Vec<Fault>) -> (Sections<'a>, BTreeSet<String>) {
    let mut sections = Sections::from_iter(KINDS.iter().map(|kind| (kind.name, BTreeMap::new())));
    let mut complete = BTreeSet::new();
    for (key, value) in document {
        let mut refuse = |text: String| faults.push(Fault { path: vec![key.clone()], text });
        match (key.as_str(), kinds::find(key)) {
            ("version", _) if *value == VERSION => {}
            ("version", _) => refuse(format!("This release of Cardume reads version {VERSION}")),
            ("complete", _) => match typed::<BTreeSet<String>>("", value) {
                Ok(names) if names.iter().all(|name| crate::removable().any(|kind| kind == name)) => complete = names,
                _ => {
                    refuse(format!("It has to be a list of some of: {}", Vec::from_iter(crate::removable()).join(", ")))
                }
            },
            (_, None) => refuse(format!("There is no such section{}", spelling::suggestion(key, crate::sections()))),
            (_, Some(_)) if !value.is_object() => refuse("It has to be a table".into()),
            (_, Some(kind)) if kind.is_single => drop(sections.insert(kind.name, [("", value)].into())),
            (_, Some(kind)) => {
                sections.insert(kind.name, members(value).map(|(name, object)| (name.as_str(), object)).collect());
            }
        }
    }
    // What a misspelt section describes must not be shown as removed.
    (sections, if faults.is_empty() { complete } else { BTreeSet::new() })
}

/// Plans the renames of one kind, and applies them to `state`.
fn rename(kind: &Kind, given: &BTreeMap<&str, &Value>, state: &mut State, plan: &mut Plan) {
    let Some(renaming) = kind.renaming.as_ref().filter(|_| !given.is_empty()) else { return };
    let present = kind.objects(state);
    let uuids = BTreeMap::from_iter(present.iter().filter_map(|entry| Some((entry.1["uuid"].as_str()?, entry))));
    for (name, object) in given {
        let by_uuid = object["uuid"].as_str().and_then(|uuid| uuids.get(uuid)).copied();
        let by_name = object["renamed_from"].as_str().filter(|_| !present.contains_key(*name));
        let found = by_uuid.or_else(|| present.get_key_value(by_name?));
        let Some((from, old)) = found.filter(|(from, _)| from.as_str() != *name) else { continue };
        let outcome = if given.contains_key(from.as_str()) {
            Err(format!("It would be '{from}' renamed, which the file has too. Delete 'uuid' in a copied section"))
        } else {
            let command = old["uuid"].as_str().and_then(|uuid| (renaming.command)(state, uuid.parse().ok()?, name));
            let (incarnation, master_term) = (state.incarnation, state.master_term.map(|master| master.term));
            let proposal = Proposal { incarnation, master_term, at: Timestamp(0), commands: Vec::from_iter(command) };
            state.apply(&proposal).map(drop).map_err(|rejection| format!("'{from}' can't be renamed: {rejection}"))
        };
        match outcome {
            Ok(()) => {
                let after = Settings::from_iter([("renamed_from".to_owned(), json!(from))]);
                plan.changes.push(Change { after, ..blank(kind, name, Action::Rename, old) });
            }
            Err(text) => plan.faults.push(within(kind, name, fault("", text))),
        }
    }
}

/// Returns whether a change is refused only because it names an object that has one of these faults.
fn follows_from(faults: &[Fault], change: &Change, failure: &Failure) -> bool {
    let mut faulty = faults.iter().filter_map(|fault| fault.path.get(1));
    failure.code == Some(ErrorCode::UnknownEntity)
        && faulty.any(|name| failure.text.contains(name.as_str()) && contains(&json!(change.after), name))
}

/// Blames an operation's refusal on the key of its parameter, or else on the only key that changes.
fn located(kind: &Kind, change: &Change, failure: Failure) -> Fault {
    let is_key = |place: &&str| kind.keys().iter().any(|key| place.split('/').next() == Some(key.name.as_str()));
    // An opcode adds to a list that a file has as a whole, and a request nests the keys of a backup target.
    let parameter = failure.cause.parameter.as_deref();
    let named =
        parameter.map(|place| place.trim_start_matches("add_").trim_start_matches("repository/")).filter(is_key);
    let only = change.after.keys().next().filter(|_| change.action == Action::Modify && change.after.len() == 1);
    fault(named.or(only.map(String::as_str)).unwrap_or_default(), failure.text)
}

fn within(kind: &Kind, name: &str, fault: Fault) -> Fault {
    Fault { path: [text::path(kind.name, name), fault.path].concat(), ..fault }
}

/// Refuses a new mention of an object that will not exist.
fn check_names(kind: &Kind, change: &Change, known: &BTreeMap<&str, BTreeSet<String>>) -> Result<(), Fault> {
    let (before, mut after, mut outcome) = (json!(change.before), json!(change.after), Ok(()));
    for (pattern, section) in kind.mentions {
        visit(&mut after, pattern, &mut |path, value| {
            let (name, names) = (value.as_str().unwrap_or_default(), &known[section]);
            if !names.contains(name) && !contains(&before[&path[0]], name) {
                let hint = spelling::suggestion(name, names.iter().map(String::as_str));
                let text = format!("'{name}' is not among the {section} that the cluster will have{hint}");
                outcome = Err(Fault { path: path.to_vec(), text });
            }
        });
    }
    outcome
}

/// Collects the operations of a change, with the secrets for those references that `secrets` has.
fn edit<'a>(
    kind: &Kind,
    state: &'a State,
    now: Timestamp,
    change: &'a Change,
    old: Value,
    secrets: &BTreeMap<String, Secret>,
) -> Result<Edit<'a>, Fault> {
    let mut new = if old.is_null() { json!({}) } else { old.clone() };
    for key in change.before.keys().chain(change.after.keys()) {
        if kind.keys().iter().all(|known| known.name != *key) {
            return Err(Fault { path: vec![key.clone()], text: "There is no such key".into() });
        }
        if change.action == Action::Modify && lists(kind.fixed, key) {
            let now = text::value(&old[key]);
            return Err(fault(key, format!("It is {now}, and a file can't change that in an existing {}", kind.noun)));
        }
        new[key] = change.after.get(key).cloned().unwrap_or_default();
    }
    let mut new = kind.canonical(new);
    let mut changed = delta(&kind.with_references_of(&old, &new), &new);
    for settings in [&mut new, &mut changed] {
        kind.visit_secrets(settings, &mut |path, reference| {
            if let Some(secret) = reference.as_str().and_then(|reference| secrets.get(reference)) {
                // The opcodes take user data in Base64, because it may be compressed.
                let is_encoded = path == ["cloud_init", "user_data"];
                *reference = json!(if is_encoded { BASE64.encode(secret.0.as_bytes()) } else { secret.0.clone() });
            }
        });
    }
    let (operations, effects) = Default::default();
    let mut edit = Edit { state, now, name: &change.name, old, new, changed, operations, effects, needs_root: false };
    match (change.action, kind.remove, &kind.renaming) {
        (Action::Add | Action::Modify, _, _) => (kind.operations)(&mut edit)?,
        (Action::Remove, Some(remove), _) => remove(&mut edit)?,
        (Action::Rename, _, Some(renaming)) => (renaming.operations)(&mut edit)?,
        (action, _, _) => return Err(fault("", format!("A file can't {} a {}", action.as_str(), kind.noun))),
    }
    Ok(edit)
}

/// Returns the references that the operations have.
fn references(kind: &Kind, edit: &Edit<'_>) -> BTreeSet<String> {
    let (operations, mut found) = (json!(edit.operations), BTreeSet::new());
    kind.visit_secrets(&mut edit.new.clone(), &mut |_, reference| {
        found.extend(reference.as_str().filter(|reference| contains(&operations, reference)).map(str::to_owned));
    });
    found
}

/// Refuses what the route of an operation would refuse. The operations make their own further checks.
fn check_rights(edit: &Edit<'_>, caller: &str) -> Result<(), Fault> {
    let needs_root = |operation: &Operation| match operation {
        Operation::Job(op) => {
            op.definition().access.max(op.definition().route_access) == Access::Root
                || op.parameter_requiring(Access::Root).is_some()
        }
        Operation::Request(request) => request.id().definition().access == Access::Root,
    };
    let is_local = |operation: &Operation| matches!(operation, Operation::Request(request) if request.is_local_only());
    if remote_user(caller).is_some() && edit.operations.iter().any(is_local) {
        return Err(fault("", "Only root on a node may make this change"));
    }
    if !has_root_rights(caller) && (edit.needs_root || edit.operations.iter().any(needs_root)) {
        return Err(fault("", "Only root on a node or an owner may make this change"));
    }
    Ok(())
}

fn refusal(change: &Change, code: ErrorCode, why: &str) -> Failure {
    Failure::refused(code, format!("Cannot {}: {why}", text::title(change)))
}

fn invalid(change: &Change, fault: &Fault) -> Failure {
    let place = if fault.path.is_empty() { String::new() } else { format!("{}: ", text::key(&fault.path)) };
    refusal(change, ErrorCode::WrongInput, &format!("{place}{}", fault.text))
}

/// Returns the change's kind and the present settings of its object. Fails if these are not what the plan has seen.
pub(crate) fn present(state: &State, change: &Change) -> Result<(&'static Kind, Value), Failure> {
    let kind = kinds::find(&change.kind).ok_or_else(|| Failure::unknown("Section", &change.kind))?;
    let from = change.after.get("renamed_from").and_then(Value::as_str).filter(|_| change.action == Action::Rename);
    let old = kind.object(state, from.unwrap_or(&change.name));
    let (before, after) = (json!(change.before), json!(change.after));
    let seen = kind.with_references_of(&old, &before);
    let is_current = match change.action {
        Action::Add => old.is_null(),
        _ if old.is_null() || change.uuid.as_deref().is_some_and(|uuid| old["uuid"] != uuid) => false,
        Action::Modify | Action::Remove => differing(&before, &after).into_iter().all(|key| seen[key] == before[key]),
        Action::Rename => true,
    };
    if !is_current {
        let why = "it has changed since the plan was made, and stays as it is now. Make a new plan";
        return Err(refusal(change, ErrorCode::WrongState, why));
    }
    Ok((kind, if change.action == Action::Rename { Value::Null } else { old }))
}

/// Returns the operations of a change that needs no secret, without a check of rights or effects.
pub fn operations(state: &State, now: Timestamp, change: &Change) -> Result<Vec<Operation>, Failure> {
    let (kind, old) = present(state, change)?;
    let edit = edit(kind, state, now, change, old, &BTreeMap::new()).map_err(|fault| invalid(change, &fault))?;
    Ok(edit.operations)
}

/// Returns the operations that `caller` has asked for. The effects and references that the change lists count for
/// nothing here, because the client can have edited it, and the guest can have been started since.
pub fn prepare(
    state: &State,
    caller: &str,
    now: Timestamp,
    request: &ApplyConfigChange,
) -> Result<Vec<Operation>, Failure> {
    let change = &*request.change;
    let refuse = |why: String| Err(refusal(change, ErrorCode::WrongInput, &why));
    let (kind, old) = present(state, change)?;
    if change.action == Action::Remove && !request.prune {
        return refuse("that needs --prune".into());
    }
    let with = |secrets: &BTreeMap<String, Secret>| {
        edit(kind, state, now, change, old.clone(), secrets).map_err(|fault| invalid(change, &fault))
    };
    let unresolved = with(&BTreeMap::new())?;
    check_rights(&unresolved, caller).map_err(|fault| refusal(change, ErrorCode::WrongState, &fault.text))?;
    if let Some(effect) = unresolved.effects.difference(&request.allow).next() {
        return refuse(format!("that needs --allow {}", effect.as_str()));
    }
    let is_given = |reference: &String| request.secret_values.get(reference).is_some_and(|secret| !secret.0.is_empty());
    if !references(kind, &unresolved).iter().all(is_given) {
        return refuse("a secret that it refers to is missing or empty".into());
    }
    Ok(with(&request.secret_values)?.operations)
}
