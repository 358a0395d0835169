//! Listings and restores that take long, and are interrupted. A FIFO in place of a file holds them: opening it blocks.

mod long {
    use std::io::{BufRead as _, BufReader};

    use super::super::*;

    #[test]
    fn a_slow_history_shows_its_progress_until_it_ends_or_its_client_does() {
        let cluster = formed(1, false);
        add_target(&cluster, "/run/nas");
        add_vm1(&cluster, "-t file -n node01");
        let id = back_up(&cluster, "node01").0;
        cluster.ok("node01", "cd /run/nas && mv config ../config && mkfifo config");
        let start = || {
            let mut client = cluster.at("node01").command(["sh", "-c", "cardume backup history 2>&1"]).spawn().unwrap();
            let mut lines = BufReader::new(client.take_stdout().unwrap()).lines().map(Result::unwrap);
            assert_eq!(lines.next().unwrap(), "Node 'node01' is opening the repository");
            (client, lines)
        };
        drop(start());
        eventually("the listing is cancelled", || workers(&cluster).is_empty());
        // A file lease blocks the opening too, and leaves the content readable afterwards.
        cluster.ok("node01", "mv /run/config /run/nas/config");
        let hold = "import fcntl, signal; signal.signal(signal.SIGIO, signal.SIG_IGN); f = open('/run/nas/config'); \
                    fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK); input('held')";
        let mut holder = cluster.at("node01").command(["/usr/bin/python3", "-c", hold]).pty().unwrap();
        holder.read_until("held", WAIT_TIMEOUT).unwrap();
        let (_client, mut lines) = start();
        holder.write(b"\n").unwrap();
        assert!(lines.any(|line| line.starts_with(&id[..8])));
    }

    /// Returns the process IDs of node01's workers.
    fn workers(cluster: &Cluster) -> String {
        cluster.run("node01", "grep -la 'backup-[w]orker' /proc/[0-9]*/cmdline | cut -d/ -f3").stdout
    }

    #[test]
    fn a_restore_continues_after_each_interruption_without_the_data_that_it_has() {
        let cluster = formed_for_failover(2, true);
        let sh = |line: &str| cluster.ok("node02", &format!("cd {SHARED} && {line}")).trim().to_owned();
        add_target(&cluster, &format!("{SHARED}/nas"));
        add_vm1(&cluster, "-t drbd -n node01:node02");
        back_up(&cluster, "node02");
        write(&cluster, &["write -P 7 5M 64k".into()]);
        let id = back_up(&cluster, "node02").0;
        // One pack has eleven of the twelve chunks, and another the changed one.
        let (most, last) = (sh("find nas/data -size +2M"), sh("find nas/data -size +900k -size -2000k"));

        for event in ["worker", "outage", "disk process", "daemon", "reboot", "death"] {
            println!("the interruption: {event}");
            let hold = cluster.hold_at("node01", "node.run_backup_task.before").unwrap();
            // Only a disk without a mirror has to wait for its node.
            let (name, options) =
                if event == "reboot" { ("copy", "--as copy -t file -n node01") } else { ("vm1", "--force") };
            let job = cluster.submit(&format!("cardume backup restore --submit {options} vm1"));
            assert!(hold.reached(WAIT_TIMEOUT, None));
            sh(&format!("mv {last} last && mkfifo {last} && ln -f {last} fifo"));
            drop(hold);
            let wait_for = |words: &str| {
                eventually(words, || cluster.run("node02", &format!("gnt-job info {job}")).stdout.contains(words));
            };
            wait_for("91% of 12M");
            sh(&format!("mv {most} most && mv last {last}"));
            match event {
                "worker" => drop(cluster.ok("node01", &format!("kill -9 {}", workers(&cluster)))),
                "outage" => {
                    sh("mv nas away && : >fifo");
                    wait_for("waiting for the backup target");
                    sh("mv away nas");
                }
                "disk process" => {
                    cluster.wait_for_stable_daemons();
                    cluster.at("node01").kill_disks().unwrap();
                    sh(": >fifo");
                }
                "daemon" => {
                    cluster.wait_for_stable_daemons();
                    cluster.at("node01").kill_daemon().unwrap();
                }
                _ => {
                    // The job gets a new master too.
                    if cluster.master("node02") != "node01" {
                        cluster.ok("node01", "gnt-cluster master-failover");
                    }
                    cluster.kill("node01").unwrap();
                    wait_for(if event == "reboot" { "does not answer" } else { "is restored" });
                    cluster.start("node01").unwrap();
                    cluster.wait_for_master("node01");
                }
            }
            cluster.wait_for_jobs("node02");
            sh(&format!("gnt-job wait {job} && mv most {most}"));
            assert_holds(&cluster, name, &id);
            cluster.wait_for_sync("node02");
            if event == "reboot" {
                cluster.wait_for_arming("node02").unwrap();
                cluster.wait_for_exempt("node02", &[]);
                if disk_of(&cluster, "vm1").0 != "node01" {
                    sh("gnt-instance migrate -f vm1");
                }
            }
        }
        sh("cardume disk verify vm1");
    }
}
