//! Where an import begins, and the plan that the page of its job shows.

use axum::extract::Request;
use axum::response::Response;
use maud::{Markup, html};
use model::user::UserRole;
use protocol::import_hosts::{HostMachine, ImportHost, MachineState};
use protocol::op::{DiskRequest, ImageSource, ImportPlan};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::hardware;
use crate::client::{Error, text};
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, bytes, card, cell, command, facts, heading, plain, size, table};

pub fn link(session: &Session) -> Markup {
    html! { @if session.login.role >= UserRole::Admin { a.button href="/ui/imports" { (t("Import a machine")) } } }
}

pub async fn show(session: Session) -> Result<Page, Error> {
    session.require(UserRole::Admin)?;
    let exports = session.api.list("export", "export,node").await?;
    let rows = exports.iter().map(|export| {
        let (name, node) = (text(&export["export"]), text(&export["node"]));
        let action = |id| button(&session, id, &[("name", &name), ("node", &node)]);
        [plain(&name), plain(&node), html! { (action("export-import")) (action("export-remove")) }]
    });
    let on_node = html! {
        p { (t("A .vmx file of VMware, an OVA or OVF, libvirt's XML, a configuration or backup of Proxmox VE, an export of Ganeti, or a disk of Hyper-V.")) }
        .buttons { (button(&session, "import-plan", &[])) }
    };
    let on_host = html! {
        p { (t("A host of Proxmox VE, libvirt or ESXi. Its machines are copied over SSH, without an export.")) }
        .buttons {
            (button(&session, "import-connect", &[]))
            a.button href="/ui/imports/hosts" { (t("Connected hosts")) }
        }
    };
    let body = html! {
        (heading(t("Import a machine"), html! {}, html! {}))
        p.muted { (t("Shut the machine down first. You will see a plan before anything is created.")) }
        (card(t("From the old host"), html! {}, on_host))
        (card(t("From this computer"), html! {}, upload_form(&session)))
        (card(t("From files on a server"), html! {}, on_node))
        @if !exports.is_empty() { (card(t("From an export"), html! {}, table([t("Name"), t("Node"), ""], rows, ""))) }
    };
    Ok(Page::new(t("Import a machine"), body))
}

/// Shows the machines of the hosts to which the user is connected.
pub async fn hosts(session: Session) -> Result<Page, Error> {
    session.require(UserRole::Admin)?;
    let hosts: Vec<ImportHost> = session.api.get("/2/import-hosts").await?;
    let body = html! {
        (heading(t("Connected hosts"), html! {}, button(&session, "import-connect", &[])))
        p.muted { (t("Shut a machine down on its host, and reload this page. A connection closes after an hour without use.")) }
        @for host in &hosts { (host_card(&session, host)) }
    };
    Ok(Page::new(t("Connected hosts"), body))
}

fn host_card(session: &Session, host: &ImportHost) -> Markup {
    let ImageSource::File { node, path, .. } = &host.source else { return Markup::default() };
    let row = |HostMachine { id, name, state }: &HostMachine| {
        let (shown, action) = match state {
            MachineState::Stopped => {
                (t("Stopped"), button(session, "import-pull", &[("node", node), ("path", path), ("system", id)]))
            }
            MachineState::Running => (t("Running"), html! {}),
            MachineState::Suspended => (t("Suspended"), html! {}),
            MachineState::Unknown => (t("Unknown"), html! {}),
        };
        let tone = if *state == MachineState::Stopped { Tone::Off } else { Tone::Warning };
        [plain(name), plain(id), badge((tone, shown)), action]
    };
    let body = match &host.error {
        Some(error) => html! { p.notice.bad lang="en" { (error) } },
        None => {
            table([t("Name"), "ID", t("State"), ""], host.machines.iter().map(row), t("It has no virtual machines."))
        }
    };
    let disconnect = button(session, "import-disconnect", &[("connection", &host.connection)]);
    card(&format!("{} ({})", host.url, host.product), disconnect, body)
}

fn upload_form(session: &Session) -> Markup {
    html! { form #upload action="/ui/imports" data-failed=(t("The upload was interrupted. Nothing was changed."))
        data-split=(t("A disk that is split or has snapshots can't be uploaded. Connect to its host, or copy its files to a server.")) {
        (session.csrf_field())
        .fields { .field {
            label for="file" { (t("File")) }
            input #file type="file" name="file" multiple required aria-describedby="formats";
            p.hint #formats { (t("An OVA, a backup of Proxmox VE, a VHDX, or an OVF or a .vmx file together with its disks.")) }
        } }
        p.notice.bad role="alert" hidden {}
        progress max="1" value="0" aria-label=(t("Upload")) hidden {}
        .buttons { button.primary { (t("Upload")) } button type="reset" { (t("Cancel")) } }
        p.caption { (t("The same on the command line")) }
        (command("cardume instance import --dry-run FILE"))
    } }
}

pub async fn upload(session: Session, request: Request) -> Result<Response, Error> {
    session.api.forward("/2/import-plans", request).await
}

/// Renders the plan that a job has made, if any.
pub fn plan(session: &Session, job: &Value) -> Markup {
    let Ok(plan) = ImportPlan::deserialize(&job["opresult"][0]) else { return Markup::default() };
    let (hvparams, beparams) = (json!(plan.request.hvparams), json!(plan.request.beparams));
    let list = |lines: &[String]| html! { ul.preview lang="en" { @for line in lines { li { (line) } } } };
    let warnings = [
        (t("The guest may not boot"), &plan.may_not_boot),
        (t("Warnings"), &plan.warnings),
        (t("Needs action"), &plan.needs_action),
    ];
    let others = [(t("Chosen for this guest"), &plan.decisions), (t("Not carried over"), &plan.not_carried_over)];
    let macs = plan.request.nics.iter().map(|nic| nic.mac.as_deref().unwrap_or(t("Automatic")));
    let machine = facts([
        (t("Name"), plain(&plan.request.instance_name)),
        (t("System"), html! { span lang="en" { (plan.guest) } }),
        (t("vCPUs"), cell(&beparams["vcpus"])),
        (t("Memory"), plain(size(&beparams["maxmem"]))),
        (t("Firmware"), plain(hardware::firmware(&hvparams))),
        (t("Disk controller"), hardware::choice(&hvparams["disk_type"])),
        (
            t("Disks"),
            html! { @for (at, (request, origin)) in plan.request.disks.iter().zip(&plan.origins).enumerate() {
                (disk(request, origin.0, plan.image_sizes.get(at).copied().flatten()))
            } },
        ),
        (t("NIC model"), hardware::choice(&hvparams["nic_type"])),
        (t("MAC address"), html! { @for mac in macs { div { (mac) } } }),
    ]);
    let body = html! { .plan {
        p.muted { (t("Making this plan created nothing. An import is a job of its own.")) }
        (machine)
        @for (title, lines) in warnings { @if !lines.is_empty() { .notice.warning { h3 { (title) } (list(lines)) } } }
        @for (title, lines) in others { @if !lines.is_empty() { div { h3 { (title) } (list(lines)) } } }
        .buttons {
            (button(session, "instance-import", &[("job", &text(&job["id"]))]))
            @if let ImageSource::File { node, path, .. } = &plan.source {
                (button(session, "import-replan", &[("node", node), ("path", path), ("job", &text(&job["id"]))]))
            }
        }
    } };
    card(t("Plan"), html! {}, body)
}

/// `index` is the disk's place in the descriptor, by which another plan omits it or boots from it.
fn disk(request: &DiskRequest, index: usize, image_size: Option<u64>) -> Markup {
    let file = match &request.image {
        // An upload's path is the cluster's own, and means nothing to the user.
        Some(ImageSource::File { path, member, .. }) => member.as_deref().or(path.rsplit('/').next()),
        _ => None,
    };
    html! { div {
        (index) ": " (file.unwrap_or(t("Empty disk")))
        @if request.size > 0 { " · " (size(&request.size.into())) }
        @else if let Some(amount) = image_size { " · " (bytes(amount as f64)) }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_of_a_plan_has_its_file_and_size() {
        let image = ImageSource::File {
            node: "a".into(),
            path: "/srv/web.vmdk".into(),
            member: None,
            format: None,
            checksum: None,
            parents: Vec::new(),
        };
        let request = serde_json::from_value(json!({ "image": image })).unwrap();
        assert_eq!(disk(&request, 1, Some(2 << 30)).0, "<div>1: web.vmdk · 2\u{a0}GiB</div>");
    }
}
