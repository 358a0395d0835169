//! What a user who relies on [grants](model::grant) sees of the cluster.
//!
//! Names are resolved, and lists are built, in a copy of the state that lacks the other instances. So a hidden instance
//! answers exactly as a missing one does, also to a shortened or misspelt name. Only sentences that were written for
//! the cluster's admins can still mention one, and [`View::mask`] replaces its name there.

use std::collections::BTreeSet;

use model::event::{Event, EventKind, InstanceEvent};
use model::grant::Grantee;
use model::health::{ObjectKind, Problem};
use model::image::ImageFormat;
use model::{Job, State};
use protocol::events::{EventId, EventPage, EventReport, EventStart};
use protocol::health::{Code, GuestState, HealthReport, Verdict};
use protocol::wire::Why;
use serde_json::Value;

use crate::events;
use crate::explain::why::instance_of;

/// What stands for the name of a hidden instance.
const MASK: &str = "(another instance)";

/// One login's view of one state.
pub struct View {
    /// The state with only the visible instances, their problems, and the library's CDs. It has no jobs. The rest is
    /// unfiltered, because the instances' fields are computed from it.
    pub state: State,
    /// The present and former names of the other instances.
    hidden: BTreeSet<String>,
}

impl View {
    /// Builds the view of `grantee`.
    pub fn new(full: &State, grantee: &Grantee) -> Self {
        let rights = full.accounts.rights(grantee);
        let mut state = State { jobs: Default::default(), ..full.clone() };
        let mut hidden = BTreeSet::new();
        for instance in full.instances.values().filter(|instance| !rights.shows(instance)) {
            state.instances.remove(&instance.id);
            hidden.insert(instance.name.as_str());
        }
        for event in full.events.after(0) {
            if let EventKind::Instance { instance, name, .. } = &event.what
                && !state.instances.contains_key(instance)
            {
                hidden.insert(name.as_str());
            }
        }
        // A project's member can't insert a CD.
        let has_grants = rights.given_by(|_| true).role > model::user::UserRole::None;
        for (name, _) in full.images.iter().filter(|(_, image)| image.format != ImageFormat::Iso || !has_grants) {
            state.images.remove(name);
        }
        // Masking a name that the user has chosen would confirm that an instance has it.
        for instance in state.instances.values() {
            hidden.remove(instance.name.as_str());
            for name in instance.disks.iter().filter_map(|disk| disk.name.as_deref()) {
                hidden.remove(name);
            }
        }
        for snapshot in full.snapshots.values().filter(|snapshot| state.instances.contains_key(&snapshot.instance)) {
            hidden.remove(snapshot.name.as_str());
        }
        let mut view = Self { state, hidden: hidden.into_iter().map(str::to_owned).collect() };
        for (id, problem) in full.problems.iter() {
            if !view.shows_problem(problem) {
                view.state.problems.remove(id);
            }
        }
        view
    }

    /// Replaces the names of hidden instances in a sentence.
    pub fn mask(&self, text: &mut String) {
        self.mask_except(text, "");
    }

    /// Like [`Self::mask`], but keeps the words of `typed`, which the user knows already.
    fn mask_except(&self, text: &mut String, typed: &str) {
        let is_separator = |character: char| !character.is_alphanumeric() && !"._-".contains(character);
        let word_of = |piece: &str| piece.trim_end_matches(is_separator).trim_end_matches('.').to_owned();
        let mut masked = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let word = word_of(piece);
            let is_typed = || typed.split(is_separator).any(|known| word_of(known).eq_ignore_ascii_case(&word));
            if self.hidden.contains(&word) && !is_typed() {
                masked.extend([MASK, &piece[word.len()..]]);
            } else {
                masked += piece;
            }
        }
        *text = masked;
    }

    /// Masks a job's messages and results.
    pub fn mask_job(&self, job: &mut Job) {
        for op in job.ops.iter_mut() {
            let mut typed = String::new();
            visit_texts(&mut op.input, &mut |text| typed.extend([text.as_str(), " "]));
            op.log.iter_mut().for_each(|line| self.mask_except(&mut line.message, &typed));
            visit_texts(&mut op.result, &mut |text| self.mask_except(text, &typed));
        }
    }

    /// Reduces a health report to the visible instances, and judges only those.
    pub fn health(&self, full: HealthReport) -> HealthReport {
        let HealthReport { cluster, master, reported_by, at, mut instances, mut problems, .. } = full;
        let names = BTreeSet::from_iter(self.state.instances.values().map(|instance| &instance.name));
        instances.retain(|instance| names.contains(&instance.name));
        problems.retain(|problem| self.shows_problem(problem));
        problems.iter_mut().for_each(|problem| self.mask_problem(problem));
        let is_known = master.is_some() && instances.iter().all(|instance| instance.state != GuestState::Unknown);
        let (verdict, summary) = match problems.first() {
            Some(worst) if worst.severity == model::health::Severity::Critical => {
                (Verdict::Critical, worst.text.clone())
            }
            Some(worst) => (Verdict::Warning, worst.text.clone()),
            None if is_known => (Verdict::Ok, "Your instances have no problem.".into()),
            None => (Verdict::Unknown, "No problem of your instances is known, but facts are missing.".into()),
        };
        let (nodes, services, balance_interval_s, room_mib, causes, notes, inspected_at, findings) = Default::default();
        HealthReport {
            verdict,
            summary,
            cluster,
            master,
            reported_by,
            at,
            nodes,
            instances,
            services,
            balance_interval_s,
            room_mib,
            problems,
            causes,
            notes,
            inspected_at,
            findings,
        }
    }

    /// Reduces an explanation to the instance's own history.
    pub fn why(&self, why: &mut Why) {
        why.now.iter_mut().for_each(|sentence| self.mask(sentence));
        why.events.retain(|event| {
            // The record has the same words as the text, in fields that can't all be masked.
            let mut masked = event.text.clone();
            let Some((id, name)) = instance_of(&event.record.what) else { return false };
            self.mask_except(&mut masked, name);
            masked == event.text && self.state.instances.contains_key(&id)
        });
    }

    /// Returns the next events of the visible instances.
    pub fn events(&self, start: EventStart, has_master: bool) -> EventPage {
        let start = match start {
            EventStart::After(id) => id,
            EventStart::Last(count) => {
                let newest = events::newest(&self.state);
                let shown = self.state.events.after(0).rev().filter(|event| self.shows_event(event));
                EventId { seq: shown.take(count as usize).last().map_or(newest.seq, |first| first.seq - 1), ..newest }
            }
        };
        let mut page =
            events::page_of(&self.state, EventStart::After(start), has_master, |event| self.shows_event(event));
        for event in &mut page.events {
            self.mask_event(event);
        }
        page
    }

    /// Keeps the names that the event's own instance had at the time, even if a hidden instance has them now.
    fn mask_event(&self, report: &mut EventReport) {
        let mut own = report.instance.clone().unwrap_or_default();
        if let Some(event) = self.state.events.before(report.id.seq.saturating_add(1)).next_back()
            && let EventKind::Instance { change: InstanceEvent::Renamed { from }, .. } = &event.what
        {
            own.extend([" ", from.as_str()]);
        }
        if !report.problem.as_ref().is_some_and(quotes_guest) {
            self.mask_except(&mut report.text, &own);
        }
        report.problem.iter_mut().for_each(|problem| self.mask_problem(problem));
    }

    fn shows_event(&self, event: &Event) -> bool {
        match &event.what {
            EventKind::History(record) => {
                instance_of(&record.what).is_some_and(|(id, _)| self.state.instances.contains_key(&id))
            }
            EventKind::Instance { instance, .. } => self.state.instances.contains_key(instance),
            EventKind::ProblemBegan(problem) | EventKind::ProblemEnded(problem) => {
                // A problem has only a name, which may have passed to the visible instance afterwards.
                let takes_name = |later: &Event| {
                    matches!(&later.what, EventKind::Instance {
                        name, change: InstanceEvent::Created | InstanceEvent::Renamed { .. }, ..
                    } if *name == problem.name)
                };
                self.shows_problem(problem) && !self.state.events.after(event.seq).any(takes_name)
            }
            EventKind::NodeAdded { .. } | EventKind::NodeRemoved { .. } => false,
        }
    }

    fn shows_problem(&self, problem: &Problem) -> bool {
        problem.kind == ObjectKind::Instance && self.state.instance_by_name(&problem.name).is_some()
    }

    fn mask_problem(&self, problem: &mut Problem) {
        if !quotes_guest(problem) {
            self.mask(&mut problem.text);
        }
        self.mask(&mut problem.advice);
    }
}

/// Whether a problem's text names no other instance, but has words that the guest has chosen. Masking those would let
/// the guest try out names.
fn quotes_guest(problem: &Problem) -> bool {
    problem.code == Code::GuestFsFull.as_str()
}

fn visit_texts(value: &mut Value, visit: &mut dyn FnMut(&mut String)) {
    match value {
        Value::String(text) => visit(text),
        Value::Array(elements) => elements.iter_mut().for_each(|element| visit_texts(element, visit)),
        Value::Object(entries) => entries.values_mut().for_each(|entry| visit_texts(entry, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use model::grant::{GrantChange, GrantTarget, Permissions};
    use model::health::Severity::{self, Critical, Warning};
    use model::image::Image;
    use model::testing::{INSTANCE, mirrored, new_instance, run};
    use model::user::{UserChange, UserRole};
    use model::{Command, HistoryEvent, InstanceId, JobId, Level, NewJob, NodeId, Record, Timestamp, Uuid};
    use protocol::wire::WhyEvent;
    use serde_json::{from_value, json};

    use super::*;

    const DB: InstanceId = InstanceId(Uuid::from_u128(9));
    const SENTENCE: &str = "vm1 needs db";
    const MASKED: &str = "vm1 needs (another instance)";

    /// Returns a cluster with a job and these events, in which `ana` sees `vm1` but not `db`.
    fn cluster(events: &[EventKind]) -> State {
        let mut state = State { level: Level::MAX, ..mirrored("cc", 2) };
        state.instances.insert(DB, new_instance(DB, "db", NodeId(1)));
        let permissions = Some(Permissions::new(UserRole::Read, false));
        let grant = GrantChange { token: None, target: GrantTarget::Instance(INSTANCE), permissions, expires: None };
        for change in [UserChange::Add { role: UserRole::None, password_hash: None }, UserChange::SetGrant(grant)] {
            run(&mut state, vec![Command::ChangeUser { user: "ana".into(), change, by: "root".into() }]).unwrap();
        }
        let ops = vec![(json!({"OP_ID": "OP_TEST_DELAY"}), String::new())];
        let job = NewJob { ops, priority: 0, depends: Vec::new(), user: "root".into() };
        run(&mut state, vec![Command::SubmitJob(job)]).unwrap();
        let events = events.iter().zip(1..).map(|(what, seq)| json!({"seq": seq, "at": 0, "what": what}));
        State { events: from_value(events.collect()).unwrap(), ..state }
    }

    fn view_of(state: &State) -> View {
        View::new(state, &Grantee { user: "ana".into(), token: None })
    }

    fn created(instance: InstanceId, name: &str) -> EventKind {
        EventKind::Instance { instance, name: name.into(), node: NodeId(1), change: InstanceEvent::Created }
    }

    fn problem(name: &str, severity: Severity) -> Problem {
        let [code, name, text, advice] = ["instance_down", name, SENTENCE, SENTENCE].map(String::from);
        Problem { code, severity, kind: ObjectKind::Instance, name, since: Timestamp(0), text, advice }
    }

    #[test]
    fn a_view_lacks_jobs_disk_images_and_whatever_names_another_instance() {
        let mut state = cluster(&[created(INSTANCE, "old-vm"), created(DB, "old-db")]);
        for (name, format) in [("cd", ImageFormat::Iso), ("disk", ImageFormat::Qcow2)] {
            let image = Image { sha256: String::new(), file_size: 1, size: 1, format, ctime: Timestamp(0) };
            state.images.insert(name.into(), image);
        }
        let of_node = Problem { code: "clock_skew".into(), kind: ObjectKind::Node, ..problem("vm1", Warning) };
        for problem in [problem("vm1", Warning), problem("db", Warning), of_node] {
            state.problems.insert(problem.id(), problem);
        }
        let View { state, hidden } = view_of(&state);
        assert_eq!(Vec::from_iter(hidden), ["db", "old-db"]);
        assert_eq!(Vec::from_iter(state.instances.keys()), [&INSTANCE]);
        assert_eq!(Vec::from_iter(state.images.keys()), ["cd"]);
        assert_eq!(Vec::from_iter(state.problems.values()), [&problem("vm1", Warning)]);
        assert!(state.jobs.is_empty());
    }

    #[test]
    fn only_the_visible_instances_decide_the_verdict() {
        for (guest, problem, verdict) in [
            ("running", problem("db", Critical), Verdict::Ok),
            ("unknown", problem("db", Critical), Verdict::Unknown),
            ("running", problem("vm1", Warning), Verdict::Warning),
            ("running", problem("vm1", Critical), Verdict::Critical),
        ] {
            let instances = [("vm1", guest), ("db", "unknown")]
                .map(|(name, state)| json!({"name": name, "node": "node01", "state": state, "protection": "none"}));
            let full = json!({
                "verdict": Verdict::Critical, "summary": SENTENCE, "cluster": "c", "master": "node01", "at": 0,
                "reported_by": "node01", "nodes": [], "instances": instances, "problems": [problem],
            });
            let report = view_of(&cluster(&[])).health(from_value(full).unwrap());
            assert_eq!(report.verdict, verdict);
            assert!(!json!(report).to_string().contains("db"), "{report:?}");
        }
    }

    #[test]
    fn neither_a_job_nor_an_explanation_names_a_hidden_instance() {
        let state = cluster(&[]);
        let (view, mut job) = (view_of(&state), state.jobs[&JobId(1)].clone());
        job.ops.iter_mut().for_each(|op| op.result = json!({"errors": [SENTENCE]}));
        view.mask_job(&mut job);
        assert_eq!(job.ops[0].result, json!({"errors": [MASKED]}));

        let events = [(INSTANCE, "own"), (INSTANCE, SENTENCE), (DB, "a namesake's")].map(|(instance, text)| {
            let (at, what) = (Timestamp(0), HistoryEvent::ShutDown { instance, name: "vm1".into(), node: NodeId(1) });
            WhyEvent { at, text: text.into(), record: Record { at, term: 1, master: None, what } }
        });
        let mut why =
            Why { kind: "instance".into(), name: "vm1".into(), now: vec![SENTENCE.into()], events: events.into() };
        view.why(&mut why);
        assert_eq!(why.now, [MASKED]);
        assert_eq!(Vec::from_iter(why.events.iter().map(|event| &event.text)), ["own"]);
    }

    #[test]
    fn the_last_events_are_those_of_the_visible_instances_and_not_of_their_namesakes() {
        let began = |name| EventKind::ProblemBegan(problem(name, Warning));
        let view =
            view_of(&cluster(&[began("vm1"), created(INSTANCE, "vm1"), began("vm1"), created(DB, "db"), began("db")]));
        let last = |count| view.events(EventStart::Last(count), true).events;
        assert_eq!(Vec::from_iter(last(5).iter().map(|event| event.id.seq)), [2, 3]);
        assert_eq!(last(1)[0].problem.as_ref().unwrap().text, MASKED);
    }

    #[test]
    fn a_mount_point_does_not_reveal_that_a_hidden_instance_has_its_name() {
        let full = Problem { code: Code::GuestFsFull.as_str().into(), ..problem("vm1", Warning) };
        let view = view_of(&cluster(&[created(INSTANCE, "vm1"), EventKind::ProblemBegan(full)]));
        let event = view.events(EventStart::Last(1), true).events.remove(0);
        assert!(event.text.contains(SENTENCE) && event.problem.unwrap().text == SENTENCE, "{}", event.text);
    }

    #[test]
    fn events_keep_a_former_name_that_a_hidden_instance_has_taken() {
        let id = "00000000-0000-4000-8000-000000000001";
        let event = |seq: u64, name: &str, change: InstanceEvent| {
            let what = json!({"instance": id, "name": name, "node": NodeId(1), "change": change});
            json!({"seq": seq, "at": 0, "what": {"instance": what}})
        };
        let log = vec![
            event(1, "web", InstanceEvent::Created),
            event(2, "shop", InstanceEvent::Renamed { from: "web".into() }),
        ];
        let state = State { events: from_value(Value::Array(log)).unwrap(), ..State::default() };
        let view = View { state, hidden: ["web"].map(String::from).into() };
        let mut reports = events::page(&view.state, EventStart::Last(2), true).events;
        reports.iter_mut().for_each(|report| view.mask_event(report));
        assert!(reports[0].text.starts_with("web was created"), "{}", reports[0].text);
        assert_eq!(reports[1].text, "web was renamed to shop.");
    }

    #[test]
    fn whole_names_are_masked_unless_the_user_has_typed_them() {
        let view = View { state: State::default(), hidden: ["db", "pay.example.com"].map(String::from).into() };
        for (text, typed, masked) in [
            ("Used by 'db', and by pay.example.com.", "", "Used by '*', and by *."),
            ("db2, db.example.com and my-db stay; /run/db/é", "", "db2, db.example.com and my-db stay; /run/*/é"),
            ("Snapshot 'db' not known", "web DB", "Snapshot 'db' not known"),
        ] {
            let mut text = text.to_owned();
            view.mask_except(&mut text, typed);
            assert_eq!(text.replace(MASK, "*"), masked);
        }
    }
}
