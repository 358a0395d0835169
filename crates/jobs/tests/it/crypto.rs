//! Certificates that are renewed.

use opcodes::Opcode;
use opcodes::op::{ApiCertificate, ClusterRename, ClusterRenewCrypto};

use crate::interruption::{Case, case, success};
use crate::lab::Lab;

fn renew() -> Opcode {
    Opcode::ClusterRenewCrypto(ClusterRenewCrypto { node_certificates: true, ..Default::default() })
}

pub fn cases() -> Vec<Case> {
    vec![case(
        "renew-crypto",
        |_| (),
        renew,
        |lab, job| {
            success(lab, job);
            assert_eq!(
                certificates(lab),
                ["node01", "node02", "node03", "node04"].map(|name| signed(name, "cluster01"))
            );
        },
    )]
}

fn signed(name: &str, cluster: &str) -> String {
    format!("key signed for {name} of {cluster}")
}

fn certificates(lab: &Lab) -> [String; 4] {
    [1, 2, 3, 4].map(|node| lab.machine(node).certificate)
}

#[test]
fn who_is_away_keeps_its_certificate_and_the_others_have_the_clusters_new_name() {
    let lab = Lab::new();
    lab.change_machine(4, |machine| machine.down = true);
    let job = lab.submit(Opcode::ClusterRename(ClusterRename { name: "cluster2".into() }));
    lab.take_office(1).settle();
    success(&lab, job);
    let mut wanted = ["node01", "node02", "node03", "node04"].map(|name| signed(name, "cluster2"));
    wanted[3].clear();
    assert_eq!(certificates(&lab), wanted);
    let lines = lab.lines(job);
    assert!(lines.iter().any(|line| line.starts_with(" - WARNING: Node node04 keeps its certificate")), "{lines:?}");
}

#[test]
fn the_remote_api_gets_a_file_of_one_node_everywhere() {
    let lab = Lab::new();
    lab.change_machine(2, |machine| drop(machine.files.insert("/root/api.pem".into(), "cGVt".into())));
    let api = |filename: &str| {
        let file = ApiCertificate::File { source: "node02".into(), filename: filename.into() };
        Opcode::ClusterRenewCrypto(ClusterRenewCrypto { rapi_certificate: Some(file), ..Default::default() })
    };
    lab.run(api("/root/api.pem")).unwrap();
    for node in 1..=4 {
        assert_eq!(lab.machine(node).files["/api"], "cGVt");
    }
    assert!(lab.run(api("/root/none.pem")).unwrap_err().text.contains("is missing"));
}
