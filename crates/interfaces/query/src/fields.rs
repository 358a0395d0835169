//! Query fields, with Ganeti's names and titles. Each is defined once, with its getter, in [`list`](crate::list).

use std::collections::BTreeSet;
use std::convert::Infallible;

use model::params::{HYPERVISORS, ParamKind};
use protocol::wire::FieldKind::{self, Bool, Number, Text, Unit};
use protocol::wire::{Cell, CellState, Field, Resource};

use crate::list::{cluster, group, image, instance, job, lock, network, node, os};

/// A field's description for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Column {
    name: &'static str,
    title: &'static str,
    /// Sizes are in MiB, times in seconds since 1970 with a fraction; [`FieldKind::Other`] is a list or a dictionary.
    kind: FieldKind,
    doc: &'static str,
}

impl Column {
    /// Returns the definition in its wire form.
    fn field(&self) -> Field {
        Field { name: self.name.into(), title: self.title.into(), kind: self.kind, doc: self.doc.into() }
    }
}

/// Where the value of a field comes from. `G` and `L` are the getter types of its table.
pub(crate) enum Source<G, L> {
    /// From data that the master has without asking for this field.
    State(G),
    /// From the facts that a node reports. Only such a getter is given them, and only such a field causes nodes to be asked.
    Live(L),
    /// See [`NO_VALUE`].
    NoValue,
}

/// Definition of a column.
pub(crate) struct FieldDef<G, L = Infallible> {
    column: Column,
    source: Source<G, L>,
}

type Str = &'static str;

/// Defines a field by its name, title, kind, description and getter.
pub(crate) const fn def<G, L>(name: Str, title: Str, kind: FieldKind, doc: Str, get: G) -> FieldDef<G, L> {
    FieldDef { column: Column { name, title, kind, doc }, source: Source::State(get) }
}

/// As [`def`], for a value that only a node knows.
pub(crate) const fn live<G, L>(name: Str, title: Str, kind: FieldKind, doc: Str, get: L) -> FieldDef<G, L> {
    FieldDef { column: Column { name, title, kind, doc }, source: Source::Live(get) }
}

/// As [`def`], for a field that is always empty.
pub(crate) const fn no_value<G, L>(name: Str, title: Str, kind: FieldKind) -> FieldDef<G, L> {
    FieldDef { column: Column { name, title, kind, doc: NO_VALUE }, source: Source::NoValue }
}

/// Looks a field up in a table's definitions, which are ordered by name.
pub(crate) fn source<'a, G, L>(fields: &'a [FieldDef<G, L>], name: &str) -> Option<&'a Source<G, L>> {
    fields.binary_search_by(|field| field.column.name.cmp(name)).ok().map(|index| &fields[index].source)
}

/// Whether one of the named fields is live.
pub(crate) fn any_live<G, L>(fields: &[FieldDef<G, L>], names: &[String]) -> bool {
    names.iter().any(|name| matches!(source(fields, name), Some(Source::Live(_))))
}

/// A cell of a table without live fields; `call` passes the row to the getter.
pub(crate) fn cell<G>(fields: &[FieldDef<G>], name: &str, call: impl FnOnce(&G) -> Cell) -> Cell {
    match source(fields, name) {
        Some(Source::State(get)) => call(get),
        Some(Source::Live(never)) => match *never {},
        Some(Source::NoValue) => Cell::empty(CellState::Unavailable),
        None => Cell::empty(CellState::Unknown),
    }
}

/// Description of a Ganeti field that is accepted for script compatibility but is always empty.
const NO_VALUE: &str = "Has no value in Cardume";

/// Indexed fields, such as `disk.size/0` of `disk.sizes`: name, title, kind, list field, maximum number of elements.
const ELEMENTS: &[(&str, &str, FieldKind, &str, usize)] = &[
    ("disk.name", "DiskName", Text, "disk.names", 16),
    ("disk.pool", "DiskPool", Text, "disk.pools", 16),
    ("disk.size", "Disk", Unit, "disk.sizes", 16),
    ("disk.spindles", "DiskSpindles", Number, "disk.spindles", 16),
    ("disk.uuid", "DiskUUID", Text, "disk.uuids", 16),
    ("nic.bridge", "NicBridge", Text, "nic.bridges", 8),
    ("nic.ip", "NicIP", Text, "nic.ips", 8),
    ("nic.link", "NicLink", Text, "nic.links", 8),
    ("nic.mac", "NicMAC", Text, "nic.macs", 8),
    ("nic.mode", "NicMode", Text, "nic.modes", 8),
    ("nic.name", "NicName", Text, "nic.names", 8),
    ("nic.network", "NicNetwork", Text, "nic.networks", 8),
    ("nic.network.name", "NicNetworkName", Text, "nic.networks.names", 8),
    ("nic.uuid", "NicUUID", Text, "nic.uuids", 8),
    ("nic.vlan", "NicVLAN", Text, "nic.vlans", 8),
];

/// Ganeti's hypervisor parameters that do not exist here. Their fields have [no value](NO_VALUE).
const ABSENT_HVPARAMS: &[(&str, FieldKind)] = &[
    ("cdrom_disk_type", Text),
    ("device_model", Text),
    ("devices", Text),
    ("disk_discard", Text),
    ("drop_capabilities", Text),
    ("extra_cgroups", Text),
    ("extra_config", Text),
    ("floppy_image_path", Text),
    ("init_script", Text),
    ("kvm_flag", Text),
    ("kvm_path", Text),
    ("kvm_pci_reservations", Number),
    ("mem_path", Text),
    ("num_ttys", Number),
    ("pci_pass", Text),
    ("serial_speed", Number),
    ("soundhw", Text),
    ("spice_bind", Text),
    ("spice_image_compression", Text),
    ("spice_ip_version", Number),
    ("spice_jpeg_wan_compression", Text),
    ("spice_password_file", Text),
    ("spice_playback_compression", Bool),
    ("spice_streaming_video", Text),
    ("spice_tls_ciphers", Text),
    ("spice_use_tls", Bool),
    ("spice_use_vdagent", Bool),
    ("spice_zlib_glz_wan_compression", Text),
    ("startup_timeout", Number),
    ("use_chroot", Bool),
    ("vif_type", Text),
    ("vnet_hdr", Bool),
];

/// Returns all fields of a resource, sorted by name.
pub fn all(what: Resource) -> Vec<Field> {
    let mut names: BTreeSet<String> = plain(what).iter().map(|field| field.name.to_owned()).collect();
    names.extend(ELEMENTS.iter().flat_map(|(name, .., count)| (0..*count).map(move |index| format!("{name}/{index}"))));
    names.extend(HYPERVISORS.iter().flat_map(|(_, all)| *all).map(|parameter| format!("hv/{}", parameter.name)));
    names.extend(ABSENT_HVPARAMS.iter().map(|(name, _)| format!("hv/{name}")));
    names.iter().filter_map(|name| definition(what, name)).collect()
}

/// Returns the names of the fields that have a value and are no part of another, with or without an instance's live ones.
pub fn whole(what: Resource, with_live: bool) -> Vec<String> {
    let is_live = |name: &str| match what {
        Resource::Instance => matches!(source(instance::FIELDS, name), Some(Source::Live(_))),
        _ => false,
    };
    let columns = plain(what).into_iter().filter(|column| column.doc != NO_VALUE && !column.name.contains('/'));
    columns.map(|column| column.name).filter(|name| with_live || !is_live(name)).map(str::to_owned).collect()
}

/// Splits an instance field that selects part of another into the parent field and the key or index.
pub(crate) fn part_of(name: &str) -> Option<(&'static str, &str)> {
    match name.split_once('/')? {
        ("hv", key) => Some(("hvparams", key)),
        (name, index) => ELEMENTS.iter().find(|(it, ..)| *it == name).map(|(_, _, _, whole, _)| (*whole, index)),
    }
}

fn part(name: &str) -> Option<Field> {
    let (whole, key) = part_of(name)?;
    let (title, kind, doc) = match ELEMENTS.iter().find(|(_, _, _, it, _)| *it == whole) {
        Some((_, title, kind, _, count)) => {
            let index = key.parse::<usize>().ok().filter(|index| index < count)?;
            (format!("{title}/{index}"), *kind, format!("Element {index} of {whole}"))
        }
        None => {
            let Some(parameter) = HYPERVISORS.iter().flat_map(|(_, all)| *all).find(|def| def.name == key) else {
                let (_, kind) = ABSENT_HVPARAMS.iter().find(|(absent, _)| *absent == key)?;
                return Some(Field { name: name.into(), title: name.into(), kind: *kind, doc: NO_VALUE.into() });
            };
            let kind = match parameter.kind {
                ParamKind::Bool => Bool,
                ParamKind::Int | ParamKind::UpTo(_) => Number,
                _ => Text,
            };
            (name.to_owned(), kind, format!("Hypervisor parameter: {}", parameter.help))
        }
    };
    Some(Field { name: name.into(), title, kind, doc })
}

fn plain(what: Resource) -> Vec<&'static Column> {
    fn columns<G, L>(fields: &[FieldDef<G, L>]) -> Vec<&Column> {
        fields.iter().map(|field| &field.column).collect()
    }
    match what {
        Resource::Instance => columns(instance::FIELDS),
        Resource::Node => columns(node::FIELDS),
        Resource::Job => columns(job::FIELDS),
        Resource::Os => columns(os::FIELDS),
        Resource::Group => columns(group::FIELDS),
        Resource::Network => columns(network::FIELDS),
        Resource::Service => columns(crate::list::service::FIELDS),
        Resource::Firewall => columns(crate::list::firewall::FIELDS),
        Resource::Pool => columns(crate::list::pool::FIELDS),
        Resource::Lock => columns(lock::FIELDS),
        Resource::Filter => columns(lock::FILTER_FIELDS),
        Resource::Export => columns(lock::EXPORT_FIELDS),
        Resource::Image => columns(image::FIELDS),
        Resource::Snapshot => columns(crate::list::snapshot::FIELDS),
        Resource::Cluster => columns(cluster::FIELDS),
    }
}

/// Returns the fields that are listed by default.
pub fn defaults(what: Resource) -> &'static [&'static str] {
    match what {
        Resource::Instance => &["name", "hypervisor", "os", "pnode", "status", "oper_ram"],
        Resource::Node => &["name", "dtotal", "dfree", "mtotal", "mnode", "mfree", "pinst_cnt", "sinst_cnt"],
        Resource::Job => &["id", "status", "summary"],
        Resource::Os => &["name"],
        Resource::Group => &["name", "node_cnt", "pinst_cnt", "alloc_policy", "ndparams"],
        Resource::Network => &["name", "network", "gateway", "mac_prefix", "group_list", "tags"],
        Resource::Service => &["name", "address", "protocol", "node", "up", "down"],
        Resource::Firewall => &["name", "rule_cnt", "incoming", "outgoing", "anti_spoofing", "tags", "applies_to"],
        Resource::Pool => &["name", "node", "type", "location", "status", "size", "free", "inst_cnt"],
        Resource::Lock => &["name", "mode", "owner", "pending"],
        Resource::Filter => &["uuid", "watermark", "priority", "predicates", "action", "reason_trail"],
        Resource::Export => &["node", "export"],
        Resource::Image => &["name", "format", "size", "file_size", "nodes", "missing"],
        Resource::Snapshot => &["instance", "name", "ctime", "status", "frozen", "used", "nodes"],
        Resource::Cluster => &["name", "master_node", "drain_flag"],
    }
}

/// Looks up a field by name.
pub fn definition(what: Resource, name: &str) -> Option<Field> {
    let fields = plain(what);
    match fields.binary_search_by(|field| field.name.cmp(name)) {
        Ok(index) => Some(fields[index].field()),
        Err(_) => part(name).filter(|_| what == Resource::Instance),
    }
}

/// Looks up a field for a table header. An unknown name yields a field of kind [`FieldKind::Unknown`].
pub fn column(what: Resource, name: &str) -> Field {
    definition(what, name).unwrap_or_else(|| {
        let doc = format!("Unknown field '{name}'");
        Field { name: name.into(), title: name.into(), kind: FieldKind::Unknown, doc }
    })
}

/// Returns the end of a sentence about an unknown field: the [nearest one](base::spelling::suggestion), if any.
pub fn suggestion(what: Resource, name: &str) -> String {
    base::spelling::suggestion(name, all(what).iter().map(|field| field.name.as_str()))
}

/// Returns Ganeti's name for a field kind.
pub fn kind_word(kind: FieldKind) -> &'static str {
    match kind {
        FieldKind::Text => "Text",
        FieldKind::Bool => "Boolean",
        FieldKind::Number => "Number",
        FieldKind::Unit => "Storage size",
        FieldKind::Timestamp => "Timestamp",
        FieldKind::Other => "Custom",
        FieldKind::Unknown => "Unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_column_is_found_by_its_name_and_the_defaults_exist() {
        for what in Resource::ALL {
            let mut last = "";
            for field in plain(what) {
                assert!(last < field.name, "{} is out of order", field.name);
                last = field.name;
                assert_eq!(definition(what, field.name), Some(field.field()));
                assert!(!field.doc.is_empty() && !field.title.contains(' '), "{}", field.name);
            }
            for name in defaults(what) {
                assert!(definition(what, name).is_some(), "{name}");
            }
        }
    }

    #[test]
    fn an_unknown_column_keeps_its_name() {
        let field = column(Resource::Node, "nosuchfield");
        assert_eq!((field.title.as_str(), field.kind), ("nosuchfield", FieldKind::Unknown));
    }
}
