//! The space that disks take, and `instance top`. `web::long::usage` has a real guest with its load and file systems.

use serde_json::{Value, json};

use crate::support::*;

#[test]
fn disks_show_the_space_that_they_take_and_only_to_those_who_may_see_them() {
    let cluster = formed(2, true);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("{ADD_FAKE} -t file -s 1g -n node02 --no-start files"));
    ok(&format!("{ADD_FAKE} -t drbd -s 64m -n node01:node02 --no-start db"));
    let fill = |mib: u32, file: &str| format!("dd if=/dev/urandom bs=1M count={mib} conv=notrunc,fsync of={file}");
    cluster.ok("node02", &fill(7, "$(echo /srv/ganeti/file-storage/files/*)"));
    ok(&fill(3, "$(cardume instance activate-disks db | sed 's/.*://')"));
    ok("cardume instance deactivate-disks db && cardume instance startup db");

    let columns = "name,disk_usage,disk_allocated,disk.allocated";
    assert_eq!(cluster.table("witness", "instance", columns), [["db", "64", "3", "3"], ["files", "1024", "7", "7"]]);
    assert!(ok("cardume instance info db").contains("allocated: 3M on node01, 3M on node02"));
    let volumes = || ok("cardume node volumes --no-headers --separator=: -o node,instance,allocated");
    assert_eq!(volumes(), "node01:db:3\nnode02:db:3\nnode02:files:7\n");
    assert!(!ok("cardume node volumes").contains("Allocated"));

    let top = |options: &str, field: &str| -> Value {
        let rows: Vec<Value> = serde_json::from_str(&ok(&format!("cardume instance top --json {options}"))).unwrap();
        rows.iter().map(|row| json!([row["name"], row[field]])).collect()
    };
    assert_eq!(top("--sort space", "disk_allocated"), json!([["files", 7], ["db", 3]]));
    assert_eq!(top("--sort space 'pnode == \"node01\"'", "disk_allocated"), json!([["db", 3]]));
    // Nothing measures a fake guest.
    assert_eq!(top("", "load.cpus"), json!([["db", null]]));
    assert!(ok("cardume instance top").contains("1 instance(s) could not be ranked"));

    ok("echo a-password | cardume user add alice --role none && cardume user grant --role read --instance db alice");
    let url = "https://127.0.0.1:5080/2/query/instance?fields=name,disk_allocated";
    let reply: Value =
        serde_json::from_str(&ok(&format!("curl -sk --noproxy '*' -u alice:a-password '{url}'"))).unwrap();
    assert_eq!(reply["data"], json!([[[0, "db"], [0, 3]]]));

    cluster.kill("node02").unwrap();
    assert_eq!(cluster.table("witness", "instance", "disk_allocated"), [["3"], ["?"]]);
    assert_eq!(volumes(), "node01:db:3\nnode02:db:?\nnode02:files:?\n");
}
