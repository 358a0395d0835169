//! Commands with one malformed argument each: all are rejected, and nothing is changed or left behind.

use crate::support::*;

/// Command templates that would be valid with a suitable value in place of `@`. `ADD` creates an instance.
const LINES: &[&str] = &[
    "ADD -t file -s @ -n node01 vm2",
    "ADD -t @ -s 16m -n node01 vm2",
    "ADD -t file -s 16m -n node01 -- @",
    "ADD -t drbd -s 16m -n node01:@ vm2",
    "ADD -t file --disk 0:size=16m,mode=@ -n node01 vm2",
    "ADD -t file --disk @:size=16m -n node01 vm2",
    "ADD -t diskless -B memory=@ -n node01 vm2",
    "ADD -t diskless --tags=@ -n node01 vm2",
    "gnt-instance modify -B vcpus=@ vm1",
    "gnt-instance modify -B @=1 vm1",
    "gnt-instance modify -H @=1 vm1",
    "gnt-instance modify --net add:ip=@ vm1",
    "gnt-instance modify --net add:mac=@ vm1",
    "gnt-instance modify --net add:vlan=@ vm1",
    "gnt-instance modify --net add:link=@ vm1",
    "gnt-instance modify --net add:network=@ vm1",
    "gnt-instance modify --net @:remove vm1",
    "gnt-instance modify --disk add:size=@ vm1",
    "gnt-instance grow-disk vm1 0 @",
    "gnt-instance grow-disk vm1 @ 1",
    "gnt-instance rename --no-name-check --no-ip-check vm1 @",
    "gnt-instance startup -B memory=@ vm1",
    "gnt-instance remove -f @",
    "gnt-instance replace-disks -n @ vm1",
    "gnt-instance add-tags vm1 @",
    "gnt-instance list -o @",
    "gnt-backup export -n @ vm1",
    "gnt-node modify --drained=@ node02",
    "gnt-node remove @",
    "gnt-node add -s @ node03",
    "gnt-cluster modify -C @",
    "gnt-cluster modify --max-running-jobs=@",
    "gnt-cluster modify --mac-prefix=@",
    "gnt-cluster modify --enabled-hypervisors=@",
    "gnt-cluster modify -H kvm:vnc_bind_address=@",
    "gnt-cluster modify -N mode=@",
    "gnt-cluster modify -D drbd:c-max-rate=@",
    "gnt-cluster watcher pause @",
    "gnt-group add -- @",
    "gnt-group modify --alloc-policy=@ default",
    "gnt-network add --network=@ lan",
    "gnt-network add --network=10.9.0.0/24 --gateway=@ lan",
    "gnt-filter add --predicates=@",
    "gnt-filter add --action=@",
    "gnt-job cancel @",
    "gnt-debug delay @",
];

/// Fragments that make any value that contains them invalid.
const POISON: [&str; 8] = ["%n", "$(reboot)", "\"", "\u{202e}", "\u{1b}[2J", "x;x", "{}", "x\nx"];
const FILLING: [&str; 12] = ["", "", "1", "-1", "18446744073709551616", "16m", "vm1", "../", "/", ".", "=", "é"];

#[test]
fn malformed_commands_change_nothing() {
    run_malformed(2 * LINES.len());
}

fn run_malformed(commands: usize) {
    let cluster = formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m --no-start -n node01:node02 vm1"));
    let all = || {
        let lists = "gnt-instance info --static vm1; gnt-group list; gnt-network list; gnt-filter list; gnt-cluster watcher info";
        let left = "find /srv/ganeti /var/lib/cardume/disks | sort; ip -brief link; grep -ls '^cardume' /proc/[0-9]*/comm | sort";
        // A start trial may be running.
        let left = &format!("({left}) | grep -v trial");
        [
            cluster.configuration("node01"),
            cluster.ok("node01", lists),
            cluster.ok("node01", left),
            cluster.ok("node02", left),
        ]
    };
    let (before, mut rng, mut accepted) = (all(), seeded::Rng::new(seed()), Vec::new());
    for line in LINES.iter().cycle().take(commands) {
        let word =
            [rng.one_of(FILLING), rng.one_of(POISON), rng.one_of(FILLING)].concat().repeat(rng.one_of([1, 1, 1, 300]));
        let words: Vec<String> = line.replace("ADD", ADD_FAKE).split(' ').map(|it| it.replace('@', &word)).collect();
        let output = cluster.at("node01").exec(&words).unwrap();
        if ![1, 2, 14].contains(&output.code()) || (output.stderr.is_empty() && output.stdout.is_empty()) {
            accepted.push(format!("{line} with {:.40}: exit code {}", word.escape_debug().to_string(), output.code()));
        }
    }
    assert!(accepted.is_empty(), "{}", accepted.join("\n"));
    assert_eq!(all(), before);
    cluster.assert_healthy("node01");
}

mod long {
    use super::*;

    #[test]
    fn a_thousand_malformed_commands_change_nothing() {
        run_malformed(1000);
    }
}
