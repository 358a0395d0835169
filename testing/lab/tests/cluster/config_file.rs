//! `cardume config`, and the recipes of its page in the manual.

use serde_json::{Value, json};

use crate::support::*;

const MANUAL: &str = include_str!("../../../../docs/operating/config-file.md");

/// Something of each section that needs no other machine, in the spellings that people use.
const SITE: &str = r#"
[cluster]
beparams.memory = "64m"
hvparams.kvm.acpi = "no"
enabled_user_shutdown = true
audit_days = 400
ipolicy.vcpu-ratio = 8
hidden_os = ["noop"]
allowed_paths = ["/srv/iso"]
tags = ["site"]

[ha]
grace_s = 300
exempt_after_s = "none"
balance_interval_s = 3600

[groups.spare]
alloc_policy = "last_resort"
tags = ["cold"]

[nodes.node01]
tags = ["rack1"]

[pools.hdd]
directory = "/var/lib/cardume/hdd/"
mount_point = false

[networks.lan]
network = "192.0.2.0/24"
gateway = "192.0.2.1"
network6 = "2001:db8::/64"
reserved_ips = ["192.0.2.2"]
connections = [{ group = "default", mode = "bridged", link = "br0" }]

[rules.web]
affinity = "apart"
after = ["db"]
delay = 5

[instances.web]
state = "up"
hypervisor = "fake"
disk_template = "file"
os_type = "noop"
disks = [{ size = "16m" }, { size = 8, name = "logs", pool = "hdd" }]
nics = [{ network = "lan", ip = "pool" }]
tags = ["web"]
notes = "Two\nlines\n"

[instances.db]
hypervisor = "fake"
disk_template = "diskless"
cloud_init = { users = ["ana"], user_data = "file:user-data" }

[firewall.closed]
tags = ["dmz"]
rules = ["in allow tcp 443"]

[services.www]
address = "10.0.0.80:80"
backends = "web"
weights.web = 2

[backup_targets.nas]
location.directory = "/srv/ganeti/shared-file-storage/nas"
key = "env:KEY"
min_age_s = 60

[backup_schedules.weekly]
target = "nas"
instances = ["web"]
interval_s = 604800
at = "Sun 02:00"
time_zone = "Europe/Lisbon"
keep.weekly = 4
boot_test_interval_s = 2592000

[alerts.chat]
channel.webhook.url = "env:URL"

[users.ana]
role = "none"
password = "env:PASSWORD"
grants = [{ instance = "web", role = "admin" }, { tag = "db", role = "read" }]
"#;

const SECRETS: &str = "export KEY=hush7c1e5a90d3b2486f9e04c7a1b5d8f263 URL=http://127.0.0.1:1/hush PASSWORD=hush-horse; \
                       export CARDUME_BACKUP_TARGETS_NAS_KEY=$KEY CARDUME_ALERTS_CHAT_CHANNEL_WEBHOOK_URL=$URL \
                       CARDUME_USERS_ANA_PASSWORD=$PASSWORD CARDUME_INSTANCES_DB_CLOUD_INIT_USER_DATA='#cloud-config'";

fn write(cluster: &Cluster, path: &str, text: &str) {
    assert!(cluster.at("node01").command(["tee", path]).input(text).output().unwrap().status.success());
}

fn empty() -> Cluster {
    let cluster = formed(1, false);
    cluster.ok("node01", "mkdir /var/lib/cardume/hdd && printf '#cloud-config\\nhostname: hush\\n' >/run/user-data");
    cluster
}

fn export(cluster: &Cluster) -> Vec<String> {
    let text = cluster.ok("node01", "cardume config export");
    text.lines().filter(|line| !line.starts_with("uuid = ")).map(str::to_owned).collect()
}

#[test]
fn a_file_makes_a_cluster_whose_export_makes_an_equal_one() {
    let first = empty();
    write(&first, "/run/site.toml", &format!("\u{feff}{}", SITE.replace('\n', "\r\n")));
    let before = export(&first);
    assert_eq!(first.run("node01", "cardume config diff /run/site.toml").code(), 4);
    first.fails("cardume config apply -f /run/site.toml", &["env:PASSWORD", "Nothing was changed"]);
    for (good, bad, key) in [("10.0.0.80:80", "10.0.0.80:0", "services.www"), ("[users.ana]", "[users.\"a b\"]", "a b")]
    {
        write(&first, "/run/bad.toml", &SITE.replace(good, bad));
        first.fails("cardume config diff /run/bad.toml", &[key]);
    }
    assert_eq!(export(&first), before);
    first.ok("node01", &format!("{SECRETS}; cardume config apply -f /run/site.toml"));
    assert_eq!(first.ok("node01", "cardume config apply /run/site.toml"), "No differences.\n");
    let text = first.ok("node01", "cardume config export");
    assert!(!text.contains("hush") && !text.contains("argon2") && !text.contains("$encrypted$"), "{text}");
    assert_eq!(first.run("node01", "grep -rl hush /var/lib/cardume /var/log/cardume").stdout, "");
    let expected = export(&first);
    drop(first);

    let second = empty();
    write(&second, "/run/export.toml", &text);
    second.ok("node01", &format!("{SECRETS}; cardume config apply -f /run/export.toml"));
    assert_eq!(export(&second), expected);
    assert_eq!(second.status_of("node01", "web").as_deref(), Some("running"));
    second.ok("node01", "curl -fsSk --noproxy '*' -u ana:hush-horse https://node01:5080/2/instances/web");

    let edited = second.ok("node01", "cardume config export").replace("# complete", "complete");
    let edited = edited.replace("[instances.db]", "[instances.sql]").replace("size = 16", "size = 32");
    let edited = edited.replace("[networks.lan]", "[networks.inside]").replace("\"lan\"", "\"inside\"");
    write(&second, "/run/edited.toml", &edited);
    second.ok("node01", &format!("{ADD_FAKE} -t file -s 16m extra && cardume config apply -f /run/edited.toml"));
    assert_eq!(
        second.table("node01", "instance", "name,disk.size/0").concat(),
        ["extra", "16", "sql", "-", "web", "32"]
    );
    let prune = "cardume config apply -f --prune /run/edited.toml";
    second.fails(prune, &["--allow destroy-disks,stop-guests"]);
    second.ok("node01", &format!("{prune} --allow destroy-disks,stop-guests && cardume config diff /run/edited.toml"));
    assert_eq!(second.table("node01", "instance", "name").concat(), ["sql", "web"]);
    second.ok("node01", "echo 'instances.www.renamed_from = \"web\"' | cardume config apply -f --allow stop-guests -");
    assert_eq!(second.status_of("node01", "www").as_deref(), Some("running"));
}

#[test]
fn restore_config_names_what_it_leaves_different_with_commands_that_work() {
    let cluster = empty();
    let sh = |line: &str| cluster.ok("node01", line);
    write(&cluster, "/run/site.toml", SITE);
    sh(&format!("{SECRETS}; cardume config apply -f /run/site.toml && cardume backup run web"));
    sh("cardume instance remove -f web && cardume backup schedule remove weekly && cardume pool remove hdd");
    sh("cardume ha set --grace 120 && cardume cluster modify -B memory=128 --user-shutdown=no -H kvm:acpi=default");
    let before = export(&cluster);
    let dry = sh("cardume backup restore-config --dry-run");
    for words in ["Would restore: backup schedule \"weekly\"", "ha.grace_s is 120, and was 300", "pools.hdd is not set"]
    {
        assert!(dry.contains(words), "{dry}");
    }
    assert_eq!(export(&cluster), before);

    let restore = || serde_json::from_str::<Value>(&sh("cardume backup restore-config -f --json")).unwrap();
    let result = restore();
    assert_eq!(result["restored"], json!(["the cluster's default parameters and tags", "backup schedule \"weekly\""]));
    let different = result["different"].as_array().unwrap();
    let keys = ["cluster.beparams", "cluster.enabled_user_shutdown", "pools.hdd", "ha.grace_s"];
    assert_eq!(Vec::from_iter(different.iter().map(|setting| setting["key"].as_str().unwrap())), keys);
    for setting in different {
        sh(&format!("{} -f", setting["command"].as_str().unwrap()));
    }
    assert_eq!(restore(), json!({"restored": [], "skipped": []}));

    // Another target's location is for root alone, whoever runs the job and whoever looks at it.
    sh("cardume backup restore -f web");
    let other =
        "backup_targets.usb = {location.directory = \"/srv/ganeti/shared-file-storage/hush\", key = \"env:KEY\"}";
    sh(&format!("{SECRETS}; echo '{other}' | cardume config apply -f - && cardume backup run --target nas web"));
    sh("cardume backup target remove -f usb && cardume firewall remove closed");
    sh("echo secret | cardume user add rita --role read && echo secret | cardume user add adam --role admin");
    let curl = |user: &str, options: &str, path: &str| {
        let json = "-H 'Content-Type: application/json'";
        sh(&format!("curl -fsSk --noproxy '*' -u {user}:secret {json} {options} 'https://node01:5080/2/{path}'"))
    };
    let log = sh("cardume backup restore-config --target nas -f");
    assert!(log.contains("Restored: rule set \"closed\"") && log.contains("storage/hush"), "{log}");
    // A dry run ends at its first addition, and has named by then what this caller would not get.
    sh("cardume firewall remove closed");
    let job = curl("adam", "-X POST -d '{}'", "backups/targets/nas/restore-config?dry-run=1");
    sh(&format!("cardume job wait {}", job.trim()));
    let dry = curl("adam", "", &format!("jobs/{}", job.trim()));
    assert!(dry.contains("Would restore: rule set") && dry.contains("Not restored: users, alert targets"), "{dry}");
    let job = curl("adam", "-X POST -d '{}'", "backups/targets/nas/restore-config");
    sh(&format!("cardume job wait {}", job.trim()));
    let own = curl("adam", "", &format!("jobs/{}", job.trim()));
    assert!(own.contains("backup_targets.usb.location: it differs"), "{own}");
    for user in ["rita", "adam"] {
        let jobs = curl(user, "", "query/job?fields=oplog,opresult");
        assert!(jobs.contains("skipped") && !jobs.contains("storage/hush"), "{jobs}");
        assert_eq!(jobs.contains("Left different"), user == "adam", "{jobs}");
    }
}

mod long {
    use super::*;

    /// Returns the manual's block of code that begins with `start`.
    fn block(start: &str) -> String {
        let mut blocks = MANUAL.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
        blocks.find(|block| block.starts_with(start)).unwrap().to_owned()
    }

    #[test]
    fn a_project_gets_more_instances_than_a_job_has_opcodes() {
        let cluster = formed(1, false);
        let names = Vec::from_iter((0..=model::limits::JOB_OPCODES.value).map(|number| format!("vm{number}")));
        let instance = |name: &String| {
            format!("instances.{name} = {{hypervisor = 'fake', disk_template = 'diskless', pnode = 'node01'}}\n")
        };
        for part in names.chunks(25) {
            write(&cluster, "/run/part.toml", &String::from_iter(part.iter().map(instance)));
            cluster.ok("node01", "cardume config apply -f /run/part.toml");
        }
        let members = Vec::from_iter(names.iter().map(|name| format!("{{name = '{name}'}}"))).join(", ");
        write(&cluster, "/run/class.toml", &format!("[projects.class]\nnetworks = []\ninstances = [{members}]\n"));
        cluster.ok("node01", "cardume config apply -f /run/class.toml");
        let export: Value = serde_json::from_str(&cluster.ok("node01", "cardume config export --json")).unwrap();
        assert_eq!(export["projects"]["class"]["instances"].as_array().unwrap().len(), names.len());
    }

    #[test]
    fn the_manuals_file_is_applied_by_its_git_hook_and_its_play() {
        let cluster = formed(1, false);
        let sh =
            |line: &str| cluster.ok("node01", &format!("export HOME=/run/home LC_ALL=C.UTF-8; cd /run/work; {line}"));
        cluster.ok("node01", "mkdir /run/home && git init -q --bare /run/bare && git init -q -b main /run/work");
        write(&cluster, "/run/bare/hooks/update", &block("#!/bin/sh"));
        write(&cluster, "/run/work/cluster.toml", &block("[cluster]").replace("\"512m\"", "\"128m\""));
        let push =
            "git add . && git -c user.name=a -c user.email=a@example.org commit -qm change && git push /run/bare main";
        sh(&format!("chmod +x /run/bare/hooks/update && export ANA_PASSWORD=correct-horse && {push}"));
        sh("cardume config diff cluster.toml");
        let refusal = sh(&format!("echo 'rol = 1' >>cluster.toml; ! ({push}) 2>&1"));
        assert!(refusal.contains("users.ana.rol: There is no such key"), "{refusal}");

        write(&cluster, "/run/work/play.yml", &block("- hosts"));
        write(
            &cluster,
            "/run/work/hosts",
            "[cardume]\nlocalhost ansible_connection=local ansible_remote_tmp=/run/home\n",
        );
        write(&cluster, "/run/work/cluster.toml", "[ha]\ngrace_s = 200\n");
        for expected in ["changed=1", "changed=0"] {
            let recap = sh("ansible-playbook -i hosts play.yml </dev/null 2>&1 | cat");
            assert!(recap.contains(expected) && recap.contains("failed=0"), "{recap}");
        }
        sh("cardume config diff cluster.toml");
    }
}
