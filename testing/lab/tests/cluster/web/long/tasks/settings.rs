//! What can be added can be changed and removed.

use super::*;

/// An action with its fields, and then a command with a part of what it must print.
type Step<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, &'a str);

/// Performs the steps on one page. Each must change what its command prints.
fn play(cluster: &Cluster, browser: &mut Browser, page: &str, steps: &[Step<'_>]) -> Result<()> {
    let mut failures = Vec::new();
    for (action, fields, command, expected) in steps {
        let printed =
            || Vec::from_iter(cluster.ok("node01", &format!("cardume {command}")).split_whitespace()).join(" ");
        let before = printed();
        let outcome = perform(cluster, browser, page, action, fields);
        let after = printed();
        if let Err(error) = outcome {
            failures.push(format!("{error:#}"));
        } else if after == before || !after.contains(expected) {
            failures.push(format!("after {action}, '{command}' prints: {after}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    visit(browser, page)?;
    look(browser, &page.replace('/', "-"))
}

#[test]
fn networks_services_rules_nodes_and_groups_are_changed() -> Result<()> {
    let cluster = &formed(2, false);
    for line in [
        "cardume network add --network 10.9.0.0/24 --gateway 10.9.0.1 --add-reserved-ips 10.9.0.2 lan",
        "cardume service add --address 10.0.0.80:80 --backends web --sticky www",
        "cardume rule set --apart --after db --delay 17 web",
        &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"),
    ] {
        cluster.ok("node01", line);
    }
    let browser = &mut signed_in(cluster)?;

    let list = "network list -o name,gateway,external_reservations,nameservers,tags";
    play(
        cluster,
        browser,
        "networks",
        &[
            ("network-modify", &[("gateway", ""), ("reserved", "10.9.0.3")], list, "lan - 10.9.0.3"),
            ("network-rename", &[("network", "office")], list, "office"),
            ("network-dhcp", &[("nameservers", "10.9.0.53")], list, "10.9.0.53"),
            ("network-tag", &[("tag", "blue")], list, "blue"),
            ("network-dhcp", &[("nameservers", "")], list, "10.9.0.3 blue"),
            ("service-modify", &[("tag", "shop")], "service list -o tag,sticky", "shop Y"),
        ],
    )?;
    play(cluster, browser, "placement", &[("rule-modify", &[("affinity", "together")], "rule list", "17")])?;

    let list = "node list -o name,pinst_cnt,drained,ndp/memory_percent";
    play(
        cluster,
        browser,
        "nodes/node02",
        &[
            ("node-migrate", &[], list, "node02 0"),
            ("node-modify", &[("drained", "on"), ("ndparams", "memory_percent=77")], list, "node02 0 Y 77"),
            ("node-modify", &[("ndparams", "")], list, "node02 0 Y"),
        ],
    )?;

    let list = "group list -o name,node_cnt,alloc_policy";
    play(
        cluster,
        browser,
        "nodes",
        &[
            ("group-add", &[("group", "rack")], list, "rack 0 preferred"),
            ("group-modify?name=rack", &[("policy", "last_resort")], list, "rack 0 last_resort"),
            ("group-assign?name=rack", &[("nodes", "node01, node02")], list, "rack 2"),
            ("group-rename?name=rack", &[("group", "room")], list, "room 2"),
            ("group-remove?name=default", &[], list, "AllocPolicy room"),
        ],
    )
}

#[test]
fn the_settings_of_the_cluster_are_changed_and_a_drill_is_run() -> Result<()> {
    let cluster = &formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 vm1"));
    let browser = &mut signed_in_as_owner(cluster)?;
    let (info, status) = ("cluster info", "instance list -o status");
    play(
        cluster,
        browser,
        "cluster",
        &[
            ("cluster-modify", &[("mac_prefix", "aa:00:07")], info, "aa:00:07"),
            ("cluster-limits", &[("disk", "3000")], info, "disk-size: 3072000"),
            ("cluster-defaults", &[("beparams", "vcpus=3")], info, "vcpus: 3"),
            ("cluster-disks?name=drbd", &[("settings", "c-max-rate=77777")], info, "77777"),
            ("ha-modify", &[("grace", "77"), ("exempt", "")], "ha set --json", "null"),
            ("ha-modify", &[("exempt", "20")], "ha set --json", "77"),
            ("watcher-pause", &[], "cluster watcher info", "paused until"),
            ("watcher-continue", &[], "cluster watcher info", "not paused"),
            ("drill-run", &[], "drill list --json", r#""failure": null"#),
            ("drill-schedule", &[("interval", "2d")], "drill list --json", "172800"),
            ("drill-schedule", &[("interval", "")], "drill list --json", r#""interval_s": null"#),
            ("cluster-verify", &[], "job list", "success CLUSTER_VERIFY_GROUP"),
            ("cluster-hypervisor?name=kvm", &[("settings", "usb_mouse=tablet")], info, "usb_mouse: tablet"),
            ("ha-disarm", &[], "ha plan --json node02", r#""automatic": false"#),
            ("ha-arm", &[], "ha plan --json node02", r#""automatic": true"#),
            ("cluster-shutdown", &[], status, "down"),
        ],
    )?;
    perform(cluster, browser, "cluster", "cluster-resume", &[])?;
    eventually("the guest runs again", || cluster.status_of("node01", "vm1").as_deref() == Some("running"));

    // The jobs of a verification succeed whatever they find.
    cluster.kill("witness")?;
    visit(browser, "cluster")?;
    submit(browser, "cluster-verify", &[])?;
    shows(browser, ".title .bad", "Problems found")?;
    shows(browser, ".log", "witness")
}

#[test]
fn an_open_form_keeps_what_was_changed_meanwhile() -> Result<()> {
    let cluster = &formed(1, false);
    let ok = |line: &str| cluster.ok("node01", line);
    ok("cardume rule set --apart --after db --delay 17 web");
    let browser = &mut signed_in_as_owner(cluster)?;

    // The form gives the command that changes only this limit.
    visit(browser, "cluster")?;
    open_form(browser, "cluster-limits")?;
    browser.fill(&[("vcpus", "77")])?;
    let command = command_line(browser)?;
    perform_during(cluster, browser, "cluster", "cluster-limits", &[("disk", "3000")], &command)?;
    let info = ok("cardume cluster info");
    assert!(info.contains("cpu-count: 77") && info.contains("disk-size: 3072000"), "{info}");

    let command = "cardume rule set --apart --after db --delay 29 web";
    perform_during(cluster, browser, "placement", "rule-modify", &[("affinity", "together")], command)?;
    let rules = ok("cardume rule list");
    assert!(rules.contains("together") && rules.contains("29"), "{rules}");
    Ok(())
}
