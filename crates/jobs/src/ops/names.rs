//! Replaces the names in a submitted job by the stored ones ([`model::names`]).
//!
//! This happens once, before the job is queued, so that its locks, its hooks and every replay mean the same object.
//! Names are recognised by their parameters, which all opcodes share. An unknown name is left for the job to refuse.

use std::collections::{BTreeMap, BTreeSet};

use model::names::{NameError, Names};
use model::{InstanceId, State, image};
use protocol::{Failure, Opcode};
use serde_json::{Map, Value, json};

type Parameters = Map<String, Value>;

/// Opcodes that destroy an instance's data, and so must not guess that a domain is the cluster's.
const DESTRUCTIVE: [&str; 4] =
    ["OP_INSTANCE_REMOVE", "OP_INSTANCE_REINSTALL", "OP_BACKUP_REMOVE", "OP_SNAPSHOT_ROLLBACK"];

/// Opcodes that must not take the name of a removed instance, which a backup repository still has, for a shortened one.
const IN_REPOSITORY: [&str; 2] = ["OP_BACKUP_RESTORE", "OP_BACKUP_FORGET"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Instance,
    Node,
    Group,
    Network,
    Service,
    Image,
    BackupTarget,
}

/// Resolves the names in the opcodes of one job. Fails if one is ambiguous.
pub fn resolve_names(state: &State, ops: &mut [Opcode]) -> Result<(), Failure> {
    let mut resolver = Resolver { state, earlier: Vec::new() };
    for op in ops {
        let given = json!(op);
        let mut input = given.clone();
        if let Value::Object(parameters) = &mut input {
            resolver.resolve_all(op.id(), parameters)?;
        }
        if input != given {
            *op = serde_json::from_value(input.clone())
                .map_err(|error| Failure::failed(format!("the opcode can't be read back: {error}")))?;
        }
        resolver.earlier.push(input);
    }
    Ok(())
}

/// Returns, for each opcode of a new job, the existing instances that it names. A name that an earlier opcode or job is
/// about to give to an instance is left out, since that instance may be meant.
pub(super) fn named_instances<'a>(
    state: &'a State,
    inputs: impl Iterator<Item = &'a Value>,
) -> Vec<BTreeMap<String, InstanceId>> {
    let mut pending: BTreeSet<&str> = unfinished(state).flat_map(given_instance_names).collect();
    let mut all = Vec::new();
    for input in inputs {
        let names = ["instance_name", "source_name", "to_instance"].into_iter().filter_map(|key| input[key].as_str());
        let mut names: BTreeSet<&str> = names.collect();
        let given = given_instance_names(input);
        if input["replace"] == true {
            names.extend(&given);
        } else {
            names.retain(|name| !given.contains(name));
        }
        let existing = names.difference(&pending).filter_map(|name| state.instance_by_name(name));
        all.push(existing.map(|instance| (instance.name.clone(), instance.id)).collect());
        pending.extend(given);
    }
    all
}

/// Returns the names that an opcode gives to instances.
fn given_instance_names(input: &Value) -> Vec<&str> {
    match input["OP_ID"].as_str().zip(input.as_object()).and_then(|(id, parameters)| new_name(id, parameters)) {
        // A restore needs no new name.
        Some((Kind::Instance, key)) => Vec::from_iter(input[key].as_str().or(input["instance_name"].as_str())),
        Some(_) => Vec::new(),
        None => {
            let batch = input["instances"].as_array().into_iter().flatten();
            batch.filter_map(|creation| creation["instance_name"].as_str()).collect()
        }
    }
}

/// Returns the parameters of the opcodes that are queued or running.
fn unfinished(state: &State) -> impl Iterator<Item = &Value> {
    let queued = state.jobs.values().filter(|job| !job.status.is_final()).flat_map(|job| &job.ops);
    queued.filter(|op| !op.status.is_final()).map(|op| &op.input)
}

/// Returns the kind of object to which an opcode gives a name, and the parameter that has the name.
fn new_name(id: &str, parameters: &Parameters) -> Option<(Kind, &'static str)> {
    match id {
        "OP_INSTANCE_CREATE" | "OP_INSTANCE_CLONE" => Some((Kind::Instance, "instance_name")),
        "OP_NODE_ADD" if parameters.get("readd") != Some(&Value::Bool(true)) => Some((Kind::Node, "node_name")),
        "OP_GROUP_ADD" => Some((Kind::Group, "group_name")),
        "OP_GROUP_RENAME" => Some((Kind::Group, "new_name")),
        "OP_NETWORK_ADD" => Some((Kind::Network, "network_name")),
        "OP_NETWORK_RENAME" => Some((Kind::Network, "new_name")),
        "OP_SERVICE_ADD" => Some((Kind::Service, "service_name")),
        "OP_IMAGE_ADD" => Some((Kind::Image, "image_name")),
        "OP_INSTANCE_RENAME" | "OP_BACKUP_RESTORE" => Some((Kind::Instance, "new_name")),
        _ => None,
    }
}

/// Returns the kind of existing object that a parameter names.
fn kind_of(id: &str, key: &str, parameters: &Parameters) -> Option<Kind> {
    let text = |key: &str| parameters.get(key).and_then(Value::as_str);
    match key {
        "instance_name" | "instances" | "source_name" | "to_instance" => Some(Kind::Instance),
        "target" if id.starts_with("OP_BACKUP_") => Some(Kind::BackupTarget),
        "node_name" | "node_names" | "node" | "nodes" | "on_nodes" | "pnode" | "snode" | "remote_node"
        | "source_node" | "src_node" | "target_node" | "old_secondary" | "repair_from" => Some(Kind::Node),
        "source" if matches!(id, "OP_CLUSTER_COPY_FILE" | "OP_CLUSTER_RENEW_CRYPTO") => Some(Kind::Node),
        "group_name" | "group" | "target_groups" => Some(Kind::Group),
        "network_name" => Some(Kind::Network),
        "service_name" => Some(Kind::Service),
        "network" if text(key) != Some("none") => Some(Kind::Network),
        "image_name" | "cdrom" => Some(Kind::Image),
        "name" if text("from") == Some("library") => Some(Kind::Image),
        "name" if id.starts_with("OP_TAGS_") => match text("kind")? {
            "instance" => Some(Kind::Instance),
            "node" => Some(Kind::Node),
            "nodegroup" => Some(Kind::Group),
            "network" => Some(Kind::Network),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the elements of a list, or else the value itself.
fn elements(value: &mut Value) -> &mut [Value] {
    match value {
        Value::Array(list) => list,
        value => std::slice::from_mut(value),
    }
}

struct Resolver<'a> {
    state: &'a State,
    /// The job's preceding opcodes.
    earlier: Vec<Value>,
}

impl Resolver<'_> {
    fn resolve_all(&self, id: &str, parameters: &mut Parameters) -> Result<(), NameError> {
        let new = new_name(id, parameters);
        let existing = parameters.keys().filter(|key| new.is_none_or(|(_, new)| *key != new));
        let existing: Vec<_> = existing.filter_map(|key| Some((key.clone(), kind_of(id, key, parameters)?))).collect();
        let is_destructive = DESTRUCTIVE.contains(&id) || parameters.get("remove_instance") == Some(&Value::Bool(true));
        for (key, kind) in existing {
            for value in parameters.get_mut(&key).map(elements).unwrap_or_default() {
                if let Value::String(name) = value {
                    match kind {
                        Kind::Instance if IN_REPOSITORY.contains(&id) => name.make_ascii_lowercase(),
                        _ => self.resolve(kind, name, is_destructive)?,
                    }
                }
            }
        }
        if let Some((kind, key)) = new {
            let old = ["group_name", "network_name"].iter().find_map(|old| parameters.get(*old).cloned());
            if let Some(Value::String(name)) = parameters.get_mut(key) {
                self.resolve_new(kind, name, old.filter(|_| key == "new_name"));
            }
        }
        self.resolve_snapshot(parameters)?;
        for (key, value) in parameters {
            for nested in elements(value).iter_mut().filter_map(Value::as_object_mut) {
                match key.as_str() {
                    "instances" => self.resolve_all("OP_INSTANCE_CREATE", nested)?,
                    "nics" | "nic" | "disks" | "image" | "source" | "rapi_certificate" | "file" => {
                        self.resolve_all(id, nested)?;
                    }
                    "hvparams" => self.resolve_cdroms(nested)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn resolve(&self, kind: Kind, name: &mut String, is_destructive: bool) -> Result<(), NameError> {
        match kind {
            // The usual case needs no index.
            Kind::Instance if self.state.instance_by_name(name).is_some() => Ok(()),
            Kind::Instance => {
                // Instances have lower-case names, and so have the exports that outlive them.
                name.make_ascii_lowercase();
                let names = self.names(kind);
                if is_destructive { names.in_known_domains() } else { names }.resolve(name)
            }
            _ => self.names(kind).resolve(name),
        }
    }

    /// Spells a new name as the existing one from which it differs only in case, so that the job refuses it. `old` is
    /// the name that it replaces.
    fn resolve_new(&self, kind: Kind, name: &mut String, old: Option<Value>) {
        if kind == Kind::Instance {
            name.make_ascii_lowercase();
        } else if let Some(taken) = self.names(kind).in_any_case(name)
            && old.is_none_or(|old| old != taken)
        {
            taken.clone_into(name);
        }
    }

    /// Resolves the name of a snapshot among those of its instance, whose name is resolved already.
    fn resolve_snapshot(&self, parameters: &mut Parameters) -> Result<(), NameError> {
        let owner = parameters.get("source_name").or(parameters.get("instance_name")).and_then(Value::as_str);
        let owner = owner.and_then(|name| self.state.instance_by_name(name)).map(|instance| instance.id);
        let Some(Value::String(name)) = parameters.get_mut("snapshot_name") else { return Ok(()) };
        let snapshots = self.state.snapshots.values().filter(|snapshot| Some(snapshot.instance) == owner);
        Names::new("Snapshot", snapshots.map(|snapshot| snapshot.name.as_str())).resolve(name)
    }

    fn resolve_cdroms(&self, hvparams: &mut Parameters) -> Result<(), NameError> {
        for drive in image::CDROMS {
            if let Some(Value::String(path)) = hvparams.get_mut(drive)
                && let Some(name) = image::referenced(path)
                && let Some(stored) = self.names(Kind::Image).lookup(name)?
            {
                *path = format!("{}{stored}", image::PREFIX);
            }
        }
        Ok(())
    }

    /// Returns the names in use, and those that unfinished jobs are about to give.
    fn names(&self, kind: Kind) -> Names<'_> {
        let stored = match kind {
            Kind::Instance => self.state.instance_names(),
            Kind::Node => self.state.node_names(),
            Kind::Group => self.state.group_names(),
            Kind::Network => self.state.network_names(),
            Kind::Image => self.state.image_names(),
            Kind::Service => self.state.service_names(),
            Kind::BackupTarget => Names::new("Backup target", self.state.backups.targets.keys().map(String::as_str)),
        };
        let inputs = unfinished(self.state).chain(&self.earlier);
        stored.with(inputs.filter_map(|input| {
            let (_, key) = new_name(input["OP_ID"].as_str()?, input.as_object()?).filter(|(of, _)| *of == kind)?;
            input[key].as_str()
        }))
    }
}
