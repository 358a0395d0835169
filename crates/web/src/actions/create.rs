//! Creating an instance.

use model::capabilities::HypervisorKind;
use model::{DiskTemplate, ErrorReason, capabilities};
use serde_json::json;

use crate::forms::definition::Kind::{Flag, Lines, Number, Object, Size, Text, Words};
use crate::forms::definition::{ACTION, Action, Source, field};
use crate::forms::draft::{Draft, Invalid};
use crate::i18n::t;
use crate::values::Values;

pub(super) const ALL: &[Action] = &[Action {
    id: "instance-create",
    label: "Create instance",
    effect: "Creates a virtual machine on servers that have the capacity for it.",
    request: "POST /2/instances",
    body: r#"{"disks": [{}], "nics": [{}], "name_check": false, "ip_check": false}"#,
    command: "instance add --no-name-check --no-ip-check {options} {instance}",
    fields: &[
        field("instance", "Name", Text).sets("instance_name", "").new_name(),
        field("system", "Install from", Object(Source::Systems))
            .derives(&["disks/0/image", "cdrom", "os_type"])
            .hint("To offer a cloud image or an installer CD here, upload it under Images."),
        field("vcpus", "vCPUs", Number).sets("beparams/vcpus", "-B vcpus").default("1"),
        field("memory", "Memory (GiB)", Size)
            .sets("beparams/memory", "-B memory")
            .default("2")
            .reasons(&[ErrorReason::NotEnoughMemory]),
        field("disk", "Disk (GiB)", Size)
            .sets("disks/0/size", "-s")
            .default("20")
            .reasons(&[ErrorReason::NotEnoughDiskSpace]),
        field("template", "Storage", Object(Source::Templates))
            .sets("disk_template", "-t")
            .hint("A mirrored instance restarts on another server if its own fails."),
        field("network", "Network", Object(Source::Networks))
            .sets("nics/0/network", "--net 0:network")
            .optional("Default bridge, with DHCP"),
        field("keys", "SSH public keys", Lines)
            .sets("cloud_init/ssh_keys", "--ssh-key")
            .optional("ssh-ed25519 AAAA…")
            .hint("One on each line. A cloud image has no password, so you log in with a key."),
        field("ip", "IP address", Text)
            .derives(&["nics/0/ip"])
            .optional("Automatic")
            .reasons(&[ErrorReason::AddressInUse])
            .advanced(),
        field("node", "Primary node", Object(Source::Servers)).sets("pnode", "").optional("Automatic").advanced(),
        field("secondary", "Secondary node", Object(Source::Secondaries))
            .sets("snode", "")
            .optional("Automatic")
            .advanced(),
        field("hypervisor", "Hypervisor", Object(Source::Hypervisors))
            .sets("hypervisor", "")
            .optional("The cluster's default")
            .advanced(),
        field("tags", "Tags", Words).sets("tags", "--tags").optional("Separated by commas").advanced(),
        field("keyless", "The image needs no SSH key", Flag).advanced(),
        field("uefi", "Boot with UEFI", Flag).advanced(),
        field("start", "Start it when it is ready", Flag).sets("start", "--no-start").default("on").advanced(),
    ],
    back: "/ui/instances/{instance}",
    finish,
    ..ACTION
}];

fn finish(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let ip = match values.get("ip").trim() {
        "" if !values.get("network").is_empty() => "pool",
        ip => ip,
    };
    if !ip.is_empty() {
        draft.set("nics/0/ip", json!(ip));
        draft.option("--net 0:ip", ip.into());
    }
    let hypervisor =
        Some(values.get("hypervisor")).filter(|name| !name.is_empty()).unwrap_or(HypervisorKind::default().name());
    let mut hvparams = Vec::new();
    match values.get("system").split_once(':') {
        Some(("image", name)) => {
            draft.set("disks/0/image", json!({ "from": "library", "name": name }));
            if draft.body["cloud_init"].is_null() {
                draft.set("cloud_init", json!({}));
            }
            draft.option("--image", name.into());
        }
        Some(("cdrom", name)) => {
            draft.set("cdrom", json!(name));
            draft.option("--cdrom", name.into());
            // A browser can't capture the pointer for a relative mouse.
            hvparams.extend(capabilities::hypervisor(hypervisor).screen.then_some(("usb_mouse", "tablet")));
        }
        Some(("os", name)) => {
            draft.set("os_type", json!(name));
            draft.option("-o", name.into());
        }
        _ => {}
    }
    hvparams.extend((!values.get("uefi").is_empty()).then_some(("firmware", "uefi")));
    if !hvparams.is_empty() {
        let list: Vec<String> = hvparams.iter().map(|(name, value)| format!("{name}={value}")).collect();
        draft.set("hypervisor", json!(hypervisor));
        draft.set("hvparams", hvparams.into_iter().collect());
        draft.option("-H", format!("{hypervisor}:{}", list.join(",")));
    } else if !values.get("hypervisor").is_empty() {
        draft.option("-H", values.get("hypervisor").into());
    }
    match (values.get("node"), values.get("secondary")) {
        ("", "") => {}
        ("", _) => return Err(Invalid { field: "node", text: t("Choose the primary node too.").into() }),
        (_, "") if values.get("template").parse().is_ok_and(DiskTemplate::is_mirrored) => {
            return Err(Invalid { field: "secondary", text: t("Choose the secondary node too.").into() });
        }
        (primary, "") => draft.option("-n", primary.into()),
        (primary, secondary) => draft.option("-n", format!("{primary}:{secondary}")),
    }
    let needs_key = values.get("system").starts_with("image:") && values.get("keyless").is_empty();
    if needs_key && values.get("keys").trim().is_empty() {
        let text = t("Enter a key. If the image has a login of its own, say so under More options.");
        return Err(Invalid { field: "keys", text: text.into() });
    }
    Ok(())
}
