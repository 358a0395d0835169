//! The cluster's own settings, failover, groups, nodes and placement rules.

use std::collections::{BTreeMap, BTreeSet};

use model::{Command, Fence, GroupChange, GroupId, OsSettings, State, params};
use protocol::config::{Effect, Fault};
use protocol::op::{OpId, TagKind};
use protocol::wire::{ExemptAfter, Request};
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, Objects, Renaming, Restoring, single, tags_key, with};
use crate::edit::{Edit, fault, typed};
use crate::keys::{Key, check_parameters};
use crate::values::{items, only, visit, without};

pub(super) const CLUSTER: Kind = Kind {
    name: "cluster",
    noun: "the cluster",
    is_single: true,
    define_keys: || {
        with(
            Key::parameters(OpId::ClusterSetParams, json!({}), "add_uids remove_uids hidden_os blacklisted_os"),
            [
                Key::of::<BTreeSet<String>>("hidden_os", "The OS definitions that lists omit."),
                Key::of::<BTreeSet<String>>("blacklisted_os", "The OS definitions that new instances can't have."),
                Key::of::<BTreeSet<String>>("allowed_paths", "All that the remote API may name."),
                tags_key(),
            ],
        )
    },
    secrets: "osparams_private_cluster/*/*",
    export: export_cluster,
    normalise: normalise_cluster,
    operations: change_cluster,
    restoring: Restoring::Unset(&[(
        "hvparams beparams nicparams osparams os_hvp hidden_os blacklisted_os tags",
        "the cluster's default parameters and tags",
    )]),
    restoring_needs_trust: true,
    ..DEFAULTS
};

fn export_cluster(state: &State) -> Objects {
    let Some(cluster) = &state.cluster else { return Objects::new() };
    let by_os =
        |part: fn(&OsSettings) -> Value| BTreeMap::from_iter(cluster.os.iter().map(|(name, os)| (name, part(os))));
    let os_with = |flag: fn(&OsSettings) -> bool| {
        Vec::from_iter(cluster.os.iter().filter(|(_, os)| flag(os)).map(|(name, _)| name))
    };
    let parameters = json!({
        "hvparams": cluster.hvparams,
        "beparams": cluster.beparams,
        "nicparams": cluster.nicparams,
        "diskparams": cluster.diskparams,
        "ndparams": cluster.ndparams,
        "ipolicy": cluster.ipolicy,
        "osparams": by_os(|os| json!(os.osparams)),
        "os_hvp": by_os(|os| json!(os.hvparams)),
        "osparams_private_cluster": state.private_osparams.systems,
        "hidden_os": os_with(|os| os.hidden),
        "blacklisted_os": os_with(|os| os.blacklisted),
    });
    let settings = json!({
        "candidate_pool_size": cluster.candidate_pool_size,
        "max_running_jobs": cluster.max_running_jobs,
        "lease_ms": cluster.lease_ms,
        "witness_commands": state.witness_commands,
        "enabled_user_shutdown": cluster.user_shutdown,
        "mac_prefix": cluster.mac_prefix,
        "uid_pool": cluster.uid_pool,
        "enabled_hypervisors": cluster.hypervisors,
        "enabled_disk_templates": cluster.disk_templates,
        "vg_name": cluster.volume_group,
        "file_storage_dir": cluster.file_storage_dir,
        "shared_file_storage_dir": cluster.shared_file_storage_dir,
        "allowed_paths": state.allowed_paths,
        "tags": cluster.tags,
    });
    let settings = crate::values::merged(&settings, &cluster.settings.filled());
    single(crate::values::merged(&parameters, &settings))
}

fn normalise_cluster(_: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    let mut outcome = Ok(());
    for pattern in ["hvparams/*", "os_hvp/*/*"] {
        visit(new, pattern, &mut |path, table| {
            let name = path.last().map_or("", String::as_str);
            let definitions = params::hypervisor(name).ok_or_else(|| format!("There is no hypervisor '{name}'"));
            if let Err(text) = definitions.and_then(|definitions| check_parameters(definitions, table)) {
                outcome = Err(Fault { path: path.to_vec(), text });
            }
        });
    }
    new["mac_prefix"] = json!(new["mac_prefix"].as_str().map(str::to_ascii_lowercase));
    model::check_lease(typed("lease_ms", &new["lease_ms"])?).map_err(|why| fault("lease_ms", why))?;
    outcome
}

fn change_cluster(edit: &mut Edit<'_>) -> Result<(), Fault> {
    for name in model::settings::ALL.iter().map(|setting| setting.name) {
        let alone: model::settings::Settings = typed(name, &only(&edit.changed, name))?;
        alone.check().map_err(|why| fault(name, why))?;
    }
    if let Some(days) = edit.changed.get("audit_days") {
        edit.effects.extend((days.as_u64() < edit.old["audit_days"].as_u64()).then_some(Effect::ShortenRetention));
    }
    if edit.changes("allowed_paths") {
        let (add, remove) = edit.list_changes("allowed_paths");
        edit.job(OpId::ClusterSetAllowedPaths, &json!({}), &json!({"add": add, "remove": remove}))?;
    }
    let mut parameters = without(&edit.changed, "allowed_paths tags");
    for key in ["hidden_os", "blacklisted_os"].into_iter().filter(|key| edit.changes(key)) {
        let (added, removed) = edit.list_changes(key);
        let added = added.iter().map(|name| json!(["add", name]));
        parameters[key] = added.chain(removed.iter().map(|name| json!(["remove", name]))).collect();
    }
    edit.modify(OpId::ClusterSetParams, &json!({}), &parameters)?;
    edit.tags(TagKind::Cluster)
}

pub(super) const HA: Kind = Kind {
    name: "ha",
    noun: "failover",
    is_single: true,
    define_keys: || {
        vec![
            Key::of::<bool>("armed", "Whether automatic failover is on."),
            Key::of::<u32>("grace_s", "Seconds that a newly formed majority waits for the other nodes."),
            Key::of::<u32>("exempt_after_s", "Seconds that a voter must be absent before nodes are exempted."),
            Key::of::<u64>("drill_interval_s", "Seconds between drills; 0 for none."),
            Key::of::<u64>("balance_interval_s", "Seconds between automatic balancings; 0 for none."),
        ]
    },
    optional: "exempt_after_s",
    export: |state| {
        single(json!({
            "armed": state.cluster.as_ref().is_some_and(|cluster| cluster.ha),
            "grace_s": state.ha_settings.grace_s,
            "exempt_after_s": state.ha_settings.exempt_after_s.map_or_else(|| json!("none"), Value::from),
            "drill_interval_s": state.drills.schedule.map_or(0, |schedule| schedule.interval_s),
            "balance_interval_s": state.placement.balance_interval_s.unwrap_or(0),
        }))
    },
    // A new cluster has a value, so an export must say that there is none.
    normalise: |_, new| {
        if new["exempt_after_s"].is_null() {
            new["exempt_after_s"] = "none".into();
        }
        Ok(())
    },
    operations: change_ha,
    restoring: Restoring::Unset(&[
        ("drill_interval_s", "the schedule of drills"),
        ("balance_interval_s", "automatic balancing"),
    ]),
    ..DEFAULTS
};

fn change_ha(edit: &mut Edit<'_>) -> Result<(), Fault> {
    if edit.changes("grace_s") || edit.changes("exempt_after_s") {
        let seconds = |key: &str| match typed::<u32>(key, &edit.new[key])? {
            seconds if model::HaSettings::SECONDS.contains(&seconds) => Ok(seconds),
            _ => Err(fault(key, format!("It can be at most {}", model::HaSettings::SECONDS.end()))),
        };
        let exempt_after = match edit.new["exempt_after_s"].as_str() {
            Some("none") => ExemptAfter::Never,
            _ => ExemptAfter::Seconds(seconds("exempt_after_s")?),
        };
        let request = Request::HaSet { grace_s: Some(seconds("grace_s")?), exempt_after: Some(exempt_after) };
        edit.request(request);
    }
    if let Some(on) = edit.changed["armed"].as_bool() {
        edit.request(Request::HaSwitch { on });
    }
    for (key, op) in
        [("drill_interval_s", OpId::ClusterScheduleDrill), ("balance_interval_s", OpId::ClusterScheduleBalance)]
    {
        if edit.changes(key) {
            edit.job(op, &json!({}), &json!({"interval": edit.new[key]}))?;
        }
    }
    Ok(())
}

pub(super) const GROUPS: Kind = Kind {
    name: "groups",
    noun: "group",
    define_keys: || with(Key::parameters(OpId::GroupSetParams, json!({"group_name": "a"}), "group_name"), [tags_key()]),
    export: |state| {
        let export = |(id, group): (&GroupId, &model::Group)| {
            let settings = json!({
                "uuid": id,
                "alloc_policy": group.alloc_policy,
                "ndparams": group.ndparams,
                "diskparams": group.diskparams,
                "ipolicy": group.ipolicy,
                "tags": group.tags,
            });
            (group.name.clone(), settings)
        };
        state.groups.iter().map(export).collect()
    },
    operations: |edit| {
        let (group, settings) = (json!({"group_name": edit.name}), without(&edit.changed, "tags"));
        if edit.is_new() {
            edit.job(OpId::GroupAdd, &group, &settings)?;
        } else {
            edit.modify(OpId::GroupSetParams, &group, &settings)?;
        }
        edit.tags(TagKind::NodeGroup)
    },
    remove: Some(|edit| edit.job(OpId::GroupRemove, &json!({"group_name": edit.name}), &json!({}))),
    renaming: Some(Renaming {
        command: |_, uuid, name| {
            let change = Box::new(GroupChange { name: Some(name.into()), ..GroupChange::default() });
            Some(Command::ModifyGroup { group: GroupId(uuid), change })
        },
        operations: |edit| {
            edit.job(
                OpId::GroupRename,
                &json!({"group_name": edit.new["renamed_from"]}),
                &json!({"new_name": edit.name}),
            )
        },
    }),
    ..DEFAULTS
};

pub(super) const NODES: Kind = Kind {
    name: "nodes",
    noun: "node",
    define_keys: || {
        // These follow from the machine, or from what it is doing now.
        let except = "node_name master_candidate offline drained master_capable vm_capable secondary_ip force \
                      auto_promote powered";
        let fence = json!({
            "type": "object",
            "properties": {"agent": {"type": "string"}, "options": {"additionalProperties": {"type": "string"}}},
        });
        with(
            Key::parameters(OpId::NodeSetParams, json!({"node_name": "a"}), except),
            [
                Key::of::<String>("group", "Its node group."),
                Key::with_schema::<Fence>("fence", "Its fence agent. The value of each option is a secret.", fence),
                tags_key(),
            ],
        )
    },
    optional: "fence",
    root_only: "fence",
    secrets: "fence/options/*",
    mentions: &[("group", "groups")],
    export: |state| {
        let export = |node: &model::Node| {
            let group = state.groups.get(&node.group).map(|group| &group.name);
            (
                node.name.clone(),
                json!({"group": group, "ndparams": node.ndparams, "fence": node.fence, "tags": node.tags}),
            )
        };
        state.nodes.values().map(export).collect()
    },
    operations: change_node,
    ..DEFAULTS
};

fn change_node(edit: &mut Edit<'_>) -> Result<(), Fault> {
    if edit.is_new() {
        return Err(fault(
            "",
            "There is no such node, and a file adds none. Run 'cardume node add', or delete the section",
        ));
    }
    if edit.changes("fence") {
        let fence = edit.new.get("fence").map(|fence| crate::values::merged(&json!({"options": {}}), fence));
        edit.request(Request::HaFence { node: edit.name.into(), fence: typed("fence", &json!(fence))? });
    }
    if edit.changes("group") {
        edit.job(OpId::GroupAssignNodes, &json!({"nodes": [edit.name]}), &json!({"group_name": edit.new["group"]}))?;
    }
    edit.modify(OpId::NodeSetParams, &json!({"node_name": edit.name}), &without(&edit.changed, "group fence tags"))?;
    edit.tags(TagKind::Node)
}

pub(super) const RULES: Kind = Kind {
    name: "rules",
    noun: "rule",
    define_keys: || Key::parameters(OpId::ClusterSetRule, json!({"tag": "a"}), "tag"),
    optional: "affinity",
    export: |state| {
        let export = |(tag, rule): (&String, &model::rules::Rule)| {
            let settings = json!({"affinity": rule.affinity, "after": rule.after, "delay": rule.delay_s, "timeout": rule.timeout_s});
            (tag.clone(), if rule.after.is_empty() { only(&settings, "affinity after") } else { settings })
        };
        state.placement.rules.iter().map(export).collect()
    },
    normalise: |Given { given, .. }, new| {
        if !items(&new["after"]).is_empty() {
            return Ok(());
        }
        if let Some(key) = ["delay", "timeout"].into_iter().find(|key| given.get(key).is_some()) {
            return Err(fault(key, "It needs 'after', the tags of the instances to start after"));
        }
        *new = without(new, "delay timeout");
        Ok(())
    },
    operations: |edit| edit.job(OpId::ClusterSetRule, &json!({"tag": edit.name}), &edit.new.clone()),
    remove: Some(|edit| edit.job(OpId::ClusterRemoveRule, &json!({"tag": edit.name}), &json!({}))),
    restoring: Restoring::Missing,
    ..DEFAULTS
};
