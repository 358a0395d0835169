//! An instance's disks, NICs, CDs and USB devices.
//!
//! A form names its device by UUID or USB ID. A position may belong to another device by the time the form is sent.

use model::{ErrorReason, hv_key};
use protocol::op::{DeviceId, InstanceGrowDisk, InstanceSetParams, ListAction, OpId};
use protocol::operation::Operation::Job;
use serde_json::Value;

use super::instances::{MODIFY, ON_INSTANCE};
use crate::client::{Client, Error, items, optional, text, texts};
use crate::forms::choices::{self, Choices};
use crate::forms::definition::Kind::{Choice, Hidden, Listed, Object, Size};
use crate::forms::definition::{ARGUMENT, Action, Current, Field, Owner, Source, bound, field};
use crate::forms::draft::Invalid;
use crate::forms::parameter::{fixed, parameter};
use crate::i18n::t;
use crate::values::Values;

const DISK: Field = bound!("uuid", "", Hidden, InstanceSetParams.disks[0].index).option("");
const DISK_NAME: Field = bound!("label", "Name", InstanceSetParams.disks[0].disk.name).optional("");
const NIC: Field = bound!("uuid", "", Hidden, InstanceSetParams.nics[0].index).option("");
const NETWORK: Field = bound!("network", "Network", Object(Source::Networks), InstanceSetParams.nics[0].nic.network)
    .optional("None: directly on a bridge");
const VLAN: Field = bound!("vlan", "VLAN", InstanceSetParams.nics[0].nic.vlan)
    .optional("")
    .hint("7 for one VLAN, or :7:8 for a guest that tags its frames itself.");
const MAC: Field = bound!("mac", "MAC address", InstanceSetParams.nics[0].nic.mac);
const IP: Field = bound!("ip", "IP address", InstanceSetParams.nics[0].nic.ip);
pub(super) const NEW_IP: Field = IP.optional("Automatic").clears(r#""automatic""#, "automatic").advanced();
const BRIDGE: Field = bound!("link", "Bridge", InstanceSetParams.nics[0].nic.link).advanced();

const fn cd(name: &'static str, label: &'static str) -> Field {
    field(name, label, Listed(|api, _| Box::pin(cdroms(api)))).clears(r#""""#, "").optional("No CD")
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "instance-add-disk",
        label: "Add disk",
        effect: "Adds an empty disk to {name}.",
        fixed: &[
            fixed!(InstanceSetParams.disks[0].action = ListAction::Add),
            fixed!(InstanceSetParams.disks[0].index = DeviceId::Index(-1)),
        ],
        fields: &[
            bound!("size", "Disk (GiB)", Size, InstanceSetParams.disks[0].disk.size)
                .default("10")
                .reasons(&[ErrorReason::NotEnoughDiskSpace, ErrorReason::PolicyViolation]),
            POOL.sets(parameter!(InstanceSetParams.disks[0].disk.pool)),
            DISK_NAME,
        ],
        finish: |_, draft| {
            draft.address("--disk", "add");
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-grow",
        label: "Grow",
        effect: "Enlarges disk {disk} of {name}. A disk cannot shrink again. Afterwards, grow the file system in the guest.",
        operation: Job(OpId::InstanceGrowDisk),
        fixed: &[fixed!(InstanceGrowDisk.absolute = true)],
        arguments: "--absolute {name} {disk} {options}",
        fields: &[
            bound!("disk", "", Hidden, InstanceGrowDisk.disk),
            bound!("size", "New size (GiB)", Size, InstanceGrowDisk.amount)
                .option(ARGUMENT)
                .current("disk.sizes")
                .reasons(&[ErrorReason::NotEnoughDiskSpace]),
            bound!("uuid", "", Hidden, InstanceGrowDisk.uuid),
        ],
        current: Current::Load(|api, values| Box::pin(device(api, values, "disk.uuids", "disk.sizes"))),
        sends_changes_only: true,
        ..ON_INSTANCE
    },
    Action {
        id: "instance-edit-disk",
        label: "Change",
        effect: "Changes a disk of {name}. A running guest gets another access mode at its next start.",
        fixed: &[fixed!(InstanceSetParams.disks[0].action = ListAction::Modify)],
        fields: &[
            DISK,
            DISK_NAME.current("disk.names").clears(r#""none""#, "none"),
            bound!(
                "mode",
                "Access",
                Choice(&[("rw", "Read and write"), ("ro", "Read only")]),
                InstanceSetParams.disks[0].disk.mode
            )
            .current("disk.modes"),
        ],
        current: Current::Load(|api, values| Box::pin(device(api, values, "disk.uuids", "disk.names,disk.modes"))),
        sends_changes_only: true,
        finish: |values, draft| {
            draft.address("--disk", values.get("uuid"));
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-remove-disk",
        label: "Remove",
        effect: "Deletes a disk of {name} with all its data. This cannot be undone. Unmount the disk in the guest first.",
        is_dangerous: true,
        has_preview: true,
        fixed: &[fixed!(InstanceSetParams.disks[0].action = ListAction::Remove)],
        arguments: "-f --disk {uuid}:remove {name}",
        fields: &[DISK],
        ..MODIFY
    },
    Action {
        id: "instance-add-nic",
        label: "Add NIC",
        effect: "Adds a network interface to {name}.",
        fixed: &[
            fixed!(InstanceSetParams.nics[0].action = ListAction::Add),
            fixed!(InstanceSetParams.nics[0].index = DeviceId::Index(-1)),
        ],
        fields: &[
            NETWORK,
            VLAN,
            NEW_IP,
            MAC.optional("Automatic").advanced(),
            BRIDGE.optional("The cluster's default"),
        ],
        finish: |_, draft| {
            draft.address("--net", "add");
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-edit-nic",
        label: "Change",
        effect: "Changes a network interface of {name}. With another MAC address, the guest sees a new interface.",
        fixed: &[fixed!(InstanceSetParams.nics[0].action = ListAction::Modify)],
        fields: &[
            NIC,
            NETWORK.current("nic.networks.names").clears(r#""none""#, "none"),
            VLAN.current("nic.vlans").clears(r#""""#, ""),
            MAC.current("nic.macs"),
            IP.current("nic.ips")
                .clears(r#""none""#, "none")
                .optional("None")
                .hint("Enter pool for a free address of the network."),
            BRIDGE.current("nic.links"),
        ],
        current: Current::Load(|api, values| {
            Box::pin(device(api, values, "nic.uuids", "nic.networks.names,nic.vlans,nic.macs,nic.ips,nic.links"))
        }),
        sends_changes_only: true,
        finish: |values, draft| {
            draft.address("--net", values.get("uuid"));
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-remove-nic",
        label: "Remove",
        effect: "Removes the network interface {mac} from {name}, and frees its addresses.",
        is_dangerous: true,
        fixed: &[fixed!(InstanceSetParams.nics[0].action = ListAction::Remove)],
        arguments: "--net {uuid}:remove {name}",
        fields: &[NIC, field("mac", "", Hidden).current("nic.macs")],
        current: Current::Load(|api, values| Box::pin(device(api, values, "nic.uuids", "nic.macs"))),
        ..MODIFY
    },
    Action {
        id: "instance-cdrom",
        label: "Change CD",
        effect: "Inserts or ejects the CDs of {name}. A guest that was started without a second drive gets it at its next start. Without a CD, it boots from its disk.",
        fields: &[
            cd("image", "CD")
                .sets(parameter!(InstanceSetParams.hvparams[hv_key!(cdrom_image_path)]))
                .current("hv/cdrom_image_path"),
            SECOND_CD
                .sets(parameter!(InstanceSetParams.hvparams[hv_key!(cdrom2_image_path)]))
                .current("hv/cdrom2_image_path"),
        ],
        sends_changes_only: true,
        ..MODIFY
    },
    Action {
        id: "instance-add-usb",
        label: "Add USB device",
        effect: "Gives {name} a USB device of its server at its next start. The guest then cannot migrate. On a server that lacks the device, it starts without it.",
        owner: Owner::Preferred,
        fields: &[
            bound!(
                "plugged",
                "Device",
                Listed(|api, values| Box::pin(usb_devices(api, values))),
                InstanceSetParams.add_usb
            )
            .optional("One that is not plugged in"),
            bound!("device", "ID of a device that is not plugged in", InstanceSetParams.add_usb)
                .optional("")
                .hint("Vendor and product, as in 0529:0001."),
        ],
        finish: |values, _| {
            if values.get("plugged").is_empty() == values.get("device").trim().is_empty() {
                return Err(Invalid { field: "device", text: t("Either choose a device or enter an ID.").into() });
            }
            Ok(())
        },
        ..MODIFY
    },
    Action {
        id: "instance-remove-usb",
        label: "Remove",
        effect: "Takes the USB device {device} from {name}. A running guest keeps it until its next start.",
        fields: &[bound!("device", "", Hidden, InstanceSetParams.remove_usb)],
        ..MODIFY
    },
];

pub(super) const SECOND_CD: Field = cd("drivers", "Second CD");
pub(super) const POOL: Field = field("pool", "Pool", Listed(|api, _| Box::pin(pools(api)))).optional("Automatic");

/// Returns the element of each of the instance's `lists` that belongs to the form's device.
async fn device(api: &Client, values: &Values, uuids: &str, lists: &str) -> Result<Value, Error> {
    let instance = api.instance(values.get("name"), &format!("{uuids},{lists}")).await?;
    let index = items(&instance[uuids]).iter().position(|uuid| uuid == values.get("uuid"));
    let index = index
        .ok_or_else(|| Error::new(axum::http::StatusCode::NOT_FOUND, t("The instance no longer has this device.")))?;
    Ok(lists.split(',').map(|list| (list, instance[list][index].clone())).collect())
}

async fn cdroms(api: &Client) -> Result<Choices, Error> {
    let images = choices::load(api, Source::Cdroms, "").await?;
    Ok(images.into_iter().map(|(name, label)| (format!("{}{name}", model::image::PREFIX), label)).collect())
}

/// A user who may not list the pools can still take the default one.
async fn pools(api: &Client) -> Result<Choices, Error> {
    Ok(optional(super::pools::pools(api)).await.unwrap_or_default())
}

async fn usb_devices(api: &Client, values: &Values) -> Result<Choices, Error> {
    let node = text(&api.instance(values.get("name"), "pnode").await?["pnode"]);
    let node = optional(api.object("node", &node, "usb_devices")).await.unwrap_or_default();
    let choice = |device: String| (device.split(' ').next().unwrap_or_default().to_owned(), device);
    Ok(texts(&node["usb_devices"]).into_iter().map(choice).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::forms::draft::Draft;

    #[test]
    fn a_nic_is_changed_by_its_uuid_and_only_where_it_was_edited() {
        let action = crate::actions::find("instance-edit-nic").unwrap();
        let shown = ["network=lan", "vlan=5", "mac=aa", "ip=10.0.0.9", "link=br0"];
        let shown = shown.map(|pair| format!("{pair}&original-{pair}")).join("&");
        for (edit, nic, option) in [
            ("vlan=", json!({"vlan": ""}), "vlan="),
            ("ip=", json!({"ip": "none"}), "ip=none"),
            ("network=dmz&ip=pool", json!({"network": "dmz", "ip": "pool"}), "network=dmz,ip=pool"),
            ("network=&ip=10.1.0.9", json!({"network": "none", "ip": "10.1.0.9"}), "network=none,ip=10.1.0.9"),
        ] {
            let values = Values::parse(format!("name=vm1&uuid=U&{edit}&{shown}").as_bytes());
            let draft = Draft::new(action, &values);
            assert_eq!(draft.body, json!({"nics": [{"action": "modify", "index": "U", "nic": nic}]}));
            assert_eq!(draft.command(action, &values), format!("cardume instance modify --net U:{option} vm1"));
        }
    }
}
