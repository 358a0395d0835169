//! Forming a cluster from a lab's nodes, with the commands that an administrator would type.

use std::thread;
use std::time::{Duration, Instant};

use protocol::wire::{NodeLease, Request};

use crate::{Api, Error, Lab};

/// How long adding a node may take.
const ADD_NODE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the cluster may take to assign its voters.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The `gnt-node add` options for a witness.
pub const WITNESS: [&str; 2] = ["--master-capable=no", "--vm-capable=no"];

impl Lab {
    /// Forms a cluster: runs `gnt-cluster init` with these options on node01, then adds the other nodes and the
    /// witness. Disks are mirrored over the replication network. Returns once the voters are assigned and, if there are
    /// at least three, the nodes are armed.
    pub fn form(&self, init: &[&str]) -> Result<(), Error> {
        let members: Vec<String> =
            self.status()?.into_iter().map(|s| s.name).filter(|name| *name != crate::layout::CLIENT).collect();
        self.form_of(&members, init)
    }

    /// Like [`Self::form`], but with only the given members.
    pub(crate) fn form_of(&self, members: &[String], init: &[&str]) -> Result<(), Error> {
        for name in members {
            self.wait_for_daemon(name)?;
        }
        let node = self.node("node01")?;
        let replication = node.replication_address().to_string();
        // All nodes share the host's disk, which is too small for preallocated replicas.
        let usual = ["gnt-cluster", "init", "-s", &replication, "-D", "drbd:sparse=yes"];
        let line = [&usual, init, &["cluster01"]].concat();
        let output = node.exec(line.iter().copied())?;
        if !output.status.success() {
            return Err(Error::Program { command: line.join(" "), message: output.stderr });
        }
        for name in members.iter().filter(|name| *name != "node01") {
            let options: &[&str] = if name == "witness" { &WITNESS } else { &[] };
            self.add_node("node01", name, options)?;
        }
        let voters = match members.len() {
            0..=2 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        self.wait_for_voters("node01", voters)?;
        if voters < 3 { Ok(()) } else { self.wait_for_arming("node01") }
    }

    /// Adds a node: runs `gnt-node add` on `on`, then runs the join command that it prints on the new node.
    pub fn add_node(&self, on: &str, name: &str, options: &[&str]) -> Result<(), Error> {
        let replication = self.node(name)?.replication_address().to_string();
        let line = [&["gnt-node", "add", "-s", &replication], options, &[name]].concat();
        let mut adding = self.node(on)?.command(line.iter().copied()).pty()?;
        adding.read_until("cardume join ", ADD_NODE_TIMEOUT)?;
        let rest = adding.read_until("\n", ADD_NODE_TIMEOUT)?;
        let join = ["cardume", "join"].into_iter().chain(rest.split_whitespace());
        let joined = self.node(name)?.exec(join)?;
        if !joined.status.success() {
            return Err(Error::Program { command: format!("cardume join on {name}"), message: joined.stderr });
        }
        let (status, output) = adding.finish(ADD_NODE_TIMEOUT)?;
        if status.success() { Ok(()) } else { Err(Error::Program { command: line.join(" "), message: output }) }
    }

    /// Waits until `on` reports a master and `count` voters.
    pub fn wait_for_voters(&self, on: &str, count: usize) -> Result<(), Error> {
        let what = format!("{count} voting nodes");
        self.wait_for_status(on, &what, VOTERS_TIMEOUT, |status| status.voters.len() == count && status.has_master)
    }

    /// Waits until `on` reports every node except the witness as armed.
    pub fn wait_for_arming(&self, on: &str) -> Result<(), Error> {
        let api = Api::of(&self.node(on)?)?;
        let deadline = Instant::now() + VOTERS_TIMEOUT;
        loop {
            let leases = api.call::<Vec<NodeLease>>(&Request::HaStatus);
            let is_ready = |lease: &NodeLease| lease.armed || lease.node == "witness";
            if leases.as_ref().is_ok_and(|leases| leases.iter().all(is_ready)) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let (what, node) = ("every node armed".to_owned(), on.to_owned());
                return Err(Error::Timeout { what, node, after: VOTERS_TIMEOUT, seen: format!("{leases:?}") });
            }
            // The API has no notification for this, so poll.
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Polls a node's status until `holds` is true, retrying while the daemon does not respond.
    pub fn wait_for_status(
        &self,
        name: &str,
        what: &str,
        timeout: Duration,
        holds: impl Fn(&protocol::wire::NodeStatus) -> bool,
    ) -> Result<(), Error> {
        let api = Api::of(&self.node(name)?)?;
        let deadline = Instant::now() + timeout;
        loop {
            let status = api.status();
            if status.as_ref().is_ok_and(&holds) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let (what, node) = (what.to_owned(), name.to_owned());
                return Err(Error::Timeout { what, node, after: timeout, seen: format!("{status:?}") });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}
