//! Instances. Where one runs, and whether its guest has shut itself down, is not the file's matter.

use model::drill::CANARY_NAME;
use model::{
    AdminState, Command, DiskTemplate, Instance, InstanceChange, InstanceId, Provision, State, hv_key, params,
};
use protocol::config::{Action, Change, Effect, Fault, Settings};
use protocol::op::{Definition, OpId, TagKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Renaming, devices, tags_key, with};
use crate::edit::{Edit, fault};
use crate::keys::{Key, check_parameters};
use crate::values::{items, lists, members, merged, only, without};

/// Whether an instance should run.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Power {
    Up,
    Down,
    Offline,
}

/// The parameters of a modification that are actions, or that the creation spells better.
const NOT_SETTINGS: &str = "instance_name nics disks no_ip_check hotplug add_usb remove_usb notes_revision os_name \
                            force_variant runtime_mem offline disk_template remote_node ignore_ipolicy";

/// The keys that only the creation has, besides the initial ones.
const OF_CREATION: &str = "disks nics";

const INITIAL: &str = "pnode snode group_name no_install";

pub(super) const INSTANCES: Kind = Kind {
    name: "instances",
    noun: "instance",
    define_keys: || {
        let mut keys = Key::parameters(OpId::InstanceCreate, json!({"instance_name": "a"}), "");
        keys.retain(|key| lists(OF_CREATION, &key.name) || lists(INITIAL, &key.name));
        keys.extend(Key::parameters(OpId::InstanceSetParams, json!({"instance_name": "a"}), NOT_SETTINGS));
        with(
            keys,
            [
                Key::of::<String>("hypervisor", "Its hypervisor."),
                Key::of::<DiskTemplate>("disk_template", "How its disks are stored."),
                Key::of::<String>("os_type", "Its OS definition. A change reinstalls nothing."),
                Key::of::<Power>("state", "Whether it should run. A new instance is down unless this is 'up'."),
                tags_key(),
            ],
        )
    },
    fixed: "hypervisor disk_template",
    initial: INITIAL,
    secrets: "osparams_private/* cloud_init/user_data",
    mentions: &[
        ("nics/*/network", "networks"),
        ("disks/*/pool", "pools"),
        ("disks/*/image/name", "images"),
        ("pnode", "nodes"),
        ("snode", "nodes"),
        ("group_name", "groups"),
    ],
    export: |state| {
        let listed = state.instances.values().filter(|instance| is_listed(state, instance));
        listed.map(|instance| (instance.name.clone(), export(state, instance))).collect()
    },
    export_one: Some(|state, name| {
        state
            .instance_by_name(name)
            .filter(|instance| is_listed(state, instance))
            .map(|instance| export(state, instance))
    }),
    normalise,
    operations: |edit| if edit.is_new() { create(edit) } else { modify(edit) },
    remove: Some(|edit| {
        let beparams = edit.state.instance_by_name(edit.name).map(|found| edit.state.filled_beparams(&found.beparams));
        if json!(beparams)[params::DELETION_PROTECTION] == true {
            return Err(fault("", "The file lacks it, but it has 'deletion_protection'. Add it, or end that first"));
        }
        edit.effects.extend((!items(&edit.old["disks"]).is_empty()).then_some(Effect::DestroyDisks));
        edit.effects.extend(runs(edit.state, edit.name).then_some(Effect::StopGuests));
        edit.job(OpId::InstanceRemove, &json!({"instance_name": edit.name}), &json!({}))
    }),
    renaming: Some(Renaming {
        command: |state, uuid, name| {
            // The operations shut the guest down first.
            state.instances.get_mut(&InstanceId(uuid))?.owner = None;
            let change = Box::new(InstanceChange { name: Some(name.into()), ..InstanceChange::default() });
            Some(Command::ModifyInstance { instance: InstanceId(uuid), change })
        },
        operations: rename,
    }),
    ..DEFAULTS
};

/// Standby copies follow another site, and the other omitted instances belong to a job.
pub(super) fn is_listed(state: &State, instance: &Instance) -> bool {
    matches!(instance.provision, Provision::Ready | Provision::Converting(_))
        && !state.sites.is_copy(instance.id)
        && instance.name != CANARY_NAME
}

pub(super) fn runs(state: &State, name: &str) -> bool {
    state.instance_by_name(name).is_some_and(|instance| instance.want == AdminState::Up || instance.run.is_some())
}

fn export(state: &State, instance: &Instance) -> Value {
    let power = match instance.want {
        AdminState::Up | AdminState::UserDown => Power::Up,
        AdminState::Down => Power::Down,
        AdminState::Offline => Power::Offline,
    };
    let cloud_init = match state.cloud_init.get(&instance.id) {
        None => json!({"enabled": false}),
        Some(settings) => json!({
            "enabled": true,
            "users": settings.users,
            "ssh_keys": settings.ssh_keys,
            "user_data": settings.user_data,
            "nameservers": settings.nameservers,
            "search_domains": settings.search_domains,
            "prefix_length": settings.prefix_length,
            "gateway": settings.gateway,
        }),
    };
    let mut settings = json!({
        "uuid": instance.id,
        "state": power,
        "hypervisor": instance.hypervisor,
        "os_type": Some(&instance.os).filter(|os| !os.is_empty()),
        "hvparams": instance.hvparams,
        "beparams": instance.beparams,
        "osparams": instance.osparams,
        "osparams_private": state.private_osparams.instances.get(&instance.id),
        "cloud_init": cloud_init,
        "disk_template": instance.disk_template,
        "disks": devices::export_disks(state, instance),
        "nics": devices::export_nics(state, instance),
        "tags": instance.tags,
        "notes": Some(&instance.notes).filter(|notes| !notes.is_empty()),
    });
    forget_generation_id(&mut settings);
    settings
}

/// The cluster renews that ID at each restore and rollback.
fn forget_generation_id(settings: &mut Value) {
    let id = settings.get_mut("hvparams").and_then(|hvparams| hvparams.get_mut(hv_key!(generation_id)));
    if let Some(id) = id.filter(|id| **id != "") {
        *id = "auto".into();
    }
}

fn normalise(given: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    if new["hvparams"] != given.old["hvparams"] {
        let default = given.state.cluster.as_ref().and_then(|cluster| cluster.hypervisors.first());
        let hypervisor = new["hypervisor"].as_str().or(default.map(String::as_str)).unwrap_or_default();
        let definitions =
            params::hypervisor(hypervisor).ok_or_else(|| fault("hypervisor", "There is no such hypervisor"))?;
        check_parameters(definitions, &mut new["hvparams"]).map_err(|why| fault("hvparams", why))?;
        forget_generation_id(new);
    }
    if let Some(request) = given.given.get("cloud_init") {
        if request.get("repeat_first_boot").is_some() {
            return Err(fault("cloud_init/repeat_first_boot", "It is an action; use 'cardume instance modify'"));
        }
        if request["enabled"] == false {
            new["cloud_init"] = json!({"enabled": false});
        } else {
            new["cloud_init"]["enabled"] = true.into();
            new["cloud_init"]["gateway"] =
                json!(new["cloud_init"]["gateway"].as_str().filter(|address| *address != "none"));
        }
    }
    let notes = new["notes"].as_str().map(|notes| notes.trim_end().replace("\r\n", "\n"));
    new["notes"] = json!(notes.filter(|notes| !notes.is_empty()));
    devices::normalise(given, new)
}

fn create(edit: &mut Edit<'_>) -> Result<(), Fault> {
    // Such as the job of an interrupted `apply`. The state has its instance only once the disks exist.
    let creates = |op: &model::Op| {
        OpId::InstanceCreate.matches(&op.input)
            && op.input["instance_name"] == edit.name
            && op.input["dry_run"] != true
            && !op.status.is_final()
    };
    if let Some(id) = edit.state.jobs.values().find(|job| job.ops.iter().any(creates)).map(|job| job.id) {
        let text = format!("Job {id} is still creating it. Wait with 'cardume job watch {id}', and try again");
        return Err(fault("", text));
    }
    if edit.state.instance_by_name(edit.name).is_some() {
        return Err(fault("", "An instance of this name is a standby copy, or a job is still creating or removing it"));
    }
    let has_source = |disk: &Value| disk.get("image").or(disk.get("adopt")).is_some();
    let is_blank = edit.new["os_type"].is_null() && !items(&edit.new["disks"]).iter().any(has_source);
    let defaults =
        json!({"no_install": is_blank, "start": false, "name_check": false, "ip_check": false, "force_variant": true});
    let schema = Definition::cached_schema(OpId::InstanceCreate.as_str()).unwrap_or(&Value::Null);
    let (mut creation, mut afterwards) = (defaults, json!({}));
    for (key, value) in members(&edit.new).filter(|(key, _)| *key != "state") {
        let parameters = if schema["properties"].get(key).is_some() { &mut creation } else { &mut afterwards };
        parameters[key] = value.clone();
    }
    let instance = json!({"instance_name": edit.name});
    edit.job(OpId::InstanceCreate, &instance, &creation)?;
    edit.modify(OpId::InstanceSetParams, &instance, &afterwards)?;
    change_power(edit, &instance)
}

fn modify(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let instance = json!({"instance_name": edit.name});
    let mut settings = without(&edit.changed, "disks nics tags state os_type");
    if edit.changes("os_type") {
        (settings["os_name"], settings["force_variant"]) = (edit.new["os_type"].clone(), true.into());
    }
    if edit.changes("notes") {
        settings["notes"] = edit.new["notes"].as_str().unwrap_or_default().into();
    }
    if edit.changed["cloud_init"]["enabled"] == false {
        settings["cloud_init"] = only(&edit.new["cloud_init"], "enabled");
    } else if edit.changes("cloud_init") {
        let is_cleared = |key: &str| edit.changed["cloud_init"].get(key).is_some_and(Value::is_null);
        let cleared = json!({
            "gateway": is_cleared("gateway").then_some("none"),
            "user_data": is_cleared("user_data").then_some(""),
        });
        settings["cloud_init"] = merged(&settings["cloud_init"], &crate::values::tidy(cleared));
    }
    edit.modify(OpId::InstanceSetParams, &instance, &settings)?;
    devices::change(edit, &instance)?;
    edit.tags(TagKind::Instance)?;
    change_power(edit, &instance)
}

fn change_power(edit: &mut Edit<'_>, instance: &Value) -> Result<(), Fault> {
    let Some(wanted) = edit.changed["state"].as_str().map(str::to_owned) else { return Ok(()) };
    if wanted != "up" && edit.old["state"] == "up" {
        edit.effects.extend(runs(edit.state, edit.name).then_some(Effect::StopGuests));
        edit.job(OpId::InstanceShutdown, instance, &json!({}))?;
    }
    if wanted == "offline" || edit.old["state"] == "offline" {
        edit.job(OpId::InstanceSetParams, instance, &json!({"offline": wanted == "offline"}))?;
    }
    if wanted == "up" { edit.job(OpId::InstanceStartup, instance, &json!({})) } else { Ok(()) }
}

fn rename(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let from = edit.new["renamed_from"].as_str().unwrap_or_default().to_owned();
    let restart = runs(edit.state, &from);
    edit.effects.extend(restart.then_some(Effect::StopGuests));
    let settings = json!({"new_name": edit.name, "name_check": false, "restart": restart});
    edit.job(OpId::InstanceRename, &json!({"instance_name": from}), &settings)
}

/// Takes the start of a guest out of a change, and returns it as a change of its own.
pub(crate) fn split_start(change: &mut Change) -> Option<Change> {
    if change.kind != INSTANCES.name || change.after.get("state")? != "up" {
        return None;
    }
    let state =
        |value: Option<Value>| Settings::from_iter([("state".to_owned(), value.unwrap_or_else(|| json!("down")))]);
    let (before, after) = (state(change.before.remove("state")), state(change.after.remove("state")));
    let (effects, references) = Default::default();
    Some(Change { action: Action::Modify, before, after, effects, references, ..change.clone() })
}
