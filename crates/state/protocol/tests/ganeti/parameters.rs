//! Generates `docs/reference/hvparams.md` from the parameter tables of `model`.

use model::params::{self, ParamDef, ParamKind};

const INTRODUCTION: &str = "# Parameters

A parameter that is not set for an instance or a node takes the cluster's value, and otherwise the default below. Unknown \
parameters are refused. See also [Guest hardware](../operating/guests.md) and [Xen](../operating/xen.md). This page is \
[generated](../internals/testing.md#the-manual).
";

fn code(value: &str) -> String {
    if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") }
}

fn values(kind: ParamKind) -> String {
    match kind {
        ParamKind::Bool => "boolean".to_owned(),
        ParamKind::Int => "integer".to_owned(),
        ParamKind::UpTo(max) => format!("0 to {max}"),
        ParamKind::Mib => "size".to_owned(),
        ParamKind::Text => "text".to_owned(),
        ParamKind::Address => "IP address".to_owned(),
        ParamKind::Vlan => "VLAN IDs".to_owned(),
        ParamKind::Cpus => "CPU list".to_owned(),
        ParamKind::Uuid | ParamKind::UuidOrAuto => "UUID".to_owned(),
        ParamKind::UsbIds => "USB IDs".to_owned(),
        ParamKind::Drives => "drives".to_owned(),
        ParamKind::Check => "check".to_owned(),
        ParamKind::Choice(choices) => choices.iter().copied().map(code).collect::<Vec<_>>().join(", "),
    }
}

fn section(title: &str, option: &str, definitions: &[ParamDef]) -> String {
    let mut text = format!("\n## {title}\n\nSet with `{option}`.\n\n");
    text += "| parameter | values | default | meaning |\n|---|---|---|---|\n";
    for ParamDef { name, kind, default, help, since, later_default, .. } in definitions {
        let level = if *since > model::Level::MIN { format!(" (feature level {since})") } else { String::new() };
        let later = later_default.map(|(word, level)| format!("{}; below feature level {level}, ", code(word)));
        let default = later.unwrap_or_default() + &code(default);
        text += &format!("| `{name}` | {} | {default} | {help}{level} |\n", values(*kind));
    }
    text
}

#[test]
fn the_parameters_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for (name, definitions) in params::HYPERVISORS.iter().filter(|(_, definitions)| !definitions.is_empty()) {
        page += &section(&format!("Hypervisor {name}"), &format!("-H {name}:NAME=VALUE"), definitions);
    }
    page += &section("Backend", "-B NAME=VALUE", params::BACKEND);
    page += "\n`memory` sets both `minmem` and `maxmem`.\n";
    page += &section("NIC", "--net INDEX:NAME=VALUE", params::NIC);
    page += &section("Mirrored disks", "-D drbd:NAME=VALUE", params::DRBD);
    page += &section("Logical volumes", "-D plain:NAME=VALUE", params::PLAIN);
    page += &section("Node", "--node-parameters NAME=VALUE", params::NODE);

    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/hvparams.md");
    match std::env::var_os("CARDUME_WRITE_DOCS") {
        Some(_) => std::fs::write(file, page).unwrap(),
        None => assert!(
            std::fs::read_to_string(file).unwrap() == page,
            "docs/reference/hvparams.md is out of date. Run this test with CARDUME_WRITE_DOCS=1"
        ),
    }
}
