//! The plan of an import, for people and as JSON.

use model::{DiskAccess, Params};
use protocol::format::{Units, size, wrap};
use protocol::op::{DiskRequest, ImageSource, NicRequest};
use serde_json::{Value, json};

use super::Plan;

/// The width of wrapped text, without its indentation.
const WIDTH: usize = 96;

pub(super) fn text(plan: &Plan) -> String {
    let op = &plan.op;
    let mut rows =
        vec![("Backend".to_owned(), parameters(&op.beparams)), ("Hardware".into(), parameters(&op.hvparams))];
    let label = |index: usize| plan.disk_labels.get(index).map(String::as_str);
    rows.extend(op.disks.iter().enumerate().map(|(index, it)| (format!("Disk {index}"), disk(it, label(index)))));
    rows.extend(op.nics.iter().enumerate().map(|(index, it)| (format!("NIC {index}"), nic(it))));
    let mut lines = vec![format!("Instance {}", op.instance_name)];
    lines.extend(rows.iter().map(|(name, text)| format!("  {name:9}{}", text.replace('\n', "\n           "))));
    if !plan.omissions.is_empty() {
        lines.push("Not carried over".into());
    }
    for omission in &plan.omissions {
        let text = wrap(&format!("{}: {}", omission.what, omission.consequence), WIDTH);
        lines.push(format!("  - {}", text.replace('\n', "\n    ")));
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("WARNING: {warning}.")));
    lines.join("\n")
}

fn parameters(params: &Params) -> String {
    let set = params.iter().map(|(name, value)| format!("{name}={value}")).filter(|text| !text.ends_with('='));
    wrap(&set.collect::<Vec<_>>().join(" "), WIDTH)
}

fn disk(disk: &DiskRequest, label: Option<&str>) -> String {
    let mut parts = vec![label.unwrap_or("added").to_owned()];
    match &disk.image {
        Some(ImageSource::File { path, member, checksum, parents, .. }) => {
            parts.push(member.as_ref().map_or_else(|| format!("from {path}"), |it| format!("from {it} in {path}")));
            parts.extend(
                parents.iter().map(|parent| format!("on top of {}", parent.member.as_ref().unwrap_or(&parent.path))),
            );
            let algorithm = checksum.as_ref().and_then(|checksum| checksum.split(':').next());
            parts.push(algorithm.map_or_else(|| "no checksum".into(), |it| format!("with {it} checksum")));
        }
        _ => parts.push("empty".into()),
    }
    parts.extend((disk.size > 0).then(|| size(disk.size as f64, Units::Human)));
    parts.extend((disk.mode == DiskAccess::Ro).then(|| "read-only".to_owned()));
    parts.join(", ")
}

fn nic(nic: &NicRequest) -> String {
    let others =
        [("ip", &nic.ip), ("mode", &nic.mode), ("link", &nic.link), ("vlan", &nic.vlan), ("network", &nic.network)];
    let others = others.iter().filter_map(|(name, value)| Some(format!(" {name}={}", value.as_ref()?)));
    format!("mac={}{}", nic.mac.as_deref().unwrap_or("auto"), others.collect::<String>())
}

/// The keys, except `not_carried_over`, `warnings` and a disk's `label`, are those of `OP_INSTANCE_CREATE`.
pub(super) fn json(plan: &Plan) -> Value {
    let op = &plan.op;
    let disk = |(index, disk): (usize, &DiskRequest)| {
        let mut value = json!(disk);
        value["label"] = json!(plan.disk_labels.get(index));
        value
    };
    json!({
        "instance_name": op.instance_name,
        "beparams": op.beparams,
        "hvparams": op.hvparams,
        "disks": op.disks.iter().enumerate().map(disk).collect::<Vec<_>>(),
        "nics": op.nics,
        "not_carried_over": plan.omissions,
        "warnings": plan.warnings,
    })
}
