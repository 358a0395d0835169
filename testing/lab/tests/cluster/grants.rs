//! Users whose rights come from grants. They ask node02, which is not the master.

use serde_json::{Value, json};

use crate::http::{Request, User};
use crate::support::*;

/// The instance that is not granted. `web` is ambiguous only for those who see it.
const HIDDEN: &str = "web.payroll.org";
const OWN: &str = "web.class.org";

/// The routes that a grant opens below `/2/instances/{instance}`.
const OPEN_ON_INSTANCE: &str = "GET , GET /tags, GET /snapshots, GET /replicas, GET /uptime, GET /load, GET /graphs, \
    GET /history, GET /boot-test-picture, \
    GET /why, GET /serial, GET /screen, PUT /startup, PUT /shutdown, POST /reboot, PUT /migrate, \
    PUT /failover, PUT /freeze, PUT /thaw, POST /snapshots, DELETE /snapshots/{snapshot}, \
    POST /snapshots/{snapshot}/rollback, DELETE /rollback, PUT /modify, POST /disk/{disk}/grow, DELETE ";
/// The other routes that do not refuse the role `none`.
const OPEN: &str = "GET /, GET /2, GET /version, GET /2/features, GET /2/openapi.json, GET /2/session/readiness, \
    POST /2/session, GET /2/session, DELETE /2/session, PUT /2/session/totp, PUT /2/session/password, GET /2/users, \
    GET /2/health, GET /2/events, GET /2/events/stream, GET /2/uptime, GET /2/instances, GET /2/query/{resource}, \
    PUT /2/query/{resource}, GET /2/query/{resource}/fields, GET /2/jobs, GET /2/jobs/{job}, GET /2/jobs/{job}/wait, \
    POST /2/session/providers/{directory}, POST /2/session/providers/{directory}/code, \
    DELETE /2/jobs/{job}, GET /2/backups/boot-tests";
/// The routes that a grant opens and that a project's member does not get, and the other way round.
const NOT_FOR_MEMBERS: [&str; 5] = ["/migrate", "/failover", "/freeze", "/thaw", "/grow"];
const ONLY_FOR_MEMBERS: [&str; 2] = ["GET /2/projects", "POST /2/projects/{project}/instances"];

pub struct Client<'a> {
    cluster: &'a Cluster,
    user: User,
}

impl<'a> Client<'a> {
    /// `arguments` are those of `cardume token create`.
    pub fn new(cluster: &'a Cluster, arguments: &str) -> Self {
        let token = cluster.ok("node01", &format!("cardume token create {arguments}"));
        Self { cluster, user: User::with_token(cluster, token.trim()) }
    }

    /// Sends `METHOD URL`. No reply may name the hidden instance, unless the request does.
    fn send(&self, line: &str, body: &Value) -> (u16, String) {
        let (method, url) = line.split_once(' ').unwrap();
        let request = Request::new(method, url, if body.is_null() { String::new() } else { body.to_string() });
        let reply = self.user.fetch(&self.cluster.at("node02"), &request).unwrap();
        assert!(line.contains(HIDDEN) || !reply.1.contains("payroll"), "{line}: {reply:?}");
        reply
    }

    fn status(&self, line: &str) -> u16 {
        self.send(line, &Value::Null).0
    }

    fn ok(&self, line: &str, body: &Value) -> Value {
        let (status, reply) = self.send(line, body);
        assert_eq!(status, 200, "{line}: {reply}");
        serde_json::from_str(&reply).unwrap_or(reply.into())
    }

    pub fn get(&self, url: &str) -> Value {
        self.ok(&format!("GET {url}"), &Value::Null)
    }

    pub fn instances(&self) -> Vec<Value> {
        self.get("/2/instances").as_array().unwrap().iter().map(|instance| instance["id"].clone()).collect()
    }

    pub fn run_job(&self, line: &str, body: &Value) -> Value {
        let id = self.ok(line, body);
        self.cluster.run("node01", &format!("cardume job watch {id}"));
        self.get(&format!("/2/jobs/{id}"))
    }
}

fn with_two_instances() -> Cluster {
    let cluster = formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 8m -n node02:node01 --tags class {OWN}"));
    cluster.ok("node01", "cardume user add --role none --no-password ana");
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 8m -n node02:node01 {HIDDEN}"));
    cluster
}

/// Returns a valid request for a route, so that only the rights can refuse it. A job is only previewed.
fn request(route: &str, operation: &Value, instance: &str, job: &str) -> (String, Value) {
    let parts = route.split('/').map(|part| match part {
        "{instance}" => instance,
        "{job}" => job,
        "{resource}" => "instance",
        "{node}" => "node02",
        "{user}" => "ana",
        "{project}" => "class",
        "{snapshot}" => "first",
        other if other.starts_with('{') => "0",
        other => other,
    });
    let takes =
        |name: &str| operation["parameters"].as_array().is_some_and(|all| all.iter().any(|one| one["name"] == name));
    let arguments = [("preview", "?preview=1"), ("bulk", "?bulk=1"), ("fields", "?fields=name")];
    let query = arguments.into_iter().find(|(name, _)| takes(name)).map_or("", |(_, query)| query);
    let body = match route {
        "POST /2/instances/{instance}/snapshots" => json!({"name": "second"}),
        "POST /2/instances/{instance}/disk/{disk}/grow" => json!({"amount": 8}),
        "POST /2/projects/{project}/instances" => json!({"source_name": "base", "instance_name": "new"}),
        _ => Value::Null,
    };
    (Vec::from_iter(parts).join("/") + query, body)
}

#[test]
fn a_users_texts_and_requests_cost_others_nothing() {
    let cluster = &with_two_instances();
    cluster.ok("node01", "cardume user grant --role admin --tag class ana");
    let (ana, revoked) = (Client::new(cluster, "ana all"), Client::new(cluster, "ana old"));
    cluster.ok("node01", "cardume token revoke ana old");
    (0..12).for_each(|_| assert_eq!(revoked.status("GET /2/instances"), 401));

    let (modify, snapshot) = (format!("PUT /2/instances/{OWN}/modify"), format!("POST /2/instances/{OWN}/snapshots"));
    let named = |name: &str| json!({"disks": [["modify", 0, {"name": name}]]});
    for (line, body, words) in [
        (&modify, named(&"x".repeat(250_000)), "'device-name-length'"),
        (&modify, named("x\u{1b}[2J\nNothing will be lost."), "control character"),
        (&snapshot, json!({"snapshot_name": "x".repeat(250_000)}), "'snapshot-name-length'"),
    ] {
        let (status, reply) = ana.send(line, &body);
        assert!(status == 400 && reply.contains(words), "{status} {reply:.300}");
    }
    assert!(!cluster.table("node01", "job", "summary").concat().concat().contains("SNAPSHOT_CREATE"));

    let job = ana.run_job(&modify, &named("data"))["id"].clone();
    cluster.ok("node01", &format!("cardume job archive {job} && cardume job info {job}"));
    let files = cluster.ok("node01", &format!("cd /var/lib/cardume/job-archive && grep -rl '^{{\"id\":{job},'"));
    assert_eq!(files, "users/ana/current.jsonl\n");
}

#[test]
fn every_route_hides_what_was_not_granted() {
    let cluster = &with_two_instances();
    let own_job = cluster.submit(&format!("cardume snapshot create --submit {OWN} first"));
    let hidden_job = cluster.submit(&format!("cardume snapshot create --submit {HIDDEN} first"));
    // The job of an admin has the hidden name in a parameter.
    cluster.submit(&format!("cardume instance modify --submit --net add:network={HIDDEN} {OWN}"));
    cluster.wait_for_jobs("node01");
    cluster.ok("node01", "cardume user add --role operate --no-password otto");
    cluster.ok("node01", "cardume user grant --role admin --tag class otto");
    let operator = Client::new(cluster, "otto all");
    cluster.ok("node01", "cardume user grant --role admin --tag class ana");
    let (admin, reader) = (Client::new(cluster, "ana all"), Client::new(cluster, "--role read ana reader"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --no-start -B template=yes base"));
    for line in [
        "user add --role none --no-password mia",
        "user add --role none --no-password payroll-clerk",
        "project add --networks '' --members mia,payroll-clerk --templates base class",
        "project add --networks '' --members payroll-clerk payroll",
        &format!("project assign --member mia {OWN} class"),
        &format!("project assign --member payroll-clerk {HIDDEN} class"),
    ] {
        cluster.ok("node01", &format!("cardume {line}"));
    }
    let member = Client::new(cluster, "mia all");

    let (document, mut about_hidden) = (admin.get("/2/openapi.json"), Vec::new());
    let on_instance = OPEN_ON_INSTANCE.split(", ").map(|route| route.replace(' ', " /2/instances/{instance}"));
    let mut open = std::collections::BTreeSet::from_iter(on_instance.chain(OPEN.split(", ").map(String::from)));
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let route = format!("{} {path}", method.to_uppercase());
            let is_open = open.remove(&route);
            if path == "/2/events/stream" {
                continue;
            }
            let (line, body) = request(&route, operation, "web", &own_job);
            let (status, reply) = admin.send(&line, &body);
            let is_refused = !is_open || route == "DELETE /2/jobs/{job}";
            assert!((status == 403) == is_refused && status != 404 && status < 500, "{line}: {status} {reply}");
            let is_refused = is_refused && !ONLY_FOR_MEMBERS.contains(&route.as_str())
                || path.contains("{instance}") && NOT_FOR_MEMBERS.iter().any(|end| path.ends_with(end));
            let (status, reply) = member.send(&line, &body);
            assert!((status == 403) == is_refused && status != 404 && status < 500, "{line}: {status} {reply}");
            if !["anyone", "read"].contains(&operation["x-role"].as_str().unwrap()) {
                assert_eq!(reader.send(&line, &body).0, 403, "{line}");
            }
            let (line, body) = request(&route, operation, HIDDEN, &hidden_job);
            if ["admin", "owner"].contains(&operation["x-role"].as_str().unwrap()) {
                assert_eq!(operator.send(&line, &body).0, 403, "{line}");
            }
            if path.contains("{job}") {
                for client in [&admin, &member] {
                    assert_eq!(client.send(&line, &body).0, if is_open { 404 } else { 403 }, "{line}");
                }
            } else if path.contains("{instance}") {
                let misspelt = line.replace(HIDDEN, "web.payrol.org");
                for line in [line.replace("?preview=1", ""), misspelt, line] {
                    let reply = admin.send(&line, &body);
                    assert_eq!(reply.0, if is_open { 404 } else { 403 }, "{line}: {reply:?}");
                    let (status, text) = member.send(&line, &body);
                    assert_eq!((status, text.replace("'mia'", "'ana'")), reply, "{line}");
                    about_hidden.push((line, body.clone(), reply));
                }
            }
        }
    }
    assert!(open.is_empty(), "no such routes: {open:?}");

    for resource in protocol::wire::Resource::ALL {
        let name = json!(resource).as_str().unwrap().to_owned();
        let fields = admin.get(&format!("/2/query/{name}/fields"));
        let fields = Vec::from_iter(fields["fields"].as_array().unwrap().iter().map(|field| &field["name"]));
        let is_listed = ["instance", "snapshot", "job", "image"].contains(&name.as_str());
        for some in fields.chunks(100) {
            for client in [&admin, &member] {
                let (status, reply) = client.send(&format!("PUT /2/query/{name}"), &json!({ "fields": some }));
                assert_eq!(status, if is_listed { 200 } else { 403 }, "{name}: {reply}");
            }
        }
    }
    for list in ["/2/instances", "/2/jobs?bulk=1", "/2/events?last=1", "/2/health", "/2/uptime", "/metrics"] {
        for reply in [&admin, &member].map(|client| client.get(list).to_string()) {
            assert!(reply.contains(OWN) && !reply.contains("node_state"), "{list}: {reply}");
        }
    }
    for wider in [
        json!({"nics": [{"action": "add", "index": -1}]}),
        json!({"hvparams": {"cdrom_image_path": "/srv/other.iso"}}),
        json!({"beparams": {"ha_priority": 9}}),
        json!({"osparams": {"key": "value"}}),
        json!({"ignore_ipolicy": true}),
        json!({"priority": -20}),
        json!({"depends": [[hidden_job, []]]}),
    ] {
        assert_eq!(
            [&admin, &member].map(|client| client.send("PUT /2/instances/web/modify", &wider).0),
            [403; 2],
            "{wider}"
        );
    }

    assert_eq!(admin.send("PUT /2/instances/web/shutdown", &json!({"timeout": 601})).0, 403);

    let follow = Request::new("GET", "/2/events/stream?last=99", "");
    let streams = [&admin, &member].map(|client| client.user.open(&cluster.at("node02"), &follow).unwrap());
    cluster.ok("node01", &format!("cardume instance remove -f {HIDDEN}"));
    for (line, body, reply) in about_hidden {
        assert_eq!(admin.send(&line, &body), reply, "{line}");
    }
    assert_eq!(admin.run_job("PUT /2/instances/web/shutdown", &Value::Null)["status"], "success");
    assert_eq!(cluster.status_of("node01", OWN).as_deref(), Some("ADMIN_down"));

    cluster.ok("node01", "cardume user revoke --tag class ana");
    cluster.ok("node01", "cardume project modify --members '' class");
    for (client, stream) in [&admin, &member].into_iter().zip(streams) {
        assert_eq!(client.instances(), [""; 0]);
        assert_eq!(client.status(&format!("GET /2/jobs/{own_job}")), 404);
        let events = std::io::read_to_string(stream).unwrap();
        assert!(events.contains(OWN) && events.contains("event: end") && !events.contains("payroll"), "{events}");
    }
}

mod long {
    use super::*;

    #[test]
    fn the_wait_for_a_job_outlasts_a_change_of_master() {
        let cluster = &with_two_instances();
        let ana = Client::new(cluster, "ana all");
        cluster.ok("node01", "cardume user grant --role operate --tag class ana");
        cluster.ok("node01", "cardume filter add --action PAUSE");
        let job = ana.ok("PUT /2/instances/web/shutdown", &Value::Null);
        let known = json!({"previous_job_info": ["queued"], "previous_log_serial": 1000});
        std::thread::scope(|scope| {
            // It takes 10 s, which is longer than a request waits for an election.
            let wait = scope.spawn(|| ana.ok(&format!("GET /2/jobs/{job}/wait"), &known));
            std::thread::sleep(std::time::Duration::from_secs(2));
            cluster.ok("node02", "cardume cluster master-failover");
            assert_eq!(wait.join().unwrap(), Value::Null);
        });
    }

    #[test]
    fn rights_stay_with_their_instance_and_end_for_a_waiting_job() {
        let cluster = &with_two_instances();
        let root = |line: &str| cluster.ok("node01", &format!("cardume {line}"));
        let (ana, limited) = (Client::new(cluster, "ana all"), Client::new(cluster, "--role none ana ci"));
        cluster.fails("cardume user grant --role read --tag class --token ci ana", &["to the user first"]);
        root("user grant --role operate --tag class ana");
        assert_eq!(limited.instances(), [""; 0]);
        root("user grant --role read --tag class --token ci ana");
        assert_eq!(limited.instances(), [OWN]);
        assert_eq!(
            [limited.status("PUT /2/instances/web/shutdown"), ana.status("GET /2/instances/web/serial")],
            [403; 2]
        );

        root(&format!("instance clone {OWN} copy"));
        assert_eq!(ana.instances(), [OWN]);

        let hook = format!("printf '#!/bin/sh\\necho busy with {HIDDEN}; exit 1' >check && chmod +x check");
        cluster.ok(
            "node01",
            &format!("mkdir -p /run/hooks/instance-reboot-pre.d && cd /run/hooks/instance-reboot-pre.d && {hook}"),
        );
        let refused = ana.run_job("POST /2/instances/web/reboot", &Value::Null);
        assert!(refused["opresult"].to_string().contains("busy with (another instance)"), "{refused}");

        let filter =
            root(r#"filter add --action PAUSE --predicates '[["opcode", ["=", "OP_ID", "OP_INSTANCE_SHUTDOWN"]]]'"#);
        let [cancelled, waiting] = [(); 2].map(|()| ana.ok("PUT /2/instances/web/shutdown", &Value::Null));
        assert_eq!(ana.ok(&format!("DELETE /2/jobs/{cancelled}"), &Value::Null)[0], true);
        root("user grant --role read --tag class ana");
        root(&format!("filter delete {}", filter.trim()));
        cluster.wait_for_jobs("node01");
        assert_eq!(ana.get(&format!("/2/jobs/{waiting}"))["opcause"][0]["reason"], "not_granted");
        assert_eq!(cluster.status_of("node01", OWN).as_deref(), Some("running"));

        root("user grant --role admin --instance copy ana");
        root("instance rename --no-name-check --no-ip-check copy renamed");
        cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 copy"));
        assert_eq!(ana.instances(), ["renamed", OWN]);
        assert_eq!(ana.run_job("DELETE /2/instances/renamed", &Value::Null)["status"], "success");
        assert_eq!(ana.instances(), [OWN]);

        // The backup has the tag, whose removal was a revocation.
        cluster.ok("node01", "mkdir /run/repository");
        root("backup target add --generate-key --key-file /run/key --node node01 local /run/repository");
        root(&format!("backup run {OWN}"));
        root(&format!("instance remove-tags {OWN} class"));
        let restore = format!("backup restore -f {OWN}");
        root(&restore);
        assert_eq!(ana.instances(), [""; 0]);
        root(&format!("user grant --role read --instance {OWN} ana"));
        root(&restore);
        assert_eq!(ana.instances(), [OWN]);

        // A grant also adds to a cluster role.
        root("user modify --role read ana");
        root("user grant --role operate --instance copy ana");
        assert_eq!(ana.run_job("PUT /2/instances/copy/shutdown", &Value::Null)["status"], "success");
        assert_eq!(
            [ana.status(&format!("PUT /2/instances/{HIDDEN}/shutdown")), ana.status("GET /2/nodes")],
            [403, 200]
        );
    }
}
