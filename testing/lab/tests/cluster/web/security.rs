//! Sign-in, roles and forged requests, with curl in place of a browser.

use std::time::{SystemTime, UNIX_EPOCH};

use super::ADD_ADMIN;
use crate::support::*;

/// A client with a cookie jar.
pub(super) struct Visitor<'a> {
    pub cluster: &'a Cluster,
    pub jar: &'a str,
}

pub(super) struct Reply {
    pub status: u16,
    /// The headers and the body.
    pub text: String,
}

impl Reply {
    #[track_caller]
    pub fn is(self, status: u16, words: &str) -> Self {
        assert!(self.status == status && self.text.contains(words), "expected {status} with '{words}':\n{}", self.text);
        self
    }

    pub fn value_of(&self, field: &str) -> String {
        self.text.split(&format!("name=\"{field}\" value=\"")).nth(1).unwrap().split('"').next().unwrap().to_owned()
    }
}

const OWN_ORIGIN: &str = "-H 'Origin: https://cluster01:5080'";

impl Visitor<'_> {
    pub fn send(&self, path: &str, options: &str) -> Reply {
        let jar = format!("-b /tmp/{0} -c /tmp/{0}", self.jar);
        let line = format!("curl -sik --noproxy '*' {jar} {options} 'https://cluster01:5080{path}'");
        let text = self.cluster.client().unwrap().exec(["sh", "-c", &line]).unwrap().stdout;
        Reply { status: text.split(' ').nth(1).unwrap().parse().unwrap(), text }
    }

    pub fn get(&self, path: &str) -> Reply {
        self.send(path, "")
    }

    pub fn sign_in(&self, form: &str) -> Reply {
        self.send("/ui/sign-in", &format!("{OWN_ORIGIN} -d '{form}'"))
    }

    fn csrf(&self) -> String {
        self.get("/ui/account").value_of("csrf")
    }

    pub fn post(&self, path: &str, form: &str) -> Reply {
        self.send(path, &format!("{OWN_ORIGIN} -d 'csrf={}&{form}'", self.csrf()))
    }

    pub fn token(&self) -> String {
        let jar = self.cluster.client().unwrap().exec(["cat", &format!("/tmp/{}", self.jar)]).unwrap().stdout;
        jar.split_whitespace().find(|word| word.starts_with("cardume_session_")).unwrap().to_owned()
    }
}

/// Returns one node without the console libraries, with the stopped instance vm1.
pub(super) fn cluster() -> Cluster {
    let cluster = up_configured(1, false, |config| config.daemon.push("--web-libraries=/run/missing".into()));
    let cluster = form(cluster, &["--lease=5000"]);
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --no-start vm1"));
    cluster
}

fn job_count(cluster: &Cluster) -> usize {
    cluster.table("node01", "job", "id").len()
}

#[test]
fn a_form_warns_before_it_ends_a_protection() {
    let cluster = formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 --no-start vm1 && {ADD_ADMIN}"));
    let (alice, form) = (Visitor { cluster: &cluster, jar: "alice" }, "/ui/do/instance-remove-replica");
    alice.sign_in("user=alice&password=secret");
    let jobs = job_count(&cluster);
    assert!(!alice.get(&format!("{form}?name=vm1&warned=1")).is(200, "").text.contains("name=\"warned\""));
    let page = alice.post(form, "name=vm1&node=node02").is(422, "This leaves vm1 with only one usable copy.");
    assert_eq!(job_count(&cluster), jobs);
    alice.post(form, &format!("name=vm1&node=node02&warned={}", page.value_of("warned"))).is(303, "");
    assert_eq!(job_count(&cluster), jobs + 1);
}

#[test]
fn a_form_destroys_only_what_it_has_shown() {
    let cluster = cluster();
    let (alice, form) = (Visitor { cluster: &cluster, jar: "alice" }, "/ui/do/instance-remove");
    cluster.ok("node01", ADD_ADMIN);
    alice.sign_in("user=alice&password=secret");
    let confirm = |page: Reply| alice.post(form, &format!("name=vm1&confirmed-vm1={}", page.value_of("confirmed-vm1")));
    let stale = alice.get(&format!("{form}?name=vm1"));
    cluster.ok("node01", &format!("gnt-instance remove -f vm1 && {ADD_FAKE} -t file -s 8m -n node01 --no-start vm1"));
    confirm(stale);
    cluster.wait_for_jobs("node01");
    confirm(alice.get(&format!("{form}?name=vm1")).is(200, "<li>Lost: disk 0 (8M).</li>")).is(303, "");
    cluster.wait_for_jobs("node01");
    assert!(cluster.table("node01", "instance", "name").is_empty());
}

#[test]
fn a_form_does_not_overwrite_what_somebody_else_has_changed() {
    let cluster = cluster();
    let alice = Visitor { cluster: &cluster, jar: "alice" };
    cluster.ok("node01", "echo first-secret | cardume user add --owner alice");
    cluster.ok("node01", "cardume alert add --command /bin/true pager");
    alice.sign_in("user=alice&password=first-secret");
    alice.post("/ui/owner", "password=first-secret").is(303, "set-cookie");
    for (form, name, revision, typed, change, refusal) in [
        ("instance-notes", "vm1", "notes_revision", "notes=mine", "instance modify --notes theirs", "you had read"),
        (
            "alert-command-change",
            "pager",
            "original-revision",
            "program=/bin/echo",
            "alert modify --command /bin/cat",
            "you had opened",
        ),
    ] {
        let path = format!("/ui/do/{form}");
        let open = || alice.get(&format!("{path}?name={name}")).is(200, revision).value_of(revision);
        let submit = |read: String| alice.post(&path, &format!("name={name}&{typed}&{revision}={read}"));
        let stale = open();
        cluster.ok("node01", &format!("cardume {change} {name}"));
        let reply = submit(stale);
        // A slow job is shown on a page of its own.
        cluster.wait_for_jobs("node01");
        let job = reply.text.split_whitespace().find(|word| reply.status == 303 && word.starts_with("/ui/jobs/"));
        assert!(job.map_or(reply.text.clone(), |job| alice.get(job).text).contains(refusal), "{}", reply.text);
        submit(open()).is(303, "");
    }
    cluster.wait_for_jobs("node01");
    assert_eq!(cluster.table("node01", "instance", "notes"), [["mine"]]);
}

#[test]
fn only_a_current_session_of_a_sufficient_role_changes_anything() {
    let cluster = cluster();
    let [alice, bob] = ["alice", "bob"].map(|jar| Visitor { cluster: &cluster, jar });
    alice.get("/").is(200, "\r\n\r\nnull");
    alice.send("/", "-L -H 'Accept: text/html,*/*'").is(303, "cardume user add --owner alice");
    cluster.ok("node01", &format!("{ADD_ADMIN} && echo secret | cardume user add bob"));
    alice.get("/ui/instances?q=a").is(303, "location: /ui/sign-in?next=%2Fui%2Finstances%3Fq%3Da");
    alice.send("/ui/sign-in", "-H 'Accept-Language: pt-BR,en;q=0.5'").is(200, "<h1>Entrar</h1>");
    let signed_in = alice.sign_in("user=alice&password=secret&next=//example.invalid/").is(303, "location: /ui/\r");
    signed_in
        .is(303, "; Secure; HttpOnly; SameSite=Lax")
        .is(303, "default-src 'none'; script-src 'self'; style-src 'self';");
    bob.sign_in("user=bob&password=secret&next=/ui/jobs").is(303, "location: /ui/jobs");
    let jobs = job_count(&cluster);

    // A reader.
    assert!(!bob.get("/ui/instances/VM1").is(200, "Stopped").text.contains("/ui/do/"));
    assert!(!bob.get("/ui/users").is(200, "bob").text.contains("alice"));
    for action in ["instance-start", "instance-remove", "node-maintenance-on", "job-kill"] {
        bob.post(&format!("/ui/do/{action}"), "name=vm1").is(403, "requires the role");
    }
    bob.send("/ui/images/new", &format!("{OWN_ORIGIN} -H 'X-CSRF-Token: {}' -X PUT -d x", bob.csrf())).is(403, "admin");
    bob.get("/ui/instances/vm1/serial/socket").is(403, "admin");
    bob.send("/2/instances/vm1/startup", &format!("-X PUT -H 'Authorization: Bearer {}'", bob.token()))
        .is(403, "operate");

    // Forged requests.
    let (start, csrf, foreign) = ("/ui/do/instance-start", alice.csrf(), "-H 'Origin: https://example.invalid'");
    for options in [
        format!("{OWN_ORIGIN} -d name=vm1"),
        format!("{OWN_ORIGIN} -d 'name=vm1&csrf={}'", bob.csrf()),
        format!("{foreign} -d 'name=vm1&csrf={csrf}'"),
        format!("-d 'name=vm1&csrf={csrf}'"),
    ] {
        alice.send(start, &options).is(403, "Nothing was done");
    }
    alice.send("/ui/images/new", &format!("{OWN_ORIGIN} -X PUT -d x")).is(403, "Nothing was done");
    alice.send("/ui/sign-in", &format!("{foreign} -d 'user=bob&password=secret'")).is(403, "Nothing was done");
    alice.send("/2/session", &format!("{foreign} -X POST")).is(403, "Cross-site");
    alice.send("/ui/instances/vm1/serial/socket", foreign).is(403, "Cross-site");
    alice.send("/2/instances/vm1/startup", "-X PUT").is(401, "Authentication required");
    alice.get(&format!("{start}?name=vm1&csrf={csrf}")).is(200, "cardume instance start vm1");
    alice.get("/ui/libraries/..%2F..%2Fvar/cache/cardume/web/axe.min.js").is(404, "");
    assert_eq!(job_count(&cluster), jobs);

    // Markup, in a job's error, in a form and in a URL.
    let (markup, escaped) = ("%3Cimg%20src=x%3E%22", "&lt;img src=x&gt;&quot;");
    alice.post(start, &format!("name={markup}"));
    for reply in [
        alice.get("/ui/jobs"),
        alice.get(&format!("/ui/jobs/{}", jobs + 1)),
        alice.get(&format!("/ui/instances?q={markup}")),
        alice.get(&format!("/ui/instances/{markup}")),
        alice.get(&format!("/ui/do/instance-remove?name={markup}")),
        alice.post("/ui/do/instance-tag", &format!("name=vm1&tag={markup}")),
    ] {
        assert!(
            !reply.text.contains("<img src=x") && (reply.text.contains(escaped) || reply.status == 303),
            "{}",
            reply.text
        );
    }

    alice.post(start, "name=vm1").is(303, "");
    eventually("vm1 runs", || cluster.status_of("node01", "vm1").as_deref() == Some("running"));
    assert_eq!(cluster.table("node01", "job", "user").last().unwrap(), &["rapi:alice"]);
    alice.get("/ui/instances/vm1/serial").is(501, "Consoles are not installed");

    // Ended logins.
    let cookie = format!("-H 'Cookie: __Host-cardume={}'", alice.token());
    alice.post("/ui/sign-out", "").is(303, "Max-Age=0");
    alice.send("/ui/", &cookie).is(303, "location: /ui/sign-in");
    alice.send(start, &format!("{cookie} {OWN_ORIGIN} -d 'name=vm1&csrf={csrf}'")).is(303, "location: /ui/sign-in");
    for ending in
        ["cardume user sign-out bob", "echo secret | cardume user modify bob --password", "cardume user remove bob"]
    {
        bob.sign_in("user=bob&password=secret").is(303, "set-cookie");
        bob.get("/ui/jobs").is(200, "Jobs");
        cluster.ok("node01", ending);
        bob.get("/ui/jobs").is(303, "location: /ui/sign-in");
    }
}

/// Computes a code with Python's standard library, as an implementation independent of ours.
fn totp(cluster: &Cluster, secret: &str, step: u64) -> String {
    let program = format!(
        "import base64, hmac; h = hmac.digest(base64.b32decode('{secret}'), ({step}).to_bytes(8, 'big'), 'sha1'); \
         print('%06d' % (int.from_bytes(h[h[-1] & 15:][:4], 'big') % 2**31 % 10**6), end='')"
    );
    cluster.ok("node01", &format!("/usr/bin/python3 -c \"{program}\""))
}

#[test]
fn totp_is_a_second_factor_and_wrong_attempts_are_limited() {
    let cluster = cluster();
    cluster.ok("node01", ADD_ADMIN);
    let [alice, other] = ["alice", "other"].map(|jar| Visitor { cluster: &cluster, jar });
    for visitor in [&alice, &other] {
        visitor.sign_in("user=alice&password=secret").is(303, "set-cookie");
    }
    let secret = alice.get("/ui/account").is(200, "<svg class=\"qr\"").value_of("secret");
    let current_step = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 30;
    let step = current_step();
    let [old, code, next] = [step - 5, step, step + 1].map(|step| totp(&cluster, &secret, step));
    alice.post("/ui/account", &format!("secret={secret}&password=wrong&code={code}")).is(403, "password is wrong");
    alice.post("/ui/account", &format!("secret={secret}&password=secret&code={old}")).is(403, "code is wrong");
    alice.post("/ui/account", &format!("secret={secret}&password=secret&code={code}")).is(303, "#done");

    other.sign_in("user=alice&password=secret").is(403, "Also enter the code");
    other.sign_in(&format!("user=alice&password=secret&code={old}")).is(403, "The code is wrong");
    other.sign_in(&format!("user=alice&password=wrong&code={next}")).is(403, "password is wrong");
    other.send("/2/instances", "-u alice:secret").is(401, "has TOTP");
    other.get("/ui/").is(303, "location: /ui/sign-in");
    other.sign_in(&format!("user=alice&password=secret&code={next}")).is(303, "set-cookie");
    other
        .sign_in(&format!("user=alice&password=secret&code={next}"))
        .is(409, "already used")
        .is(409, r#""one-time-code" required"#);
    other.post("/ui/account", &format!("password=secret&code={next}")).is(409, "already used");
    cluster.ok("node01", "cardume user reset-totp alice");
    other.sign_in("user=alice&password=secret").is(303, "set-cookie");

    // The user turns it on again, and off with an unused code.
    let [code, next] = [0, 1].map(|ahead| current_step() + ahead).map(|step| totp(&cluster, &secret, step));
    let sign_ins = || cluster.ok("node01", "cardume audit --kind sign_in --since 1d | grep -c success");
    let before = sign_ins();
    alice.post("/ui/account", &format!("secret={secret}&password=secret&code={code}")).is(303, "#done");
    alice.post("/ui/account", &format!("password=secret&code={next}")).is(303, "#done");
    assert_eq!(sign_ins(), before);
    other.sign_in("user=alice&password=secret").is(303, "set-cookie");

    let refused = (0..=10).take_while(|_| other.sign_in("user=alice&password=wrong").status == 403).count();
    assert!(refused <= 10);
    other.sign_in("user=alice&password=secret").is(429, "Too many wrong attempts");
    alice.get("/ui/jobs").is(200, "Jobs");

    let node = cluster.at("node01");
    let stored = [node.state_dir().join("raft/raft.redb"), node.daemon_log()].map(|path| std::fs::read(path).unwrap());
    for text in stored.iter().map(|bytes| String::from_utf8_lossy(bytes)) {
        assert!(text.contains("alice") && !text.contains(&secret) && !text.contains(&alice.token()));
    }
}

#[test]
fn a_mail_server_that_root_has_not_named_is_refused_at_its_field() {
    let cluster = cluster();
    let alice = Visitor { cluster: &cluster, jar: "alice" };
    cluster.ok("node01", ADD_ADMIN);
    alice.sign_in("user=alice&password=secret").is(303, "");
    alice
        .post("/ui/do/alert-mail", "target=ops&to=ops@example.invalid&server=mail.invalid&tls=starttls")
        .is(422, r#"id="note-server" role="alert">Only root"#);
}

#[test]
fn an_admin_manages_users_but_no_admins() {
    let cluster = cluster();
    let [alice, bob] = ["alice", "bob"].map(|jar| Visitor { cluster: &cluster, jar });
    cluster.ok("node01", ADD_ADMIN);
    alice.sign_in("user=alice&password=secret").is(303, "");
    alice.post("/ui/do/user-create", "user=bob&role=admin&password=one-secret").is(422, "Only root");
    alice.post("/ui/do/user-create", "user=bob&role=read&password=a").is(422, "easy to guess");
    alice.post("/ui/do/user-create", "user=bob&role=read&password=one-secret").is(303, "/ui/users");
    bob.sign_in("user=bob&password=one-secret").is(303, "");
    bob.send("/2/users/carol", "-X POST -u bob:one-secret").is(403, "admin");
    alice.post("/ui/do/user-role", "name=bob&role=operate").is(303, "/ui/users");
    bob.get("/ui/do/instance-start?name=vm1").is(200, "vm1");
    alice.post("/ui/do/user-password", "name=bob&password=two-secret").is(303, "/ui/users");
    bob.get("/ui/jobs").is(303, "/ui/sign-in");
    alice.send("/2/users/bob?dry-run=1", "-X DELETE -u alice:secret").is(400, "dry-run");
    bob.sign_in("user=bob&password=two-secret").is(303, "");
    alice.post("/ui/do/user-reset-totp", "name=alice").is(422, "your own TOTP");
    alice.post("/ui/do/user-remove", "name=alice").is(422, "Only root");
    alice.post("/ui/do/user-remove", "name=bob").is(303, "/ui/users");
    bob.get("/ui/jobs").is(303, "/ui/sign-in");
    assert_eq!(cluster.ok("node01", "cardume user history bob | grep -c rapi:alice"), "4\n");
}
