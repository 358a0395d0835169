//! Keeps the job queue full of long work, and notes which guests that work stops on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use model::HistoryEvent;
use parking_lot::Mutex;
use protocol::wire::{Request, Why};
use seeded::Rng;
use serde_json::json;

use super::site::{self, CLONES, POOL, STUDENT, THIRD_SERVER, shell};
use crate::{Api, Lab};

const TOP_UP_INTERVAL: Duration = Duration::from_secs(1);
/// The queue counts as full if so many jobs wait for a slot.
const QUEUED: usize = 3;
/// Jobs that wait for a lock may take no slot, and would otherwise pile up.
const MAX_UNFINISHED: usize = 80;
const JOBS_AT_ONCE: usize = 4;
/// What [`Work::submit`] is there to start.
pub(super) const OPCODES: [&str; 9] = [
    "BACKUP_RUN",
    "INSTANCE_REPLACE_DISKS",
    "INSTANCE_VERIFY_DISKS",
    "INSTANCE_MOVE_DISK",
    "BACKUP_RESTORE",
    "INSTANCE_EVACUATE",
    "INSTANCE_MIGRATE",
    "SNAPSHOT_CREATE",
    "PROJECT_CREATE_INSTANCE",
];

#[derive(Clone, Debug)]
pub(super) struct Job {
    pub status: String,
    /// Such as `BACKUP_RUN(vm1)`.
    pub summary: String,
}

impl Job {
    pub fn opcode(&self) -> &str {
        self.summary.split('(').next().unwrap_or_default()
    }

    pub fn is_on(&self, instance: &str) -> bool {
        self.summary.contains(&format!("({instance})"))
    }
}

/// Lists the jobs that a filter selects.
pub(super) fn jobs(lab: &Lab, filter: &str) -> anyhow::Result<Vec<Job>> {
    let listed = shell(lab, &format!("cardume job list {filter} --no-headers --separator=' ' -o status,summary"))?;
    let rows = listed.lines().filter_map(|line| line.split_once(' '));
    Ok(rows.map(|(status, summary)| Job { status: status.to_owned(), summary: summary.to_owned() }).collect())
}

/// What the work was last seen doing.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub unfinished: Vec<Job>,
    /// When a restore or a maintenance last had the right to keep a guest stopped.
    pub held: BTreeMap<String, Instant>,
    /// Those that they had at the last look.
    pub held_now: BTreeSet<String>,
    is_in_maintenance: bool,
}

impl Progress {
    pub fn is_queue_full(&self) -> bool {
        self.unfinished.iter().filter(|job| job.status == "queued").count() >= QUEUED
    }
}

pub(super) struct Work<'a> {
    pub lab: &'a Lab,
    pub real_guests: Vec<String>,
    pub progress: Mutex<Progress>,
}

impl Work<'_> {
    /// Works until the sender is dropped.
    pub fn run(&self, seed: u64, end: &Receiver<()>) {
        let mut rng = Rng::scrambled(seed);
        while end.recv_timeout(TOP_UP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // Commands fail while there is no master, and jobs are refused that collide with others or with a fault.
            let Ok(progress) = self.observe() else { continue };
            if !progress.is_queue_full() && progress.unfinished.len() < MAX_UNFINISHED {
                (0..JOBS_AT_ONCE).for_each(|_| drop(self.submit(&mut rng, &progress)));
            }
        }
    }

    pub fn observe(&self) -> anyhow::Result<Progress> {
        let unfinished = jobs(self.lab, "--running --pending")?;
        let is_restored = |name: &String| {
            unfinished.iter().any(|job| job.status == "running" && job.opcode().contains("RESTORE") && job.is_on(name))
        };
        let mut held = BTreeSet::from_iter(site::restored().filter(is_restored));
        let third = format!("cardume node list --no-headers --separator=' ' -o maintenance,pinst_list {THIRD_SERVER}");
        let third = shell(self.lab, &third)?;
        // Maintenance stops the guests that can't leave.
        let left_behind = third.trim().strip_prefix('Y');
        for name in left_behind.into_iter().flat_map(|names| names.split(',')).map(str::trim) {
            if !name.is_empty() && self.was_shut_down(name)? {
                held.insert(name.to_owned());
            }
        }
        let mut progress = self.progress.lock();
        progress.held.extend(held.iter().map(|name| (name.clone(), Instant::now())));
        progress.held_now = held;
        (progress.unfinished, progress.is_in_maintenance) = (unfinished, left_behind.is_some());
        Ok(progress.clone())
    }

    /// Returns whether a guest's last run was ended for its node's maintenance, and not by a fault.
    fn was_shut_down(&self, name: &str) -> anyhow::Result<bool> {
        let why: Why = Api::of(&site::any_server(self.lab)?)?.call(&Request::Why { name: name.to_owned() })?;
        let last = why.events.iter().rev().find_map(|event| match event.record.what {
            HistoryEvent::ShutDown { .. } => Some(true),
            HistoryEvent::Crashed { .. } | HistoryEvent::TakenOver { .. } | HistoryEvent::Moved { .. } => Some(false),
            _ => None,
        });
        Ok(last == Some(true))
    }

    fn submit(&self, rng: &mut Rng, progress: &Progress) -> anyhow::Result<String> {
        let mut any = |names: Vec<String>| rng.pick(&names).cloned().unwrap_or_default();
        let (small, restored) = (any(site::small().collect()), any(site::restored().collect()));
        let real = any(self.real_guests.clone());
        let choices = [real.clone(), any(site::large().collect()), small.clone(), small.clone()];
        let instance = rng.one_of(choices);
        let command = match rng.below(18) {
            0..=2 => {
                // A backup is slow only for new data.
                site::write_data(self.lab, &small, 2)?;
                format!("backup run --submit {small}")
            }
            3..=4 => format!("backup run --submit {instance}"),
            5..=6 => format!("instance replace-disks -s --submit {instance}"),
            7..=8 => format!("disk verify --submit {instance}"),
            9..=10 => format!("disk move --pool {} --submit {instance}", rng.one_of([POOL, "default"])),
            11 => format!("backup restore --force --submit {restored}"),
            12 if progress.is_in_maintenance => format!("node maintenance off --submit {THIRD_SERVER}"),
            12 => format!("node maintenance on --force --submit {THIRD_SERVER}"),
            13 => format!("instance migrate -f --submit {small}"),
            14 => format!("backup verify --boot --timeout 60 --submit {real}"),
            15 => {
                let name = format!("c{}", rng.below(CLONES));
                let body = json!({"source_name": small, "instance_name": name, "start": false});
                return self.as_student(&format!("-d '{body}'"), "projects/class/instances");
            }
            16 => return self.as_student("-X DELETE", &format!("instances/class-student-c{}", rng.below(CLONES))),
            _ => {
                let body = json!({"snapshot_name": format!("s{}", rng.below(3))});
                return self.as_student(&format!("-d '{body}'"), &format!("instances/{small}/snapshots"));
            }
        };
        shell(self.lab, &format!("cardume {command}"))
    }

    fn as_student(&self, options: &str, path: &str) -> anyhow::Result<String> {
        let curl = format!("curl -fsSk --max-time 5 --noproxy '*' -u {STUDENT} -H Content-Type:application/json");
        shell(self.lab, &format!("{curl} {options} https://cluster01:5080/2/{path}"))
    }
}
