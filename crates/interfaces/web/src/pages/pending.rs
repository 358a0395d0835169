//! What a running guest has, where that is not what its configuration says.

use maud::{Markup, html};
use protocol::health::{Code, HealthReport};
use protocol::pending::PendingChange;
use serde::Deserialize as _;
use serde_json::Value;

use crate::actions::machine::choice_label;
use crate::client::{items, text};
use crate::forms::button;
use crate::i18n::{t, tf};
use crate::session::Session;
use crate::widgets::{Tone, badge, card, plain, size, table};

/// Returns a badge if one of these settings is pending.
pub fn mark(details: &Value, settings: &[&str]) -> Markup {
    let is_pending = items(&details["pending_changes"])
        .iter()
        .any(|change| settings.iter().any(|setting| change["setting"] == *setting));
    html! { @if is_pending { " " (badge((Tone::Warning, t("Pending")))) } }
}

pub fn changes(session: &Session, details: &Value, is_running: bool) -> Markup {
    let Ok(changes) = Vec::<PendingChange>::deserialize(&details["pending_changes"]) else {
        return html! { @if is_running { p.muted { (t("It is not known whether the guest runs with the settings below.")) } } };
    };
    if changes.is_empty() {
        return Markup::default();
    }
    let rows = changes.iter().map(|PendingChange { setting, running, configured }| {
        [label(details, setting), value(setting, running), value(setting, configured)].map(plain)
    });
    let may_be_missing = |change: &PendingChange| {
        ["hv/usb_devices", "hv/cdrom_image_path", "hv/cdrom2_image_path"].contains(&change.setting.as_str())
            && !change.configured.is_empty()
    };
    let body = html! {
        p.notice.warning { (t("The guest gets these when the cluster next starts it. A reboot from within the guest is not enough.")) }
        (table([t("Setting"), t("Runs with"), t("Configured")], rows, ""))
        @if changes.iter().any(may_be_missing) {
            p.hint { (t("A reboot helps only if the server has the USB device or the CD. The history says if one was missing.")) }
        }
    };
    card(t("Pending changes"), button(session, "instance-apply", &[("name", &text(&details["name"]))]), body)
}

pub fn attached_backup(session: &Session, details: &Value) -> Markup {
    let Some(id) = details["attached_backup"].as_str() else { return Markup::default() };
    let notice = tf(
        "The disks of backup {} are plugged in. Until they are detached the guest cannot migrate, so maintenance shuts it down.",
        &[&format!("{id:.8}")],
    );
    let detach = button(session, "backup-detach", &[("name", &text(&details["name"]))]);
    card(t("Attached backup"), detach, html! { p.notice.warning { (notice) } })
}

/// The card of an instance that was started before its restore was complete. Its problems have the progress.
pub fn restore(session: &Session, health: &HealthReport, name: &str) -> Markup {
    let has = |code: Code| health.problems.iter().any(|it| it.code == code.as_str() && it.name == name);
    if !has(Code::RestoreUnfinished) {
        return Markup::default();
    }
    let action = |id: &str| button(session, id, &[("name", name)]);
    let actions = html! {
        @if has(Code::RestoreStalled) { (action("import-continue")) (action("backup-finish-restore")) }
        (action("backup-cancel-restore"))
    };
    let notice = t("The guest reads from its backup until all data is copied. Keep the backup target connected.");
    card(t("Restore in progress"), actions, html! { p.notice.warning { (notice) } })
}

fn label(details: &Value, setting: &str) -> String {
    let numbered =
        |kind: &str, uuids: &str, uuid: &str| match items(&details[uuids]).iter().position(|known| known == uuid) {
            Some(index) => format!("{kind} {index}"),
            None => kind.to_owned(),
        };
    match setting.split_once('/') {
        Some(("disk", uuid)) => numbered(t("Disk"), "disk.uuids", uuid),
        Some(("nic", uuid)) => numbered(t("NIC"), "nic.uuids", uuid),
        Some((_, "vcpus")) => t("vCPUs").into(),
        Some((_, "maxmem")) => t("Memory").into(),
        Some((_, "boot_order")) => t("Boots from").into(),
        Some((_, "cdrom_image_path")) => t("CD").into(),
        Some((_, "cdrom2_image_path")) => t("Second CD").into(),
        Some((_, "usb_devices")) => t("USB devices").into(),
        Some((_, "disk_type")) => t("Disk controller").into(),
        Some((_, "nic_type")) => t("NIC model").into(),
        Some((_, parameter)) => parameter.into(),
        None => setting.replace('_', "-"),
    }
}

fn value(setting: &str, value: &str) -> String {
    match (setting, value) {
        (_, "") => "–".into(),
        ("be/maxmem", mib) => size(&mib.parse::<u64>().ok().into()),
        ("cloud_init", "changed") => t("Changed settings").into(),
        ("cloud_init", _) => t("Enabled").into(),
        ("hv/boot_order" | "hv/disk_type" | "hv/nic_type", choice) => choice_label(choice).into(),
        (_, other) => other.trim_start_matches(model::image::PREFIX).into(),
    }
}
