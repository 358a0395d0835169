//! An owner adds machines by their codes, and orders a certificate by the forms.

use super::*;
use crate::certificates::{AcmeServers, DAY_S, KEY};
use crate::setup::wait_with_code;

const PASSWORD: &str = "correct horse";

#[test]
fn an_owner_admits_machines_and_orders_a_certificate() -> Result<()> {
    let cluster = &up(2, true);
    cluster.wait_for_daemon("node01")?;
    cluster.ok("node01", &format!("echo '{PASSWORD}' | cardume setup -f --user olga -- --lease=8000"));
    let browser = &mut Browser::start(cluster)?;
    browser.sign_in("cluster01", "olga", PASSWORD)?;
    browser.open(&format!("{SITE}/owner"))?;
    browser.fill(&[("password", PASSWORD)])?;
    browser.follow(SUBMIT)?;

    for (node, options) in [("node02", ""), ("witness", "--role witness")] {
        let (terminal, code) = wait_with_code(cluster, node, options);
        let address = cluster.at(node).address.to_string();
        browser.open(&format!("{SITE}/nodes"))?;
        submit(browser, "node-admit", &[("address", &address), ("code", "0000-0000")])?;
        shows(browser, ".field .error", "The code is wrong")?;
        inspect(browser, "node-admit")?;
        send_form(cluster, browser, &[("code", &code)])?;
        // A panic shows the logs of the daemons.
        finish(browser, "nodes").unwrap();
        ensure!(terminal.finish(WAIT_TIMEOUT)?.0.success());
    }
    assert_eq!(cluster.table("node01", "node", "name,vm_capable").concat().join(" "), "node01 Y node02 Y witness N");

    let servers = AcmeServers::start(cluster, DAY_S);
    let (page, name_server) = ("cluster/certificate", servers.address.to_string());
    let settings = [
        ("directory", servers.directory.as_str()),
        ("terms", "on"),
        ("domain", "example.test"),
        ("ca", &servers.ca),
        ("server", &name_server),
        ("key_name", "cardume"),
        ("key_file", KEY),
        ("wait", "1s"),
    ];
    act(cluster, browser, page, "certificate-dns", &settings)?;
    shows(browser, ".facts", "cluster01.example.test, node01.example.test, node02.example.test")?;
    inspect(browser, "certificate")?;
    servers.wait_until_trusted(&["cluster01"]);
    // The form keeps the key that it does not show.
    act(cluster, browser, page, "certificate-dns", &[("email", "ops@example.test")])?;
    act(cluster, browser, page, "certificate-http", &[])?;
    shows(browser, ".facts", "HTTP-01")?;
    act(cluster, browser, page, "certificate-renew", &[])?;
    act(cluster, browser, page, "certificate-remove", &[])?;
    shows(browser, "main", "orders no certificate")
}
