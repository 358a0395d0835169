//! An emulated machine, used as a person would: by its screen and keyboard, its serial port, and SSH.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::site::{Process, Site, eventually, image, succeed};

/// Without the features that are slow to emulate.
const CPU: &str = "max,-la57,-erms,-fsrm,-smap,-smep,-pku,-pks,-mpx,-umip";

#[derive(Clone, Copy, PartialEq)]
pub enum Firmware {
    Bios,
    SecureBoot,
}

#[derive(Clone, Copy)]
pub enum Medium {
    Stick,
    Cd,
}

#[derive(Clone, Copy)]
pub struct Model {
    pub name: &'static str,
    pub address: &'static str,
    pub firmware: Firmware,
    /// QEMU's device for each disk.
    pub controller: &'static str,
    /// Serial numbers, which also name the files.
    pub disks: &'static [&'static str],
}

pub struct Machine<'a> {
    site: &'a Site,
    model: Model,
    qemu: Process,
    monitor: BufReader<UnixStream>,
    /// How much of the serial port's output was consumed.
    position: usize,
}

impl Model {
    /// Powers the machine on. It ends when it restarts. A medium comes first in the boot order.
    pub fn start<'a>(self, site: &'a Site, medium: Option<Medium>) -> Machine<'a> {
        let Self { name, address, .. } = self;
        let host: u8 = address.rsplit('.').next().unwrap().parse().unwrap();
        site.sh(&format!(
            "ip link show {name} || ip tuntap add {name} mode tap; ip link set {name} master lan up; rm -f {name}.qmp"
        ));
        let mut options = format!(
            "-machine q35,smm=on -accel tcg -cpu {CPU} -m 2048 -nodefaults -no-reboot -display none -vga std \
             -serial stdio -qmp unix:{name}.qmp,server=on,wait=off -device virtio-rng-pci -device qemu-xhci \
             -netdev tap,id=lan,ifname={name},script=no,downscript=no \
             -device virtio-net-pci,netdev=lan,mac=52:54:00:00:00:{host:02x},romfile="
        );
        if self.firmware == Firmware::SecureBoot {
            site.sh(&format!("[ -e {name}.vars ] || cp /usr/share/OVMF/OVMF_VARS_4M.ms.fd {name}.vars"));
            options += &format!(
                " -global driver=cfi.pflash01,property=secure,value=on \
                 -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.secboot.fd \
                 -drive if=pflash,format=raw,file={name}.vars"
            );
        }
        options += match medium {
            Some(Medium::Stick) => " -drive if=none,id=medium,file=stick.raw,format=raw -device usb-storage",
            Some(Medium::Cd) => " -drive if=none,id=medium,file=cd.iso,media=cdrom -device ide-cd,bus=ide.5",
            None => "",
        };
        if medium.is_some() {
            options += ",drive=medium,bootindex=0";
        }
        for (index, serial) in self.disks.iter().enumerate() {
            site.sh(&format!("[ -e {serial}.qcow2 ] || qemu-img create -q -f qcow2 {serial}.qcow2 16G"));
            let bus = if self.controller == "ide-hd" { format!(",bus=ide.{index}") } else { String::new() };
            options += &format!(
                " -drive if=none,id={serial},file={serial}.qcow2,cache=unsafe,discard=unmap \
                 -device {},drive={serial},serial={serial},bootindex={}{bus}",
                self.controller,
                index + 1
            );
        }
        let log = File::options().create(true).append(true).open(site.path(format!("{name}.log"))).unwrap();
        let position = log.metadata().unwrap().len() as usize;
        let mut command = site.command("qemu-system-x86_64");
        let mut qemu = Process(command.args(options.split(' ')).stdin(Stdio::piped()).stdout(log).spawn().unwrap());
        // The directory's path may be too long for a socket.
        let dir = File::open(site.path(".")).unwrap();
        let monitor = eventually("QEMU's monitor", || {
            assert!(qemu.0.try_wait().unwrap().is_none(), "QEMU has ended: {options}");
            UnixStream::connect(format!("/proc/self/fd/{}/{name}.qmp", dir.as_raw_fd())).map_err(|it| it.to_string())
        });
        let mut machine = Machine { site, model: self, qemu, monitor: BufReader::new(monitor), position };
        machine.control("qmp_capabilities", json!({}));
        machine
    }
}

/// Writes the image to a stick, with files on its partition for answers.
pub fn stick(site: &Site, files: &[(&str, &str)]) -> Medium {
    fs::copy(image(), site.path("stick.raw")).unwrap();
    let table: Value = serde_json::from_str(&site.sh("sfdisk --json stick.raw")).unwrap();
    let start = table["partitiontable"]["partitions"][2]["start"].as_u64().unwrap();
    for (name, text) in files {
        fs::write(site.path(name), text).unwrap();
        site.sh(&format!("mcopy -i stick.raw@@{start}S {name} ::"));
    }
    Medium::Stick
}

impl Machine<'_> {
    fn control(&mut self, command: &str, arguments: Value) {
        writeln!(self.monitor.get_mut(), "{}", json!({ "execute": command, "arguments": arguments })).unwrap();
        let mut replies =
            (&mut self.monitor).lines().map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
        let reply = replies.find(|reply| reply.get("return").or(reply.get("error")).is_some()).unwrap();
        assert!(reply.get("return").is_some(), "{command}: {reply}");
    }

    /// Saves a picture of the screen, for a person to look at.
    pub fn picture(&mut self, name: &str) {
        self.control("screendump", json!({ "filename": format!("{name}.png"), "format": "png" }));
    }

    /// Returns the output of the serial port up to the end of a text.
    #[track_caller]
    pub fn expect(&mut self, wanted: &str) -> String {
        let log = self.site.path(format!("{}.log", self.model.name));
        let seen = eventually(wanted, || {
            let has_ended = self.qemu.0.try_wait().unwrap().is_some();
            let new = fs::read(&log).unwrap().split_off(self.position);
            if let Some(at) = new.windows(wanted.len()).position(|window| window == wanted.as_bytes()) {
                return Ok(new[..at + wanted.len()].to_vec());
            }
            let new = String::from_utf8_lossy(&new).into_owned();
            let has_failed =
                ["to begin again.", "to try again.", "again in a minute"].iter().any(|it| new.contains(it));
            assert!(!has_ended && !has_failed, "instead of '{wanted}':\n{new}");
            Err(new)
        });
        self.position += seen.len();
        String::from_utf8_lossy(&seen).into_owned()
    }

    pub fn send(&mut self, bytes: &str) {
        self.qemu.0.stdin.as_ref().unwrap().write_all(bytes.as_bytes()).unwrap();
    }

    /// Answers questions on the serial port, and returns all that it has shown.
    #[track_caller]
    pub fn converse(&mut self, dialogue: &[(&str, &str)]) -> String {
        let mut shown = String::new();
        for (question, answer) in dialogue {
            shown += &self.expect(question);
            self.send(&format!("{answer}\r"));
        }
        shown
    }

    /// Waits for a text on a screen in VGA's text mode.
    #[track_caller]
    pub fn expect_on_screen(&mut self, wanted: &str) {
        eventually(wanted, || {
            self.control("pmemsave", json!({ "val": 0xb8000, "size": 0x8000, "filename": "screen" }));
            let cells = fs::read(self.site.path("screen")).unwrap();
            let text = String::from_iter(cells.iter().step_by(2).map(|byte| char::from(*byte)));
            assert!(!text.contains("to begin again."), "instead of '{wanted}':\n{text}");
            if text.contains(wanted) { Ok(()) } else { Err(text) }
        });
    }

    /// Presses keys by their names on a US keyboard. `shift-7` is a combination.
    pub fn press<'k>(&mut self, keys: impl IntoIterator<Item = &'k str>) {
        for combination in keys {
            // In one batch, or a busy host would make a key repeat.
            let event =
                |key, down| json!({ "type": "key", "data": { "down": down, "key": { "type": "qcode", "data": key } } });
            let (downs, ups) = (combination.split('-'), combination.rsplit('-'));
            let events = Vec::from_iter(downs.map(|key| event(key, true)).chain(ups.map(|key| event(key, false))));
            self.control("input-send-event", json!({ "events": events }));
            // The keyboard's buffer holds only a few keys.
            std::thread::sleep(std::time::Duration::from_millis(150));
        }
    }

    /// Types a line of lower-case letters, digits and dots.
    pub fn type_line(&mut self, line: &str) {
        let keys = line.split("").filter(|key| !key.is_empty());
        self.press(keys.map(|key| if key == "." { "dot" } else { key }).chain(["ret"]));
    }

    /// Waits until the machine has restarted or powered off.
    pub fn await_end(mut self) {
        eventually("the machine's end", || self.qemu.0.try_wait().unwrap().ok_or_else(String::new));
    }

    pub fn ssh(&self, script: &str) -> Command {
        let mut ssh = self.site.command("ssh");
        let options = "-F /dev/null -i ../key -o BatchMode=yes -o ConnectTimeout=60 -o UserKnownHostsFile=known_hosts \
                       -o StrictHostKeyChecking=accept-new -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256";
        ssh.args(options.split(' ')).arg(format!("root@{}", self.model.address)).arg(format!("set -e; {script}"));
        ssh
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        succeed(&mut self.ssh(script))
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn await_success(&self, script: &str) -> String {
        eventually(script, || {
            let output = self.ssh(script).output().unwrap();
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if output.status.success() { Ok(text) } else { Err(text) }
        })
    }

    /// The power button would be lost if SSH is up before logind watches it.
    pub fn shut_down(self) {
        // The connection may end first.
        let _ = self.ssh("systemctl poweroff").status();
        self.await_end();
    }
}
