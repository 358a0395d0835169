//! The page of the configuration file, and the audit trail of what it has done.

use super::*;

const FILE: &str = r#"complete = ["instances"]

[instances.web]
state = "up"
hypervisor = "fake"
disk_template = "diskless"
beparams.memory = "64m"

[users.ana]
role = "read"
password = "env:ANA"
"#;

/// Chooses a file, as the browser's own dialogue would.
fn choose(browser: &mut Browser, text: &str) -> Result<()> {
    browser.evaluate(&format!(
        "{{ const field = document.querySelector('[type=file]'), chosen = new DataTransfer();
            chosen.items.add(new File([{}], 'cluster.toml'));
            field.files = chosen.files; field.dispatchEvent(new Event('change')) }}",
        json!(text)
    ))?;
    browser.wait_until(&format!("document.querySelector('#config-text').value == {}", json!(text)))?;
    browser.follow("main form .card button")
}

#[test]
fn a_file_is_chosen_planned_and_applied() -> Result<()> {
    let cluster = formed(1, false);
    cluster.ok("node01", &format!("{ADD_ADMIN} && {ADD_FAKE} -t file -s 16m old"));
    let browser = &mut Browser::start(&cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    browser.open(&format!("{SITE}/cluster"))?;
    browser.follow("a[href='/ui/cluster/config']")?;
    choose(browser, &FILE.replace("role", "rol"))?;
    shows(browser, FAILURE, "line 10: users.ana.rol")?;
    choose(browser, FILE)?;
    shows(browser, "#plan", "remove instance 'old'")?;
    inspect(browser, "config-plan")?;

    browser.fill(&[("prune", "on"), ("destroy-disks", "on"), ("stop-guests", "on")])?;
    browser.click("#plan textarea")?;
    browser.press("correct-horse")?;
    browser.follow("#plan button")?;
    shows(browser, ".notice.good", "The cluster agrees with the file.")?;
    inspect(browser, "config-applied")?;
    assert_eq!(cluster.table("node01", "instance", "name,status").concat(), ["web", "running"]);

    browser.open(&format!("{SITE}/audit"))?;
    shows(browser, ".trail", "instance remove old")?;
    shows(browser, ".trail", r#"role = "read""#)?;
    inspect(browser, "audit-of-config")?;
    ensure!(browser.errors().is_empty(), "{:?}", browser.errors());
    Ok(())
}
