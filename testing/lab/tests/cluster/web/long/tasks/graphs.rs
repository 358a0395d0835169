//! Graphs and timelines.

use std::time::{SystemTime, UNIX_EPOCH};

use super::*;

/// Returns a full load file with one gap in each period. It follows `docs/internals/architecture.md` and not the
/// daemon's code, so it also checks that stored files stay readable.
fn load_file() -> Result<Vec<u8>> {
    let now = u32::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs())?;
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    let crc32c = |bytes: &[u8]| !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    let mut file = Vec::new();
    for (step_s, steps) in [(10, 360), (300, 288), (1800, 336), (86_400, 365)] {
        let mut ring = vec![vec![0; 36]; steps as usize];
        for age in (0..100).chain(130..steps) {
            let (step, level) = (now / step_s - age, 1.2 + (age as f32 / 9.0).sin());
            let values = [30.0, 5e7, 4e6, 1e6, 2e5, 7e5].map(|scale: f32| (scale * level).to_bits());
            let mut slot = Vec::from_iter([step, step_s / 10].into_iter().chain(values).flat_map(u32::to_le_bytes));
            slot.extend(crc32c(&slot).to_le_bytes());
            ring[(step % steps) as usize] = slot;
        }
        file.extend(ring.concat());
    }
    Ok(file)
}

#[test]
fn graphs_show_gaps_and_missing_nodes_and_the_history_names_its_users() -> Result<()> {
    let cluster = formed(2, true);
    cluster.ok("node01", &format!("{ADD_FAKE} -t drbd -s 16m -n node02:node01 --no-start vm1"));
    cluster.ok("node01", "cardume instance modify -B memory=256 vm1 && cardume snapshot create vm1 before");
    let directory = cluster.at("node01").state_dir().join("load");
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join(&cluster.table("node01", "instance", "uuid")[0][0]), load_file()?)?;
    let browser = &mut signed_in(&cluster)?;
    visit(browser, "instances/vm1")?;
    for period in ["year", "week", "day", "hour"] {
        browser.follow(&format!("#load a[href$={period}]"))?;
        shows(browser, &format!("#load a[href$={period}][aria-current]"), "")?;
        browser.wait_until("document.querySelectorAll('.graph:first-child path').length == 2")?;
    }

    perform(&cluster, browser, "instances/vm1", "instance-start", &[])?;
    visit(browser, "instances/vm1?period=week")?;
    browser.wait_for("#history", "Started on node02 · by alice")?;
    shows(browser, "#history", "Memory set to 256 MiB · by root")?;
    cluster.wait_for_arming("node01")?;
    cluster.wait_for_sync("node01");
    cluster.kill("node02")?;
    browser.wait_for("#history", "Taken over by node01")?;
    browser.wait_for("#load", "No answer from node02")?;
    look(browser, "graphs-instance")?;
    visit(browser, "")?;
    browser.wait_for("#events", "node02 has failed")?;
    look(browser, "graphs-overview")?;
    visit(browser, "nodes/node02")?;
    browser.wait_for("#history", "node02 has failed")?;
    visit(browser, "nodes/node01")?;
    browser.wait_for(".graph path", "")?;
    look(browser, "graphs-node")
}
