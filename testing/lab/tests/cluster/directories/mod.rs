//! Real directories on the lab's client: Samba as a domain controller, OpenLDAP, and an OpenID Connect provider.

mod long;

use std::time::Duration;

use lab::Running;
use serde_json::{Value, json};

use crate::alerts::MAKE_CERTIFICATES;
use crate::http::{Request, User};
use crate::support::*;

/// Where `scripts/directories.sh` installs the provider.
const PROVIDER: &str = "/var/cache/cardume/oidc-provider";
pub const CLIENT_SECRET: &str = "client s3cret+";
/// Samba creates a domain and two keys of 4,096 bits.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends `METHOD URL` to node02. A reply that is no JSON is returned as a text.
pub fn request(cluster: &Cluster, token: &str, line: &str, body: &Value) -> (u16, Value) {
    let (method, url) = line.split_once(' ').unwrap();
    let request = Request::new(method, url, if body.is_null() { String::new() } else { body.to_string() });
    let (status, reply) = User::with_token(cluster, token).fetch(&cluster.at("node02"), &request).unwrap();
    (status, serde_json::from_str(&reply).unwrap_or(reply.into()))
}

/// Returns a session's token, or the status and the text of the refusal.
pub fn sign_in(cluster: &Cluster, user: &str, password: &str) -> Result<String, (u16, String)> {
    let (status, reply) = request(cluster, "none", "POST /2/session", &json!({"user": user, "password": password}));
    reply["token"].as_str().map(str::to_owned).ok_or((status, reply["detail"].to_string()))
}

pub fn address(cluster: &Cluster) -> String {
    cluster.client().unwrap().address.to_string()
}

/// Runs a script on the client, and waits until that listens on a port.
fn serve(cluster: &Cluster, script: &str, port: u16) -> Running {
    let client = cluster.client().unwrap();
    let mut server = client.command(["sh", "-c", "exec sh -c \"$0\" >>/tmp/servers.log 2>&1", script]).spawn().unwrap();
    eventually_within(START_TIMEOUT, &format!("a server on port {port}"), || {
        assert!(!server.has_exited(), "see scripts/directories.sh: {}", cluster.ok("client", "cat /tmp/servers.log"));
        !cluster.ok("client", &format!("ss -Hltn sport = {port}")).is_empty()
    });
    server
}

/// Gives the client a certificate, puts its CA into `/tmp/ca.crt` on the client and on node01, and returns that CA.
pub fn make_certificates(cluster: &Cluster) -> String {
    let ca = cluster.ok("client", &format!("address={}; {MAKE_CERTIFICATES}", address(cluster)));
    cluster.ok("node01", &format!("echo '{ca}' >/tmp/ca.crt"));
    ca
}

/// Starts the domain `school.example`, or starts it again. `samba.sh` has its users and groups.
pub fn start_samba(cluster: &Cluster) -> Running {
    serve(cluster, include_str!("samba.sh"), 636)
}

pub fn samba_password(user: &str) -> String {
    format!("Secret-of-{}-1", String::from_iter(user.to_uppercase().chars().rev()))
}

/// Returns the SHA-256 of the certificate that Samba has made for itself, as OpenSSL prints it.
pub fn samba_fingerprint(cluster: &Cluster) -> String {
    let line = "openssl x509 -noout -fingerprint -sha256 -in /tmp/samba/private/tls/cert.pem | cut -d= -f2";
    cluster.ok("client", line).trim().to_owned()
}

pub fn samba_tool(cluster: &Cluster, arguments: &str) {
    cluster.ok("client", &format!("samba-tool {arguments} --configfile=/tmp/samba/etc/smb.conf"));
}

/// Starts the provider of the directory `sso`, after [`make_certificates`].
pub fn start_provider(cluster: &Cluster) -> Running {
    let write =
        cluster.client().unwrap().command(["sh", "-c", "cat >/tmp/provider.mjs"]).input(include_str!("provider.mjs"));
    assert!(write.output().unwrap().status.success());
    let (issuer, back) = (format!("https://{}", address(cluster)), "https://cluster01:5080/ui/sign-in/sso/return");
    serve(cluster, &format!("exec {PROVIDER}/node /tmp/provider.mjs {PROVIDER} {issuer} {back}"), 443)
}

/// Sets the claims of the provider's accounts, by subject.
pub fn set_accounts(cluster: &Cluster, accounts: &Value) {
    cluster.ok("client", &format!("cd /tmp && echo '{accounts}' >accounts.new && mv accounts.new accounts.json"));
}
