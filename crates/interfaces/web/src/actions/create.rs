//! Creating an instance.

use model::{ErrorReason, hv_key};
use protocol::op::{CloudInitRequest, ImageSource, InstanceCreate, NicRequest, OpId};
use protocol::operation::Operation::Job;
use serde_json::json;

use super::{cloud_init, devices};
use crate::forms::definition::Kind::{Choice, Flag, Hidden, Number, Object, Size};
use crate::forms::definition::{ACTION, Action, Current, Source, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{Parameter, fixed, parameter, without_nulls};
use crate::values::Values;

const IMAGE: Parameter = parameter!(InstanceCreate.disks[0].image).spelt("--image");
const CDROM: Parameter = parameter!(InstanceCreate.cdrom).spelt("--cdrom");
const OS: Parameter = parameter!(InstanceCreate.os_type).spelt("-o");

pub(super) const ALL: &[Action] = &[Action {
    id: "instance-create",
    label: "Create instance",
    effect: "Creates a virtual machine on servers that have the capacity for it.",
    operation: Job(OpId::InstanceCreate),
    fixed: &[fixed!(InstanceCreate.nics = NicRequest::implied()), fixed!(InstanceCreate.name_check = false)],
    arguments: "--no-name-check {options} {instance}",
    fields: &[
        bound!("instance", "Name", InstanceCreate.instance_name).new_name(),
        field("system", "Install from", Object(Source::Systems))
            .derives(&[IMAGE, CDROM, OS])
            .hint("To offer a cloud image or an installer CD here, upload it under Images."),
        field(
            "guest",
            "Guest system",
            Choice(&[
                ("windows", "Windows, with Secure Boot and a TPM"),
                ("windows-bios", "Older Windows, with a BIOS"),
            ]),
        )
        .optional("Linux or other")
        .hint("Windows 11 needs at least 2 vCPUs, 4 GiB of memory and a disk of 64 GiB."),
        bound!("vcpus", "vCPUs", Number, InstanceCreate.beparams["vcpus"]).default("1"),
        bound!("memory", "Memory (GiB)", Size, InstanceCreate.beparams["memory"])
            .default("2")
            .reasons(&[ErrorReason::NotEnoughMemory]),
        bound!("disk", "Disk (GiB)", Size, InstanceCreate.disks[0].size)
            .default("20")
            .reasons(&[ErrorReason::NotEnoughDiskSpace]),
        bound!("template", "Storage", Object(Source::Templates), InstanceCreate.disk_template)
            .option("-t")
            .hint("A mirrored instance restarts on another server if its own fails."),
        bound!("network", "Network", Object(Source::Networks), InstanceCreate.nics[0].network)
            .optional("Default bridge, with DHCP"),
        cloud_init::KEYS.hint("One on each line. A cloud image needs a key or a password."),
        cloud_init::PASSWORD,
        cloud_init::USERS.advanced(),
        cloud_init::USER_DATA,
        devices::SECOND_CD.hint("Such as the virtio drivers for Windows.").advanced(),
        devices::POOL.sets(parameter!(InstanceCreate.disks[0].pool)).advanced(),
        bound!("vlan", "VLAN", InstanceCreate.nics[0].vlan).optional("").advanced(),
        devices::NEW_IP.sets(parameter!(InstanceCreate.nics[0].ip)).reasons(&[ErrorReason::AddressInUse]),
        bound!("node", "Primary node", Object(Source::Servers), InstanceCreate.pnode).optional("Automatic").advanced(),
        bound!("secondary", "Secondary node", Object(Source::Secondaries), InstanceCreate.snode)
            .optional("Automatic")
            .advanced(),
        bound!("hypervisor", "Hypervisor", Object(Source::Hypervisors), InstanceCreate.hypervisor)
            .optional("The cluster's default")
            .advanced(),
        field("default_hypervisor", "", Hidden).current("default_hypervisor").optional(""),
        bound!("tags", "Tags", InstanceCreate.tags).option("--tags").optional("Separated by commas").advanced(),
        field("uefi", "Boot with UEFI", Flag).advanced(),
        bound!("start", "Start it when it is ready", InstanceCreate.start).advanced(),
    ],
    current: Current::Get("/2/info"),
    back: "/ui/instances/{instance}",
    finish,
    ..ACTION
}];

fn finish(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let hypervisor =
        Some(values.get("hypervisor")).filter(|name| !name.is_empty()).unwrap_or(values.get("default_hypervisor"));
    let mut hvparams = Vec::new();
    match values.get("system").split_once(':') {
        Some(("image", name)) => draft.put(IMAGE, json!(ImageSource::Library { name: name.into() }), name),
        Some(("cdrom", name)) => draft.put_text(CDROM, name),
        Some(("os", name)) => draft.put_text(OS, name),
        _ => {}
    }
    // The cluster chooses the rest of the hardware that suits Windows.
    match values.get("guest") {
        "windows" => hvparams.push((hv_key!(guest_os), "windows")),
        "windows-bios" => {
            hvparams.extend([(hv_key!(guest_os), "windows"), (hv_key!(firmware), "bios"), (hv_key!(tpm), "false")])
        }
        _ => hvparams.extend((!values.get("uefi").is_empty()).then_some((hv_key!(firmware), "uefi"))),
    }
    if !values.get("drivers").is_empty() {
        hvparams.push((hv_key!(cdrom2_image_path), values.get("drivers")));
    }
    if !hvparams.is_empty() {
        let list: Vec<String> = hvparams.iter().map(|(name, value)| format!("{name}={value}")).collect();
        draft.set(parameter!(InstanceCreate.hvparams), hvparams.into_iter().collect());
        draft.option("-H", format!("{hypervisor}:{}", list.join(",")));
    } else if !values.get("hypervisor").is_empty() {
        draft.option("-H", values.get("hypervisor").into());
    }
    match (values.get("node"), values.get("secondary")) {
        ("", "") => {}
        (primary, "") => draft.option("-n", primary.into()),
        (primary, secondary) => draft.option("-n", format!("{primary}:{secondary}")),
    }
    let disks: Vec<_> = serde_json::from_value(draft.body["disks"].clone()).unwrap_or_default();
    if let Some(implied) = CloudInitRequest::implied_by(&disks) {
        let given = parameter!(InstanceCreate.cloud_init).place(&mut draft.body);
        if given.is_null() {
            *given = without_nulls(json!(implied));
        }
    }
    cloud_init::add_user_data(values, draft)
}
