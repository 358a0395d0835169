//! What depends most on the browser: the cookie, a form with its script, a live page, and both consoles.

use lab::Firefox;

use super::*;

fn has_text(selector: &str, text: &str) -> String {
    format!("document.querySelector('{selector}')?.textContent.includes('{text}')")
}

#[test]
fn a_user_signs_in_creates_a_guest_and_uses_its_consoles() -> Result<()> {
    let cluster = formed(1, false);
    cluster.ok("node01", ADD_ADMIN);
    let firefox = &mut Firefox::start(&cluster)?;
    firefox.open("https://cluster01:5080/")?;
    firefox.type_into("[name=user]", "alice")?;
    firefox.type_into("[name=password]", "secret\n")?;

    firefox.click("nav a[href$=instances]")?;
    firefox.click("a[href^='/ui/do/instance-create']")?;
    firefox.click("option[value='os:busybox+default']")?;
    for (field, value) in [("memory", "0.125"), ("disk", "0.125"), ("instance", "web1")] {
        firefox.type_into(&format!("#field-{field}"), value)?;
    }
    firefox.wait_until(&has_text(".command", "web1"))?;
    firefox.click(SUBMIT)?;
    firefox.wait_until("document.querySelector('.title .good')")?;
    assert_eq!(cluster.table("node01", "instance", "name,status,be/maxmem"), [["web1", "running", "128"]]);

    firefox.open(&format!("{SITE}/instances/web1/serial"))?;
    firefox.wait_until(&has_text("#console-state", "Connected"))?;
    // A guest that is booting discards its input.
    eventually("the guest's shell answers", || {
        firefox.type_into(".xterm-helper-textarea", "\necho answer $((6*7))\n").unwrap();
        firefox.evaluate(&has_text(".xterm-rows", "answer 42")).unwrap() == true
    });
    firefox.click(".tabs a[href$=screen]")?;
    firefox.wait_until(HAS_PICTURE)
}
