//! Running a guest, through maintenance and the death of its server.

use super::*;

#[test]
fn a_guest_is_started_used_and_kept_running() -> Result<()> {
    let cluster = &formed(2, true);
    cluster.ok("node01", &format!("{ADD_MIRRORED} --no-start -n node01:node02 vm1"));
    let browser = &mut signed_in(cluster)?;
    let place = || cluster.table("witness", "instance", "status,pnode").concat().join(" ");

    task(2);
    upload(cluster, browser)?;
    shows(browser, "table", "installer CD")?;

    task(9);
    for (action, expected) in [("instance-start", "running node01"), ("instance-migrate", "running node02")] {
        perform(cluster, browser, "instances/vm1", action, &[])?;
        assert_eq!(place(), expected);
    }

    task(8);
    browser.follow("a[href$='/serial']")?;
    type_on_console(browser, "memory=kept; echo written >/note; sync; echo $((6*7)) $memory", "42 kept")?;

    task(26);
    for (action, expected) in [("node-maintenance-on", "running node01"), ("node-maintenance-off", "running node02")] {
        perform(cluster, browser, "nodes/node02", action, &[])?;
        assert_eq!(place(), expected);
    }
    visit(browser, "instances/vm1/serial")?;
    type_on_console(browser, "echo still $memory", "still kept")?;

    task(27);
    cluster.wait_for_sync("node01");
    visit(browser, "cluster")?;
    shows(browser, "#failover", "1 of 1 taken over")?;
    visit(browser, "")?;
    cluster.kill("node02")?;
    browser.wait_for("#instance-vm1[data-node=node01] .guest.good", "Running")?;
    visit(browser, "instances/vm1/serial")?;
    type_on_console(browser, "echo found $(cat /note)", "found written")?;

    task(9);
    perform(cluster, browser, "instances/vm1", "instance-stop", &[("timeout", "10")])?;
    assert_eq!(place(), "ADMIN_down node01");
    assert_eq!(browser.errors(), [""; 0]);
    Ok(())
}
