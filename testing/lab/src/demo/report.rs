//! The demo's results: `report.json` for programs, `report.md` and a table for people.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use serde::Serialize;

use super::closing;
use super::stage::Stage;
use super::terminal::Screen;
use super::topology;
use crate::Lab;

/// Measured figures by name. Names that end in `_ms` are milliseconds.
pub(super) type Figures = BTreeMap<&'static str, f64>;

/// Where the thesis shows each step and, if it says so, how long the step took.
const THESIS: [(&str, &str); 21] = [
    ("init", "figure 9"),
    ("info", "figure 9"),
    ("verify", "figure 10: 3 s"),
    ("instance-add", "figure 11: 7 s, then 86 s to mirror the disk"),
    ("disk-status", "figure 12"),
    ("list", "figures 13, 14 and 18"),
    ("startup", "figure 14"),
    ("console", "figure 15"),
    ("migrate", "figures 17 and 19: 38 s, about 4 pings lost"),
    ("node-failover", "figure 20: about 4 minutes of downtime"),
    ("master-failover", "figure 21"),
    ("node-restart", "figure 22"),
    ("automatic-failover", "figures 23 and 24: not automatic"),
    ("rejoin", "figure 28: by hand"),
    ("partition", "not tested"),
    ("partition-master", "not tested"),
    ("replication-cut", "not tested"),
    ("no-voting", "figures 25 to 28: by hand"),
    ("fault-tolerance", "future work"),
    ("node-add", "section 5.1"),
    ("shutdown", "section 5.4"),
];

/// The maximum width of the column of figures, in characters.
const FIGURES_WIDTH: usize = 76;

#[derive(Debug, Serialize)]
struct Step {
    name: &'static str,
    ok: bool,
    seconds: f64,
    figures: Figures,
}

/// A snapshot of the cluster and the file with its drawing.
#[derive(Debug, Serialize)]
struct StageRecord {
    file: String,
    title: String,
    /// Seconds since the start of the demo.
    at_s: f64,
    stage: Stage,
    #[serde(skip)]
    drawing: String,
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    accelerator: String,
    machine: String,
    steps: Vec<Step>,
    stages: Vec<StageRecord>,
    #[serde(skip)]
    start_time: Instant,
    #[serde(skip)]
    total: Duration,
    #[serde(skip)]
    failure: Option<String>,
    #[serde(skip)]
    notes: Vec<String>,
}

impl Report {
    pub fn new() -> Report {
        Report {
            accelerator: "unknown".to_owned(),
            machine: crate::machine::describe(),
            steps: Vec::new(),
            stages: Vec::new(),
            start_time: Instant::now(),
            total: Duration::ZERO,
            failure: None,
            notes: Vec::new(),
        }
    }

    /// Records the QEMU accelerator that the nodes chose.
    pub fn set_accelerator(&mut self, accelerator: &str) {
        self.accelerator = accelerator.to_owned();
    }

    pub fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    /// Records the outcome of a step. A repeated step replaces the earlier outcome.
    pub fn step(&mut self, name: &'static str, ok: bool, took: Duration, figures: Figures) {
        let step = Step { name, ok, seconds: round(took.as_secs_f64(), 1000.0), figures };
        match self.steps.iter_mut().find(|step| step.name == name) {
            Some(before) => *before = step,
            None => self.steps.push(step),
        }
    }

    /// Draws the cluster's current state, as reported by `seen_by` and observed on the host. If that node can't report,
    /// the previous stage's report is reused, provided that it has the same nodes.
    pub fn stage(&mut self, screen: &mut Screen, lab: &Lab, seen_by: &str, title: &str) -> anyhow::Result<()> {
        let stage = Stage::gather(lab, seen_by, self.stages.last().map(|shown| &shown.stage))
            .with_context(|| format!("can't draw the cluster: {title}"))?;
        let file = self.add_stage(stage, title);
        screen.figure(title, &file);
        Ok(())
    }

    /// Redraws the previous stage right after a fault, without querying the nodes: they can't have noticed it yet.
    pub fn stage_after_fault(&mut self, screen: &mut Screen, lab: &Lab, title: &str) -> anyhow::Result<()> {
        let before = self.stages.last().with_context(|| format!("there is no previous stage: {title}"))?;
        let stage = before.stage.after_fault(lab).with_context(|| format!("can't draw the cluster: {title}"))?;
        let file = self.add_stage(stage, title);
        screen.figure(title, &file);
        Ok(())
    }

    /// Stores a stage with its drawing and returns the file name.
    fn add_stage(&mut self, stage: Stage, title: &str) -> String {
        let file = format!("stage-{:02}.svg", self.stages.len() + 1);
        let at_s = round(self.start_time.elapsed().as_secs_f64(), 10.0);
        let source = match &stage.reported_by {
            Some(node) => format!("as reported by {node}"),
            None => "the last report of the nodes, with the current state of the host".to_owned(),
        };
        let subtitle = format!("{} UTC, {at_s:.1} s into the demo; {source}", time_of_day(SystemTime::now()));
        let drawing = topology::draw(&stage, title, &subtitle);
        self.stages.push(StageRecord { file: file.clone(), title: title.to_owned(), at_s, stage, drawing });
        file
    }

    /// Returns the figures of a step, or `None` if it failed or did not run.
    pub fn figures_of(&self, step: &str) -> Option<&Figures> {
        self.steps.iter().find(|other| other.name == step && other.ok).map(|step| &step.figures)
    }

    pub fn has(&self, step: &str) -> bool {
        self.steps.iter().any(|other| other.name == step)
    }

    /// Records the total run time and the failure that ended the run, if any.
    pub fn finish(&mut self, total: Duration, failure: Option<&anyhow::Error>) {
        self.total = total;
        self.failure = failure.map(|error| format!("{error:#}"));
    }

    /// Writes `report.json`, `report.md` and the drawings into a directory.
    pub fn write(&self, dir: &Path, transcript: &str) -> anyhow::Result<()> {
        remove_drawings(dir)?;
        let mut json = serde_json::to_value(self).context("can't write the report as JSON")?;
        json["closing"] = serde_json::to_value(closing::rows(self)).context("can't write the report as JSON")?;
        let json = serde_json::to_string_pretty(&json).context("can't write the report as JSON")? + "\n";
        let texts = [("report.json", &json), ("report.md", &self.markdown(transcript))];
        let drawings = self.stages.iter().map(|shown| (&*shown.file, &shown.drawing));
        for (name, text) in texts.into_iter().chain(drawings) {
            let path = dir.join(name);
            std::fs::write(&path, text).with_context(|| format!("can't write {}", path.display()))?;
        }
        Ok(())
    }

    /// Formats the table of steps. `paint` colours each line, given whether its step succeeded.
    pub fn table(&self, paint: impl Fn(bool, String) -> String) -> String {
        let rows: Vec<_> =
            self.rows().into_iter().map(|(ok, [a, b, c, d])| (ok, a, b, wrap_figures(&c, FIGURES_WIDTH), d)).collect();
        let widest =
            |cells: &mut dyn Iterator<Item = &String>| cells.map(|cell| cell.chars().count()).max().unwrap_or(0);
        let name = widest(&mut rows.iter().map(|row| &row.1));
        let time = widest(&mut rows.iter().map(|row| &row.2));
        let figures = widest(&mut rows.iter().flat_map(|row| &row.3));
        let mut table = String::new();
        for (ok, a, b, measured, d) in &rows {
            for (index, c) in measured.iter().enumerate() {
                let [a, b, d] = if index == 0 { [&**a, &**b, &**d] } else { [""; 3] };
                let line = format!("{a:<name$}  {b:>time$}  {c:<figures$}  {d}");
                let _ = writeln!(table, "{}", paint(*ok, line.trim_end().to_owned()));
            }
        }
        let total = self.total.as_secs_f64();
        let _ = writeln!(table, "\nTotal: {total:.1} s; accelerator: {}; {}", self.accelerator, self.machine);
        table
    }

    /// Returns the heading and rows of the table.
    fn rows(&self) -> Vec<(bool, [String; 4])> {
        let heading = ["Step", "Time", "Measured", "In the thesis"].map(str::to_owned);
        let row = |step: &Step| {
            let figures: Vec<String> = step.figures.iter().map(|(name, value)| figure(name, *value)).collect();
            let thesis = THESIS.iter().find(|(name, _)| *name == step.name).map_or("", |(_, text)| text);
            let time = format!("{:.2} s", step.seconds);
            let name = if step.ok { step.name.to_owned() } else { format!("{} FAILED", step.name) };
            (step.ok, [name, time, figures.join(", "), thesis.to_owned()])
        };
        std::iter::once((true, heading)).chain(self.steps.iter().map(row)).collect()
    }

    fn markdown(&self, transcript: &str) -> String {
        let mut text = "# The demo\n\n".to_owned();
        let _ = writeln!(text, "- machine: {}\n- accelerator: {}", self.machine, self.accelerator);
        let _ = writeln!(text, "- total time: {:.1} s", self.total.as_secs_f64());
        if let Some(failure) = &self.failure {
            let _ = writeln!(text, "- **failed**: {failure}");
        }
        for note in &self.notes {
            let _ = writeln!(text, "- {note}");
        }
        text.push('\n');
        for (index, (_, row)) in self.rows().into_iter().enumerate() {
            let _ = writeln!(text, "| {} |", row.join(" | "));
            if index == 0 {
                text.push_str("|---|---:|---|---|\n");
            }
        }
        let _ = write!(text, "\n{}", closing::markdown(self));
        text.push_str(
            "\nAll times are from this run. A step's time covers its commands and the wait for their effects. \
             `create_ms` is the duration of the command, and `first_ping_ms` the time from its start to the guest's \
             first ping reply. `gap_ms` is the longest time between two responses of the guest's service, which is \
             polled every 10 ms. `total_ms` is the duration of the command that moves a guest, and `downtime_ms` the \
             downtime reported by QEMU. `longest_gap_ms` is the longest time between two replies to pings sent every \
             10 ms. `acked` counts the writes that the guest acknowledged, and `lost` those of them that are not on \
             its disk. After a fault, all times count from the fault: `declared_ms` until the node was declared dead, \
             `promoted_ms` until the disks were promoted on the other node, `qemu_started_ms` until the guest ran \
             there, `first_ping_ms` until it replied to a ping, and `first_answer_ms` until its service responded. The \
             thesis' figures were measured on other machines, with Ganeti, Xen and DRBD.\n",
        );
        text.push_str(transcript);
        text
    }
}

/// Removes the drawings of an earlier run.
fn remove_drawings(dir: &Path) -> anyhow::Result<()> {
    let entries = std::fs::read_dir(dir).with_context(|| format!("can't list {}", dir.display()))?;
    for path in entries.filter_map(|entry| Some(entry.ok()?.path())) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("stage-") && name.ends_with(".svg") {
            std::fs::remove_file(&path).with_context(|| format!("can't remove {}", path.display()))?;
        }
    }
    Ok(())
}

/// Wraps a list of figures at `width`, without splitting a figure.
fn wrap_figures(figures: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for figure in figures.split_inclusive(", ") {
        let line = lines.last().map_or(0, |line| line.chars().count());
        match lines.last_mut() {
            Some(last) if line == 0 || line + figure.trim_end().chars().count() <= width => last.push_str(figure),
            _ => lines.push(figure.to_owned()),
        }
    }
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}

/// Formats the UTC time of day, such as `13:52:10`.
fn time_of_day(now: SystemTime) -> String {
    let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() % 86_400;
    format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Formats a figure: `create_ms` with 1234.5 becomes `create 1.23 s`.
pub(super) fn figure(name: &str, value: f64) -> String {
    if let Some(interval) = name.strip_prefix("lost_pings_").and_then(|name| name.strip_suffix("ms")) {
        return format!("{value} pings lost ({interval} ms interval)");
    }
    match if name == "ms" { Some("") } else { name.strip_suffix("_ms") } {
        Some(name) => {
            let time = if value >= 1000.0 { format!("{:.2} s", value / 1000.0) } else { format!("{value:.0} ms") };
            let name = name.replace('_', " ");
            format!("{name} {time}").trim_start().to_owned()
        }
        None => format!("{} {value}", name.replace('_', " ")),
    }
}

/// Converts a duration to milliseconds, rounded to one decimal.
pub(super) fn ms(time: Duration) -> f64 {
    round(time.as_secs_f64() * 1000.0, 10.0)
}

fn round(value: f64, parts: f64) -> f64 {
    (value * parts).round() / parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_step_replaces_the_first() {
        let mut report = Report::new();
        report.step("verify", true, Duration::from_millis(1500), Figures::new());
        report.step("list", true, Duration::from_millis(20), Figures::from([("wall_ms", 12.34)]));
        report.step("verify", false, Duration::from_micros(2_500_400), Figures::new());
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(
            json["steps"],
            serde_json::json!([
                {"name": "verify", "ok": false, "seconds": 2.5, "figures": {}},
                {"name": "list", "ok": true, "seconds": 0.02, "figures": {"wall_ms": 12.34}},
            ])
        );
        assert_eq!(json.as_object().unwrap().len(), 4, "{json}");
        let table = report.table(|ok, line| format!("{}{line}", if ok { "" } else { "!" }));
        assert!(table.lines().any(|line| line.starts_with("!verify FAILED  2.50 s")), "{table}");
    }

    #[test]
    fn drawings_are_written_next_to_the_report() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("stage-07.svg"), "of an earlier run").unwrap();
        std::fs::write(dir.path().join("node01.log"), "not ours").unwrap();
        let mut report = Report::new();
        let stage = || Stage { cluster: "cluster01".to_owned(), ..Stage::default() };
        let first = report.add_stage(stage(), "nothing yet");
        assert_eq!((&*first, &*report.add_stage(stage(), "still nothing")), ("stage-01.svg", "stage-02.svg"));
        report.step("migrate", true, Duration::from_secs(1), Figures::from([("total_ms", 300.0)]));
        report.write(dir.path(), &format!("![nothing yet]({first})")).unwrap();
        let mut names: Vec<_> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["node01.log", "report.json", "report.md", "stage-01.svg", "stage-02.svg"]);
        let json: serde_json::Value =
            serde_json::from_slice(&std::fs::read(dir.path().join("report.json")).unwrap()).unwrap();
        assert_eq!(json["stages"][1]["file"], "stage-02.svg");
        assert_eq!(json["closing"][0]["here"]["total_ms"], 300.0);
        let text = std::fs::read_to_string(dir.path().join("report.md")).unwrap();
        assert!(text.contains("![nothing yet](stage-01.svg)") && text.contains("38 s"), "{text}");
    }

    #[test]
    fn a_step_with_many_figures_takes_several_lines() {
        assert_eq!(wrap_figures("declared 1 s, promoted 2 s, acked 3", 28), ["declared 1 s, promoted 2 s,", "acked 3"]);
        assert_eq!(wrap_figures("a figure that is too long, b", 10), ["a figure that is too long,", "b"]);
        assert_eq!(wrap_figures("", 10), [""]);
    }

    #[test]
    fn figures_are_formatted_with_units() {
        assert_eq!(figure("create_ms", 1234.5), "create 1.23 s");
        assert_eq!(figure("first_ping_ms", 999.4), "first ping 999 ms");
        assert_eq!(figure("ms", 12.0), "12 ms");
        assert_eq!(figure("answers", 250.0), "answers 250");
        assert_eq!(figure("lost_pings_10ms", 3.0), "3 pings lost (10 ms interval)");
    }
}
