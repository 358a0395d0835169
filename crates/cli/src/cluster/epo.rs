//! `gnt-cluster epo`: emergency power off, and on again.
//!
//! What is stopped is also marked so, or the cluster would start it again within seconds. A tag says that this command did it,
//! so that either direction can be typed again after an interruption.

use std::time::Duration;

use clap::Args;
use protocol::Opcode;
use protocol::op::{InstanceShutdown, InstanceStartup, NodeSetParams, OobAction, OobCommand, TagKind, Tags};
use protocol::wire::Resource;
use tokio::time::Instant;

use crate::error::Error;
use crate::listing::{self, existing, having};
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, node};

const TAG: &str = "epo";
const TAGGED: &str = "'epo' in tags";
/// How long a machine may take to boot (Ganeti's time), and how often it is asked meanwhile.
const BOOT: (Duration, Duration) = (Duration::from_secs(900), Duration::from_secs(5));
/// The same for a node that is marked offline to lose its vote.
const VOTE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_millis(100));

#[derive(Args)]
pub(crate) struct EpoArgs {
    /// Names of nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    /// The names are those of groups
    #[arg(long)]
    groups: bool,
    /// All nodes
    #[arg(long)]
    all: bool,
    /// Switch on and start what was switched off and stopped
    #[arg(long)]
    on: bool,
    /// Don't ask
    #[arg(short, long)]
    force: bool,
    /// How long guests have to shut down by themselves, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = protocol::op::DEFAULT_SHUTDOWN_TIMEOUT)]
    shutdown_timeout: u32,
    /// Seconds between two nodes that are switched on
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    power_delay: f64,
    /// How long an oob_program may take, in seconds
    #[arg(long, value_name = "SECONDS")]
    oob_timeout: Option<u16>,
    /// Why; kept with its jobs
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

fn tag(kind: TagKind, name: &str) -> Tags {
    Tags { kind, name: Some(name.to_owned()), tags: [TAG.to_owned()].into() }
}

fn mark(node: &str, offline: bool) -> Opcode {
    Opcode::NodeSetParams(NodeSetParams {
        node_name: node.to_owned(),
        offline: Some(offline),
        ..NodeSetParams::default()
    })
}

/// Those of `names` that fulfil a condition.
async fn among(session: &Session, names: &[String], what: Resource, condition: &str) -> Result<Vec<String>, Error> {
    let table = listing::chosen(session, what, vec!["name".into()], vec![condition.into()], true).await?;
    Ok(names.iter().filter(|name| table.data.iter().flatten().any(|cell| cell.1 == **name)).cloned().collect())
}

impl EpoArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        if self.all != self.names.is_empty() {
            return Err(Error::message("Name nodes, or groups with --groups; or give --all"));
        }
        let what = if self.groups { Resource::Group } else { Resource::Node };
        let mut nodes = existing(session, what, self.names.clone()).await?;
        if self.groups {
            nodes = having(session, Resource::Node, "group", &nodes).await?;
        }
        let way = if self.on { "on" } else { "off" };
        let question = format!("Power {way} {}, with all instances there?", nodes.join(", "));
        confirm::confirm(session, self.force, &question, "--force")?;
        let instances = having(session, Resource::Instance, "pnode", &nodes).await?;
        let done = match self.on {
            true => self.power_on(session, &nodes, &instances).await?,
            false => self.power_off(session, &nodes, &instances).await?,
        };
        Ok(u8::from(!done))
    }

    async fn power_off(&self, session: &mut Session, nodes: &[String], instances: &[String]) -> Result<bool, Error> {
        let wanted = among(session, instances, Resource::Instance, "admin_state == 'up'").await?;
        let stop = |name: &str| {
            let op = InstanceShutdown {
                instance_name: name.to_owned(),
                timeout: self.shutdown_timeout,
                no_remember: false,
                force: false,
                ignore_offline_nodes: true,
            };
            let tagged = wanted.iter().any(|it| it == name).then(|| Opcode::TagsSet(tag(TagKind::Instance, name)));
            tagged.into_iter().chain([Opcode::InstanceShutdown(op)]).collect()
        };
        let running = among(session, instances, Resource::Instance, "admin_up or oper_state").await?;
        if !self.for_each(session, &running, stop).await? {
            return Err(Error::message("Not all instances were stopped, so no node is switched off"));
        }
        let servers = format!("not master and (vm_capable or master_capable) and (not offline or {TAGGED})");
        let servers = among(session, nodes, Resource::Node, &servers).await?;
        let going = self.switch(session, &servers, OobAction::PowerStatus).await?;
        let away = |name: &str| vec![Opcode::TagsSet(tag(TagKind::Node, name)), mark(name, true)];
        if !self.for_each(session, &going, away).await? {
            return Ok(false);
        }
        // With their votes they would take the majority along, and nobody could switch them on again.
        let deadline = Instant::now() + VOTE.0;
        while let Some(voter) = super::status(session).await?.voters.iter().find(|it| going.contains(it)) {
            if Instant::now() > deadline {
                return Err(Error::message(format!("Node '{voter}' still has a vote, so no node is switched off")));
            }
            tokio::time::sleep(VOTE.1).await;
        }
        let there = having(session, Resource::Instance, "pnode", &going).await?;
        if let Some(late) = among(session, &there, Resource::Instance, "admin_up").await?.first() {
            return Err(Error::message(format!("Instance '{late}' was started meanwhile, so no node is switched off")));
        }
        let gone = self.switch(session, &going, OobAction::PowerOff).await?;
        for node in nodes {
            let how = if gone.contains(node) { "switched off" } else { "to be switched off by hand" };
            session.say(format_args!("{node}: {how}"))?;
        }
        if super::status(session).await?.voters.len() < 3 {
            session.warn("Fewer than three nodes vote, so there is no automatic failover now");
        }
        Ok(gone.len() == servers.len())
    }

    async fn power_on(&self, session: &mut Session, nodes: &[String], instances: &[String]) -> Result<bool, Error> {
        let gone = among(session, nodes, Resource::Node, TAGGED).await?;
        let (mut back, deadline) = (0, Instant::now() + BOOT.0);
        let booting = self.switch(session, &gone, OobAction::PowerOn).await?;
        for node in &gone {
            session.say(format_args!("Waiting for {node} to answer"))?;
            let ops = vec![mark(node, false), Opcode::TagsDel(tag(TagKind::Node, node))];
            loop {
                match follow::together(session, ops.clone(), &self.job()).await {
                    Ok(_) => back += 1,
                    // One that could not be switched is tried once: somebody may have done it by hand.
                    Err(error) if !booting.contains(node) || Instant::now() > deadline => session.warn(error),
                    Err(_) => {
                        tokio::time::sleep(BOOT.1).await;
                        continue;
                    }
                }
                break;
            }
        }
        let start = |name: &str| {
            let op = InstanceStartup { instance_name: name.to_owned(), ..InstanceStartup::default() };
            vec![Opcode::InstanceStartup(op), Opcode::TagsDel(tag(TagKind::Instance, name))]
        };
        let stopped = among(session, instances, Resource::Instance, TAGGED).await?;
        Ok(self.for_each(session, &stopped, start).await? && back == gone.len())
    }

    fn job(&self) -> JobOptions {
        JobOptions { priority: Some("high".into()), reason: self.reason.clone(), ..JobOptions::default() }
    }

    /// One job for each, all at once. Whether all succeed.
    async fn for_each(
        &self,
        session: &mut Session,
        names: &[String],
        ops: impl Fn(&str) -> Vec<Opcode>,
    ) -> Result<bool, Error> {
        let work = names.iter().map(|name| (name.clone(), ops(name))).collect();
        Ok(follow::each(session, work, &self.job(), false).await? == 0)
    }

    /// Those of the nodes for which it works.
    async fn switch(&self, session: &mut Session, nodes: &[String], command: OobAction) -> Result<Vec<String>, Error> {
        if nodes.is_empty() {
            // To the opcode that means all.
            return Ok(Vec::new());
        }
        let op = OobCommand {
            node_names: nodes.to_vec(),
            command,
            ignore_status: false,
            power_delay: self.power_delay,
            timeout: self.oob_timeout,
        };
        let rows = node::out_of_band(session, op, &self.job()).await?;
        let answered = rows.iter().filter(|[_, answer]| !answer.1.is_null());
        Ok(answered.filter_map(|[name, _]| name.1.as_str()).map(str::to_owned).collect())
    }
}
