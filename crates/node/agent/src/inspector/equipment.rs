//! Whether this machine has what optional features need. `cardume doctor` and `cardume cluster verify` show the results.

use std::fmt;
use std::path::Path;

use hypervisor::{OWN_SECURE_BOOT_TEMPLATE, Ovmf};
use nix::libc;
use protocol::agent::NetworkFeature;
use serde_json::{Value, json};

pub const QEMU: &str = "/usr/bin/qemu-system-x86_64";

/// What a server needs for guests from images: a Debian package, and a file of it.
const SERVER_PACKAGES: [(&str, &str); 5] = [
    ("qemu-system-x86", QEMU),
    ("qemu-utils", "/usr/bin/qemu-img"),
    ("curl", "/usr/bin/curl"),
    ("ovmf", "/usr/share/OVMF/OVMF_CODE_4M.fd"),
    ("swtpm", "/usr/bin/swtpm"),
];

/// The outcome of a check, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    Ok,
    Warning,
    Error,
}

impl Status {
    pub fn as_str(self) -> &'static str {
        match self {
            Status::Ok => "ok",
            Status::Warning => "warning",
            Status::Error => "error",
        }
    }
}

/// The result of one check. A warning or an error has a remedy.
pub struct Finding {
    pub check: &'static str,
    pub status: Status,
    pub message: String,
    pub remedy: Option<String>,
}

impl Finding {
    pub fn new(check: &'static str, (status, message, remedy): Outcome) -> Self {
        Self { check, status, message, remedy }
    }

    pub fn to_json(&self) -> Value {
        json!({"check": self.check, "status": self.status.as_str(), "message": self.message, "remedy": self.remedy})
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<8} {:<7} {}", self.status.as_str(), self.check, self.message)?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "\n{:17}{remedy}", ""))
    }
}

/// A status with its message and remedy.
pub type Outcome = (Status, String, Option<String>);

pub fn ok(message: impl Into<String>) -> Outcome {
    (Status::Ok, message.into(), None)
}

pub fn warning(message: impl Into<String>, remedy: impl Into<String>) -> Outcome {
    (Status::Warning, message.into(), Some(remedy.into()))
}

pub fn error(message: impl Into<String>, remedy: impl Into<String>) -> Outcome {
    (Status::Error, message.into(), Some(remedy.into()))
}

/// What was found. An `Err` has the reason why something could not be inspected.
#[derive(Default)]
pub struct Equipment {
    /// `None` on a witness.
    pub missing_packages: Option<Vec<&'static str>>,
    /// The certificates that new guests with Secure Boot lack. `None` on a witness, and without OVMF.
    pub missing_certificates: Option<Result<Vec<&'static str>, String>>,
    /// Whether swtpm works under AppArmor. `None` on a witness, and without either of them or root.
    pub confined_swtpm: Option<Result<(), String>>,
    /// Whether private networks and services would work. `None` on a witness, and without root.
    pub networks: Option<Result<(), String>>,
    pub clock_is_synchronised: bool,
}

impl Equipment {
    /// Inspects the machine. Blocks.
    pub fn examine(runs_guests: bool) -> Self {
        let of_witness = Self { clock_is_synchronised: clock_is_synchronised(), ..Self::default() };
        if !runs_guests {
            return of_witness;
        }
        Self {
            missing_packages: Some(missing_packages()),
            missing_certificates: Ovmf { secure_boot: true }.check().is_ok().then(Ovmf::missing_certificates),
            confined_swtpm: try_confined_swtpm(),
            networks: nix::unistd::geteuid().is_root().then(try_networks),
            ..of_witness
        }
    }

    /// Returns the result of each check that applies.
    pub fn judge(&self) -> Vec<Finding> {
        let all = [
            ("tools", self.missing_packages.as_deref().map(tools)),
            ("uefi", self.missing_certificates.as_ref().map(certificates)),
            ("tpm", self.confined_swtpm.as_ref().map(swtpm)),
            ("nft", self.networks.as_ref().map(networks)),
            ("clock", Some(clock(self.clock_is_synchronised))),
        ];
        all.into_iter().filter_map(|(check, outcome)| Some(Finding::new(check, outcome?))).collect()
    }
}

fn tools(missing: &[&str]) -> Outcome {
    if missing.is_empty() {
        return ok("QEMU and the programs for images, UEFI and TPMs are installed");
    }
    warning(
        format!("some guests or images can't be used without {}", missing.join(", ")),
        format!("Run 'apt install {}'.", missing.join(" ")),
    )
}

fn certificates(missing: &Result<Vec<&str>, String>) -> Outcome {
    let remedy =
        format!("For Windows or Secure Boot, create {OWN_SECURE_BOOT_TEMPLATE} as in 'UEFI, Secure Boot and the TPM'.");
    match missing.as_deref() {
        Ok([]) => ok("new guests with Secure Boot get Microsoft's certificates of 2023"),
        Ok(names) => warning(format!("Secure Boot refuses recent boot loaders without {}", names.join(", ")), remedy),
        Err(why) => warning(format!("new guests with Secure Boot can't start: {why}"), remedy),
    }
}

fn swtpm(trial: &Result<(), String>) -> Outcome {
    match trial {
        Ok(()) => ok("AppArmor lets swtpm store a guest's TPM"),
        Err(why) => warning(
            format!("guests with a TPM can't start, probably because of AppArmor's profile for swtpm: {why}"),
            "Add 'owner /run/cardume/**/tpm/{,**} rwk, unix (send, receive) type=stream addr=none,' to \
             /etc/apparmor.d/local/usr.bin.swtpm, and run 'apparmor_parser -r /etc/apparmor.d/usr.bin.swtpm'.",
        ),
    }
}

fn networks(found: &Result<(), String>) -> Outcome {
    match found {
        Ok(()) => ok("private networks and virtual services can be used"),
        Err(why) => warning(
            format!("private networks or virtual services can't be used: {why}"),
            "See the requirements in 'Private networks' and 'Virtual services'.",
        ),
    }
}

fn clock(is_synchronised: bool) -> Outcome {
    match is_synchronised {
        true => ok("synchronised"),
        false => warning(
            "not synchronised, so the times in the nodes' logs may disagree",
            "Install chrony or systemd-timesyncd, and check with 'timedatectl'.",
        ),
    }
}

fn try_networks() -> Result<(), String> {
    let features =
        [NetworkFeature::Private("10.9.0.0/24".parse()?), NetworkFeature::Service { udp: true, site_address: None }];
    let outcome = features.into_iter().try_for_each(crate::networks::check_kernel);
    outcome.and(network::sysctl::check_no_bridge_filtering()).map_err(|error| protocol::chain(&error))
}

fn missing_packages() -> Vec<&'static str> {
    SERVER_PACKAGES.into_iter().filter(|(_, file)| !Path::new(file).exists()).map(|(package, _)| package).collect()
}

/// Runs swtpm, because a profile's text does not tell what the loaded one allows.
fn try_confined_swtpm() -> Option<Result<(), String>> {
    let has_apparmor =
        std::fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|flag| flag.starts_with(b"Y"));
    if !has_apparmor || !nix::unistd::geteuid().is_root() || hypervisor::check_swtpm().is_err() {
        return None;
    }
    let run_dir = Path::new("/run/cardume");
    let is_ours = std::fs::create_dir(run_dir).is_ok();
    let outcome = hypervisor::try_swtpm(run_dir);
    if is_ours {
        // That fails if a daemon has begun to use it.
        let _ = std::fs::remove_dir(run_dir);
    }
    Some(outcome.map_err(|error| error.to_string()))
}

/// Returns whether an NTP client has told the kernel that the clock is synchronised.
#[allow(unsafe_code)] // adjtimex has no safe wrapper in nix.
fn clock_is_synchronised() -> bool {
    // SAFETY: `timex` consists of integers, so all zeroes are valid. With `modes` zero, the call only fills it in.
    let state = unsafe {
        let mut timex: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut timex)
    };
    state >= 0 && state != libc::TIME_ERROR
}
