//! Signing in through Samba and OpenLDAP, by the remote API. `web::long::directories` does it in a browser.

use nix::sys::signal::Signal;

use super::*;

fn root(cluster: &Cluster, line: &str) -> String {
    cluster.ok("node02", &format!("cardume {line}"))
}

fn status(cluster: &Cluster, token: &str, line: &str) -> u16 {
    request(cluster, token, line, &Value::Null).0
}

/// Returns the name and the role of a session.
fn who(cluster: &Cluster, token: &str) -> String {
    let mut session = Value::Null;
    // The node that answers this may not have the newest session's user yet.
    eventually("the session", || {
        session = request(cluster, token, "GET /2/session", &Value::Null).1;
        session["user"].is_string()
    });
    format!("{} {}", session["user"], session["role"]).replace('"', "")
}

fn as_member(cluster: &Cluster, user: &str) -> Result<String, (u16, String)> {
    sign_in(cluster, &format!("{user}@school"), &samba_password(user))
}

fn add_school(cluster: &Cluster, options: &str) -> String {
    let (password, url) = (samba_password("reader"), format!("ldaps://{}", address(cluster)));
    format!(
        "echo {password} | cardume directory add --kind ad --url {url} --account reader@school.example {options} school"
    )
}

#[test]
fn a_domain_controller_gives_identity_and_groups_and_takes_them_away() {
    let cluster = &formed(2, false);
    let _samba = start_samba(cluster);
    let fingerprint = samba_fingerprint(cluster);
    make_certificates(cluster);
    for trust in ["", "--ca-file /tmp/ca.crt", &format!("--fingerprint {}", "0".repeat(64))] {
        cluster.fails(&add_school(cluster, trust), &["not trusted", &fingerprint.replace(':', "").to_lowercase()]);
    }
    let pinned = format!("--fingerprint {fingerprint} --recheck 1s");
    cluster.fails(&add_school(cluster, &pinned).replace("echo ", "echo wrong"), &["refuses the name or the password"]);
    cluster.fails(
        &add_school(cluster, &format!("{pinned} --base OU=Nowhere,DC=school,DC=example")),
        &["base does not exist"],
    );
    cluster.ok("node01", &add_school(cluster, &pinned));
    cluster.fails("cardume user add --no-password ana@school", &["belongs to that directory"]);

    assert_eq!(as_member(cluster, "ana").unwrap_err().0, 403);
    root(cluster, "user-group add --role operate --directory-group school:staff staff");
    root(cluster, "user-group add --role read --directory-group school:3b class");
    let trial: Value = serde_json::from_str(&root(cluster, "directory test --json school ana")).unwrap();
    let groups = ["Domain Users", "Staff", "Teachers", "Users"].map(|group| format!("school:{group}"));
    assert_eq!([&trial["user"]["directory_groups"], &trial["user"]["role"]], [&json!(groups), &json!("operate")]);
    assert!(!root(cluster, "user list").contains("ana"), "a test or a refused sign-in has added a user");
    for (user, password) in
        [("ana", ""), ("ana", "wrong"), ("an*", "Secret-of-ANA-1"), ("ana)(cn=*", "Secret-of-ANA-1")]
    {
        assert_eq!(sign_in(cluster, &format!("{user}@school"), password).unwrap_err().0, 401, "{user}:{password}");
    }
    assert_eq!(as_member(cluster, "dora").unwrap_err().0, 403);

    // The directory's olga is somebody else than the owner.
    cluster.ok("node01", "echo owner-password | cardume user add --owner olga");
    assert_eq!(who(cluster, &as_member(cluster, "olga").unwrap()), "olga@school operate");
    assert_eq!(sign_in(cluster, "olga", &samba_password("olga")).unwrap_err().0, 401);
    let as_owner = json!({"user": "olga@school", "password": samba_password("olga"), "owner": true});
    assert_eq!(request(cluster, "none", "POST /2/session", &as_owner).0, 403);

    let imported = root(cluster, "directory import --json --group class school");
    assert_eq!(serde_json::from_str::<Value>(&imported).unwrap(), json!(["bia@school", "caio@school", "eva@school"]));
    assert_eq!(who(cluster, &sign_in(cluster, "EVA@School", &samba_password("eva")).unwrap()), "eva@school read");

    let [ana, bia, caio] = ["ana", "bia", "caio"].map(|user| as_member(cluster, user).unwrap());
    let token = root(cluster, "token create bia@school laptop").trim().to_owned();
    assert_eq!([&ana, &bia, &caio, &token].map(|login| status(cluster, login, "GET /2/nodes")), [200; 4]);
    samba_tool(cluster, "user disable bia");
    samba_tool(cluster, "group removemembers Staff Teachers");
    for login in [&ana, &bia, &token] {
        eventually("the login has ended", || status(cluster, login, "GET /2/nodes") == 401);
    }
    assert_eq!((status(cluster, &caio, "GET /2/nodes"), as_member(cluster, "bia").unwrap_err().0), (200, 401));
    samba_tool(cluster, "user enable bia");
    as_member(cluster, "bia").unwrap();
    assert_eq!([&bia, &token].map(|login| status(cluster, login, "GET /2/nodes")), [401; 2]);

    // A user stays the same under another name, and the next holder of the old name inherits nothing.
    root(cluster, "user modify --role admin caio@school");
    samba_tool(cluster, "user rename caio --samaccountname=carlos --force-new-cn=carlos --upn=carlos@school.example");
    samba_tool(cluster, "user create caio Another-secret-1");
    samba_tool(cluster, "group addmembers 3b caio");
    assert_eq!(who(cluster, &sign_in(cluster, "carlos@school", &samba_password("caio")).unwrap()), "caio@school admin");
    assert_eq!(who(cluster, &sign_in(cluster, "caio@school", "Another-secret-1").unwrap()), "caio+2@school read");

    eventually("the audit trail has it all", || {
        let trail = root(cluster, "audit --json");
        ["directory add school", "user bia@school: disabled", "user eva@school: signed in"]
            .iter()
            .all(|it| trail.contains(it))
    });
    let export = root(cluster, "config export directories user_groups");
    for text in [export, cluster.daemon_log("node01"), cluster.daemon_log("node02"), root(cluster, "audit --json")] {
        assert!(!text.contains("Secret-of"));
    }
    root(cluster, "config export directories user_groups >/tmp/people.toml");
    root(cluster, "directory remove -f school");
    assert_eq!(status(cluster, &caio, "GET /2/nodes"), 401);
    let secret = format!("CARDUME_DIRECTORIES_SCHOOL_PASSWORD={}", samba_password("reader"));
    cluster.ok("node02", &format!("{secret} cardume config apply -f /tmp/people.toml"));
    assert_eq!(who(cluster, &as_member(cluster, "eva").unwrap()), "eva@school read");
}

#[test]
fn a_directory_that_hangs_affects_only_its_own_users() {
    let cluster = &formed(2, false);
    let samba = start_samba(cluster);
    cluster.ok("node01", &add_school(cluster, &format!("--fingerprint {} --recheck 1s", samba_fingerprint(cluster))));
    root(cluster, "user-group add --role read --directory-group school:3b class");
    cluster.ok("node01", "echo owner-password | cardume user add --owner olga");
    let session = as_member(cluster, "bia").unwrap();
    let token = root(cluster, "token create bia@school laptop").trim().to_owned();

    samba.signal(Signal::SIGSTOP).unwrap();
    let is_reported = || cluster.run("node02", "cardume status --json").stdout.contains("directory_failing");
    eventually("the problem", is_reported);
    std::thread::scope(|scope| {
        let attempts = Vec::from_iter((0..40).map(|_| scope.spawn(|| as_member(cluster, "caio"))));
        sign_in(cluster, "olga", "owner-password").unwrap();
        for attempt in attempts {
            let (status, text) = attempt.join().unwrap().unwrap_err();
            assert!(status == 503 && !text.contains(&address(cluster)), "{status} {text}");
        }
    });
    // The next master goes on without the directory, and so do those who are signed in, for the lifetime.
    root(cluster, "cluster master-failover");
    assert_eq!([&session, &token].map(|login| status(cluster, login, "GET /2/nodes")), [200; 2]);
    cluster.fails("cardume directory modify --lifetime 10s school", &["does not answer"]);
    root(cluster, "directory modify --no-check --lifetime 10s school");
    for login in [&session, &token] {
        eventually("the login has lapsed", || status(cluster, login, "GET /2/nodes") == 401);
    }

    samba.signal(Signal::SIGCONT).unwrap();
    eventually("the token works again", || status(cluster, &token, "GET /2/nodes") == 200);
    assert_eq!(status(cluster, &session, "GET /2/nodes"), 401);
    eventually("the problem has ended", || !is_reported());
    as_member(cluster, "caio").unwrap();
}

#[test]
fn openldap_is_reached_by_starttls_and_gets_no_empty_password() {
    let cluster = &formed(2, false);
    make_certificates(cluster);
    let (_slapd, address) = (serve(cluster, include_str!("slapd.sh"), 389), address(cluster));
    // Nothing listens on the first port.
    let servers = format!("--url ldaps://{address}:1636,ldap://{address} --ca-file /tmp/ca.crt");
    cluster.ok(
        "node01",
        &format!(
            "echo reader-secret | cardume directory add --kind ldap {servers} --account cn=reader,dc=example people"
        ),
    );
    root(cluster, "user-group add --role read --directory-group 'people:CN=outer, DC=example' all");
    assert_eq!(
        root(cluster, "directory import people"),
        "ana@people\nbia@people\n2 member(s) are users of the cluster.\n"
    );
    for user in ["ana", "bia"] {
        let name = format!("{user}@people");
        assert_eq!(who(cluster, &sign_in(cluster, &name, &format!("{user}-secret")).unwrap()), format!("{name} read"));
    }
    let anonymous = cluster.ok("client", &format!("ldapwhoami -x -H ldap://{address} -D uid=ana,dc=example -w ''"));
    assert_eq!((anonymous.trim(), sign_in(cluster, "ana@people", "").unwrap_err().0), ("anonymous", 401));

    let session = sign_in(cluster, "bia@people", "bia-secret").unwrap();
    let token = root(cluster, "token create bia@people laptop").trim().to_owned();
    root(cluster, "directory modify --filter '(!(uid=bia))' people");
    for login in [&session, &token] {
        eventually("the login has ended", || status(cluster, login, "GET /2/nodes") == 401);
    }
    // The filter may have been a mistake.
    root(cluster, "directory modify --filter '' people");
    eventually("the token works again", || status(cluster, &token, "GET /2/nodes") == 200);
    assert_eq!(status(cluster, &session, "GET /2/nodes"), 401);
}
