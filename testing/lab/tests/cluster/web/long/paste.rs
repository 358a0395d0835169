//! Pasting into the screen of a real guest, whose console has the US layout.

use super::*;

/// Has the page type a text, and waits for its verdict.
fn paste(browser: &mut Browser, layout: &str, text: &str, verdict: &str) -> Result<()> {
    browser.evaluate("document.querySelector('#paste-status').textContent = ''")?;
    browser.fill(&[("layout", layout), ("text", text)])?;
    browser.click("#paste-start")?;
    browser.wait_for("#paste-status", verdict)
}

#[test]
fn a_pasted_text_arrives_as_the_keys_of_the_chosen_layout() -> Result<()> {
    let cluster = &formed(1, false);
    cluster.ok("node01", &format!("{ADD_ADMIN} && {ADD} vm1"));
    cluster.in_console("node01", "vm1", "cat /dev/tty1 >/tmp/typed & echo started $?", "started 0");
    let browser = &mut Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    browser.open(&format!("{SITE}/instances/vm1/screen"))?;
    browser.wait_until(HAS_PICTURE)?;
    browser.click("#paste-open")?;
    let mut lines = 0;
    let mut assert_next_line = |expected: &str| {
        lines += 1;
        let read = format!(
            "until [ $(wc -l </tmp/typed) -ge {lines} ]; do sleep 1; done; echo line$((0)); sed -n {lines}p /tmp/typed"
        );
        let output = cluster.in_console("node01", "vm1", &read, "line0");
        assert!(output.lines().any(|line| line.trim_end() == expected), "{expected:?} is not in {output:?}");
    };

    // It has more keys than QEMU's queue holds.
    let ascii = String::from_iter(' '..='~').repeat(4);
    paste(browser, "us", &format!("{ascii}\tend\n"), "were sent")?;
    assert_next_line(&format!("{ascii}\tend"));

    paste(browser, "us", "rm -r /tmp/é\n", "no key for é (U+00E9). Nothing was typed")?;
    inspect(browser, "paste")?;
    // Where a German keyboard has these, an American one has others. Linux knows AltGr+7 in both.
    paste(browser, "de", "yZäß-{^é\n", "were sent")?;
    assert_next_line("zY'-/{` =e");

    browser.fill(&[("text", &"x".repeat(10_000))])?;
    browser.click("#paste-start")?;
    browser.click("#paste-stop")?;
    browser.wait_for("#paste-status", "of 10000 characters")?;
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}
