//! Schedules, restores, single files, deletion, and a standby site.

use protocol::backups::BackupReport;

use super::*;
use crate::backups::standby::{assert_serves, copies, two_sites};
use crate::backups::{SHARED, add_target, add_vm1, assert_holds, back_up, history, write};

#[test]
fn backups_are_restored_deleted_and_scheduled() -> Result<()> {
    let cluster = &formed(1, false);
    add_target(cluster, &format!("{SHARED}/repository"));
    add_vm1(cluster, "-t file -n node01");
    let (first, _) = back_up(cluster, "node01");
    write(cluster, &["write -P 7 5M 64k".into()]);
    let (second, _) = back_up(cluster, "node01");
    let browser = &mut signed_in(cluster)?;

    task(22);
    perform(cluster, browser, "backups/nas", &format!("backup-restore?id={first}"), &[])?;
    assert_holds(cluster, "vm1", &first);

    task(24);
    perform(cluster, browser, "backups/nas", &format!("backup-protect?id={second}"), &[])?;
    look(browser, "backup-history")?;
    perform(cluster, browser, "backups/nas", "backup-forget", &[])?;
    perform(cluster, browser, "backups/nas", "backup-prune", &[])?;
    let left = Vec::from_iter(history(cluster, "node01").into_iter().map(|backup| (backup.id, backup.protected)));
    assert_eq!(left, [(second.clone(), true)]);
    perform(cluster, browser, "backups/nas", "backup-restore-copy", &[("instance", "copy"), ("start", "on")])?;
    assert_holds(cluster, "copy", &second);

    task(21);
    perform(cluster, browser, "backups", "schedule-set", &[])?;
    shows(browser, "td", "All instances")?;
    perform(cluster, browser, "backups", "schedule-edit", &[("daily", "14")])?;
    shows(browser, "td", "14 daily, 4 weekly, 6 monthly")?;
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 16m -n node01 later"));
    let report: BackupReport = serde_json::from_str(&cluster.ok("node01", "cardume backup status --json"))?;
    assert_eq!(report.instances.iter().filter(|instance| instance.due.is_some()).count(), 3, "{report:?}");
    Ok(())
}

#[test]
fn one_file_is_found_in_a_backup_and_downloaded() -> Result<()> {
    const NAME: &str = "ação & 100% #1.html";
    let cluster = &formed(1, false);
    add_target(cluster, &format!("{SHARED}/repository"));
    let ok = |line: &str| cluster.ok("node01", &format!("cd /tmp && {line}"));
    ok(&format!("{ADD_FAKE} -t file -s 16m -n node01 --no-start vm1"));
    let digest = ok(&format!("mkdir -p 'tree/<b>' && head -c 2500001 /dev/urandom | tee 'tree/<b>/{NAME}' | md5sum"));
    ok("mkfs.ext4 -q -d tree /srv/ganeti/file-storage/vm1/*.disk0 && cardume backup run vm1");
    let browser = &mut signed_in(cluster)?;

    task(23);
    visit(browser, "backups/nas")?;
    browser.follow("a[href*='/files?']")?;
    shows(browser, "td a", "<b>/")?;
    browser.follow("td a[href$='%3Cb%3E']")?;
    shows(browser, "td", NAME)?;
    look(browser, "backup-files")?;
    browser.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": "/tmp/downloads"}))?;
    browser.click("a[href^=download]")?;
    let client = cluster.client()?;
    eventually("the file has arrived", || {
        client.exec(["sh", "-c", &format!("md5sum <'/tmp/downloads/{NAME}'")]).unwrap().stdout == digest
    });

    browser.fill(&[("path", "/etc/..")])?;
    browser.follow("form.filter button")?;
    shows(browser, ".notice.bad", "Invalid path")
}

#[test]
fn an_instance_is_handed_over_to_a_standby_site() -> Result<()> {
    let cluster = &two_sites(false);
    add_vm1(cluster, "-t drbd -n node01:node02");
    back_up(cluster, "node01");
    cluster.ok("node03", "cardume standby add vm1");
    write(cluster, &["write -P 7 5M 64k".into()]);
    let browser = &mut signed_in(cluster)?;
    perform(cluster, browser, "standby", "standby-handover", &[])?;
    shows(browser, "#copies", "Handed over")?;
    cluster.ok("node03", "cardume standby promote -f --planned vm1 && cardume backup run vm1");
    assert_serves(cluster, "node03", "now");

    // The browser's site is now the standby.
    perform(cluster, browser, "backups/nas", "standby-follow", &[])?;
    assert_eq!(copies(cluster, "node01")[0].source.as_deref(), Some("cluster02"));
    cluster.ok("node03", &format!("{ADD_FAKE} -t file -s 16m -n node03 vm2 && cardume backup run vm2"));
    perform(cluster, browser, "standby", "standby-create", &[("instance", "vm2")])?;
    perform(cluster, browser, "standby", "standby-modify?name=vm2", &[("max_age", "2h")])?;
    perform(cluster, browser, "standby", "standby-update?name=vm2", &[("full", "on")])?;
    assert_eq!(copies(cluster, "node01")[1].max_age_s, 7200);
    look(browser, "standby")?;

    cluster.kill("node03")?;
    perform(cluster, browser, "standby", "standby-promote?copies=vm1%2C", &[])?;
    assert_eq!(cluster.table("node01", "instance", "status"), [["running"], ["running"]]);
    assert_holds(cluster, "vm1", "now");
    Ok(())
}

/// Performs an action whose result is a line in its job's log.
fn reports(cluster: &Cluster, browser: &mut Browser, page: &str, action: &str, line: &str) -> Result<()> {
    visit(browser, page)?;
    open_form(browser, action)?;
    send_form(cluster, browser, &[])?;
    cluster.wait_for_jobs("node01");
    shows(browser, ".log", line)?;
    finish(browser, page)
}

#[test]
fn another_sites_backup_is_followed_booted_and_attached() -> Result<()> {
    let cluster = &two_sites(false);
    let ok = |line: &str| cluster.ok("node01", line);
    let add = "cardume instance add -t file -s 128m -o busybox+default -B memory=128";
    cluster.ok("node03", "cardume network add --network 10.9.0.0/24 office");
    cluster.ok("node03", &format!("{add} -n node03 --no-start vm1 && cardume backup run vm1"));
    let browser = &mut signed_in_as_owner(cluster)?;

    reports(cluster, browser, "backups/nas", "backup-restore-config", "office")?;
    assert_eq!(cluster.table("node01", "network", "name"), [["office"]]);
    reports(cluster, browser, "backups/nas", "backup-verify-boot", "boots: ")?;
    assert_eq!(ok("cardume instance list --no-headers -o name").trim(), "");

    for node in ["node01", "node02"] {
        cluster.ok(node, "ip link add br7 up type bridge");
    }
    ok("cardume standby add --map br0=br7 vm1");
    let links = || cluster.table("node01", "instance", "nic.link/0");
    assert_eq!(links(), [["br7"]]);
    let command = "cardume standby add --max-age 2h vm1";
    perform_during(cluster, browser, "standby", "standby-modify", &[("networks", "")], command)?;
    assert_eq!(links(), [["br0"]]);
    assert_eq!(copies(cluster, "node01")[0].max_age_s, 7200);
    open_form(browser, "standby-modify")?;
    assert_eq!(browser.evaluate("document.querySelector('#field-networks').value")?, "br0=br0");
    reports(cluster, browser, "standby", "standby-test", "vm1 boots: ")?;
    assert!(cluster.guests("node01").is_empty() && cluster.guests("node02").is_empty());

    ok(&format!("{add} -n node01 vm2"));
    let has_disk = || cluster.in_console("node01", "vm2", "echo ou''t=$(ls /dev/vd*)", "out=").contains("vdb");
    assert!(!has_disk());
    perform(cluster, browser, "backups/nas", "backup-attach", &[("instance", "vm2")])?;
    eventually("the guest has the disk", has_disk);
    perform(cluster, browser, "instances/vm2", "backup-detach", &[])?;
    assert!(!has_disk());
    Ok(())
}
