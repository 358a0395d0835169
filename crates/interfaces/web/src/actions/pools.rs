//! Actions on storage pools, and on the places of disks.

use model::DiskTemplate;
use protocol::op::{
    CephSettings, InstanceMoveDisk, InstanceReplaceDisks, OpId, PoolAdd, PoolRebuild, PoolSetParams, PoolSettings,
};
use protocol::operation::Operation::Job;
use serde_json::Value;

use super::instances::ON_INSTANCE;
use crate::client::{Client, Error, items, text, texts};
use crate::forms::choices::{Choices, unlabelled};
use crate::forms::definition::Kind::{Choice, Flag, Hidden, Listed, Object, Switch, Words};
use crate::forms::definition::{ACTION, ARGUMENT, Action, Current, Field, Owner, Source, bound, field};
use crate::forms::parameter::parameter;
use crate::values::Values;

const ON_STORAGE: Action = Action { back: "/ui/storage", ..ACTION };
const ADD: Action = Action { operation: Job(OpId::PoolAdd), arguments: "{options} {pool}", ..ON_STORAGE };

const NAME: Field = bound!("pool", "Name", PoolAdd.pool_name).new_name();
const EXCLUDED: Field = field("excluded", "Servers without it", Words).optional("Separated by commas");
const MOUNT_POINT: Field =
    bound!("mount_point", "The directory is a mount point", Switch("yes", "no"), PoolSettings.mount_point)
        .hint("Nothing is then written there while the drive is not mounted.");
pub(super) const POOL: Field = bound!("pool", "Pool", Listed(|api, _| Box::pin(pools(api))), InstanceMoveDisk.pool);

/// A setting of the connection to Ceph, which only the first pool needs.
const fn ceph(field: Field) -> Field {
    field.optional("As for the other pools of Ceph")
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "pool-directory",
        owner: Owner::Required,
        label: "Add directory",
        effect: "Makes a directory a pool for disks. First mount a drive there on each server.",
        fields: &[
            NAME,
            bound!("directory", "Directory", PoolAdd.directory),
            MOUNT_POINT.default("on"),
            EXCLUDED.sets(parameter!(PoolSettings.exclude)),
        ],
        ..ADD
    },
    Action {
        id: "pool-volume-group",
        label: "Add volume group",
        effect: "Makes an LVM volume group a pool for disks. It must exist on each server.",
        fields: &[
            NAME,
            bound!("group", "Volume group", PoolAdd.volume_group),
            EXCLUDED.sets(parameter!(PoolSettings.exclude)),
        ],
        ..ADD
    },
    Action {
        id: "pool-ceph",
        owner: Owner::Required,
        label: "Add Ceph pool",
        effect: "Lets instances keep their disks in an existing pool of Ceph. The first such pool needs every setting.",
        fields: &[
            NAME,
            bound!("rbd", "Its name in Ceph", PoolAdd.rbd),
            ceph(bound!("monitors", "Addresses of the monitors", CephSettings.ceph_monitors)),
            ceph(bound!("user", "Ceph user for the cluster", CephSettings.ceph_user)),
            ceph(bound!("key_file", "Key of the cluster's user", CephSettings.ceph_key).option("--key-file")),
            ceph(bound!("guest_user", "Ceph user for guests", CephSettings.ceph_guest_user)),
            ceph(
                bound!("guest_key_file", "Key of the guests' user", CephSettings.ceph_guest_key)
                    .option("--guest-key-file"),
            ),
        ],
        ..ADD
    },
    Action {
        id: "pool-modify",
        label: "Change",
        effect: "Changes the pool {name}. No disk is moved.",
        operation: Job(OpId::PoolSetParams),
        fields: &[
            NAME.sets(parameter!(PoolSetParams.new_name)).current("name"),
            EXCLUDED
                .current("excluded")
                .adds_and_removes(&[parameter!(PoolSettings.exclude), parameter!(PoolSetParams.include)]),
            MOUNT_POINT.current("mount_point").advanced(),
        ],
        current: Current::Load(|api, values| Box::pin(current(api, values.get("name")))),
        sends_changes_only: true,
        ..ON_STORAGE
    },
    Action {
        id: "pool-rebuild",
        label: "Rebuild",
        effect: "After a drive of {node} was replaced, copies the lost replicas of the pool {name} from the other servers. First mount the new drive in place of the old one, or create the volume group again. Affected guests are migrated away and back.",
        operation: Job(OpId::PoolRebuild),
        arguments: "{name} {node}",
        fields: &[bound!("node", "", Hidden, PoolRebuild.node_name)],
        ..ON_STORAGE
    },
    Action {
        id: "pool-remove",
        label: "Remove",
        effect: "Removes the pool {name}. This is refused while it has disks.",
        is_dangerous: true,
        operation: Job(OpId::PoolRemove),
        ..ON_STORAGE
    },
    Action {
        id: "instance-move-disk",
        label: "Move",
        effect: "Moves disk {disk} of {name} to another pool, with its snapshots. A guest with mirrored disks keeps running.",
        operation: Job(OpId::InstanceMoveDisk),
        arguments: "{name} {options}",
        fields: &[
            field("disk", "", Hidden),
            field("uuid", "", Hidden),
            Field { kind: Listed(|api, values| Box::pin(destinations(api, values))), ..POOL }
                .hint("Disks that are not mirrored can move only to Ceph."),
            field("all", "Move all its disks", Flag).hint("Only all disks together can move to or from Ceph."),
        ],
        finish: |values, draft| {
            let disk = values.get("uuid");
            if values.get("all").is_empty() {
                draft.put_text(parameter!(InstanceMoveDisk.disk).spelt(ARGUMENT), disk);
            }
            Ok(())
        },
        ..ON_INSTANCE
    },
    Action {
        id: "instance-replace-disks",
        label: "Replace a copy",
        effect: "Copies the disks of {name} from a good replica, and discards the replica that is replaced. A guest keeps running.",
        operation: Job(OpId::InstanceReplaceDisks),
        fields: &[
            bound!(
                "mode",
                "Copy to replace",
                Choice(&[
                    ("replace_on_secondary", "That of the secondary server"),
                    ("replace_on_primary", "That of the primary server"),
                    ("replace_new_secondary", "That of the secondary server, on another server"),
                ]),
                InstanceReplaceDisks.mode
            ),
            bound!("node", "Other server", Object(Source::Servers), InstanceReplaceDisks.remote_node).optional("None"),
        ],
        finish: |values, draft| {
            match values.get("mode") {
                "replace_on_secondary" => draft.flag("-s"),
                "replace_on_primary" => draft.flag("-p"),
                _ => {}
            }
            Ok(())
        },
        ..ON_INSTANCE
    },
];

pub(super) async fn pools(api: &Client) -> Result<Choices, Error> {
    let rows = api.list("pool", "name").await?;
    // A pool has a row for each server.
    let mut names = Vec::from_iter(rows.iter().map(|row| text(&row["name"])));
    names.dedup();
    Ok(unlabelled(names))
}

/// Returns the pools to which disks of the instance can move. That of the form's disk is last, for the other disks.
async fn destinations(api: &Client, values: &Values) -> Result<Choices, Error> {
    let (instance, rows) = tokio::try_join!(
        api.instance(values.get("name"), "pnode,snodes,disk_template,disk.uuids,disk.pools"),
        api.list("pool", "name,node,type,status")
    )?;
    let template = text(&instance["disk_template"]).parse::<DiskTemplate>();
    let moves_anywhere = template.is_ok_and(|template| template.is_mirrored() || template.is_in_ceph());
    let has_copy = |node: &Value| instance["pnode"] == *node || items(&instance["snodes"]).contains(node);
    let is_excluded = |pool: &Value| {
        rows.iter().any(|row| row["name"] == *pool && row["status"] == "excluded" && has_copy(&row["node"]))
    };
    let is_in_ceph = |row: &Value| text(&row["type"]).parse().is_ok_and(DiskTemplate::is_in_ceph);
    let usable = rows.iter().filter(|row| (moves_anywhere || is_in_ceph(row)) && !is_excluded(&row["name"]));
    let (mut names, used) = (Vec::from_iter(usable.map(|row| text(&row["name"]))), texts(&instance["disk.pools"]));
    names.dedup();
    names.retain(|name| used.is_empty() || used.iter().any(|pool| pool != name));
    let index = items(&instance["disk.uuids"]).iter().position(|uuid| uuid == values.get("uuid"));
    names.sort_by_key(|name| index.and_then(|index| used.get(index)) == Some(name));
    Ok(unlabelled(names))
}

async fn current(api: &Client, name: &str) -> Result<Value, Error> {
    let (mut pool, rows) =
        tokio::try_join!(api.object("pool", name, "name,mount_point"), api.list("pool", "name,node,status"))?;
    let excluded = rows.iter().filter(|row| row["name"] == name && row["status"] == "excluded");
    pool["excluded"] = excluded.map(|row| row["node"].clone()).collect();
    Ok(pool)
}
