//! Snapshots, clones and exports without a shutdown, compared byte for byte with what was written.

use std::fs;

use seeded::Rng;
use serde_json::Value;

use crate::support::*;

const SOCKET: &str = "/run/cardume/mirror/disks.nbd";
const SERVERS: [&str; 2] = ["node01", "node02"];
const DISK_SIZE: usize = 8 << 20;
const TWO_DISKS: &str = "--disk 0:size=8m --disk 1:size=8m";

/// The content of an instance's disks.
pub type Content = Vec<Vec<u8>>;

/// vm1, and what its two disks must hold.
pub struct Model<'a> {
    cluster: &'a Cluster,
    rng: Rng,
    pub now: Content,
}

impl<'a> Model<'a> {
    pub fn create(cluster: &'a Cluster, nodes: &str) -> Self {
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd {TWO_DISKS} -n {nodes} vm1"));
        Self { cluster, rng: Rng::scrambled(seed()), now: vec![vec![0; DISK_SIZE]; 2] }
    }

    /// Returns random `qemu-io` commands for a disk, and applies them to the model.
    fn changes(&mut self, disk: usize) -> Vec<String> {
        let mut change = |_| {
            let (len, pattern) = (512 * (1 + self.rng.below(300)), self.rng.below(4) as u8 * 85);
            let at = 512 * self.rng.below((DISK_SIZE - len) / 512);
            self.now[disk][at..at + len].fill(pattern);
            if pattern == 0 { format!("write -z -u {at} {len}") } else { format!("write -P {pattern} {at} {len}") }
        };
        (0..12).map(&mut change).collect()
    }

    /// Writes to the mirrored disks as their guest on `node` would.
    pub fn write(&mut self, node: &str) {
        for (disk, uri) in served(self.cluster, node, "vm1").iter().enumerate() {
            let commands = self.changes(disk).join("' -c '");
            self.cluster.ok(node, &format!("qemu-io -f raw -c '{commands}' -c flush '{uri}'"));
        }
    }

    /// Takes a snapshot between two rounds of writes, and returns what it must hold.
    pub fn snapshot(&mut self, node: &str, name: &str) -> Content {
        self.write(node);
        self.cluster.ok(node, &format!("cardume snapshot create vm1 {name}"));
        let content = self.now.clone();
        self.write(node);
        content
    }

    /// Rolls back, and checks the disks after the next start.
    fn roll_back(&mut self, node: &str, name: &str, content: &Content) {
        let steps =
            format!("gnt-instance stop vm1 && cardume snapshot rollback -f vm1 {name} && gnt-instance start vm1");
        self.cluster.ok(node, &steps);
        self.now.clone_from(content);
        assert_holds(self.cluster, node, &served(self.cluster, node, "vm1"), content);
    }
}

fn json(cluster: &Cluster, node: &str, line: &str) -> Value {
    serde_json::from_str(&cluster.ok(node, line)).unwrap()
}

fn texts(list: &Value, key: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|it| it.get(key).unwrap_or(it).as_str().unwrap().to_owned()).collect()
}

/// Returns the URIs of the mirrored disks that `node` serves to an instance.
pub fn served(cluster: &Cluster, node: &str, instance: &str) -> Vec<String> {
    let ids = json(cluster, node, &format!("cardume instance list --json -o disk.uuids {instance}"));
    let listed = cluster.ok(node, &format!("qemu-nbd -L -k {SOCKET}"));
    let export = |id: &String| listed.lines().filter_map(|it| it.split('\'').nth(1)).find(|it| it.starts_with(id));
    texts(&ids[0]["disk.uuids"], "")
        .iter()
        .map(|id| format!("nbd+unix:///{}?socket={SOCKET}", export(id).unwrap()))
        .collect()
}

#[track_caller]
pub fn assert_holds(cluster: &Cluster, node: &str, sources: &[String], content: &Content) {
    assert_eq!(sources.len(), content.len());
    for (source, expected) in sources.iter().zip(content) {
        cluster.ok(node, &format!("qemu-img convert -f raw -O raw '{source}' /var/lib/cardume/copy.raw"));
        let found = fs::read(cluster.at(node).state_dir().join("copy.raw")).unwrap();
        assert_eq!(found.len(), expected.len(), "{source} on {node}");
        assert!(
            found == *expected,
            "{source} on {node} differs at {:?}",
            found.iter().zip(expected).position(|(a, b)| a != b)
        );
    }
}

/// Returns the URIs of the disks in a snapshot of vm1.
pub fn snapshot_uris(cluster: &Cluster, node: &str, name: &str) -> Vec<String> {
    texts(&json(cluster, node, &format!("cardume snapshot nbd --json --node {node} vm1 {name}")), "uri")
}

#[track_caller]
pub fn assert_snapshot(cluster: &Cluster, node: &str, name: &str, content: &Content) {
    assert_holds(cluster, node, &snapshot_uris(cluster, node, name), content);
}

/// Compares the disks of a stopped instance, and removes it.
#[track_caller]
pub fn assert_copy(cluster: &Cluster, node: &str, instance: &str, content: &Content) {
    let activated = cluster.ok(node, &format!("gnt-instance activate-disks {instance}"));
    let paths: Vec<String> = activated.lines().map(|line| line.rsplit(':').next().unwrap().to_owned()).collect();
    assert_holds(cluster, node, &paths, content);
    cluster.ok(node, &format!("gnt-instance remove -f {instance}"));
}

/// Checks that the ranges that are reported as changed turn `old` into `new`, and are not the whole disk.
#[track_caller]
fn assert_changes(cluster: &Cluster, node: &str, since: &str, name: &str, (old, new): (&Content, &Content)) {
    let exports = json(cluster, node, &format!("cardume snapshot nbd --json --node {node} --since {since} vm1 {name}"));
    for (disk, (uri, context)) in texts(&exports, "uri").iter().zip(texts(&exports, "context")).enumerate() {
        let map = json(cluster, node, &format!("nbdinfo --json --map={context} '{uri}'"));
        let (mut patched, mut changed) = (old[disk].clone(), 0);
        for extent in map.as_array().unwrap().iter().filter(|extent| extent["type"] == 1) {
            let [at, len] = ["offset", "length"].map(|key| extent[key].as_u64().unwrap() as usize);
            patched[at..at + len].copy_from_slice(&new[disk][at..at + len]);
            changed += len;
        }
        assert!(patched == new[disk] && changed < DISK_SIZE, "disk {disk} on {node}: {map}");
    }
}

/// Returns the snapshots as `name|status|nodes`.
fn listed(cluster: &Cluster, node: &str) -> Vec<String> {
    let output = cluster.run(node, "cardume snapshot list --no-headers --separator='|' -o name,status,nodes vm1");
    output.stdout.lines().map(str::to_owned).collect()
}

#[test]
fn a_snapshot_is_read_cloned_and_rolled_back_to() {
    let cluster = &formed(2, false);
    let mut vm = Model::create(cluster, "node01:node02");
    let one = vm.snapshot("node01", "one");
    let two = vm.snapshot("node01", "two");
    assert_eq!(listed(cluster, "node01"), ["one|ok|node01,node02", "two|ok|node01,node02"]);
    let used = json(cluster, "node01", "cardume snapshot list --json -o used");
    assert!((1..16).contains(&used[0]["used"].as_u64().unwrap()), "{used}");
    assert_snapshot(cluster, "node01", "one", &one);
    assert_snapshot(cluster, "node02", "two", &two);
    assert_changes(cluster, "node02", "one", "two", (&one, &two));

    cluster.ok("node01", "cardume instance clone --snapshot one -t file -n node02 vm1 vm2");
    assert_copy(cluster, "node02", "vm2", &one);
    cluster.ok("node01", "cardume instance clone vm1 vm2");
    assert_copy(cluster, "node01", "vm2", &vm.now);

    cluster.fails("cardume snapshot rollback -f vm1 one", &["is running"]);
    vm.roll_back("node01", "one", &one);
    assert_snapshot(cluster, "node02", "two", &two);
    cluster.ok("node01", "cardume snapshot remove -f vm1 one && cardume snapshot remove -f --baseline last vm1 two");
    assert_eq!(listed(cluster, "node01"), [""; 0]);
    let three = vm.snapshot("node01", "three");
    assert_changes(cluster, "node01", "last", "three", (&two, &three));
    cluster.stop_and_compare("node01", "vm1");
}

mod long {
    use super::*;

    fn wait_for_holders(cluster: &Cluster, node: &str, nodes: &str) {
        eventually(&format!("{nodes} hold all snapshots"), || {
            let rows = listed(cluster, node);
            !rows.is_empty() && rows.iter().all(|row| row.ends_with(&format!("|ok|{nodes}")))
        });
    }

    #[test]
    fn bad_sectors_on_both_nodes_are_rewritten_and_the_snapshot_that_shares_them_is_kept() {
        let cluster = formed_with_faulty_disks(2, true);
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 8m -n node01:node02 vm1"));
        let disks = served(&cluster, "node01", "vm1");
        cluster.ok("node01", &format!("qemu-io -f raw -c 'write -P 7 0 8m' -c flush '{}'", disks[0]));
        cluster.ok("node01", "cardume snapshot create vm1 old");
        for (node, offset) in [("node01", 4096), ("node02", 8192)] {
            cluster.set_disk(node, lab::DiskFaults { bad_sector: Some(offset), ..Default::default() }).unwrap();
        }

        let rewritten = || json(&cluster, "node01", "cardume disk verify --json vm1")["disks"][0]["rewritten"].take();
        assert_eq!(rewritten(), serde_json::json!({"node01": 4096, "node02": 4096}));
        assert_eq!(rewritten(), Value::Null);
        assert_eq!(cluster.ok("node01", "cardume events --json").matches("disk_repaired").count(), 2);
        let content = vec![vec![7; DISK_SIZE]];
        assert_holds(&cluster, "node01", &disks, &content);
        SERVERS.iter().for_each(|node| assert_snapshot(&cluster, node, "old", &content));
    }

    fn wait_until_running(cluster: &Cluster, node: &str) {
        let line = "gnt-instance list --no-headers --separator=: -o pnode,status vm1";
        eventually("vm1 runs there", || cluster.run(node, line).stdout.trim() == format!("{node}:running"));
    }

    /// Submits a clone of vm1, and returns its job once the copy is about to begin on `node`.
    fn held_clone(cluster: &Cluster, node: &str, options: &str) -> (String, lab::Hold) {
        let hold = cluster.hold_at(node, "node.run_copy_task.before").unwrap();
        let job = cluster.submit(&format!("cardume instance clone --submit {options} vm1 vm2"));
        assert!(hold.reached(WAIT_TIMEOUT, None));
        (job, hold)
    }

    #[test]
    fn snapshots_outlive_a_migration_a_takeover_a_resync_and_a_rollback_without_a_replica() {
        let cluster = &formed(2, true);
        let mut vm = Model::create(cluster, "node01:node02");
        let mut taken = vec![("first", vm.snapshot("node01", "first"))];
        let assert_all = |taken: &[(&str, Content)], nodes: &[&str]| {
            for node in nodes {
                taken.iter().for_each(|(name, content)| assert_snapshot(cluster, node, name, content));
            }
        };
        cluster.ok("node01", "gnt-instance migrate -f vm1");
        taken.push(("migrated", vm.snapshot("node02", "migrated")));
        assert_all(&taken, &SERVERS);

        cluster.kill("node02").unwrap();
        wait_until_running(cluster, "node01");
        taken.push(("alone", vm.snapshot("node01", "alone")));
        assert_eq!(listed(cluster, "node01")[2], "alone|ok|node01");
        assert_all(&taken, &["node01"]);
        cluster.start("node02").unwrap();
        cluster.wait_for_sync("node01");
        wait_for_holders(cluster, "node01", "node01,node02");
        assert_all(&taken, &SERVERS);
        assert_changes(cluster, "node02", "first", "alone", (&taken[0].1, &taken[2].1));

        cluster.kill("node02").unwrap();
        vm.write("node01");
        vm.roll_back("node01", "first", &taken[0].1);
        cluster.start("node02").unwrap();
        cluster.wait_for_sync("node01");
        wait_for_holders(cluster, "node01", "node01,node02");
        cluster.kill("node01").unwrap();
        wait_until_running(cluster, "node02");
        assert_holds(cluster, "node02", &served(cluster, "node02", "vm1"), &taken[0].1);
        vm.roll_back("node02", "alone", &taken[2].1);
        cluster.start("node01").unwrap();
        cluster.wait_for_sync("node02");
        wait_for_holders(cluster, "node02", "node01,node02");
        assert_all(&taken, &SERVERS);
        cluster.stop_and_compare("node02", "vm1");
    }

    #[test]
    fn snapshots_follow_a_new_replica_and_a_grown_disk() {
        let cluster = &formed(3, false);
        let mut vm = Model::create(cluster, "node01:node02");
        let mut old = vm.snapshot("node01", "old");
        cluster.ok("node01", "gnt-instance grow-disk vm1 1 4m && gnt-instance replace-disks -n node03 vm1");
        wait_for_holders(cluster, "node01", "node01,node03");
        assert_snapshot(cluster, "node03", "old", &old);
        cluster.ok("node01", "gnt-instance migrate -f vm1");
        cluster.ok("node03", &format!("qemu-io -f raw -c 'write 7m 2m' '{}'", served(cluster, "node03", "vm1")[1]));
        old[1].resize(12 << 20, 0);
        vm.roll_back("node03", "old", &old);
        cluster.stop_and_compare("node01", "vm1");
    }

    #[test]
    fn a_clone_and_an_export_of_a_guest_survive_the_death_of_the_master() {
        let cluster = &formed(3, false);
        let mut vm = Model::create(cluster, "node02:node03");
        vm.write("node02");
        cluster.ok("node01", "gnt-backup export --noshutdown -n node01 vm1");
        cluster.ok("node01", "gnt-backup import --src-dir=vm1 -t file -n node01 --no-name-check --no-start vm3");
        assert_copy(cluster, "node01", "vm3", &vm.now);

        let (then, (job, hold)) = (vm.now.clone(), held_clone(cluster, "node03", "-n node03:node02"));
        vm.write("node02");
        cluster.kill("node01").unwrap();
        eventually("there is another master", || cluster.master("node02") != "node01");
        cluster.ok("node02", "gnt-instance reboot vm1");
        vm.write("node02");
        drop(hold);
        cluster.ok("node02", &format!("gnt-job wait {job}"));
        assert_copy(cluster, "node03", "vm2", &then);
    }

    #[test]
    fn a_full_file_system_costs_the_snapshot_and_not_the_guest() {
        let cluster = &formed(2, false);
        for node in SERVERS {
            cluster
                .ok(node, "mkdir -p /var/lib/cardume/disks && mount -t tmpfs -o size=40m small /var/lib/cardume/disks");
        }
        let mut vm = Model::create(cluster, "node01:node02");
        for round in 1..=3 {
            for (uri, content) in served(cluster, "node01", "vm1").iter().zip(&mut vm.now) {
                cluster.ok("node01", &format!("qemu-io -f raw -c 'write -P {round} 0 8m' -c flush '{uri}'"));
                content.fill(round);
            }
            if round < 3 {
                cluster.ok("node01", &format!("cardume snapshot create vm1 s{round}"));
            }
        }
        assert_holds(cluster, "node01", &served(cluster, "node01", "vm1"), &vm.now);
        let has_problem = || cluster.run("node01", "cardume status --json").stdout.contains("snapshot_given_up");
        eventually("it is a problem", has_problem);
        eventually("it is an event, and so an alert", || {
            cluster.ok("node01", "cardume events").contains("has lost its")
        });
        cluster.fails("cardume instance clone --snapshot s2 vm1 vm2", &["was given up"]);
        cluster.ok("node01", "cardume snapshot remove -f vm1 s1 && cardume snapshot remove -f vm1 s2");
        eventually("the problem has ended", || !has_problem());
    }

    #[test]
    fn a_migration_goes_ahead_and_fails_the_copy_of_a_shared_file() {
        let cluster =
            &form(up(2, false), &["--lease=10000", "--shared-file-storage-dir=/srv/ganeti/shared-file-storage"]);
        let add = "gnt-instance add -t sharedfile -o none --no-install --no-name-check --no-nics -B memory=128";
        cluster.ok("node01", &format!("{add} -s 8m -n node01 vm1 && gnt-instance start --paused vm1"));
        let (job, hold) = held_clone(cluster, "node01", "");
        cluster.ok("node01", "gnt-instance migrate -f -n node02 vm1");
        drop(hold);
        cluster.fails(&format!("gnt-job wait {job}"), &["can no longer be read as they were"]);
        assert_eq!(cluster.table("node01", "instance", "name,pnode"), [["vm1", "node02"]]);
        cluster.fails("cardume instance clone vm1 vm2", &["has been paused since its migration"]);
        cluster.ok("node01", "gnt-instance stop --timeout=0 vm1 && cardume instance clone vm1 vm2");
    }

    /// Sends QMP commands to the only QEMU on node01.
    fn monitor(cluster: &Cluster, commands: &[Value]) -> String {
        let lines: Vec<String> = commands.iter().map(|it| format!("'{it}'")).collect();
        let (first, last) = (r#"'{"execute":"qmp_capabilities"}'"#, r#"'{"execute":"query-name","id":"last"}'"#);
        let socket = "UNIX:$(echo /run/cardume/kvm/*/qmp2.sock),ignoreeof";
        let talk =
            format!("printf %s {first} {} {last} | socat -t 600 -,ignoreeof {socket} >/run/qmp &", lines.join(" "));
        cluster.ok(
            "node01",
            &format!(": >/run/qmp; {talk} until grep -q last /run/qmp; do sleep 0.02; done; kill $!; cat /run/qmp"),
        )
    }

    #[test]
    fn qemu_keeps_the_old_data_of_a_guest_on_files_and_nothing_is_left() {
        let cluster = &formed(2, false);
        let add = "gnt-instance add -t file -o none --no-install --no-name-check --no-nics -B memory=128 -n node01";
        cluster.ok("node01", &format!("{add} {TWO_DISKS} -H kvm:firmware=uefi,tpm=true,kernel_path= vm1"));
        let paths = cluster.ok("node01", "gnt-instance activate-disks vm1");
        cluster.ok("node01", "gnt-instance start --paused vm1");
        let mut vm = Model { cluster, rng: Rng::scrambled(seed()), now: vec![vec![0; DISK_SIZE]; 2] };
        let write = |vm: &mut Model<'_>| {
            for disk in 0..2 {
                let device = format!("/machine/peripheral/disk{disk}-dev/virtio-backend");
                let line = |change| serde_json::json!({"command-line": format!("qemu-io -d {device} \"{change}\"")});
                let command =
                    |change| serde_json::json!({"execute": "human-monitor-command", "arguments": line(change)});
                monitor(cluster, &vm.changes(disk).into_iter().map(command).collect::<Vec<_>>());
            }
        };
        let is_clean = || {
            let nodes = monitor(cluster, &[serde_json::json!({"execute": "query-named-block-nodes"})]);
            !nodes.contains("capture-") && cluster.ok("node01", "ls /run/cardume/captures").is_empty()
        };
        write(&mut vm);
        let mut then = vm.now.clone();
        for line in paths.lines().skip(2) {
            cluster.ok("node01", &format!("cp {} /var/lib/cardume/state.raw", line.rsplit(':').next().unwrap()));
            then.push(fs::read(cluster.at("node01").state_dir().join("state.raw")).unwrap());
        }
        assert_eq!(then.len(), 4);
        let (job, hold) = held_clone(cluster, "node01", "");
        write(&mut vm);
        assert!(!is_clean());
        cluster.at("node01").kill_daemon().unwrap();
        drop(hold);
        cluster.wait_for_master("node01");
        cluster.ok("node01", &format!("gnt-job wait {job}"));
        assert!(is_clean());
        assert_copy(cluster, "node01", "vm2", &then);

        // An export that is killed leaves its capture to the node.
        let hold = cluster.hold_at("node01", "node.run_copy_task.before").unwrap();
        let job = cluster.submit("gnt-backup export --submit --noshutdown -n node01 vm1");
        assert!(hold.reached(WAIT_TIMEOUT, None));
        cluster.ok("node01", &format!("gnt-job cancel --kill {job}"));
        drop(hold);
        cluster.fails(&format!("gnt-job wait {job}"), &["was ended by request"]);
        eventually("the node has ended the capture", is_clean);

        // A stopped instance may be started while it is read, even briefly.
        cluster.ok("node01", "gnt-instance stop --timeout=0 vm1");
        let (job, hold) = held_clone(cluster, "node01", "");
        cluster.ok("node01", "gnt-instance start --paused vm1 && gnt-instance stop --timeout=0 vm1");
        drop(hold);
        cluster.fails(&format!("gnt-job wait {job}"), &["the instance was started"]);
        assert_eq!(cluster.status_of("node01", "vm2"), None);
        let paths: Vec<String> =
            paths.lines().take(2).map(|line| line.rsplit(':').next().unwrap().to_owned()).collect();
        assert_holds(cluster, "node01", &paths, &vm.now);
    }
}

#[test]
fn a_capture_freezes_the_guest_and_leaves_an_earlier_freeze_in_effect() {
    let cluster = formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    let agent = || ok("cardume instance list --no-headers -o guest_agent vm1").trim().to_owned();
    ok(&format!("{ADD_FAKE} -t file --disk 0:size=8m -n node01 --no-start vm1"));
    let activated = ok("cardume instance activate-disks vm1");
    let path = activated.trim().rsplit(':').next().unwrap();
    ok(&format!("qemu-io -f raw -c 'write -P 85 0 {DISK_SIZE}' {path}"));
    ok("cardume instance deactivate-disks vm1 && cardume instance start vm1");
    let clone = || {
        let log = ok("cardume instance clone vm1 copy 2>&1");
        assert!(log.contains("file systems were frozen"), "{log}");
        assert_copy(&cluster, "node01", "copy", &vec![vec![85; DISK_SIZE]]);
    };
    clone();
    assert_eq!(agent(), "running");

    ok("cardume instance freeze --duration=600 vm1");
    clone();
    assert_eq!(agent(), "frozen");
    ok("cardume instance thaw vm1");

    ok("cardume instance freeze --duration=1 vm1");
    eventually("the freeze ends at its deadline", || agent() == "running");
    cluster.fails("cardume instance thaw vm1", &["ended early"]);
}
