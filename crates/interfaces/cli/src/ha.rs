//! `cardume ha`: the status and settings of automatic failover, its plan, and its maximum duration.

use clap::{Args, Parser};
use model::{Fence, HaSettings};
use protocol::wire::{ExemptAfter, FenceTest, InstanceBound, NodeLease, NodePlan, requests};
use serde::Serialize;

use crate::error::Error;
use crate::options::JsonArgs;
use crate::session::Session;
use crate::{confirm, usage};

const BOUND_HELP: &str = "\
After its node dies, an instance is down for at most

  max(election, wait) + commit + promote + start

  election  electing a new master, if the dead node was the master
  wait      waiting until the dead node's lease has certainly expired and its guests have stopped; overlaps the election
  commit    committing the takeover to the Raft log
  promote   promoting the replicas on the new node
  start     starting the hypervisor there; the guest's boot time comes on top

Before the first takeover, the last three terms are upper estimates; afterwards their measured total is shown as
'measured'. Instances without automatic takeover are listed with the reason.

EXAMPLES
  cardume ha bound
  cardume ha bound --json";

const PLAN_HELP: &str = "\
Nothing is changed: this shows what would be decided if the node died now. Instances are placed in order of their
backend parameter ha_priority (highest first), then by name. A target node needs in-sync replicas of all disks and
enough free memory. Drained nodes are used only as a last resort, offline nodes never.

EXAMPLES
  cardume ha plan
  cardume ha plan node01
  cardume instance modify -B ha_priority=9 vm1";

const STATUS_HELP: &str = "\
Each node holds a lease: the right to run its instances for a short time. The master renews it continuously while
it has a quorum. An armed node stops its own guests when its lease expires, so it can then be declared dead even if
it is unreachable. A node is exempt from this while the other voters have no quorum without it: see
'cardume ha set --help'.

A node's generation increases when it rejoins after a reboot or after being declared dead. 'Fencing' shows what can
confirm that a dead node is off: a fence agent or a watchdog.";

const SET_HELP: &str = "\
Without options, this shows the settings.

--exempt-after: while a voter is absent, the remaining voters may have no quorum without a given node, so that its
instances could not be taken over anyway. That node is then exempted from its lease: its guests keep running when
the quorum is lost. An exempt node is never declared dead automatically. So if the witness is down, a server dies
and the witness returns, that server's instances stay down until you run 'cardume node failover --ignore-consistency'.
With 'never' they are taken over, but the surviving server's guests are paused until the witness returns.

--grace: after a cold start or a long loss of quorum, the first nodes to form a quorum wait this long for the
others. Their own guests start or resume immediately. A new value also applies to a wait that has already begun.

EXAMPLES
  cardume ha set
  cardume ha set --grace 300
  cardume ha set --exempt-after never";

const FENCE_HELP: &str = "\
Instances with mirrored disks need no fencing: their disks accept writes from only one node. Instances of the
diskless and sharedfile templates have no such protection. They are taken over only after their node is fenced: a
fence agent has confirmed that it powered the node off, its watchdog has reset it ('cardume guard --watchdog
/dev/watchdog'), or it has rebooted. A node is powered off only if an instance is waiting for that.

AGENT is a program from Debian's fence-agents package, which must be installed on every node that may become master.
Its options follow, as listed by 'AGENT --help'; a value that begins with @ is read from that file. The option
'action' is reboot (the default) or off. Options that let an agent succeed while the node is still running are
refused: other actions, method=cycle and missing_as_off. Passwords are stored in the cluster configuration,
encrypted with a key that only master candidates have.

EXAMPLES
  cardume ha fence node01 fence_ipmilan ip=10.0.9.1 username=admin password=@/root/ipmi lanplus=1 cipher=3
  cardume ha fence-test node01
  cardume ha fence node01 --none
  cardume instance modify -B ha_unfenced=true web1   take over without fencing; two copies may run briefly";

const ARM_HELP: &str = "\
Automatic failover is enabled in a new cluster. Nodes are armed in the background as soon as there are three voters
(with two servers, a witness is the third) and the node's guard receives leases. See 'cardume ha status'.";

const DISARM_HELP: &str = "\
Afterwards no node is declared dead automatically, and no guest is stopped when its node loses its lease. The
instances of a dead node stay down until you run 'cardume node failover'. All mirrored disks switch to manual mode.";

#[derive(Parser)]
pub(crate) enum Command {
    /// Show each instance's maximum downtime if its node dies
    #[command(after_help = BOUND_HELP)]
    Bound(JsonArgs),
    /// Show where each node's instances would go if it died now, and which would not fit
    #[command(after_help = PLAN_HELP)]
    Plan(PlanArgs),
    /// Show the nodes' leases and whether they are armed for automatic failover
    #[command(visible_aliases = ["list", "info"], after_help = STATUS_HELP)]
    Status(JsonArgs),
    /// Configure or remove a node's fence agent
    #[command(after_help = FENCE_HELP)]
    Fence(FenceArgs),
    /// Test the fence agents: query the power state from every node that may become master
    FenceTest(PlanArgs),
    /// Show or change how long the cluster waits for absent nodes
    #[command(after_help = SET_HELP)]
    Set(SetArgs),
    /// Enable automatic failover
    #[command(after_help = ARM_HELP)]
    Arm(JsonArgs),
    /// Disable automatic failover
    #[command(after_help = DISARM_HELP)]
    Disarm(DisarmArgs),
}

#[derive(Args)]
pub(crate) struct DisarmArgs {
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    common: JsonArgs,
}

#[derive(Args)]
pub(crate) struct PlanArgs {
    /// Only these nodes
    #[arg(value_name = "NODE")]
    names: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct SetArgs {
    /// Seconds to wait for late nodes after a cold start or a long loss of quorum, 0 to 3600 (default: 120)
    #[arg(long, value_name = "SECONDS")]
    grace: Option<u32>,
    /// Exempt nodes from their leases after a voter's absence of 0 to 3600 seconds, or never (default: 10)
    #[arg(long, value_name = "SECONDS|never", value_parser = exempt_after)]
    exempt_after: Option<ExemptAfter>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn exempt_after(text: &str) -> Result<ExemptAfter, &'static str> {
    match text {
        "never" => Ok(ExemptAfter::Never),
        _ => text.parse().map(ExemptAfter::Seconds).map_err(|_| "give a number of seconds, or 'never'"),
    }
}

#[derive(Args)]
pub(crate) struct FenceArgs {
    /// Name of the node
    node: String,
    /// Fence agent program, such as fence_ipmilan
    #[arg(required_unless_present = "none")]
    agent: Option<String>,
    /// Options for the fence agent
    #[arg(value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Remove the node's fence agent
    #[arg(long, conflicts_with = "agent")]
    none: bool,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Bound(args) => {
                usage::none("bound", &args.args)?;
                let bounds: Vec<InstanceBound> = session.client.ask(requests::HaBound).await?;
                show(session, args.json, &bounds, "There are no instances.", |all| all.iter().map(bound).collect())
            }
            Command::Plan(args) => {
                let plans: Vec<NodePlan> = session.client.ask(requests::HaPlan { names: args.names }).await?;
                show(session, args.json, &plans, "No node may run instances.", |plans| plans.iter().map(plan).collect())
            }
            Command::Status(args) => {
                usage::none("status", &args.args)?;
                status(session, args.json).await
            }
            Command::Fence(args) => {
                let FenceArgs { node, agent, options, .. } = args;
                let options = options.iter().map(|option| parse_agent_option(option)).collect::<Result<_, _>>()?;
                let fence = agent.map(|agent| Fence { agent, options });
                let gone = fence.is_none();
                session.client.ask(requests::HaFence { node: node.clone(), fence }).await?;
                session.say(&match gone {
                    true => format!("Node {node} has no fence agent now."),
                    false => format!("Fence agent set. Test it with 'cardume ha fence-test {node}'."),
                })?;
                Ok(0)
            }
            Command::FenceTest(args) => {
                let request = requests::HaFenceTest { names: args.names };
                let tests: Vec<FenceTest> = session.client.ask(request).await?;
                let none = "No node has a fence agent; configure one with 'cardume ha fence'.";
                show(session, args.json, &tests, none, |tests| tests.iter().map(fence_test).collect())?;
                Ok(u8::from(tests.iter().any(|test| test.on.is_err())))
            }
            Command::Set(args) => {
                let request = requests::HaSet { grace_s: args.grace, exempt_after: args.exempt_after };
                let settings: HaSettings = session.client.ask(request).await?;
                if args.json {
                    session.json(&settings)?;
                } else {
                    let after = settings.exempt_after_s.map_or_else(|| "never".to_owned(), |s| format!("{s} s"));
                    session.say(format!("grace: {} s\nexempt-after: {after}", settings.grace_s))?;
                }
                Ok(0)
            }
            Command::Arm(args) => {
                usage::none("arm", &args.args)?;
                session.client.ask(requests::HaSwitch { on: true }).await?;
                if !args.json {
                    session.say("Automatic failover is on. Nodes are armed as soon as they can be:")?;
                }
                status(session, args.json).await
            }
            Command::Disarm(DisarmArgs { force, common: args }) => {
                usage::none("disarm", &args.args)?;
                let (question, skip) = ("This ends automatic failover. Continue?", !confirm::is_attended(session));
                confirm::confirm(session, force || skip, question, "--force")?;
                session.client.ask(requests::HaSwitch { on: false }).await?;
                if !args.json {
                    session.say(
                        "Automatic failover is off: the instances of a node that dies stay down until you fail them \
                         over.",
                    )?;
                }
                status(session, args.json).await
            }
        }
    }
}

/// Parses a fence agent option; `@FILE` reads the value from a file.
fn parse_agent_option(option: &str) -> Result<(String, String), Error> {
    let Some((name, value)) = option.split_once('=').filter(|(name, _)| !name.is_empty()) else {
        return Err(Error::message(format!("'{option}' is not a valid fence agent option: expected NAME=VALUE")));
    };
    let value = crate::secrets::value_or_file(value).map_err(|error| {
        Error::message(format!("The value of {name} can't be read from '{}': {error}", &value[1..]))
    })?;
    if value.contains('\n') {
        return Err(Error::message(format!("The value of {name} has more than one line")));
    }
    Ok((name.to_owned(), value))
}

/// `node01: on, says fence_ipmilan on node02`
fn fence_test(test: &FenceTest) -> String {
    let FenceTest { node, agent, from, on } = test;
    match on {
        Ok(on) => format!("{node}: {}, says {agent} on {from}\n", if *on { "on" } else { "off" }),
        Err(why) => format!("{node}: not known on {from}: {why}\n"),
    }
}

async fn status(session: &mut Session, json: bool) -> Result<u8, Error> {
    let leases: Vec<NodeLease> = session.client.ask(requests::HaStatus).await?;
    show(session, json, &leases, "There are no nodes.", table)
}

fn show<T: Serialize>(
    session: &mut Session,
    json: bool,
    rows: &[T],
    none: &str,
    text: impl Fn(&[T]) -> String,
) -> Result<u8, Error> {
    if json {
        session.json(&rows)?;
    } else if rows.is_empty() {
        session.say(none)?;
    } else {
        session.print(&text(rows))?;
    }
    Ok(0)
}

/// Formats an instance's bound, such as `vm1 on node01: at most 2.05 s`, and its terms.
fn bound(bound: &InstanceBound) -> String {
    let InstanceBound { instance, node, terms, total_ms, note } = bound;
    let note = note.as_deref().unwrap_or_default();
    let Some(total) = total_ms else {
        return format!("{instance} on {node}: no automatic takeover: {note}\n");
    };
    let named = |(name, ms): &(String, u64)| format!("{name} {ms}");
    let (first, rest) = terms.split_at(terms.len().min(2));
    let first: Vec<String> = first.iter().map(named).collect();
    let sum: Vec<String> =
        std::iter::once(format!("max({})", first.join(", "))).chain(rest.iter().map(named)).collect();
    let seconds = *total as f64 / 1000.0;
    let mut text = format!("{instance} on {node}: at most {seconds:.2} s\n  {} = {total} ms\n", sum.join(" + "));
    if !note.is_empty() {
        text += &format!("  ({note})\n");
    }
    text
}

/// Formats a node's failover plan, one line per instance.
fn plan(plan: &NodePlan) -> String {
    let mut text = match (&plan.note, plan.automatic) {
        (_, true) => format!("If {} dies, automatic failover does this:\n", plan.node),
        (Some(why), false) => format!("If {} dies, there is no automatic failover: {why}\n", plan.node),
        (None, false) => format!("If {} dies, there is no automatic failover\n", plan.node),
    };
    if plan.instances.is_empty() {
        text += "  it has no instances to run\n";
    }
    let width = |column: fn(&protocol::wire::PlannedMove) -> String| {
        plan.instances.iter().map(|it| column(it).chars().count()).max().unwrap_or(0)
    };
    let memory = |it: &protocol::wire::PlannedMove| format!("{} MiB", it.memory_mib);
    let to = |it: &protocol::wire::PlannedMove| it.to.as_ref().map_or_else(|| "stays".into(), |to| format!("-> {to}"));
    let (name_width, memory_width, to_width) = (width(|it| it.instance.clone()), width(memory), width(to));
    for it in &plan.instances {
        let (name, memory, to, reason) = (&it.instance, memory(it), to(it), &it.reason);
        text += &format!("  {name:name_width$}  {memory:>memory_width$}  {to:to_width$}  {reason}\n");
    }
    text
}

fn table(leases: &[NodeLease]) -> String {
    let row = |lease: &NodeLease| {
        let renewal = match (lease.dead, lease.age_ms) {
            _ if lease.left => "shut down".to_owned(),
            (true, _) => "dead".to_owned(),
            (false, Some(age)) => format!("{:.2} s ago", age as f64 / 1000.0),
            (false, None) => "none".to_owned(),
        };
        let armed = match (lease.armed, lease.exempt) {
            (true, true) => "exempt",
            (true, false) => "yes",
            (false, _) => "no",
        };
        let fencing = lease.proof.clone().unwrap_or_else(|| "-".into());
        let note = lease.note.clone().unwrap_or_default();
        [lease.node.clone(), lease.generation.to_string(), renewal, armed.into(), fencing, note]
    };
    let head = ["Node", "Generation", "Last renewal", "Armed", "Fencing", "Why not armed"].map(str::to_owned);
    let rows: Vec<[String; 6]> = std::iter::once(head).chain(leases.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths = [width(0), width(1), width(2), width(3), width(4)];
    let line = |[node, generation, renewal, armed, fencing, why]: &[String; 6]| {
        let [a, b, c, d, e] = widths;
        let text = format!("{node:a$}  {generation:>b$}  {renewal:c$}  {armed:d$}  {fencing:e$}  {why}");
        format!("{}\n", text.trim_end())
    };
    rows.iter().map(line).collect()
}
