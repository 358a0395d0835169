//! Groups of users, and users and grants that expire. The requests go to node02, which is not the master.

use serde_json::{Value, json};

use crate::directories::{request, sign_in};
use crate::support::*;

#[test]
fn rights_come_from_groups_and_end_at_their_expiry() {
    let cluster = &formed(2, false);
    let root = |line: &str| cluster.ok("node01", &format!("cardume {line}"));
    let status = |token: &str, line: &str| request(cluster, token, line, &Value::Null).0;
    // A grant is read from the state of the node that is asked, which may be a moment behind.
    let becomes = |token: &str, line: &str, wanted| eventually(line, || status(token, line) == wanted);
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --tags class vm1"));
    cluster.ok("node01", "echo ana-password | cardume user add --role none --expires 2999-01-01 ana");
    root("user add --role none --no-password teo");
    let [ana, teo] = ["ana", "teo"].map(|user| root(&format!("token create {user} laptop")).trim().to_owned());
    let session = sign_in(cluster, "ana", "ana-password").unwrap();
    assert_eq!(status(&ana, "GET /2/instances/vm1"), 404);

    root("user-group add --role admin --member teo teachers");
    let by_teo = |line: &str, body: Value| request(cluster, &teo, line, &body).0;
    assert_eq!(by_teo("POST /2/user-groups/class", json!({"members": ["ana"]})), 200);
    assert_eq!(by_teo("PUT /2/user-groups/teachers", json!({"add_members": ["ana"]})), 409);
    assert_eq!(by_teo("PUT /2/user-groups/class/grants", json!({"role": "read", "tag": "class"})), 200);
    becomes(&ana, "GET /2/instances/vm1", 200);
    assert_eq!(status(&ana, "GET /2/nodes"), 403);
    root("user-group grant --role read --tag class --expires 2s class");
    becomes(&ana, "GET /2/instances/vm1", 404);
    assert!(root("user-group info class").contains("(expired)"));
    root("user-group grant --role read --tag class --expires 90d class");
    becomes(&session, "GET /2/instances/vm1", 200);

    root("user modify --expires 1h ana");
    let (_, opened) = request(cluster, "none", "POST /2/session", &json!({"user": "ana", "password": "ana-password"}));
    assert!((3000..=3600).contains(&opened["expires_in"].as_u64().unwrap()), "{}", opened["expires_in"]);
    root("user modify --expires now ana");
    assert_eq!([&ana, &session].map(|token| status(token, "GET /2/instances/vm1")), [401; 2]);
    assert_eq!(sign_in(cluster, "ana", "ana-password").unwrap_err().0, 401);
    root("user modify --expires never ana");
    becomes(&ana, "GET /2/instances/vm1", 200);
    assert_eq!(status(&session, "GET /2/instances/vm1"), 401);

    root("config export users user_groups >/tmp/people.toml");
    root("user-group remove teachers");
    assert_eq!(status(&teo, "GET /2/nodes"), 403);
    root("config apply -f /tmp/people.toml");
    assert_eq!(status(&teo, "GET /2/nodes"), 200);
}
