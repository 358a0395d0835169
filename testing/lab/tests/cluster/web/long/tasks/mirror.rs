//! Creating and mirroring instances while a server is away.

use super::*;

#[test]
fn instances_are_mirrored_while_a_server_is_away() -> Result<()> {
    let cluster = &formed(2, true);
    cluster.ok("node01", "cardume node maintenance on node02");
    cluster.ok("node01", &format!("{ADD_FAKE} -t file -s 8m -n node01 --no-start local"));
    let browser = &mut signed_in(cluster)?;

    visit(browser, "instances")?;
    open_form(browser, "instance-create")?;
    shows(browser, "#field-template:invalid", "Mirrored; one copy for now")?;
    let fields = [
        ("instance", "vm1"),
        ("system", "os:noop"),
        ("memory", "0.125"),
        ("disk", "0.0625"),
        ("template", "drbd"),
        ("hypervisor", "fake"),
    ];
    perform(cluster, browser, "instances", "instance-create", &fields)?;
    perform(cluster, browser, "instances/local", "instance-mirror", &[])?;
    assert_eq!(field_of(cluster, "disk_template,snodes", "local"), "drbd node02");

    visit(browser, "instances/vm1")?;
    shows(browser, "#problems", "vm1 has only one copy")?;
    shows(browser, "main", "node02: Not created yet")?;
    look(browser, "instance-with-one-copy")?;
    cluster.ok("node01", "cardume node maintenance off node02");
    shows(browser, "main", "node02: In sync")
}
