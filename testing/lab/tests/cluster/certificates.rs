//! Certificates by ACME, from a real Pebble and a real name server on the lab's client.

use std::net::Ipv4Addr;

use crate::support::*;

/// It is the same in both alphabets of Base64.
pub const KEY: &str = "aHVzaGh1c2hodXNoaHVzaGh1c2hodXNoaHVzaGh1c2ho";
pub const DAY_S: u32 = 86_400;

/// The servers of `acme_servers.sh`.
pub struct AcmeServers<'a> {
    cluster: &'a Cluster,
    pub address: Ipv4Addr,
    pub directory: String,
    /// The CA of Pebble's own port.
    pub ca: String,
    _process: lab::Running,
}

impl<'a> AcmeServers<'a> {
    /// Starts them, and puts [`Self::ca`] and [`KEY`] into `/tmp` on node01.
    pub fn start(cluster: &'a Cluster, lifetime_s: u32) -> Self {
        let client = cluster.client().unwrap();
        let (address, script) = (client.address, include_str!("acme_servers.sh"));
        cluster.ok("client", "command -v pebble && command -v knotd && command -v kdig");
        let arguments = ["sh", "-c", script, "sh", &address.to_string(), &lifetime_s.to_string(), KEY];
        let process = client.command(arguments).spawn().unwrap();
        let ready = format!(
            "cd /tmp/acme && curl -sf --noproxy '*' --cacert ca.crt -o root.crt https://{address}:15000/roots/0 \
             && kdig @{address} +short ns.example.test | grep ."
        );
        eventually("Pebble and Knot answer", || cluster.run("client", &ready).status.success());
        let ca = cluster.ok("client", "cat /tmp/acme/ca.crt");
        cluster.ok("node01", &format!("printf %s '{ca}' >/tmp/ca.crt; printf '\\357\\273\\277{KEY}\\r\\n' >/tmp/key"));
        Self { cluster, address, directory: format!("https://{address}:14000/dir"), ca, _process: process }
    }

    fn set(&self, options: &str) -> String {
        format!("cardume certificate set --directory {} --ca-file /tmp/ca.crt --accept-terms {options}", self.directory)
    }

    /// Returns the serial number of what a host presents under a name in the zone, if Pebble's root verifies it.
    fn serial(&self, host: &str, name: &str) -> Option<String> {
        let line = format!(
            "openssl s_client -connect {host}:5080 -servername {name}.example.test -verify_hostname {name}.example.test \
             -CAfile /tmp/acme/root.crt -verify_return_error </dev/null >/tmp/acme/session \
             && openssl x509 -noout -serial </tmp/acme/session"
        );
        let output = self.cluster.run("client", &line);
        output.status.success().then_some(output.stdout)
    }

    pub fn wait_until_trusted(&self, hosts: &[&str]) {
        for host in hosts {
            eventually(&format!("{host} is trusted"), || self.serial(host, host).is_some());
        }
    }

    fn has_challenge_records(&self) -> bool {
        let names = "_acme-challenge.cluster01 _acme-challenge.node01 _acme-challenge delegated";
        let line = format!("for name in {names}; do kdig @{} +short TXT $name.example.test; done", self.address);
        self.cluster.ok("client", &line).contains('"')
    }
}

mod long {
    use super::*;

    const HOSTS: [&str; 3] = ["cluster01", "node01", "node02"];

    fn wait_for_problem(cluster: &Cluster, is_open: bool) {
        eventually("the problem begins or ends", || {
            let status = cluster.run("node02", "cardume status").stdout;
            !status.is_empty() && status.contains("renewal_failing") == is_open
        });
    }

    #[test]
    fn http_proves_all_names_and_a_failure_is_a_problem_until_an_order_succeeds() {
        let cluster = formed(2, true);
        let servers = AcmeServers::start(&cluster, DAY_S);
        cluster.fails("cardume certificate renew", &["orders no certificate"]);
        cluster.fails(&servers.set("").replace("--accept-terms", ""), &["terms of service", "Nothing was changed"]);
        cluster.fails(&servers.set("").replace("--ca-file /tmp/ca.crt", ""), &["TLS failed"]);

        cluster.fails(&servers.set("--names absent.example.test"), &["could not validate absent.example.test"]);
        let occupier = cluster.at("node02").command(["busybox", "httpd", "-f", "-h", "/dev"]).spawn().unwrap();
        eventually("port 80 is in use", || !cluster.ok("node02", "ss -Hltn sport = :80").is_empty());
        let set =
            servers.set("--domain example.test --email ops@example.test --account-id site --account-key-file /tmp/key");
        cluster.fails(&set, &["node02 answers no challenge: it can't open port 80"]);
        wait_for_problem(&cluster, true);
        drop(occupier);
        eventually("port 80 is free", || cluster.ok("node02", "ss -Hltn sport = :80").is_empty());
        cluster.ok("node02", "cardume certificate renew");
        servers.wait_until_trusted(&HOSTS);
        wait_for_problem(&cluster, false);
        assert_eq!(cluster.ok("node01", "ss -Hltn sport = :80"), "");

        // Other names and addresses keep the cluster's own CA, and a witness gets neither the key nor the settings' secrets.
        cluster.ok("node02", "curl -s --noproxy '*' --cacert /var/lib/cardume/identity/ca.crt https://10.0.0.20:5080/");
        assert_eq!(servers.serial("witness", "cluster01"), None);
        let leaks = format!("grep -rlE -e 'PRIVATE KEY|key_pkcs8|{KEY}' /var/lib/cardume --exclude-dir=identity");
        cluster.refused("witness", &leaks, 1, &[]);

        // A server that is no candidate has only a part of the cluster key.
        cluster.ok("node01", "cardume node modify -f --master-candidate=no node02");
        cluster.ok("node01", "cardume cluster renew-crypto -f --new-cluster-key");
        crate::setup::reboot(&cluster, "node02");
        servers.wait_until_trusted(&["node02"]);
    }

    #[test]
    fn an_aborted_order_closes_port_80() {
        let cluster = formed(2, false);
        let servers = AcmeServers::start(&cluster, DAY_S);
        // Pebble's validation then waits for its timeout.
        let rules = "add table ip t; add chain ip t in { type filter hook input priority 0; }; add rule ip t in tcp dport 80 drop";
        cluster.ok("node02", &format!("nft '{rules}'"));
        let open = || ["node01", "node02"].map(|node| !cluster.ok(node, "ss -Hltn sport = :80").is_empty());
        let command =
            cluster.at("node01").command(["sh", "-c", &servers.set("--domain example.test")]).spawn().unwrap();
        eventually("the ports are open", || open() == [true; 2]);
        cluster.ok("node02", "cardume job cancel --kill $(cardume job list --running --no-headers -o id)");
        assert_eq!(command.finish(WAIT_TIMEOUT).unwrap().code(), 1);
        assert_eq!(open(), [false; 2]);
        // The port of node01 is closed too, but no firewall hides it.
        let verify = cluster.run("node01", "cardume cluster verify").stdout;
        assert!(verify.contains("node01 cannot reach TCP port 80 of node02"), "{verify}");
        assert!(!verify.contains("port 80 of node01") && verify.contains("it is unknown whether"), "{verify}");
    }

    #[test]
    fn a_new_master_renews_the_certificate_without_the_dead_server() {
        let cluster = formed(2, true);
        let servers = AcmeServers::start(&cluster, 120);
        cluster.ok("node01", &servers.set("--domain example.test"));
        servers.wait_until_trusted(&HOSTS);
        cluster.wait_for_failover_readiness();
        cluster.kill("node01").unwrap();
        cluster.wait_for_death("node02", "node01");
        let old = servers.serial("node02", "node02");
        eventually("the certificate is renewed", || {
            servers.serial("cluster01", "cluster01").is_some_and(|it| Some(it) != old)
        });
        cluster.start("node01").unwrap();
        servers.wait_until_trusted(&HOSTS);
    }

    #[test]
    fn a_server_that_answers_no_challenge_does_not_let_the_certificate_expire() {
        let cluster = formed(2, false);
        let servers = AcmeServers::start(&cluster, 120);
        cluster.ok("node01", &servers.set("--domain example.test"));
        servers.wait_until_trusted(&HOSTS);
        let _occupier = cluster.at("node02").command(["busybox", "httpd", "-f", "-h", "/dev"]).spawn().unwrap();
        eventually("the certificate is renewed without node02, which is a problem", || {
            let info = cluster.ok("node01", "cardume certificate info");
            info.contains("Names: cluster01.example.test, node01.example.test\n") && info.contains("node02 answers no")
        });
        servers.wait_until_trusted(&["cluster01"]);
    }

    #[test]
    fn dns_proves_the_names_by_updates_or_a_program_and_leaves_no_record() {
        let cluster = formed(2, false);
        let servers = AcmeServers::start(&cluster, DAY_S);
        let update = |options: &str| {
            servers.set(&format!("--dns-server {} --dns-key-name cardume --dns-wait 0 {options}", servers.address))
        };
        cluster.fails(&update("--domain example.test"), &["the key is missing"]);
        cluster.ok("node01", &update("--domain example.test --dns-key-file /tmp/key"));
        servers.wait_until_trusted(&HOSTS);
        cluster.fails(&update("--domain elsewhere.test"), &["it has no zone with"]);
        // The names were proved a moment ago, which must not make a wrong key pass.
        let wrong_key = format!("echo AAAA >/tmp/wrong; {}", update("--domain example.test --dns-key-file /tmp/wrong"));
        cluster.fails(&wrong_key, &["did not update", "check the key"]);
        servers.wait_until_trusted(&HOSTS);

        let waiting = update("--domain example.test --dns-key-file /tmp/key").replace("wait 0", "wait 30m");
        let command = cluster.at("node01").command(["sh", "-c", &waiting]).spawn().unwrap();
        eventually("the records are published", || servers.has_challenge_records());
        cluster.ok("node02", "cardume job cancel --kill $(cardume job list --running --no-headers -o id)");
        assert_eq!(command.finish(WAIT_TIMEOUT).unwrap().code(), 1);
        eventually("the records are removed", || !servers.has_challenge_records());

        let export = cluster.ok("node01", "cardume config export certificate | tee /tmp/site.toml");
        assert!(export.contains("env:") && !export.contains(KEY), "{export}");
        cluster.ok("node01", "cardume certificate remove -f");
        eventually("the certificate is gone", || servers.serial("node02", "node02").is_none());
        let variable = "CARDUME_CERTIFICATE_CHALLENGE_DNS_UPDATE_SECRET_KEY";
        cluster.ok(
            "node01",
            &format!("sed -i s/1800/0/ /tmp/site.toml; {variable}={KEY} cardume config apply -f /tmp/site.toml"),
        );
        assert!(cluster.ok("node01", "cardume certificate info").contains("Expires: "));
        cluster.ok("node01", "cardume config diff /tmp/site.toml");

        let program = format!(
            "#!/bin/sh\n[ $1 = present ] && verb=add || verb=del\n\
             printf \"server {}\\nzone example.test.\\n$verb $2 60 TXT $3\\nsend\\n\" | knsupdate -y hmac-sha256:cardume:{KEY}",
            servers.address
        );
        cluster.ok("node01", &format!("printf '%s\\n' '{program}' >/tmp/dns; chmod 700 /tmp/dns"));
        cluster.fails(&servers.set("--dns-program /tmp/absent"), &["/tmp/absent", "Nothing was changed"]);
        cluster.ok("node01", &servers.set("--dns-program /tmp/dns --dns-wait 0 --names 'example.test,*.example.test'"));
        eventually("the wildcard is presented", || servers.serial("node02", "any").is_some());
        assert!(!servers.has_challenge_records());
    }
}
