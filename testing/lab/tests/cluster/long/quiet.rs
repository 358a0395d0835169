//! A healthy cluster has no problem, however much its guests come and go.

mod alone {
    use std::time::{Duration, Instant};

    use crate::status::wait_for_health;
    use crate::support::*;

    /// The duration, unless `CARDUME_TEST_MINUTES` is set. The master's first inspection falls within it.
    const MINUTES: u64 = 5;
    /// Words of the problems that the host's own disk causes.
    const OF_HOST: [&str; 2] = ["The file system of /var/lib", "is on ZFS or btrfs"];

    #[test]
    fn guests_that_write_boot_stop_and_migrate_raise_no_problem() {
        let minutes = std::env::var("CARDUME_TEST_MINUTES").map_or(MINUTES, |text| text.parse().expect("minutes"));
        let cluster = &formed(2, true);
        cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip={VM1} -n node01:node02 vm1"));
        cluster.ok("node01", &format!("{ADD_MIRRORED} --net 0:ip=10.0.0.11 -n node02:node01 vm2"));
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 vm3"));
        cluster.probe(1);
        let mut writes = start_workload(cluster, "node01");
        wait_for_health(cluster, "node01");

        let problems = || {
            let events = cluster.ok("node01", "cardume events --last 5000");
            let is_problem = |line: &&str| line.contains("Problem (") && !OF_HOST.iter().any(|it| line.contains(it));
            Vec::from_iter(events.lines().filter(is_problem).map(str::to_owned))
        };
        // Those of the cluster's formation, such as the lack of a witness.
        let (earlier, end) = (problems(), Instant::now() + Duration::from_mins(minutes));
        let answers = "ping -c 1 -w 120 10.0.0.11";
        let steps = [
            "cardume instance migrate -f vm1",
            answers,
            "cardume instance shutdown vm2",
            "cardume instance failover -f vm3",
            "cardume instance startup vm2",
            answers,
            "cardume instance migrate -f vm2",
            "cardume instance reboot vm2",
            "cardume cluster verify",
        ];
        for step in steps.iter().cycle().take_while(|_| Instant::now() < end) {
            if *step == answers {
                eventually("vm2 answers", || cluster.run("witness", step).status.success());
            } else {
                cluster.ok("node01", step);
            }
            writes = wait_for_writes(cluster, writes + 20);
            let mut new = problems();
            new.retain(|line| !earlier.contains(line));
            assert_eq!(new, [""; 0], "after '{step}'");
        }
    }
}
