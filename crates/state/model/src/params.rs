//! Parameter definitions for hypervisors, back ends, nodes, NICs and disks: type, default and help text.
//!
//! An unset instance parameter inherits the cluster's value, which in turn defaults to the built-in one. Only
//! parameters that have an effect are defined; other names are rejected, not ignored.

pub mod fixed;
mod health_check;
pub mod input;
mod kvm;
mod named;
mod typed;
mod unsupported;
mod usb;
mod vlan;
mod xen;

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::capabilities::HypervisorKind;
use crate::identity::AUTO;
use crate::instance::DiskTemplate;
use crate::level::Level;

pub use health_check::HealthCheck;
pub use kvm::KVM;
pub use typed::*;
pub use usb::{MAX_USB_DEVICES, UsbId};
pub use vlan::{Vlans, untagged_lan};
pub use xen::{XEN_HVM, XEN_PVM};

/// The OS parameter that names an image for the first disk. The cluster acts on it, whatever the OS definition lists.
pub const OS_IMAGE: &str = "os-image";

/// Value of a parameter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum ParamValue {
    /// A boolean; displayed as `True` or `False`, as in Ganeti.
    Bool(bool),
    /// A number; for memory in MiB.
    Int(i64),
    /// Text.
    Text(String),
}

/// Parameters by name.
pub type Params = BTreeMap<String, ParamValue>;

impl fmt::Display for ParamValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ParamValue::Bool(true) => f.write_str("True"),
            ParamValue::Bool(false) => f.write_str("False"),
            ParamValue::Int(number) => write!(f, "{number}"),
            ParamValue::Text(text) => f.write_str(text),
        }
    }
}

impl ParamValue {
    /// The number, if it is one.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            ParamValue::Int(number) => Some(*number),
            _ => None,
        }
    }

    /// The truth value, if it is one.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            ParamValue::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// The text, if it is one.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            ParamValue::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Kind of a parameter's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParamKind {
    /// A boolean.
    Bool,
    /// A number.
    Int,
    /// A number with this maximum.
    UpTo(i64),
    /// A size in MiB; written `256`, `256m` or `1g`.
    Mib,
    /// Any text.
    Text,
    /// An IP address on which every node can listen, or empty.
    Address,
    /// See [`Vlans`].
    Vlan,
    /// CPUs of a node; see [`parse_cpus`].
    Cpus,
    /// A [`HealthCheck`], or empty.
    Check,
    /// A UUID, or empty.
    Uuid,
    /// A UUID, [`AUTO`], or empty.
    UuidOrAuto,
    /// See [`UsbId::parse_list`].
    UsbIds,
    /// See [`parse_drives`].
    Drives,
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// A parameter of every hypervisor whose guests have NICs.
const NETWORK_WATCH: ParamDef = ParamDef {
    since: Level::NETWORK_PROBES,
    ..def("network_watch", ParamKind::Bool, "true", "warn if the guest stops answering ARP, or shares its address")
};

/// Definition of a parameter.
#[derive(Clone, Debug)]
pub struct ParamDef {
    pub name: &'static str,
    /// What values it takes.
    pub kind: ParamKind,
    /// Its built-in default, as a user would type it.
    pub default: &'static str,
    /// What it does.
    pub help: &'static str,
    /// The feature level from which it can be set.
    pub since: Level,
    /// The words of a [`Choice`] that were added after [`since`](Self::since), each with its level.
    pub later_choices: &'static [(&'static str, Level)],
    /// The word that replaces a hypervisor parameter's [`default`](Self::default) from a level on.
    pub later_default: Option<(&'static str, Level)>,
}

const fn def(name: &'static str, kind: ParamKind, default: &'static str, help: &'static str) -> ParamDef {
    ParamDef { name, kind, default, help, since: Level::MIN, later_choices: &[], later_default: None }
}

use ParamKind::{Address, Bool, Check, Choice, Cpus, Drives, Int, Mib, Text, UpTo, UsbIds, Uuid, UuidOrAuto, Vlan};

/// Parameters common to the hypervisors that emulate a full PC.
const CDROM: ParamDef =
    def("cdrom_image_path", Text, "", "path of a CD image on the node, or image:NAME for one of the library");
const LOCALTIME: ParamDef =
    def("use_localtime", Bool, "false", "set the guest's clock to the node's local time, as Windows expects");
const VNC_ADDRESS: ParamDef =
    def("vnc_bind_address", Address, "", "address of the VNC console: 127.0.0.1 or 0.0.0.0; empty disables VNC");

/// Parameters of the hypervisor `fake`, which runs nothing.
pub const FAKE: &[ParamDef] = &[];

pub const DELETION_PROTECTION: &str = "deletion_protection";
pub const TEMPLATE: &str = "template";

/// Back-end parameters: an instance's resources and failover behaviour.
pub const BACKEND: &[ParamDef] = &[
    def("always_failover", Bool, "false", "stop and start instead of migrating"),
    def("auto_balance", Bool, "true", "include the instance in the N+1 memory check and in balancing"),
    ParamDef {
        since: Level::DELETION_PROTECTION,
        ..def(
            DELETION_PROTECTION,
            Bool,
            "false",
            "refuse to remove it or its disks, reinstall it, roll it back or restore it in place",
        )
    },
    def("ha_priority", Int, "5", "takeover order after a node failure: higher values first"),
    def("ha_unfenced", Bool, "false", "without mirrored disks: take the instance over even if its node is not fenced"),
    def("maxmem", Mib, "128", "maximum memory, MiB"),
    def("minmem", Mib, "128", "minimum memory, MiB"),
    def("spindle_use", Int, "1", "expected share of a node's disk I/O, in spindles"),
    ParamDef {
        since: Level::PROJECTS,
        ..def(TEMPLATE, Bool, "false", "it only serves as the source of clones, and is never started")
    },
    def("vcpus", Int, "1", "virtual CPUs"),
];

/// Node parameters, inherited from the group and then the cluster.
pub const NODE: &[ParamDef] = &[
    ParamDef {
        since: Level::EXTRA_DRIVES,
        ..def("extra_drives", Drives, "", "drives that smartctl's scan misses, as TYPE@DEVICE, separated by spaces")
    },
    def("memory_percent", Int, "100", "percentage of the node's memory that may be committed to guests; 0: no limit"),
    def("oob_program", Text, "", "out-of-band power control program on the master, with Ganeti's interface"),
    def(
        "spindle_count",
        Int,
        "1",
        "number of storage devices; multiplied by the policy's spindle ratio, it limits spindle use",
    ),
];

/// Parameters of a network interface.
pub const NIC: &[ParamDef] = &[
    def("link", Text, "br0", "bridge on the node; if routed, the routing table: main, or a number"),
    def("mode", Choice(&["bridged", "routed"]), "bridged", "how the NIC is connected"),
    def("vlan", Vlan, "", "VLANs on the bridge: 7 (untagged), :7:8 (tagged), .7:8 (one of each)"),
];

/// Parameters of mirrored disks, for the whole cluster.
pub const DRBD: &[ParamDef] = &[
    def(
        "driver",
        Choice(&["mirror", "kernel"]),
        "mirror",
        "replication driver for new disks: the built-in mirror, or the kernel's DRBD 8.4 on logical volumes",
    ),
    def("c-max-rate", Int, "0", "resync rate limit in KiB/s while the guest is idle; 0: no limit"),
    def("c-min-rate", Int, "32768", "resync rate in KiB/s while the guest uses the disk; 0: no limit"),
    def("fallback", Bool, "true", "replicate over the primary network while the secondary one is failing"),
    def("fallback-unencrypted", Bool, "false", "let kernel DRBD and private networks, which lack TLS, fall back too"),
    def("pacing", Bool, "true", "slow backups, resyncs, comparisons and moves down while they delay guests"),
    def("poll-max", UpTo(1000), "300", "microseconds for which a busy replica may poll before it sleeps; 0: never"),
    def(
        "sparse",
        Bool,
        "false",
        "allocate space for new replicas on demand, at the risk of running out, instead of up front",
    ),
    def("verify-interval", Int, "30", "days after which the replicas of a disk in use are compared again; 0: never"),
];

/// Parameters of logical volumes, for the whole cluster.
pub const PLAIN: &[ParamDef] =
    &[def("stripes", Int, "1", "number of physical volumes across which a new disk is striped")];

/// Parameters of a disk template.
pub fn disk(template: DiskTemplate) -> &'static [ParamDef] {
    template.capabilities().parameters
}

/// Every hypervisor with its parameters.
pub const HYPERVISORS: &[(&str, &[ParamDef])] = &{
    let mut all: [(&str, &[ParamDef]); HypervisorKind::ALL.len()] = [("", &[]); HypervisorKind::ALL.len()];
    let mut index = 0;
    while index < all.len() {
        let row = HypervisorKind::ALL[index].capabilities();
        all[index] = (row.name, row.parameters);
        index += 1;
    }
    all
};

/// Parameters of a hypervisor, `None` for an unknown one.
pub fn hypervisor(name: &str) -> Option<&'static [ParamDef]> {
    HYPERVISORS.iter().find(|(known, _)| *known == name).map(|(_, defs)| *defs)
}

/// Why a parameter is refused; the texts are Ganeti's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParamError {
    /// No parameter of that name.
    #[error("Unknown parameter '{name}'{hint}")]
    Unknown {
        /// The rejected name.
        name: String,
        /// The rest of the message: why it does not exist, the nearest name, or all names.
        hint: String,
    },
    /// The value is not of its kind.
    #[error("Invalid value '{value}' for parameter '{name}': {wanted}")]
    Invalid {
        /// The parameter.
        name: String,
        /// The rejected value.
        value: String,
        /// Description of the valid values.
        wanted: String,
    },
}

impl ParamError {
    /// Returns the name of the parameter.
    pub fn name(&self) -> &str {
        let (Self::Unknown { name, .. } | Self::Invalid { name, .. }) = self;
        name
    }

    /// Returns the error for a name that is not in `defs`.
    pub fn unknown(defs: &[ParamDef], name: &str) -> Self {
        let mut known: Vec<&str> = defs.iter().map(|def| def.name).collect();
        known.extend(known.contains(&"maxmem").then_some("memory"));
        known.sort_unstable();
        let hint = match (unsupported::why(name), crate::spelling::suggestion(name, known.iter().copied())) {
            (Some(why), _) => format!(": {why}"),
            (None, nearest) if !nearest.is_empty() => nearest,
            _ if known.is_empty() => "; there are none".to_owned(),
            _ => format!("; the parameters are {}", known.join(", ")),
        };
        ParamError::Unknown { name: name.to_owned(), hint }
    }
}

impl ParamDef {
    /// Parses a value as typed by a user.
    pub fn parse(&self, text: &str) -> Result<ParamValue, ParamError> {
        let invalid = |wanted: String| ParamError::Invalid { name: self.name.into(), value: text.into(), wanted };
        match self.kind {
            Bool => parse_bool(text).map(ParamValue::Bool).ok_or_else(|| invalid("expected true or false".into())),
            Int => match text.parse::<i64>() {
                Ok(number) if number >= 0 => Ok(ParamValue::Int(number)),
                _ => Err(invalid("expected a whole number".into())),
            },
            UpTo(max) => match text.parse() {
                Ok(number) if (0..=max).contains(&number) => Ok(ParamValue::Int(number)),
                _ => Err(invalid(format!("expected a whole number from 0 to {max}"))),
            },
            Mib => parse_mib(text)
                .and_then(|mib| i64::try_from(mib).ok())
                .map(ParamValue::Int)
                .ok_or_else(|| invalid("expected a size such as 256, 256m or 1g".into())),
            Address
                if !text.is_empty()
                    && !text.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback() || ip.is_unspecified()) =>
            {
                Err(invalid("expected an address that every node has: 127.0.0.1, 0.0.0.0, ::1 or ::".into()))
            }
            Vlan if Vlans::parse(text).is_none() => {
                Err(invalid("expected numbers from 1 to 4094, as in 7, :7:8 or .7:8".into()))
            }
            Cpus if parse_cpus(text).is_none() => Err(invalid("expected all, or numbers as in 0-3,5".into())),
            Check if !text.is_empty() && HealthCheck::parse(text).is_none() => {
                Err(invalid("expected agent, tcp:PORT, http:PORT/PATH, or nothing".into()))
            }
            UsbIds if UsbId::parse_list(text).is_none() => Err(invalid(format!(
                "expected up to {MAX_USB_DEVICES} different IDs as lsusb prints them, as in '0529:0001 046d:c52b'"
            ))),
            Drives if parse_drives(text).is_none() => Err(invalid(format!(
                "expected drives as in 'cciss:0@/dev/sda cciss:1@/dev/sda', of the types {}",
                DRIVE_TYPES.replace(' ', ", ")
            ))),
            UuidOrAuto if text == AUTO => Ok(ParamValue::Text(text.into())),
            Uuid | UuidOrAuto if !text.is_empty() => match crate::Uuid::parse_str(text) {
                Ok(uuid) if !uuid.is_nil() => Ok(ParamValue::Text(uuid.to_string())),
                _ if self.kind == UuidOrAuto => Err(invalid("expected a UUID, auto, or nothing".into())),
                _ => Err(invalid("expected a UUID, or nothing".into())),
            },
            Text | Address | Vlan | Cpus | Check | Uuid | UuidOrAuto | UsbIds | Drives => {
                Ok(ParamValue::Text(text.into()))
            }
            Choice(words) if words.contains(&text) => Ok(ParamValue::Text(text.into())),
            Choice(words) => Err(invalid(format!("expected one of {}", words.join(", ")))),
        }
    }

    /// The feature level that setting it to `value` needs.
    pub fn level_of(&self, value: &ParamValue) -> Level {
        let later = self.later_choices.iter().find(|(word, _)| value.as_text() == Some(word));
        later.map_or(self.since, |(_, level)| *level)
    }

    /// The built-in default.
    pub fn default_value(&self) -> ParamValue {
        self.parse(self.default).unwrap_or_else(|_| ParamValue::Text(self.default.into()))
    }

    /// Validates a value from the API and converts it to the parameter's type.
    pub fn check(&self, value: &ParamValue) -> Result<ParamValue, ParamError> {
        match (self.kind, value) {
            (Bool, ParamValue::Bool(_)) => Ok(value.clone()),
            (Int | Mib, ParamValue::Int(number)) if *number >= 0 => Ok(value.clone()),
            (_, value) => self.parse(&value.to_string()),
        }
    }
}

fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Reads a size in MiB: a number (of MiB), or one with a unit `m`, `g`, `t` (fractions allowed there). `None` if it is
/// not a size, or is larger than 2^50 MiB.
pub fn parse_mib(text: &str) -> Option<u64> {
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    let (number, factor) = match lower.trim_end_matches("ib").trim_end_matches('b') {
        trimmed if trimmed.ends_with('m') => (&lower[..trimmed.len() - 1], 1u64),
        trimmed if trimmed.ends_with('g') => (&lower[..trimmed.len() - 1], 1024),
        trimmed if trimmed.ends_with('t') => (&lower[..trimmed.len() - 1], 1024 * 1024),
        _ => (lower.as_str(), 1),
    };
    let number = number.trim();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()) && part.len() <= 15;
    if whole.is_empty() || !digits(whole) || !digits(fraction) || (fraction.is_empty() && number.contains('.')) {
        return None;
    }
    // Integer arithmetic gives the same result on every node. Fractions of a MiB are rounded up.
    let scale = 10u128.pow(fraction.len() as u32);
    let value = whole.parse::<u128>().ok()? * scale + fraction.parse::<u128>().unwrap_or(0);
    let mib = (value * u128::from(factor)).div_ceil(scale);
    (mib <= 1 << 50).then_some(mib as u64)
}

/// Parses a CPU list such as `0-3,5` into sorted, distinct numbers below 1024. `all` gives an empty list.
pub fn parse_cpus(text: &str) -> Option<Vec<usize>> {
    let mut listed = [false; 1024];
    for part in text.split(',').filter(|_| text != "all") {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.parse().ok()?..=last.parse::<usize>().ok()?;
        listed.get_mut(range).filter(|cpus| !cpus.is_empty())?.fill(true);
    }
    Some((0..listed.len()).filter(|cpu| listed[*cpu]).collect())
}

/// The types of `smartctl -d` for controllers and adapters. Others, such as `jmb39x`, write to the drive.
const DRIVE_TYPES: &str = "3ware aacraid areca cciss hpt megaraid nvme sat scsi sntasmedia sntjmicron sntrealtek \
                           sssraid usbcypress usbjmicron usbprolific usbsunplus";

/// Parses drives such as `cciss:0@/dev/sda`, separated by spaces, into smartctl's type and device. Colons stand for the
/// type's commas, which separate parameters on the command line.
pub fn parse_drives(text: &str) -> Option<Vec<(String, &str)>> {
    // Merely opening some other devices has an effect: a watchdog begins to count.
    const DEVICES: [&str; 8] = ["sd", "sg", "nvme", "tw", "bus/", "bsg/", "cciss/", "disk/by-"];
    let drives = text.split_ascii_whitespace().map(|word| {
        let (kind, device) = word.split_once('@')?;
        let (family, numbers) = kind.split_once([':', ',']).unwrap_or((kind, ""));
        let name = device.strip_prefix("/dev/")?;
        let is_valid = DRIVE_TYPES.split(' ').any(|known| known == family)
            && numbers.chars().all(|it| it.is_ascii_digit() || ":,/".contains(it))
            && DEVICES.iter().any(|prefix| name.starts_with(prefix))
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "/:._-".contains(it))
            && !name.contains("..");
        is_valid.then(|| (kind.replace(':', ","), device))
    });
    drives.collect()
}

/// Sets parameters (`Some`) or resets them to their inherited value (`None`). Fails at the first invalid one.
pub fn change(
    defs: &[ParamDef],
    params: &mut Params,
    changes: &BTreeMap<String, Option<ParamValue>>,
) -> Result<(), ParamError> {
    for (name, value) in changes {
        let def = defs.iter().find(|def| def.name == name).ok_or_else(|| ParamError::unknown(defs, name))?;
        match value {
            Some(value) => params.insert(name.clone(), def.check(value)?),
            None => params.remove(name),
        };
    }
    Ok(())
}

/// Checks parameters against their definitions. `memory` stands for both `minmem` and `maxmem` where those exist. Fails
/// at the first invalid one.
pub fn check(defs: &[ParamDef], given: &Params) -> Result<Params, ParamError> {
    let mut checked = Params::new();
    for (name, value) in given {
        let names: &[&str] = match name.as_str() {
            "memory" if defs.iter().any(|def| def.name == "maxmem") => &["maxmem", "minmem"],
            other => &[other],
        };
        for name in names {
            let def = defs.iter().find(|def| def.name == *name).ok_or_else(|| ParamError::unknown(defs, name))?;
            checked.insert(def.name.to_owned(), def.check(value)?);
        }
    }
    Ok(checked)
}

/// Returns the effective values: the built-in defaults, overridden by each layer in turn.
pub fn fill(defs: &[ParamDef], layers: &[&Params]) -> Params {
    defs.iter()
        .map(|def| {
            let value = layers.iter().rev().find_map(|layer| layer.get(def.name)).cloned();
            (def.name.to_owned(), value.unwrap_or_else(|| def.default_value()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drives_have_a_harmless_type_and_device() {
        let parsed = parse_drives("aacraid:0:0:4@/dev/sda  sat@/dev/disk/by-id/usb-0:0").unwrap();
        assert_eq!(parsed, [("aacraid,0,0,4".into(), "/dev/sda"), ("sat".into(), "/dev/disk/by-id/usb-0:0")]);
        for text in ["/dev/sda", "jmb39x:0@/dev/sda", "sat@/dev/watchdog", "sat@/dev/bus/../mem", "cciss:x@/dev/sda"] {
            assert_eq!(parse_drives(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_are_read_as_users_write_them() {
        for (text, mib) in [
            ("128", Some(128)),
            ("128m", Some(128)),
            ("128M", Some(128)),
            ("4g", Some(4096)),
            ("1.5G", Some(1536)),
            ("2T", Some(2 << 20)),
            ("10GiB", Some(10240)),
            ("0.0001g", Some(1)),
            ("", None),
            ("g", None),
            ("-1", None),
            ("4x", None),
            ("1.g", None),
            ("1..5g", None),
            ("99999999999999999999g", None),
            ("999999999999999t", None),
            ("1e3", None),
        ] {
            assert_eq!(parse_mib(text), mib, "{text:?}");
        }
    }

    #[test]
    fn memory_stands_for_both_bounds() {
        let given = Params::from([("memory".to_owned(), ParamValue::Text("1g".into()))]);
        let checked = check(BACKEND, &given).unwrap();
        assert_eq!(checked["minmem"], ParamValue::Int(1024));
        assert_eq!(checked["maxmem"], ParamValue::Int(1024));
    }

    #[test]
    fn an_unknown_or_wrong_parameter_is_refused() {
        let given = |name: &str, value: &str| Params::from([(name.to_owned(), ParamValue::Text(value.into()))]);
        let unknown = |name| check(BACKEND, &given(name, "1")).unwrap_err().to_string();
        assert_eq!(unknown("memroy"), "Unknown parameter 'memroy'. Did you mean 'memory'?");
        assert!(unknown("cores").starts_with("Unknown parameter 'cores'; the parameters are always_failover, "));
        assert!(check(KVM, &given("spice_bind", "::")).unwrap_err().to_string().contains("shown by VNC"));
        let cpus = ["all", "5,0-2,1", "3-1", "", "1024"].map(parse_cpus);
        assert_eq!(cpus, [Some(vec![]), Some(vec![0, 1, 2, 5]), None, None, None]);
        assert!(check(BACKEND, &given("vcpus", "-1")).is_err());
        assert!(check(KVM, &given("vnc_bind_address", "10.0.0.5")).is_err());
        assert!(check(KVM, &given("smbios_uuid", "auto")).is_err());
        assert!(check(KVM, &given("usb_devices", "host:046D:c52b 0529:0001")).is_ok());
        for bad in ["529:1", "+529:0001", "0529:0001 0529:0001", "0001:0001 0001:0002 0001:0003 0001:0004 0001:0005"] {
            assert!(check(KVM, &given("usb_devices", bad)).is_err(), "{bad}");
        }
        assert!(check(KVM, &given("acpi", "perhaps")).is_err());
        assert!(check(KVM, &given("boot_order", "floppy")).is_err());
    }

    #[test]
    fn a_later_layer_wins() {
        let cluster = Params::from([("vcpus".to_owned(), ParamValue::Int(2))]);
        let instance = Params::from([("vcpus".to_owned(), ParamValue::Int(4))]);
        assert_eq!(fill(BACKEND, &[&cluster])["vcpus"], ParamValue::Int(2));
        assert_eq!(fill(BACKEND, &[&cluster, &instance])["vcpus"], ParamValue::Int(4));
        assert_eq!(fill(BACKEND, &[])["maxmem"], ParamValue::Int(128));
    }

    #[test]
    fn every_default_is_a_value_of_its_kind() {
        let guests = KVM.iter().chain(XEN_PVM).chain(XEN_HVM);
        for def in guests.chain(BACKEND).chain(NIC).chain(DRBD).chain(PLAIN) {
            assert!(def.parse(def.default).is_ok(), "{}", def.name);
        }
    }

    proptest::proptest! {
        #[test]
        fn reading_a_size_never_panics(text in ".{0,40}") {
            let _ = parse_mib(&text);
        }
    }

    #[test]
    fn a_number_above_its_maximum_is_refused() {
        let def = def("poll-max", UpTo(1000), "0", "");
        assert_eq!(def.parse("1000").unwrap(), ParamValue::Int(1000));
        for text in ["1001", "-1", "1ms"] {
            assert!(def.parse(text).unwrap_err().to_string().ends_with("from 0 to 1000"));
        }
    }
}
