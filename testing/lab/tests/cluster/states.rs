//! Names as people type them, and operations on instances that are stopped or can't hotplug. The job tests have all
//! combinations; this is the path through the commands and real disks.

use crate::support::*;

/// Forms a cluster of node01 and node02, which is added under its full name.
fn formed_with_a_full_name() -> Cluster {
    let cluster = up(2, false);
    for node in ["node01", "node02"] {
        cluster.wait_for_daemon(node).unwrap();
    }
    let options = "--enabled-hypervisors=fake --master-netdev=br0 -D drbd:sparse=yes";
    let shared = "--shared-file-storage-dir=/srv/ganeti/shared-file-storage";
    cluster.ok("node01", &format!("gnt-cluster init {options} {shared} cluster01"));
    let add = "gnt-node add --primary-ip=10.0.0.6 node02.example.com";
    let mut adding = cluster.at("node01").command(add.split(' ')).pty().unwrap();
    adding.read_until("cardume join ", WAIT_TIMEOUT).unwrap();
    let arguments = adding.read_until("\n", WAIT_TIMEOUT).unwrap();
    cluster.ok("node02", &format!("cardume join {}", arguments.trim()));
    let (status, output) = adding.finish(WAIT_TIMEOUT).unwrap();
    assert!(status.success(), "{output}");
    cluster
}

#[test]
fn instances_are_moved_and_changed_under_any_spelling_of_their_names() {
    let cluster = &formed_with_a_full_name();
    let ok = |line: &str| cluster.ok("node01", line);
    let shown =
        |name: &str, fields: &str| ok(&format!("gnt-instance list --no-headers --separator=: -o {fields} {name}"));

    ok(&format!("{ADD_FAKE} -t file -s 16m -n NODE01.example.com --no-start WEB.example.com"));
    let disk = "$(gnt-instance activate-disks web | cut -d: -f3)";
    ok(&format!("echo precious | dd of={disk} conv=notrunc status=none"));
    ok("gnt-instance modify -t sharedfile Web && gnt-instance failover -f -n Node02 web");
    assert_eq!(shown("WEB", "name,pnode,status"), "web.example.com:node02.example.com:ADMIN_down\n");
    ok("gnt-node evacuate -f -p NODE02");
    assert_eq!(ok(&format!("head -c 9 {disk}; ls /srv/ganeti/file-storage")), "precious\n");
    ok("gnt-instance reboot web");
    assert_eq!(shown("web", "pnode,status"), "node01:running\n");

    // A disk that waits for the next start does not hinder a migration.
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 -O any=1 db"));
    ok("gnt-instance modify --disk add:size=8m,name=data --net add:name=lan db.example.com");
    assert!(ok("gnt-instance grow-disk DB data 4m").contains("from 8 MiB to 12 MiB"));
    cluster.fails("gnt-instance modify --dry-run --net add:name=LAN db", &["NIC name 'LAN' already used"]);
    ok("gnt-instance migrate -f DB && gnt-instance shutdown --force-multiple --primary NODE02");
    ok("gnt-instance modify --disk data:remove --net lan:remove db");
    assert_eq!(shown("db", "status,disk.count,nic.count"), "ADMIN_down:1:0\n");

    for (line, expected) in [
        ("cardume why NODE02", "node02.example.com"),
        ("gnt-node info node01.example.com", "node01"),
        ("gnt-node list-drbd node02", "db"),
        ("cardume disk status DB", "db"),
        ("cardume instance uptime Web", "web.example.com"),
        ("cardume ha plan node02", "node02.example.com"),
        ("gnt-group list DEFAULT", "default"),
        ("gnt-instance add-tags DB blue && gnt-instance list-tags db.example.com", "blue"),
    ] {
        assert!(ok(line).contains(expected), "{line}");
    }
    for (filter, names) in [
        (r#"name == "WEB""#, "web.example.com\n"),
        (r#"name != "web" and pnode == "Node02""#, "db\n"),
        (r#""node01.example.com" in snodes"#, "db\n"),
        (r#"name == "db.old" or name == "we" or "BLUE" in tags"#, ""),
    ] {
        assert_eq!(shown(&format!("-F '{filter}'"), "name"), names, "{filter}");
    }
    ok("cardume snapshot create db monday");
    cluster.fails("cardume snapshot remove -f db mondya", &["Did you mean 'monday'?"]);
    cluster.fails("gnt-instance startup dn", &["Instance 'dn' not known. Did you mean 'db'?"]);
    cluster.fails("gnt-instance remove -f db.old", &["not known"]);

    cluster.fails("gnt-cluster epo -f node01", &["node01 is the master node"]);
    assert!(ok("gnt-cluster epo -f --all").contains("node02.example.com: to be switched off by hand"));
    ok("gnt-cluster epo -f --on --all");
    assert_eq!(shown("", "status"), "ADMIN_down\nrunning\n");
}
