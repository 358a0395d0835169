//! The columns that can be asked for, with Ganeti's names and titles.

use std::collections::BTreeSet;

use model::params::{HYPERVISORS, ParamKind};

use crate::wire::{Field, FieldKind, Resource};

/// Definition of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldDef {
    /// Its name in requests.
    name: &'static str,
    /// Its heading.
    title: &'static str,
    /// Its kind: sizes are numbers of MiB, times are numbers of seconds since 1970 with a fraction, [`FieldKind::Other`]
    /// is a list or a dictionary.
    kind: FieldKind,
    /// What it holds.
    doc: &'static str,
}

impl FieldDef {
    /// As it is sent with a table.
    fn field(&self) -> Field {
        Field { name: self.name.into(), title: self.title.into(), kind: self.kind, doc: self.doc.into() }
    }
}

const fn def(name: &'static str, title: &'static str, kind: FieldKind, doc: &'static str) -> FieldDef {
    FieldDef { name, title, kind, doc }
}

use FieldKind::{Bool, Number, Other, Text, Timestamp, Unit};

/// What is said of a column of Ganeti that can be asked for, so that its scripts work, and is always empty.
pub const NO_VALUE: &str = "Has no value in Cardume";

/// Columns that are one element of another, such as `disk.size/0` of `disk.sizes`: name, title, kind, that other, how many.
const ELEMENTS: &[(&str, &str, FieldKind, &str, usize)] = &[
    ("disk.name", "DiskName", Text, "disk.names", 16),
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

const INSTANCE: &[FieldDef] = &[
    def("admin_state", "InstanceState", Text, "What the administrator wants: up, down or offline"),
    def("admin_state_source", "InstanceStateSource", Text, NO_VALUE),
    def("admin_up", "Autostart", Bool, "Whether the administrator wants it to run"),
    def("be/always_failover", "be/always_failover", Bool, "Whether it is stopped and started instead of migrated"),
    def("be/auto_balance", "Auto_balance", Bool, "Whether memory is kept free for it"),
    def("be/maxmem", "ConfigMaxMem", Unit, "Most memory, as configured"),
    def("be/memory", "ConfigMaxMem", Unit, "Most memory, as configured (older name of be/maxmem)"),
    def("be/minmem", "ConfigMinMem", Unit, "Least memory, as configured"),
    def("be/spindle_use", "be/spindle_use", Number, "How much of a node's disk activity it is expected to take"),
    def("be/vcpus", "ConfigVCPUs", Number, "Virtual CPUs, as configured"),
    def("beparams", "BackendParameters", Other, "Back-end parameters that hold, defaults included"),
    def("bridge", "NicBridge/0", Text, "Bridge of the first network interface"),
    def("console", "Console", Other, "How to get to its console, while it runs"),
    def("ctime", "CTime", Timestamp, "When it was made"),
    def("custom_beparams", "CustomBackendParameters", Other, "Back-end parameters that differ from the cluster's"),
    def("custom_hvparams", "CustomHypervisorParameters", Other, "Hypervisor parameters that differ from the cluster's"),
    def(
        "custom_nicparams",
        "CustomNicParameters",
        Other,
        "Parameters of each network interface that differ from the cluster's",
    ),
    def("custom_osparams", "CustomOpSysParameters", Other, "Parameters of the operating system that are its own"),
    def("disk.count", "Disks", Number, "Number of disks"),
    def("disk.names", "Disk_names", Other, "Name of each disk"),
    def("disk.sizes", "Disk_sizes", Other, "Size of each disk, in MiB"),
    def("disk.spindles", "Disk_spindles", Other, NO_VALUE),
    def("disk.uuids", "Disk_UUIDs", Other, "Identity of each disk"),
    def("disk_template", "Disk_template", Text, "How its disks are stored"),
    def("disk_usage", "DiskUsage", Unit, "Space that its disks may take on each of its nodes"),
    def(
        "disks_active",
        "DisksActive",
        Bool,
        "Whether its disks are in use: by the guest, or shown on its primary node",
    ),
    def("forthcoming", "Forthcoming", Bool, "Whether it is only planned; there is no such thing here"),
    def("hvparams", "HypervisorParameters", Other, "Hypervisor parameters that hold, defaults included"),
    def("hypervisor", "Hypervisor", Text, "Hypervisor that runs it"),
    def("ip", "NicIP/0", Text, "Address of the first network interface"),
    def("mac", "NicMAC/0", Text, "Hardware address of the first network interface"),
    def("mtime", "MTime", Timestamp, "When its configuration was last changed"),
    def("name", "Instance", Text, "Its name"),
    def("network_port", "Network_port", Other, "Port of its graphical console, where it has one"),
    def("nic.bridges", "NIC_bridges", Other, "Bridge of each network interface"),
    def("nic.count", "NICs", Number, "Number of network interfaces"),
    def("nic.ips", "NIC_IPs", Other, "Address of each network interface"),
    def("nic.links", "NIC_links", Other, "Bridge of each network interface"),
    def("nic.macs", "NIC_MACs", Other, "Hardware address of each network interface"),
    def("nic.modes", "NIC_modes", Other, "Mode of each network interface"),
    def("nic.names", "NIC_Names", Other, "Name of each network interface"),
    def("nic.networks", "NIC_networks", Other, "Identity of the IP network of each network interface"),
    def("nic.networks.names", "NIC_networks_names", Other, "Name of the IP network of each network interface"),
    def("nic.uuids", "NIC_UUIDs", Other, "Identity of each network interface"),
    def("nic.vlans", "NIC_VLANs", Other, "VLAN of each network interface"),
    def("nic_link", "NicLink/0", Text, "Bridge of the first network interface"),
    def("nic_mode", "NicMode/0", Text, "Mode of the first network interface"),
    def("nic_network", "NicNetwork/0", Text, "IP network of the first network interface"),
    def("oper_ram", "Memory", Unit, "Memory that it has now, as its hypervisor says"),
    def("oper_state", "Running", Bool, "Whether it runs now, as its hypervisor says"),
    def("oper_vcpus", "VCPUs", Number, "Virtual CPUs that it has now, as its hypervisor says"),
    def("os", "OS", Text, "Operating system and its variant"),
    def("osparams", "OpSysParameters", Other, "Parameters of the operating system that hold"),
    def("pnode", "Primary_node", Text, "Node that has it, running or not"),
    def("pnode.group", "PrimaryNodeGroup", Text, "Group of its primary node"),
    def("pnode.group.uuid", "PrimaryNodeGroupUUID", Text, "Identity of the group of its primary node"),
    def("sda_size", "Disk/0", Unit, "Size of the first disk"),
    def("sdb_size", "Disk/1", Unit, "Size of the second disk"),
    def("serial_no", "SerialNo", Number, "Grows with each change of its configuration"),
    def("snodes", "Secondary_Nodes", Other, "Nodes that hold further replicas of its disks"),
    def("snodes.group", "SecondaryNodesGroups", Other, "Groups of the nodes that hold further replicas"),
    def("snodes.group.uuid", "SecondaryNodesGroupsUUID", Other, "Identities of these groups"),
    def(
        "status",
        "Status",
        Text,
        "What is wanted and what is so: running, ADMIN_down or ADMIN_offline where both agree; ERROR_down or ERROR_up where \
         they don't; ERROR_ioerror while it is paused for a disk error; \
         ERROR_wrongnode, ERROR_nodedown or ERROR_nodeoffline where its node is the matter",
    ),
    def("tags", "Tags", Other, "Its tags"),
    def("uuid", "UUID", Text, "Its identity, never given again"),
    def("vcpus", "ConfigVCPUs", Number, "Virtual CPUs, as configured (older name of be/vcpus)"),
];

const NODE: &[FieldDef] = &[
    def("bootid", "BootID", Text, "Identity of the present boot of its kernel"),
    def("cnodes", "CNodes", Number, "NUMA nodes"),
    def("cnos", "CNOs", Number, "Logical processors that the node itself may use"),
    def("csockets", "CSockets", Number, "Sockets of processors"),
    def("ctime", "CTime", Timestamp, "When it was added"),
    def("ctotal", "CTotal", Number, "Logical processors"),
    def("custom_ndparams", "CustomNodeParameters", Other, "Node parameters that are its own"),
    def("dfree", "DFree", Unit, "Space that is free for disks"),
    def("disk_state", "DiskState", Other, NO_VALUE),
    def("drained", "Drained", Bool, "Whether it takes no new instances"),
    def("dtotal", "DTotal", Unit, "Space for disks, free or not"),
    def("group", "Group", Text, "Its group"),
    def("group.uuid", "GroupUUID", Text, "Identity of its group"),
    def("hv_state", "HypervisorState", Other, NO_VALUE),
    def("maintenance", "Maintenance", Bool, "Whether it is in maintenance"),
    def("master", "IsMaster", Bool, "Whether it is the master"),
    def("master_candidate", "MasterC", Bool, "Whether it may become master now"),
    def("master_capable", "MasterCapable", Bool, "Whether it may be a master candidate"),
    def("mfree", "MFree", Unit, "Memory that is free for instances"),
    def("mnode", "MNode", Unit, "Memory that the node itself uses"),
    def("mtime", "MTime", Timestamp, "When its configuration was last changed"),
    def("mtotal", "MTotal", Unit, "Memory of the machine"),
    def("name", "Node", Text, "Its name"),
    def("ndp/cpu_speed", "ndp/cpu_speed", Number, NO_VALUE),
    def("ndp/exclusive_storage", "ExclusiveStorage", Bool, NO_VALUE),
    def("ndp/memory_percent", "MemoryPercent", Number, "Percent of a node's memory that may be promised to guests"),
    def("ndp/oob_program", "OutOfBandProgram", Other, "Program that switches a node from outside"),
    def("ndp/ovs", "OpenvSwitch", Bool, NO_VALUE),
    def("ndp/ovs_link", "OpenvSwitchLink", Other, NO_VALUE),
    def("ndp/ovs_name", "OpenvSwitchName", Other, NO_VALUE),
    def("ndp/spindle_count", "SpindleCount", Number, "Devices for disks in a node"),
    def("ndp/ssh_port", "ndp/ssh_port", Number, NO_VALUE),
    def("ndparams", "NodeParameters", Other, "Node parameters that hold"),
    def("offline", "Offline", Bool, "Whether it is marked as away"),
    def("pinst_cnt", "Pinst", Number, "Number of instances that have it as primary node"),
    def("pinst_list", "PriInstances", Other, "Instances that have it as primary node"),
    def("pip", "PrimaryIP", Text, "Its address"),
    def("powered", "Powered", Bool, "Whether it is thought to be switched on"),
    def("role", "Role", Text, "M: master, C: master candidate, R: regular, D: drained, O: offline"),
    def("serial_no", "SerialNo", Number, "Grows with each change of its configuration"),
    def("sinst_cnt", "Sinst", Number, "Number of instances that have a further replica here"),
    def("sinst_list", "SecInstances", Other, "Instances that have a further replica here"),
    def("sip", "SecondaryIP", Text, "Its address for replication"),
    def("spfree", "SpFree", Number, NO_VALUE),
    def("sptotal", "SpTotal", Number, NO_VALUE),
    def("tags", "Tags", Other, "Its tags"),
    def("uuid", "UUID", Text, "Its identity, never given again"),
    def("vm_capable", "VMCapable", Bool, "Whether it may run instances"),
];

const JOB: &[FieldDef] = &[
    def("archived", "Archived", Bool, "Whether it was taken out of the queue; such jobs are not listed"),
    def("end_ts", "End", Timestamp, "When it ended"),
    def("id", "ID", Number, "Its number"),
    def("opend", "OpCode_end", Other, "When each opcode ended"),
    def("opexec", "OpCode_exec", Other, "When each opcode had its locks"),
    def("oplog", "OpCode_log", Other, "What each opcode has told: number, time, kind, text"),
    def("oppriority", "OpCode_prio", Other, "Priority of each opcode"),
    def("opresult", "OpCode_result", Other, "Result of each opcode"),
    def("ops", "OpCodes", Other, "Its opcodes, with their parameters"),
    def("opstart", "OpCode_start", Other, "When each opcode was taken from the queue"),
    def("opstatus", "OpCode_status", Other, "State of each opcode"),
    def("priority", "Priority", Number, "-20 (first) to 19 (last)"),
    def("received_ts", "Received", Timestamp, "When it was submitted"),
    def("start_ts", "Start", Timestamp, "When it was taken from the queue"),
    def("status", "Status", Text, "queued, waiting, canceling, running, canceled, success or error"),
    def("summary", "Summary", Other, "One line for each opcode"),
    def("user", "User", Text, "Who asked for it"),
];

const OS: &[FieldDef] = &[
    def("api_versions", "ApiVersions", Other, "Versions of the OS interface that it offers on every node"),
    def("blacklisted", "Blacklisted", Bool, "Whether new instances may not have it"),
    def("hidden", "Hidden", Bool, "Whether it is left out of lists"),
    def("name", "Name", Text, "Its name"),
    def("node_status", "NodeStatus", Other, "Of each node whether it can be used there, and its folder or why not"),
    def("os_hvp", "OsHypervisorParams", Other, "Parameters of hypervisors that are set for its instances"),
    def("osparams", "OsParameters", Other, "Parameters for its scripts that are set for the cluster"),
    def("parameters", "Parameters", Other, "Parameters that its scripts take, with what they mean"),
    def("trusted", "Trusted", Bool, "Whether its scripts run on the node itself; all do"),
    def("valid", "Valid", Bool, "Whether every node that runs instances has it, complete"),
    def("variants", "Variants", Other, "Its variants"),
];

const GROUP: &[FieldDef] = &[
    def("alloc_policy", "AllocPolicy", Text, "Whether new instances go there: preferred, last_resort or unallocable"),
    def("ctime", "CTime", Timestamp, "When it was made"),
    def(
        "custom_diskparams",
        "CustomDiskParameters",
        Other,
        "Parameters of disk templates that differ from the cluster's",
    ),
    def("custom_ipolicy", "CustomInstancePolicy", Other, "Parts of the instance policy that differ from the cluster's"),
    def("custom_ndparams", "CustomNDParams", Other, "Node parameters that differ from the cluster's"),
    def("diskparams", "DiskParameters", Other, "Parameters of disk templates that hold"),
    def("ipolicy", "InstancePolicy", Other, "The instance policy that holds"),
    def("mtime", "MTime", Timestamp, "When it was last changed"),
    def("name", "Group", Text, "Its name"),
    def("ndp/cpu_speed", "ndp/cpu_speed", Number, NO_VALUE),
    def("ndp/exclusive_storage", "ExclusiveStorage", Bool, NO_VALUE),
    def("ndp/memory_percent", "MemoryPercent", Number, "Percent of a node's memory that may be promised to guests"),
    def("ndp/oob_program", "OutOfBandProgram", Other, "Program that switches a node from outside"),
    def("ndp/ovs", "OpenvSwitch", Bool, NO_VALUE),
    def("ndp/ovs_link", "OpenvSwitchLink", Other, NO_VALUE),
    def("ndp/ovs_name", "OpenvSwitchName", Other, NO_VALUE),
    def("ndp/spindle_count", "SpindleCount", Number, "Devices for disks in a node"),
    def("ndp/ssh_port", "ndp/ssh_port", Number, NO_VALUE),
    def("ndparams", "NDParams", Other, "Node parameters that hold"),
    def("node_cnt", "Nodes", Number, "Number of its nodes"),
    def("node_list", "NodeList", Other, "Its nodes"),
    def("pinst_cnt", "Instances", Number, "Number of instances that have one of its nodes as primary node"),
    def("pinst_list", "InstanceList", Other, "Instances that have one of its nodes as primary node"),
    def("serial_no", "SerialNo", Number, "Grows with each change of its configuration"),
    def("tags", "Tags", Other, "Its tags"),
    def("uuid", "UUID", Text, "Its identity, never given again"),
];

const NETWORK: &[FieldDef] = &[
    def("ctime", "CTime", Timestamp, "When it was made"),
    def("external_reservations", "ExternalReservations", Text, "Addresses that others use"),
    def("free_count", "FreeCount", Number, "Number of addresses that are free"),
    def("gateway", "Gateway", Other, "Address of its router"),
    def("gateway6", "IPv6Gateway", Other, "IPv6 address of its router"),
    def("group_cnt", "NodeGroups", Number, "Number of groups that it is connected to"),
    def(
        "group_list",
        "GroupList",
        Other,
        "Groups that it is connected to, with mode, link and VLAN of interfaces there",
    ),
    def("inst_cnt", "Instances", Number, "Number of instances that are in it"),
    def("inst_list", "InstanceList", Other, "Instances that are in it"),
    def("mac_prefix", "MacPrefix", Other, "First three octets of the hardware addresses in it"),
    def("map", "Map", Text, "Its addresses in order: X is taken, a dot is free"),
    def("mtime", "MTime", Timestamp, "When it was last changed"),
    def("name", "Network", Text, "Its name"),
    def("network", "Subnet", Text, "Its addresses"),
    def("network6", "IPv6Subnet", Other, "The IPv6 network beside it"),
    def("reserved_count", "ReservedCount", Number, "Number of addresses that are taken"),
    def("serial_no", "SerialNo", Number, "Grows with each change of its configuration"),
    def("tags", "Tags", Other, "Its tags"),
    def("uuid", "UUID", Text, "Its identity, never given again"),
];

const LOCK: &[FieldDef] = &[
    def("mode", "Mode", Other, "How it is held: exclusive or shared"),
    def("name", "Name", Text, "Its name"),
    def("owner", "Owner", Other, "Jobs that hold it"),
    def("pending", "Pending", Other, "Jobs that wait for it, in the order in which they get it"),
];

const FILTER: &[FieldDef] = &[
    def("action", "Action", Other, "What becomes of a job that it is about"),
    def("predicates", "Predicates", Other, "What has to hold of a job"),
    def("priority", "Priority", Number, "Lower ones are asked first"),
    def("reason_trail", "ReasonTrail", Other, "Why there is this rule"),
    def("uuid", "UUID", Text, "Its identity"),
    def("watermark", "Watermark", Number, "Number of the newest job when it was made"),
];

const EXPORT: &[FieldDef] = &[
    def("export", "Export", Text, "Name of the exported instance"),
    def("node", "Node", Text, "Node that has the export"),
];

const CLUSTER: &[FieldDef] = &[
    def("architecture", "ArchInfo", Other, "Word size and processor of the master"),
    def("cluster_name", "Name", Text, "Its name"),
    def("config_version", "ConfigVersion", Number, NO_VALUE),
    def("ctime", "CTime", Timestamp, "When it was made"),
    def("drain_flag", "QueueDrained", Bool, "Whether no new jobs are taken"),
    def("export_version", "ExportVersion", Number, NO_VALUE),
    def("master_node", "Master", Text, "The master"),
    def("mtime", "MTime", Timestamp, "When its configuration was last changed"),
    def("name", "Name", Text, "Its name"),
    def("os_api_version", "OsApiVersion", Number, "Version of the interface to the scripts of operating systems"),
    def("protocol_version", "ProtocolVersion", Number, NO_VALUE),
    def("software_version", "SoftwareVersion", Text, "Version of the master's program"),
    def("tags", "Tags", Other, "Its tags"),
    def("uuid", "UUID", Text, "Its identity"),
    def("vcs_version", "VCSVersion", Text, NO_VALUE),
    def("volume_group_name", "VgName", Text, "Volume group for disks"),
    def("watcher_pause", "WatcherPause", Timestamp, "Until when instances that end are left alone"),
];

/// All columns of a kind of object, by name.
pub fn all(what: Resource) -> Vec<Field> {
    let mut names: BTreeSet<String> = plain(what).iter().map(|field| field.name.to_owned()).collect();
    names.extend(ELEMENTS.iter().flat_map(|(name, .., count)| (0..*count).map(move |index| format!("{name}/{index}"))));
    names.extend(HYPERVISORS.iter().flat_map(|(_, all)| *all).map(|parameter| format!("hv/{}", parameter.name)));
    names.iter().filter_map(|name| definition(what, name)).collect()
}

/// For a column of instances that is a part of another one: that one, and the key or the index in it.
pub fn part_of(name: &str) -> Option<(&'static str, &str)> {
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
            let parameter = HYPERVISORS.iter().flat_map(|(_, all)| *all).find(|it| it.name == key)?;
            let kind = match parameter.kind {
                ParamKind::Bool => Bool,
                ParamKind::Int => Number,
                _ => Text,
            };
            (name.to_owned(), kind, format!("Hypervisor parameter: {}", parameter.help))
        }
    };
    Some(Field { name: name.into(), title, kind, doc })
}

fn plain(what: Resource) -> &'static [FieldDef] {
    match what {
        Resource::Instance => INSTANCE,
        Resource::Node => NODE,
        Resource::Job => JOB,
        Resource::Os => OS,
        Resource::Group => GROUP,
        Resource::Network => NETWORK,
        Resource::Lock => LOCK,
        Resource::Filter => FILTER,
        Resource::Export => EXPORT,
        Resource::Cluster => CLUSTER,
    }
}

/// The columns that are shown unless others are asked for.
pub fn defaults(what: Resource) -> &'static [&'static str] {
    match what {
        Resource::Instance => &["name", "hypervisor", "os", "pnode", "status", "oper_ram"],
        Resource::Node => &["name", "dtotal", "dfree", "mtotal", "mnode", "mfree", "pinst_cnt", "sinst_cnt"],
        Resource::Job => &["id", "status", "summary"],
        Resource::Os => &["name"],
        Resource::Group => &["name", "node_cnt", "pinst_cnt", "alloc_policy", "ndparams"],
        Resource::Network => &["name", "network", "gateway", "mac_prefix", "group_list", "tags"],
        Resource::Lock => &["name", "mode", "owner", "pending"],
        Resource::Filter => &["uuid", "watermark", "priority", "predicates", "action", "reason_trail"],
        Resource::Export => &["node", "export"],
        Resource::Cluster => &["name", "master_node", "drain_flag"],
    }
}

/// The column of that name; `None` if there is none.
pub fn definition(what: Resource, name: &str) -> Option<Field> {
    let fields = plain(what);
    match fields.binary_search_by(|field| field.name.cmp(name)) {
        Ok(index) => Some(fields[index].field()),
        Err(_) => part(name).filter(|_| what == Resource::Instance),
    }
}

/// The column of that name as it is sent with a table; one of kind [`FieldKind::Unknown`] if there is none.
pub fn column(what: Resource, name: &str) -> Field {
    match definition(what, name) {
        Some(field) => field,
        None => Field {
            name: name.into(),
            title: name.into(),
            kind: FieldKind::Unknown,
            doc: format!("Unknown field '{name}'"),
        },
    }
}

/// Ganeti's word for a kind of column.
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
