//! Whatever `cardume status` knows, `cardume cluster verify` shows, and only once.

use std::sync::Arc;

use model::health::ObjectKind;
use protocol::Opcode;
use protocol::agent::Problem;
use protocol::health::{Code, InVerify};
use protocol::op::{Verify, VerifyGroup};

use crate::lab::Lab;
use crate::operations::created;

/// Returns the lines of both jobs.
fn verify(lab: &Arc<Lab>) -> String {
    let options = Verify { error_codes: true, ..Verify::default() };
    let group = VerifyGroup { group_name: "default".into(), options: options.clone() };
    let jobs = [Opcode::ClusterVerifyConfig(options), Opcode::ClusterVerifyGroup(group)];
    jobs.map(|opcode| lab.lines(lab.run_to_success(opcode)).join("\n")).join("\n")
}

#[test]
fn every_problem_is_shown_although_the_checks_of_the_verification_find_nothing() {
    let lab = Lab::with(created("vm1", true));
    let cluster = lab.state().cluster.as_ref().unwrap().name.clone();
    for &code in Code::ALL {
        let name = match code.kind() {
            ObjectKind::Cluster => cluster.as_str(),
            ObjectKind::Node => "node02",
            ObjectKind::Instance => "vm1",
        };
        let others: &[&str] = match code.in_verify() {
            InVerify::Warning => &[],
            InVerify::Under(codes) => codes,
            InVerify::Rechecked => {
                assert!([Code::ClusterDefect, Code::NodeDefect, Code::InstanceDefect].contains(&code));
                continue;
            }
        };
        lab.set_problem(code, name);
        let output = verify(&lab);
        let is_shown = |code: &str| output.contains(&format!(":{code}:"));
        assert!(is_shown(code.as_str()) || others.iter().any(|other| is_shown(other)), "{code:?}:\n{output}");
    }
}

#[test]
fn the_path_from_browsers_is_shown_as_unknown() {
    assert!(verify(&Lab::new()).contains("NOTICE: it is unknown whether browsers and API clients reach TCP port 5080"));
}

#[test]
fn a_clock_difference_is_shown_once() {
    let lab = Lab::new();
    lab.set_problem(Code::ClockSkew, "node02");
    assert!(verify(&lab).contains("WARNING:clock_skew:node:node02"));
    lab.inner().findings = vec![Problem::error("ENODETIME", "node", "node02", "it diverges".into())];
    let output = verify(&lab);
    assert!(output.contains("ERROR:ENODETIME:node:node02") && !output.contains("clock_skew"), "{output}");
}

#[test]
fn a_missing_disk_is_shown_with_its_node() {
    let lab = Lab::with(created("vm1", true));
    lab.change_machine(1, |machine| {
        machine.problems = vec![Problem::error("EINSTANCEMISSINGDISK", "instance", "vm1", "disk/0: missing".into())];
    });
    let output = verify(&lab);
    assert!(output.contains("EINSTANCEMISSINGDISK:instance:vm1:on node node01, disk/0: missing"), "{output}");
}
