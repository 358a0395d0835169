//! The backend for ifupdown. The NIC's stanzas become the bridge's where they are, and all other lines stay.
//!
//! The devices are created by `pre-up` commands. `bridge_ports` and `bond-slaves` would need two more packages, and
//! the VLANs would need commands all the same.

pub(super) mod syntax;

use std::fs;
use std::path::Path;

use self::syntax::{Line, Stanza, stanzas};
use super::{BOND, BOND_MONITOR_MS, BRIDGE_COMMENT, BondMode, Bridge, LINK_COMMENT, Link, Missing, flush};
use crate::change::{Change, Step};
use crate::file::ConfigFile;
use crate::{Edit, Error, leave_alone};

const LEASES: &str = "/var/lib/dhcp";
/// With the minute that DHCP may take, this stays below the timeout of `ifup`.
const CARRIER_TIMEOUT_S: u32 = 20;

/// The options that mean the same on a bridge as on a NIC, besides `dns-*`.
const MOVABLE_OPTIONS: &str =
    "address netmask network broadcast gateway metric mtu hostname client accept_ra autoconf privext";

#[derive(Debug, Default)]
pub(crate) struct Config {
    /// The main file is the first.
    pub files: Vec<ConfigFile>,
    /// The lease files of `dhclient`.
    pub leases: Vec<ConfigFile>,
}

impl Config {
    pub fn read() -> Result<Self, Error> {
        if !Path::new("/sbin/ifup").exists() {
            return Ok(Self::default());
        }
        if ["/usr/share/ifupdown2", "/usr/libexec/ifupdown-ng"].iter().any(|path| Path::new(path).exists()) {
            leave_alone!("ifupdown2 or ifupdown-ng manages it");
        }
        let leases = fs::read_dir(LEASES).into_iter().flatten().flatten();
        Ok(Self {
            files: syntax::read_all(Path::new("/etc/network/interfaces"))?,
            leases: leases.filter_map(|entry| ConfigFile::read(entry.path()).ok()?).collect(),
        })
    }

    pub(super) fn configures(&self, name: &str) -> bool {
        self.files.iter().flat_map(|file| stanzas(&file.text)).any(|stanza| is_of(&stanza, name))
    }

    pub(super) fn plan(&self, missing: &Missing<'_>) -> Result<Change, Error> {
        let nic = missing.holder.name.as_str();
        self.files.iter().try_for_each(|file| check(file, missing))?;
        let ipv4_stanzas = self.files.iter().filter_map(|file| {
            let own = Vec::from_iter(stanzas(&file.text).into_iter().filter(|stanza| is_of(stanza, nic)));
            (!own.is_empty()).then(|| own.iter().filter(|stanza| stanza.head.words.get(2) == Some(&"inet")).count())
        });
        if missing.bridge.is_some() && !ipv4_stanzas.eq([1]) {
            leave_alone!("{nic} has stanzas in several files, or not exactly one for IPv4");
        }

        let mut change = Change::default();
        for (index, file) in self.files.iter().enumerate() {
            let mut text = rewrite(&file.text, missing);
            if let (0, Some(Link { nic, address })) = (index, missing.link) {
                text += &format!("\n{LINK_COMMENT}{nic}\nauto {nic}\niface {nic} inet static\n    address {address}\n");
            }
            let Some(edit) = file.edit(text) else { continue };
            if !file.path.starts_with("/etc") || file.path.to_string_lossy().contains("cloud-init") {
                leave_alone!("another program generates {}", file.path.display());
            }
            change.edits.push(edit);
        }

        // With --force, ifupdown ignores its record of what is up, which an interrupted step leaves wrong.
        let down = |name| Step::optional(&["ifdown", "--force", name]);
        let up = |name| Step::required(&["ifup", "--force", name]);
        if let Some(bridge) = missing.bridge {
            change.edits.extend(self.dhcp_identity(nic, &bridge.name));
            change.apply.before.extend([down(nic), flush(nic)]);
            change.apply.after.push(up(&bridge.name));
            change.revert.before.push(down(&bridge.name));
            change.revert.after.extend([down(nic), flush(nic)]);
            if self.files.iter().flat_map(|file| stanzas(&file.text)).any(|it| is_of(&it, nic) && is_static_ipv6(&it)) {
                change.revert.after.push(Step::optional(&["ip", "link", "set", "dev", nic, "up"]));
                change.revert.after.push(Step::optional(&["sh", "-c", &await_carrier(nic)]));
            }
            change.revert.after.push(up(nic));
            // udev starts this unit for an "allow-hotplug" NIC, but may have looked for that line before it is restored.
            let hotplug = format!("ifup@{}.service", nic.replace('-', r"\x2d"));
            change.at_boot.push(Step::optional(&["systemctl", "--no-block", "start", &hotplug]));
        }
        if let Some(link) = missing.link {
            change.apply.after.push(up(&link.nic));
            change.revert.before.push(down(&link.nic));
        }
        change.revert.before.extend(missing.teardown());
        Ok(change)
    }

    /// `dhclient` keeps its DUID in a file for each interface. With a new DUID, the bridge would get another address.
    fn dhcp_identity(&self, nic: &str, bridge: &str) -> Option<Edit> {
        let path = |name| Path::new(LEASES).join(format!("dhclient.{name}.leases"));
        let file = |name| self.leases.iter().find(|file| file.path == path(name));
        let duid = file(nic)?.text.lines().find(|line| line.starts_with("default-duid "))?;
        Some(Edit { path: path(bridge), old: file(bridge).map(|file| file.text.clone()), new: format!("{duid}\n") })
    }
}

fn is_of(stanza: &Stanza<'_>, name: &str) -> bool {
    stanza.head.words.starts_with(&["iface", name])
}

fn is_static_ipv6(stanza: &Stanza<'_>) -> bool {
    stanza.head.words.ends_with(&["inet6", "static"])
}

/// Returns a command that waits for a NIC's link, and succeeds in any case. Without a link, an IPv6 address stays
/// tentative, and `ifup` fails after 6 s.
fn await_carrier(nic: &str) -> String {
    format!("for s in $(seq {CARRIER_TIMEOUT_S}); do grep -qsx 1 /sys/class/net/{nic}/carrier && break; sleep 1; done")
}

/// Fails if a file says anything about the interfaces involved that [`rewrite`] would not preserve.
fn check(file: &ConfigFile, missing: &Missing<'_>) -> Result<(), Error> {
    let (nics, spare) = (missing.nics(), missing.spare_nics());
    let involved = [missing.nics(), missing.new_devices()].concat();
    // This also finds eno1 in "eno1.7", "eno1:0" and "/sys/class/net/eno1/".
    let mentions = |word: &&str| {
        word.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)).any(|part| involved.contains(&part))
    };
    let is_immovable = |line: &&Line<'_>| {
        let option = line.words[0];
        line.is_continued || !(option.starts_with("dns-") || MOVABLE_OPTIONS.split(' ').any(|known| known == option))
    };
    for Stanza { head, options } in &stanzas(&file.text) {
        let obstacle = match head.words[..] {
            ["source" | "source-directory", ..] => None,
            ["mapping" | "rename", ..] => Some(head),
            _ if head.is_continued && head.words.iter().any(mentions) => Some(head),
            ["auto" | "allow-auto" | "allow-hotplug", ref names @ ..] => {
                // A name with a slash is a pattern.
                names.iter().any(|name| name.contains('/') || (mentions(name) && !nics.contains(name))).then_some(head)
            }
            ["iface", name, "inet", "manual"] if spare.contains(&name) => options.first(),
            ["iface", name, "inet" | "inet6", "static" | "dhcp"] | ["iface", name, "inet6", "auto"]
                if missing.bridge.is_some() && name == missing.holder.name =>
            {
                options.iter().find(is_immovable)
            }
            _ => [head].into_iter().chain(options).find(|line| line.words.iter().any(mentions)),
        };
        if let Some(line) = obstacle {
            // The rest of the line may be a secret, such as a wireless key.
            leave_alone!("of line {} in {} ('{} …')", line.index + 1, file.path.display(), line.words[0]);
        }
    }
    Ok(())
}

fn rewrite(text: &str, missing: &Missing<'_>) -> String {
    let (nics, stanzas) = (missing.nics(), stanzas(text));
    let mut lines = Vec::from_iter(text.split_inclusive('\n').map(str::to_owned));
    for Stanza { head, .. } in &stanzas {
        match head.words[..] {
            ["iface", name, ..] if nics.contains(&name) => lines[head.index].clear(),
            ["auto" | "allow-auto" | "allow-hotplug", ..] if head.words.iter().any(|word| nics.contains(word)) => {
                let rest = Vec::from_iter(head.words.iter().copied().filter(|word| !nics.contains(word)));
                lines[head.index] = if rest.len() > 1 { rest.join(" ") + "\n" } else { String::new() };
            }
            _ => {}
        }
    }
    let own = Vec::from_iter(stanzas.iter().filter(|stanza| is_of(stanza, &missing.holder.name)));
    if let (Some(bridge), Some(first), Some(last)) = (missing.bridge, own.first(), own.last()) {
        let name = &bridge.name;
        lines[first.head.index] = format!("{BRIDGE_COMMENT}\nauto {name}\n");
        for Stanza { head, .. } in &own {
            lines[head.index] += &format!("iface {name} {}\n", head.words[2..].join(" "));
        }
        let mut append = |stanza: &Stanza<'_>, option: String| {
            let end = &mut lines[stanza.options.last().unwrap_or(&stanza.head).index];
            *end = format!("{}\n    {option}\n", end.trim_end());
        };
        // ifup and ifdown both take an interface's stanzas from the first to the last.
        for command in creation(bridge, missing) {
            append(first, format!("pre-up {command}"));
        }
        if own.iter().any(|stanza| is_static_ipv6(stanza)) {
            append(first, format!("pre-up {}", await_carrier(missing.uplink())));
        }
        for device in missing.new_devices() {
            append(last, format!("post-down ip link delete dev {device}"));
        }
    }
    lines.concat()
}

/// Returns the commands that create the bridge. They can be repeated, as after a failed `ifup`.
fn creation(bridge: &Bridge, missing: &Missing<'_>) -> Vec<String> {
    let (name, uplink, holder) = (&bridge.name, missing.uplink(), missing.holder);
    let (mac, mtu) = (&holder.mac, holder.mtu);
    // Without a fixed MAC address, a bridge takes the lowest of its ports', which changes as guests start.
    let add = |name: &str, kind: &str| {
        format!("[ -e /sys/class/net/{name} ] || ip link add name {name} address {mac} type {kind}")
    };
    let mut commands = Vec::new();
    if !bridge.bond.is_empty() {
        commands.push(add(BOND, &format!("bond mode {} miimon {BOND_MONITOR_MS}", bridge.bond_mode.kernel_name())));
        // The machine must also boot when one of the NICs is broken.
        for nic in missing.bonded() {
            commands
                .push(format!("ip link set dev {nic} down nomaster && ip link set dev {nic} master {BOND} || true"));
        }
        if bridge.bond_mode == BondMode::ActiveBackup {
            commands.push(format!("ip link set dev {BOND} type bond primary {} || true", holder.name));
        }
    }
    commands.push(add(name, "bridge vlan_filtering 1"));
    commands.push(format!("ip link set dev {uplink} mtu {mtu} master {name} up"));
    commands.extend(bridge.vlans.iter().map(|vlans| format!("bridge vlan add dev {uplink} vid {vlans}")));
    commands
}
