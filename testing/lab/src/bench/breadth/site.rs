//! The cluster of `cardume bench breadth`, which grows in steps.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;

use super::Sizes;
use crate::bench::control::{COMMAND_TIMEOUT, no_op_opcode};
use crate::bench::cpu;
use crate::bench::scale::{CURL, run_batch};
use crate::{Config, Lab, Node};

/// The instances that share a tag and a rule set, and the users that share a group.
const TEAM: u32 = 5;
const RULES_PER_SET: u32 = 8;
/// The number of jobs that are queued at once.
const BATCH: usize = 100;

/// Lets the disks be so small that thousands fit on the host, where even a sparse one needs its size in free space.
const POLICY: &str = "min:memory-size=1,disk-size=1,cpu-count=1,disk-count=0,nic-count=0,spindle-use=0/\
                      max:memory-size=1024,disk-size=1024,cpu-count=8,disk-count=8,nic-count=8,spindle-use=8";

pub(super) const ADMIN: &str = "admin";
/// Has the first team's instances, and no others.
pub(super) const MEMBER: &str = "member";

pub(super) struct Site {
    pub lab: Lab,
    /// The master, on which all commands run.
    pub node: Node,
    sizes: Sizes,
}

impl Site {
    /// Starts a cluster with a backup target, a project and two users.
    pub fn start(config: Config) -> anyhow::Result<Site> {
        let lab = Lab::up(config)?;
        // The clients compete with the daemons for the CPUs, which must not cause an election.
        let lease = "--lease=30000";
        lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0", "--node-parameters=memory_percent=0", lease])?;
        let site = Site { node: lab.node("node01")?, lab, sizes: Sizes::default() };
        site.shell(&format!(
            "cardume cluster modify --ipolicy-bounds-specs {POLICY}
            cardume backup target add --generate-key --key-file key --node node01 nas /srv/cardume/nas
            echo password | cardume user add --role admin {ADMIN}
            echo password | cardume user add --role none {MEMBER}
            cardume project add --networks '' --members {MEMBER} --member-instances none --member-vcpus none \
                --member-memory none --member-snapshots none class"
        ))?;
        Ok(site)
    }

    /// Returns the CPU time so far of Cardume's processes on all nodes.
    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        cpu::time(&self.lab, &["node01", "node02", "witness"], cpu::is_cardume)
    }

    fn shell(&self, lines: &str) -> anyhow::Result<String> {
        let command = self.node.command(["sh", "-ec", &format!("cd /tmp\n{lines}")]);
        Ok(command.timeout(COMMAND_TIMEOUT).checked()?.stdout)
    }

    /// Returns a `curl` that has a token of this user for the API, and a session for the pages.
    pub fn sign_in(&self, user: &str) -> anyhow::Result<String> {
        let login = format!(r#"-H 'Content-Type: application/json' -d '{{"user": "{user}", "password": "password"}}'"#);
        let session: Value =
            serde_json::from_str(&self.shell(&format!("{CURL} {login} https://node01:5080/2/session"))?)?;
        let session = session["token"].as_str().context("the session has no token")?;
        let token = self.shell(&format!("cardume token create {user} at{}", self.sizes.instances))?;
        Ok(format!("{CURL} -H 'Authorization: Bearer {}' -b __Host-cardume={session}", token.trim()))
    }

    /// Writes `planned.toml`, and `growth.toml` with the objects that the cluster lacks for these sizes. Returns the
    /// number of those objects.
    pub fn write_files(&self, sizes: Sizes) -> anyhow::Result<usize> {
        let growth = document(self.sizes.instances..sizes.instances, self.sizes.users..sizes.users);
        let objects = growth.lines().filter(|line| line.starts_with('[')).count();
        let planned =
            (0..sizes.planned).map(|number| instance(&format!("planned{number}"), number, "planned")).collect();
        for (name, text) in [("growth", growth), ("planned", planned)] {
            std::fs::write(self.node.host_path(&format!("/tmp/{name}.toml"))?, text)?;
        }
        Ok(objects)
    }

    /// Adds what a file can't describe, after `growth.toml` was applied.
    pub fn finish_growth(&mut self, sizes: Sizes) -> anyhow::Result<()> {
        let old = std::mem::replace(&mut self.sizes, sizes);
        let tag = step_tag(old.instances);
        let users = Vec::from_iter((0..sizes.users).map(|number| format!("user{number}"))).join(",");
        self.shell(&format!(
            "cardume project modify --members {MEMBER},{users} class
            cardume project assign --tag {tag} --member user{first} class
            cardume project assign --tag team0 --member {MEMBER} class
            cardume snapshot create --tag {tag} first",
            first = old.users
        ))?;
        for number in old.backups..sizes.backups {
            self.shell(&format!("cardume backup run guest{}", number % sizes.instances))?;
        }
        for batch in vec![no_op_opcode(); (sizes.jobs - old.jobs) as usize].chunks(BATCH) {
            run_batch(&self.node, batch)?;
        }
        Ok(())
    }
}

/// Returns the tag of the instances that are added together with this one, which is the first of them.
fn step_tag(first: u32) -> String {
    format!("from{first}")
}

/// Returns the section of a running mirrored instance. Some have two disks, and both nodes are primary for some.
fn instance(name: &str, number: u32, tag: &str) -> String {
    let (primary, secondary) = if number.is_multiple_of(3) { (2, 1) } else { (1, 2) };
    let second_disk = if number % 7 == 6 { ", { size = 24 }" } else { "" };
    format!(
        r#"[instances.{name}]
disk_template = "drbd"
disks = [{{ size = 16 }}{second_disk}]
nics = [{{ ip = "10.9.{}.{}" }}]
beparams.memory = 1
pnode = "node0{primary}"
snode = "node0{secondary}"
state = "up"
tags = ["{tag}", "team{}"]
"#,
        number / 200 + if tag == "planned" { 128 } else { 0 },
        number % 200 + 1,
        number / TEAM
    )
}

/// Returns a configuration file with these instances and their rule sets, and these users and their groups.
fn document(instances: Range<u32>, users: Range<u32>) -> String {
    let tag = step_tag(instances.start);
    let mut text = String::new();
    let teams = |numbers: &Range<u32>| numbers.start.div_ceil(TEAM)..numbers.end.div_ceil(TEAM);
    text.extend(instances.clone().map(|number| instance(&format!("guest{number}"), number, &tag)));
    for team in teams(&instances) {
        let rule = |rule| format!("in allow tcp {} from 10.{rule}.0.0/16,tag:team{}", 1000 + team + rule, team / 2);
        let rules = Vec::from_iter((0..RULES_PER_SET).map(rule));
        let _ = writeln!(text, "[firewall.team{team}]\ntags = [\"team{team}\"]\nrules = {rules:?}");
    }
    for user in users.clone() {
        let grant = format!(r#"{{ instance = "guest{}", role = "operate" }}"#, user % instances.end);
        let _ = writeln!(text, "[users.user{user}]\nrole = \"none\"\ngrants = [{grant}]");
    }
    for team in teams(&users) {
        let members = Vec::from_iter((team * TEAM..users.end).take(TEAM as usize).map(|user| format!("user{user}")));
        let grant = format!(r#"{{ tag = "team{team}", role = "read" }}"#);
        let _ = writeln!(text, "[user_groups.team{team}]\nmembers = {members:?}\ngrants = [{grant}]");
    }
    text
}
