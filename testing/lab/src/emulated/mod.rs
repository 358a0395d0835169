//! Nodes that are whole machines: QEMU emulates a processor, and Debian with its own kernel runs on it. What the machine
//! below lacks is there: Xen, LVM, the kernel's DRBD, KVM. And a node that is killed loses its page cache.
//!
//! Such a node is a set of namespaces as any other one, with QEMU in it where the others have the daemon:
//!
//! ```text
//!  node01's namespaces                       ┌────────── QEMU ──────────┐
//!   up0 ── lan ── tap-lan ───────────────────┤ up0 ── br0 10.0.0.5      │
//!   rep ── repl ─ tap-rep ───────────────────┤ rep        10.1.0.5      │
//!                 tap-ctl 169.254.77.1 ──────┤ ctl        169.254.77.2  │
//!                                            └──────────────────────────┘
//! ```
//!
//! So cables are cut, and plugs pulled, in the same way. The lab's commands go in by ssh through `ctl`, which nothing cuts.

mod image;
mod scripts;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use network::netns::NetNs;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::layout::{self, Files};
use crate::mounts::BIN;
use crate::sys::Terminal;
use crate::{Node, exec};

pub(crate) use image::{ensure, ensure_debootstrap, need_guest_files, tools};

/// Memory of such a node, in MiB.
const MEMORY: u32 = 1400;
/// What of it Xen leaves to the node's own system.
const DOM0_MEMORY: u32 = 700;
/// The processor, without what is slow when it is emulated. With "fast strings" (`erms`, `fsrm`) memory is copied byte by
/// byte, which halves the speed of a pipe.
const CPU: &str = "max,-la57,-erms,-fsrm,-smap,-smep,-pku,-pks,-mpx,-umip";
/// Size of the disk on which a node has its volume group, in bytes. It takes what is written.
const VOLUMES: u64 = 8 << 30;
/// How long such a machine may take to boot. It takes 6 to 25 s on two good cores, and minutes on busy ones.
const BOOT: Duration = Duration::from_secs(300);
/// How long it may take to be switched off.
const OFF: Duration = Duration::from_secs(600);
/// The daemon's socket, in the machine and in the namespaces around it.
const API_SOCKET: &str = "/run/cardume/api.sock";
/// The node, for the lab's own commands.
const INSIDE: &str = "169.254.77.2";
/// The connection that these commands share: an emulated processor needs a moment for each new one.
const SHARED: &str = "/run/ssh-to-node";

/// What the nodes of a lab are, if they are whole machines.
#[derive(Debug, Clone, Default)]
pub struct Emulated {
    /// They run Xen, and their system is its first domain.
    pub xen: bool,
    /// A Debian package with Cardume to be installed on them. Without one they run the lab's own program.
    pub package: Option<PathBuf>,
}

/// One node that is a whole machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    /// It runs Xen.
    pub xen: bool,
    /// Its first process is systemd; else a small script.
    pub systemd: bool,
    /// How many processors it has.
    pub processors: u8,
}

/// The machine's disks, as QEMU sees them in the node's namespaces. They are in its state directory.
const ROOT: &str = "/var/lib/cardume/root.qcow2";
const DATA: &str = "/var/lib/cardume/volumes.raw";

impl Machine {
    /// The one with that index, of so many.
    pub fn new(xen: bool, index: usize, count: u8) -> Self {
        // In a cluster under Xen one is for guests: beside two that boot, its scripts for a disk took longer than xl waits. But
        // with two, the BIOS of a fully virtualised guest takes minutes, where it takes seconds with one.
        let processors = if xen && count > 1 { 2 } else { 1 };
        // Of two nodes one has systemd and the other has not: Cardume has to live with both.
        Self { xen, systemd: index.is_multiple_of(2), processors }
    }

    /// Makes its disks, if it has none yet.
    pub fn make_disks(self, files: &Files, name: &str) -> Result<(), Error> {
        let place = |path: &str| files.state(name).join(Path::new(path).file_name().unwrap_or_default());
        let (root, data) = (place(ROOT), place(DATA));
        if root.exists() {
            return Ok(());
        }
        let base = image::folder().join("root.ext4");
        let arguments: [&OsStr; 7] = ["create", "-q", "-f", "qcow2", "-F", "raw", "-b"].map(OsStr::new);
        run(Command::new("qemu-img").args(arguments).arg(base).arg(root))?;
        let file = fs::File::create(&data).map_err(Error::file("create", &data))?;
        file.set_len(VOLUMES).map_err(Error::file("enlarge", &data))
    }

    /// The command that is the machine. It ends when the machine is switched off.
    pub fn command(self, name: &str, address: Ipv4Addr) -> Vec<String> {
        let image = image::folder();
        let file = |name: &str| image.join(name).display().to_string();
        let init = if self.systemd { "/sbin/init" } else { "/usr/sbin/lab-node" };
        let console = if self.xen { "hvc0" } else { "ttyS0" };
        let arguments = format!(
            "console={console} quiet panic=5 mitigations=off random.trust_cpu=on net.ifnames=0 tsc=reliable \
             init_on_alloc=0 audit=0 systemd.show_status=no root=/dev/vda rw init={init} \
             lab.name={name} lab.address={address}"
        );
        let mut command: Vec<String> = ["qemu-system-x86_64", "-name", name].map(str::to_owned).to_vec();
        let mut add = |words: &[&str]| command.extend(words.iter().map(|word| (*word).to_owned()));
        add(&[
            "-machine",
            "pc",
            "-accel",
            "tcg,thread=multi,tb-size=512",
            "-smp",
            &self.processors.to_string(),
            "-m",
            &MEMORY.to_string(),
        ]);
        add(&["-display", "none", "-nodefaults", "-no-user-config", "-serial", "file:/var/log/cardume/console.log"]);
        if self.xen {
            // Each interrupt empties the emulator's caches: timers are gathered into a hundred a second.
            let xen = format!(
                "com1=115200 console=com1 dom0_mem={DOM0_MEMORY}M,max:{DOM0_MEMORY}M dom0_max_vcpus=1 dom0_vcpus_pin \
                 loglvl=warning guest_loglvl=none no-real-mode spec-ctrl=no xpti=no pv-l1tf=no bootscrub=0 \
                 timer_slop=10000000"
            );
            // Without what Xen's interpreter of instructions does not know: the timer's RDTSCP, AVX.
            add(&["-cpu", &format!("{CPU},-rdtscp,-avx,-avx2,-xsave"), "-kernel", &file("xen"), "-append", &xen]);
            add(&["-initrd", &format!("{} {arguments},{}", file("vmlinux"), file("initrd.img"))]);
        } else {
            add(&["-cpu", CPU, "-kernel", &file("vmlinux"), "-append", &arguments]);
            add(&["-initrd", &file("initrd.img")]);
        }
        // The machine's own page cache is what a pulled plug loses; what QEMU has written the host keeps.
        for (disk, format, options) in
            [(ROOT, "qcow2", ""), (DATA, "raw", ""), (&*format!("{BIN}/{}", image::TOOLS), "raw", ",readonly=on")]
        {
            let id = Path::new(disk).file_stem().unwrap_or_default().to_string_lossy();
            add(&["-drive", &format!("file={disk},if=none,id={id},format={format},cache=unsafe{options}")]);
            add(&["-device", &format!("virtio-blk-pci,drive={id}")]);
        }
        for (tap, mac) in taps(address) {
            add(&["-netdev", &format!("tap,id={tap},ifname={tap},script=no,downscript=no")]);
            add(&["-device", &format!("virtio-net-pci,netdev={tap},mac={},romfile=", text(mac))]);
        }
        add(&["-device", "virtio-rng-pci"]);
        command
    }
}

/// The machine's cards, with the hardware addresses by which it knows them.
fn taps(address: Ipv4Addr) -> [(&'static str, [u8; 6]); 3] {
    let [_, _, _, host] = address.octets();
    let control = Ipv4Addr::new(10, 2, 0, host);
    [
        ("tap-lan", layout::mac(address)),
        ("tap-rep", layout::mac(layout::replication(address))),
        ("tap-ctl", layout::mac(control)),
    ]
}

fn text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Joins the ends of the node's cables, `up0` and `rep`, to the machine's cards.
pub(crate) fn connect(inside: &NetNs, name: &str) -> Result<(), Error> {
    let lines = "\
        tuntap add dev tap-lan mode tap\n\
        tuntap add dev tap-rep mode tap\n\
        tuntap add dev tap-ctl mode tap\n\
        link add lan type bridge forward_delay 0 stp_state 0 mcast_snooping 0\n\
        link add repl type bridge forward_delay 0 stp_state 0 mcast_snooping 0\n\
        link set up0 master lan up\n\
        link set tap-lan master lan up\n\
        link set rep master repl up\n\
        link set tap-rep master repl up\n\
        link set lan up\n\
        link set repl up\n\
        link set lo up\n\
        address add 169.254.77.1/30 dev tap-ctl\n\
        link set tap-ctl up\n";
    let result = inside.run(|| {
        let mut command = Command::new("ip");
        command.args(["-batch", "-"]);
        run_with(&mut command, lines)
    });
    result.map_err(Error::network("enter", name))?
}

/// A command inside the machine, as one in the node's namespaces.
pub(crate) fn inside(args: &[OsString], env: &[(OsString, OsString)], terminal: Terminal) -> Vec<OsString> {
    let quote = |word: &OsStr| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''"));
    let mut line = "exec env".to_owned();
    let path = format!("/lab/bin:{}", exec::PATH);
    line.push_str(&format!(" PATH={path} HOME=/root USER=root LANG=C.UTF-8"));
    for (name, value) in env {
        line.push_str(&format!(" {}={}", name.to_string_lossy(), quote(value)));
    }
    for word in args {
        line.push(' ');
        line.push_str(&quote(word));
    }
    // Once: a terminal there if there is one here.
    let mut command = ssh(&[if terminal == Terminal::OnStdin { "-tt" } else { "-t" }]);
    command.extend([format!("root@{INSIDE}").into(), line.into()]);
    command
}

fn ssh(options: &[&str]) -> Vec<OsString> {
    let key = image::folder().join("key").display().to_string();
    let mut command: Vec<OsString> = ["ssh", "-F", "none", "-i", &key, "-S", SHARED].map(OsString::from).to_vec();
    for option in ["StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR", "ConnectTimeout=5"] {
        command.extend(["-o".into(), option.into()]);
    }
    command.extend(options.iter().map(OsString::from));
    command
}

/// Waits until the machine has booted and takes commands.
pub(crate) fn wait_until_up(node: &Node, console: &Path) -> Result<(), Error> {
    let started = Instant::now();
    // The daemon's socket is where that of any other node is.
    let socket = format!("{API_SOCKET}:127.0.0.1:5079");
    let mut connect: Vec<OsString> =
        ["sh", "-c", "mkdir -p /run/cardume && rm -f /run/cardume/api.sock && exec \"$@\"", "sh"]
            .map(OsString::from)
            .to_vec();
    connect.extend(ssh(&["-f", "-N", "-M", "-L", &socket, "-o", "ServerAliveInterval=15"]));
    connect.push(format!("root@{INSIDE}").into());
    loop {
        // Outside the machine, in its namespaces.
        let output = node.around(connect.clone()).timeout(BOOT).output()?;
        if output.status.success() {
            return install(node);
        }
        if started.elapsed() > BOOT {
            return Err(Error::Timeout {
                what: "boot".to_owned(),
                node: node.name.clone(),
                after: BOOT,
                seen: format!("{}{}", output.stderr, crate::cluster::tail(console)),
            });
        }
        // Nothing tells when a machine listens but trying.
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Installs Cardume's package, if there is one and it is not there yet.
fn install(node: &Node) -> Result<(), Error> {
    let script = "[ ! -e /lab/cardume.deb ] || [ -x /usr/bin/cardume ] || dpkg --install /lab/cardume.deb";
    let output = node.exec(["sh", "-c", script])?;
    if output.status.success() {
        return Ok(());
    }
    let command = format!("dpkg --install cardume.deb on {}", node.name);
    Err(Error::Program { command, message: format!("{}{}", output.stdout, output.stderr) })
}

/// Switches the machine off in good order. Its process, and with it the node, may end at once or be left to be ended.
pub(crate) fn switch_off(node: &Node) -> Result<(), Error> {
    // Only the package's unit empties the node by itself. systemd knows the word; the small script takes the signal.
    let script = "systemctl --quiet is-active cardume-guests.service 2>/dev/null || cardume prepare-shutdown
        if [ -d /run/systemd/system ]; then systemctl poweroff; else kill -TERM 1; fi";
    node.command(["sh", "-c", script]).timeout(OFF).output()?;
    let started = Instant::now();
    while node.pid().is_ok() {
        if started.elapsed() > OFF {
            let (what, node) = ("power-off of the machine".to_owned(), node.name.clone());
            return Err(Error::Timeout { what, node, after: OFF, seen: String::new() });
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Waits until Cardume's daemon takes local commands.
pub(crate) fn wait_for_daemon(node: &Node) -> Result<(), Error> {
    // Only trying tells whether somebody listens on a socket.
    let wait = "until socat -u OPEN:/dev/null UNIX-CONNECT:/run/cardume/api.sock 2>/dev/null; do sleep 0.2; done";
    node.command(["sh", "-c", wait]).timeout(BOOT).output().map(drop)
}

fn run(command: &mut Command) -> Result<(), Error> {
    run_with(command, "")
}

/// Runs a program of the machine below.
fn run_with(command: &mut Command, input: &str) -> Result<(), Error> {
    use std::io::Write as _;
    use std::process::Stdio;

    let line = format!("{command:?}").replace('"', "");
    let failed = |message: String| Error::Program { command: line.clone(), message };
    let io = |error: std::io::Error| failed(error.to_string());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(io)?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).map_err(io)?;
    }
    let output = child.wait_with_output().map_err(io)?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
