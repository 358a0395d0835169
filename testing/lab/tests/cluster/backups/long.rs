//! Backups under faults, schedules, the remote API, and the restore on a new cluster.

use std::fs;

use protocol::backups::BackupReport;
use seeded::Rng;
use serde_json::json;

use super::*;
use crate::http::{Request, User};
use crate::status::{wait_for_end, wait_for_problem};

fn with_vm1(cluster: Cluster) -> Cluster {
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    cluster
}

fn write_randomly(cluster: &Cluster, rng: &mut Rng) {
    let command = |_| {
        let length = rng.range(1, 200) * 512;
        let offset = rng.range(0, (SIZE - length) / 512 - 1) * 512;
        let data = if rng.chance(20) { "-z".into() } else { format!("-P {}", rng.range(1, 255)) };
        format!("write {data} {offset} {length}")
    };
    write(cluster, &Vec::from_iter((0..6).map(command)));
}

fn assert_restores(cluster: &Cluster, on: &str, id: &str) {
    cluster.ok(on, &format!("cardume backup restore --id {id} --as copy -t file --start vm1"));
    assert_holds(cluster, "copy", id);
    cluster.ok(on, "gnt-instance remove -f copy");
}

fn wait_until_running_on(cluster: &Cluster, node: &str) {
    eventually(&format!("vm1 runs on {node}"), || {
        cluster.run("witness", "gnt-instance list --no-headers --separator=: -o pnode,status vm1").stdout.trim()
            == format!("{node}:running")
    });
}

fn rejoin(cluster: &Cluster, node: &str) {
    cluster.start(node).unwrap();
    cluster.wait_for_master(node);
    cluster.wait_for_sync("witness");
    cluster.wait_for_arming("witness").unwrap();
    cluster.wait_for_exempt("witness", &[]);
}

#[test]
fn every_backup_holds_its_instant_after_random_writes_snapshots_kills_and_takeovers() {
    let (cluster, mut rng) = (with_vm1(formed_for_failover(2, true)), Rng::scrambled(seed()));
    let mut events = vec!["snapshot", "takeover", "disk process", "migration", "rollback", "reboot", "secondary"];
    let mut ids = vec![back_up(&cluster, "witness").0];
    cluster.ok("witness", &format!("cardume snapshot create vm1 early && cp {SHARED}/now {SHARED}/early"));
    while !events.is_empty() {
        let event = events.swap_remove(rng.below(events.len()));
        let primary = disk_of(&cluster, "vm1").0;
        write_randomly(&cluster, &mut rng);
        match event {
            "snapshot" => drop(cluster.ok("witness", "cardume snapshot create vm1 later")),
            "migration" => drop(cluster.ok("witness", "gnt-instance migrate -f vm1")),
            "reboot" => drop(cluster.ok("witness", "gnt-instance reboot vm1")),
            "rollback" => {
                cluster.ok("witness", "gnt-instance shutdown vm1 && cardume snapshot rollback -f vm1 early");
                cluster.ok("witness", &format!("gnt-instance startup vm1 && cp {SHARED}/early {SHARED}/now"));
            }
            "disk process" => {
                cluster.wait_for_stable_daemons();
                cluster.at(&primary).kill_disks().unwrap();
            }
            _ => {
                let victim = if event == "takeover" { primary.as_str() } else { other_node(&primary) };
                cluster.kill(victim).unwrap();
                wait_until_running_on(&cluster, other_node(victim));
                write_randomly(&cluster, &mut rng);
                ids.push(back_up(&cluster, "witness").0);
                rejoin(&cluster, victim);
            }
        }
        write_randomly(&cluster, &mut rng);
        cluster.wait_for_sync("witness");
        let (id, read) = back_up(&cluster, "witness");
        println!("after the {event}: {read} bytes were read");
        ids.push(id);
    }
    cluster.ok("witness", "cardume backup verify");
    ids.iter().for_each(|id| assert_restores(&cluster, "witness", id));
}

/// Submits a backup, and holds it on a node between its capture and its first read. `vm1` is written meanwhile.
fn held_backup(cluster: &Cluster, node: &str) -> (String, lab::Hold) {
    let hold = cluster.hold_at(node, "node.run_backup_task.before").unwrap();
    let job = cluster.ok("witness", "cardume backup run --submit vm1").trim().replace("JobID: ", "");
    assert!(hold.reached(WAIT_TIMEOUT, None));
    cluster.ok("witness", &format!("cp {SHARED}/now {SHARED}/held"));
    write(cluster, &[format!("write -P {} 1M 2M", job.parse::<u8>().unwrap())]);
    (job, hold)
}

fn assert_held_backup_succeeds(cluster: &Cluster, job: &str) {
    cluster.wait_for_jobs("witness");
    cluster.ok("witness", &format!("gnt-job wait {job}"));
    let id = history(cluster, "witness").pop().unwrap().id;
    cluster.ok("witness", &format!("mv {SHARED}/held {SHARED}/{id}"));
    assert_restores(cluster, "witness", &id);
}

#[test]
fn a_backup_outlives_a_restart_the_master_and_either_node_and_delays_none() {
    let cluster = with_vm1(formed_for_failover(2, true));
    let first = back_up(&cluster, "witness").0;

    let (job, hold) = held_backup(&cluster, "node02");
    cluster.ok("witness", "gnt-instance reboot vm1 && gnt-cluster modify --file-storage-dir=/srv/ganeti/file-storage");
    drop(hold);
    assert_held_backup_succeeds(&cluster, &job);

    // node01 is the master too.
    let (job, hold) = held_backup(&cluster, "node02");
    cluster.kill("node01").unwrap();
    wait_until_running_on(&cluster, "node02");
    drop(hold);
    assert_held_backup_succeeds(&cluster, &job);
    rejoin(&cluster, "node01");

    // Without a baseline on either node, the secondary is read.
    cluster.ok("witness", "cardume backup target remove -f nas");
    add_target(&cluster, &format!("{SHARED}/repository"));
    let (job, hold) = held_backup(&cluster, "node01");
    cluster.kill("node01").unwrap();
    drop(hold);
    assert_held_backup_succeeds(&cluster, &job);
    assert_holds(&cluster, "vm1", "now");
    assert_restores(&cluster, "witness", &first);
}

#[test]
fn a_backup_begins_again_if_its_node_dies_and_released_data_was_overwritten() {
    let cluster = with_vm1(formed_for_failover(2, true));
    let hold = cluster.hold_at("node02", "node.run_backup_task.after").unwrap();
    let job = cluster.submit("cardume backup run --submit vm1");
    assert!(hold.reached(WAIT_TIMEOUT, None));
    write(&cluster, &["write -P 9 1M 2M".into()]);
    let socket = "/run/cardume/mirror/disks.nbd";
    let export = format!("$(qemu-nbd -L -k {socket} | grep -o 'snapshot-[0-9a-f-]*')");
    let read = format!(r#"qemu-io -r -f raw -c 'read 1M 4k' "nbd+unix:///{export}?socket={socket}""#);
    eventually("the primary has discarded old data", || {
        cluster.run("node01", &read).stdout.contains("Invalid argument")
    });
    cluster.kill("node02").unwrap();
    drop(hold);
    cluster.wait_for_jobs("witness");
    assert!(cluster.ok("witness", &format!("gnt-job wait {job} && gnt-job info {job}")).contains("begins again"));
    cluster.ok("witness", "cardume backup restore --as copy -t file --start vm1");
    assert_holds(&cluster, "copy", "now");
}

#[test]
fn writes_to_released_chunks_reach_the_next_backup_and_spare_a_snapshot() {
    let cluster = with_vm1(formed_for_failover(2, true));
    cluster.ok("witness", &format!("cardume snapshot create vm1 early && cp {SHARED}/now {SHARED}/early"));
    let hold = cluster.hold_at("node02", "node.run_backup_task.after").unwrap();
    let job = cluster.submit("cardume backup run --submit vm1");
    assert!(hold.reached(WAIT_TIMEOUT, None));
    eventually("the backup has read everything", || !history(&cluster, "witness").is_empty());
    write(&cluster, &["write -P 9 1M 2M".into(), "write -z 6M 1M".into(), "write -P 8 14M 512".into()]);
    drop(hold);
    cluster.ok("witness", &format!("gnt-job wait {job} && gnt-instance migrate -f vm1"));
    assert_restores(&cluster, "witness", &back_up(&cluster, "witness").0);
    cluster.ok("witness", "gnt-instance shutdown vm1 && cardume snapshot rollback -f vm1 early");
    cluster.ok("witness", "gnt-instance startup vm1");
    assert_holds(&cluster, "vm1", "early");
}

#[test]
fn an_instance_keeps_its_disks_if_its_restore_is_killed_or_its_node_dies() {
    let cluster = with_vm1(formed_for_failover(2, true));
    back_up(&cluster, "witness");
    write(&cluster, &["write -P 9 0 1M".into()]);
    for kills_node in [false, true] {
        let hold = cluster.hold_at("node01", "node.run_backup_task.after").unwrap();
        let point = cluster.hold_at("node01", "node.run_backup_task.before").unwrap();
        let job = cluster.submit("cardume backup restore --submit --force vm1");
        assert!(point.reached(WAIT_TIMEOUT, None));
        if kills_node {
            drop(point);
            assert!(hold.reached(WAIT_TIMEOUT, None));
            // Otherwise node02 would finish the restore.
            cluster.ok("node02", &format!("rm {SHARED}/repository/snapshots/*"));
            cluster.kill("node01").unwrap();
        } else {
            cluster.ok("node01", &format!("gnt-job cancel --kill {job}"));
            drop((point, hold));
        }
        cluster.wait_for_jobs("witness");
        cluster.refused("witness", &format!("gnt-job wait {job}"), 1, &["has its former disks"]);
        wait_until_running_on(&cluster, if kills_node { "node02" } else { "node01" });
        assert_holds(&cluster, "vm1", "now");
        assert_eq!(cluster.at("node02").replicas().unwrap().len(), 1);
    }
}

#[test]
fn a_full_hung_absent_or_damaged_target_is_a_problem_and_harms_nothing() {
    let cluster = formed(1, false);
    let sh = |line: &str| cluster.ok("node01", line);
    // A repository leaves 128 MiB free.
    sh("mkdir /run/nas && mount -t tmpfs -o size=146m none /run/nas");
    add_target(&cluster, "/run/nas/repository");
    add_vm1(&cluster, "-t file -n node01");
    let first = back_up(&cluster, "node01").0;
    let fails_and_recovers = |words: &str, repair: &str| {
        cluster.fails("cardume backup run vm1", &[words]);
        assert!(wait_for_problem(&cluster, "node01", "backup_failed").text.contains(words));
        assert_holds(&cluster, "vm1", "now");
        sh(repair);
        assert_restores(&cluster, "node01", &first);
        let id = back_up(&cluster, "node01").0;
        wait_for_end(&cluster, "node01", "backup_failed");
        id
    };

    sh(&format!("head -c 12M /dev/urandom >{SHARED}/more"));
    write(&cluster, &[format!("write -s {SHARED}/more 0 12M")]);
    fails_and_recovers("is full", "mount -o remount,size=300m /run/nas");
    sh("mount -t tmpfs none /run/nas");
    fails_and_recovers("no repository", "test -z \"$(ls /run/nas)\" && umount /run/nas");

    // Opening a FIFO blocks, as a file on a hung server does.
    sh("cd /run/nas/repository && mv config ../config && mkfifo config");
    let job = cluster.submit("cardume backup run --submit vm1");
    let has_worker = || cluster.run("node01", "grep -qa 'backup-[w]orker' /proc/[0-9]*/cmdline").status.success();
    eventually("the backup hangs", has_worker);
    sh(&format!("gnt-instance reboot vm1 && gnt-job cancel --kill {job}"));
    cluster.fails(&format!("gnt-job wait {job}"), &["was ended by request"]);
    eventually("the backup has stopped", || !has_worker());
    sh("mv /run/nas/config /run/nas/repository/config && cardume backup verify");

    sh(
        "for pack in $(find /run/nas/repository/data -type f -size +1M); do printf damaged | dd of=$pack bs=1 seek=99 conv=notrunc; done",
    );
    cluster.fails("cardume backup verify", &["3 of 3 backup(s) are damaged"]);
    assert_eq!(cluster.ok("node01", "cardume backup history 2>&1").matches("is damaged").count(), 3);
    wait_for_problem(&cluster, "node01", "backup_target_failing");
    cluster.fails("cardume backup restore --force vm1", &["has its former disks"]);
    assert_holds(&cluster, "vm1", "now");
    let fresh = back_up(&cluster, "node01").0;
    sh("cardume backup forget --force --keep-last 1 vm1 && cardume backup prune && cardume backup verify");
    wait_for_end(&cluster, "node01", "backup_target_failing");
    assert_restores(&cluster, "node01", &fresh);
    cluster.assert_healthy("node01");
}

#[test]
fn a_schedule_makes_up_for_missed_backups_once_across_masters_and_lets_old_ones_expire() {
    let cluster = with_vm1(formed(2, true));
    let manual = back_up(&cluster, "witness").0;
    cluster.ok("node01", "gnt-instance add-tags vm1 prod && gnt-cluster queue drain");
    cluster.ok("node01", "cardume backup schedule set --every 1m --tag prod --keep-last 1 often");
    cluster.fails("cardume backup target remove -f nas", &["Schedule 'often' uses"]);
    wait_for_problem(&cluster, "node01", "backup_overdue");
    cluster.ok("node01", "gnt-cluster queue undrain");
    let scheduled = || Vec::from_iter(history(&cluster, "witness").into_iter().filter(|it| it.schedule.is_some()));
    eventually("the missed backup is made", || scheduled().len() == 1);
    wait_for_end(&cluster, "node01", "backup_overdue");
    let older = scheduled().remove(0);

    cluster.ok("node02", "gnt-cluster master-failover");
    eventually("the next backup has replaced it", || matches!(&scheduled()[..], [only] if only.id != older.id));
    cluster.ok("node02", "cardume backup schedule remove often");
    let jobs = cluster.table("node02", "job", "summary").concat();
    assert_eq!(jobs.iter().filter(|summary| summary.starts_with("BACKUP_RUN")).count(), 3, "{jobs:?}");
    assert_eq!(history(&cluster, "witness")[0].id, manual);
}

#[test]
fn an_admin_of_the_remote_api_needs_an_allowed_path_for_a_server_a_disk_and_a_directory_of_a_node() {
    let cluster = formed(2, false);
    lab::Nas::start(&cluster).unwrap();
    let admin = User::with_role(&cluster, "admin");
    let host_key = cluster.ok("node01", &format!("cut -d' ' -f1,2 {}/host_key.pub", lab::Nas::DIRECTORY));
    let login = json!({"password": lab::Nas::PASSWORD});
    let sftp = json!({"host": "10.0.0.100", "host_key": host_key.trim(), "user": "nas", "login": login, "path": "a"});
    let disk = "00000000-0000-0000-0000-000000000001";
    let (on_disk, device) = (json!({"node": "node01", "disk": disk, "path": "/run/a"}), format!("UUID={disk}"));
    for (name, location, entry, answer) in [
        ("a", json!({"node": {"node": "node01", "path": "/run/a"}}), "/run/a", "created"),
        ("b", json!({"sftp": sftp}), "sftp://10.0.0.100", "created"),
        ("c", json!({"node": on_disk}), &device, "is not connected"),
    ] {
        let body = json!({"name": name, "repository": {"location": location, "key": KEY}});
        let add = || {
            admin
                .send(&cluster.at("node01"), &Request::new("POST", "/2/backups/targets".to_owned(), body.clone()))
                .unwrap()
                .1
        };
        assert!(add().contains(&format!("can allow {entry} ")), "{entry}");
        cluster.ok("node01", &format!("cardume allowed-path add {entry}"));
        let reply = add();
        assert!(reply.contains(answer), "{reply}");
    }
}

#[test]
fn an_admin_of_the_remote_api_names_only_allowed_paths_and_gets_no_users() {
    let cluster = formed(2, false);
    add_vm1(&cluster, "-t file -n node01");
    cluster.ok("node01", "echo hush-hush-hush | cardume user add --role admin carol");
    let admin = User::with_role(&cluster, "admin");
    let send = |method, path: &str, body: Value| {
        admin.send(&cluster.at("node02"), &Request::new(method, format!("/2/{path}"), body)).unwrap()
    };
    let run = |path: &str, body| cluster.ok("node01", &format!("gnt-job watch {}", send("POST", path, body).1));
    let add = |path: &str| {
        let repository = json!({"location": {"directory": format!("{SHARED}/{path}")}, "key": KEY});
        send("POST", "backups/targets", json!({"name": "nas", "repository": repository}))
    };
    cluster.ok("node01", &format!("cd {SHARED}; mkdir api; ln -s .. api/up; cardume allowed-path add {SHARED}/api"));
    for outside in ["other", "api/up/other"] {
        assert!(add(outside).1.contains("may not name"), "{outside}");
    }
    assert_eq!(add("api/repository").0, 200);
    run("instances/vm1/backup", json!({"target": "nas"}));
    assert_eq!(
        send("PUT", "backups/schedules/weekly", json!({"target": "nas", "tags": ["x"], "interval_s": 604_800})).0,
        200
    );
    let report: BackupReport = serde_json::from_str(&cluster.ok("node01", "cardume backup status --json")).unwrap();
    assert_eq!((report.schedules.len(), report.instances.len()), (1, 1));
    assert!(send("GET", "backups/targets/nas/history?instance=vm1", Value::Null).1.contains("\"instance\":\"vm1\""));
    run("backups/targets/nas/restore", json!({"instance_name": "vm1", "new_name": "copy", "start": true}));
    assert_holds(&cluster, "copy", "now");

    // Even as root's target, the repository has no users to restore.
    cluster.ok("node01", "cardume user remove carol");
    assert!(run("backups/targets/nas/restore-config", json!({})).contains("only root on a node"));
    add_target(&cluster, &format!("{SHARED}/api/repository"));
    assert!(cluster.ok("node01", "cardume backup restore-config -f").contains("lacks nothing"));
}

#[test]
fn a_new_cluster_gets_its_instances_and_configuration_back_from_the_target_and_its_key() {
    const COLUMNS: &str = "name,uuid,be/maxmem,hv/firmware,hv/tpm,disk.sizes,nic.macs,nic.ips,nic.networks.names,tags";
    // Prints a digest of each disk, the last two of which hold the UEFI variables and the TPM's state.
    let disks = |action: &str| {
        let each = format!("for disk in $(gnt-instance activate-disks db | cut -d: -f3); do {action}; done");
        format!("set -e; {each}; gnt-instance deactivate-disks db")
    };
    let digests = disks("sha256sum <$disk");
    let settings = "gnt-network list -o name,network,group_list; cardume backup schedule list; \
                    cardume alert list | grep -o 'chat.*:9'; cardume config export projects; \
                    gnt-instance info db | grep -i -A6 cloud-init";

    let old = formed(2, false);
    let sh = |line: &str| old.ok("node01", line);
    add_target(&old, &format!("{SHARED}/repository"));
    sh(
        "gnt-cluster modify -B memory=96 && gnt-network add --network=10.9.0.0/24 lan && gnt-network connect lan default",
    );
    sh(
        "echo correct-horse | cardume user add --role read carol && cardume alert add --webhook http://127.0.0.1:9/KEY chat",
    );
    let token = sh("cardume token create carol ci").lines().next().unwrap().to_owned();
    sh("printf '#cloud-config\\nhostname: hush\\n' >/run/user-data");
    sh("gnt-instance add -t drbd -s 16m -n node01:node02 --no-install --no-name-check --no-ip-check --tags prod \
        -H kvm:firmware=uefi,tpm=true,kernel_path= --net 0:network=lan,ip=pool --user-data /run/user-data --user ada db");
    sh(&disks("head -c 1M /dev/urandom | dd of=$disk conv=notrunc,fsync status=none"));
    sh(&format!("{ADD_FAKE} -t drbd -s 8m -n node01:node02 --no-start -B template=yes base"));
    sh("cardume project add --networks lan --members carol --templates base --max-instances 3 class");
    sh("cardume project assign --member carol db class && cardume backup run base");
    sh("cardume backup schedule set --every 1w --at 2:00 --tag prod --keep-weekly 4 weekly && cardume backup run db");
    let before = (old.table("node01", "instance", COLUMNS), sh(&digests), sh(settings));
    assert_eq!(before.1.lines().count(), 3);
    sh(&format!("tar -C {SHARED} -cf /var/lib/cardume/repository.tar repository"));
    let archive = fs::read(old.at("node01").state_dir().join("repository.tar")).unwrap();
    drop(old);

    let new = formed(2, false);
    let sh = |line: &str| new.ok("node01", line);
    assert!(new.at("node01").command(["tar", "-C", SHARED, "-x"]).input(archive).output().unwrap().status.success());
    new.fails(
        &format!("echo wrong >/run/key; cardume backup target add --key-file /run/key nas {SHARED}/repository"),
        &["key"],
    );
    assert!(add_target(&new, &format!("{SHARED}/repository")).stdout.contains("the existing repository"));
    new.fails("cardume backup restore db", &["network 'lan'", "restore-config"]);
    sh("cardume backup restore-config --force && cardume backup restore -n node01:node02 db");
    sh("cardume backup restore -n node01:node02 base");
    assert_eq!((new.table("node01", "instance", COLUMNS), sh(&digests), sh(settings)), before);

    for login in ["-u carol:correct-horse".to_owned(), format!("-H 'Authorization: Bearer {token}'")] {
        assert!(sh(&format!("curl -fsSk --noproxy '*' {login} https://node01:5080/2/backups")).contains("weekly"));
    }
    // These need the secrets, which are now encrypted with the new cluster's key, and then with its successor.
    new.fails("cardume alert test chat", &["onnection refused"]);
    sh("gnt-cluster renew-crypto -f --new-cluster-key && cardume backup run db");
    sh(
        "gnt-backup export -n node01 db && grep -q \"$(printf '#cloud-config\\nhostname: hush\\n' | base64)\" /srv/ganeti/export/db/config.json",
    );
}

pub const S3_KEY_ID: &str = "GK0123456789abcdef01234567";

/// Starts Garage on port 3900 of node01, with the bucket `backups`.
pub fn start_s3_server(cluster: &Cluster, secret: &str) -> lab::Running {
    const GARAGE: &str = "/var/cache/cardume/garage/bin/garage --config /run/garage.toml";
    let sh = |line: &str| cluster.ok("node01", line);
    let config = format!(
        "metadata_dir = '/run/meta'\ndata_dir = '/run/data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
         rpc_bind_addr = '127.0.0.1:3901'\nrpc_public_addr = '127.0.0.1:3901'\nrpc_secret = '{}'\n\
         [s3_api]\ns3_region = 'test'\nroot_domain = '.s3.test'\napi_bind_addr = '127.0.0.1:3900'\n",
        "0".repeat(64)
    );
    sh(&format!("echo \"{config}\" >/run/garage.toml"));
    let server = cluster
        .at("node01")
        .command(["sh", "-c", &format!("exec {GARAGE} server >/run/garage.log 2>&1")])
        .spawn()
        .unwrap();
    eventually("Garage answers", || cluster.run("node01", &format!("{GARAGE} status")).status.success());
    sh(&format!(
        "set -e; {GARAGE} layout assign --zone test --capacity 1G $({GARAGE} node id --quiet | cut -c-16); \
         {GARAGE} layout apply --version 1; {GARAGE} bucket create backups; {GARAGE} key import --yes {S3_KEY_ID} {secret}; \
         {GARAGE} bucket allow --read --write --key {S3_KEY_ID} backups"
    ));
    server
}

#[test]
fn an_s3_bucket_is_a_target_whose_credentials_stay_secret() {
    let (cluster, secret) = (formed(1, false), "5ec7".repeat(16));
    let _server = start_s3_server(&cluster, &secret);
    let sh = |line: &str| cluster.ok("node01", line);
    sh(&format!("echo {KEY} >/run/key"));
    let add = |secret: &str| {
        format!(
            "AWS_ACCESS_KEY_ID={S3_KEY_ID} AWS_SECRET_ACCESS_KEY={secret} cardume backup target add --key-file /run/key \
             --s3-endpoint http://127.0.0.1:3900 --s3-region test nas s3://backups/site"
        )
    };
    cluster.fails(&add("wrong"), &["No target was added"]);
    sh(&add(&secret));
    add_vm1(&cluster, "-t file -n node01");
    let id = back_up(&cluster, "node01").0;
    assert_restores(&cluster, "node01", &id);
    sh("echo 127.0.0.1 backups.s3.test >>/etc/hosts");
    let virtual_host = add(&secret) + " --s3-virtual-host --bandwidth-limit 100";
    cluster.fails(&virtual_host, &["needs a host name"]);
    sh(&virtual_host.replace("127.0.0.1", "s3.test"));
    write(&cluster, &["write -P 7 5M 64k".into()]);
    assert_restores(&cluster, "node01", &back_up(&cluster, "node01").0);

    sh("cd /run && cardume report && mkdir unpacked && tar -C unpacked -xf cardume-report-*");
    let search =
        format!("grep -rl -e {KEY} -e {S3_KEY_ID} -e {secret} /var/lib/cardume /var/log/cardume /run/unpacked");
    assert_eq!(cluster.run("node01", &search).stdout, "");
    assert!(sh("grep -r secret_key /run/unpacked").contains("configuration.json"));
}

#[test]
fn private_networks_and_services_are_restored_with_the_configuration() {
    let cluster = formed(2, false);
    let sh = |line: &str| cluster.ok("node01", line);
    add_target(&cluster, &format!("{SHARED}/repository"));
    add_vm1(&cluster, "-t drbd -n node01:node02");
    sh("cardume network add --private --network 10.9.0.0/24 a");
    sh("cardume service add --address 10.9.0.80:80 --backends web --sticky www");
    let list = "cardume network list -o name,mtu,dhcp,group_list; cardume service list -o name,address,tag,sticky";
    let before = sh(list);
    back_up(&cluster, "node01");
    sh("cardume service remove www && cardume network remove a && cardume backup restore-config -f");
    assert_eq!(sh(list), before);
}
