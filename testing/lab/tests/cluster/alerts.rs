//! Alerts, received by real web and mail servers on the lab's client.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::*;

/// In every URL and password.
const SECRET: &str = "s3cret";
const SERVERS: [&str; 2] = ["node01", "node02"];

pub const MAKE_CERTIFICATES: &str =
    "cd /tmp && new='openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256' &&
    $new -subj /CN=ca -keyout ca.key -out ca.crt &&
    $new -subj /CN=server -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:$address && cat ca.crt";

/// The servers of `alert_receivers.py`.
pub struct Receivers<'a> {
    cluster: &'a Cluster,
    pub address: Ipv4Addr,
    received: Arc<Mutex<Vec<Value>>>,
    _process: lab::Running,
}

/// Writes each item of a message as `CHANGE CODE NAME`.
fn items(message: &Value) -> Vec<String> {
    let brief = |item: &Value| ["change", "code", "name"].map(|key| item[key].as_str().unwrap()).join(" ");
    message["items"].as_array().into_iter().flatten().map(brief).collect()
}

fn has(message: &Value, item: &str) -> bool {
    items(message).iter().any(|it| it.starts_with(item))
}

fn says(message: &Value, words: &str) -> bool {
    message["text"].as_str().unwrap().contains(words)
}

impl<'a> Receivers<'a> {
    /// Starts them, and puts their CA into `/tmp/ca.crt` on node01.
    pub fn start(cluster: &'a Cluster) -> Self {
        let client = cluster.client().unwrap();
        let address = client.address;
        let ca = cluster.ok("client", &format!("address={address}; {MAKE_CERTIFICATES}"));
        cluster.ok("node01", &format!("echo '{ca}' >/tmp/ca.crt"));
        let line = format!("exec /usr/bin/python3 -c \"$0\" {address} /tmp 2>/tmp/errors");
        let mut process = client.command(["sh", "-c", &line, include_str!("alert_receivers.py")]).spawn().unwrap();
        let mut lines = BufReader::new(process.take_stdout().unwrap()).lines().map_while(Result::ok);
        assert!(
            lines.next().is_some(),
            "no receivers (scripts/setup.sh?): {}",
            cluster.ok("client", "cat /tmp/errors")
        );
        let received = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&received);
        std::thread::spawn(move || {
            for message in lines.map_while(|line| serde_json::from_str::<Value>(&line).ok()) {
                println!("{} {} {} {:?}", message["to"], message["sender"], message["subject"], items(&message));
                shared.lock().push(message);
            }
        });
        Self { cluster, address, received, _process: process }
    }

    /// Adds a target with a URL. `options` ends in `--webhook` or `--heartbeat`.
    fn add(&self, options: &str, name: &str) {
        let url = format!("https://{}/{name}/{SECRET}", self.address);
        self.cluster.ok("node01", &format!("cardume alert add --ca-file /tmp/ca.crt {options} {url} {name}"));
    }

    /// Adds a target that mails to `NAME@lab.test` with a login. `options` follows the server's address.
    fn add_mail(&self, name: &str, password: &str, options: &str) {
        let add = format!("cardume alert add {name} --mail {name}@lab.test --smtp-user cardume");
        self.cluster.ok("node01", &format!("echo '{password}' | {add} --smtp-server {}{options}", self.address));
    }

    fn all(&self, to: &str) -> Vec<Value> {
        self.received.lock().iter().filter(|message| message["to"] == to).cloned().collect()
    }

    #[track_caller]
    pub fn wait(&self, to: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("a message to {to}"), || self.all(to).iter().any(&is_wanted));
        self.all(to).into_iter().find(is_wanted).unwrap()
    }

    #[track_caller]
    fn wait_for_item(&self, to: &str, item: &str) -> Value {
        self.wait(to, |message| has(message, item))
    }
}

fn assert_secrets_are_hidden(cluster: &Cluster, on: &str) {
    let shown = cluster.ok(on, "cardume alert list; cardume alert list --json; cardume status; cardume events");
    assert!(!shown.contains(SECRET), "{shown}");
    for node in cluster.members().unwrap() {
        let store = std::fs::read(cluster.at(&node).state_dir().join("raft/raft.redb")).unwrap();
        let store = String::from_utf8_lossy(&store);
        assert!(store.contains("webhook"), "the store can't be searched for text");
        assert!(!store.contains(SECRET) && !cluster.daemon_log(&node).contains(SECRET), "{node}");
    }
}

#[test]
fn the_death_of_the_master_is_told_by_webhook_mail_and_program() {
    let cluster = formed_for_failover(2, true);
    let receivers = Receivers::start(&cluster);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 web1"));
    cluster.ok("node01", "gnt-instance add-tags web1 '/*' @channel equipa:ação");
    let program = "#!/bin/sh\nprintf \"%s\\n\" \"$CARDUME_ALERT_TAGS\" >>/tmp/tags";
    for node in SERVERS {
        cluster.ok(node, &format!("printf %s '{program}' >'/tmp/page $me' && chmod 755 /tmp/page*"));
    }
    cluster.ok("client", "touch /tmp/stuck.hang");
    receivers.add("--webhook", "stuck");
    receivers.add("--webhook", "chat");
    receivers.add_mail("ops", "s3cret é", " --ca-file /tmp/ca.crt");
    cluster.ok("node02", "cardume alert add --command '/tmp/page $me' pager");
    cluster.wait_for_sync("node01");

    cluster.kill("node01").unwrap();
    let message = receivers.wait_for_item("chat", "happened takeover web1");
    for item in ["happened takeover node01", "began node_down node01", "began single_copy web1"] {
        assert!(has(&message, item), "{item} is not in the same message: {message:#}");
    }
    assert_eq!([&message["sender"], &message["severity"]], ["node02", "critical"]);
    let takeover = message["items"].as_array().unwrap().iter().find(|item| says(item, "was taken over")).unwrap();
    assert_eq!(takeover["tags"], json!(["/*", "@channel", "equipa:ação"]));
    let account = takeover["text"].as_str().unwrap();
    assert!(cluster.ok("node02", "cardume why --json web1").contains(account) && says(&message, account));

    let mail = receivers.wait("ops@lab.test", |mail| says(mail, account));
    println!("{}", mail["text"].as_str().unwrap());
    assert!(says(&mail, "web1 [/* @channel equipa:ação]") && mail["subject"].as_str().unwrap().contains("CRITICAL"));
    eventually("the program has run", || {
        cluster.run("node02", "cat /tmp/tags").stdout.contains("/*\n@channel\nequipa:ação\n")
    });
    receivers.wait("stuck.hang", |_| true);
    assert!(!cluster.daemon_log("node02").contains("no result within"), "the others have waited for a timeout");
    assert_secrets_are_hidden(&cluster, "node02");
}

mod long {
    use super::*;
    use crate::http::{Request, User};

    fn targets(cluster: &Cluster, on: &str) -> Vec<Value> {
        let report: Value = serde_json::from_str(&cluster.ok(on, "cardume alert list --json")).unwrap();
        report["targets"].as_array().unwrap().clone()
    }

    #[test]
    fn the_next_master_delivers_what_was_not_acknowledged() {
        let cluster = formed_for_failover(2, true);
        let receivers = Receivers::start(&cluster);
        cluster.ok("client", "touch /tmp/late.hang");
        receivers.add("--webhook", "chat");
        receivers.add("--webhook", "late");
        receivers.add("--interval 1 --heartbeat", "alive");
        cluster.ok("node01", "cardume node maintenance on node02");
        receivers.wait_for_item("chat", "began node_maintenance node02");
        cluster.ok("node01", "cardume node maintenance off node02");
        receivers.wait_for_item("chat", "ended node_maintenance node02");
        assert!(says(&receivers.wait_for_item("chat", "began alert_failing"), "no result within 20 s"));
        eventually("the delivery is recorded", || targets(&cluster, "node01")[1]["pending"] == 0);

        cluster.kill("node01").unwrap();
        cluster.ok("client", "mv /tmp/late.hang /tmp/late.fail");
        receivers.wait("late.fail", |_| true);
        cluster.ok("client", "rm /tmp/late.fail");
        let message = receivers.wait_for_item("late", "began node_maintenance node02");
        assert!(message["sender"] == "node02" && has(&message, "ended node_maintenance node02"), "{message:#}");
        receivers.wait_for_item("chat", "ended alert_failing");
        receivers.wait_for_item("chat", "began node_down node01");
        cluster.start("node01").unwrap();
        receivers.wait_for_item("chat", "ended node_down node01");
        let count = |item| receivers.all("chat").iter().filter(|message| has(message, item)).count();
        assert_eq!(["began node_maintenance", "began node_down", "began no_quorum"].map(count), [1, 1, 0]);
        for node in SERVERS {
            receivers.wait("alive", |request| request["peer"] == cluster.at(node).address.to_string());
        }
        assert_secrets_are_hidden(&cluster, "node02");
    }

    #[test]
    fn any_server_that_is_left_tells_of_the_lost_majority() {
        let cluster = formed_for_failover(3, true);
        let receivers = Receivers::start(&cluster);
        receivers.add("--webhook", "chat");
        receivers.add("--interval 1 --heartbeat", "alive");
        // node03 gets only the servers' part of the new key.
        cluster.ok("node01", "gnt-node modify --master-capable=no node03");
        cluster.ok("node01", "gnt-cluster renew-crypto --new-cluster-key");
        cluster
            .wait_for_status("node01", "the witness' vote", WAIT_TIMEOUT, |it| it.voters.contains("witness"))
            .unwrap();
        cluster.ok("node01", "gnt-cluster redist-conf");
        let told = |by: &str, item| receivers.wait("chat", |message| message["sender"] == by && has(message, item));

        for (lost, left) in [("node02", "node01"), ("node01", "node02")] {
            if cluster.master("node01") != "node01" {
                cluster.ok("node01", "gnt-cluster master-failover");
            }
            cluster.kill("witness").unwrap();
            cluster.kill(lost).unwrap();
            told(left, "began no_quorum");
            let heartbeats = receivers.all("alive").len();
            told("node03", "began no_quorum");
            cluster.at("node03").kill_daemon().unwrap();
            cluster.refused(left, "cardume alert list", 11, &[]);
            assert_eq!(receivers.all("alive").len(), heartbeats);
            cluster.start("witness").unwrap();
            cluster.start(lost).unwrap();
            told(left, "ended no_quorum");
            told("node03", "ended no_quorum");
            eventually("heartbeats resume", || receivers.all("alive").len() > heartbeats);
            eventually("all nodes are back", || cluster.run(lost, "cardume status").code() == 0);
            receivers.received.lock().clear();
        }
    }

    #[test]
    fn a_planned_shutdown_and_the_next_boot_are_no_loss_of_the_majority() {
        let cluster = formed_for_failover(2, true);
        let receivers = Receivers::start(&cluster);
        receivers.add("--webhook", "chat");
        cluster.ok("node01", "cardume cluster shutdown --force");
        // Each refusal comes after seconds of waiting for a master.
        let outlast_an_election =
            |times| (0..times).for_each(|_| cluster.refused("node01", "cardume alert list", 11, &[]));
        cluster.stop("node02").unwrap();
        cluster.stop("witness").unwrap();
        outlast_an_election(5);
        cluster.stop("node01").unwrap();
        cluster.start("node01").unwrap();
        cluster.wait_for_daemon("node01").unwrap();
        outlast_an_election(8);
        cluster.start("node02").unwrap();
        cluster.start("witness").unwrap();
        eventually("a test is delivered", || cluster.run("node01", "cardume alert test chat").code() == 0);
        receivers.wait("chat", |message| says(message, "This is a test"));
        assert!(!receivers.all("chat").iter().any(|message| has(message, "began no_quorum")));
    }

    #[test]
    fn an_open_problem_is_told_to_a_new_target_and_after_a_silence() {
        let cluster = formed(2, true);
        let receivers = Receivers::start(&cluster);
        let item = "began node_maintenance node02";
        receivers.add("--webhook", "ended");
        receivers.add("--webhook", "expired");
        cluster.ok("node01", "cardume alert silence --for 1h ended");
        cluster.ok("node01", "cardume alert silence --for 1h --code node_maintenance --object node02 expired");
        cluster.ok("node01", "cardume node maintenance on node02");
        eventually("the problem is recorded", || {
            cluster.ok("node01", "cardume events --json").contains("node_maintenance")
        });
        receivers.add("--webhook", "new");
        receivers.wait_for_item("new", item);
        assert!(!["ended", "expired"].iter().flat_map(|to| receivers.all(to)).any(|message| has(&message, item)));
        let list = cluster.ok("witness", "cardume alert list");
        assert!(list.contains("by root: node_maintenance alerts about node02 to 'expired'."), "{list}");

        cluster.ok("node01", "cardume alert silence --end ended; cardume alert remove new");
        receivers.wait_for_item("ended", item);
        cluster.ok("node01", "cardume alert silence --for 2 --code node_maintenance --object node02 expired");
        receivers.wait_for_item("expired", item);
        cluster.ok("node01", "cardume node maintenance off node02");
        receivers.wait_for_item("expired", "ended node_maintenance");
        assert!(!receivers.all("new").iter().any(|message| has(message, "ended node_maintenance")));
    }

    #[test]
    fn a_test_shows_what_is_wrong_with_a_target() {
        let cluster = formed(2, true);
        let receivers = Receivers::start(&cluster);
        let address = receivers.address;
        let alert = |line: &str| cluster.ok("node01", &format!("cardume alert {line}"));
        receivers.add_mail("implicit", "s3cret é", " --smtp-tls implicit --ca-file /tmp/ca.crt");
        alert(&format!("add --mail relay@lab.test --smtp-server {address} --smtp-tls none relay"));
        alert(&format!("add --webhook - --ca-file /tmp/ca.crt login <<.\nhttps://a:s3cret%21@{address}/login\n."));
        for (name, to) in [("implicit", "implicit@lab.test"), ("relay", "relay@lab.test"), ("login", "login")] {
            alert(&format!("test --node node02 {name}"));
            receivers.wait(to, |message| says(message, "This is a test") && says(message, "Sent by node02"));
        }
        assert_eq!(receivers.all("login")[0]["login"], "Basic YTpzM2NyZXQh");

        receivers.add_mail("password", "s3cret", " --ca-file /tmp/ca.crt");
        receivers.add_mail("clear", "s3cret é", ":25");
        receivers.add_mail("issuer", "s3cret é", "");
        alert(&format!("add --webhook https://{address}/s3cret untrusted"));
        cluster.ok("node01", "cp /bin/true /tmp/page; cp /bin/true /tmp/open; chmod 777 /tmp/open");
        alert("add --command /tmp/page pager");
        for (line, words) in [
            ("test password", "535"),
            ("test clear", "STARTTLS"),
            ("test issuer", "UnknownIssuer"),
            ("test untrusted", "UnknownIssuer"),
            ("test --node node02 pager", "No such file"),
            ("test --node witness pager", "A witness sends no alerts"),
            ("add --command /tmp/open x", "others than root"),
            ("add --command /tmp/page pager", "already"),
            ("add --command /tmp/page 'a b'", "letters, digits"),
            ("silence --for 1h --code nodedown", "node_down"),
            ("silence --for 1h --object node09", "node09"),
            ("silence --for 400d", "silence-duration"),
        ] {
            cluster.fails(&format!("cardume alert {line}"), &[words]);
        }
        assert!(alert("list --json").contains("UnknownIssuer"), "a failed test is remembered");
        assert_secrets_are_hidden(&cluster, "node01");
    }

    #[test]
    fn a_remote_administrator_reaches_only_what_root_has_named() {
        let cluster = formed(2, true);
        let receivers = Receivers::start(&cluster);
        let (address, user) = (receivers.address, User::with_role(&cluster, "admin"));
        let send = |method, path: &str, body: Value| {
            user.send(&cluster.at("node02"), &Request::new(method, format!("/2/alerts{path}"), body)).unwrap()
        };
        let channels = [
            ("chat", json!({"webhook": {"url": format!("http://{address}/chat/s3cret")}})),
            ("mail", json!({"mail": {"to": "a@lab.test", "server": address}})),
            ("pager", json!({"command": {"program": "/usr/bin/true"}})),
        ];
        let add =
            |path| channels.each_ref().map(|(name, it)| send("POST", path, json!({"name": name, "channel": it})).0);
        assert_eq!(add("/targets"), [400; 3]);
        cluster.ok("node01", &format!("cardume allowed-path add http://{address}"));
        receivers.add_mail("ops", "s3cret é", " --ca-file /tmp/ca.crt");
        assert_eq!(add("/targets?dry-run=1"), [400; 3]);
        assert_eq!(add("/targets"), [200, 200, 400]);

        assert_eq!(send("POST", "/targets/chat/test", Value::Null).0, 200);
        receivers.wait("chat", |message| says(message, "This is a test"));
        assert_eq!(send("PUT", "/silences", json!({"scope": {"target": "chat"}, "duration_s": 600})).0, 200);
        let (_, list) = send("GET", "", Value::Null);
        assert!(list.contains("rapi:tester") && !list.contains(SECRET), "{list}");
        assert_eq!(send("DELETE", "/silences?target=chat", Value::Null).0, 200);
        assert_eq!([(); 2].map(|()| send("DELETE", "/targets/chat", Value::Null).0), [200, 404]);
        User::with_role(&cluster, "operate");
        eventually("the role has changed", || send("DELETE", "/targets/chat", Value::Null).0 == 403);
        assert_eq!(targets(&cluster, "node01").len(), 2);
    }
}
