//! The cards of an instance's page that show its configuration. `details` has the page's query fields.

use maud::{Markup, html};
use model::DiskTemplate;
use model::cloud_init::parse_ssh_key;
use model::params::UsbId;
use protocol::disks::{DiskReport, NodeReplica};
use serde_json::Value;

use super::pending::mark;
use crate::actions::machine::choice_label;
use crate::client::{items, text, texts};
use crate::forms::button;
use crate::forms::choices::template_label;
use crate::i18n::{t, tf};
use crate::session::Session;
use crate::widgets::{self, Tone, badge, card, cell, facts, menu, plain, size, table};

/// Returns the button of an action on the instance.
fn action(session: &Session, details: &Value, id: &str, values: &[(&str, &str)]) -> Markup {
    let name = text(&details["name"]);
    button(session, id, &[&[("name", name.as_str())], values].concat())
}

pub fn machine(session: &Session, details: &Value) -> Markup {
    let hv = &details["hvparams"];
    let system = [&details["guest_os_name"], &details["os"]].map(text).into_iter().find(|name| !name.is_empty());
    let system = system.or_else(|| (hv["guest_os"] == "windows").then(|| "Windows".to_owned()));
    let template = text(&details["disk_template"]);
    let marked = |value: Markup, settings: &[&str]| html! { (value) (mark(details, settings)) };
    let cd = |drive: &str| plain(text(&hv[drive]).trim_start_matches(model::image::PREFIX));
    let boot = if text(&hv["kernel_path"]).is_empty() {
        choice(&hv["boot_order"])
    } else {
        plain(t("A kernel on its server"))
    };
    let body = facts([
        (t("vCPUs"), marked(cell(&details["be/vcpus"]), &["be/vcpus"])),
        (t("Memory"), marked(plain(size(&details["be/maxmem"])), &["be/maxmem"])),
        (t("Storage"), html! { (template_label(&template)) " " span.muted { (template) } }),
        (t("Boots from"), marked(boot, &["hv/boot_order", "hv/kernel_path"])),
        (t("CD"), marked(cd("cdrom_image_path"), &["hv/cdrom_image_path"])),
        (t("Second CD"), marked(cd("cdrom2_image_path"), &["hv/cdrom2_image_path"])),
        (t("Firmware"), marked(plain(firmware(hv)), &["hv/firmware", "hv/secure_boot", "hv/tpm"])),
        (t("Disk controller"), marked(choice(&hv["disk_type"]), &["hv/disk_type"])),
        (t("NIC model"), marked(choice(&hv["nic_type"]), &["hv/nic_type"])),
        (t("System"), plain(system.unwrap_or_default())),
        (t("Guest's addresses"), cell(&details["guest_ips"])),
        (t("Hypervisor"), cell(&details["hypervisor"])),
        (t("Tags"), widgets::tags(&texts(&details["tags"]))),
        (t("Created"), widgets::time_of(&details["ctime"])),
    ]);
    // Each is offered if the hypervisor has its parameter.
    let forms = [
        ("cdrom_image_path", "instance-cdrom"),
        ("boot_order", "instance-boot-order"),
        ("firmware", "instance-hardware"),
        ("usb_devices", "instance-add-usb"),
    ];
    let more = html! {
        @for (parameter, id) in forms { @if !hv[parameter].is_null() { (action(session, details, id, &[])) } }
        @if details["cloud_init"].is_null() { (action(session, details, "instance-cloud-init", &[])) }
        (action(session, details, "instance-parameters", &[]))
    };
    let buttons = html! { (action(session, details, "instance-resize", &[])) (menu(more)) };
    card(t("Machine"), buttons, body)
}

pub fn firmware(hvparams: &Value) -> String {
    let mut parts = Vec::from_iter(hvparams["firmware"].as_str().map(str::to_uppercase));
    parts.extend((hvparams["secure_boot"] == true).then(|| t("Secure Boot").to_owned()));
    parts.extend((hvparams["tpm"] == true).then(|| t("TPM 2.0").to_owned()));
    parts.join(", ")
}

pub fn choice(value: &Value) -> Markup {
    plain(choice_label(&text(value)))
}

pub fn disks(session: &Session, details: &Value, reports: &[DiskReport], is_stopped: bool) -> Markup {
    let uuids = texts(&details["disk.uuids"]);
    let rows = uuids.iter().enumerate().map(|(index, uuid)| {
        let (number, report) = (index.to_string(), reports.iter().find(|report| report.index == index));
        let buttons = html! {
            (action(session, details, "instance-grow", &[("disk", &number), ("uuid", uuid)]))
            (action(session, details, "instance-edit-disk", &[("uuid", uuid)]))
            (action(session, details, "instance-move-disk", &[("disk", &number), ("uuid", uuid)]))
            @if uuids.len() > 1 { (action(session, details, "instance-remove-disk", &[("uuid", uuid)])) }
        };
        [
            html! { (number) " " (cell(&details["disk.names"][index])) (mark(details, &[&format!("disk/{uuid}")])) },
            html! {
                (size(&details["disk.sizes"][index]))
                @let allocated = size(&details["disk.allocated"][index]);
                @if !allocated.is_empty() { div.muted { (tf("{} allocated", &[&allocated])) } }
                @if details["disk.modes"][index] == "ro" { div.muted { (t("Read only")) } }
            },
            cell(&details["disk.pools"][index]),
            html! { @if let Some(report) = report { @for copy in &report.replicas { (replica(report, copy)) " " } } },
            menu(buttons),
        ]
    });
    let is_mirrored = text(&details["disk_template"]).parse().is_ok_and(DiskTemplate::is_mirrored);
    let mirror_forms =
        ["instance-verify-disks", "instance-replace-disks", "instance-add-replica", "instance-remove-replica"];
    let more = html! {
        @if is_mirrored { @for id in mirror_forms { (action(session, details, id, &[])) } }
        @if is_stopped { (action(session, details, "instance-recreate-disks", &[])) }
    };
    let buttons = html! { (action(session, details, "instance-add-disk", &[])) (menu(more)) };
    card(t("Disks"), buttons, table([t("Disk"), t("Size"), t("Pool"), t("Copies"), ""], rows, t("No disks")))
}

fn replica(disk: &DiskReport, replica: &NodeReplica) -> Markup {
    let peers = disk.replicas.iter().filter_map(|it| it.report.as_ref()).flat_map(|report| &report.peers);
    let resync = peers.filter(|peer| peer.node == replica.node).find_map(|peer| peer.resync);
    let (tone, state) = match (&replica.report, resync) {
        _ if replica.deferred => (Tone::Bad, t("Not created yet").to_owned()),
        (None, _) => (Tone::Bad, t("Unreachable").to_owned()),
        (Some(report), _) if report.failed.is_some() => (Tone::Bad, t("Failed").to_owned()),
        _ if disk.in_sync.contains(&replica.node) => (Tone::Good, t("In sync").to_owned()),
        (_, Some(resync)) => {
            (Tone::Busy, format!("{} {}\u{a0}%", t("Synchronising"), resync.done * 100 / resync.total.max(1)))
        }
        _ => (Tone::Bad, t("Out of date").to_owned()),
    };
    badge((tone, &format!("{}: {state}", replica.node)))
}

pub fn nics(session: &Session, details: &Value) -> Markup {
    let uuids = texts(&details["nic.uuids"]);
    let rows = uuids.iter().enumerate().map(|(index, uuid)| {
        let of = |list: &str| text(&details[list][index]);
        let forms = ["instance-edit-nic", "instance-remove-nic"];
        let buttons = html! { @for id in forms { (action(session, details, id, &[("uuid", uuid)])) } };
        [
            html! { (of("nic.macs")) (mark(details, &[&format!("nic/{uuid}")])) },
            plain(of("nic.ips")),
            html! {
                (of("nic.networks.names")) " " span.muted { (of("nic.links")) }
                @if !of("nic.vlans").is_empty() { div { (t("VLAN")) " " (of("nic.vlans")) } }
            },
            menu(buttons),
        ]
    });
    let table = table([t("MAC address"), t("IP address"), t("Network"), ""], rows, t("No NICs"));
    card(t("Network"), action(session, details, "instance-add-nic", &[]), table)
}

pub fn usb_devices(session: &Session, details: &Value) -> Markup {
    let devices = UsbId::parse_list(&text(&details["hvparams"]["usb_devices"])).unwrap_or_default();
    if devices.is_empty() {
        return Markup::default();
    }
    let rows = devices.iter().map(UsbId::to_string);
    let rows = rows.map(|id| [plain(&id), action(session, details, "instance-remove-usb", &[("device", &id)])]);
    card(t("USB devices"), mark(details, &["hv/usb_devices"]), table([t("Device"), ""], rows, ""))
}

pub fn cloud_init(session: &Session, details: &Value) -> Markup {
    let settings = &details["cloud_init"];
    if settings.is_null() {
        return Markup::default();
    }
    let keys = items(&settings["ssh_keys"]).iter().filter_map(|line| parse_ssh_key(line.as_str()?));
    let users = if items(&settings["users"]).is_empty() {
        t("The image's default user").to_owned()
    } else {
        text(&settings["users"])
    };
    let body = facts([
        (t("State"), mark(details, &["cloud_init"])),
        (t("Users"), plain(users)),
        (t("SSH public keys"), html! { @for key in keys { div { (key.comment) " " span.muted { (key.kind) } } } }),
        (t("User data"), html! { @if settings["has_user_data"] == true { (t("Stored, and not shown")) } }),
        (t("Name servers"), cell(&settings["nameservers"])),
        (t("Search domains"), cell(&settings["search_domains"])),
        (t("Gateway"), cell(&settings["gateway"])),
    ]);
    let forms = ["instance-cloud-init", "instance-no-cloud-init"];
    card("cloud-init", html! { @for id in forms { (action(session, details, id, &[])) } }, body)
}
