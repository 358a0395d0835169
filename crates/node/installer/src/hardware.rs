//! What the answers are judged against. Inspecting it writes to no disk.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::Context as _;
use host_drives::{Content, Drive, Scope};
use host_setup::machine::{self, Interface, Kind};

use crate::layout::FINISHED_ROOT;

/// The label of a FAT file system with answer files. The image has one.
const ANSWERS_LABEL: &str = "ANSWERS";

#[derive(Debug)]
pub struct Hardware {
    pub drives: Vec<Drive>,
    pub nics: Vec<Nic>,
    pub keyboards: Vec<String>,
    pub time_zones: Vec<String>,
}

#[derive(Debug)]
pub struct Nic {
    /// Its addresses are those of a DHCP lease.
    pub interface: Interface,
    pub has_link: bool,
    pub dns: Vec<Ipv4Addr>,
}

impl Hardware {
    pub fn inspect() -> anyhow::Result<Self> {
        // A slow device is no reason to stop: it only lacks from the lists.
        let _ = crate::execute(&["udevadm", "settle", "--timeout=60"]);
        let read = |path| fs::read_to_string(path).with_context(|| format!("can't read {path}"));
        let interfaces = machine::interfaces()?.into_iter().filter(|interface| interface.kind == Kind::Nic);
        Ok(Self {
            drives: host_drives::list(&Scope::Machine)?,
            nics: interfaces.map(Nic::inspect).collect(),
            keyboards: keyboards(&read("/usr/share/X11/xkb/rules/base.lst")?),
            time_zones: time_zones(&read("/usr/share/zoneinfo/zone.tab")?),
        })
    }

    /// Returns a drive with a finished installation.
    pub fn installation(&self) -> Option<&Drive> {
        self.drives.iter().find(|drive| is_installed(drive))
    }

    /// Returns the NIC that is evidently on the site's network.
    pub fn obvious_nic(&self) -> Option<&Nic> {
        let only = |is_candidate: fn(&Nic) -> bool| {
            let mut candidates = self.nics.iter().filter(|nic| is_candidate(nic));
            candidates.next().filter(|_| candidates.next().is_none())
        };
        only(|nic| nic.interface.gateway.is_some()).or_else(|| only(|nic| nic.has_link)).or_else(|| only(|_| true))
    }
}

impl Nic {
    fn inspect(interface: Interface) -> Self {
        let attribute = |name| fs::read_to_string(format!("/sys/class/net/{}/{name}", interface.name));
        let lease = attribute("ifindex")
            .and_then(|index| fs::read_to_string(format!("/run/systemd/netif/leases/{}", index.trim())))
            .unwrap_or_default();
        let dns = lease.lines().filter_map(|line| line.strip_prefix("DNS=")).flat_map(str::split_whitespace);
        Self {
            has_link: attribute("carrier").is_ok_and(|carrier| carrier.trim() == "1"),
            dns: dns.filter_map(|address| address.parse().ok()).take(crate::checks::MAX_DNS_SERVERS).collect(),
            interface,
        }
    }
}

pub fn is_installed(drive: &Drive) -> bool {
    drive.contents.iter().any(|content| content.partition_name == FINISHED_ROOT)
}

pub fn holds_answers(content: &Content) -> bool {
    content.kind == "vfat" && content.label.eq_ignore_ascii_case(ANSWERS_LABEL)
}

/// Describes what is on a drive.
pub fn contents(drive: &Drive) -> String {
    if is_installed(drive) { format!("an installation of Cardume: {}", drive.summary()) } else { drive.summary() }
}

/// Returns the layouts in XKB's list of rules.
pub fn keyboards(rules: &str) -> Vec<String> {
    let section = rules.lines().skip_while(|line| *line != "! layout").skip(1);
    section.map_while(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

/// Returns the zones in tzdata's table, and UTC.
pub fn time_zones(table: &str) -> Vec<String> {
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split('\t').nth(2)).chain(["UTC"]).map(str::to_owned).collect()
}
