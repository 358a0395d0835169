//! Targets on an SFTP server, on one node, and on removable disks.

use lab::Nas;

use super::*;

const ADD_TARGET: &str = "cd /run; cardume backup target add --key-file key";
const NAS: &str = Nas::DIRECTORY;

fn assert_restores_on(cluster: &Cluster, node: &str, target: &str) {
    cluster.ok(node, &format!("cardume backup restore --target {target} --as copy -t file -n {node} --start vm1"));
    assert_holds(cluster, "copy", "now");
    cluster.ok(node, "gnt-instance remove -f copy");
}

/// Returns the commands of a recovery sheet that begin with `start`, as a script.
fn commands(sheet: &str, start: &str) -> String {
    let lines = Vec::from_iter(sheet.lines().map(str::trim).filter(|line| line.starts_with(start)));
    assert!(!lines.is_empty(), "{sheet}");
    let key = sheet.lines().find_map(|line| line.strip_prefix("Key: ")).unwrap();
    format!("cd /run && echo {key} >backup.key && {}", lines.join(" && ").replace("INSTANCE", "vm1"))
}

#[test]
fn an_sftp_server_needs_its_pinned_key_and_its_recovery_sheet_brings_an_instance_back() {
    let cluster = formed(1, false);
    let sh = |line: &str| cluster.ok("node01", line);
    Nas::start(&cluster).unwrap();
    let add = |key: &str| {
        let pin = format!("--host-key $(ssh-keygen -lf {NAS}/{key}.pub | cut -d' ' -f2)");
        format!("{ADD_TARGET} --generate-key --ssh-password-file credentials {pin} nas 'sftp:nas@10.0.0.100:a b/c'")
    };
    sh(&format!("cp {NAS}/password /run/credentials"));
    cluster.fails(&add("user_key"), &["no host key with the given fingerprint"]);
    let sheet = sh(&add("host_key"));
    cluster.fails(&add("host_key"), &["'key' exists"]);
    add_vm1(&cluster, "-t file -n node01");
    back_up(&cluster, "node01");
    assert_eq!(cluster.run("node01", "grep -rlFf /run/credentials /var/lib/cardume /var/log/cardume").stdout, "");

    // In this order, the target does not learn that the instance was removed.
    sh("cardume backup target remove -f nas && gnt-instance remove -f vm1");
    sh(&commands(&sheet, "cardume backup").replace("restore-config", "restore-config -f").replace("--all", "--all -f"));
    assert_holds(&cluster, "vm1", "now");

    Nas::signal(&cluster, "KILL").unwrap();
    sh(&format!("rm {NAS}/host_key"));
    Nas::start(&cluster).unwrap();
    cluster.fails("cardume backup history", &["does not have the pinned host key"]);
    sh(&format!("{ADD_TARGET} nas {}", Nas::target("'a b/c'")));
    assert_eq!(history(&cluster, "node01").len(), 1);
}

#[test]
fn a_directory_of_one_server_holds_the_backups_of_the_other() {
    let cluster = formed(2, false);
    let sheet = cluster.ok("node01", &format!("{ADD_TARGET} --generate-key --node node02 nas /run/backups"));
    add_vm1(&cluster, "-t file -n node01");
    back_up(&cluster, "node01");
    assert_restores_on(&cluster, "node01", "nas");
    cluster.ok("node01", "test ! -e /run/backups");
    let restic = commands(&sheet, "restic");
    cluster.ok("node02", &format!("export RESTIC_CACHE_DIR=/run/cache; {restic} && cmp disk0.raw {SHARED}/now"));

    cluster.ok("node02", "mv /run/backups /run/away");
    cluster.fails("cardume backup run vm1", &["there is no repository at node02:/run/backups"]);

    cluster.ok("node01", "gnt-node remove node02");
    assert!(cluster.run("node01", "cardume status").stdout.contains("its node node02 was removed"));
}

#[test]
fn a_former_name_warns_of_newer_backups_and_leads_to_no_other_instance() {
    let cluster = formed(1, false);
    add_target(&cluster, &format!("{SHARED}/nas"));
    add_vm1(&cluster, "-t file -n node01");
    let id = back_up(&cluster, "node01").0;
    cluster.ok("node01", "gnt-instance shutdown vm1 && gnt-instance rename --no-name-check --no-ip-check vm1 vm1.old");
    cluster.ok("node01", "cardume backup run vm1.old");
    let log = cluster.ok("node01", "cardume backup restore --as copy vm1 2>&1");
    assert!(log.contains(&id[..8]) && log.contains("was renamed after this backup"), "{log}");
    cluster.ok("node01", "gnt-instance remove -f vm1.old");
    cluster.ok("node01", &format!("{ADD_FAKE} --no-start -t file -s 1m -n node01 vm1.test"));
    cluster.ok("node01", &format!("cardume backup verify --id {id} vm1"));
}

#[test]
fn a_target_that_is_added_again_keeps_its_bandwidth_limit() {
    let cluster = formed(1, false);
    for (options, limit) in [
        ("--generate-key --bandwidth-limit 7", "7"),
        ("", "7"),
        ("--bandwidth-limit 9", "9"),
        ("--bandwidth-limit 0", "null"),
    ] {
        cluster.ok("node01", &format!("{ADD_TARGET} {options} nas /run/nas"));
        let listed = cluster.ok("node01", "cardume backup target list --json").replace(' ', "");
        assert!(listed.contains(&format!(r#""bandwidth_mbit":{limit}"#)), "{options}: {listed}");
    }
}

mod long {
    use super::*;

    /// Breaks the connection while a slow backup is writing to `directory`, as node02 sees it.
    fn assert_backup_outlasts(cluster: &Cluster, directory: &str, interrupt: impl Fn()) {
        add_vm1(cluster, "-t file -n node01");
        let mut backup = cluster.at("node01").command(["cardume", "backup", "run", "vm1"]).spawn().unwrap();
        eventually("the backup has begun", || !cluster.ok("node02", &format!("find {directory} -type f")).is_empty());
        assert!(!backup.has_exited());
        interrupt();
        let output = backup.finish(WAIT_TIMEOUT).unwrap();
        assert!(output.status.success(), "{}{}", output.stdout, output.stderr);
        cluster.ok("node01", "cardume backup target modify --bandwidth-limit 0 nas");
        assert!(
            cluster
                .ok("node01", "cardume backup target list --json")
                .replace(' ', "")
                .contains(r#""bandwidth_mbit":null"#)
        );
        assert_restores_on(cluster, "node01", "nas");
        cluster.ok("node01", "cardume backup prune");
    }

    #[test]
    fn a_backup_outlasts_a_restart_of_the_sftp_server() {
        let cluster = formed(2, false);
        let sh = |line: &str| cluster.ok("node01", line);
        Nas::start(&cluster).unwrap();
        let repository = format!("{SHARED}/repository");
        sh(&format!("{ADD_TARGET} --generate-key --bandwidth-limit 10 nas {}", Nas::target(&repository)));
        assert_backup_outlasts(&cluster, &format!("{repository}/tmp -size +1024k"), || {
            Nas::signal(&cluster, "KILL").unwrap();
            Nas::start(&cluster).unwrap();
        });
        assert_eq!(sh(&format!("ls {repository}/tmp")), "");
        sh(&format!("restic --no-cache -p /run/key -r {repository} check --read-data"));

        let other = format!("{ADD_TARGET} other {}", Nas::target("other"));
        cluster.fails(&other.replace("user_key", "host_key"), &["refuses the user 'nas'", "No target was added"]);
        let unpinned = other.split(" --host-key").next().unwrap().replace("cardume", "setsid -w cardume");
        cluster.refused("node01", &unpinned, 13, &["--host-key"]);
        sh(&format!("truncate -s 1k $(ls -S {repository}/data/*/* | head -n 1)"));
        cluster.fails("cardume backup verify", &["damaged"]);
    }

    #[test]
    fn a_restore_outlasts_the_removal_of_its_target_or_prevents_it() {
        let cluster = formed(1, false);
        let sh = |line: &str| cluster.ok("node01", line);
        sh(&format!("{ADD_TARGET} --generate-key nas {SHARED}/nas"));
        add_vm1(&cluster, "-t file -n node01");
        back_up(&cluster, "node01");
        for (copy, option, code) in [("relayed", "--node node01", 1), ("direct", "", 0)] {
            sh(&format!("{ADD_TARGET} --bandwidth-limit 2 {option} nas {SHARED}/nas"));
            let job = cluster.submit(&format!("cardume backup restore --submit --as {copy} -t file --start vm1"));
            eventually("it writes", || sh(&format!("gnt-job info {job}")).contains("of 12M"));
            assert_eq!(cluster.run("node01", "cardume backup target remove -f nas").code(), code);
            sh(&format!("gnt-job wait {job}"));
            assert_holds(&cluster, copy, "now");
        }
    }

    #[test]
    fn a_restore_says_why_it_waits_and_takes_the_new_host_key() {
        let cluster = formed(1, false);
        let sh = |line: &str| cluster.ok("node01", line);
        Nas::start(&cluster).unwrap();
        sh(&format!("{ADD_TARGET} --generate-key nas {}", Nas::target("repository")));
        add_vm1(&cluster, "-t file -n node01");
        back_up(&cluster, "node01");
        sh("cardume backup target modify --bandwidth-limit 2 nas");
        let job = cluster.submit("cardume backup restore --submit --as copy -t file -n node01 --start vm1");
        let wait_for = |words: &str| eventually(words, || sh(&format!("gnt-job info {job}")).contains(words));
        wait_for("of 12M");
        Nas::signal(&cluster, "KILL").unwrap();
        sh(&format!("rm {NAS}/host_key"));
        Nas::start(&cluster).unwrap();
        wait_for("waiting for the backup target");
        wait_for("does not have the pinned host key");
        sh(&format!("{ADD_TARGET} --bandwidth-limit 1000 nas {}", Nas::target("repository")));
        sh(&format!("gnt-job wait {job}"));
        assert_holds(&cluster, "copy", "now");
    }

    #[test]
    fn a_backup_outlasts_the_loss_of_its_stream_to_the_other_server() {
        let cluster = formed(2, false);
        cluster.ok("node01", &format!("{ADD_TARGET} --generate-key --bandwidth-limit 10 --node node02 nas /run/nas"));
        assert_backup_outlasts(&cluster, "/run/nas/locks", || {
            // The node has its own PID namespace.
            cluster.ok("node02", "kill -KILL $(pgrep -fx 'cardume backup-worker')");
        });
    }

    #[test]
    fn a_schedule_takes_whichever_disk_is_connected() {
        let cluster = formed(2, false);
        let sh = |line: &str| cluster.ok("node01", line);
        sh(&format!("echo {KEY} >/run/key"));
        let disks = ["usb1", "usb2"].map(|name| (name, lab::UsbDisk::new(&cluster).unwrap()));
        for (name, disk) in &disks {
            let add = format!("{ADD_TARGET} --node node02 {name} UUID={}", disk.uuid);
            cluster.fails(&add, &["is not connected", "No target was added"]);
            disk.plug(&cluster, "node02").unwrap();
            sh(&add);
            disk.unplug(&cluster, "node02").unwrap();
        }
        add_vm1(&cluster, "-t file -n node01");
        eventually("both are absent", || sh("cardume backup target list").matches("not connected").count() == 2);
        cluster.fails("cardume backup run --target usb1 vm1", &["is not connected"]);
        let problems = || cluster.run("node01", "cardume status --json").stdout;
        assert!(!problems().contains("backup_failed"));

        sh("cardume backup schedule set --target usb1 --alternate usb2 --every 1m often");
        cluster.fails("cardume backup target remove -f usb2", &["Schedule 'often' uses"]);
        eventually("the backup is overdue", || problems().contains("Connect one of the schedule's disks"));
        for (name, disk) in disks.iter().rev() {
            disk.plug(&cluster, "node02").unwrap();
            eventually("the disk has a backup", || {
                let report: protocol::backups::BackupReport =
                    serde_json::from_str(&sh("cardume backup status --json")).unwrap();
                assert!(report.instances.iter().all(|result| result.failure.is_none()), "{report:?}");
                report.instances.iter().any(|result| result.target == *name && result.last_success.is_some())
            });
            assert!(!problems().contains("backup_overdue"));
            assert_restores_on(&cluster, if *name == "usb1" { "node01" } else { "node02" }, name);
            disk.unplug(&cluster, "node02").unwrap();
        }
    }
}
