//! A real guest that is busy and fills a file system, on the command line, in the metrics and on the pages.

use serde_json::Value;

use super::*;
use crate::status::{wait_for_end, wait_for_problem};

const AGENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/web/long/guest_agent.sh");
const DRIVER: &str = "/var/cache/cardume/guest/unpacked/lib/modules/*/kernel/drivers/char/virtio_console.ko";

#[test]
fn the_guest_that_is_busy_and_full_is_named() -> Result<()> {
    let cluster = &formed(2, true);
    let ok = |line: &str| cluster.ok("node01", line);
    ok(ADD_ADMIN);
    ok(&format!(
        "{ADD_FAKE} -t drbd -s 64m -n node02:node01 mail && {ADD_FAKE} -t file -s 1g -n node02 --no-start files"
    ));
    let add = ADD.replace("-s 1g", "--disk 0:size=1g --disk 1:size=32m");
    ok(&format!("{add} -n node01 --no-start vm1"));
    let (disk, files) = ("$(echo /srv/ganeti/file-storage/vm1/*disk1)", "virtio_console.ko guest_agent.sh");
    ok(&format!("cd $(mktemp -d) && cp {DRIVER} {AGENT} . && tar c {files} | dd conv=notrunc of={disk}"));
    ok("cardume instance startup vm1");
    let in_guest = |line: &str| {
        let output = cluster.in_console("node01", "vm1", &format!("{line}; echo code$((1))=$?"), "code1=");
        assert!(output.starts_with('0'), "{line}: {output}");
    };
    in_guest("cd /tmp; tar xf /dev/vdb && insmod virtio_console.ko");
    in_guest("mke2fs -m0 /dev/vdb && mkdir /data && mount -t ext4 /dev/vdb /data");
    in_guest("cat /dev/zero >/data/filler; sync");
    in_guest("(setsid sh guest_agent.sh >/dev/null &)");
    in_guest("(while sleep 0.2; do dd if=/dev/zero of=/busy bs=64k count=4 conv=fsync 2>&-; done &)");

    let problem = wait_for_problem(cluster, "node02", "guest_fs_full");
    assert!(problem.text.starts_with("The file system '/data' in vm1 is "), "{problem:?}");
    let info = ok("cardume instance info vm1");
    assert!(info.contains("mount point: /data") && !info.contains("/cd"), "{info}");
    let metrics = ok("curl -fsS --noproxy '*' --unix-socket /run/cardume/api.sock http://localhost/metrics");
    assert!(metrics.contains(r#"filesystem_used_bytes{instance_name="vm1",mountpoint="/data",fstype="ext4"}"#));
    eventually("vm1 is ranked first, with each figure", || {
        let top: Value = serde_json::from_str(&cluster.ok("node02", "cardume instance top --json --sort io")).unwrap();
        let is_busy =
            ["load.cpus", "load.io", "load.iops", "load.latency"].map(|field| top[0][field].as_f64() > Some(0.0));
        top[0]["name"] == "vm1" && is_busy == [true; 4] && top[0]["load.network"].is_u64()
    });
    println!("{info}{}", ok("cardume instance top; cardume instance top --sort space"));

    let browser = &mut Browser::start(cluster)?;
    browser.sign_in("cluster01", "alice", "secret")?;
    for (language, sort, full) in [("pt-BR", "space", "Ponto de montagem"), ("en", "io", "Mount point")] {
        browser.call("Emulation.setUserAgentOverride", json!({"userAgent": "Chromium", "acceptLanguage": language}))?;
        browser.open(&format!("{SITE}/instances"))?;
        browser.wait_for("tbody tr:first-child", "files")?;
        inspect(browser, &format!("by-name-{language}"))?;
        browser.fill(&[("sort", sort)])?;
        browser.wait_for("tbody tr:first-child", "vm1")?;
        inspect(browser, &format!("ranked-{language}"))?;
        browser.open(&format!("{SITE}/instances/vm1"))?;
        browser.wait_for("#file-systems:has(.badge.warning)", full)?;
        inspect(browser, &format!("file-systems-{language}"))?;
    }
    assert_eq!(browser.errors(), [""; 0]);

    in_guest("rm -f /data/filler; sync");
    wait_for_end(cluster, "node01", "guest_fs_full");
    Ok(())
}
