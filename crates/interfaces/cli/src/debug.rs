//! `gnt-debug`.

use std::time::{Duration, Instant};

use clap::{Args, Parser};
use model::{JobId, JobStatus};
use protocol::Opcode;
use protocol::op::{OpId, TestDelay};
use protocol::wire::{Resource, Submit, requests};
use serde_json::{Map, Value};

use crate::error::Error;
use crate::listing::ListArgs;
use crate::options::{JobOptions, NoArgs};
use crate::session::Session;
use crate::{follow, listing, tags, usage};

#[derive(Parser)]
pub(crate) enum Command {
    /// Run a job that only sleeps
    #[command(after_help = "EXAMPLES\n  cardume debug delay 0\n  cardume debug delay --no-master -n node02 1.5")]
    Delay(DelayArgs),
    /// Show the locks that jobs hold or wait for
    Locks(LocksArgs),
    /// Submit jobs from JSON files, each containing a list of opcodes
    #[command(after_help = "EXAMPLES\n  \
        echo '[{\"OP_ID\": \"OP_TEST_DELAY\", \"duration\": 1}]' | cardume debug submit-job -")]
    SubmitJob(SubmitArgs),
    /// Test the job queue with jobs that succeed, fail, depend on each other and are cancelled
    TestJobqueue(NoArgs),
}

#[derive(Args)]
pub(crate) struct DelayArgs {
    /// Duration in seconds; may be fractional
    #[arg(value_name = "SECONDS", allow_negative_numbers = true, display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    op: TestDelay,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct LocksArgs {
    /// Refresh the list at this interval
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    interval: Option<u64>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Args)]
pub(crate) struct SubmitArgs {
    /// Job files; - reads standard input
    #[arg(value_name = "FILE")]
    args: Vec<String>,
    /// Submit each job this many times
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    job_repeat: u32,
    /// Repeat the opcodes of each job this many times
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    op_repeat: u16,
    /// Print the total elapsed time
    #[arg(long)]
    timing_stats: bool,
    #[command(flatten)]
    job: JobOptions,
}

fn waiting(duration: f64) -> TestDelay {
    TestDelay { duration, on_master: true, ..TestDelay::default() }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Delay(args) => delay(session, args).await,
            Command::Locks(args) => loop {
                let code = listing::list(session, Resource::Lock, args.list.names.clone(), &args.list.options).await?;
                let Some(seconds) = args.interval else { break Ok(code) };
                session.flush()?;
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            },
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
        return Err(Error::message(format!("'{seconds}' is not a valid number of seconds")));
    };
    let op = Opcode::TestDelay(TestDelay { duration, ..args.op });
    follow::run(session, op, &args.job).await
}

async fn submit(session: &mut Session, args: SubmitArgs) -> Result<u8, Error> {
    let files = usage::some("submit-job", args.args)?;
    let mut texts = Vec::new();
    for file in files {
        let text = tags::read(session, &file)?;
        texts.extend(std::iter::repeat_n((file, text), args.job_repeat as usize));
    }
    let read = |(file, text): &(String, String), earlier: &[JobId]| {
        let job = job(text, &args.job, earlier)
            .map_err(|why| Error::message(format!("'{file}' is not a valid job: {why}")))?;
        Ok::<_, Error>(Submit { ops: vec![job.ops.clone(); args.op_repeat.into()].concat(), ..job })
    };
    // Validate all files before submitting any job.
    let count = texts.len();
    let unknown = vec![JobId(0); count];
    texts.iter().enumerate().try_for_each(|(before, text)| read(text, &unknown[..before]).map(drop))?;
    let (begun, mut ids) = (Instant::now(), Vec::new());
    for text in &texts {
        ids.push(follow::send(session, read(text, &ids)?, &args.job).await?);
    }
    let jobs = ids.into_iter().zip(texts).map(|(id, (file, _))| (id, Some(file))).collect();
    let failed = follow::all(session, jobs, &args.job, false).await?;
    if args.timing_stats {
        session.say(format_args!("{count} job(s) in {:.3} s", begun.elapsed().as_secs_f64()))?;
    }
    Ok(u8::from(failed > 0))
}

/// Parses a list of opcodes. `earlier` lists the jobs of the preceding files.
fn job(text: &str, options: &JobOptions, earlier: &[JobId]) -> Result<Submit, String> {
    let mut job = follow::job(options);
    let opcodes: Vec<Map<String, Value>> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    for (mut one, number) in opcodes.into_iter().zip(1..) {
        let located = |why: String| format!("opcode {number}: {why}");
        let Some(Value::String(id)) = one.remove("OP_ID") else {
            return Err(located("each opcode needs its name as 'OP_ID'".into()));
        };
        // Queue opcodes have no dependencies, and their 'priority' belongs to a filter or another job.
        let of_queue =
            [OpId::QueueSetDrainFlag, OpId::QueueChangePriority, OpId::QueueReplaceFilter, OpId::QueueDeleteFilter];
        if of_queue.iter().all(|opcode| opcode.as_str() != id) {
            job.take_from(&mut one, earlier).map_err(located)?;
        }
        job.ops.push(Opcode::read(&id, one).map_err(|failure| located(failure.text))?);
    }
    Ok(job)
}

/// Waits for a job and reports whether it ended with the `wanted` status.
async fn expect(session: &mut Session, what: &str, id: JobId, wanted: JobStatus) -> Result<bool, Error> {
    let job = follow::follow(session, id, true).await?;
    let good = job.status == wanted;
    let mark = if good { "ok" } else { "FAILED" };
    session.say(format_args!("{mark}: {what} (job {id}: {})", job.status.as_str()))?;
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
    client.ask(requests::CancelJob { id: cancelled }).await?;
    let mut sound = true;
    for (what, id, wanted) in [
        ("a job of two opcodes succeeds", good, JobStatus::Success),
        ("a job with an opcode that fails fails", bad, JobStatus::Error),
        ("a job that depends on a good one runs", after, JobStatus::Success),
        ("a job that depends on the success of a bad one fails", refused, JobStatus::Error),
        ("a job that has not begun is cancelled", cancelled, JobStatus::Canceled),
        ("the job that it depended on is not affected", first, JobStatus::Success),
    ] {
        sound &= expect(session, what, id, wanted).await?;
    }
    Ok(u8::from(!sound))
}
