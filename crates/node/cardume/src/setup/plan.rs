//! Collects the answers, checks all that can be checked beforehand, and lists what is to be done.

use std::net::SocketAddrV4;

use anyhow::{Context as _, bail, ensure};
use host_setup::interview::{self, Answers, Cluster, Environment as _};
use host_setup::{Edit, Machine, hosts, network};
use model::user::{UserChange, UserRole};
use protocol::wire::{API_PORT, Join, NODE_PORT};
use serde_json::{Value, json};

use super::SetupArgs;
use super::cluster::{self, Api};
use super::confirmation::connect;
use super::console::Console;
use crate::doctor::{self, DoctorArgs, Finding, Status};

pub struct Plan {
    pub answers: Answers,
    pub network: network::Plan,
    pub hosts: Option<Edit>,
    /// The arguments of `cardume cluster`.
    pub init: Option<Vec<String>>,
    pub join: Option<Join>,
    /// Whether [`Self::join`] is yet to come, in exchange for a code.
    pub waits: bool,
    /// A sentence for each change.
    pub steps: Vec<String>,
    findings: Vec<Finding>,
}

impl Plan {
    pub fn make(args: &SetupArgs, api: &Api, console: &mut Console<'_>) -> anyhow::Result<Self> {
        let name = nix::unistd::gethostname().context("can't determine this machine's host name")?;
        let machine = Machine::inspect(name.to_string_lossy().into_owned())?;
        let membership = api.membership()?;
        let join = if membership.is_none() { check_invitation(args, &machine)? } else { None };
        let waits = membership.is_none() && args.options.wait;
        if membership.is_none() && join.is_none() && !waits {
            console.say("This creates a new cluster. To join one, run 'cardume setup --wait' instead.\n");
        }
        let answers = interview::conduct(&args.options, &machine, membership.as_ref(), console)?;
        check_answers(&answers, api)?;

        let mut network = network::plan(&machine, &answers.network)?;
        if let Some(change) = &mut network.change {
            ensure!(
                membership.is_none(),
                "this node lacks its bridge or its direct link, and a change of a member's network could cause a \
                 takeover. Put it into maintenance, and see 'Networking' in the manual"
            );
            change.edits.iter().try_for_each(Edit::check)?;
            args.confirm_by.map_or(Ok(()), |other| check_confirmer(other, &machine))?;
            if let (Some(link), Some(peer)) = (&answers.network.link, args.options.link_peer) {
                change.expect_neighbour(&link.nic, SocketAddrV4::new(peer, API_PORT));
            }
        }

        // Only these two are ever looked up: nodes reach each other by address.
        let mut names = vec![(machine.name.as_str(), answers.network.address.ip)];
        names.extend(answers.new_cluster.iter().map(|cluster| (cluster.name.as_str(), cluster.master_ip)));
        names.retain(|(name, ip)| console.resolve(name) != Some(*ip));
        let hosts = hosts::plan(&machine, &names);

        let mut steps =
            Vec::from_iter(waits.then(|| "Show a code, and wait for a cluster's owner to enter it.".to_owned()));
        steps.extend(network.summary.clone());
        steps.extend(names.iter().map(|(name, ip)| format!("Give {name} the address {ip} in /etc/hosts.")));
        steps.extend(join.iter().map(|join| format!("Join the cluster at {}.", join.address)));
        steps.extend(waits.then(|| "Join that cluster.".to_owned()));
        steps.extend(cluster_steps(&answers));
        let init = cluster::init_arguments(&answers, network.creates_bridge, &args.init_options)?;
        if init.is_none() && !args.init_options.is_empty() {
            console.say(
                "Warning: the options after '--' are ignored, since the cluster exists; see 'cardume cluster modify'.",
            );
        }

        let mut plan = Self { answers, network, hosts, init, join, waits, steps, findings: Vec::new() };
        console.say("\nChecking this machine...");
        plan.findings = plan.examine(args, api, console, |finding| !plan.affects(finding))?;
        Ok(plan)
    }

    /// Returns whether a check of `doctor` has to wait until the network and the hosts file are changed.
    fn affects(&self, finding: &Finding) -> bool {
        (finding.check == "bridge" && self.network.creates_bridge) || (finding.check == "host" && self.hosts.is_some())
    }

    /// Makes the checks that had to wait.
    pub fn check_outcome(&self, args: &SetupArgs, api: &Api, console: &Console<'_>) -> anyhow::Result<()> {
        if self.network.creates_bridge || self.hosts.is_some() {
            self.examine(args, api, console, |finding| self.affects(finding))?;
        }
        for nic in self.answers.network.bridge.iter().flat_map(|bridge| &bridge.bond) {
            if !std::fs::read(format!("/sys/class/net/{nic}/carrier")).is_ok_and(|carrier| carrier == b"1\n") {
                console.say(format_args!("Warning: {nic} has no carrier, so the bond can't use it. Check its cable."));
            }
        }
        if let Some(Cluster { name, master_ip }) = &self.answers.new_cluster {
            let is_resolved = console.resolve(name) == Some(*master_ip);
            ensure!(is_resolved, "{name} does not resolve to {master_ip}; put 'files' first in /etc/nsswitch.conf");
        }
        Ok(())
    }

    /// Prints some of `doctor`'s findings, and fails if one is an error.
    fn examine(
        &self,
        args: &SetupArgs,
        api: &Api,
        console: &Console<'_>,
        is_wanted: impl Fn(&Finding) -> bool,
    ) -> anyhow::Result<Vec<Finding>> {
        let bridge = self.answers.network.bridge.as_ref().map(|bridge| bridge.name.clone());
        let mut options = DoctorArgs::of_node(bridge, args.daemon.clone());
        options.lease_ms = self.init.as_deref().and_then(cluster::lease_ms);
        let mut findings = api.wait(doctor::examine(&options))?;
        findings.retain(is_wanted);
        findings.iter().for_each(|finding| console.say(finding));
        ensure!(findings.iter().all(|finding| finding.status != Status::Error), "correct the errors above");
        Ok(findings)
    }

    fn edits(&self) -> impl Iterator<Item = &Edit> {
        self.network.change.iter().flat_map(|change| &change.edits).chain(&self.hosts)
    }

    pub fn show(&self, console: &Console<'_>) {
        self.edits().for_each(|edit| console.say(format_args!("\n{edit}")));
        console.say(if self.steps.is_empty() { "\nThere is nothing to change." } else { "\nThe plan:" });
        self.steps.iter().zip(1..).for_each(|(step, number)| console.say(format_args!("  {number}. {step}")));
        self.network.warnings.iter().for_each(|warning| console.say(format_args!("Warning: {warning}")));
    }

    pub fn to_json(&self) -> Value {
        json!({
            "answers": self.answers,
            "checks": Vec::from_iter(self.findings.iter().map(Finding::to_json)),
            "files": Vec::from_iter(self.edits()),
            "steps": self.steps,
            "warnings": self.network.warnings,
            "result": null,
        })
    }
}

fn cluster_steps(answers: &Answers) -> Vec<String> {
    let mut steps = Vec::new();
    if let Some(Cluster { name, master_ip }) = &answers.new_cluster {
        steps.push(format!("Create the cluster {name}, with the master IP {master_ip}."));
    }
    steps.extend(answers.new_user.iter().map(|user| format!("Create the user {user} as an owner, which equals root.")));
    for peer in &answers.new_nodes {
        let role = if peer.is_witness { "witness" } else { "server" };
        let link = peer.link_address.map(|link| format!(", direct link {}", link.ip)).unwrap_or_default();
        steps.push(format!("Print the line with which {} ({}{link}) joins as a {role}.", peer.name, peer.address));
    }
    steps
}

/// Checks a pasted line, as far as that is possible without using its token up.
fn check_invitation(args: &SetupArgs, machine: &Machine) -> anyhow::Result<Option<Join>> {
    let (Some(master), Some(token)) = (args.options.join, &args.options.token) else { return Ok(None) };
    rpc::JoinToken::parse(token)?;
    if let Some(name) = args.options.name.as_ref().filter(|name| !model::names::is_same_host(name, &machine.name)) {
        let own = &machine.name;
        bail!("this line is for {name}, not for {own}. For another, run 'cardume setup' on the first server");
    }
    let port = SocketAddrV4::new(master, API_PORT);
    connect(port).with_context(|| format!("can't reach the cluster at {port}"))?;
    Ok(Some(Join { address: master.to_string(), token: token.clone() }))
}

fn check_answers(answers: &Answers, api: &Api) -> anyhow::Result<()> {
    if let Some(user) = &answers.new_user {
        UserChange::Add { role: UserRole::Admin, password_hash: None }.check(user)?;
    }
    if let Some(Cluster { master_ip, .. }) = answers.new_cluster {
        let is_taken = api.wait(daemon::is_taken(master_ip, NODE_PORT));
        ensure!(!is_taken, "a machine answers at {master_ip}; choose an unused address as the master IP");
    }
    Ok(())
}

fn check_confirmer(other: SocketAddrV4, machine: &Machine) -> anyhow::Result<()> {
    let is_remote = ::network::address::is_usable(*other.ip()) && !machine.has_address(*other.ip());
    ensure!(is_remote, "--confirm-by must name another machine");
    connect(other).with_context(|| format!("--confirm-by: can't reach {other} even before the change"))
}
