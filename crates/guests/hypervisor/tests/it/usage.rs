//! What a guest uses: CPU time, memory and disk I/O.

use std::time::Duration;

use hypervisor::{DiskUsage, Hypervisor, Qemu};

use crate::lab::{Counter, Lab, with_timeout};

async fn wait_for_sample(driver: &Qemu, holds: impl Fn(&DiskUsage) -> bool) -> DiskUsage {
    let poll = async {
        loop {
            match driver.disk_usage().await["run-1"].values().find(|disk| holds(disk)) {
                Some(disk) => return *disk,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    with_timeout("a sample", poll).await
}

#[tokio::test]
async fn usage_counts_the_boot_sector_and_does_not_wait_for_a_stopped_qemu() {
    let lab = Lab::new();
    let driver = Qemu::new(lab.config());
    let vm = with_timeout("the start", driver.start(&lab.spec())).await.unwrap().vm_id.unwrap();
    assert_eq!(wait_for_sample(&driver, |_| true).await.read_bytes, 0);

    let mut counter = Counter::attach(&driver, "run-1").await;
    driver.resume("run-1").await.unwrap();
    counter.passes(1).await;
    let disk = wait_for_sample(&driver, |disk| disk.read_bytes > 0).await;
    assert_eq!((disk.read_bytes, disk.written_bytes), (512, 0));
    assert_eq!(disk.latencies.map(|it| it.buckets.iter().sum::<u64>()), [1, 0, 0]);
    assert!(!disk.latencies[0].sum.is_zero());
    let usage = vm.usage().unwrap();
    assert!(!usage.cpu.is_zero() && usage.resident_bytes > 1 << 20 && !usage.is_stopped, "{usage:?}");

    let handle = vm.open().unwrap().unwrap();
    handle.stop().unwrap();
    // Until the sample has expired.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let last = wait_for_sample(&driver, |_| vm.usage().unwrap().is_stopped).await;
    assert_eq!((last.read_bytes, last.latencies), (disk.read_bytes, disk.latencies));
    handle.resume().unwrap();
    driver.destroy("run-1").await.unwrap();
    assert_eq!(vm.usage(), None);
}
