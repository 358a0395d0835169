//! The 35 everyday tasks of `docs/operating/web.md`, each done in the browser and checked by its outcome.
//!
//! If `CARDUME_PICTURES` names a directory, it gets every form and page in both widths and both languages.

mod backups;
mod drives;
mod firewall;
mod graphs;
mod images;
mod import_host;
mod instance;
mod mirror;
mod nodes;
mod owner;
mod rights;
mod running;
mod settings;
mod storage;

use super::*;

/// Creates the administrator alice, and returns a browser in which she has signed in.
fn signed_in(cluster: &Cluster) -> Result<Browser> {
    cluster.ok("node01", ADD_ADMIN);
    let mut browser = Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    Ok(browser)
}

/// Like [`signed_in`], for an owner who has also given the password again.
fn signed_in_as_owner(cluster: &Cluster) -> Result<Browser> {
    cluster.ok("node01", "echo long-secret | cardume user add --owner alice");
    let mut browser = Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "long-secret")?;
    visit(&mut browser, "owner")?;
    browser.fill(&[("password", "long-secret")])?;
    browser.follow("main form button")?;
    Ok(browser)
}

/// Marks the beginning of a task, for the test's output and for the check that none is missing.
fn task(number: u32) {
    println!("task {number}");
}

/// Opens a page, given its path below `/ui/`.
fn visit(browser: &mut Browser, page: &str) -> Result<()> {
    browser.open(&format!("{SITE}/{page}"))
}

/// Opens a page, performs one of its actions, and waits for its success. See [`open_form`] for `action`.
fn perform(cluster: &Cluster, browser: &mut Browser, page: &str, action: &str, fields: &[(&str, &str)]) -> Result<()> {
    let mut steps = || {
        visit(browser, page)?;
        open_form(browser, action)?;
        shows(browser, SUBMIT, "")?;
        look(browser, action.split('?').next().unwrap_or(action))?;
        send_form(cluster, browser, fields)?;
        finish(browser, page)
    };
    steps().with_context(|| format!("{action} on /ui/{page}"))
}

/// Like [`perform`], for a form that first answers with a warning.
fn perform_despite(cluster: &Cluster, browser: &mut Browser, page: &str, action: &str, warning: &str) -> Result<()> {
    visit(browser, page)?;
    open_form(browser, action)?;
    send_form(cluster, browser, &[])?;
    shows(browser, FAILURE, warning)?;
    browser.follow(SUBMIT)?;
    finish(browser, page)
}

/// Like [`perform`], but `command` runs on node01 while the form is open.
fn perform_during(
    cluster: &Cluster,
    browser: &mut Browser,
    page: &str,
    action: &str,
    fields: &[(&str, &str)],
    command: &str,
) -> Result<()> {
    visit(browser, page)?;
    open_form(browser, action)?;
    cluster.ok("node01", command);
    send_form(cluster, browser, fields)?;
    finish(browser, page)
}

/// Checks the accessibility of the current page at a phone's width. If pictures are wanted, it also reloads the page
/// in each language, and saves it as `NAME-LANGUAGE-WIDTH.png`.
fn look(browser: &mut Browser, name: &str) -> Result<()> {
    if let Ok(directory) = std::env::var("CARDUME_PICTURES") {
        let url = browser.evaluate("location.href.split('#')[0]")?;
        for language in ["pt", "en"] {
            let agent = json!({"userAgent": "Chromium", "acceptLanguage": language});
            browser.call("Emulation.setUserAgentOverride", agent)?;
            browser.open(url.as_str().context("no URL")?)?;
            for (size, width) in [(PHONE, "phone"), (DESKTOP, "desktop")] {
                browser.emulate(size, false)?;
                screenshot(browser, &format!("{directory}/{name}-{language}-{width}.png"), true)?;
            }
        }
    }
    browser.emulate(PHONE, false)?;
    check_accessibility(browser)?;
    browser.emulate(DESKTOP, false)
}

#[test]
fn every_task_is_played() -> Result<()> {
    let mut sources = String::new();
    for file in std::fs::read_dir("tests/cluster/web/long/tasks")? {
        sources += &std::fs::read_to_string(file?.path())?;
    }
    let is_played = |number: &u32| sources.lines().any(|line| line.trim() == format!("task({number});"));
    assert_eq!(Vec::from_iter((1..=35).filter(|number| !is_played(number))), [0; 0]);
    Ok(())
}
