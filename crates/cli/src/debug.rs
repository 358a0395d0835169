//! `gnt-debug`.

use clap::{Args, Parser, Subcommand};
use model::{JobId, JobStatus};
use opcodes::Opcode;
use opcodes::op::TestDelay;
use opcodes::wire::{Resource, Submit};
use serde_json::Value;

use crate::error::Error;
use crate::listing::ListArgs;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{follow, listing, tags, usage};

#[derive(Parser)]
pub(crate) struct Tool {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Runs a job that only waits
    #[command(after_help = "EXAMPLES\n  gnt-debug delay 0\n  gnt-debug delay --no-master -n node02 1.5")]
    Delay(DelayArgs),
    /// Shows what jobs have locked, and what they wait for
    Locks(ListArgs),
    /// Submits jobs that are written as JSON: each file has a list of opcodes
    #[command(after_help = "EXAMPLES\n  \
        echo '[{\"OP_ID\": \"OP_TEST_DELAY\", \"duration\": 1}]' | gnt-debug submit-job -")]
    SubmitJob(SubmitArgs),
    /// Tries the job queue: jobs that succeed, fail, wait for each other and are cancelled
    TestJobqueue(TestArgs),
}

#[derive(Args)]
pub(crate) struct DelayArgs {
    /// How long, in seconds; fractions are allowed
    #[arg(value_name = "SECONDS", allow_negative_numbers = true)]
    args: Vec<String>,
    /// Don't wait on the master
    #[arg(long)]
    no_master: bool,
    /// Wait on this node too; may be given several times
    #[arg(short = 'n', value_name = "NODE")]
    nodes: Vec<String>,
    /// How often. Example: -r 3
    #[arg(short, long, value_name = "NUMBER", default_value_t = 0)]
    repeat: u32,
    /// Take no locks
    #[arg(short = 'l', long)]
    no_locks: bool,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct SubmitArgs {
    /// The files; - is the standard input
    #[arg(value_name = "FILE")]
    args: Vec<String>,
    /// Submit each job so many times
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    job_repeat: u32,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct TestArgs {
    #[arg(hide = true)]
    args: Vec<String>,
}

fn waiting(duration: f64) -> TestDelay {
    TestDelay { duration, on_master: true, ..TestDelay::default() }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Delay(args) => delay(session, args).await,
            Command::Locks(args) => listing::list(session, Resource::Lock, args.names, &args.options).await,
            Command::SubmitJob(args) => submit(session, args).await,
            Command::TestJobqueue(args) => {
                usage::none("test-jobqueue", &args.args)?;
                test(session).await
            }
        }
    }
}

async fn delay(session: &mut Session, args: DelayArgs) -> Result<u8, Error> {
    let [seconds] = usage::exactly("delay", args.args)?;
    let duration = seconds.parse::<f64>().ok().filter(|seconds| seconds.is_finite() && *seconds >= 0.0);
    let Some(duration) = duration else {
        return Err(Error::message(format!("'{seconds}' is no number of seconds")));
    };
    let op = Opcode::TestDelay(TestDelay {
        duration,
        on_master: !args.no_master,
        on_nodes: args.nodes,
        repeat: args.repeat,
        no_locks: args.no_locks,
    });
    follow::one(session, op, &args.job).await?;
    Ok(0)
}

async fn submit(session: &mut Session, args: SubmitArgs) -> Result<u8, Error> {
    let files = usage::some("submit-job", args.args)?;
    // All are read before any is submitted.
    let mut jobs: Vec<(String, Vec<Opcode>)> = Vec::new();
    for file in files {
        let text = tags::read(session, &file)?;
        let ops =
            serde_json::from_str(&text).map_err(|error| Error::message(format!("'{file}' is no job: {error}")))?;
        jobs.push((file, ops));
    }
    let mut ids = Vec::new();
    for (file, ops) in &jobs {
        for _ in 0..args.job_repeat {
            ids.push((follow::submit(session, ops.clone(), &args.job).await?, file.clone()));
        }
    }
    if args.job.submit {
        for (id, _) in ids {
            session.say(format_args!("JobID: {id}"))?;
        }
        return Ok(0);
    }
    let mut failed = false;
    for (id, file) in ids {
        failed |= follow::wait(session, id, Some(&file)).await?.is_none();
    }
    Ok(u8::from(failed))
}

/// What a job has to come to.
async fn expect(session: &mut Session, what: &str, id: JobId, wanted: JobStatus) -> Result<bool, Error> {
    let job = follow::follow(session, id, true).await?;
    let good = job.status == wanted;
    let mark = if good { "ok" } else { "FAILED" };
    session.say(format_args!("{mark}: {what} (job {id}: {})", job.status.word()))?;
    Ok(good)
}

async fn test(session: &mut Session) -> Result<u8, Error> {
    let submit = |ops: Vec<TestDelay>, depends: Vec<(JobId, Vec<JobStatus>)>| Submit {
        ops: ops.into_iter().map(Opcode::TestDelay).collect(),
        depends,
        ..Submit::default()
    };
    let broken = TestDelay { on_nodes: vec!["no-such-node".into()], ..waiting(0.0) };
    let client = &session.client;
    let good = client.submit(submit(vec![waiting(0.0), waiting(0.0)], vec![])).await?;
    let bad = client.submit(submit(vec![waiting(0.0), broken, waiting(0.0)], vec![])).await?;
    let after = client.submit(submit(vec![waiting(0.0)], vec![(good, vec![JobStatus::Success])])).await?;
    let refused = client.submit(submit(vec![waiting(0.0)], vec![(bad, vec![JobStatus::Success])])).await?;
    let first = client.submit(submit(vec![waiting(1.0)], vec![])).await?;
    let cancelled = client.submit(submit(vec![waiting(0.0)], vec![(first, vec![])])).await?;
    client.call::<Value>(&opcodes::wire::Request::CancelJob { id: cancelled }).await?;
    let mut sound = true;
    for (what, id, wanted) in [
        ("a job of two opcodes succeeds", good, JobStatus::Success),
        ("a job with an opcode that fails fails", bad, JobStatus::Error),
        ("a job that depends on a good one runs", after, JobStatus::Success),
        ("a job that depends on the success of a bad one fails", refused, JobStatus::Error),
        ("a job that has not begun is cancelled", cancelled, JobStatus::Canceled),
        ("the job before it ends as if nothing had been", first, JobStatus::Success),
    ] {
        sound &= expect(session, what, id, wanted).await?;
    }
    Ok(u8::from(!sound))
}
