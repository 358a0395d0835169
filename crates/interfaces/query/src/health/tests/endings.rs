//! A problem is kept while it can't be checked, but not once its cause is known to have ended.

use super::*;

impl Fixture {
    fn has(&self, code: Code) -> bool {
        self.report().problems.iter().any(|problem| problem.code == code.as_str())
    }

    fn record_open(&mut self, code: Code) {
        self.record();
        assert!(recorded(&self.state, code, "vm1").is_some(), "{code:?}");
    }
}

#[test]
fn a_lacking_takeover_target_outlasts_an_absent_witness_but_not_disarming() {
    let mut it = Fixture::new();
    it.survey.observed.as_mut().unwrap().hosts.insert(NodeId(2), Host::with_memory(1));
    it.record_open(Code::NoTakeoverTarget);
    assert!(it.silence(3).has(Code::NoTakeoverTarget));
    it.state.cluster.as_mut().unwrap().ha = false;
    it.node(1).armed = false;
    assert!(!it.has(Code::NoTakeoverTarget));
}

#[test]
fn an_absent_secondary_does_not_prolong_a_missing_disk_of_the_primary() {
    let mut it = Fixture::new();
    it.facts(1).probes.missing_disks = Some([(DISK, "it is gone".into())].into());
    it.silence(2).record_open(Code::DiskMissing);
    it.facts(1).probes.missing_disks = Some(BTreeMap::new());
    assert!(!it.has(Code::DiskMissing));
}

#[test]
fn a_problem_of_a_run_ends_with_it_although_its_node_is_silent() {
    let mut it = Fixture::new();
    let run = it.vm1().run.unwrap();
    it.facts(1).probes.crash_dumps.insert(run);
    it.record_open(Code::CrashDump);
    assert!(it.silence(1).has(Code::CrashDump));
    it.vm1().run = None;
    assert!(!it.has(Code::CrashDump));
}
