//! Exports a running guest's disks as they were at one instant, by QEMU's copy-before-write filter ("image fleecing").
//!
//! ```text
//!   device ──► raw ──► filter ──► the disk's file or device
//!                       ▲  └────► store: the old data of what the guest has overwritten
//!   NBD export ──► view ┘
//! ```
//!
//! If the store fails or is slow, the filter breaks the export, and the guest's write proceeds. A run has at most one
//! capture. QEMU's block graph is its only record, so any daemon can end it. It exists only while its socket does, and
//! is ended before a migration, a resize or an unplug, which need the original graph.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::run::Run;
use super::{COMMAND_TIMEOUT, Inner};
use crate::error::{Error, Result};
use crate::state::LiveState;

/// The NBD socket in the run's directory.
const SOCKET: &str = "capture.sock";
/// The name of the descriptors that QEMU is given.
const LABEL: &str = "capture";
/// The prefixes of the block nodes' names. The disk's ID follows.
const STORE: &str = "capture-store-";
const FILTER: &str = "capture-filter-";
const VIEW: &str = "capture-view-";
/// How long a guest's write may wait for the store, in seconds.
const COPY_TIMEOUT_S: u32 = 10;

/// A writable disk to capture.
#[derive(Debug)]
pub struct CapturedDisk {
    /// Its [ID](crate::DiskSpec::id).
    pub id: String,
    /// The name of its export.
    pub export: String,
    /// An empty file for the old data. It is extended to the disk's size.
    pub store: File,
}

impl Inner {
    pub(super) async fn begin_capture(&self, run: &str, disks: Vec<CapturedDisk>) -> Result<PathBuf> {
        let run = self.table.get(run)?;
        let _graph = run.without_capture("capture the disks of").await?;
        if !matches!(run.running().state, LiveState::Running | LiveState::Paused | LiveState::Asleep) {
            return Err(run.running().wrong_state("capture the disks of"));
        }
        run.begin_capture(disks).await?;
        Ok(run.dir.socket(SOCKET))
    }

    pub(super) async fn end_capture(&self, run: &str) -> Result<()> {
        let Ok(run) = self.table.get(run) else { return Ok(()) };
        if run.dir.socket(SOCKET).exists() {
            run.without_capture("end the capture of").await.map(drop)?;
        }
        Ok(())
    }
}

impl Run {
    /// Ends the capture, and keeps another from beginning while the result lives. Does not wait for a migration.
    pub(super) async fn without_capture(&self, what: &'static str) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        if self.running().state == LiveState::Migrating {
            return Err(self.running().wrong_state(what));
        }
        let graph = self.block_graph.lock().await;
        self.end_capture().await.map(|()| graph)
    }

    async fn begin_capture(&self, disks: Vec<CapturedDisk>) -> Result<()> {
        let listener = self.dir.listen(SOCKET)?;
        let graph = self.block_nodes().await?;
        let (mut insertions, mut exports) = (Vec::new(), Vec::new());
        for CapturedDisk { id, export, store } in disks {
            let problem = format!("it has no disk {id}");
            let node = graph.get(&id).ok_or(Error::BadSpec { instance: self.record.instance.clone(), problem })?;
            if !node.is_active {
                let why = "it has been paused since its migration, and QEMU takes over the disks only when it resumes";
                return Err(Error::io(format!("capture {id} of instance {}", self.record.instance))(
                    std::io::Error::other(why),
                ));
            }
            store.set_len(node.size).map_err(Error::io(format!("create the store for old data of {id}")))?;
            let set = self.qmp().add_fd(LABEL, store.into(), COMMAND_TIMEOUT).await?;
            let (store, filter) = (format!("{STORE}{id}"), format!("{FILTER}{id}"));
            let file = json!({
                "driver": "file", "node-name": store, "filename": format!("/dev/fdset/{set}"), "discard": "unmap",
            });
            self.device_command("blockdev-add", file).await?;
            let copy = json!({
                "driver": "copy-before-write", "node-name": filter, "file": node.child, "target": store,
                "on-cbw-error": "break-snapshot", "cbw-timeout": COPY_TIMEOUT_S, "discard": "unmap",
            });
            self.device_command("blockdev-add", copy).await?;
            insertions.push(node.reopened(&id, &filter));
            exports.push((format!("{VIEW}{id}"), filter, export));
        }
        // The instant of the capture: one command drains all the disks, and inserts all the filters.
        self.device_command("blockdev-reopen", json!({"options": insertions})).await?;
        self.qmp().pass_fd(LABEL, listener.into(), COMMAND_TIMEOUT).await?;
        self.device_command("nbd-server-start", json!({"addr": {"type": "fd", "data": {"str": LABEL}}})).await?;
        for (view, filter, export) in exports {
            let access = json!({"driver": "snapshot-access", "node-name": view, "file": filter, "read-only": true});
            self.device_command("blockdev-add", access).await?;
            let export = json!({"type": "nbd", "id": view, "node-name": view, "name": export});
            self.device_command("block-export-add", export).await?;
        }
        Ok(())
    }

    /// Removes whatever part of a capture exists.
    async fn end_capture(&self) -> Result<()> {
        let socket = self.dir.socket(SOCKET);
        if !socket.exists() {
            return Ok(());
        }
        // The server may not be running.
        self.try_device_command("nbd-server-stop", json!({})).await?;
        let graph = self.block_nodes().await?;
        self.delete_nodes(&graph, VIEW).await?;
        for (name, filter) in &graph {
            let disk = name.strip_prefix(FILTER).and_then(|id| graph.get_key_value(id));
            if let Some((id, disk)) = disk.filter(|(_, disk)| disk.child == *name) {
                self.device_command("blockdev-reopen", json!({"options": [disk.reopened(id, &filter.child)]})).await?;
            }
        }
        self.delete_nodes(&graph, FILTER).await?;
        // QEMU 7.2 closes no removed descriptor while the guest is paused, so the space is freed by truncation.
        for store in graph.keys().filter(|name| name.starts_with(STORE)) {
            self.try_device_command("block_resize", json!({"node-name": store, "size": 0})).await?;
        }
        self.delete_nodes(&graph, STORE).await?;
        let sets = self.device_command("query-fdsets", json!({})).await?;
        for set in sets.as_array().into_iter().flatten().filter(|set| set["fds"][0]["opaque"] == LABEL) {
            self.device_command("remove-fd", json!({"fdset-id": set["fdset-id"]})).await?;
        }
        std::fs::remove_file(&socket).map_err(Error::io(format!("remove {}", socket.display())))
    }

    async fn delete_nodes(&self, graph: &BTreeMap<String, BlockNode>, prefix: &str) -> Result<()> {
        for name in graph.keys().filter(|name| name.starts_with(prefix)) {
            self.device_command("blockdev-del", json!({"node-name": name})).await?;
        }
        Ok(())
    }

    /// Returns the block nodes by name.
    async fn block_nodes(&self) -> Result<BTreeMap<String, BlockNode>> {
        let nodes = self.device_command("query-named-block-nodes", json!({"flat": true})).await?;
        // Only the statistics name a node's child, which they call its parent.
        let statistics = self.device_command("query-blockstats", json!({"query-nodes": true})).await?;
        let read = |node: &Value| {
            let name = node["node-name"].as_str()?;
            let own = statistics.as_array()?.iter().find(|it| it["node-name"] == name)?;
            let node = BlockNode {
                child: own["parent"]["node-name"].as_str().unwrap_or_default().to_owned(),
                size: node["image"]["virtual-size"].as_u64()?,
                direct: node["cache"]["direct"] == true,
                is_active: node["active"] != false,
            };
            Some((name.to_owned(), node))
        };
        Ok(nodes.as_array().into_iter().flatten().filter_map(read).collect())
    }
}

struct BlockNode {
    /// The name of the node that holds its data; empty for a file.
    child: String,
    /// In bytes.
    size: u64,
    direct: bool,
    /// Whether QEMU may write to it. Versions before 10.0 do not say, and refuse the filter instead.
    is_active: bool,
}

impl BlockNode {
    /// Returns the options of a writable disk's `raw` node, with another child.
    fn reopened(&self, id: &str, child: &str) -> Value {
        json!({
            "driver": "raw", "node-name": id, "file": child, "read-only": false, "discard": "unmap",
            "cache": {"direct": self.direct, "no-flush": false},
        })
    }
}
