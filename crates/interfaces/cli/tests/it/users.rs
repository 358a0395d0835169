//! `cardume user` and `cardume token`.

use model::user::{UserChange, UserRole};
use protocol::users::{PASSWORD_HASH_PREFIX, TokenInfo, UserInfo, UserReport};
use protocol::wire::Request;
use serde_json::{Value, json};

use crate::common::{self, CommandOutput, FakeDaemon, Reply, at};

/// Starts a daemon that has the user alice with one token, and accepts every change.
fn daemon() -> FakeDaemon {
    let (user, role, ctime) = ("alice".to_owned(), UserRole::Admin, at(0));
    let report = UserReport {
        users: vec![UserInfo {
            name: user.clone(),
            role,
            password: true,
            owner: false,
            totp: false,
            sessions: 0,
            own_role: None,
            groups: Vec::new(),
            directory: None,
            expires: None,
            lapse: None,
            ctime,
            mtime: at(1),
        }],
        grants: Vec::new(),
        tokens: vec![TokenInfo { user, name: "ci".into(), role, ctime, expires: None, expired: false }],
        history: Vec::new(),
        directories: Default::default(),
    };
    FakeDaemon::start(move |request| Reply::Ok(if *request == Request::Users { json!(report) } else { Value::Null }))
}

fn with_input(daemon: &FakeDaemon, line: &[&str], input: &str) -> CommandOutput {
    let mut session = common::session(daemon.socket());
    session.input = Some(Box::new(std::io::Cursor::new(input.to_owned())));
    common::run(session, line)
}

fn changes(daemon: &FakeDaemon) -> Vec<UserChange> {
    let change = |request| if let Request::ChangeUser { change, .. } = request { Some(change) } else { None };
    daemon.requests().into_iter().filter_map(change).collect()
}

#[test]
fn the_daemon_gets_only_hashes() {
    let daemon = daemon();
    let line = ["user", "add", "bob", "--role", "operate"];
    with_input(&daemon, &line, "correct horse\n").is(0, "User 'bob': added with role operate.\n", "");
    let made = daemon.run(&["token", "create", "bob", "ci", "--expires-in", "2d"]);
    let digits = made.out.trim().strip_prefix("cardume_api_").unwrap();
    assert_eq!(digits.len(), 64);
    let sent = json!(changes(&daemon));
    assert!(sent[0]["add"]["password_hash"].as_str().unwrap().starts_with(PASSWORD_HASH_PREFIX), "{sent}");
    assert_eq!(sent[1]["create_token"]["lifetime_s"], 172_800);
    assert!(!sent.to_string().contains("horse") && !sent.to_string().contains(digits), "{sent}");
}

#[test]
fn bad_input_changes_nothing() {
    let daemon = daemon();
    let long = "x".repeat(1025);
    for (line, input, words) in [
        (&["user", "add", "bob"][..], "\n", "empty"),
        (&["user", "add", "bob"], &long, "password-length"),
        (&["user", "add", "alice"], "pw\n", "already"),
        (&["user", "add", "root"], "pw\n", "reserved"),
        (&["user", "modify", "alice"], "", "Nothing to change"),
        (&["user", "modify", "bob", "--password"], "pw\n", "not known"),
        (&["token", "create", "alice", "x", "--expires-in", "0"], "", "lifetime"),
        (&["token", "create", "alice"], "", "expects 2"),
        (&["token", "list", "bob"], "", "not known"),
    ] {
        let done = with_input(&daemon, line, input);
        assert!(done.code == 1 && done.out.is_empty() && done.err.contains(words), "{line:?}: {}", done.err);
    }
    assert_eq!(changes(&daemon), []);
}

#[test]
fn lists_are_tables_or_json() {
    let daemon = daemon();
    let users = "User|Role|Password|Tokens|Created|Modified\nalice|admin|Y|1|2026-11-23 05:02:47|2026-11-23 05:02:48\n";
    daemon.run(&["user", "list", "--separator=|"]).is(0, users, "");
    let refused = daemon.run(&["user", "list", "--separator", &"|".repeat(1025)]);
    assert!(refused.out.is_empty() && refused.err.contains("at most 1024 bytes"), "{}", refused.err);
    let tokens: Value = serde_json::from_str(&daemon.run(&["token", "list", "--json"]).out).unwrap();
    let token = json!({
        "user": "alice", "name": "ci", "role": "admin", "ctime": 1_795_410_167.0, "expires": null, "expired": false,
    });
    assert_eq!(tokens, json!([token]));
}

#[test]
fn a_short_password_is_accepted_with_a_warning() {
    let done = with_input(&daemon(), &["user", "add", "bob"], "a\n");
    assert!(done.code == 0 && done.err.contains("at least 8 characters"), "{done:?}");
}
