//! `cardume bench web`: how long Chromium takes to show the pages of a cluster with many instances and users.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use clap::Args;
use model::user::{UserChange, UserRole};
use protocol::Opcode;
use protocol::wire::Request;
use serde_json::{Value, json};

use super::CommonArgs;
use super::measure::{Measure, plain_table};
use super::scale::{create_opcode, run_batch};
use crate::output::{print_line, write_json};
use crate::{Api, Browser, Lab};

/// Milliseconds from the start of the navigation until the loaded page has been drawn.
const SHOWN_AFTER: &str =
    "new Promise(resolve => { const loaded = performance.getEntriesByType('navigation')[0].loadEventEnd;
    new PerformanceObserver(list => resolve(Math.max(loaded, list.getEntries().at(-1).startTime)))
        .observe({type: 'largest-contentful-paint', buffered: true}) })";

const PROJECT_ROWS: &str = "td.actions";

#[derive(Debug, Args)]
pub(super) struct WebArgs {
    /// Number of instances, of the hypervisor 'fake'
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    instances: u32,
    /// Number of users, all but one of them members of a project that has all instances
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(2..=1000))]
    users: u32,
    /// Number of runs of each measurement
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    #[command(flatten)]
    common: CommonArgs,
}

pub(super) fn run(args: &WebArgs) -> anyhow::Result<ExitCode> {
    print_line(&format!("Creating {} instances on two servers.", args.instances));
    let lab = Lab::up(args.common.config())?;
    // The browser competes with the daemons for the CPUs, which must not cause an election.
    let lease = "--lease=10000";
    lab.form(&["--enabled-hypervisors=fake", "--master-netdev=br0", "--node-parameters=memory_percent=0", lease])?;
    let members = args.users - 1;
    let api = Api::of(&lab.node("node01")?)?;
    for number in 2..=members {
        let change = UserChange::Add { role: UserRole::None, password_hash: None };
        api.call::<Value>(&Request::ChangeUser { user: format!("user{number}"), change })?;
    }
    for line in [
        "echo password | cardume user add --role none user1".into(),
        format!(
            "cardume project add --networks '' --member-instances 1000 --member-vcpus none --member-memory none \
             --members $(seq -s, -f user%g {members}) class"
        ),
    ] {
        lab.run_checked("node01", &line)?;
    }
    let mut creations = (1..=args.instances).map(|number| create_opcode(number, 2)).collect::<Result<Vec<_>, _>>()?;
    for (opcode, member) in creations.iter_mut().zip((1..=members).cycle()) {
        if let Opcode::InstanceCreate(op) = opcode {
            (op.project, op.member) = (Some("class".into()), Some(format!("user{member}")));
        }
    }
    for batch in creations.chunks(100) {
        run_batch(&lab.node("node01")?, batch)?;
    }
    lab.run_checked("node01", "echo password | cardume user add bench --role admin")?;
    let mut browser = Browser::start(&lab)?;
    browser.sign_in("cluster01", "bench", "password")?;

    let mut measures = Vec::new();
    for (name, page, selector, expected) in [
        ("List of instances", "instances", "tbody tr", args.instances),
        ("List of users", "users", "tbody tr", members),
        ("A project", "projects/class", PROJECT_ROWS, args.instances),
        ("Overview", "", ".server", 2),
    ] {
        measures.push(time_page(&mut browser, args.runs, name, page, (selector, expected))?);
    }
    let samples = (0..args.runs).map(|run| time_change(&lab, &mut browser, args.instances, run % 2 == 1));
    measures.push(Measure::of("A change, in the open overview", "ms", samples.collect::<Result<_, _>>()?, None));
    browser.follow("form.account button")?;
    browser.sign_in("cluster01", "user1", "password")?;
    let own = (PROJECT_ROWS, args.instances.div_ceil(members));
    measures.push(time_page(&mut browser, args.runs, "A member's page", "projects", own)?);
    drop(browser);
    lab.down()?;

    print_line(&format!(
        "{}{} instances, {} users, {} runs.",
        plain_table("Time until it is shown", &measures),
        args.instances,
        args.users,
        args.runs
    ));
    write_json(
        args.common.json.as_deref(),
        json!({"instances": args.instances, "users": args.users, "measures": measures}),
    )?;
    Ok(ExitCode::SUCCESS)
}

/// Loads a page, which must have at least `expected` elements that match `selector`.
fn time_page(
    browser: &mut Browser,
    runs: u32,
    name: &'static str,
    page: &str,
    (selector, expected): (&str, u32),
) -> anyhow::Result<Measure> {
    let mut samples = Vec::new();
    for _ in 0..runs {
        // A live page would keep fetching while the next one loads.
        browser.open("about:blank")?;
        browser.open(&format!("https://cluster01:5080/ui/{page}"))?;
        samples.push(browser.evaluate(SHOWN_AFTER)?.as_f64().context("the page has no timing")?);
        let shown = browser.evaluate(&format!("document.querySelectorAll('{selector}').length"))?;
        ensure!(
            shown.as_u64() >= Some(expected.into()),
            "the page /ui/{page} has {shown} of '{selector}', not {expected}"
        );
    }
    Ok(Measure::of(name, "ms", samples, None).at_most(1000.0))
}

/// Starts or stops an instance, and returns the milliseconds from the end of that command until the overview counts it.
fn time_change(lab: &Lab, browser: &mut Browser, instances: u32, starts: bool) -> anyhow::Result<f64> {
    let (verb, running) = if starts { ("start", instances) } else { ("stop", instances - 1) };
    lab.run_checked("node01", &format!("cardume instance {verb} guest1"))?;
    let changed = Instant::now();
    browser.wait_for(".verdict", &format!(" {running} of {instances} instances running"))?;
    Ok(super::ms(changed.elapsed()))
}
