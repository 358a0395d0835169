//! What `status` makes of the findings of `verify`.

use super::*;

impl Fixture {
    fn inspect(&mut self, findings: &[Finding]) {
        let previous = self.survey.inspection.clone();
        self.survey.inspection = Some(Arc::new(Inspection::new(findings, &self.report(), previous.as_deref())));
    }
}

fn missing_os() -> [Finding; 1] {
    [Finding::error("ENODEOS", "node", "node02", "debootstrap is\nmissing".into())]
}

#[test]
fn an_error_is_a_problem_once_it_is_confirmed_and_until_it_is_gone() {
    let mut it = Fixture::new();
    it.inspect(&missing_os());
    assert_eq!(it.codes(), "");
    it.inspect(&missing_os());
    assert_eq!(it.report().problems[0].text, "node02: debootstrap is missing (ENODEOS).");
    it.record();
    assert!(Inspection::is_awaited(&it.state));
    it.inspect(&[]);
    it.record();
    assert!(it.state.problems.is_empty() && !Inspection::is_awaited(&it.state));
}

#[test]
fn a_problem_stays_while_it_cannot_be_checked() {
    let mut it = Fixture::new();
    it.inspect(&missing_os());
    it.inspect(&missing_os());
    it.record();
    // A new master has no inspection, and then an unconfirmed one.
    it.survey.inspection = None;
    assert_eq!(it.codes(), "node_defect");
    it.inspect(&missing_os());
    assert_eq!(it.codes(), "node_defect");
    it.silence(2).inspect(&[]);
    assert!(it.codes().ends_with("node_defect"));
}

#[test]
fn an_error_is_shown_by_its_quick_check_or_else_by_itself() {
    let missing = [Finding::error("EINSTANCEMISSINGDISK", "instance", "vm1", "it is gone".into())];
    let codes = |change: fn(&mut Fixture)| {
        let mut it = Fixture::new();
        change(&mut it);
        it.inspect(&missing);
        it.inspect(&missing);
        it.codes()
    };
    assert_eq!(codes(|_| ()), "instance_defect");
    assert_eq!(
        codes(|it| it.facts(1).probes.missing_disks = Some([(DISK, "it is gone".into())].into())),
        "DISK_MISSING"
    );
    assert_eq!(
        codes(|it| {
            it.guest(GuestState::Down);
            it.survey.changing.insert("vm1".into());
        }),
        ""
    );
}

#[test]
fn a_warning_is_a_note_unless_a_quick_check_has_it() {
    let mut it = Fixture::new();
    let warning = |code| Finding::warning(code, "node", "node02", "text".into());
    it.inspect(&[warning("ENODEKVM"), warning("ENODEEXEMPT")]);
    let report = it.report();
    assert_eq!(Vec::from_iter(report.notes.iter().map(|note| note.code.as_str())), ["ENODEKVM"]);
    assert_eq!((report.verdict, report.inspected_at), (Verdict::Ok, Some(NOW)));
}
