//! `cardume report`.

use serde_json::Value;

use crate::support::*;

const USER_DATA: &str = "#!/bin/sh\n: hush-user-data\n";

/// Makes a report, and unpacks it in the node's `/tmp/report`. Returns the paths that it lacks.
fn report(cluster: &Cluster, node: &str) -> Vec<String> {
    cluster.ok(node, r#"echo '{"machine": "two cores"}' >/tmp/disk.json"#);
    let printed =
        cluster.ok(node, "cd /tmp; rm -rf report*; umask 0; cardume report --json -o report.tar.gz --bench disk.json");
    let unpack =
        "cd /tmp; mkdir report; tar -xzf report.tar.gz -C report --strip-components=1 && stat -c %a report.tar.gz";
    assert_eq!(cluster.ok(node, unpack), "600\n");
    let [printed, stored] = [printed, cluster.ok(node, "cat /tmp/report/report.json")]
        .map(|text| serde_json::from_str::<Value>(&text).unwrap()["missing"].take());
    assert_eq!(printed, stored);
    printed.as_object().unwrap().keys().cloned().collect()
}

/// Gives the cluster every kind of secret, and returns text that a report must not contain. URLs name a closed port on
/// the node's own loopback.
fn plant_secrets(cluster: &Cluster) -> Vec<String> {
    let ok = |line: &str| cluster.ok("node01", line).trim().to_owned();
    ok("echo hush-password | cardume user add alice; echo hush-file-password | cardume rapi-user bob --role read");
    let token = ok("cardume token create alice script");
    ok("cardume cluster command echo hush-command");
    ok("cardume ha fence node02 /bin/false password=hush-fence community=hush-community");
    ok("cardume alert add --webhook http://127.0.0.1:9/hush-webhook chat");
    ok("cardume alert add --heartbeat http://127.0.0.1:9/?hush-heartbeat alive");
    ok("echo hush-smtp | cardume alert add --mail a@example.com --smtp-server 127.0.0.1:9 --smtp-user a mail");
    let url = "http://user:hush-login@127.0.0.1:9/hush-path/a.iso?key=hush-query";
    cluster.fails(&format!("cardume image add --name a --checksum sha256:{} '{url}'", "0".repeat(64)), &["127.0.0.1"]);

    let [_, os_dir] = lab::Guests::find().unwrap().daemon_options();
    // The mount is private to the node's namespace. The hook repeats secrets in the daemon log.
    ok(&format!(
        "set -e; mount -t tmpfs none '{os_dir}'; mkdir '{os_dir}/probe'; cd '{os_dir}/probe'
        echo 20 >ganeti_api_version; printf 'a a\\nb b\\ndb_password c\\n' >parameters.list
        for script in create export import rename verify; do echo '#!/bin/sh' >$script; done; chmod +x *
        mkdir -p /run/hooks/instance-add-post.d; cd /run/hooks/instance-add-post.d
        printf '#!/bin/sh\\necho hush-fence hush-smtp hush-private {token}\\n' >careless; chmod +x careless
        printf '{USER_DATA}' >/run/user-data"
    ));
    ok(
        "cardume instance add -o probe -t file -s 8m -n node01 --no-start --no-name-check --no-nics --user-data /run/user-data \
        -O db_password=hush-public --os-parameters-private a=hush-private --os-parameters-secret b=hush-secret vm1",
    );
    let log = cluster.daemon_log("node01");
    assert!(["hush-command", "hush-fence", &token].iter().all(|secret| log.contains(secret)), "{log}");

    vec![
        "hush".into(),
        "PRIVATE KEY".into(),
        "argon2id".into(),
        "$encrypted$".into(),
        data_encoding::BASE64.encode(USER_DATA.as_ref()),
        ok("sed -n 2p /var/lib/cardume/identity/node.key"),
        ok("gnt-job info 1 | grep -o 'cardume1_[^ ]*' | head -n 1"),
        ok(&format!("printf {token} | sha256sum | cut -c 1-64")),
        token,
    ]
}

#[test]
fn a_report_has_all_nodes_and_no_secret_and_needs_no_master() {
    let cluster = formed_with_defaults();
    let secrets = plant_secrets(&cluster);
    let check = |wanted: &[(&str, &str)]| {
        for (file, text) in wanted {
            cluster.ok("node02", &format!("grep -q '{text}' /tmp/report/{file}"));
        }
        let all = cluster.ok("node02", "grep -r '' /tmp/report");
        let leaks: Vec<_> = all.lines().filter(|line| secrets.iter().any(|secret| line.contains(secret))).collect();
        assert!(leaks.is_empty(), "{leaks:#?}");
    };

    assert_eq!(report(&cluster, "node02"), [""; 0]);
    check(&[
        ("cluster/status.json", "verdict"),
        ("cluster/configuration.json", "db_password"),
        ("cluster/history.json", "master"),
        ("cluster/events.json", "alice"),
        ("cluster/events.json", "vm1"),
        ("cluster/jobs.json", "OP_IMAGE_ADD"),
        ("cluster/drills.json", r"^\[\]$"),
        ("cluster/benchmarks.json", "two cores"),
        ("nodes/node01/doctor.json", "bridge"),
        ("nodes/witness/doctor.json", "fsync"),
        ("nodes/node01/hardware.json", " kB"),
        ("nodes/node01/daemon.log", "careless"),
        ("nodes/node02/daemon.log", " guard::"),
        ("nodes/witness/versions.json", protocol::VERSION),
    ]);
    cluster.refused("node02", "cardume report -o /tmp/report.tar.gz", 1, &["File exists", "--output"]);
    let key = "cardume report --bench /var/lib/cardume/identity/node.key";
    cluster.refused("node02", key, 1, &["results of a benchmark", "No report was made"]);
    assert_eq!(report(&cluster, "witness"), ["nodes/node01", "nodes/node02"]);

    cluster.kill("witness").unwrap();
    cluster.kill("node01").unwrap();
    crate::status::wait_for_problem(&cluster, "node02", "no_quorum");
    let missing = ["cluster/ha-plan.json", "cluster/ha-status.json", "nodes/node01", "nodes/witness"];
    assert_eq!(report(&cluster, "node02"), missing);
    check(&[
        ("cluster/status.json", "no_quorum"),
        ("cluster/configuration.json", "vm1"),
        ("nodes/node02/daemon.log", "ready"),
    ]);
}
