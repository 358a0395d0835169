//! A guest that suspends itself to RAM.

use hypervisor::{EventKind, Hypervisor, LiveState, Qemu};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

use crate::lab::{Counter, Lab, next_event};

/// Writes what an operating system writes to the ACPI control register for S3.
async fn send_to_sleep(lab: &Lab, driver: &Qemu) {
    let mut events = driver.events();
    let mut monitor = UnixStream::connect(lab.config().run_dir.join("run-1/qmp2.sock")).await.unwrap();
    let commands = r#"{"execute": "qmp_capabilities"}
        {"execute": "human-monitor-command", "arguments": {"command-line": "o /h 0x604 0x2400"}}"#;
    monitor.write_all(commands.as_bytes()).await.unwrap();
    while next_event(&mut events).await != EventKind::Paused {}
    assert_eq!(driver.list().await[0].state, LiveState::Asleep);
}

#[tokio::test]
async fn a_sleeping_guest_is_named_and_is_woken_also_after_a_pause_and_by_a_reset() {
    for way in ["resume", "pause and resume", "reset"] {
        let lab = Lab::new();
        let (driver, _) = lab.start(&lab.spec()).await;
        driver.resume("run-1").await.unwrap();
        let mut counter = Counter::attach(&driver, "run-1").await;
        counter.passes(1).await;
        send_to_sleep(&lab, &driver).await;
        match way {
            "resume" => driver.resume("run-1").await.unwrap(),
            "reset" => driver.reset("run-1").await.unwrap(),
            _ => driver.pause("run-1").await.and(driver.resume("run-1").await).unwrap(),
        }
        // This guest has left no waking vector, so the firmware boots it again.
        while counter.next().await.unwrap() != 0 {}
        assert_eq!(driver.list().await[0].state, LiveState::Running, "{way}");
        driver.destroy("run-1").await.unwrap();
    }
}
