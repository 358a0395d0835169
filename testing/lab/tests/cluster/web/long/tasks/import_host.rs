//! Importing a machine from its host.

use super::*;
use crate::import_hosts::{Host, PASSWORD};

#[test]
fn a_machine_is_chosen_on_its_host_and_imported() -> Result<()> {
    let cluster = &formed(1, false);
    let (host, address) = (Host::of_proxmox(cluster), lab::CLIENT_ADDRESS.to_string());
    host.ok(&format!("cardume allowed-path add sftp://{address}"));
    let fingerprint = host.ok("ssh-keygen -lf host_key.pub | cut -d' ' -f2");
    let browser = &mut signed_in(cluster)?;

    visit(browser, "imports")?;
    open_form(browser, "import-connect")?;
    look(browser, "import-connect")?;
    send_form(cluster, browser, &[("host", &address), ("password", PASSWORD)])?;
    shows(browser, "main form", fingerprint.trim())?;
    send_form(cluster, browser, &[("host_key", fingerprint.trim()), ("password", PASSWORD)])?;
    shows(browser, "main td", "<b>[2Jmail")?;
    look(browser, "import-hosts")?;

    submit(browser, "import-pull?system=100", &[])?;
    shows(browser, "#plan", "vm-100-disk-1.qcow2")?;
    submit(browser, "instance-import", &[("start", "")])?;
    finish(browser, "instances")?;
    host.compare("web", &["system.raw", "clone.raw"]);

    visit(browser, "imports/hosts")?;
    submit(browser, "import-disconnect", &[])?;
    host.wait_for_disconnection();
    Ok(())
}
