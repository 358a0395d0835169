//! The configuration files that follow from the answers.

use anyhow::Context as _;

use crate::answers::Answers;
use crate::first_boot::{self, Pending};

/// Returns each file's path below the root, its mode and its text.
pub fn files(answers: &Answers) -> anyhow::Result<Vec<(&'static str, u32, String)>> {
    let Answers { name, nic, address, .. } = answers;
    let short_name = name.split_once('.').map(|(short, _)| format!(" {short}")).unwrap_or_default();
    let hosts = format!("127.0.0.1 localhost\n::1 localhost\n{} {name}{short_name}\n", address.ip);
    let gateway = answers.gateway.map(|gateway| format!("Gateway={gateway}\n")).unwrap_or_default();
    // `cardume setup` moves these settings to its bridge.
    let network = format!("[Match]\nName={nic}\n\n[Network]\nAddress={address}\n{gateway}");
    let pending = Pending { console: answers.serial_console.clone(), setup: answers.setup.clone() };
    let mut files = vec![
        ("etc/hostname", 0o644, format!("{name}\n")),
        ("etc/hosts", 0o644, hosts),
        ("etc/systemd/network/50-uplink.network", 0o644, network),
        ("etc/resolv.conf", 0o644, answers.dns.iter().map(|server| format!("nameserver {server}\n")).collect()),
        ("etc/default/keyboard", 0o644, keyboard(&answers.keyboard)),
        ("etc/default/grub", 0o644, grub(answers.serial_console.as_deref())),
        (first_boot::PENDING.trim_start_matches('/'), 0o600, serde_json::to_string(&pending)?),
    ];
    files.push(match &answers.root_ssh_keys[..] {
        [] => ("etc/ssh/sshd_config.d/root-password.conf", 0o644, ROOT_BY_PASSWORD.to_owned()),
        keys => ("root/.ssh/authorized_keys", 0o600, keys.join("\n") + "\n"),
    });
    Ok(files)
}

const ROOT_BY_PASSWORD: &str =
    "# The installer was given no key. Delete this file once root has one.\nPermitRootLogin yes\n";

fn keyboard(layout: &str) -> String {
    format!("XKBMODEL=\"pc105\"\nXKBLAYOUT=\"{layout}\"\nXKBVARIANT=\"\"\nXKBOPTIONS=\"\"\nBACKSPACE=\"guess\"\n")
}

fn grub(serial_console: Option<&str>) -> String {
    let common = "GRUB_TIMEOUT=3\nGRUB_DISTRIBUTOR=Debian\nGRUB_CMDLINE_LINUX_DEFAULT=\"quiet\"\n";
    let Some(port) = serial_console else { return format!("{common}GRUB_TERMINAL=console\n") };
    let unit = port.trim_start_matches("ttyS");
    format!(
        "{common}GRUB_CMDLINE_LINUX=\"console=tty0 console={port},115200\"\n\
         GRUB_TERMINAL=\"console serial\"\nGRUB_SERIAL_COMMAND=\"serial --unit={unit} --speed=115200\"\n"
    )
}

/// Gives the installer itself the layout, so that a password has the keys that it will have later.
pub fn use_keyboard(layout: &str) -> anyhow::Result<()> {
    std::fs::write("/etc/default/keyboard", keyboard(layout)).context("can't set the keyboard")?;
    crate::execute(&["setupcon", "--keyboard-only", "--force"]).map(drop)
}
