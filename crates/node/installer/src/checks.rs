//! The checks of the answers, which are the same for a person and for a file. Each error is a sentence for the user.

use std::net::Ipv4Addr;

use host_drives::Drive;
use host_setup::{Cidr, values};

use crate::answers::{Role, list};
use crate::hardware::{Hardware, Nic, holds_answers};
use crate::layout;

/// The C library ignores any more.
pub const MAX_DNS_SERVERS: usize = 3;
/// The kernel's limit.
const MAX_HOST_NAME: usize = 64;

pub fn keyboard(text: &str, hardware: &Hardware) -> Result<String, String> {
    let found = hardware.keyboards.iter().find(|layout| layout.eq_ignore_ascii_case(text));
    found.cloned().ok_or_else(|| format!("'{text}' is no keyboard layout. There are: {}", list(&hardware.keyboards)))
}

/// Takes a zone, or only its city.
pub fn time_zone(text: &str, hardware: &Hardware) -> Result<String, String> {
    let wanted = format!("/{}", text.replace(' ', "_").to_lowercase());
    let mut zones = hardware.time_zones.iter().filter(|zone| format!("/{}", zone.to_lowercase()).ends_with(&wanted));
    match (zones.next(), zones.next()) {
        (Some(zone), None) => Ok(zone.clone()),
        _ => Err(format!("'{text}' is no time zone; give one such as Europe/Lisbon, or its city")),
    }
}

pub fn password(text: &str) -> Result<String, String> {
    if !(8..=256).contains(&text.chars().count()) || text.contains(char::is_control) {
        return Err("a password has 8 to 256 characters, and no control character".into());
    }
    Ok(text.to_owned())
}

pub fn password_hash(text: &str) -> Result<String, String> {
    let is_hash = ["$y$", "$6$"].iter().any(|method| text.starts_with(method))
        && text.rsplit('$').next().is_some_and(|hash| [43, 86].contains(&hash.len()))
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"$./=".contains(&byte));
    if is_hash { Ok(text.to_owned()) } else { Err("this is not what 'openssl passwd -6' or 'mkpasswd' prints".into()) }
}

/// A mistyped key could lock the owner out, so OpenSSH judges it.
pub fn ssh_key(text: &str) -> Result<String, String> {
    let is_one_key = ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| text.starts_with(kind))
        && !text.contains(char::is_control)
        && crate::program(&["ssh-keygen", "-l", "-f", "-"]).input(text).run_blocking().is_ok();
    if is_one_key { Ok(text.to_owned()) } else { Err("this is not the line of a file such as id_ed25519.pub".into()) }
}

pub fn host_name(text: &str) -> Result<String, String> {
    if text.len() > MAX_HOST_NAME || text.contains('_') {
        return Err(format!("a host name has at most {MAX_HOST_NAME} letters, digits, '-' and '.'"));
    }
    values::host_name(&text.to_ascii_lowercase())
}

/// Returns why the system can't be installed on a drive.
pub fn obstacle(drive: &Drive, role: Role) -> Option<String> {
    if drive.contents.iter().any(holds_answers) {
        return Some("it is the installer's medium".into());
    }
    if let Some(user) = &drive.used_by {
        return Some(format!("it is {user}"));
    }
    let least = layout::least_size(role);
    (drive.size < least).then(|| format!("it is smaller than {} GiB", least >> 30))
}

pub fn disks(chosen: &[&Drive], role: Role) -> Result<Vec<Drive>, String> {
    match chosen {
        [first, second] if first.device == second.device => return Err(format!("{first} is named twice")),
        [_] | [_, _] => {}
        _ => return Err("choose one disk, or two for a RAID1".into()),
    }
    let check = |drive: &&Drive| match obstacle(drive, role) {
        Some(why) => Err(format!("{drive} can't be used: {why}")),
        None => Ok((*drive).clone()),
    };
    chosen.iter().map(check).collect()
}

/// Takes a name or a MAC address.
pub fn nic<'a>(text: &str, hardware: &'a Hardware) -> Result<&'a Nic, String> {
    let is_named = |nic: &&Nic| nic.interface.name == text || nic.interface.mac.eq_ignore_ascii_case(text);
    let names = list(hardware.nics.iter().map(|nic| &nic.interface.name));
    hardware.nics.iter().find(is_named).ok_or_else(|| format!("'{text}' is not among this machine's NICs: {names}"))
}

/// Checks the address of a gateway, or the master IP.
pub fn neighbour(text: &str, own: Cidr) -> Result<Ipv4Addr, String> {
    match values::address(text)? {
        ip if ip != own.ip && own.has_host(ip) => Ok(ip),
        ip => Err(format!("{ip} is not another address on the network of {own}")),
    }
}

pub fn dns<'a>(servers: impl IntoIterator<Item = &'a str>) -> Result<Vec<Ipv4Addr>, String> {
    let servers: Vec<_> = servers.into_iter().map(values::address).collect::<Result<_, _>>()?;
    if servers.len() > MAX_DNS_SERVERS { Err(format!("give at most {MAX_DNS_SERVERS} servers")) } else { Ok(servers) }
}
