//! Giving a colleague one instance.

use super::*;

/// Follows every link that the pages offer, and returns the actions among them.
fn offered(browser: &mut Browser) -> Result<Vec<String>> {
    let actions = browser.evaluate(
        "(async () => {
            const links = new Set(['/ui/']), actions = new Set();
            for (const link of links) {
                const reply = await fetch(link), text = await reply.text();
                if (!reply.ok || text.includes('payroll')) throw new Error(`${link}: ${reply.status} ${text}`);
                if (link.startsWith('/ui/do/')) actions.add(link.slice(7).split('?')[0]);
                new DOMParser().parseFromString(text, 'text/html').querySelectorAll('a[href^=\"/ui/\"]')
                    .forEach(anchor => links.add(anchor.getAttribute('href')));
            }
            return [...actions].sort();
        })()",
    )?;
    Ok(serde_json::from_value(actions)?)
}

fn sign_in_as(browser: &mut Browser, user: &str, password: &str) -> Result<()> {
    browser.follow("form.account button")?;
    browser.sign_in("cluster01", user, password)
}

#[test]
fn a_colleague_gets_one_instance_and_its_console() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok("node01", &format!("{ADD_MIRRORED} -n node02:node01 --no-name-check --no-ip-check web1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 payroll"));
    let browser = &mut signed_in(cluster)?;

    task(32);
    let colleague = [("user", "bia"), ("role", "none"), ("password", "long-secret")];
    perform(cluster, browser, "users", "user-create", &colleague)?;
    let grant = [("instance", "web1"), ("role", "read"), ("console", "on")];
    perform(cluster, browser, "users", "user-grant?name=bia", &grant)?;
    perform(cluster, browser, "users", "user-grant?name=bia", &[("tag", "class-b")])?;
    look(browser, "users-with-grants")?;
    perform(cluster, browser, "users", "user-revoke?tag=class-b", &[])?;
    assert_eq!(cluster.ok("node01", "cardume user grants --no-headers --separator ,").trim(), "bia,-,web1,-,read,Y");

    sign_in_as(browser, "bia", "long-secret")?;
    shows(browser, ".count", "1 of 1")?;
    look(browser, "granted-instances")?;
    assert_eq!(offered(browser)?, ["password-change"]);
    visit(browser, "instances/payroll")?;
    shows(browser, "h1", "Not found")?;
    visit(browser, "instances/web1")?;
    browser.follow("a[href$='/serial']")?;
    type_on_console(browser, "echo answer $((6*7))", "answer 42")?;

    cluster.ok("node01", "cardume user grant --role operate --instance web1 bia");
    browser.wait_for("#console-state.off", "")?;
    perform(cluster, browser, "instances/web1", "snapshot-take", &[("snapshot", "mine")])?;
    ensure!(browser.evaluate("!document.querySelector('a[href$=\"/serial\"]')")? == true, "the console is offered");
    let operating = [
        "instance-failover",
        "instance-migrate",
        "instance-reboot",
        "instance-stop",
        "password-change",
        "snapshot-take",
    ];
    assert_eq!(offered(browser)?, operating);

    cluster.ok("node01", "cardume user grant --role admin --instance web1 bia");
    perform(cluster, browser, "instances/web1", "instance-notes", &[("notes", "Ask Bia")])?;
    perform(cluster, browser, "instances/web1", "snapshot-remove", &[])?;
    perform(cluster, browser, "instances/web1", "instance-resize", &[("memory", "0.25")])?;
    perform(cluster, browser, "instances/web1", "instance-grow", &[("size", "0.25")])?;
    assert_eq!(field_of(cluster, "be/maxmem,disk.sizes", "web1"), "256 256");
    shows(browser, ".notes", "Ask Bia")?;
    look(browser, "granted-instance")?;
    let actions = offered(browser)?;
    for (action, is_offered) in [("apply", true), ("cdrom", true), ("tag", false), ("clone", false), ("add-nic", false)]
    {
        assert_eq!(actions.contains(&format!("instance-{action}")), is_offered, "{action}");
    }

    visit(browser, "instances")?;
    cluster.ok("node01", "cardume user revoke --instance web1 bia");
    shows(browser, "main", "You have no rights on any instance")
}

#[test]
fn a_teacher_sets_up_a_class_and_a_student_creates_an_instance() -> Result<()> {
    let cluster = &formed(2, false);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 8m -n node02:node01 --no-start base"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 payroll"));
    cluster.ok("node01", "echo long-secret | cardume user add --role none bia");
    let browser = &mut signed_in(cluster)?;

    perform(cluster, browser, "instances/base", "instance-template-on", &[])?;
    let project = [("project", "class"), ("members", "bia"), ("templates", "base"), ("member_instances", "2")];
    perform(cluster, browser, "projects", "project-create", &project)?;
    perform(cluster, browser, "projects/class", "instance-clone-class", &[("prefix", "lab"), ("start", "on")])?;
    perform(cluster, browser, "projects/class", "project-modify", &[("member_disk", "1")])?;
    look(browser, "project")?;

    sign_in_as(browser, "bia", "long-secret")?;
    shows(browser, "main", "lab-bia")?;
    perform(cluster, browser, "projects", "project-instance-create", &[("instance", "web")])?;
    visit(browser, "projects")?;
    shows(browser, "main", "class-bia-web")?;
    look(browser, "member")?;
    let allowed = "instance-cloud-init instance-notes instance-reboot instance-remove instance-resize instance-stop \
        password-change project-instance-create snapshot-take";
    let mut offered = offered(browser)?;
    offered.retain(|action| !allowed.split(' ').any(|id| id == action));
    assert_eq!(offered, [""; 0]);
    Ok(())
}
