//! Storage pools and the image library.

use std::collections::BTreeMap;

use model::pool::{Pool, PoolChange, PoolStorage};
use model::{Command, PoolId, State};
use protocol::config::Fault;
use protocol::op::OpId;
use serde_json::{Value, json};

use super::{DEFAULTS, Kind, Renaming};
use crate::edit::{Edit, fault};
use crate::keys::Key;
use crate::values::{merged, only, without};

pub(super) const POOLS: Kind = Kind {
    name: "pools",
    noun: "pool",
    define_keys: || Key::parameters(OpId::PoolAdd, json!({"pool_name": "a"}), "pool_name"),
    fixed: "directory volume_group rbd",
    unordered: "exclude",
    secrets: "ceph_key ceph_guest_key",
    mentions: &[("exclude/*", "nodes")],
    export: |state| state.pools.values().map(|pool| (pool.name.clone(), export_pool(state, pool))).collect(),
    normalise: |_, new| {
        if let Some(path) =
            new["directory"].as_str().and_then(|path| path.strip_suffix('/')).filter(|path| !path.is_empty())
        {
            new["directory"] = json!(path);
        }
        Ok(())
    },
    operations: change_pool,
    remove: Some(|edit| edit.job(OpId::PoolRemove, &json!({"pool_name": edit.name}), &json!({}))),
    renaming: Some(Renaming {
        command: |state, uuid, name| {
            let pool = state.pools.get(&PoolId(uuid))?.clone();
            Some(Command::Pool(PoolChange::Modify(Pool { name: name.into(), ..pool })))
        },
        operations: |edit| {
            edit.job(
                OpId::PoolSetParams,
                &json!({"pool_name": edit.new["renamed_from"]}),
                &json!({"new_name": edit.name}),
            )
        },
    }),
    ..DEFAULTS
};

fn export_pool(state: &State, pool: &Pool) -> Value {
    let ceph = state.ceph.connection.clone().unwrap_or_default();
    let storage = match &pool.storage {
        PoolStorage::Directory { path, is_mount_point } => {
            let drives = pool.drives.iter().filter(|(node, _)| state.node_by_name(node).is_some());
            json!({"directory": path, "mount_point": is_mount_point, "drives": BTreeMap::from_iter(drives)})
        }
        PoolStorage::VolumeGroup(name) => json!({"volume_group": name}),
        PoolStorage::Rbd(name) => json!({
            "rbd": name,
            "ceph_monitors": ceph.monitors,
            "ceph_user": ceph.manager.name,
            "ceph_key": ceph.manager.key,
            "ceph_guest_user": ceph.guest.name,
            "ceph_guest_key": ceph.guest.key,
        }),
        PoolStorage::StateDirectory => json!({}),
    };
    let excluded = pool.excluded.iter().filter_map(|node| state.nodes.get(node)).map(|node| &node.name);
    merged(&storage, &json!({"uuid": pool.id, "exclude": Vec::from_iter(excluded)}))
}

fn change_pool(edit: &mut Edit<'_>) -> Result<(), Fault> {
    let pool = json!({"pool_name": edit.name});
    if edit.is_new() {
        if crate::values::members(&only(&edit.new, POOLS.fixed)).count() != 1 {
            return Err(fault("", "A new pool needs one of 'directory', 'volume_group' and 'rbd'"));
        }
        return edit.job(OpId::PoolAdd, &pool, &edit.new.clone());
    }
    let mut settings = without(&edit.changed, "exclude");
    if edit.changes("exclude") {
        let (exclude, include) = edit.list_changes("exclude");
        (settings["exclude"], settings["include"]) = (json!(exclude), json!(include));
    }
    edit.modify(OpId::PoolSetParams, &pool, &settings)
}

pub(super) const IMAGES: Kind = Kind {
    name: "images",
    noun: "image",
    define_keys: || {
        let required = json!({"image_name": "a", "source": {"from": "library", "name": "a"}});
        Key::parameters(OpId::ImageAdd, required, "image_name")
    },
    // The library keeps neither where an image came from nor how it was added.
    initial: "source cdrom accept_doubtful",
    export: |state| state.images.keys().map(|name| (name.clone(), json!({}))).collect(),
    operations: |edit| {
        if edit.new["source"].is_null() {
            return Err(fault("", "The library lacks this image. Give its 'source', or run 'cardume image add' first"));
        }
        edit.job(OpId::ImageAdd, &json!({"image_name": edit.name}), &edit.new.clone())
    },
    remove: Some(|edit| {
        edit.effects.insert(protocol::config::Effect::DestroyDisks);
        edit.job(OpId::ImageRemove, &json!({"image_name": edit.name}), &json!({}))
    }),
    ..DEFAULTS
};
