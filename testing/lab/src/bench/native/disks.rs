//! The disks that are compared. All are sparse files on the lab's file system, opened with `O_DIRECT`, and served on
//! Unix sockets of node01 until the lab ends.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;

use super::fio::{self, Load};
use crate::bench::cpu;
use crate::bench::disk::{Export, SYNC_TIMEOUT};
use crate::layout::CEPH;
use crate::wait::eventually;
use crate::{Api, Lab, is_in_sync};

/// Where a node keeps the benchmark's files.
pub(in crate::bench) const FILES_DIR: &str = "/srv/ganeti/file-storage";
/// The port of the first `qemu-nbd` on node02.
const FIRST_PORT: u16 = 10809;
/// How long it may take to write a whole disk.
const FILL_TIMEOUT: Duration = Duration::from_secs(3600);

/// What serves a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::bench) enum Server {
    Cardume,
    /// `qemu-nbd` with a local file.
    QemuNbd,
    /// `qemu-nbd` with the driver `quorum`, whose children are a local file and a `qemu-nbd` on node02.
    Quorum,
    /// An RBD image with two replicas, without a cache in the client.
    Ceph,
}

impl Server {
    pub fn name(self) -> &'static str {
        match self {
            Server::Cardume => crate::bench::builds::OURS,
            Server::QemuNbd => "qemu-nbd",
            Server::Quorum => "quorum",
            Server::Ceph => "Ceph",
        }
    }
}

/// Disks of one server that are loaded at once.
pub(in crate::bench) struct Disks<'a> {
    pub lab: &'a Lab,
    pub server: Server,
    /// The instance that has them, if they are Cardume's, or Ceph's one image.
    pub instance: String,
    pub size_mib: u64,
    pub exports: Vec<Export>,
}

/// Creates disks, with unique names and ports.
pub(in crate::bench) struct Factory<'a> {
    lab: &'a Lab,
    /// QEMU's I/O interface: `io_uring` where it is available.
    pub aio: &'static str,
    serial: u16,
}

impl<'a> Factory<'a> {
    pub fn new(lab: &'a Lab) -> Factory<'a> {
        let probe = "qemu-img info --image-opts driver=file,filename=/etc/hosts,aio=io_uring";
        Factory { lab, aio: if lab.run_checked("node01", probe).is_ok() { "io_uring" } else { "native" }, serial: 0 }
    }

    /// Creates disks that have been written from start to end.
    pub fn filled(&mut self, server: Server, count: usize, size_mib: u64) -> anyhow::Result<Disks<'a>> {
        let disks = self.empty(server, count, size_mib)?;
        disks.fill(Load::WriteLarge.options())?;
        Ok(disks)
    }

    pub fn empty(&mut self, server: Server, count: usize, size_mib: u64) -> anyhow::Result<Disks<'a>> {
        self.serial += 1;
        let instance = format!("vm{}", self.serial);
        let exports = match server {
            Server::Cardume => {
                self.add_instance(&instance, count, size_mib)?;
                let activated =
                    self.lab.run_checked("node01", &format!("cardume instance activate-disks {instance}"))?;
                activated.lines().map(|line| Export::of(self.lab, line)).collect::<anyhow::Result<Vec<_>>>()
            }
            Server::Ceph => {
                self.lab.ceph()?.run(&format!("rbd create --size {size_mib}M {instance}"))?;
                Ok(Vec::new())
            }
            _ => (0..count).map(|_| self.start_qemu_nbd(server, size_mib)).collect(),
        }?;
        Ok(Disks { lab: self.lab, server, instance, size_mib, exports })
    }

    /// Creates an empty disk of a running instance.
    pub fn running(&mut self, size_mib: u64) -> anyhow::Result<Disks<'a>> {
        self.serial += 1;
        let instance = format!("vm{}", self.serial);
        self.add_instance(&instance, 1, size_mib)?;
        self.lab.run_checked("node01", &format!("cardume instance startup {instance}"))?;
        eventually("replicas in sync", SYNC_TIMEOUT, || versions_in_sync(self.lab, &instance))?;
        let report =
            Api::of(&self.lab.node("node01")?)?.disks(&[&instance])?.pop().context("the instance has no disk")?;
        let exports = vec![Export::of_disk(self.lab, &report.disk.to_string())?];
        Ok(Disks { lab: self.lab, server: Server::Cardume, instance, size_mib, exports })
    }

    fn add_instance(&self, name: &str, count: usize, size_mib: u64) -> anyhow::Result<()> {
        let disks: Vec<String> = (0..count).map(|index| format!("--disk {index}:size={size_mib}m")).collect();
        let add = "cardume instance add -t drbd --no-install --no-start --no-nics -o none -n node01:node02";
        self.lab.run_checked("node01", &format!("{add} --no-name-check --no-ip-check {} {name}", disks.join(" ")))?;
        Ok(())
    }

    fn start_qemu_nbd(&mut self, server: Server, size_mib: u64) -> anyhow::Result<Export> {
        self.serial += 1;
        let (path, socket) = (format!("{FILES_DIR}/{}.raw", self.serial), format!("/run/{}.nbd", self.serial));
        let serve = |node: &str, address: &str, image: &serde_json::Value| {
            let start = format!("qemu-nbd --fork --persistent --shared=0 --cache=none {address} 'json:{image}'");
            self.lab.run_checked(node, &format!("truncate -s {size_mib}M {path} && {start}"))
        };
        let file = json!({"driver": "file", "filename": path, "aio": self.aio, "cache": {"direct": true}});
        let mut image = json!({"driver": "raw", "file": file});
        if server == Server::Quorum {
            let (host, port) = (self.lab.node("node02")?.replication_address(), FIRST_PORT + self.serial);
            serve("node02", &format!("--bind={host} --port={port}"), &image)?;
            let remote = json!({"driver": "nbd", "server": {"type": "inet", "host": host, "port": port.to_string()}});
            let children = [image, remote];
            image = json!({"driver": "quorum", "vote-threshold": 1, "read-pattern": "fifo", "children": children});
        }
        serve("node01", &format!("--socket={socket}"), &image)?;
        Ok(Export { socket, name: String::new() })
    }
}

impl Disks<'_> {
    /// Returns the fio options that reach each disk from node01.
    pub fn devices(&self) -> Vec<String> {
        self.exports.iter().map(Export::fio_options).collect()
    }

    /// Runs fio with these options on each disk, and returns its output.
    pub fn fio(&self, options: &str) -> anyhow::Result<String> {
        let (node, line) = if self.server == Server::Ceph {
            let image = format!("--ioengine=rbd --pool=rbd --rbdname={}", self.instance);
            (CEPH, format!("CEPH_ARGS=--rbd-cache=false {}", fio::command(options, self.size_mib, &[image])))
        } else {
            ("node01", fio::command(options, self.size_mib, &self.devices()))
        };
        Ok(self.lab.node(node)?.command(["sh", "-c", &line]).timeout(FILL_TIMEOUT).checked()?.stdout)
    }

    /// Writes every block once, and flushes.
    pub fn fill(&self, options: &str) -> anyhow::Result<()> {
        self.fio(options)?;
        self.flush()
    }

    pub fn flush(&self) -> anyhow::Result<()> {
        for export in &self.exports {
            // QEMU omits a flush unless it has written something itself.
            self.lab.run_checked("node01", &format!("qemu-io -f raw -c 'write 0 4k' -c flush '{}'", export.uri()))?;
        }
        Ok(())
    }

    /// Returns the CPU time so far of the server's processes on both nodes.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        let serves = |program: &str| match self.server {
            Server::Cardume => cpu::is_cardume(program),
            Server::QemuNbd | Server::Quorum => program == "qemu-nbd",
            Server::Ceph => program == "ceph-osd",
        };
        cpu::time(self.lab, if self.server == Server::Ceph { &[CEPH] } else { &["node01", "node02"] }, serves)
    }

    /// Returns the versions of Cardume's disk records, which change with the in-sync set. Fails unless all replicas are
    /// in sync.
    pub fn versions(&self) -> anyhow::Result<Vec<String>> {
        if self.server != Server::Cardume {
            return Ok(Vec::new());
        }
        versions_in_sync(self.lab, &self.instance)
    }

    /// Returns the number of extents in the primary replica of Cardume's first disk.
    pub fn extents(&self) -> anyhow::Result<u64> {
        let disks = Api::of(&self.lab.node("node01")?)?.disks(&[&self.instance])?;
        let disk = disks.first().context("the instance has no disk")?.disk;
        let output = self.lab.run_checked("node01", &format!("filefrag /var/lib/cardume/disks/{disk}/*.data"))?;
        let count = output.split_whitespace().nth(1).and_then(|count| count.parse().ok());
        count.with_context(|| format!("filefrag's output is not understood: {output}"))
    }
}

/// Returns the versions of an instance's mirrored disks. Fails unless all their replicas are in sync.
pub(in crate::bench) fn versions_in_sync(lab: &Lab, instance: &str) -> anyhow::Result<Vec<String>> {
    let disks = Api::of(&lab.node("node01")?)?.disks(&[instance])?;
    ensure!(disks.iter().all(is_in_sync), "a replica of {instance} is out of sync");
    Ok(disks.into_iter().map(|disk| disk.version).collect())
}
