//! `cardume setup`: takes a machine from the installed package to a member of a cluster.
//!
//! Every question is asked and every check is made before the first change. The plan has only what the machine and its
//! cluster still lack, so after an interruption the same command continues. [`host_setup`] has the questions and the
//! network.

mod cluster;
mod confirmation;
mod console;
mod plan;
mod waiting;

use std::fs::File;
use std::net::SocketAddrV4;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use host_setup::change::Journal;
use host_setup::{Options, Role};
use protocol::wire::API_PORT;
use serde_json::{Value, json};

use self::cluster::{Api, JOIN_MINUTES};
use self::console::Console;
use self::plan::Plan;
use crate::doctor::DaemonSettings;

/// Options of `cardume setup`.
#[derive(Args)]
#[command(after_help = "Examples:
  cardume setup                  on the first server; it prints the line for each other machine
  cardume setup --dry-run --link eno2 --master-ip 10.0.0.20 --servers node02=10.0.0.6 --witness witness=10.0.0.7
  cardume setup --wait           on another machine; it shows a code to enter in the web interface
  cardume setup --confirm        keep the new network, from another connection")]
pub struct SetupArgs {
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Ask nothing: take the defaults, and accept the plan. A network change still needs its confirmation
    #[arg(short, long, overrides_with = "force")]
    force: bool,
    /// Print the plan and the result as JSON, and all other text on standard error
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: DaemonSettings,
    #[command(flatten)]
    options: Options,
    /// Only keep the network change that waits for its confirmation
    #[arg(long, conflicts_with_all = ["dry_run", "Options"], help_heading = "Network")]
    confirm: bool,
    /// Confirm a network change as soon as this TCP port of another machine accepts a connection
    #[arg(long, value_name = "ADDRESS:PORT", help_heading = "Network")]
    confirm_by: Option<SocketAddrV4>,
    /// Revert a network change that is not confirmed within this time, 5 to 3600
    #[arg(long, value_name = "SECONDS", default_value_t = 120, help_heading = "Network")]
    #[arg(value_parser = clap::value_parser!(u64).range(5..=3600))]
    revert_after: u64,
    /// Further options for 'cardume cluster init', such as --lease=3000 or --vg-name=xenvg
    #[arg(last = true, value_name = "INIT_OPTION", conflicts_with_all = ["join", "wait"])]
    init_options: Vec<String>,
}

/// Runs the command. An error of [`cli`] keeps its exit code.
pub fn run(args: &SetupArgs) -> anyhow::Result<ExitCode> {
    ensure!(nix::unistd::geteuid().is_root(), "run 'cardume setup' as root");
    match set_up(args) {
        Ok(report) if args.json => cli::Session::standard().json(&report)?,
        Ok(_) => {}
        Err(error) => {
            eprintln!("cardume: {error:#}");
            return Ok(error.downcast_ref().map_or(1, cli::Error::exit_code).into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the report for `--json`.
fn set_up(args: &SetupArgs) -> anyhow::Result<Value> {
    let api = Api::local()?;
    let mut console = Console::new(args, &api);
    if args.confirm {
        Journal::system().confirm()?;
        console.say("The new network stays. If 'cardume setup' was cut off, run it again to continue.");
        return Ok(json!({ "confirmed": true }));
    }
    Journal::system().check_settled()?;
    let mut plan = Plan::make(args, &api, &mut console).context("nothing was changed")?;
    plan.show(&console);
    let mut report = plan.to_json();
    if args.dry_run {
        console.say("\nThis was a dry run: nothing was changed.");
        return Ok(report);
    }
    let password = agree(args, &plan, &console).context("nothing was changed")?;
    let mut confirmer = args.confirm_by;
    if plan.waits {
        let cluster = waiting::await_invitation(args, &mut plan, &api, &console).context("nothing was changed")?;
        confirmer.get_or_insert(cluster);
    }
    if let Some(change) = &plan.network.change {
        confirmation::change_network(args, confirmer, change, &console)?;
    }
    let unfinished = "the setup is incomplete, and continues when you run it again";
    enter_cluster(args, &plan, password.as_deref(), &api, &console).context(unfinished)?;
    report["result"] = conclude(args, &plan, &api, &console).context(unfinished)?;
    Ok(report)
}

/// Obtains the user's consent, and returns the first user's password.
fn agree(args: &SetupArgs, plan: &Plan, console: &Console<'_>) -> anyhow::Result<Option<String>> {
    if !args.force && !plan.steps.is_empty() {
        console.confirm("\nContinue?")?;
    }
    let Some(user) = &plan.answers.new_user else { return Ok(None) };
    loop {
        let mut session = cli::Session::standard();
        if let Some(path) = &args.options.password_file {
            let file = File::open(path).with_context(|| format!("can't read {}", path.display()))?;
            session.input = Some(Box::new(file));
            session.interactive = false;
        }
        match cli::read_owner_password(&mut session, user) {
            // A typing error must not cost all the answers.
            Err(cli::Error::Message(why)) if session.interactive => console.confirm(&format!("{why}. Try again?"))?,
            outcome => return Ok(Some(outcome?)),
        }
    }
}

fn enter_cluster(
    args: &SetupArgs,
    plan: &Plan,
    password: Option<&str>,
    api: &Api,
    console: &Console<'_>,
) -> anyhow::Result<()> {
    if let Some(edit) = &plan.hosts {
        edit.check()?;
        edit.apply()?;
    }
    plan.check_outcome(args, api, console)?;
    if let Some(arguments) = &plan.init {
        console.say("Creating the cluster...");
        cluster::init(arguments)?;
    }
    if let Some(join) = &plan.join {
        console.say("Joining the cluster...");
        api.join(join.clone())?;
        api.await_admission()?.iter().for_each(|warning| console.say(warning));
    }
    if let (Some(user), Some(password)) = (&plan.answers.new_user, password) {
        api.add_owner(user, password)?;
    }
    Ok(())
}

/// Prints the web address, and issues and prints the line for each other machine.
fn conclude(args: &SetupArgs, plan: &Plan, api: &Api, console: &Console<'_>) -> anyhow::Result<Value> {
    let member = api.membership()?.context("this machine has left the cluster again")?;
    let (node, cluster) = (&member.own.name, &member.cluster.name);
    let web = format!("https://{}:{API_PORT}/", member.cluster.master_ip);
    console.say(format_args!("\n{node} is a member of {cluster}. The web interface is at {web}"));
    if plan.init.is_some() {
        console
            .say("Browsers warn until they trust the cluster's CA: identity/ca.crt, by default in /var/lib/cardume.");
    }
    if member.own.role == Role::Server && member.users.is_empty() {
        console.say("The cluster has no user yet; add one with 'cardume user add NAME --role admin'.");
    }
    let mut lines = json!({});
    for peer in &plan.answers.new_nodes {
        let line = api
            .invite(peer, &plan.answers.options_for(peer, &member))
            .with_context(|| format!("can't add {}", peer.name))?;
        console.say(format_args!("\nOn {}, as root, within {JOIN_MINUTES} minutes:\n  {line}", peer.name));
        // A script that has run this command will run the line too, and can't confirm its plan either.
        lines[&peer.name] = if args.force { format!("{line} --force") } else { line }.into();
    }
    if member.nodes.len() + plan.answers.new_nodes.len() < 3 {
        console.say("\nAutomatic failover needs three nodes, one of which may be a witness.");
    }
    Ok(json!({ "node": node, "cluster": cluster, "web": web, "join": lines }))
}
