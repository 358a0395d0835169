//! The web interface in Chromium, on the lab's client.

mod adding;
mod config_file;
mod long;
mod owner;
mod security;

use std::time::Duration;

use anyhow::{Result, ensure};
use lab::{Browser, WEB_LIBRARIES};
use serde_json::json;

use crate::support::*;

const SITE: &str = "https://cluster01:5080/ui";
const ADD_ADMIN: &str = "echo secret | cardume user add alice --role admin";
/// The error of a form, or on the page of its job.
const FAILURE: &str = ".notice.bad:not([hidden]), .field .error, main:has(#failure) .title .bad";
const SUBMIT: &str = "main form .buttons button.primary";

/// Waits until an element that matches a CSS selector contains a text. A page that never refreshes gets no time.
fn shows(browser: &mut Browser, selector: &str, text: &str) -> Result<()> {
    let is_static = browser.evaluate("!document.querySelector('main[data-refresh]')").is_ok_and(|found| found == true);
    let (selector, text) = (json!(selector), json!(text));
    browser.wait_within(
        Duration::from_secs(if is_static { 1 } else { 60 }),
        &format!("[...document.querySelectorAll({selector})].some(found => found.textContent.includes({text}))"),
    )
}

/// Follows the button of an action. With `ID?PART`, it is the button whose link has this part in its query string.
fn open_form(browser: &mut Browser, action: &str) -> Result<()> {
    let (id, part) = action.split_once('?').unwrap_or((action, "?"));
    let link = format!("a[href^='/ui/do/{id}?'][href*='{part}']");
    shows(browser, &link, "")?;
    if browser.evaluate(&format!("!!document.querySelector({}).closest('details:not([open])')", json!(link)))? == true {
        browser.click(&format!("details:has({link}) > summary"))?;
    }
    browser.follow(&link)
}

fn submit(browser: &mut Browser, action: &str, fields: &[(&str, &str)]) -> Result<()> {
    open_form(browser, action)?;
    browser.fill(fields)?;
    browser.follow(SUBMIT)
}

/// Waits for the success of a submitted form. A slow job is followed on its own page, and then left for `back`.
fn finish(browser: &mut Browser, back: &str) -> Result<()> {
    browser.wait_until(&format!("location.hash == '#done' || document.querySelector('.title .good, {FAILURE}')"))?;
    let error = browser
        .evaluate(&format!("document.querySelector('{FAILURE}') && document.querySelector('main').innerText"))?;
    ensure!(error.is_null(), "the action failed: {error}");
    if browser.evaluate("location.hash")? != "#done" {
        browser.open(&format!("{SITE}/{back}"))?;
    }
    Ok(())
}

/// Fails on what axe-core finds serious or critical in the current page, and if that is wider than the window.
fn check_accessibility(browser: &mut Browser) -> Result<()> {
    if browser.evaluate("typeof axe")? == "undefined" {
        browser.evaluate(&(std::fs::read_to_string(format!("{WEB_LIBRARIES}/axe.min.js"))? + "; 0"))?;
    }
    let found = browser.evaluate(
        "axe.run({resultTypes: ['violations'], preload: false}).then(({violations}) => violations
            .filter(it => ['serious', 'critical'].includes(it.impact))
            .map(it => `${it.id}: ${it.nodes[0].html} ${it.nodes[0].failureSummary}`)
            .concat(document.documentElement.scrollWidth > innerWidth ? ['too wide'] : []))",
    )?;
    ensure!(found == json!([]), "{}: {found:#}", browser.evaluate("location.href")?);
    Ok(())
}

#[test]
fn an_instance_is_created_by_the_form_and_its_takeover_arrives_in_the_page() -> Result<()> {
    let cluster = formed_for_failover(2, true);
    cluster.ok("node01", ADD_ADMIN);
    let browser = &mut Browser::start(&cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;

    let machine = [("instance", "vm1"), ("system", "os:noop"), ("hypervisor", "fake"), ("disk", "0.0625")];
    submit(
        browser,
        "instance-create",
        &[&machine[..], &[("node", "node01"), ("secondary", "node02"), ("memory", "lots")]].concat(),
    )?;
    browser.wait_for("#field-memory[aria-invalid] + .error", "Enter a size")?;
    browser.fill(&[("memory", "0.125")])?;
    browser.wait_for(
        ".command",
        "-B vcpus=1,memory=128m --disk 0:size=64m -t drbd --net 0:ip=automatic -o noop -H fake -n node01:node02 vm1",
    )?;
    browser.follow(SUBMIT)?;
    finish(browser, "instances/vm1")?;

    browser.open(&format!("{SITE}/"))?;
    browser.wait_for("#instance-vm1[data-node=node01] .link.good", "")?;
    browser.wait_for(".verdict", "1 with automatic failover")?;
    browser.wait_for("#node-node01 .master", "")?;
    check_accessibility(browser)?;
    browser.evaluate("window.box = document.querySelector('#instance-vm1 .guest'); 0")?;

    // This node has the master IP, and so serves the page.
    cluster.kill("node01")?;
    browser.wait_for("#instance-vm1[data-node=node02] .guest.good", "Running")?;
    browser.wait_for("#node-node01.absent", "Failed")?;
    browser.wait_for("#node-node02 .master", "")?;
    browser.wait_for("#instance-vm1 .link.bad", "")?;
    ensure!(
        browser.evaluate("box.isConnected && box.matches('.at1')")? == true,
        "the box did not move within the page"
    );
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}
