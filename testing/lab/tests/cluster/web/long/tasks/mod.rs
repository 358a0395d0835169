//! The 35 everyday tasks of `docs/operating/web.md`, each done in the browser and checked by its outcome.
//!
//! If `CARDUME_PICTURES` names a directory, it gets every form and page in both widths and both languages.

mod mirror;

use super::*;

/// Creates the administrator alice, and returns a browser in which she has signed in.
fn signed_in(cluster: &Cluster) -> Result<Browser> {
    cluster.ok("node01", ADD_ADMIN);
    let mut browser = Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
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
