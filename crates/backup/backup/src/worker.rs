//! The process that executes one operation.
//!
//! It reads one line of JSON from its standard input, and writes lines of JSON to its standard output: progress, and at
//! last the result. When its standard input closes, because the operation was cancelled or the parent has died, it
//! releases its lock and exits. Both sides are the same build, so these lines have no versions.
//!
//! If the first line names a directory instead, the process serves that to another node's worker.

use std::io::{self, Read as _, Write as _};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{Result, internal};
use crate::ops::serve::Mounts;
use crate::progress::Meter;
use crate::repository::lock::LockSlot;
use crate::repository::{CacheOptions, Repository, receipts};
use crate::store::FileKind;
use crate::{Progress, Request, Target, ops};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How long a cancelled worker tries to release its lock.
const UNLOCK_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Serialize, Deserialize)]
pub(crate) struct Input {
    pub target: Target,
    pub request: Request,
    pub cache: Option<CacheOptions>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Event {
    Progress(Progress),
    Done(Result<Value>),
}

/// Runs the worker. Call this before the process has started any thread.
pub fn main() -> ExitCode {
    let mut line = String::new();
    // After an error the line is incomplete, and parses as nothing.
    let _ = io::stdin().read_line(&mut line);
    if let Ok((directory, access)) = serde_json::from_str::<(model::backup::NodeDirectory, crate::Access)>(&line) {
        return crate::store::directory::relay::serve(&directory, access)
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let Ok(input) = serde_json::from_str::<Input>(&line) else {
        eprintln!("cardume: the backup process got no request; only the daemon starts it");
        return ExitCode::FAILURE;
    };
    drop(line);
    yield_to_guests(&input.request);
    // A panic in one of the library's threads could leave the others waiting.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        send(&Event::Done(Err(internal(panic))));
        std::process::exit(1);
    }));

    let (meter, lock, mounts) = (Meter::default(), LockSlot::default(), Mounts::default());
    thread::spawn({
        let meter = meter.clone();
        move || report_progress(&meter)
    });
    thread::spawn({
        let (lock, mounts) = (lock.clone(), mounts.clone());
        move || exit_with_parent(&lock, &mounts)
    });
    let result = execute(input, &meter, &lock, &mounts);
    lock.release();
    mounts.lock().clear();
    if let Some(progress) = meter.take() {
        send(&Event::Progress(progress));
    }
    send(&Event::Done(result));
    ExitCode::SUCCESS
}

fn execute(Input { target, request, cache }: Input, meter: &Meter, lock: &LockSlot, mounts: &Mounts) -> Result<Value> {
    fn json(output: impl Serialize) -> Result<Value> {
        serde_json::to_value(output).map_err(internal)
    }
    let trusted = cached_kinds(&request);
    let open = || Result::Ok(Repository::open(&target, meter, lock)?.with_cache(cache.as_ref(), trusted));
    match request {
        Request::Init(init) => json(Repository::init(&target, init.create, meter, lock)?),
        Request::Backup(backup) => json(ops::backup::run(&open()?, &backup)?),
        Request::List(_) => json(ops::retention::list(&open()?, None)?),
        Request::ListAfresh(list) => json(ops::retention::list(&open()?, Some(&list.subject))?),
        Request::ReadInstanceLists(read) => json(ops::instance_lists::read(&open()?, read.until)?),
        Request::WriteInstanceList(write) => json(ops::instance_lists::write(&open()?, &write.list)?),
        Request::ReadMarks(_) => json(ops::marks::read(&open()?)?),
        Request::WriteMarks(marks) => json(ops::marks::write(&open()?, &marks.promotions)?),
        Request::Find(find) => json(ops::restore::find(&open()?, &find.backup)?),
        Request::ReadConfig(read) => json(ops::restore::read_config(&open()?, &read.backup)?),
        Request::Restore(restore) => json(ops::restore::run(open, meter, &restore)?),
        Request::Verify(verify) => json(ops::verify::run(&open()?, &verify)?),
        Request::Remove(remove) => json(ops::retention::remove(&open()?, &remove.backups)?),
        Request::Withdraw(withdraw) => json(ops::retention::withdraw(&open()?, &withdraw.backups)?),
        Request::Examine(examine) => json(ops::examine::run(&open()?, &examine.examination)?),
        Request::Clear(clear) => json(ops::examine::clear(&open()?, &clear.backup)?),
        Request::Audit(_) => json(receipts::audit(&open()?.files)?),
        Request::Adopt(adopt) => json(receipts::adopt(&open()?, &adopt)?),
        Request::WriteStandIn(stand_in) => json(receipts::write_stand_in(&open()?.files, &stand_in.prefix)?),
        Request::AcceptLoss(accept) => json(receipts::accept_loss(&open()?, &accept.backups)?),
        Request::Measure(_) => json(crate::store::open(&target, meter)?.space()?),
        Request::Probe(_) => json(open()?.probe()?),
        Request::Prune(_) => json(ops::prune::run(&open()?)?),
        Request::Repair(_) => json(ops::repair::run(&open()?)?),
        Request::Serve(serve) => {
            match ops::serve::run(&open()?, &serve, mounts, |paths| send(&Event::Done(json(paths))))? {}
        }
    }
}

/// Returns the kinds of file for which an operation accepts a cached copy.
fn cached_kinds(request: &Request) -> &'static [FileKind] {
    match request {
        Request::List(_)
        | Request::ListAfresh(_)
        | Request::Examine(_)
        | Request::ReadConfig(_)
        | Request::Restore(_)
        | Request::Serve(_) => &[FileKind::Snapshot, FileKind::Index],
        // A new backup may only reuse data that the index on the target leads to.
        Request::Backup(_) => &[FileKind::Snapshot],
        // Above all, what verifies or deletes has to see the target as it is.
        _ => &[],
    }
}

/// Makes this process the first that the kernel ends for lack of memory, and lowers its priority for long work.
fn yield_to_guests(request: &Request) {
    // Neither is needed for a correct result.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    if matches!(
        request,
        Request::Backup(_) | Request::Restore(_) | Request::Verify(_) | Request::Prune(_) | Request::Repair(_)
    ) {
        crate::priority::lower();
    }
}

fn send(event: &Event) {
    if let Ok(line) = serde_json::to_string(event) {
        // If the parent is gone, `exit_with_parent` notices.
        let _ = writeln!(io::stdout().lock(), "{line}");
    }
}

fn report_progress(meter: &Meter) {
    loop {
        thread::sleep(PROGRESS_INTERVAL);
        if let Some(progress) = meter.take() {
            send(&Event::Progress(progress));
        }
    }
}

fn exit_with_parent(lock: &LockSlot, mounts: &Mounts) {
    let _ = io::stdin().read(&mut [0]);
    thread::spawn(|| {
        thread::sleep(UNLOCK_TIMEOUT);
        std::process::exit(1);
    });
    lock.release();
    mounts.lock().clear();
    std::process::exit(1);
}
