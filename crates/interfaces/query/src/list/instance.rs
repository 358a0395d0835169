//! The table of instances, with their desired and observed state.

pub(super) mod usage;

use std::collections::BTreeMap;

use model::cloud_init::CloudInit;
use model::{AdminState, Disk, Instance, Nic, NodeId, State};
use protocol::agent::{GuestInfo, Hardware, LiveInstance};
use protocol::pending::PendingChange;
use protocol::usage::GuestFileSystem;
use protocol::wire::FieldKind::{Bool, Number, Other, Text, Timestamp, Unit};
use protocol::wire::{Cell, CellState, timestamp};
use serde_json::{Value, json};

use self::usage::{hundredths, whole};
use super::{Asked, Live, dictionary, list, optional};
use crate::fields::{self, FieldDef, Source, def, live};
use crate::{ft, pending};

/// Returns all instances with their names.
pub fn all(state: &State) -> Vec<(String, &Instance)> {
    state.instances.values().map(|instance| (instance.name.clone(), instance)).collect()
}

/// Returns the nodes on which an instance may be running.
pub fn possible_hosts(instance: &Instance) -> impl Iterator<Item = NodeId> + '_ {
    std::iter::once(instance.primary).chain(instance.secondaries.iter().copied())
}

/// The runs that the hypervisors report, by instance name.
pub struct Runs<'a>(BTreeMap<&'a str, Vec<(NodeId, &'a LiveInstance)>>);

/// The observed state of an instance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ObservedState<'a> {
    /// The committed run is running on the primary node.
    Running(&'a LiveInstance),
    /// It is running on this other node.
    Elsewhere(NodeId, &'a LiveInstance),
    NotRunning,
    /// Its primary node does not answer.
    NoAnswer,
    /// Its primary node is marked offline.
    Offline,
}

impl<'a> Runs<'a> {
    /// Indexes the runs in the nodes' answers.
    pub fn new(live: &'a Live) -> Self {
        let mut runs: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (node, asked) in &live.facts {
            if let Asked::Answer(facts) = asked {
                for run in &facts.instances {
                    runs.entry(&run.instance).or_default().push((*node, run));
                }
            }
        }
        Self(runs)
    }

    /// Returns the observed state of an instance.
    pub fn observe(&self, state: &State, live: &Live, instance: &Instance) -> ObservedState<'a> {
        match live.facts(state, instance.primary) {
            Asked::Offline => return ObservedState::Offline,
            Asked::NoAnswer => return ObservedState::NoAnswer,
            Asked::Answer(_) => {}
        }
        // A guest that has shut down or crashed does not count, even if its process still exists.
        let known = self.0.get(instance.name.as_str()).map_or(&[][..], Vec::as_slice);
        let serving = || known.iter().filter(|(_, run)| !matches!(run.state.as_str(), "shutdown" | "crashed"));
        let own = serving().find(|(node, run)| *node == instance.primary && instance.run == Some(run.run));
        // Neither the target of a migration in progress nor a standby VM counts as running.
        let incoming_run = instance.migration.map(|migration| migration.run);
        let waiting = [incoming_run, state.ft.sessions.get(&instance.id).map(|session| session.id)];
        let other = || serving().find(|(node, run)| *node != instance.primary && !waiting.contains(&Some(run.run)));
        match (own, other()) {
            (Some((_, run)), _) => ObservedState::Running(run),
            (None, Some((node, run))) => ObservedState::Elsewhere(*node, run),
            (None, None) => ObservedState::NotRunning,
        }
    }
}

impl<'a> ObservedState<'a> {
    /// Returns Ganeti's status for this combination of desired and observed state.
    pub fn status(self, want: AdminState) -> &'static str {
        match (self, want) {
            (ObservedState::Offline, _) => "ERROR_nodeoffline",
            (ObservedState::NoAnswer, _) => "ERROR_nodedown",
            (ObservedState::Elsewhere(..), _) => "ERROR_wrongnode",
            (ObservedState::Running(run), AdminState::Up) if run.has_io_error() => "ERROR_ioerror",
            (ObservedState::Running(run), AdminState::Up) if run.is_asleep() => "ERROR_asleep",
            (ObservedState::Running(run), AdminState::Up) if run.is_unmanaged() => "ERROR_unmanaged",
            (ObservedState::Running(_), AdminState::Up) => "running",
            (ObservedState::Running(_), AdminState::Down | AdminState::UserDown | AdminState::Offline) => "ERROR_up",
            (ObservedState::NotRunning, AdminState::Up) => "ERROR_down",
            (ObservedState::NotRunning, AdminState::Down) => "ADMIN_down",
            (ObservedState::NotRunning, AdminState::UserDown) => "USER_down",
            (ObservedState::NotRunning, AdminState::Offline) => "ADMIN_offline",
        }
    }

    /// Returns the instance's run, on whichever node it is.
    fn run(self) -> Result<Option<&'a LiveInstance>, CellState> {
        match self {
            ObservedState::Running(run) | ObservedState::Elsewhere(_, run) => Ok(Some(run)),
            ObservedState::NotRunning => Ok(None),
            ObservedState::NoAnswer => Err(CellState::NoData),
            ObservedState::Offline => Err(CellState::Offline),
        }
    }

    /// Returns a cell with a value that only a running instance has.
    fn cell(self, value: impl Fn(&LiveInstance) -> Value) -> Cell {
        match self.run() {
            Ok(Some(run)) => Cell::value(value(run)),
            Ok(None) => Cell::empty(CellState::Unavailable),
            Err(state) => Cell::empty(state),
        }
    }

    /// Returns a cell with a value that only an instance with a guest agent channel has.
    fn guest(self, value: fn(&GuestInfo) -> Option<Value>) -> Cell {
        self.run().map_or_else(Cell::empty, |run| optional(run.and_then(|run| run.guest.as_ref()).and_then(value)))
    }
}

/// An instance, with what its getters need.
pub struct Row<'a> {
    state: &'a State,
    live: &'a Live,
    instance: &'a Instance,
}

impl Row<'_> {
    fn backend(&self, name: &str) -> Cell {
        optional(self.state.beparam(&self.instance.beparams, name).map(|value| serde_json::json!(value)))
    }

    fn nics(&self, value: NicValue) -> Cell {
        list(self.instance.nics.iter().map(|nic| value(self.state, self.instance, nic)))
    }

    fn first_nic(&self, value: NicValue) -> Cell {
        let first = self.instance.nics.first().map(|nic| value(self.state, self.instance, nic));
        optional(first.filter(|value| !value.is_null()))
    }

    fn disks(&self, value: fn(&Disk) -> Value) -> Cell {
        list(self.instance.guest_disks().map(value))
    }

    fn size(&self, index: usize) -> Cell {
        optional(self.instance.guest_disks().nth(index).map(|disk| disk.size_mib))
    }

    /// Returns a cell that needs the hardware of a running instance. Its field must be in [`HARDWARE_FIELDS`].
    fn hardware(&self, observed: ObservedState<'_>, cell: impl Fn(&LiveInstance, &Hardware) -> Cell) -> Cell {
        match observed.run() {
            Ok(Some(run)) => {
                self.live.hardware.get(&run.run).map_or(Cell::empty(CellState::NoData), |hardware| cell(run, hardware))
            }
            Ok(None) => Cell::empty(CellState::Unavailable),
            Err(state) => Cell::empty(state),
        }
    }

    fn pending(&self, observed: ObservedState<'_>, value: fn(&PendingChange) -> Value) -> Cell {
        self.hardware(observed, |run, hardware| {
            list(pending::changes(self.state, self.instance, run, hardware).iter().map(value))
        })
    }

    fn group_name(&self, node: NodeId) -> Option<&str> {
        Some(&self.state.groups.get(&self.state.group_of(node)?)?.name)
    }
}

/// The live fields for which the nodes are also asked for the hardware of their runs.
pub const HARDWARE_FIELDS: [&str; 3] = ["attached_backup", "pending", "pending_changes"];

type Getter = fn(&Row<'_>) -> Cell;
type LiveGetter = fn(&Row<'_>, ObservedState<'_>) -> Cell;

/// The fields of an instance, ordered by name.
pub const FIELDS: &[FieldDef<Getter, LiveGetter>] = &[
    def("admin_state", "InstanceState", Text, "Desired state: up, down or offline", |row| {
        Cell::value(row.instance.want.as_str())
    }),
    def("admin_state_source", "InstanceStateSource", Text, "Origin of the desired state: admin, or user", |row| {
        Cell::value(if row.instance.want == AdminState::UserDown { "user" } else { "admin" })
    }),
    def("admin_up", "Autostart", Bool, "Whether the administrator wants it to run", |row| {
        Cell::value(row.instance.want == AdminState::Up)
    }),
    live("attached_backup", "AttachedBackup", Text, "ID of the backup whose disks are plugged in", |row, observed| {
        row.hardware(observed, |_, hardware| optional(attached_backup(hardware)))
    }),
    def("be/always_failover", "be/always_failover", Bool, "Whether it is restarted instead of migrated", |row| {
        row.backend("always_failover")
    }),
    def("be/auto_balance", "Auto_balance", Bool, "Whether memory is kept free for it", |row| {
        row.backend("auto_balance")
    }),
    def("be/deletion_protection", "DeletionProtection", Bool, "Whether it is protected from removal", |row| {
        row.backend(model::params::DELETION_PROTECTION)
    }),
    def("be/maxmem", "ConfigMaxMem", Unit, "Configured maximum memory", |row| row.backend("maxmem")),
    def("be/memory", "ConfigMaxMem", Unit, "Older name of be/maxmem", |row| row.backend("maxmem")),
    def("be/minmem", "ConfigMinMem", Unit, "Configured minimum memory", |row| row.backend("minmem")),
    def("be/spindle_use", "be/spindle_use", Number, "Expected spindle use", |row| row.backend("spindle_use")),
    def("be/template", "Template", Bool, "Whether it is a template", |row| Cell::value(row.instance.is_template())),
    def("be/vcpus", "ConfigVCPUs", Number, "Configured number of vCPUs", |row| row.backend("vcpus")),
    def("beparams", "BackendParameters", Other, "Effective back-end parameters", |row| {
        dictionary(&beparams(row.state, row.instance))
    }),
    def("bridge", "NicBridge/0", Text, "Bridge of the first NIC", |row| row.first_nic(link)),
    def("cloud_init", "CloudInit", Other, "Its cloud-init settings, without the user data", |row| {
        optional(row.state.cloud_init.get(&row.instance.id).map(cloud_init))
    }),
    live("console", "Console", Other, "Console access, while it runs", |row, observed| {
        observed.cell(|_| console(&row.instance.name, &row.state.node_name(row.instance.primary)))
    }),
    def("copies", "Copies", Number, "Usable copies of its mirrored disks", |row| {
        optional(crate::health::copies(row.state, row.instance).map(|copies| copies.in_sync))
    }),
    def("ctime", "CTime", Timestamp, "Creation time", |row| Cell::value(timestamp(row.instance.ctime))),
    def("custom_beparams", "CustomBackendParameters", Other, "Overridden back-end parameters", |row| {
        dictionary(&row.instance.beparams)
    }),
    def("custom_hvparams", "CustomHypervisorParameters", Other, "Overridden hypervisor parameters", |row| {
        dictionary(&row.instance.hvparams)
    }),
    def("custom_nicparams", "CustomNicParameters", Other, "Overridden parameters of each NIC", |row| {
        row.nics(|_, _, nic| json!(nic.params))
    }),
    def("custom_osparams", "CustomOpSysParameters", Other, "Overridden OS parameters", |row| {
        dictionary(&row.instance.osparams)
    }),
    live(
        "disk.allocated",
        "Disk_allocated",
        Other,
        "Space that each disk takes on its primary node, in MiB",
        |row, _| row.allocations(),
    ),
    def("disk.count", "Disks", Number, "Number of disks", |row| Cell::value(row.instance.guest_disks().count())),
    def("disk.modes", "Disk_modes", Other, "Access mode of each disk", |row| row.disks(|disk| json!(disk.access))),
    def("disk.names", "Disk_names", Other, "Name of each disk", |row| row.disks(|disk| json!(disk.name))),
    def("disk.pools", "Disk_pools", Other, "Storage pool of each disk", |row| {
        let pools = row.instance.guest_disks().map(|disk| disk.pool.for_template(row.instance.disk_template));
        list(pools.map(|pool| row.state.pool_name(pool)))
    }),
    def("disk.serials", "Disk_serials", Other, "Serial number of each disk", |row| {
        row.disks(|disk| json!(disk.identity.serial))
    }),
    def("disk.sizes", "Disk_sizes", Other, "Size of each disk, in MiB", |row| {
        list(row.instance.guest_disks().map(|disk| disk.size_mib))
    }),
    def("disk.spindles", "Disk_spindles", Other, "Null for each disk", |row| row.disks(|_| Value::Null)),
    def("disk.uuids", "Disk_UUIDs", Other, "UUID of each disk", |row| row.disks(|disk| json!(disk.id))),
    live("disk_allocated", "Allocated", Unit, "Space that its disks take on its primary node", |row, _| {
        row.total_allocation()
    }),
    def("disk_template", "Disk_template", Text, "How its disks are stored", |row| {
        Cell::value(row.instance.disk_template.name())
    }),
    def("disk_usage", "DiskUsage", Unit, "Space that its disks may take on each of its nodes", |row| {
        Cell::value(row.instance.disks.iter().map(|disk| disk.size_mib).sum::<u64>())
    }),
    def("disks_active", "DisksActive", Bool, "Whether its disks are in use or activated", |row| {
        Cell::value(!row.instance.disks.is_empty() && row.instance.run.is_some())
    }),
    def("firewall", "Firewall", Other, "Rule sets of the firewall that apply to it", |row| {
        list(row.state.firewall.sets_of(row.instance).map(|(name, _)| name.as_str()))
    }),
    def("forthcoming", "Forthcoming", Bool, "Always false", |_| Cell::value(false)),
    def("ft_backup", "FT_backup", Text, "Node that receives its checkpoints", |row| {
        optional(ft::committed(row.state, row.instance).and_then(|ft| ft.backup))
    }),
    def("ft_state", "FT_state", Text, "Fault tolerance: protected, syncing, unprotected or off", |row| {
        Cell::value(row.state.ft_state(row.instance).as_str())
    }),
    def("ft_takeover", "FT_takeover", Text, "With ft=on, the outcome of its last takeover: resumed or booted", |row| {
        optional(ft::committed(row.state, row.instance).and_then(|ft| Some(ft.takeover?.as_str())))
    }),
    def("ft_takeover_reason", "FT_takeover_reason", Text, "With ft=on, why its last takeover booted it", |row| {
        optional(ft::committed(row.state, row.instance).and_then(|ft| ft.takeover_reason))
    }),
    live(
        "guest_agent",
        "GuestAgent",
        Text,
        "Its guest agent: running, frozen, unresponsive or not-running",
        |_, observed| observed.guest(|guest| Some(json!(guest.agent))),
    ),
    live(
        "guest_filesystems",
        "GuestFilesystems",
        Other,
        "Writable file systems that its guest agent reports",
        |row, observed| row.file_systems(observed, |all| Some(json!(all))),
    ),
    live("guest_fs_percent", "GuestFS%", Number, "Used share of the fullest of its file systems", |row, observed| {
        row.file_systems(observed, |all| Some(GuestFileSystem::fullest(all)?.used_percent().into()))
    }),
    live("guest_ips", "Guest_IPs", Other, "IP addresses that its guest agent reports", |_, observed| {
        observed.guest(|guest| Some(json!(guest.ips)))
    }),
    live("guest_os_name", "GuestOS", Text, "Operating system that its guest agent reports", |_, observed| {
        observed.guest(|guest| guest.os_name.as_deref().map(Value::from))
    }),
    def("hvparams", "HypervisorParameters", Other, "Effective hypervisor parameters", |row| {
        dictionary(&row.state.hvparams_of(row.instance, &row.instance.hvparams))
    }),
    def("hypervisor", "Hypervisor", Text, "Hypervisor", |row| Cell::value(row.instance.hypervisor.as_str())),
    def("ip", "NicIP/0", Text, "IP address of the first NIC", |row| row.first_nic(ip)),
    live("load.cpu_percent", "CPU%", Number, "Present load, in percent of its vCPUs", |row, observed| {
        row.cpu_load(observed, |cpus, vcpus| whole(100.0 * cpus / vcpus))
    }),
    live("load.cpus", "CPUs", Number, "Number of its node's CPUs that it keeps busy", |row, observed| {
        row.cpu_load(observed, |cpus, _| hundredths(cpus))
    }),
    live("load.io", "IO/s", Number, "Bytes per second that it reads and writes", |row, observed| {
        row.disk_load(observed, |disks| Some(whole(disks.bytes.iter().sum())))
    }),
    live("load.iops", "IOPS", Number, "Disk requests per second", |row, observed| {
        row.disk_load(observed, |disks| Some(whole(disks.requests)))
    }),
    live(
        "load.latency",
        "Latency_ms",
        Number,
        "Mean duration of its disk requests, in milliseconds",
        |row, observed| row.disk_load(observed, |disks| disks.latency_ms.map(hundredths)),
    ),
    live("load.network", "Network/s", Number, "Bytes per second that it receives and sends", |row, observed| {
        row.network_load(observed, |[received, sent]| received + sent)
    }),
    live("load.read", "Read/s", Number, "Bytes per second that it reads", |row, observed| {
        row.disk_load(observed, |disks| Some(whole(disks.bytes[0])))
    }),
    live("load.received", "In/s", Number, "Bytes per second that it receives", |row, observed| {
        row.network_load(observed, |[received, _]| received)
    }),
    live("load.sent", "Out/s", Number, "Bytes per second that it sends", |row, observed| {
        row.network_load(observed, |[_, sent]| sent)
    }),
    live("load.written", "Written/s", Number, "Bytes per second that it writes", |row, observed| {
        row.disk_load(observed, |disks| Some(whole(disks.bytes[1])))
    }),
    def("mac", "NicMAC/0", Text, "MAC address of the first NIC", |row| row.first_nic(mac)),
    def("member", "Member", Text, "The member of its project whose instance it is", |row| {
        optional(row.state.assignment(row.instance.id).and_then(|assigned| assigned.member.as_deref()))
    }),
    def("mtime", "MTime", Timestamp, "Modification time", |row| Cell::value(timestamp(row.instance.mtime))),
    def("name", "Instance", Text, "Name", |row| Cell::value(row.instance.name.as_str())),
    def("network_port", "Network_port", Other, "Port of its VNC console, if any", |row| {
        row.instance.network_port.map_or(Cell::empty(CellState::Unavailable), Cell::value)
    }),
    def("nic.bridges", "NIC_bridges", Other, "Bridge of each NIC", |row| row.nics(link)),
    def("nic.count", "NICs", Number, "Number of NICs", |row| Cell::value(row.instance.nics.len())),
    def("nic.ips", "NIC_IPs", Other, "IP address of each NIC", |row| row.nics(ip)),
    def("nic.links", "NIC_links", Other, "Bridge of each NIC", |row| row.nics(link)),
    def("nic.macs", "NIC_MACs", Other, "MAC address of each NIC", |row| row.nics(mac)),
    def("nic.modes", "NIC_modes", Other, "Mode of each NIC", |row| row.nics(mode)),
    def("nic.names", "NIC_Names", Other, "Name of each NIC", |row| row.nics(|_, _, nic| json!(nic.name))),
    def("nic.networks", "NIC_networks", Other, "UUID of the IP network of each NIC", |row| {
        row.nics(|_, _, nic| json!(nic.network))
    }),
    def("nic.networks.names", "NIC_networks_names", Other, "Name of the IP network of each NIC", |row| {
        row.nics(network)
    }),
    def("nic.uuids", "NIC_UUIDs", Other, "UUID of each NIC", |row| row.nics(|_, _, nic| json!(nic.uuid))),
    def("nic.vlans", "NIC_VLANs", Other, "VLAN of each NIC", |row| {
        row.nics(|state, instance, nic| json!(state.nicparams_of(instance, nic).get("vlan")))
    }),
    def("nic_link", "NicLink/0", Text, "Bridge of the first NIC", |row| row.first_nic(link)),
    def("nic_mode", "NicMode/0", Text, "Mode of the first NIC", |row| row.first_nic(mode)),
    def("nic_network", "NicNetwork/0", Text, "IP network of the first NIC", |row| row.first_nic(network)),
    def("notes", "Notes", Other, "The lines of its notes", |row| list(row.instance.notes.lines())),
    def("notes_revision", "NotesRevision", Text, "Changes whenever its notes do", |row| {
        if row.state.level < model::Level::NOTES_REVISIONS {
            Cell::empty(CellState::Unavailable)
        } else {
            Cell::value(row.instance.notes_revision())
        }
    }),
    live("oper_ram", "Memory", Unit, "Current memory", |_, observed| observed.cell(|run| run.memory_now_mib().into())),
    live("oper_state", "Running", Bool, "Whether it is running", |_, observed| {
        observed.run().map_or_else(Cell::empty, |run| Cell::value(run.is_some()))
    }),
    live("oper_vcpus", "VCPUs", Number, "Current number of vCPUs", |_, observed| observed.cell(|run| run.vcpus.into())),
    def("os", "OS", Text, "Operating system and its variant", |row| Cell::value(row.instance.os.as_str())),
    def("osparams", "OpSysParameters", Other, "Effective OS parameters", |row| {
        dictionary(&row.state.osparams_of(row.instance))
    }),
    live("pending", "Pending", Other, "Settings that its guest gets only at its next start", |row, observed| {
        row.pending(observed, |change| json!(change.setting))
    }),
    live("pending_changes", "PendingChanges", Other, "Each pending setting with its two values", |row, observed| {
        row.pending(observed, |change| json!(change))
    }),
    def("pnode", "Primary_node", Text, "Primary node", |row| Cell::value(row.state.node_name(row.instance.primary))),
    def("pnode.group", "PrimaryNodeGroup", Text, "Group of its primary node", |row| {
        optional(row.group_name(row.instance.primary))
    }),
    def("pnode.group.uuid", "PrimaryNodeGroupUUID", Text, "UUID of the group of its primary node", |row| {
        optional(row.state.group_of(row.instance.primary).map(|id| id.to_string()))
    }),
    def("project", "Project", Text, "Its project", |row| {
        optional(row.state.assignment(row.instance.id).map(|assigned| assigned.project.as_str()))
    }),
    def("protection", "Protection", Text, "Against its node's failure: automatic, manual, degraded or none", |row| {
        Cell::value(crate::health::protection(row.state, row.instance).as_str())
    }),
    live("qemu_outdated", "OutdatedQEMU", Bool, "Whether its QEMU has been updated since it started", |_, observed| {
        match observed.run() {
            Ok(Some(run)) => run.qemu_outdated.map_or(Cell::empty(CellState::NoData), Cell::value),
            Ok(None) => Cell::empty(CellState::Unavailable),
            Err(state) => Cell::empty(state),
        }
    }),
    def("sda_size", "Disk/0", Unit, "Size of the first disk", |row| row.size(0)),
    def("sdb_size", "Disk/1", Unit, "Size of the second disk", |row| row.size(1)),
    def("serial_no", "SerialNo", Number, "Configuration serial number", |row| Cell::value(row.instance.serial_no)),
    def("snodes", "Secondary_Nodes", Other, "Secondary nodes", |row| {
        list(row.instance.secondaries.iter().map(|id| row.state.node_name(*id)))
    }),
    def("snodes.group", "SecondaryNodesGroups", Other, "Groups of its secondary nodes", |row| {
        list(row.instance.secondaries.iter().filter_map(|node| row.group_name(*node)))
    }),
    def("snodes.group.uuid", "SecondaryNodesGroupsUUID", Other, "UUIDs of the groups of its secondary nodes", |row| {
        list(row.instance.secondaries.iter().filter_map(|node| Some(row.state.group_of(*node)?.to_string())))
    }),
    live(
        "status",
        "Status",
        Text,
        "running, ADMIN_down, ADMIN_offline or USER_down if desired and actual state agree; ERROR_down or ERROR_up if they \
         differ; ERROR_ioerror while paused after a disk error; ERROR_asleep while suspended to RAM; ERROR_unmanaged if \
         its node cannot examine it; ERROR_wrongnode, ERROR_nodedown or ERROR_nodeoffline for a problem with its node",
        |row, observed| Cell::value(observed.status(row.instance.want)),
    ),
    def("tags", "Tags", Other, "Tags", |row| list(row.instance.tags.iter().map(String::as_str))),
    def("uuid", "UUID", Text, "UUID, never reused", |row| Cell::value(row.instance.id.to_string())),
    def("vcpus", "ConfigVCPUs", Number, "Older name of be/vcpus", |row| row.backend("vcpus")),
];

/// Returns one field of an instance.
pub fn cell(state: &State, live: &Live, runs: &Runs<'_>, instance: &Instance, field: &str) -> Cell {
    let row = Row { state, live, instance };
    match fields::source(FIELDS, field) {
        Some(Source::State(get)) => get(&row),
        Some(Source::Live(get)) => get(&row, runs.observe(state, live, instance)),
        Some(Source::NoValue) => Cell::empty(CellState::Unavailable),
        None => fields::part_of(field).map_or(Cell::empty(CellState::Unknown), |(whole, key)| {
            let Cell(_, whole) = cell(state, live, runs, instance, whole);
            optional(whole.pointer(&format!("/{key}")).filter(|value| !value.is_null()).cloned())
        }),
    }
}

/// Returns the effective back-end parameters. Like Ganeti, includes `memory`, the older name of `maxmem`.
pub fn beparams(state: &State, instance: &Instance) -> model::Params {
    let mut filled = state.filled_beparams(&instance.beparams);
    filled.extend(filled.get("maxmem").cloned().map(|mib| ("memory".to_owned(), mib)));
    filled
}

/// Returns the ID of the backup that is attached to a guest. An older daemon has not recorded it.
pub fn attached_backup(hardware: &Hardware) -> Option<&str> {
    (!hardware.backup_slots.is_empty()).then(|| hardware.backup.as_deref().unwrap_or("unknown"))
}

fn cloud_init(settings: &CloudInit) -> Value {
    json!({
        "users": settings.users,
        "ssh_keys": settings.ssh_keys,
        "removed_ssh_keys": settings.removed_keys,
        "has_user_data": settings.user_data.is_some(),
        "nameservers": settings.nameservers,
        "search_domains": settings.search_domains,
        "prefix_length": settings.prefix_length,
        "gateway": settings.gateway,
    })
}

/// Returns Ganeti's console description: SSH to the node, and the command to run there.
fn console(name: &str, node: &str) -> Value {
    json!({
        "instance": name,
        "kind": "ssh",
        "host": node,
        "user": "root",
        "command": ["gnt-instance", "console", name],
        "port": null,
        "display": null,
        "message": null,
    })
}

/// Extracts one value of an instance's NIC.
type NicValue = fn(&State, &Instance, &Nic) -> Value;

fn mac(_: &State, _: &Instance, nic: &Nic) -> Value {
    json!(nic.mac)
}

fn ip(_: &State, _: &Instance, nic: &Nic) -> Value {
    json!(nic.ip)
}

fn link(state: &State, instance: &Instance, nic: &Nic) -> Value {
    json!(state.nicparams_of(instance, nic).get("link"))
}

fn mode(state: &State, instance: &Instance, nic: &Nic) -> Value {
    json!(state.nicparams_of(instance, nic).get("mode"))
}

fn network(state: &State, _: &Instance, nic: &Nic) -> Value {
    json!(nic.network.and_then(|id| state.networks.get(&id)).map(|network| &network.name))
}

#[cfg(test)]
mod tests;
