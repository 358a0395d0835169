//! Judges the facts about a machine, without I/O.

use std::time::Duration;

use agent::equipment::{Finding, Outcome, error, ok, warning};
use agent::host_names::Name;
use ha_rules::Times;
use hypervisor::{Accelerator, AcceleratorKind, SessionSupport};

use super::facts::{Bridge, Facts};

/// The round trip assumed between nodes on a LAN.
const ROUND_TRIP_DURATION: Duration = Duration::from_millis(1);

/// Returns the result of each check that applies.
pub fn judge(facts: &Facts) -> Vec<Finding> {
    let mut all: Vec<(&'static str, Outcome)> = Vec::new();
    all.extend(facts.accelerator.as_ref().map(|found| ("kvm", kvm(found))));
    all.extend(facts.fault_tolerance.as_ref().map(|support| ("ft", fault_tolerance(support))));
    all.extend(facts.bridge.as_ref().map(|(name, found)| ("bridge", bridge(facts, name, found))));
    all.push(("host", facts.host.judge_as_host_name()));
    all.extend(facts.names.iter().map(|name| ("name", other_name(facts, name))));
    all.extend([("ports", ports(facts)), ("fsync", fsync(facts))]);
    all.into_iter().map(|(check, outcome)| Finding::new(check, outcome)).chain(facts.equipment.judge()).collect()
}

fn kvm(found: &Accelerator) -> Outcome {
    match found.kind {
        AcceleratorKind::Kvm | AcceleratorKind::Xen => ok(found.why.as_str()),
        AcceleratorKind::Tcg => warning(
            format!("guests will be emulated, which is slow: {}", found.why),
            "Enable VT-x or AMD-V in the firmware, or nested virtualisation if this is a virtual machine.",
        ),
    }
}

/// Never a warning: the feature is optional, and `ft=on` is refused where it would not work.
fn fault_tolerance(support: &SessionSupport) -> Outcome {
    match &support.refusal {
        None => ok(format!("QEMU {} supports fault tolerance", support.version)),
        Some(why) => ok(format!("optional, and not available: {why}")),
    }
}

fn bridge(facts: &Facts, name: &str, found: &Result<Option<Bridge>, String>) -> Outcome {
    let create =
        "Create a bridge with 'cardume setup', name another with --bridge, or use --witness if no guests run here.";
    let found = match found {
        Ok(Some(found)) => found,
        Ok(None) => return error(format!("there is no bridge {name}"), create),
        Err(why) => return error(why.as_str(), create),
    };
    match (found.stp_delay, &facts.host.address) {
        _ if !found.is_up => error(
            format!("{name} is down"),
            format!("Run 'ip link set {name} up', and add 'auto {name}' to /etc/network/interfaces."),
        ),
        _ if let Some(table) = &found.dropped_by => warning(
            format!("the firewall's table '{table}' drops the packets of guests on {name}"),
            format!(
                "Accept packets from and to {name} in its forward chain, or set net.bridge.bridge-nf-call-iptables=0."
            ),
        ),
        (Some(delay), _) => warning(
            format!("{name} runs STP: a guest has no network for {} s after a start or a takeover", delay.as_secs()),
            "If the bridge has a single uplink, set 'bridge_stp off' in /etc/network/interfaces.",
        ),
        (None, Ok(own)) if facts.host.is_local && !own.is_loopback() && !found.addresses.contains(own) => warning(
            format!("this host's address {own} is not on {name}"),
            "Move it to the bridge, or give its interface to 'cardume cluster init' as --master-netdev.",
        ),
        _ => ok(format!("{name} is up, without STP")),
    }
}

fn other_name(facts: &Facts, Name { name, address, .. }: &Name) -> Outcome {
    let remedy = format!("Give {name} an IPv4 address of its own in DNS, or in /etc/hosts on every node.");
    // A short name and its fully qualified form may share an address.
    let conflicts = |other: &&Name| other.address == *address && other.name.split('.').next() != name.split('.').next();
    match (address, std::iter::once(&facts.host).chain(&facts.names).find(conflicts)) {
        (Err(why), _) => error(format!("{name} does not resolve: {why}"), remedy),
        (Ok(ip), _) if !network::address::is_usable(*ip) => {
            error(format!("{name} resolves to {ip}, which other machines can't reach"), remedy)
        }
        (Ok(ip), Some(other)) => error(format!("{name} and {} both resolve to {ip}", other.name), remedy),
        (Ok(ip), None) => ok(format!("{name} is {ip}")),
    }
}

fn ports(facts: &Facts) -> Outcome {
    let Some(unavailable) = &facts.unavailable_ports else { return ok("in use by this node's daemon") };
    if unavailable.is_empty() {
        return ok("the daemon's TCP ports are free; firewalls are not checked");
    }
    let each: Vec<String> = unavailable.iter().map(|(port, why)| format!("can't listen on {port}: {why}")).collect();
    error(each.join("; "), "Find the program that listens there with 'ss -tlnp', and stop it.")
}

fn fsync(facts: &Facts) -> Outcome {
    let latency = match &facts.fsync {
        Ok(latency) => *latency,
        Err(why) => {
            return error(why.as_str(), "Run this as root, and check that the file system is writable and not full.");
        }
    };
    let (ms, lease) = (latency.as_secs_f64() * 1e3, facts.lease_ms);
    let fitting = Times::fitting_lease(latency, ROUND_TRIP_DURATION).as_millis();
    if fitting <= u128::from(lease) {
        ok(format!("{ms:.1} ms, which suits the lease of {lease} ms"))
    } else if fitting <= u128::from(*model::LEASE_RANGE.end()) {
        warning(
            format!("{ms:.1} ms: an election can outlast the lease of {lease} ms, which pauses healthy guests"),
            format!(
                "Use a faster disk, or give --lease={fitting} to 'cardume cluster init' or 'cardume cluster modify'."
            ),
        )
    } else {
        error(format!("{ms:.1} ms, too slow for any lease"), "Put the state directory on a faster disk.")
    }
}

#[cfg(test)]
mod tests {
    use agent::equipment::{Equipment, Status};

    use super::*;

    fn name(name: &str, address: &str) -> Name {
        Name { name: name.into(), address: address.parse().map_err(|_| "unknown".to_owned()), is_local: true }
    }

    fn healthy() -> Facts {
        let br0 =
            Bridge { is_up: true, stp_delay: None, dropped_by: None, addresses: vec!["10.0.0.5".parse().unwrap()] };
        Facts {
            accelerator: Some(Accelerator { kind: AcceleratorKind::Kvm, why: String::new() }),
            fault_tolerance: Some(SessionSupport {
                refusal: Some("QEMU is too old".into()),
                version: "7.2.0".into(),
                accelerator: AcceleratorKind::Kvm,
                return_path: false,
            }),
            equipment: Equipment {
                missing_packages: Some(Vec::new()),
                missing_certificates: Some(Ok(Vec::new())),
                confined_swtpm: Some(Ok(())),
                networks: Some(Ok(())),
                clock_is_synchronised: true,
            },
            bridge: Some(("br0".into(), Ok(Some(br0)))),
            host: name("node01", "10.0.0.5"),
            names: vec![name("node02", "10.0.0.6")],
            unavailable_ports: Some(Vec::new()),
            fsync: Ok(Duration::from_millis(80)),
            lease_ms: 1300,
        }
    }

    fn br0(facts: &mut Facts) -> &mut Bridge {
        facts.bridge.as_mut().unwrap().1.as_mut().unwrap().as_mut().unwrap()
    }

    #[test]
    fn each_fault_gives_one_finding_with_a_remedy() {
        // A change to a healthy machine; the status and check of its only finding; a part of the finding's text.
        type Case = (fn(&mut Facts), &'static str, &'static str);
        let cases: &[Case] = &[
            (|_| {}, "", ""),
            (|it| (it.accelerator, it.bridge) = (None, None), "", ""),
            (|it| it.accelerator.as_mut().unwrap().kind = AcceleratorKind::Tcg, "warning kvm", "emulated"),
            (
                |it| it.equipment.missing_packages = Some(vec!["ovmf", "swtpm"]),
                "warning tools",
                "apt install ovmf swtpm",
            ),
            (
                |facts| facts.equipment.missing_certificates = Some(Ok(vec!["CA 2023"])),
                "warning uefi",
                "without CA 2023",
            ),
            (
                |facts| facts.equipment.missing_certificates = Some(Err("no key".into())),
                "warning uefi",
                "can't start: no key",
            ),
            (|facts| facts.equipment.confined_swtpm = Some(Err("denied".into())), "warning tpm", "local/usr.bin.swtpm"),
            (|it| it.equipment.networks = Some(Err("no VXLAN".into())), "warning nft", "no VXLAN"),
            (|it| it.bridge = Some(("br1".into(), Ok(None))), "error bridge", "no bridge br1"),
            (|it| br0(it).is_up = false, "error bridge", "ip link set br0 up"),
            (|it| br0(it).stp_delay = Some(Duration::from_secs(30)), "warning bridge", "30 s"),
            (|it| br0(it).dropped_by = Some("ip filter".into()), "warning bridge", "'ip filter' drops"),
            (|it| br0(it).addresses.clear(), "warning bridge", "--master-netdev"),
            (|it| it.host = name("node01", "127.0.1.1"), "error host", "loopback address 127.0.1.1"),
            (|it| it.host = name("node01", ""), "error host", "does not resolve"),
            (|it| it.host.is_local = false, "error host", "not an address of this machine"),
            (|it| it.names.push(name("node01.example.com", "10.0.0.5")), "", ""),
            (|it| it.names.push(name("cluster01", "10.0.0.5")), "error name", "cluster01 and node01"),
            (|it| it.names.push(name("cluster01", "127.0.0.1")), "error name", "can't reach"),
            (|it| it.names.push(name("cluster01", "")), "error name", "does not resolve"),
            (|it| it.unavailable_ports = None, "", ""),
            (|it| it.unavailable_ports = Some(vec![(5080, "in use".into())]), "error ports", "5080"),
            (|it| it.equipment.clock_is_synchronised = false, "warning clock", "chrony"),
            (|it| it.fsync = Ok(Duration::from_millis(200)), "warning fsync", "--lease=3000"),
            (|it| (it.fsync, it.lease_ms) = (Ok(Duration::from_millis(200)), 3000), "", ""),
            (|it| it.fsync = Ok(Duration::from_secs(10)), "error fsync", "any lease"),
            (|it| it.fsync = Err("read-only".into()), "error fsync", "read-only"),
        ];
        for (index, (change, expected, part)) in cases.iter().enumerate() {
            let mut facts = healthy();
            change(&mut facts);
            let found: Vec<Finding> = judge(&facts).into_iter().filter(|it| it.status != Status::Ok).collect();
            let kinds: Vec<String> = found.iter().map(|it| format!("{} {}", it.status.as_str(), it.check)).collect();
            assert_eq!(kinds.join(", "), *expected, "case {index}");
            for finding in found {
                let text = format!("{} {}", finding.message, finding.remedy.unwrap());
                assert!(text.contains(*part), "case {index}: {text}");
            }
        }
    }
}
