//! What each RAPI role may see, and which paths it may name, on a new cluster.

use serde_json::{Value, json};

use crate::support::*;

/// Creates an OS definition whose installation writes its parameters `password` and `key` to a file on the node.
const OS_SCRIPT: &str = r#"mkdir probe; cd probe
echo 20 >ganeti_api_version
printf 'password a password\nkey a key\n' >parameters.list
for script in create export import rename verify; do echo '#!/bin/sh' >$script; chmod +x $script; done
echo 'echo "$OSP_PASSWORD $OSP_KEY" >/run/given' >>create"#;

/// Sends a RAPI request to node02, which is not the master.
fn rapi(cluster: &Cluster, user: &str, method: &str, path: &str, body: Value) -> String {
    let body = if body.is_null() { String::new() } else { format!("-H 'Content-Type: application/json' -d '{body}'") };
    cluster.ok(
        "node02",
        &format!("curl -sSk --noproxy '*' -u {user}:pw -X {method} {body} 'https://node02:5080/2/{path}'"),
    )
}

/// Submits a job as `alice` and returns her view of it after it has finished.
fn job(cluster: &Cluster, method: &str, path: &str, body: Value) -> Value {
    let id = rapi(cluster, "alice", method, path, body);
    assert!(id.parse::<u64>().is_ok(), "{id}");
    cluster.run("node01", &format!("gnt-job watch {id}"));
    serde_json::from_str(&rapi(cluster, "alice", "GET", &format!("jobs/{id}"), Value::Null)).unwrap()
}

#[test]
fn readers_see_no_secret_and_admins_name_only_allowed_paths() {
    let cluster = formed(2, false);
    let bob = cluster.ok("node02", "echo pw | cardume rapi-user --json --role read bob");
    assert_eq!(bob.trim(), r#"{"role":"read","user":"bob"}"#);
    cluster.ok("node02", "echo pw | cardume rapi-user --role admin alice");
    let [_, os_dir] = lab::Guests::find().unwrap().daemon_options();
    // The mount is private to the node's namespace.
    cluster.ok("node01", &format!("set -e; mount -t tmpfs none '{os_dir}'; cd '{os_dir}'; {OS_SCRIPT}"));

    assert!(cluster.ok("node01", "gnt-cluster command echo hush-command").contains("hush-command"));
    let add = "gnt-instance add -H fake -o probe --no-name-check --no-ip-check --no-nics -t file -s 8m -n node01";
    cluster
        .ok("node02", &format!("echo hush-1 >/run/word; {add} --os-parameters-private password=@/run/word --os-parameters-secret key=hush-2 vm1"));
    assert_eq!(cluster.ok("node01", "cat /run/given"), "hush-1 hush-2\n");
    let reinstalled = job(&cluster, "POST", "instances/vm1/reinstall", json!({"osparams_private": {"key": "hush-3"}}));
    assert_eq!(reinstalled["ops"][0]["osparams_private"]["key"], "<redacted>", "{reinstalled}");
    assert_eq!(cluster.ok("node01", "cat /run/given"), "hush-1 hush-3\n");
    assert!(cluster.ok("node01", "gnt-instance info vm1").contains("<redacted>"));
    let jobs = cluster.table("node01", "job", "id").concat().into_iter().map(|id| format!("jobs/{id}"));
    let tables =
        ["query/job?fields=summary,ops,opresult,oplog", "query/instance?fields=osparams,custom_osparams", "info"];
    for path in jobs.chain(tables.map(str::to_owned)) {
        let seen = rapi(&cluster, "bob", "GET", &path, Value::Null);
        assert!(!seen.contains("hush") && !seen.contains("\"explain\""), "{path}: {seen}");
    }
    assert!(cluster.ok("node02", "gnt-job list -o summary,opresult").contains("hush-command"));
    for node in ["node01", "node02"] {
        let found = cluster.run(node, "grep -rl 'hush-[123]' /var/lib/cardume /var/log/cardume /run/cardume").stdout;
        assert_eq!(found, "", "on {node}");
    }

    let set_cdrom =
        |path: &str| job(&cluster, "PUT", "modify", json!({"hvparams": {"kvm": {"cdrom_image_path": path}}}));
    assert_eq!(cluster.ok("node02", "cardume allowed-path list"), "");
    assert!(set_cdrom("/run/iso/a.iso").to_string().contains("cardume allowed-path add"));
    cluster.ok("node02", "mkdir /run/iso; ln -s /etc /run/iso/link; cardume allowed-path add /run/iso");
    assert_eq!(cluster.ok("node01", "cardume allowed-path list"), "/run/iso\n");
    assert!(set_cdrom("/run/iso/link/passwd").to_string().contains("symbolic links on node 'node02'"));
    assert_eq!(set_cdrom("/run/iso/a.iso")["status"], "success");
    cluster.ok("node02", "gnt-cluster modify -H kvm:cdrom_image_path=/etc/passwd");
}
