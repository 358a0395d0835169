//! The other clusters of whose instances this one keeps standby copies. An object's name is `CLUSTER@TARGET`.

use model::State;
use protocol::config::Fault;
use protocol::op::OpId;
use serde_json::{Value, json};

use super::{DEFAULTS, Kind, Objects};
use crate::edit::{Edit, fault};
use crate::keys::Key;

pub(super) const STANDBY: Kind = Kind {
    name: "standby",
    noun: "followed cluster",
    define_keys: || Key::parameters(OpId::StandbyFollow, json!({"target": "a"}), "target cluster only_missing"),
    unordered: "tags",
    export,
    operations: |edit| {
        let source = source(edit)?;
        // Following again only ever widens the tags.
        if !edit.is_new() && edit.changes("tags") {
            edit.job(OpId::StandbyUnfollow, &source, &json!({}))?;
        }
        edit.job(OpId::StandbyFollow, &source, &edit.new.clone())
    },
    remove: Some(|edit| edit.job(OpId::StandbyUnfollow, &source(edit)?, &json!({}))),
    ..DEFAULTS
};

fn export(state: &State) -> Objects {
    let mut objects = Objects::new();
    for subscription in &state.sites.subscriptions {
        let (settings, Some(source)) = (&subscription.settings, &subscription.settings.source) else { continue };
        let name = format!("{}@{}", source.name, settings.target);
        let name = if objects.contains_key(&name) { format!("{}@{}", source.id, settings.target) } else { name };
        let object = json!({
            "tags": subscription.tags,
            "max_age_s": settings.max_age_s,
            "network_map": settings.networks,
            "disk_template": subscription.disk_template,
            "pool": subscription.pool,
        });
        objects.insert(name, object);
    }
    objects
}

fn source(edit: &Edit<'_>) -> Result<Value, Fault> {
    let (cluster, target) = edit.name.split_once('@').ok_or_else(|| fault("", "Write its name as CLUSTER@TARGET"))?;
    Ok(json!({"cluster": cluster, "target": target}))
}
