//! The firewall for guests.

use super::*;
use crate::networks::firewall::{add_vm1, is_open};

#[test]
fn a_rule_opens_a_port_of_a_guest() -> Result<()> {
    let cluster = &form(up(2, false), &["--lease=10000"]);
    add_vm1(cluster);
    let browser = &mut signed_in(cluster)?;
    let listed =
        |field: &str| cluster.ok("node01", &format!("cardume firewall list --no-headers -o {field}")).trim().to_owned();

    task(34);
    let fields = [("set", "www"), ("rules", "in allow icmp"), ("instances", "vm1")];
    perform(cluster, browser, "firewall", "firewall-create", &fields)?;
    assert!(!is_open(cluster, 7000));
    let fields = [("ports", "22, 7000"), ("peers", "10.0.0.0/24"), ("comment", "<b>staff</b>")];
    perform(cluster, browser, "firewall", "firewall-add-rule", &fields)?;
    eventually("the port is open", || is_open(cluster, 7000));
    shows(browser, "main", "<b>staff</b>")?;
    look(browser, "firewall")?;

    // The buttons are those of the first rule, and a changed rule becomes the last.
    perform(cluster, browser, "firewall", "firewall-change-rule", &[("new", "in allow udp 53")])?;
    perform(cluster, browser, "firewall", "firewall-remove-rule", &[])?;
    assert_eq!(listed("rules"), "in allow udp 53");
    assert!(!is_open(cluster, 7000));
    perform(cluster, browser, "firewall", "firewall-modify", &[("instances", ""), ("spoofing", "mac")])?;
    assert_eq!(listed("anti_spoofing,instances"), "mac");
    perform(cluster, browser, "instances/vm1", "firewall-attach", &[("set", "www")])?;
    shows(browser, "main", "in allow udp 53")?;
    look(browser, "instance-with-firewall")?;
    perform(cluster, browser, "instances/vm1", "firewall-detach", &[])?;
    eventually("the port is open", || is_open(cluster, 7000));
    cluster.ok("node01", "cardume firewall modify --attach vm1 www");
    perform(cluster, browser, "firewall", "firewall-remove", &[])?;
    assert_eq!(listed("name"), "");
    Ok(())
}
