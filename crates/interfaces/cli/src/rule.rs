//! `cardume rule`: placement rules and start order.

use clap::{ArgGroup, Args, Parser};
use model::rules::{Affinity, Rule};
use protocol::Opcode;
use protocol::balance::RuleReport;
use protocol::op::ClusterSetRule;
use protocol::wire::requests;

use crate::error::Error;
use crate::follow;
use crate::listing::{InfoArgs, keep_named};
use crate::options::{JobOptions, duration};
use crate::screen::columns;
use crate::session::Session;

const SET_HELP: &str = "\
A rule never keeps a guest down: it is broken if no node allows it. Setting it moves nothing; 'cardume balance' does.

EXAMPLES
  cardume rule set --apart dns
  cardume rule set --after db --delay 20s web
  cardume instance add-tags web1 web";

#[derive(Parser)]
pub(crate) enum Command {
    /// Set or replace the rule for the instances with a tag
    #[command(after_help = SET_HELP)]
    Set(SetArgs),
    /// Show the rules, and where they are broken
    #[command(visible_alias = "info")]
    List(InfoArgs),
}

#[derive(Args)]
#[command(group(ArgGroup::new("kind").args(["apart", "together", "after"]).multiple(true).required(true)))]
pub(crate) struct SetArgs {
    /// Run them on different nodes
    #[arg(long, conflicts_with = "together")]
    apart: bool,
    /// Run them on one node
    #[arg(long)]
    together: bool,
    /// At a takeover or cold start, start them after the instances with these tags (comma-separated)
    #[arg(long, value_name = "TAGS", value_delimiter = ',')]
    after: Vec<String>,
    /// Time for which those must have run, such as 20s [default: 0]
    #[arg(long, value_name = "TIME", requires = "after")]
    delay: Option<String>,
    /// Time, beyond the delay, after which they start without those [default: 2m]
    #[arg(long, value_name = "TIME", requires = "after")]
    timeout: Option<String>,
    /// The tag of the rule's instances
    tag: String,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Set(args) => {
                let op = ClusterSetRule {
                    tag: args.tag,
                    affinity: args.apart.then_some(Affinity::Apart).or(args.together.then_some(Affinity::Together)),
                    after: args.after.into_iter().collect(),
                    delay: args.delay.as_deref().map(duration).transpose()?,
                    timeout: args.timeout.as_deref().map(duration).transpose()?,
                };
                follow::run(session, Opcode::ClusterSetRule(op), &args.job).await
            }
            Command::List(args) => {
                let mut rules: Vec<RuleReport> = session.client.ask(requests::Rules).await?;
                keep_named("Rule", &mut rules, &args.names, |rule| &rule.tag)?;
                if args.json { session.json(&rules) } else { session.say(table(rules)) }.map(|()| 0)
            }
        }
    }
}

fn table(rules: Vec<RuleReport>) -> String {
    if rules.is_empty() {
        return "There are no rules; 'cardume rule set' adds one.".into();
    }
    let list = |names: Vec<String>| if names.is_empty() { "-".into() } else { names.join(",") };
    let row = |it: RuleReport| {
        let Rule { affinity, after, delay_s, timeout_s } = it.rule;
        let [delay, timeout] =
            [delay_s, timeout_s].map(|it| if after.is_empty() { "-".into() } else { format!("{it}s") });
        let keep = affinity.map_or("-", Affinity::as_str).into();
        [it.tag, keep, list(Vec::from_iter(after)), delay, timeout, list(it.broken_on), list(it.instances)]
    };
    columns(["Tag", "Keep", "After", "Delay", "Timeout", "Broken on", "Instances"], rules.into_iter().map(row))
        .join("\n")
}
