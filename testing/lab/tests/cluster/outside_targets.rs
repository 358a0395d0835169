//! The probes of fence devices and backup targets, against real ones.

use crate::backups::{SHARED, add_target};
use crate::status::{wait_for_end, wait_for_problem};
use crate::support::*;

/// Adds a fence agent for node02, which runs `script` with its options as the input.
fn set_fence_agent(cluster: &Cluster, script: &str) {
    cluster.ok("node01", &format!("printf '#!/bin/sh\\n{script}\\n' >/run/agent && chmod +x /run/agent"));
    cluster.ok("node01", "cardume ha fence node02 /run/agent");
}

#[test]
fn a_fence_device_or_a_backup_directory_that_is_unusable_is_named_and_left_as_it_was() {
    let cluster = &formed_with_shared_storage(2, false);
    let repository = format!("{SHARED}/repository");
    add_target(cluster, &repository);
    set_fence_agent(cluster, "grep action= >>/run/actions; test ! -e /run/broken");
    let files = || cluster.ok("node01", &format!("find {repository} -type f | sort"));
    let before = files();
    let verify = || cluster.run("node01", "cardume cluster verify").stdout;
    assert!(!verify().contains("cannot use"));

    cluster.ok("node01", "touch /run/broken");
    cluster.ok("node02", &format!("mount --bind -o ro {repository} {repository}"));
    let found = verify();
    for words in
        ["node01 cannot use the fence device of node02", "node02 cannot use the backup target 'nas'", "Read-only"]
    {
        assert!(found.contains(words), "no '{words}' in\n{found}");
    }
    wait_for_problem(cluster, "node01", "target_unreachable");
    assert_eq!(files(), before);

    cluster.ok("node01", "rm /run/broken && cardume backup target modify --access read-only nas");
    assert!(!verify().contains("cannot use"));
    wait_for_end(cluster, "node01", "target_unreachable");
    assert_eq!(cluster.ok("node01", "sort -u /run/actions").trim(), "action=status");
}

mod long {
    use super::*;

    #[test]
    fn a_probe_that_outlasts_a_verification_is_mentioned_and_still_reported() {
        let cluster = &formed(2, false);
        set_fence_agent(cluster, "while test -e /run/hung; do sleep 1; done; exit 1");
        let found = cluster.run("node01", "touch /run/hung; cardume cluster verify; rm /run/hung").stdout;
        assert!(found.contains("node01: its probes have not finished"), "{found}");
        assert!(wait_for_problem(cluster, "node01", "target_unreachable").text.contains("fence device of node02"));
    }
}
