//! A disk as DRBD's own tools know it: a resource with a configuration file, made from the replicated state each time that it
//! is needed.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use fsutil::{Durability, atomic_write};
use model::{DiskId, KernelDrbd};
use tokio::process::Command;

/// DRBD's unit of rates is 1 KiB a second; it takes no more than this.
const FASTEST: u64 = 4 << 20;

/// A disk's resource; it has the disk's identity as its name.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    disk: DiskId,
    file: PathBuf,
}

/// What its configuration says.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Config {
    pub kernel: KernelDrbd,
    /// The block device with the data. The other node has its own name for its own, and does not read this one.
    pub device: PathBuf,
    /// MiB of the disk. Left to itself DRBD offers all that the block device has, and what a guest writes beyond the disk's
    /// size is in no export.
    pub size_mib: u64,
    /// The nodes' addresses, this one's first.
    pub nodes: [Ipv4Addr; 2],
    /// Whether both may be primary.
    pub two: bool,
    /// Bytes a second of a resync: while the guest uses the disk, and at the most; 0: no limit.
    pub rates: (u64, u64),
    /// How many times as long as usual the cluster waits for its nodes ([`model::stretch`]).
    pub stretch: f64,
    /// The command that commits that the other node is outdated.
    pub fence: String,
    /// The file that is made when a split brain is found. DRBD waits for that, so it can't be asked anything meanwhile.
    pub split: PathBuf,
}

impl Config {
    fn text(&self, name: DiskId) -> String {
        let Self { kernel, device, size_mib, nodes, two, rates, stretch, fence, split } = self;
        let KernelDrbd { minor, port, secret } = kernel;
        let (two, device, split) = (if *two { "yes" } else { "no" }, device.display(), split.display());
        let rate = |bytes: u64| if bytes == 0 { FASTEST } else { (bytes / 1024).clamp(1, FASTEST) };
        let (least, most) = (rate(rates.0), rate(rates.1));
        // After three seconds of silence the other node is asked. It has a second to answer, in tenths; DRBD allows 30 s.
        let answer = (10.0 * stretch).clamp(10.0, 300.0) as u32;
        let mut text = format!(
            "# Made by Cardume; changes are lost.\n\
             global {{ usage-count no; }}\n\
             resource \"{name}\" {{\n\
             \tnet {{\n\t\tprotocol C;\n\t\tcram-hmac-alg sha256;\n\t\tshared-secret \"{secret}\";\n\
             \t\tallow-two-primaries {two};\n\t\tping-int 3;\n\t\tconnect-int 3;\n\t\ttimeout 20;\n\t\tping-timeout {answer};\n\t}}\n\
             \tdisk {{\n\t\tsize {size_mib}M;\n\t\tfencing resource-and-stonith;\n\t\ton-io-error detach;\n\
             \t\tc-min-rate {least}k;\n\t\tc-max-rate {most}k;\n\t}}\n\
             \toptions {{ on-no-data-accessible suspend-io; }}\n\
             \thandlers {{\n\t\tfence-peer \"{fence}\";\n\t\tsplit-brain \"touch {split}\";\n\t}}\n"
        );
        for node in nodes {
            text += &format!(
                "\tfloating ipv4 {node}:{port} {{ device minor {minor}; disk \"{device}\"; meta-disk internal; }}\n"
            );
        }
        text + "}\n"
    }
}

impl Resource {
    /// That of a disk, with its configuration in `folder`.
    pub fn new(folder: &Path, disk: DiskId) -> Self {
        Self { disk, file: folder.join(format!("{disk}.res")) }
    }

    /// Writes its configuration. Whoever reads it in the same moment has the one before.
    pub fn configure(&self, config: &Config) -> std::io::Result<()> {
        atomic_write(&self.file, config.text(self.disk), 0o600, Durability::Volatile)
    }

    /// Runs `drbdadm` on it.
    ///
    /// # Errors
    /// What it says.
    pub async fn run(&self, words: &[&str]) -> Result<(), String> {
        self.ask(words).await.map(drop)
    }

    /// As [`Self::run`], with what it prints.
    pub async fn ask(&self, words: &[&str]) -> Result<String, String> {
        let mut command = Command::new("drbdadm");
        command.arg("-c").arg(&self.file).args(words).arg(self.disk.to_string());
        command.env("LC_ALL", "C").stdin(std::process::Stdio::null());
        let failed = |why: &str| format!("drbdadm {}: {}", words.join(" "), why.trim());
        let output = command.output().await.map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => failed("not installed (Debian package drbd-utils)"),
            _ => failed(&error.to_string()),
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(failed(&said.lines().map(str::trim).collect::<Vec<_>>().join("; ")))
    }

    /// Takes it from the kernel, with its configuration or without. One that the kernel doesn't know is no error.
    ///
    /// # Errors
    /// What `drbdsetup` says; somebody may have the device open.
    pub async fn down(&self) -> Result<(), String> {
        let mut command = Command::new("drbdsetup");
        command.arg("down").arg(self.disk.to_string()).env("LC_ALL", "C").stdin(std::process::Stdio::null());
        match command.output().await {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => {
                let said = String::from_utf8_lossy(&output.stderr);
                let unknown = said.contains("No such resource") || said.contains("Unknown resource");
                if unknown { Ok(()) } else { Err(format!("drbdsetup down: {}", said.trim())) }
            }
            Err(error) => Err(format!("drbdsetup down: {error}")),
        }
    }

    /// Forgets its configuration.
    pub fn forget(&self) {
        // It is in memory and made anew when it is needed.
        let _ = std::fs::remove_file(&self.file);
    }
}
