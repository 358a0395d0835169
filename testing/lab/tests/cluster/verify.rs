//! Causes one fault after another and checks that `gnt-cluster verify --error-codes` reports its code.

use crate::support::*;

/// The node, the command that causes the fault, the start of the finding, and the command that repairs it.
const FAULTS: &[[&str; 4]] = &[
    ["node02", "ip link del br7", "ERROR:ENODENET:node:node02:missing bridges: br7", "ip link add br7 type bridge"],
    ["node02", "rm /run/cd.iso", "ERROR:ENODEHV:node:node02:instance vm3", "touch /run/cd.iso"],
    ["node02", "mv $FILES/vm2 /run", "ERROR:EINSTANCEMISSINGDISK:instance:vm2", "mv /run/vm2 $FILES"],
    ["node02", "cp -r $FILES/vm2 $FILES/vm9", "WARNING:ENODEORPHANLV:node:node02", "rm -r $FILES/vm9"],
    ["node02", "mkdir -p $HOOKS && cp /bin/false $HOOKS", "ERROR:ENODEHOOKS:node:node02", "rm -r $HOOKS"],
    [
        "node01",
        "gnt-group add far && gnt-group assign-nodes --force far node02",
        "WARNING:EINSTANCESPLITGROUPS:instance:vm1",
        "gnt-group assign-nodes default node02",
    ],
    [
        "node01",
        "gnt-instance modify --ignore-ipolicy -B spindle_use=13 vm2",
        "WARNING:EINSTANCEPOLICY:instance:vm2",
        "gnt-instance modify -B spindle_use=1 vm2",
    ],
    [
        "node02",
        "mount -t tmpfs -o ro none $SHARED",
        "ERROR:ENODESHAREDFILESTORAGEPATHUNUSABLE:node:node02",
        "umount $SHARED",
    ],
    [
        "node01",
        "mount -t tmpfs none /srv/ganeti && touch $FILES",
        "ERROR:ENODEFILESTORAGEPATHUNUSABLE:node:node01",
        "umount /srv/ganeti",
    ],
    ["node02", "mount -t tmpfs none $SYSTEMS", "ERROR:ENODEOS:node:node02", "umount $SYSTEMS"],
    [
        "node02",
        "touch /var/lib/cardume/log.1.beyond",
        "WARNING:ENODEFILECHECK:node:node02",
        "rm /var/lib/cardume/*.beyond",
    ],
    [
        "node01",
        "gnt-node modify --node-parameters=oob_program=/none node01",
        "ERROR:ENODEOOBPATH:node:node02",
        "gnt-node modify --node-parameters=oob_program=default node01",
    ],
    [
        "node01",
        "openssl req -x509 -newkey ed25519 -noenc -subj /CN=api -days 2 -keyout - >/run/api.pem \
         && gnt-cluster renew-crypto --rapi-certificate=/run/api.pem",
        "ERROR:ECLUSTERCERT:node:node02:The certificate of the remote API",
        "gnt-cluster renew-crypto --new-rapi-certificate",
    ],
];
const PATH_VARIABLES: &str =
    "FILES=/srv/ganeti/file-storage HOOKS=/run/hooks/cluster-verify-post.d SHARED=/srv/ganeti/shared-file-storage";

#[test]
fn verify_and_status_know_what_doctor_finds_about_the_host_name() {
    let cluster = formed(2, false);
    // The mount is only in that node's namespace.
    cluster.ok("node02", "echo 127.0.1.1 node02 >/run/hosts && mount --bind /run/hosts /etc/hosts");
    for (node, command) in [("node02", "doctor"), ("node01", "cluster verify"), ("node01", "status --json")] {
        eventually(&format!("'{command}' says so"), || {
            cluster.run(node, &format!("cardume {command}")).stdout.contains("node02 resolves to the loopback address")
        });
    }
}

#[test]
fn each_fault_has_its_code() {
    let cluster = formed_with_shared_storage(2, true);
    let variables = format!("{PATH_VARIABLES} SYSTEMS={}", lab::Guests::find().unwrap().daemon_options()[1]);
    let ok = |line: &str| cluster.ok("node01", line);
    cluster.ok("node02", "ip link add br7 type bridge && touch /run/cd.iso");
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm1"));
    ok(&format!("{ADD_FAKE} -t file -s 16m -n node02 vm2"));
    ok(
        "gnt-instance add -t diskless -o none --no-install --no-start --net 0:link=br7 -H kvm:cdrom_image_path=/run/cd.iso -n node02 vm3",
    );
    ok(&format!("{ADD_FAKE} -t sharedfile -s 16m --no-start -n node02 vm4"));
    let verify = |options: &str| cluster.run("node01", &format!("gnt-cluster verify --error-codes {options}"));
    let finds = |all: &[&str]| {
        eventually(&all.join(", "), || {
            let output = verify("").stdout;
            all.iter().all(|finding| output.contains(finding))
        })
    };

    for [node, cause, finding, repair] in FAULTS {
        eventually(&format!("all is well before {finding}"), || {
            let output = verify("").stdout;
            !output.contains("ERROR") && lab::warnings(&output).next().is_none()
        });
        cluster.ok(node, &format!("{variables}; {cause}"));
        let found = verify("");
        assert!(found.stdout.contains(finding), "{finding} is not in\n{}", found.stdout);
        assert_eq!(found.code(), i32::from(finding.starts_with("ERROR")), "{}", found.stdout);
        if finding.contains("ENODENET") {
            assert_eq!(verify("--ignore-errors=ENODENET").code(), 0);
        }
        cluster.ok(node, &format!("{variables}; {repair}"));
    }

    // Plant stray guests for the daemons to find at start, and patch the debug build's version string.
    let run = cluster.ok("node02", "cat /run/cardume/fake/*.json");
    // The other version must have the same length, or everything behind it in the program would move.
    let other = r#"v=$(cardume --version | cut -d' ' -f2); b=$(realpath $(command -v cardume))
        sed "s/$(echo $v | sed 's/[.]/[.]/g')/$(echo $v | tr 0-9 1-91)/g" $b >/run/other
        chmod +x /run/other; mount --bind /run/other $b"#;
    let stray = |name: &str, run: &str| format!("echo '{}' >/run/cardume/fake/{name}.json", run.replace("vm2", name));
    cluster.ok("witness", &format!("mkdir -p /run/cardume/fake; {}; {other}", stray("vm2", &run)));
    cluster.ok("node01", &stray("vm9", &run));
    for node in ["witness", "node01"] {
        cluster.at(node).kill_daemon().unwrap();
        cluster.wait_for_master(node);
    }
    finds(&["EINSTANCEWRONGNODE:instance:vm2", "ENODEORPHANINSTANCE:node:node01", "ENODEVERSION:node:witness"]);
    crate::status::wait_for_problem(&cluster, "node01", "guest_unexpected");

    ok("gnt-instance startup --paused vm3 && gnt-cluster watcher pause 1h");
    cluster.ok("node02", "for p in /proc/[0-9]*; do ! grep -qs qemu $p/comm || kill -9 ${p#/proc/}; done");
    finds(&["ERROR:EINSTANCEDOWN:instance:vm3"]);

    ok("cardume ha disarm");
    cluster.ok("node02", "mount --bind /bin/false $(realpath $(command -v cardume))");
    cluster.at("node02").kill_guard().unwrap();
    cluster.kill("witness").unwrap();
    finds(&[
        "ECLUSTERHA",
        "ENODELEASE:node:node02",
        "ECLUSTERWITNESS:node:witness",
        "ECLUSTERQUORUM:cluster:cluster01:2 of 3",
    ]);
    cluster.start("witness").unwrap();
    cluster.wait_for_master("witness");
    cluster.kill("node02").unwrap();
    finds(&["ENODERPC:node:node02", "EINSTANCEBADNODE:instance:vm2", "EINSTANCEFAULTYDISK:instance:vm1"]);
}

#[test]
fn status_and_doctor_know_what_verify_finds() {
    let cluster = formed(2, true);
    let systems = &lab::Guests::find().unwrap().daemon_options()[1];
    let status = || cluster.run("witness", "cardume status --all").stdout;
    cluster.ok("node02", &format!("touch /var/lib/cardume/log.1.beyond && mount -t tmpfs none {systems}"));
    cluster.ok("node01", &format!("{PATH_VARIABLES}; mkdir -p $HOOKS && cp /bin/false $HOOKS"));
    assert_eq!(cluster.run("node01", "cardume cluster verify").code(), 1);
    eventually("the problem is recorded", || {
        let events = cluster.ok("node01", "cardume events");
        events.contains("(ENODEOS)") && events.contains("(ENODEHOOKS)")
    });
    for expected in ["WARNING node_defect", "(ENODEOS)", "ENODEFILECHECK node02: "] {
        assert!(status().contains(expected), "no '{expected}' in\n{}", status());
    }
    let doctor = cluster.run("node02", "cardume doctor --witness").stdout;
    assert!(doctor.contains("warning  cluster node02: OSes that other nodes have"), "{doctor}");

    // The next master has to find out by itself that the fault is gone.
    cluster.ok("node02", &format!("gnt-cluster master-failover && umount {systems}"));
    eventually("only the mended fault ends", || !status().contains("(ENODEOS)"));
    assert!(status().contains("(ENODEHOOKS)"), "{}", status());
    cluster.ok("node01", &format!("{PATH_VARIABLES}; rm -r $HOOKS"));
    eventually("the problem ends without a verification", || !status().contains("node_defect"));
}

#[test]
fn disks_in_memory_or_in_a_system_directory_are_errors() {
    let cluster = formed_with_shared_storage(1, false);
    let finds = |finding: &str| {
        eventually(finding, || {
            let output = cluster.run("node01", "gnt-cluster verify --error-codes");
            output.code() == 1 && output.stdout.contains(finding)
        })
    };
    cluster.ok("node01", "gnt-cluster modify --shared-file-storage-dir=/boot/ --file-storage-dir=/etc/disks");
    finds("ERROR:ENODESHAREDFILESTORAGEPATHUNUSABLE:node:node01:/boot");
    finds("ERROR:ENODEFILESTORAGEPATHUNUSABLE:node:node01:/etc/disks");
    cluster.ok("node01", "mount -t tmpfs none /srv/ganeti/file-storage");
    cluster.ok("node01", "gnt-cluster modify --shared-file-storage-dir=/srv/ganeti/shared-file-storage");
    cluster.ok("node01", "gnt-cluster modify --file-storage-dir=/srv/ganeti/file-storage");
    cluster.ok("node01", &format!("gnt-cluster verify && {ADD_FAKE} -t file -s 16m -n node01 vm1"));
    finds("ERROR:ENODEFILESTORAGEPATHUNUSABLE:node:node01:/srv/ganeti/file-storage is in memory");
}
