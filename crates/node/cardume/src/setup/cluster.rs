//! The setup's requests to the local daemon. They are those of `cluster init`, `user add`, `node add` and `join`.

use std::net::Ipv4Addr;

use anyhow::{Context as _, anyhow, bail, ensure};
use cli::client::Client;
use host_setup::interview::{Answers, Cluster, Membership, Node};
use host_setup::{Peer, Role};
use model::user::UserChange;
use model::{JobId, JobStatus, LogSeverity};
use protocol::op::NodeAdd;
use protocol::wire::{ApiRequest, Cell, Join, Query, Resource, Submit, requests};
use protocol::{Failure, Opcode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Runtime;

/// Long enough to answer the other machines' questions, and to repeat a network change there.
pub const JOIN_MINUTES: u32 = 60;

/// How long one request waits for news of a job.
const JOB_POLL_SECONDS: u32 = 10;

/// A blocking client, because the setup waits for its user between requests.
pub struct Api {
    runtime: Runtime,
    client: Client,
}

impl Api {
    pub fn local() -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("can't start")?;
        Ok(Self { runtime, client: Client::local() })
    }

    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    fn ask<R: ApiRequest>(&self, request: R) -> anyhow::Result<R::Reply> {
        Ok(self.wait(self.client.ask(request)).map_err(cli::Error::Call)?)
    }

    /// Returns a tuple of `fields` for each object.
    fn list<Row: DeserializeOwned>(&self, what: Resource, fields: &[&str]) -> anyhow::Result<Vec<Row>> {
        let fields = fields.iter().map(|field| (*field).to_owned()).collect();
        let rows = self.ask(requests::Query(Query { what, fields, names: None }))?.data.into_iter();
        let rows = rows.map(|row| Value::from_iter(row.into_iter().map(|Cell(_, value)| value)));
        serde_json::from_value(rows.collect()).context("the daemon's reply is not understood")
    }

    /// Returns `None` if this machine is in no cluster.
    pub fn membership(&self) -> anyhow::Result<Option<Membership>> {
        let status = self.ask(requests::Status)?;
        let (Some(own), Some(name)) = (status.node, status.cluster) else { return Ok(None) };
        let node =
            |(name, address, secondary, runs_guests, is_offline): (String, Ipv4Addr, Ipv4Addr, bool, bool)| Node {
                is_offline,
                name,
                address,
                link_address: (secondary != address).then_some(secondary),
                role: if runs_guests { Role::Server } else { Role::Witness },
            };
        let rows = self.list(Resource::Node, &["name", "pip", "sip", "vm_capable", "offline"]).with_context(|| format!(
            "this machine belongs to {name}, but can't query it (if it was removed from that cluster, stop the daemon, \
             move the directory 'identity' out of its state directory, and start the daemon)"
        ))?;
        let nodes = Vec::from_iter(rows.into_iter().map(node));
        let own = nodes.iter().find(|node| node.name == own).context("the master does not know this node")?.clone();
        let settings = self.ask(requests::ClusterSettings)?;
        let master_ip = settings["master_ip"].as_str().and_then(|ip| ip.parse().ok());
        let master_ip = master_ip.context("the master did not report the master IP")?;
        let bridge = settings["nicparams"]["default"]["link"].as_str().map(str::to_owned);
        let master_netdev = settings["master_netdev"].as_str().map(str::to_owned);
        let users = match own.role {
            Role::Server => self.ask(requests::Users)?.users.into_iter().map(|user| user.name).collect(),
            Role::Witness => Vec::new(),
        };
        Ok(Some(Membership { cluster: Cluster { name, master_ip }, bridge, master_netdev, own, nodes, users }))
    }

    pub fn join(&self, join: Join) -> anyhow::Result<()> {
        let advice = "can't join (for a new line, run 'cardume setup' on the first server)";
        self.wait(self.client.ask(requests::Join(join))).map_err(cli::Error::NodeSetup).context(advice)
    }

    pub fn add_owner(&self, user: &str, password: &str) -> anyhow::Result<()> {
        let change = UserChange::SetOwner { password_hash: cli::hash_password(password)? };
        self.ask(requests::ChangeUser { user: user.to_owned(), change })
    }

    /// Starts the job that waits for a machine, and returns the line to run there.
    pub fn invite(&self, peer: &Peer, options: &[(&str, String)]) -> anyhow::Result<String> {
        self.revoke_invitations(peer)?;
        let add = NodeAdd {
            node_name: peer.name.clone(),
            primary_ip: Some(peer.address),
            secondary_ip: peer.link_address.map(|link| link.ip),
            group: None,
            master_capable: !peer.is_witness,
            vm_capable: !peer.is_witness,
            readd: false,
            reinstalled: false,
            join_minutes: Some(JOIN_MINUTES),
            by_code: false,
            ndparams: Default::default(),
        };
        let job = self.ask(requests::Submit(Submit { ops: vec![Opcode::NodeAdd(add)], ..Submit::default() }))?;
        let token = self.token_of(job)?;
        let options = shlex::try_join(options.iter().flat_map(|(name, value)| [*name, value.as_str()]))?;
        Ok(format!("cardume setup {options} --token {token}"))
    }

    /// Returns the jobs that add a node, oldest first.
    fn additions(&self) -> anyhow::Result<Vec<(JobId, JobStatus, NodeAdd)>> {
        let jobs = self.list::<(JobId, JobStatus, Vec<Value>)>(Resource::Job, &["id", "status", "ops"])?;
        let additions = jobs.into_iter().filter_map(|(id, status, mut ops)| match serde_json::from_value(ops.pop()?) {
            Ok(Opcode::NodeAdd(add)) => Some((id, status, add)),
            _ => None,
        });
        Ok(additions.collect())
    }

    /// An earlier job for the machine may have a wrong name or address, and would make the new one wait for its lock.
    fn revoke_invitations(&self, peer: &Peer) -> anyhow::Result<()> {
        for (id, status, add) in self.additions()? {
            if !status.is_final() && (add.node_name == peer.name || add.primary_ip == Some(peer.address)) {
                self.ask(requests::KillJob { id })?;
            }
        }
        Ok(())
    }

    /// Waits for the job that adds this machine, which may still remove it again. Returns the job's warnings.
    pub fn await_admission(&self) -> anyhow::Result<Vec<String>> {
        let own = self.ask(requests::Status)?.node;
        let found = self.additions()?.into_iter().rfind(|(_, _, add)| Some(&add.node_name) == own.as_ref());
        let (id, ..) = found.context("the cluster has no job that adds this machine")?;
        let (mut after, mut status, mut warnings) = (0, None, Vec::new());
        loop {
            let job = self.ask(requests::Job { id, after, status, wait: JOB_POLL_SECONDS })?;
            let op = job.ops.iter().next().context("the job has no opcode")?;
            let lines = op.log.iter().filter(|line| line.severity == Some(LogSeverity::Warning));
            warnings.extend(lines.map(|line| line.message.clone()));
            if job.status.is_final() {
                ensure!(job.status == JobStatus::Success, "job {id} has failed: {}", Failure::of_op(op).text);
                return Ok(warnings);
            }
            (after, status) = (job.log_serial, Some(job.status));
        }
    }

    /// Waits for a job to issue its token. Only the job log has that decrypted.
    fn token_of(&self, id: JobId) -> anyhow::Result<rpc::JoinToken> {
        let (mut after, mut status) = (0, None);
        loop {
            let job = self.ask(requests::Job { id, after, status, wait: JOB_POLL_SECONDS })?;
            let op = job.ops.iter().next().context("the job has no opcode")?;
            if job.status.is_final() {
                bail!("job {id} has ended: {}", Failure::of_op(op).text);
            }
            let mut words = op.log.iter().flat_map(|line| line.message.split(' '));
            if let Some(token) = words.find_map(|word| rpc::JoinToken::parse(word).ok()) {
                return Ok(token);
            }
            (after, status) = (job.log_serial, Some(job.status));
        }
    }
}

/// Returns the arguments for [`init`], if a cluster is to be created. Fails if `extra` does not parse.
pub fn init_arguments(
    answers: &Answers,
    creates_bridge: bool,
    extra: &[String],
) -> anyhow::Result<Option<Vec<String>>> {
    let network = &answers.network;
    let (Some(cluster), Some(bridge)) = (&answers.new_cluster, &network.bridge) else { return Ok(None) };
    let netdev = if creates_bridge { &bridge.name } else { &network.interface };
    let mut arguments = vec!["init".to_owned(), cluster.name.clone(), format!("--master-netdev={netdev}")];
    arguments.push(format!("--nic-parameters=link={}", bridge.name));
    arguments.extend(network.link.iter().map(|link| format!("--secondary-ip={}", link.address.ip)));
    // Most images don't boot with Ganeti's default of 128 MiB, which `cluster init` keeps for scripts.
    if !extra.iter().any(|option| ["memory=", "maxmem=", "minmem="].iter().any(|name| option.contains(name))) {
        arguments.push("--backend-parameters=memory=1g".to_owned());
    }
    arguments.extend_from_slice(extra);
    let definition = cli::definition("cluster").context("there is no command 'cluster'")?;
    let parsed = definition.no_binary_name(true).try_get_matches_from(&arguments);
    parsed.map_err(|error| anyhow!("'cardume cluster init' does not take the options after '--':\n{error}"))?;
    Ok(Some(arguments))
}

/// Returns the lease that the result of [`init_arguments`] asks for.
pub fn lease_ms(arguments: &[String]) -> Option<u32> {
    let matches = cli::definition("cluster")?.no_binary_name(true).try_get_matches_from(arguments).ok()?;
    matches.subcommand_matches("init")?.get_one("lease").copied()
}

/// Runs `cardume cluster init`, which prints its own errors.
pub fn init(arguments: &[String]) -> anyhow::Result<()> {
    // Its advice on adding nodes does not apply.
    let mut session = cli::Session { out: Box::new(std::io::sink()), ..cli::Session::standard() };
    let code = cli::run_in(&mut session, "cluster", arguments.iter().map(Into::into).collect());
    ensure!(code == 0, "the cluster was not created");
    Ok(())
}
