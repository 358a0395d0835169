//! Emptying and resetting servers.

use super::*;
use crate::power::{install_power_cycle_agent, is_off};

#[test]
fn a_node_and_its_group_are_evacuated_and_it_is_power_cycled() -> Result<()> {
    let cluster = &formed(3, false);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(&format!("{ADD_FAKE} -t drbd -s 16m -n node01:node03 vm1 && {ADD_FAKE} -t drbd -s 16m -n node03:node01 vm2"));
    cluster.wait_for_sync("node01");
    let places = || cluster.table("node01", "instance", "pnode,snodes");
    let browser = &mut signed_in(cluster)?;

    perform(cluster, browser, "nodes/node03", "node-evacuate", &[("mode", "secondary-only")])?;
    assert_eq!(places(), [["node01", "node02"], ["node03", "node01"]]);
    perform(cluster, browser, "nodes/node03", "node-evacuate", &[])?;
    assert_eq!(places(), [["node01", "node02"]; 2]);

    ok("cardume group add rack && cardume group assign-nodes rack node03");
    ok(&format!("{ADD_FAKE} -t file -s 16m -n node03 vm3"));
    perform(cluster, browser, "nodes", "group-evacuate?name=rack", &[("groups", "default"), ("sequential", "on")])?;
    assert_eq!(cluster.table("node01", "instance", "pnode.group,status"), [["default", "running"]; 3]);

    visit(browser, "nodes/node03")?;
    submit(browser, "node-powercycle", &[])?;
    browser.wait_for("main", "has no fence agent")?;
    install_power_cycle_agent(cluster, "node03");
    assert!(!is_off(cluster, "node03"));
    perform(cluster, browser, "nodes/node03", "node-powercycle", &[])?;
    assert!(is_off(cluster, "node03"));
    Ok(())
}
