//! Projects and classes on running nodes. `grants` takes a member through every route.

mod long {
    use serde_json::{Value, json};

    use crate::grants::Client;
    use crate::support::*;

    const TEMPLATE: &str = "-t drbd -s 8m -n node01:node02 --net 0 --no-start -B template=yes base";

    fn root(cluster: &Cluster, line: &str) -> String {
        cluster.ok("node01", &format!("cardume {line}"))
    }

    fn add_template(cluster: &Cluster) {
        cluster.ok("node01", &format!("{} {TEMPLATE}", ADD_FAKE.replace(" --no-nics", "")));
    }

    fn project(cluster: &Cluster, on: &str) -> Value {
        serde_json::from_str::<Value>(&cluster.ok(on, "cardume project info --json class")).unwrap()[0].take()
    }

    #[test]
    fn a_class_of_twenty_takes_five_commands() {
        let cluster = &formed(3, false);
        let students = Vec::from_iter((1..=20).map(|number| format!("s{number}")));
        cluster.ok(
            "node01",
            &format!("for s in {}; do cardume user add --role none --no-password $s; done", students.join(" ")),
        );
        cluster.ok(
            "node01",
            &format!("{} -t drbd -s 8m -n node01:node02 --net 0 --no-start base", ADD_FAKE.replace(" --no-nics", "")),
        );

        root(cluster, "instance modify -B template=yes base");
        root(
            cluster,
            &format!("project add --members {} --templates base --member-instances 2 class", students.join(",")),
        );
        root(cluster, "instance clone --project class --each-member --start base lab");
        let placed = || {
            let rows = cluster.table("node01", "instance", "project,pnode,status");
            ["node01", "node02", "node03"]
                .map(|node| rows.iter().filter(|row| **row == ["class", node, "running"]).count())
        };
        assert!(placed().iter().sum::<usize>() == 20 && placed().iter().all(|count| *count >= 4), "{:?}", placed());

        let student = Client::new(cluster, "s1 all");
        assert_eq!(student.instances(), ["lab-s1"]);
        let create = |name| {
            student.run_job("POST /2/projects/class/instances", &json!({"source_name": "base", "instance_name": name}))
        };
        assert_eq!(create("web")["status"], "success");
        assert!(create("db")["opresult"].to_string().contains("allows 2 instance(s) to each member"));
        let own = "/2/instances/class-s1-web";
        for (line, body) in [
            (format!("POST {own}/snapshots"), json!({"name": "clean"})),
            (format!("PUT {own}/shutdown"), Value::Null),
            (format!("POST {own}/snapshots/clean/rollback"), Value::Null),
            (format!("DELETE {own}"), Value::Null),
        ] {
            assert_eq!(student.run_job(&line, &body)["status"], "success", "{line}");
        }

        let file = "/run/class.toml";
        root(
            cluster,
            &format!("config export projects >{file} && cardume project modify --member-instances none class"),
        );
        root(cluster, &format!("project assign lab-s2 none && cardume config apply -f {file}"));
        assert_eq!(root(cluster, "config export projects"), cluster.ok("node01", &format!("cat {file}")));

        let uuid = || root(cluster, "instance list --no-headers -o uuid lab-s1");
        let old = uuid();
        root(cluster, "project reset -f class");
        assert!(uuid() != old && placed().iter().sum::<usize>() == 20);
        root(cluster, "project remove -f --instances class");
        assert_eq!(cluster.table("node01", "instance", "name"), [["base"]]);
        assert!(cluster.table("node01", "network", "name").is_empty());
    }

    #[test]
    fn thirty_creations_race_for_one_quota_while_the_master_dies() {
        let cluster = &formed_for_failover(3, false);
        root(cluster, "project add --networks '' --max-instances 12 class");
        let add = format!("{ADD_FAKE} --submit --project class -t drbd -s 8m -n node02:node03");
        let pause = root(cluster, "filter add --action PAUSE");
        cluster.ok("node01", &format!("for n in $(seq 30); do {add} vm$n; done"));
        root(cluster, &format!("filter delete {}", pause.trim()));
        // The daemon has to die, not only to lose its role, while jobs have disks that no instance has yet.
        eventually("a creation has been counted", || project(cluster, "node02")["usage"]["instances"] != 0);
        cluster.kill("node01").unwrap();
        cluster.wait_for_death("node02", "node01");
        cluster.wait_for_jobs("node02");

        let jobs = cluster.table("node02", "job", "summary,status,opresult");
        let creations = Vec::from_iter(jobs.iter().filter(|job| job[0].starts_with("INSTANCE_CREATE")));
        let refused = creations.iter().filter(|job| job[1] == "error" && job[2..].concat().contains("quota"));
        assert_eq!((creations.len(), refused.count()), (30, 18), "{creations:?}");
        assert_eq!(cluster.table("node02", "instance", "status").concat(), ["running"; 12]);
        for node in ["node02", "node03"] {
            assert_eq!(cluster.ok("node02", &format!("cardume node volumes --no-headers {node}")).lines().count(), 12);
        }
    }

    #[test]
    fn the_end_is_announced_waits_for_the_clock_and_only_stops() {
        let cluster = &formed_with_clocks(2, true);
        add_template(cluster);
        root(cluster, "user add --role none --no-password ana");
        root(cluster, "project add --members ana --templates base --ends $(date -u -d +2days +%F) class");
        root(cluster, "instance clone --project class --each-member --start base lab");
        let has_problem = |code| cluster.run("node01", "cardume status --json").stdout.contains(code);
        eventually("the admins are warned", || has_problem("project_ending"));
        let ana = Client::new(cluster, "ana all");
        assert_eq!(ana.get("/2/projects")[0]["ends_soon"], true);

        cluster.ok("node01", &lab::set_clock_command(30 * 86_400));
        eventually("the master has put the end off", || {
            cluster.daemon_log("node01").contains("while a clock is wrong")
        });
        assert_eq!(project(cluster, "node01")["has_ended"], false);
        cluster.ok("node01", &lab::set_clock_command(0));

        root(cluster, "project modify --ends $(date -u -d +10seconds +%FT%TZ) class");
        eventually("the guest is stopped", || cluster.status_of("node01", "lab-ana").as_deref() == Some("ADMIN_down"));
        assert!(
            ana.run_job("PUT /2/instances/lab-ana/startup", &Value::Null)["opresult"].to_string().contains("has ended")
        );
        eventually("the warning has ended", || !has_problem("project_ending"));
        root(cluster, "project modify --ends none class");
        assert_eq!(ana.run_job("PUT /2/instances/lab-ana/startup", &Value::Null)["status"], "success");
    }
}
