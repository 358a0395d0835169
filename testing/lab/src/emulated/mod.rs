//! Emulated nodes: QEMU emulates a whole machine, which runs Debian with its own kernel. This provides what the host
//! may lack (Xen, LVM, kernel DRBD, KVM), and a killed node loses its page cache.
//!
//! An emulated node is a set of namespaces like any other node, with QEMU in place of the daemon:
//!
//! ```text
//!  node01's namespaces                       ┌────────── QEMU ──────────┐
//!   up0 ── lan ── tap-lan ───────────────────┤ up0 ── br0 10.0.0.5      │
//!   rep ── repl ─ tap-rep ───────────────────┤ rep        10.1.0.5      │
//!                 tap-ctl 169.254.77.1 ──────┤ ctl        169.254.77.2  │
//!                                            └──────────────────────────┘
//! ```
//!
//! Link faults and power failures thus work the same way. Commands enter by SSH through `ctl`, which has no faults.

mod image;
mod scripts;
mod tsc;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use network::netns::NetNs;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::layout::{self, Files};
use crate::mounts::BIN;
use crate::sys::Terminal;
use crate::{Node, exec};

pub(crate) use image::{build_tools_disk, ensure, ensure_debootstrap, require_guest_files};

/// The memory of an emulated node.
const MEMORY_MIB: u32 = 1400;
/// The part of that memory that Xen gives to dom0.
const DOM0_MEMORY_MIB: u32 = 700;
/// The CPU model, without features that are slow to emulate. With "fast strings" (`erms`, `fsrm`), memory is copied
/// byte by byte, which halves pipe throughput.
const CPU: &str = "max,-la57,-erms,-fsrm,-smap,-smep,-pku,-pks,-mpx,-umip";
/// The size of the sparse disk that holds a node's volume group.
const VOLUME_DISK_BYTES: u64 = 8 << 30;
/// How long a machine may take to boot. It takes 6 to 25 s on two idle cores, and minutes on busy ones.
const BOOT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a machine may take to power off.
const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a machine may take to print its logs.
const LOGS_TIMEOUT: Duration = Duration::from_secs(30);
/// The daemon's socket, both inside the machine and in the surrounding namespaces.
const API_SOCKET: &str = "/run/cardume/api.sock";
/// The machine's address on the control link.
const CONTROL_ADDRESS: &str = "169.254.77.2";
/// The control socket of the shared SSH connection. New connections are slow on an emulated CPU.
const SSH_CONTROL_PATH: &str = "/run/ssh-to-node";

/// The configuration of emulated nodes.
#[derive(Debug, Clone, Default)]
pub struct Emulated {
    /// Whether the nodes run Xen, with their system as dom0.
    pub xen: bool,
    /// A Debian package of Cardume to install on the nodes. By default they run the lab's binary.
    pub package: Option<PathBuf>,
    /// Whether even the nodes of a Xen cluster have only one CPU, which HVM guests need.
    pub single_cpu: bool,
    /// Whether the machines are as Debian's installer leaves them: with systemd, one interface stanza and no bridge. The
    /// witness is then a machine too, and the package is in `/lab/target`, not installed.
    pub plain: bool,
}

/// One emulated machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub xen: bool,
    /// Whether its init is systemd rather than a small script.
    pub systemd: bool,
    #[serde(rename = "processors")]
    pub cpus: u8,
}

/// The machine's disk images, in the node's state directory, by their paths inside the node's namespaces.
const ROOT: &str = "/var/lib/cardume/root.qcow2";
const DATA: &str = "/var/lib/cardume/volumes.raw";

impl Machine {
    /// Returns the configuration of machine `index` out of `count`.
    pub fn new(&Emulated { xen, single_cpu, plain, .. }: &Emulated, index: usize, count: u8) -> Self {
        // In a Xen cluster, guests need a CPU of their own: while two guests boot on a single CPU, the disk hotplug
        // scripts exceed xl's timeout. With two CPUs, however, an HVM guest's BIOS takes minutes, not seconds.
        let cpus = if xen && count > 1 && !single_cpu { 2 } else { 1 };
        // Alternate between systemd and a plain init, because Cardume must work with both.
        Self { xen, systemd: plain || index.is_multiple_of(2), cpus }
    }

    /// Creates the machine's disks, unless they exist.
    pub fn make_disks(self, files: &Files, name: &str) -> Result<(), Error> {
        let place = |path: &str| files.state(name).join(Path::new(path).file_name().unwrap_or_default());
        let (root, data) = (place(ROOT), place(DATA));
        if root.exists() {
            return Ok(());
        }
        let base = image::image_dir().join("root.ext4");
        let arguments: [&OsStr; 7] = ["create", "-q", "-f", "qcow2", "-F", "raw", "-b"].map(OsStr::new);
        run(Command::new("qemu-img").args(arguments).arg(base).arg(root))?;
        let file = fs::File::create(&data).map_err(Error::file("create", &data))?;
        file.set_len(VOLUME_DISK_BYTES).map_err(Error::file("enlarge", &data))
    }

    /// Returns the QEMU command line. QEMU exits when the machine powers off.
    pub fn command(self, name: &str, address: Ipv4Addr) -> Vec<String> {
        let image = image::image_dir();
        let file = |name: &str| image.join(name).display().to_string();
        let init = if self.systemd { "/sbin/init" } else { "/usr/sbin/lab-node" };
        let console = if self.xen { "hvc0" } else { "ttyS0" };
        let tsc = tsc::kernel_arguments();
        let arguments = format!(
            "console={console} quiet panic=5 mitigations=off random.trust_cpu=on net.ifnames=0 {tsc} \
             init_on_alloc=0 audit=0 systemd.show_status=no root=/dev/vda rw init={init} \
             lab.name={name} lab.address={address}"
        );
        let mut command: Vec<String> = ["qemu-system-x86_64", "-name", name].map(str::to_owned).to_vec();
        let mut add = |words: &[&str]| command.extend(words.iter().map(|word| (*word).to_owned()));
        add(&["-machine", "pc", "-accel", "tcg,thread=multi,tb-size=512"]);
        add(&["-smp", &self.cpus.to_string(), "-m", &MEMORY_MIB.to_string()]);
        add(&["-display", "none", "-nodefaults", "-no-user-config", "-serial", "file:/var/log/cardume/console.log"]);
        if self.xen {
            // Each interrupt flushes the emulator's caches, so coalesce timers to 100 per second.
            let xen = format!(
                "com1=115200 console=com1 dom0_mem={DOM0_MEMORY_MIB}M,max:{DOM0_MEMORY_MIB}M dom0_max_vcpus=1 dom0_vcpus_pin \
                 loglvl=warning guest_loglvl=none no-real-mode spec-ctrl=no xpti=no pv-l1tf=no bootscrub=0 \
                 timer_slop=10000000"
            );
            // Disable what Xen's instruction emulator does not support: RDTSCP and AVX.
            add(&["-cpu", &format!("{CPU},-rdtscp,-avx,-avx2,-xsave"), "-kernel", &file("xen"), "-append", &xen]);
            add(&["-initrd", &format!("{} {arguments},{}", file("vmlinux"), file("initrd.img"))]);
        } else {
            add(&["-cpu", CPU, "-kernel", &file("vmlinux"), "-append", &arguments]);
            add(&["-initrd", &file("initrd.img")]);
        }
        // A power failure loses the machine's page cache, while the host keeps whatever QEMU has written.
        for (disk, format, options) in
            [(ROOT, "qcow2", ""), (DATA, "raw", ""), (&*format!("{BIN}/{}", image::TOOLS), "raw", ",readonly=on")]
        {
            let id = Path::new(disk).file_stem().unwrap_or_default().to_string_lossy();
            add(&["-drive", &format!("file={disk},if=none,id={id},format={format},cache=unsafe{options}")]);
            add(&["-device", &format!("virtio-blk-pci,drive={id}")]);
        }
        for (tap, mac) in taps(address) {
            add(&["-netdev", &format!("tap,id={tap},ifname={tap},script=no,downscript=no")]);
            add(&["-device", &format!("virtio-net-pci,netdev={tap},mac={},romfile=", format_mac(mac))]);
        }
        add(&["-device", "virtio-rng-pci"]);
        command
    }
}

/// Returns the taps of the machine's NICs, with the MAC addresses by which it identifies them.
fn taps(address: Ipv4Addr) -> [(&'static str, [u8; 6]); 3] {
    let [_, _, _, host] = address.octets();
    let control = Ipv4Addr::new(10, 2, 0, host);
    [
        ("tap-lan", layout::mac(address)),
        ("tap-rep", layout::mac(layout::replication(address))),
        ("tap-ctl", layout::mac(control)),
    ]
}

fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Bridges the node's links, `up0` and `rep`, to the machine's NICs.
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
    inside.run(|| run_with(Command::new("ip").args(["-batch", "-"]), lines)).map_err(Error::network("enter", name))?
}

/// Wraps a command in the SSH invocation that runs it inside the machine.
pub(crate) fn ssh_command(args: &[OsString], env: &[(OsString, OsString)], terminal: Terminal) -> Vec<OsString> {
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
    // A single `-t` allocates a terminal only if the caller has one.
    let mut command = ssh(&[if terminal == Terminal::OnStdin { "-tt" } else { "-t" }]);
    command.extend([format!("root@{CONTROL_ADDRESS}").into(), line.into()]);
    command
}

fn ssh(options: &[&str]) -> Vec<OsString> {
    let key = image::image_dir().join("key").display().to_string();
    let mut command: Vec<OsString> =
        ["ssh", "-F", "none", "-i", &key, "-S", SSH_CONTROL_PATH].map(OsString::from).to_vec();
    for option in ["StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR", "ConnectTimeout=5"] {
        command.extend(["-o".into(), option.into()]);
    }
    command.extend(options.iter().map(OsString::from));
    command
}

/// Waits until the machine has booted and accepts commands.
pub(crate) fn wait_until_up(node: &Node, console: &Path) -> Result<(), Error> {
    let started = Instant::now();
    // Forward the daemon's socket to the path that it has on any other node.
    let socket = format!("{API_SOCKET}:127.0.0.1:5079");
    let mut connect: Vec<OsString> =
        ["sh", "-c", "mkdir -p /run/cardume && rm -f /run/cardume/api.sock && exec \"$@\"", "sh"]
            .map(OsString::from)
            .to_vec();
    connect.extend(ssh(&["-f", "-N", "-M", "-L", &socket, "-o", "ServerAliveInterval=15"]));
    connect.push(format!("root@{CONTROL_ADDRESS}").into());
    loop {
        let output = exec::Exec::in_namespaces(node.clone(), connect.clone()).timeout(BOOT_TIMEOUT).output()?;
        if output.status.success() {
            return install(node);
        }
        if started.elapsed() > BOOT_TIMEOUT {
            let seen = output.stderr + &crate::cluster::tail(console);
            return Err(Error::timeout("boot", &node.name, BOOT_TIMEOUT, seen));
        }
        // There is no notification when sshd starts listening, so poll.
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Installs the Cardume package, if one was given and it is not installed yet.
fn install(node: &Node) -> Result<(), Error> {
    let script = "[ ! -e /lab/cardume.deb ] || [ -x /usr/bin/cardume ] || dpkg --install /lab/cardume.deb";
    node.command(["sh", "-c", script]).checked().map(drop)
}

/// Shuts the machine down cleanly and waits until the node has exited.
pub(crate) fn power_off(node: &Node) -> Result<(), Error> {
    // Only the package's unit evacuates the node itself. systemd takes `poweroff`; the script init takes SIGTERM.
    let script = "systemctl --quiet is-active cardume-guests.service 2>/dev/null || cardume prepare-shutdown
        if [ -d /run/systemd/system ]; then systemctl poweroff; else kill -TERM 1; fi";
    node.command(["sh", "-c", script]).timeout(POWER_OFF_TIMEOUT).output()?;
    let started = Instant::now();
    while node.pid().is_ok() {
        if started.elapsed() > POWER_OFF_TIMEOUT {
            return Err(Error::timeout("power-off of the machine", &node.name, POWER_OFF_TIMEOUT, String::new()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Waits until the daemon accepts local commands.
pub(crate) fn wait_for_daemon(node: &Node) -> Result<(), Error> {
    // There is no notification when a socket starts listening, so poll.
    let wait = "until socat -u OPEN:/dev/null UNIX-CONNECT:/run/cardume/api.sock 2>/dev/null; do sleep 0.2; done";
    node.command(["sh", "-c", wait]).timeout(BOOT_TIMEOUT).output().map(drop)
}

/// Returns the end of the logs inside a machine, or `None` unless the node is emulated and responds.
pub(crate) fn logs(node: &Node) -> Option<String> {
    if !node.is_emulated().ok()? {
        return None;
    }
    let script = "tail -n 80 /var/log/cardume.log || journalctl --no-pager -o cat -n 80 -u cardume -u lab-guard
        tail -v -n 20 /var/log/cardume/instances/* /var/log/xen/*.log; dmesg | tail -n 20";
    Some(node.command(["sh", "-c", script]).timeout(LOGS_TIMEOUT).output().ok()?.stdout)
}

fn run(command: &mut Command) -> Result<(), Error> {
    run_with(command, "")
}

/// Runs a program on the host with the given input.
fn run_with(command: &mut Command, input: &str) -> Result<(), Error> {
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
