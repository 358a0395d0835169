//! The stages that need only one machine.

use std::path::PathBuf;

use super::machine::{Firmware, Machine, Medium, Model, stick};
use super::site::{Site, image, stage};
use super::{NODE01, NODE02, PASSWORD, WITNESS};

/// Makes a drive with what a careless system would write to: a journal that needs its replay.
fn make_bystander(site: &Site, serial: &str) -> String {
    site.sh(&format!(
        "truncate -s 16G raw; echo start=2048,size=131072 | sfdisk -q raw
         truncate -s 64M part; mkfs.ext4 -q -L photos part; debugfs -w -R 'feature needs_recovery' part
         dd if=part of=raw bs=1M seek=1 conv=notrunc; qemu-img convert -O qcow2 raw {serial}.qcow2; rm raw part"
    ));
    hash(site, serial)
}

/// Of the whole file, so of an overlay it also shows a write of the same bytes.
fn hash(site: &Site, serial: &str) -> String {
    site.sh(&format!("sha256sum {serial}.qcow2"))
}

fn answer_file(site: &Site, Model { name, address, disks, .. }: Model) -> String {
    let (disks, key) = (&disks[1..], site.public_key());
    // As Notepad saves it.
    format!(
        "\u{feff}disks = {disks:?}\r\nrole = 'first'\r\nname = '{name}'\r\naddress = '{address}/24'\r\n\
         root_ssh_keys = ['{key}']\r\nserial_console = 'ttyS0'\r\nroot_password = '{PASSWORD}'\r\n\
         master_ip = '10.0.0.20'\r\nweb_password = '{PASSWORD}'\r\ninit_options = ['--lease=30000']\r\n"
    )
}

/// Returns what the installer has shown.
fn install_by_serial_port(site: &Site, machine: &mut Machine<'_>, model: Model) -> String {
    machine.converse(&[
        ("on this console.", ""),
        ("[us]: ", ""),
        ("[UTC]: ", "lisbon"),
        ("root [none]: ", &site.public_key()),
        ("console [none]: ", PASSWORD),
        ("Once more: ", PASSWORD),
        ("[first]: ", "server"),
        ("RAID1: ", &model.disks[1..].join(" ")),
        ("Host name", model.name),
        ("10.0.0.5/24: ", model.address),
        ("Gateway [none]: ", ""),
        ("DNS servers [none]: ", ""),
        ("or 'no': ", "erase"),
        ("Press Enter to restart.", ""),
    ])
}

pub fn node02_installed() -> PathBuf {
    stage("node02-installed", &[], |site| {
        let bystander = make_bystander(site, "DATA-2");
        let mut machine = NODE02.start(site, Some(stick(site, &[])));
        let shown = install_by_serial_port(site, &mut machine, NODE02);
        for text in ["QEMU NVMe Ctrl, 16.0 GiB, serial number DATA-2", "ext4 'photos'", "it is the installer's medium"]
        {
            assert!(shown.contains(text), "{text}: {shown}");
        }
        assert!(!shown.contains(PASSWORD), "{shown}");
        machine.await_end();
        assert_eq!(hash(site, "DATA-2"), bystander);
        site.sh(&format!("cmp stick.raw '{}'; rm stick.raw", image().display()));
    })
}

#[test]
fn a_raid1_is_installed_by_the_serial_port_with_secure_boot() {
    node02_installed();
}

pub fn node01_installed() -> PathBuf {
    stage("node01-installed", &[], |site| {
        let bystander = make_bystander(site, "DATA-1");
        let files = [NODE02, NODE01].map(|model| answer_file(site, model));
        let stick = stick(site, &[("node02.toml", &files[0]), ("node01.toml", &files[1])]);
        let mut machine = NODE01.start(site, Some(stick));
        machine.expect("Copying the system .....");
        drop(machine);

        let mut machine = NODE01.start(site, Some(stick));
        assert!(machine.expect("Copying the system").contains("linux_raid_member"));
        machine.picture("unattended");
        machine.expect("Cardume is installed.");
        machine.await_end();
        assert_eq!(hash(site, "DATA-1"), bystander);
        site.sh("rm stick.raw");
    })
}

#[test]
fn an_unattended_installation_that_loses_power_is_repeated() {
    node01_installed();
}

pub fn witness_installed() -> PathBuf {
    stage("witness-installed", &[], |site| {
        let mut machine = WITNESS.start(site, Some(stick(site, &[])));
        let dialogue = [
            ("on this console.", ""),
            ("[us]:", "de"),
            ("[UTC]:", "berlin"),
            ("root [none]:", ""),
            // On a German keyboard, this is "zzzzzzzz".
            ("by SSH:", "yyyyyyyy"),
            ("Once more:", "yyyyyyyy"),
            ("[first]:", "witness"),
            ("RAID1 [1]:", ""),
            ("[witness]:", ""),
            ("10.0.0.5/24:", WITNESS.address),
            ("Gateway [none]:", ""),
            ("DNS servers [none]:", ""),
            ("or 'no':", "erase"),
            ("Press Enter to restart.", ""),
        ];
        for (index, (question, answer)) in dialogue.into_iter().enumerate() {
            machine.expect_on_screen(question);
            machine.picture(&format!("screen-{index:02}"));
            machine.type_line(answer);
        }
        machine.await_end();
        site.sh("rm stick.raw");

        let machine = WITNESS.start(site, None);
        site.sh("printf '#!/bin/sh\\necho zzzzzzzz\\n' >askpass; chmod +x askpass");
        super::site::eventually("a login by password", || {
            let mut ssh = site.command("ssh");
            ssh.args(["-F/dev/null", "-oUserKnownHostsFile=known_hosts", "-oStrictHostKeyChecking=accept-new"]);
            ssh.args([
                format!("root@{}", WITNESS.address),
                format!("echo {} >.ssh/authorized_keys", site.public_key()),
            ]);
            let output = ssh.envs([("SSH_ASKPASS", "./askpass"), ("SSH_ASKPASS_REQUIRE", "force")]).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
        });
        machine.run("test ! -e /sys/firmware/efi; date +%Z | grep CE; ! findmnt /var/lib/cardume/disks");
        machine.shut_down();
    })
}

#[test]
fn one_disk_is_installed_on_the_screen_with_bios() {
    witness_installed();
}

#[test]
fn a_stick_that_is_left_in_erases_nothing_and_a_person_can_install_again() {
    stage("stick-left-in", &[node01_installed], |site| {
        let stick = stick(site, &[("node01.toml", &answer_file(site, NODE01))]);
        let machine = NODE01.start(site, Some(stick));
        let first_id = machine.await_success("cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key.pub");
        machine.shut_down();

        let before = Vec::from_iter(NODE01.disks.iter().map(|serial| hash(site, serial)));
        let mut machine = NODE01.start(site, Some(stick));
        machine.expect("Start the installed system");
        machine.press(["down", "ret"]);
        machine.expect("has a finished installation");
        assert!(NODE01.disks.iter().map(|serial| hash(site, serial)).eq(before.iter().cloned()));
        assert!(install_by_serial_port(site, &mut machine, NODE01).contains("an installation of Cardume"));
        machine.await_end();
        assert_eq!(hash(site, "DATA-1"), before[0]);

        site.sh("rm known_hosts stick.raw");
        let second_id = NODE01.start(site, None).await_success("cat /etc/machine-id /etc/ssh/ssh_host_ed25519_key.pub");
        assert!(first_id.lines().all(|line| !second_id.contains(line)), "{first_id}{second_id}");
    });
}

#[test]
fn each_disk_boots_alone_with_new_firmware_of_either_kind() {
    stage("each-disk-alone", &[node01_installed], |site| {
        site.sh("rm node01.vars");
        for (disks, firmware) in [(&["SATA-B"], Firmware::SecureBoot), (&["SATA-A"], Firmware::Bios)] {
            let machine = Model { disks, firmware, ..NODE01 }.start(site, None);
            machine
                .await_success("findmnt -t xfs /var/lib/cardume/disks; test $(grep -c '\\[2/1\\]' /proc/mdstat) = 2");
            let lockdown = machine.run("cat /sys/kernel/security/lockdown");
            assert_eq!(lockdown.contains("[integrity]"), firmware == Firmware::SecureBoot, "{lockdown}");
        }
    });
}

#[test]
fn the_image_also_starts_as_a_cd() {
    stage("cd", &[], |site| {
        std::os::unix::fs::symlink(image(), site.path("cd.iso")).unwrap();
        for firmware in [Firmware::Bios, Firmware::SecureBoot] {
            Model { firmware, ..WITNESS }.start(site, Some(Medium::Cd)).expect("on this console.");
        }
    });
}

#[test]
fn the_image_holds_no_identity_and_lists_its_packages() {
    stage("contents", &[], |site| {
        site.sh(&format!(
            "xorriso -osirrox on -indev '{}' -extract /system.squashfs system -extract /packages.txt packages.txt
             unsquashfs -q -n -d root system etc root var/lib/dbus var/lib/cardume var/lib/systemd; rm system",
            image().display()
        ));
        assert_eq!(site.sh("cd root; grep -rlI 'PRIVATE KEY' . || true; cat etc/machine-id"), "");
        assert_eq!(site.sh("cd root; find . -name machine-id -size +0 -o -name random-seed -o -name resolv.conf"), "");
        assert_eq!(site.sh("grep ^root: root/etc/shadow | cut -d: -f2"), "*\n");
        let sources = site.sh("cat root/etc/apt/sources.list.d/* | grep ^URIs");
        assert_eq!(sources, "URIs: http://deb.debian.org/debian\nURIs: http://deb.debian.org/debian-security\n");
        site.sh("! grep -ri proxy root/etc/apt; grep -q '^shim-signed .* shim-signed ' packages.txt");
    });
}
