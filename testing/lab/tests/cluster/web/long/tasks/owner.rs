//! What an owner does: nodes, backup targets, alerts and updates, with no `allowed-path add` by root.

use lab::{Nas, UsbDisk};
use serde_json::Value;

use super::*;
use crate::alerts::Receivers;
use crate::backups::long::{S3_KEY_ID, start_s3_server};
use crate::backups::{add_vm1, assert_holds};
use crate::long::updates;

const PASSWORD: &str = "correct horse";

/// Returns a browser in which olga has the owner's rights.
fn sign_in_twice(cluster: &Cluster) -> Result<Browser> {
    let mut browser = Browser::start(cluster)?;
    browser.sign_in("cluster01", "olga", PASSWORD)?;
    visit(&mut browser, "nodes")?;
    open_form(&mut browser, "node-create")?;
    shows(&mut browser, "h1", "Sign in again")?;
    look(&mut browser, "sign-in-again")?;
    browser.fill(&[("password", PASSWORD)])?;
    browser.follow(SUBMIT)?;
    shows(&mut browser, "h1", "Add server")?;
    Ok(browser)
}

fn text_of(browser: &mut Browser, script: &str) -> Result<String> {
    Ok(browser.evaluate(script)?.as_str().with_context(|| format!("{script} is no text"))?.to_owned())
}

fn open_steps(cluster: &Cluster) -> Vec<String> {
    let list: Value = cluster.ok("node01", "cardume cluster checklist --json").parse().unwrap();
    let open = list["items"].as_array().unwrap().iter().filter(|item| item["done"] == false);
    open.map(|item| item["step"].as_str().unwrap().to_owned()).collect()
}

/// Submits the open form of a backup target with the key that it proposes, and returns that.
fn add_target(cluster: &Cluster, browser: &mut Browser, name: &str, fields: &[(&str, &str)]) -> Result<String> {
    shows(browser, "#field-key_file", "")?;
    look(browser, &format!("target-{name}"))?;
    let key = text_of(browser, "document.querySelector('#field-key_file').value")?;
    send_form(cluster, browser, &[fields, &[("target", name), ("key_again", &key)]].concat())?;
    shows(browser, ".sheet", "RECOVERY SHEET")?;
    Ok(key)
}

#[test]
fn the_checklist_leads_from_one_server_to_a_protected_cluster() -> Result<()> {
    let cluster = up(2, true);
    ["node01", "node02", "witness"].into_iter().try_for_each(|node| cluster.wait_for_daemon(node))?;
    task(1);
    cluster.ok("node01", &format!("echo '{PASSWORD}' | cardume setup -f --user olga -- --lease=8000"));
    let browser = &mut sign_in_twice(&cluster)?;
    visit(browser, "")?;
    shows(browser, "#checklist", "0 of 8")?;
    look(browser, "checklist")?;

    task(30);
    for (action, node) in [("node-create", "node02"), ("node-add-witness", "witness")] {
        visit(browser, "")?;
        open_form(browser, action)?;
        look(browser, action)?;
        send_form(&cluster, browser, &[("node", node), ("address", &cluster.at(node).address.to_string())])?;
        shows(browser, "#joining", "cardume setup")?;
        look(browser, "joining")?;
        let line = text_of(browser, "document.querySelector('#joining .command').textContent")?;
        cluster.ok(node, &format!("{line} -f"));
        finish(browser, "")?;
    }
    cluster.wait_for_voters("node01", 3)?;
    assert_eq!(open_steps(&cluster), ["backup_target", "backup_key", "schedule", "boot_test", "alerts", "drill"]);

    visit(browser, "backups")?;
    open_form(browser, "target-directory")?;
    let key = add_target(&cluster, browser, "local", &[("directory", "/run/first"), ("node", "node02")])?;
    open_form(browser, "target-check-key")?;
    send_form(&cluster, browser, &[("key_file", "another key")])?;
    shows(browser, "#note-key_file", "not the key")?;
    assert_eq!(open_steps(&cluster), ["backup_key", "schedule", "boot_test", "alerts", "drill"]);
    perform(&cluster, browser, "", "target-check-key", &[("key_file", &key)])?;
    cluster.ok("node02", "mv /run/first /run/second");
    perform(&cluster, browser, "backups/local/settings", "target-directory-change", &[("directory", "/run/second")])?;
    shows(browser, ".facts", "node02:/run/second")?;
    perform(&cluster, browser, "", "schedule-set", &[("schedule", "nightly")])?;
    perform(&cluster, browser, "alerts", "alert-command", &[("target", "pager"), ("program", "/usr/bin/true")])?;
    assert_eq!(open_steps(&cluster), ["boot_test", "drill"]);
    cluster.wait_for_arming("node01")?;
    perform(&cluster, browser, "", "drill-run", &[])?;
    assert_eq!(open_steps(&cluster), ["boot_test"]);

    perform_despite(&cluster, browser, "nodes/witness", "node-remove", "ends automatic failover")?;
    assert_eq!(cluster.table("node01", "node", "name"), [["node01"], ["node02"]]);
    assert_eq!(open_steps(&cluster), ["witness", "boot_test"]);
    Ok(())
}

#[test]
fn backups_go_to_a_nas_a_bucket_and_a_usb_disk() -> Result<()> {
    let cluster = formed(1, false);
    add_vm1(&cluster, "-t file -n node01 --no-start");
    let browser = &mut signed_in_as_owner(&cluster)?;
    let back_up = |browser: &mut Browser, target: &str| {
        perform(&cluster, browser, "instances/vm1", "backup-run", &[("target", target)])?;
        let copy = format!("from-{target}");
        perform(&cluster, browser, &format!("backups/{target}"), "backup-restore-copy", &[("instance", &copy)])?;
        assert_holds(&cluster, &copy, "now");
        anyhow::Ok(())
    };

    task(19);
    Nas::start(&cluster)?;
    visit(browser, "backups")?;
    browser.follow("a[href='/ui/backups-sftp']")?;
    look(browser, "backups-sftp")?;
    browser.fill(&[("host", &cluster.client()?.address.to_string())])?;
    browser.follow(SUBMIT)?;
    let fingerprint = cluster.ok("node01", &format!("ssh-keygen -lf {}/host_key.pub | cut -d' ' -f2", Nas::DIRECTORY));
    shows(browser, "#field-host_key", fingerprint.trim())?;
    add_target(&cluster, browser, "nas", &[("user", "nas"), ("password", Nas::PASSWORD), ("min_age", "14d")])?;
    look(browser, "target-settings")?;
    let private_key = cluster.ok("node01", &format!("cat {}/user_key", Nas::DIRECTORY));
    // An empty field keeps first the password, and then the key.
    for key in ["", &private_key, ""] {
        browser.follow("a[href^='/ui/backups-sftp?']")?;
        browser.follow(SUBMIT)?;
        send_form(&cluster, browser, &[("ssh_key", key)])?;
        finish(browser, "")?;
    }
    back_up(browser, "nas")?;
    perform(&cluster, browser, "backups/nas/settings", "target-modify", &[("min_age", "1d"), ("bandwidth", "80")])?;
    let targets: Value = cluster.ok("node01", "cardume backup target list --json").parse()?;
    assert_eq!(json!([targets[0]["protection"]["min_age_s"], targets[0]["bandwidth_mbit"]]), json!([86_400, 80]));
    perform(&cluster, browser, "backups/nas/settings", "target-remove", &[])?;
    assert_eq!(cluster.ok("node01", "cardume backup target list --json").trim(), "[]");

    let secret = "5ec7".repeat(16);
    let _server = start_s3_server(&cluster, &secret);
    open_form(browser, "target-s3")?;
    let place = [("endpoint", "http://127.0.0.1:3900"), ("region", "test"), ("bucket", "backups"), ("prefix", "site")];
    add_target(&cluster, browser, "s3", &[&place[..], &[("access", S3_KEY_ID), ("secret", &secret)]].concat())?;
    perform(&cluster, browser, "backups/s3/settings", "target-s3-change", &[])?;
    back_up(browser, "s3")?;

    task(20);
    let disk = UsbDisk::new(&cluster)?;
    disk.plug(&cluster, "node01")?;
    visit(browser, "backups")?;
    browser.follow("a[href='/ui/backups-disks']")?;
    look(browser, "backups-disks")?;
    ensure!(browser.evaluate("!document.querySelector('main .notice')")? == true, "the disks were not listed");
    // The lab's disk is a loop device, which is not offered.
    browser.follow("a[href='/ui/do/target-disk?']")?;
    add_target(&cluster, browser, "usb", &[("disk", &disk.uuid)])?;
    perform(&cluster, browser, "backups/usb/settings", "target-disk-change", &[])?;
    back_up(browser, "usb")?;
    visit(browser, "backups")?;
    look(browser, "backup-targets")?;
    disk.unplug(&cluster, "node01")
}

#[test]
fn alerts_images_paths_and_passwords_need_no_shell() -> Result<()> {
    let cluster = formed(1, false);
    let (receivers, browser) = (Receivers::start(&cluster), &mut signed_in_as_owner(&cluster)?);
    let (server, ca) = (receivers.address.to_string(), cluster.ok("node01", "cat /tmp/ca.crt"));

    task(25);
    let mail = [
        ("target", "ops"),
        ("to", "a@lab.test"),
        ("server", &server),
        ("user", "cardume"),
        ("password", "s3cret é"),
        ("ca", &ca),
    ];
    perform(&cluster, browser, "alerts", "alert-mail", &mail)?;
    perform(&cluster, browser, "alerts", "alert-mail-change", &[("to", "b@lab.test")])?;
    perform(
        &cluster,
        browser,
        "alerts",
        "alert-webhook",
        &[("target", "chat"), ("url", &format!("http://{server}/chat"))],
    )?;
    perform(&cluster, browser, "alerts", "alert-webhook-change", &[("format", "discord")])?;
    for (target, receiver, key) in [("ops", "b@lab.test", "text"), ("chat", "chat", "content")] {
        perform(&cluster, browser, "alerts", &format!("alert-test?name={target}"), &[])?;
        receivers.wait(receiver, |message| message[key].is_string());
    }
    let heartbeat = [("target", "pulse"), ("interval", "1h"), ("url", &format!("http://{server}/old"))];
    perform(&cluster, browser, "alerts", "alert-heartbeat", &heartbeat)?;
    receivers.wait("old", |_| true);
    perform(&cluster, browser, "alerts", "alert-heartbeat-change", &[("url", &format!("http://{server}/new"))])?;
    receivers.wait("new", |_| true);
    look(browser, "alert-targets")?;

    task(3);
    let serve = "mkdir /run/www && cd /run/www && qemu-img create -qf qcow2 disk 8M && \
                 busybox httpd -p 8080 </dev/null >/dev/null 2>&1 && sha256sum disk | cut -d' ' -f1";
    let (checksum, url) = (cluster.ok("client", serve), format!("http://{server}:8080/disk"));
    perform(
        &cluster,
        browser,
        "images",
        "image-download",
        &[("url", &url), ("checksum", checksum.trim()), ("image", "fetched")],
    )?;
    assert!(cluster.ok("node01", "cardume image list").contains("fetched"));

    perform(&cluster, browser, "allowed-paths", "path-create", &[("path", "/srv/iso")])?;
    assert_eq!(cluster.ok("node01", "cardume allowed-path list"), "/srv/iso\n");
    look(browser, "allowed-paths")?;
    perform(&cluster, browser, "allowed-paths", "path-remove", &[])?;
    assert_eq!(cluster.ok("node01", "cardume allowed-path list"), "");

    task(33);
    perform(&cluster, browser, "users", "admin-add", &[("user", "bob"), ("password", "old-secret")])?;
    look(browser, "users-of-owner")?;
    perform(&cluster, browser, "users", "admin-role", &[("role", "none")])?;
    assert!(cluster.ok("node01", "cardume user list --separator=:").contains("bob:none"));
    browser.follow("form.account button")?;
    browser.sign_in("cluster01", "bob", "old-secret")?;
    visit(browser, "account")?;
    look(browser, "account")?;
    open_form(browser, "password-change")?;
    for (old, new, field, words) in
        [("wrong", PASSWORD, "password", "wrong"), ("old-secret", "a", "new", "easy to guess")]
    {
        send_form(&cluster, browser, &[("password", old), ("new", new), ("again", new)])?;
        shows(browser, &format!("#note-{field}"), words)?;
    }
    perform(
        &cluster,
        browser,
        "account",
        "password-change",
        &[("password", "old-secret"), ("new", PASSWORD), ("again", PASSWORD)],
    )?;
    shows(browser, "h1", "bob")?;
    let logs_in = |password| {
        let line = format!("curl -fsk --noproxy '*' -u 'bob:{password}' https://cluster01:5080/2/session");
        cluster.run("client", &line).status.success()
    };
    assert_eq!(["old-secret", PASSWORD].map(logs_in), [false, true]);
    Ok(())
}

#[test]
fn a_node_is_rebooted_and_all_are_updated() -> Result<()> {
    let cluster = updates::subscribed_cluster();
    updates::publish_kernel(&cluster);
    let browser = &mut signed_in_as_owner(&cluster)?;
    task(31);
    visit(browser, "updates")?;
    look(browser, "updates")?;
    open_form(browser, "node-reboot?name=node02")?;
    look(browser, "node-reboot")?;
    send_form(&cluster, browser, &[])?;
    shows(browser, "h1", "upgrade")?;
    let job = text_of(browser, "location.pathname.split('/').pop()")?;
    assert_eq!(updates::follow_with_reboots(&cluster, &job).0, ["node02"]);
    finish(browser, "updates")?;
    assert_eq!(updates::versions(&cluster), ["1"; 3]);
    perform(&cluster, browser, "updates", "update-all", &[("reboot", "never")])?;
    assert_eq!(updates::versions(&cluster), ["9"; 3]);
    Ok(())
}
