//! A real guest from its creation to a rollback, and every page and form. Pictures of the pages go to `target/web`.

mod certificate;
mod config_file;
mod directories;
mod firefox;
mod paste;
mod tasks;
mod usage;

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use lab::Browser;
use serde_json::json;

use super::*;

const DESKTOP: (u32, u32) = (1280, 800);
const PHONE: (u32, u32) = (390, 800);
/// Whether the console shows a screen that is not black.
const HAS_PICTURE: &str = "[...document.querySelectorAll('#console canvas')].some(it => it.width >= 640 &&
    it.getContext('2d').getImageData(0, 0, it.width, 100).data.some((value, index) => index % 4 < 3 && value > 99))";

/// Saves a picture of the window, or of the whole page. `path` is relative to the repository.
fn screenshot(browser: &mut Browser, path: &str, is_whole: bool) -> Result<()> {
    let picture = browser.call("Page.captureScreenshot", json!({"captureBeyondViewport": is_whole}))?;
    let path = Path::new("../..").join(path);
    std::fs::create_dir_all(path.parent().context("no directory")?)?;
    Ok(std::fs::write(path, data_encoding::BASE64.decode(picture["data"].as_str().context("no picture")?.as_bytes())?)?)
}

/// Checks the current page in both widths and both colour schemes, and saves a picture of each.
fn inspect(browser: &mut Browser, name: &str) -> Result<()> {
    for (size, width) in [(PHONE, "phone"), (DESKTOP, "desktop")] {
        for (is_dark, scheme) in [(true, "dark"), (false, "light")] {
            browser.emulate(size, is_dark)?;
            browser.evaluate(
                "document.getAnimations().filter(it => it instanceof CSSTransition).forEach(it => it.finish())",
            )?;
            screenshot(browser, &format!("target/web/{name}-{width}-{scheme}.png"), true)?;
            // Colours do not depend on the width, nor the layout on the colours.
            if is_dark == (size == PHONE) {
                check_accessibility(browser)?;
            }
        }
    }
    Ok(())
}

/// Like [`inspect`]. With `CARDUME_WRITE_DOCS`, it also replaces the picture in the manual.
fn illustrate(browser: &mut Browser, name: &str) -> Result<()> {
    inspect(browser, name)?;
    match std::env::var_os("CARDUME_WRITE_DOCS") {
        Some(_) => screenshot(browser, &format!("docs/images/{name}.png"), false),
        None => Ok(()),
    }
}

/// Opens a page, and performs one of its actions.
fn act(cluster: &Cluster, browser: &mut Browser, page: &str, action: &str, fields: &[(&str, &str)]) -> Result<()> {
    browser.open(&format!("{SITE}/{page}"))?;
    open_form(browser, action)?;
    send_form(cluster, browser, fields)?;
    finish(browser, page).with_context(|| action.to_owned())
}

/// Fills and submits the open form. The command line that it shows must be valid.
fn send_form(cluster: &Cluster, browser: &mut Browser, fields: &[(&str, &str)]) -> Result<()> {
    browser.fill(fields)?;
    let line = command_line(browser)?;
    let parsed = cluster.client()?.exec(["sh", "-c", &format!("{line} --help")])?;
    ensure!(parsed.status.success(), "{line}: {}", parsed.stderr);
    browser.follow(SUBMIT)
}

/// Returns the command line for the values in the open form.
fn command_line(browser: &mut Browser) -> Result<String> {
    let line = browser.evaluate(
        "{ const form = document.querySelector('main form'), body = new URLSearchParams([...new FormData(form), ['preview', 1]]);
           fetch(form.action, {method: 'POST', body}).then(reply => reply.text()) }",
    )?;
    Ok(line.as_str().context("no command line")?.to_owned())
}

/// Runs a command on the serial console, whose output must then contain `expected`.
fn type_on_console(browser: &mut Browser, line: &str, expected: &str) -> Result<()> {
    browser.wait_for("#console-state", "Connected")?;
    // A guest that is booting discards its input, and a prompt on the screen may be an old one.
    let number = rand::random::<u32>();
    let is_answered = format!("document.querySelector('.xterm-rows').textContent.includes('ready {number}')");
    eventually("the guest's shell answers", || {
        browser.evaluate("document.querySelector('#console-lost button').click()").unwrap();
        browser.press(&format!("\necho ready $(({number}))\n")).unwrap();
        std::thread::sleep(std::time::Duration::from_secs(1));
        browser.evaluate(&is_answered).unwrap() == true
    });
    browser.press(&format!("{line}\n"))?;
    browser.wait_for(".xterm-rows", expected)
}

/// Migrates the guest while a console is open, and waits until that has connected again.
fn migrate_under_console(cluster: &Cluster, browser: &mut Browser) -> Result<()> {
    browser.evaluate(
        "{ const state = document.querySelector('#console-state'); window.wasLost = false;
           new MutationObserver(() => wasLost ||= state.matches('.off')).observe(state, {attributes: true}) }",
    )?;
    cluster.ok("node02", "cardume instance migrate -f web1");
    browser.wait_until("wasLost && document.querySelector('#console-state.good')")
}

#[test]
fn a_guest_is_created_typed_on_migrated_taken_over_and_rolled_back() -> Result<()> {
    let cluster = formed(2, true);
    cluster.ok("node01", ADD_ADMIN);
    for (name, nodes) in [("db1", "node02:node01"), ("files", "node01:node02"), ("mail", "node02:node01")] {
        cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 64m -B memory=512 -n {nodes} {name}"));
    }
    let browser = &mut Browser::start(&cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    let machine = [("instance", "web1"), ("system", "os:busybox+default"), ("memory", "0.125"), ("disk", "0.125")];
    act(
        &cluster,
        browser,
        "",
        "instance-create",
        &[&machine[..], &[("node", "node02"), ("secondary", "node01")]].concat(),
    )?;

    browser.open(&format!("{SITE}/instances/web1/serial"))?;
    type_on_console(browser, "echo before >/note; sync; echo '<b>'$((6*7))", "<b>42")?;
    browser.press("echo first")?;
    browser.wait_for(".xterm-rows", "echo first")?;
    migrate_under_console(&cluster, browser)?;
    browser.wait_for("#console-lost:not([hidden])", "may have been lost")?;
    browser.press("-second\n")?;
    type_on_console(browser, "echo moved $((7*8))", "moved 56")?;
    assert_eq!(browser.evaluate("document.querySelector('.xterm-rows').textContent.includes('-second')")?, false);
    inspect(browser, "serial")?;
    browser.wait_until(
        "document.querySelector('.xterm-screen').offsetHeight <= document.querySelector('#console').clientHeight",
    )?;

    browser.follow(".tabs a[href$=screen]")?;
    browser.wait_until(HAS_PICTURE)?;
    migrate_under_console(&cluster, browser)?;
    browser.wait_until(HAS_PICTURE)?;
    assert!(!cluster.ok("node02", "ss -Hltnp").contains("qemu"));
    inspect(browser, "screen")?;

    act(&cluster, browser, "instances/web1", "instance-migrate", &[])?;
    browser.wait_for(".facts", "Runs onnode01")?;
    browser.wait_for(".graph path", "")?;
    inspect(browser, "instance")?;
    browser.open(&format!("{SITE}/"))?;
    browser.wait_for(".verdict", "4 with automatic failover")?;
    illustrate(browser, "overview")?;

    cluster.kill("node01")?;
    for name in ["web1", "files"] {
        browser.wait_for(&format!("#instance-{name}[data-node=node02] .guest.good"), "Running")?;
    }
    browser.wait_for("#node-node01.absent", "Failed")?;
    illustrate(browser, "takeover")?;
    browser.wait_for("#events", "Taken over")?;
    cluster.start("node01")?;
    browser.wait_for("#instance-web1 .link.good", "")?;

    act(&cluster, browser, "instances/web1", "snapshot-take", &[("snapshot", "monday")])?;
    browser.follow("a[href$='/serial']")?;
    type_on_console(browser, "echo after >/note; sync; echo now $(cat /note)", "now after")?;
    for action in ["instance-stop", "snapshot-rollback", "instance-start"] {
        act(&cluster, browser, "instances/web1", action, &[])?;
    }
    browser.follow("a[href$='/serial']")?;
    type_on_console(browser, "echo again $(cat /note)", "again before")?;

    // This node runs the guest and serves the page.
    cluster.wait_for_sync("node02");
    cluster.kill("node02")?;
    browser.wait_for("#console-state.off", "")?;
    type_on_console(browser, "echo taken over $((8*9))", "taken over 72")?;

    // The end of a session also ends its console.
    cluster.ok("node01", "cardume user sign-out alice");
    browser.wait_for("h1", "Sign in")?;
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}

/// Chooses files of the client in the page's upload form.
fn choose_files(browser: &mut Browser, paths: &[impl serde::Serialize]) -> Result<()> {
    let input = browser.call("Runtime.evaluate", json!({"expression": "document.querySelector('#file')"}))?;
    browser.call("DOM.setFileInputFiles", json!({"objectId": input["result"]["objectId"], "files": paths})).map(drop)
}

fn upload(cluster: &Cluster, browser: &mut Browser) -> Result<()> {
    let make = "cd /tmp && echo hi >note && xorriso -as mkisofs -quiet -o installer.iso note && qemu-img create -f qcow2 cloud.qcow2 8M";
    ensure!(cluster.client()?.exec(["sh", "-c", make])?.status.success());
    for file in ["/tmp/installer.iso", "/tmp/cloud.qcow2"] {
        browser.open(&format!("{SITE}/images"))?;
        choose_files(browser, &[file])?;
        browser.follow(SUBMIT)?;
        finish(browser, "images")?;
    }
    let stored = cluster
        .ok("node02", "cat /var/lib/cardume/images/$(cardume image list --no-headers -o sha256 installer) | md5sum");
    assert_eq!(stored, cluster.client()?.exec(["sh", "-c", "md5sum </tmp/installer.iso"])?.stdout);
    eventually("the uploads are deleted", || !cluster.ok("node01", "ls /var/lib/cardume/images").contains("partial"));
    Ok(())
}

/// Moves the focus to an element with the Tab key alone, and presses Enter. The focus must be visible on the way.
fn enter(browser: &mut Browser, selector: &str) -> Result<()> {
    for _ in 0..100 {
        browser.press("\t")?;
        let unmarked = browser.evaluate(
            "{ const it = document.activeElement;
               it != document.body && getComputedStyle(it).outlineStyle == 'none' && it.outerHTML }",
        )?;
        ensure!(unmarked == false, "the focus is invisible on {unmarked}");
        if browser.evaluate(&format!("document.activeElement.matches({})", json!(selector)))? == true {
            return browser.press("\n");
        }
    }
    bail!("the Tab key does not reach {selector}")
}

fn tag_with_the_keyboard(cluster: &Cluster, browser: &mut Browser) -> Result<()> {
    browser.navigate(|it| enter(it, "nav a[href$=instances]"))?;
    browser.navigate(|it| enter(it, "#instance-vm1 a"))?;
    enter(browser, ".menu summary")?;
    browser.navigate(|it| enter(it, "a[href*=instance-tag]"))?;
    // The browser does not submit an empty field that is required.
    enter(browser, "#field-tag")?;
    browser.navigate(|it| it.press("typed\n"))?;
    finish(browser, "instances/vm1")?;
    assert_eq!(field_of(cluster, "tags", "vm1"), "production,typed");
    Ok(())
}

fn field_of(cluster: &Cluster, fields: &str, instance: &str) -> String {
    cluster
        .ok("node02", &format!("cardume instance list --no-headers --separator=' ' -o {fields} {instance}"))
        .trim()
        .into()
}

#[test]
fn rules_are_set_and_the_cluster_is_balanced_by_the_forms() -> Result<()> {
    let cluster = &formed(2, true);
    let add = format!("{ADD_FAKE} -t drbd -s 16m -n node01:node02 --tags site/dns");
    cluster.ok("node01", &format!("{add} dns1 && {add} dns2 && {ADD_ADMIN}"));
    let browser = &mut Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    let rule = [("tag", "site/dns"), ("affinity", "apart"), ("after", "db"), ("delay", "20")];
    act(cluster, browser, "placement", "rule-set", &rule)?;
    for (language, words) in [("pt-BR", "Violada em node01"), ("en", "Broken on node01")] {
        browser.call("Emulation.setUserAgentOverride", json!({"userAgent": "Chromium", "acceptLanguage": language}))?;
        browser.open(&format!("{SITE}/placement"))?;
        browser.wait_for("main", words)?;
        inspect(browser, &format!("placement-{language}"))?;
    }
    act(cluster, browser, "placement", "balance-apply", &[])?;
    assert_ne!(field_of(cluster, "pnode", "dns1"), field_of(cluster, "pnode", "dns2"));
    for (action, is_on) in [("balance-automatic", true), ("balance-manual", false)] {
        act(cluster, browser, "placement", action, &[])?;
        assert_eq!(cluster.ok("node02", "cardume balance").contains("checks every 60 s"), is_on);
    }
    act(cluster, browser, "placement", "rule-remove", &[])?;
    assert_eq!(cluster.ok("node02", "cardume rule list --json").trim(), "[]");
    Ok(())
}

#[test]
fn the_daily_work_is_done_by_the_forms_and_every_page_is_accessible() -> Result<()> {
    let cluster = &formed(2, true);
    let browser = &mut Browser::start(cluster)?;
    browser.open("https://node01:5080/")?;
    inspect(browser, "first-user")?;
    cluster.ok("node01", ADD_ADMIN);
    browser.wait_for("h1", "Sign in")?;
    inspect(browser, "sign-in")?;
    browser.sign_in("node01", "alice", "secret")?;
    browser.sign_in("cluster01", "alice", "secret")?;

    upload(cluster, browser)?;
    let lan = [("network", "lan"), ("subnet", "10.0.0.128/25"), ("gateway", "10.0.0.129")];
    act(cluster, browser, "networks", "network-create", &lan)?;
    act(cluster, browser, "networks", "network-connect", &[("link", "br0")])?;
    let small =
        [("hypervisor", "fake"), ("memory", "0.125"), ("disk", "0.0625"), ("node", "node02"), ("secondary", "node01")];
    for (name, system, keys) in [("vm1", "image:cloud", crate::cloud_init::KEY), ("vm2", "os:noop", "")] {
        let fields =
            [("instance", name), ("system", system), ("keys", keys), ("network", "lan"), ("tags", "production")];
        act(cluster, browser, "instances", "instance-create", &[&small[..], &fields].concat())?;
    }
    assert_eq!(field_of(cluster, "status,ip,tags", "vm1"), "running 10.0.0.130 production");
    tag_with_the_keyboard(cluster, browser)?;

    // The cluster's own refusal appears at its field.
    browser.open(&format!("{SITE}/instances"))?;
    submit(browser, "instance-create", &[&small[..], &[("instance", "vm1"), ("system", "os:noop")]].concat())?;
    browser.wait_for("#field-instance + .error, #failure", "already")?;
    inspect(browser, "create")?;

    browser.open(&format!("{SITE}/instances"))?;
    browser.fill(&[("q", "0.131")])?;
    browser.wait_until("document.querySelector('#instance-vm2') && !document.querySelector('#instance-vm1')")?;
    browser.fill(&[("q", "production")])?;
    browser.wait_for(".count", "2 of 2")?;
    browser.click("[data-select-all]")?;
    browser.fill(&[("q", "nothing")])?;
    browser.wait_until("location.search.includes('q=nothing')")?;
    browser.wait_until("document.querySelector('[name=q]').defaultValue == 'nothing'")?;
    assert_eq!(browser.evaluate("document.querySelectorAll('[name=name]:checked').length")?, 2);
    inspect(browser, "instances")?;
    browser.follow("[formaction$=instance-stop]")?;
    inspect(browser, "confirmation")?;
    browser.follow(SUBMIT)?;
    eventually("both are stopped", || field_of(cluster, "status", "") == "ADMIN_down\nADMIN_down");

    for (action, fields) in [
        ("instance-resize", &[("vcpus", "2"), ("memory", "0.25")][..]),
        ("instance-grow", &[("size", "0.125")]),
        ("instance-add-disk", &[("size", "0.0625")]),
        ("instance-add-nic", &[("network", "lan")]),
        ("instance-tag", &[("tag", "blue")]),
        ("instance-cloud-init", &[("keys", &format!("{} alice", crate::cloud_init::KEY))]),
        ("instance-untag", &[("tag", "production")]),
        ("instance-failover", &[]),
        ("instance-start", &[]),
        ("instance-reboot", &[]),
    ] {
        act(cluster, browser, "instances/vm2", action, fields)?;
    }
    assert_eq!(
        field_of(cluster, "be/vcpus,be/maxmem,disk.sizes,nic.count,tags,pnode", "vm2"),
        "2 256 128,64 2 blue node01"
    );
    let installer = [("instance", "vm3"), ("system", "cdrom:installer"), ("hypervisor", "kvm")];
    act(cluster, browser, "instances", "instance-create", &[&small[..], &installer].concat())?;
    assert_eq!(field_of(cluster, "hv/cdrom_image_path", "vm3"), "image:installer");
    act(cluster, browser, "instances/vm3", "instance-cdrom", &[("image", "")])?;
    assert_eq!(field_of(cluster, "hv/cdrom_image_path", "vm3"), "");
    act(cluster, browser, "instances/vm3", "instance-stop", &[("timeout", "0")])?;
    act(cluster, browser, "instances/vm3", "instance-remove", &[])?;
    for (action, is_on) in [("node-maintenance-on", "Y"), ("node-maintenance-off", "N")] {
        act(cluster, browser, "nodes/node02", action, &[])?;
        assert_eq!(cluster.table("node01", "node", "maintenance")[1], [is_on]);
        cluster.wait_for_jobs("node01");
    }

    // Nothing listens on that port of a lab node.
    cluster.ok("node01", "cardume allowed-path add http://127.0.0.1:9 /srv/ganeti/shared-file-storage");
    act(cluster, browser, "alerts", "alert-silence", &[("object", "vm1")])?;
    act(cluster, browser, "alerts", "alert-webhook", &[("target", "chat"), ("url", "http://127.0.0.1:9/hook")])?;
    let job = cluster.submit("cardume debug delay --submit 600");
    browser.open(&format!("{SITE}/jobs/{job}"))?;
    browser.wait_for(".title", "In progress")?;
    submit(browser, "job-kill", &[])?;
    browser.wait_for(".title", "Error")?;
    inspect(browser, "job")?;
    for page in
        ["nodes", "nodes/node02", "jobs", "images", "networks", "alerts", "users", "audit", "account", "instances/vm9"]
    {
        browser.open(&format!("{SITE}/{page}"))?;
        inspect(browser, &page.replace('/', "-"))?;
    }
    for (page, action) in [("alerts", "alert-unsilence"), ("alerts", "alert-remove"), ("images", "image-remove")] {
        act(cluster, browser, page, action, &[])?;
    }
    browser.call("Emulation.setUserAgentOverride", json!({"userAgent": "Chromium", "acceptLanguage": "pt-BR"}))?;
    for (page, name, word) in [("", "overview-pt", "nós ativos"), ("instances/vm2", "instance-pt", "Proteção")] {
        browser.open(&format!("{SITE}/{page}"))?;
        browser.wait_for("main", word)?;
        inspect(browser, name)?;
    }
    browser.call("Emulation.setUserAgentOverride", json!({"userAgent": "Chromium", "acceptLanguage": "en"}))?;

    // Only a running instance resynchronises by itself after the failure below.
    act(cluster, browser, "instances/vm1", "instance-start", &[])?;

    // A page that was opened under a node's own name moves to the master when that node dies.
    browser.open("https://node01:5080/ui/")?;
    cluster.kill("node01")?;
    browser.wait_until("location.host == 'cluster01:5080'")?;
    browser.wait_for("#node-node02 .master", "")?;
    cluster.start("node01")?;
    cluster.wait_for_master("node01");
    cluster.wait_for_sync("node02");

    back_up_and_clone(cluster, browser)?;

    // Without a quorum, the overview still says what is wrong.
    browser.sign_in("node02", "alice", "secret")?;
    for node in ["node01", "witness"] {
        cluster.kill(node)?;
    }
    browser.wait_for("h1", "The cluster has no master")?;
    inspect(browser, "no-quorum")?;
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}

fn back_up_and_clone(cluster: &Cluster, browser: &mut Browser) -> Result<()> {
    let nas = [
        ("target", "nas"),
        ("directory", "/srv/ganeti/shared-file-storage/nas"),
        ("key_file", "a key of some length"),
        ("key_again", "a key of some length"),
    ];
    act(cluster, browser, "backups", "target-directory", &nas)?;
    act(cluster, browser, "instances/vm1", "backup-run", &[])?;
    act(cluster, browser, "backups/nas", "backup-restore-copy", &[("instance", "restored")])?;
    act(cluster, browser, "backups/nas", "backup-restore", &[])?;
    act(cluster, browser, "backups", "schedule-set", &[("tags", "blue")])?;
    act(cluster, browser, "instances/vm1", "snapshot-take", &[("snapshot", "monday")])?;
    act(cluster, browser, "instances/vm1", "instance-clone", &[("instance", "cloned"), ("snapshot", "monday")])?;
    assert_eq!(field_of(cluster, "name", ""), "cloned\nrestored\nvm1\nvm2");
    for page in ["backups", "backups/nas", "instances/vm1"] {
        browser.open(&format!("{SITE}/{page}"))?;
        inspect(browser, &page.replace('/', "-"))?;
    }
    act(cluster, browser, "instances/vm1", "snapshot-remove", &[])?;
    ["backup-verify", "schedule-remove", "target-remove"]
        .into_iter()
        .try_for_each(|it| act(cluster, browser, "backups", it, &[]))
}

#[test]
fn private_networks_and_services_are_managed_by_their_forms() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok("node01", ADD_ADMIN);
    let browser = &mut Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    act(cluster, browser, "networks", "network-create-private", &[("network", "backend"), ("subnet", "10.9.0.0/24")])?;
    act(cluster, browser, "networks", "network-dhcp", &[("nameservers", "10.0.0.100")])?;
    assert_eq!(cluster.table("node01", "network", "private,dhcp,nameservers"), [["Y", "Y", "10.0.0.100"]]);
    let add = ADD_FAKE.replace("--no-nics", "-t diskless -n node01 --tags web --net 0:network=backend");
    cluster.ok("node01", &format!("{add} web1 && {add} --no-start web2"));
    act(
        cluster,
        browser,
        "networks",
        "service-create",
        &[("service", "www"), ("address", "10.0.0.80:80"), ("tag", "web")],
    )?;
    act(
        cluster,
        browser,
        "networks",
        "service-modify",
        &[("weights", "web1=3"), ("check", "none"), ("sticky", "true")],
    )?;
    act(
        cluster,
        browser,
        "networks",
        "service-publish",
        &[("service", "ssh"), ("address", "10.0.0.80:22"), ("instance", "web1")],
    )?;
    browser.wait_for("td .good", "web1")?;
    inspect(browser, "services")?;
    act(cluster, browser, "networks", "service-remove", &[])?;
    let list = cluster.ok("node01", "cardume service list --no-headers --separator=' ' -o name,weights,sticky");
    assert_eq!(list, "www 3,1 Y\n");
    Ok(())
}
