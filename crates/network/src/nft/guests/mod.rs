//! The firewall for guests, in two tables of its own.
//!
//! It does not use the kernel's connection tracking. On a bridge that would track every frame, including the cluster's
//! own, in one table that a guest can fill; and after a takeover the new node would know no connection. Instead:
//!
//! - A TCP segment or an echo shows by itself whether it can open anything. If it can, the rules of its own direction
//!   decide. If not, it also passes as the reply in a connection that the rules of the other direction allow. That needs
//!   no state, so it holds on every node, whichever side sends first.
//! - A UDP datagram does not show that. Each NIC has a bounded set of its [`Flow`]s, which a reload keeps, and which can
//!   be copied to another node.

mod changes;
mod flows;
mod policy;
mod script;

use std::collections::BTreeSet;

pub use self::changes::Changes;
pub use self::flows::{Flow, add_flows, flows};
pub use self::policy::{Match, Policy, Prefix, Rules};
pub use self::script::{Interfaces, Nic};
use self::script::{Table, flow_sets};
use super::{delete, nft};
use crate::Error;
use crate::netns::NetNs;

/// Loads the tables, and remembers what is in force.
#[derive(Default)]
pub struct Tables {
    loaded: Interfaces,
    /// How `nft` listed them after the last load; `None` if they have to be loaded again.
    listing: Option<[String; 2]>,
}

impl Tables {
    /// Returns the filters that are known to be in force.
    pub fn loaded(&self) -> &Interfaces {
        &self.loaded
    }

    /// Replaces the filters in one transaction, unless they are in force. Without any, the tables are deleted.
    pub async fn load(&mut self, wanted: &Interfaces) -> Result<(), Error> {
        if self.listing.is_some() && self.loaded == *wanted {
            return Ok(());
        }
        let known = self.listing.take();
        let deletion = Table::ALL.map(|table| delete(table.name())).concat();
        if wanted.is_empty() {
            nft("-f -", &deletion).await?;
        } else {
            let definitions = Table::ALL.map(|table| table.definition(wanted)).concat();
            // Without a listing, the tables are replaced as a whole.
            let present = match known {
                Some(listing) => listing,
                None => list().await.unwrap_or_default(),
            };
            let emptying: String =
                Table::ALL.iter().zip(&present).map(|(table, listing)| empty(*table, listing, wanted)).collect();
            if let Err(error) = nft("-f -", &(emptying + &definitions)).await {
                // Another program may have changed the tables meanwhile.
                tracing::debug!(%error, "loading the firewall without its UDP flows");
                nft("-f -", &(deletion + &definitions)).await?;
            }
        }
        self.loaded.clone_from(wanted);
        let listing = list().await?;
        // What another program has flushed since the load must not become the reference.
        if wanted.is_empty() || listing.iter().all(|table| table.contains("oifname vmap")) {
            self.listing = Some(listing);
        }
        Ok(())
    }

    /// Forgets the filters unless the tables are provably as they were loaded.
    pub async fn verify(&mut self) {
        if !self.loaded.is_empty() && !list().await.is_ok_and(|listing| Some(listing) == self.listing) {
            tracing::warn!("another program may have changed the guests' firewall; loading it again");
            *self = Self::default();
        }
    }
}

/// Returns the listing of each table, without its flows; an empty one if the table is missing.
async fn list() -> Result<[String; 2], Error> {
    let (bridged, routed) = tokio::try_join!(list_table(Table::Bridged), list_table(Table::Routed))?;
    Ok([bridged, routed])
}

/// The whole ruleset may be huge, or have rules of other programs that `nft` can't read.
async fn list_table(table: Table) -> Result<String, Error> {
    let name = format!("table {}", table.name());
    match nft(&format!("--terse --stateless list {name}"), "").await {
        // Newer versions append a set's current size as a comment.
        Ok(text) => {
            Ok(super::join(text.lines().skip(1).map(|line| line.split('#').next().unwrap_or(line).trim()), "\n"))
        }
        Err(error) => {
            let exists = nft("list tables", "").await?.lines().any(|line| line == name);
            if exists { Err(error) } else { Ok(String::new()) }
        }
    }
}

/// Returns the commands that remove everything from a table except the flows of the wanted NICs.
fn empty(table: Table, listing: &str, wanted: &Interfaces) -> String {
    let name = table.name();
    if listing.is_empty() || listing.contains("flags dormant") {
        return delete(name);
    }
    let kept = BTreeSet::from_iter(table.nics(wanted).flat_map(|(interface, _)| flow_sets(interface)));
    let mut commands = format!("flush table {name}\n");
    for (kind, object) in listing.lines().filter_map(|line| line.strip_suffix(" {")?.split_once(' ')) {
        if !kept.contains(object) {
            commands += &format!("delete {kind} {name} {object}\n");
        }
    }
    commands
}

/// Tries every kind of rule in a temporary network namespace. Blocks.
pub fn check() -> Result<(), Error> {
    let addresses: Vec<Prefix> = vec![([192, 0, 2, 0].into(), 24), (std::net::Ipv6Addr::LOCALHOST.into(), 128)];
    let class = Match { protocols: vec![6], ports: vec![1..=2, 4..=4], peers: addresses.clone() };
    let policy = Policy { incoming: Rules { denied: Vec::new(), allowed: vec![class] }, outgoing: Rules::default() };
    let bridged = Nic { is_routed: false, mac: Some([2; 6]), addresses: Some(addresses), policy };
    let routed = Nic { is_routed: true, ..bridged.clone() };
    let interfaces = Interfaces::from([("gnt0".into(), Some(bridged)), ("gnt1".into(), Some(routed))]);
    let script = Table::ALL.map(|table| table.definition(&interfaces)).concat();
    NetNs::create()?.configure(|_| async move { nft("-f -", &script).await.map(drop) })
}
