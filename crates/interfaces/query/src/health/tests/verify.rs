//! What the checks of `status` tell `verify`.

use model::ParamValue;
use protocol::health::Disconnection;

use super::*;

impl Fixture {
    fn findings(&self) -> Vec<String> {
        let line = |Finding { code, name, text, warning, .. }: Finding| {
            format!("{}:{code}:{name}:{text}", if warning { "WARNING" } else { "ERROR" })
        };
        self.report().findings.into_iter().map(line).collect()
    }

    /// Leaves node02 `mib` of free memory, and lets vm1 need 1000.
    fn leave_memory(&mut self, mib: u64) -> &mut Self {
        for name in ["maxmem", "minmem"] {
            self.vm1().beparams.insert(name.into(), ParamValue::Int(1000));
        }
        self.survey.observed.as_mut().unwrap().hosts.insert(NodeId(2), Host::with_memory(mib));
        self
    }
}

#[test]
fn each_fault_has_its_finding_with_the_documented_severity() {
    type Case = (fn(&mut Fixture), &'static [&'static str]);
    let cases: &[Case] = &[
        (|_| (), &[]),
        (|it| it.facts(2).time.0 -= 150_000_000, &[]),
        (
            |it| it.facts(2).time.0 -= 151_000_000,
            &["ERROR:ENODETIME:node02:Node time diverges by at least 151.0s from master node time"],
        ),
        (|it| _ = it.outdate(), &["ERROR:EINSTANCEFAULTYDISK:vm1:disk/0 on node02 is degraded; it is out of sync"]),
        (
            |it| it.outdate().resync(),
            &["WARNING:EINSTANCEFAULTYDISK:vm1:disk/0 on node02 is degraded; it is out of sync"],
        ),
        (
            |it| _ = it.facts(2).storage.failed.insert(DISK, "EIO".into()),
            &["ERROR:EINSTANCEFAULTYDISK:vm1:disk/0 on node02 can't be used: EIO"],
        ),
        (
            |it| _ = it.facts(2).probes.failing.insert(Probes::REPLICAS.into(), "no answer".into()),
            &["ERROR:EINSTANCEFAULTYDISK:vm1:disk/0 on node02 can't be examined: no answer"],
        ),
        (|it| _ = it.silence(2), &["ERROR:EINSTANCEFAULTYDISK:vm1:disk/0 on node02 is not connected to its primary"]),
        (|it| it.silence(2).vm1().owner = None, &[]),
        (
            |it| it.guest(GuestState::IoError),
            &["ERROR:EINSTANCEFAULTYDISK:vm1:is paused after an I/O error on node node01. Its storage is full or \
               failing. The guest resumes by itself when that is repaired."],
        ),
        (|it| _ = it.leave_memory(1000), &[]),
        (
            |it| _ = it.leave_memory(999),
            &["ERROR:ENODEN1:node02:not enough memory to accomodate instance failovers should node node01 fail \
               (1000MiB needed, 999MiB available)"],
        ),
        (|it| it.leave_memory(999).vm1().want = AdminState::Down, &[]),
        (|it| _ = it.leave_memory(999).vm1().beparams.insert("auto_balance".into(), ParamValue::Bool(false)), &[]),
    ];
    for (index, (cause, findings)) in cases.iter().enumerate() {
        let mut it = Fixture::new();
        cause(&mut it);
        assert_eq!(it.findings(), *findings, "case {index}");
        assert!(findings.is_empty() || !it.codes().is_empty(), "status is silent in case {index}");
    }
}

#[test]
fn a_lack_of_memory_is_one_problem_with_or_without_automatic_failover() {
    let mut it = Fixture::new();
    assert_eq!(it.leave_memory(1).codes(), "no_takeover_target");
    it.node(1).armed = false;
    assert_eq!(it.codes(), "no_automatic_failover memory_short");
}

#[test]
fn a_replica_without_a_connection_is_a_problem_while_it_is_in_sync() {
    let mut it = Fixture::new();
    it.facts(1).storage.disconnected =
        [Disconnection { disk: DISK, node: "node02".into(), why: "WFConnection".into() }].into();
    assert_eq!(it.report().summary, "vm1 is not connected to its replica on node02 (WFConnection).");
    assert_eq!(it.outdate().codes(), "SINGLE_COPY");
}

#[test]
fn the_certificate_that_expires_is_named() {
    let mut it = Fixture::new();
    it.facts(2).certificate_expiry = Some(NOW.seconds() - 1);
    assert_eq!(it.report().summary, "The node certificate of node02, or the cluster CA's, has expired.");
    it.facts(2).probes.is_api_certificate_first = true;
    assert_eq!(it.report().summary, "The certificate of the remote API on node02, or its authority's, has expired.");
}

#[test]
fn the_plan_warns_of_a_failed_replica_that_still_counts_as_in_sync() {
    let mut it = Fixture::new();
    it.facts(2).storage.failed.insert(DISK, "EIO".into());
    it.record();
    let plans = crate::explain::plans(&it.state, it.survey.observed.as_ref().unwrap(), &["node01".into()]).unwrap();
    let reason = &plans[0].instances[0].reason;
    assert!(reason.ends_with("(single_copy)"), "{reason}");
}

#[test]
fn the_plan_warns_of_a_replica_whose_file_is_gone() {
    let mut it = Fixture::new();
    it.facts(2).probes.missing_disks = Some([(DISK, "it is gone".into())].into());
    it.record();
    let plans = crate::explain::plans(&it.state, it.survey.observed.as_ref().unwrap(), &["node01".into()]).unwrap();
    let reason = &plans[0].instances[0].reason;
    assert!(reason.ends_with("(disk_missing)"), "{reason}");
}

#[test]
fn an_outdated_replica_beside_a_failed_one_is_not_called_failed() {
    let mut it = Fixture::new();
    it.outdate().facts(1).storage.failed.insert(DISK, "EIO".into());
    let problem = it.report().problems.into_iter().find(|problem| problem.code == "single_copy").unwrap();
    assert_eq!(problem.text, "vm1 has no usable copy: its replica on node01 has failed (EIO).");
    assert!(problem.advice.contains("failover --ignore-consistency -n node02 vm1' loses"), "{}", problem.advice);
}

#[test]
fn an_absent_member_beside_a_failed_replica_is_to_be_brought_back() {
    let mut it = Fixture::new();
    it.silence(2).facts(1).storage.failed.insert(DISK, "EIO".into());
    let problem = it.report().problems.into_iter().find(|problem| problem.code == "single_copy").unwrap();
    assert_eq!(problem.advice, "Bring node02 back: its replica is in sync.");
}
