//! The clock of an emulated node, whose TSC is the host's.
//!
//! On a busy host, the node's kernel can miscalibrate it against the emulated PIT. Its clock then runs many times too
//! fast, and every timeout expires. So the kernel is told the frequency.

use std::time::{Duration, Instant};

const CALIBRATION_DURATION: Duration = Duration::from_millis(50);

pub(super) fn kernel_arguments() -> String {
    format!("tsc=reliable{}", frequency_khz().map(|khz| format!(" tsc_early_khz={khz}")).unwrap_or_default())
}

fn frequency_khz() -> Option<u128> {
    let (start, first) = sample()?;
    std::thread::sleep(CALIBRATION_DURATION);
    let (end, last) = sample()?;
    Some(u128::from(last.checked_sub(first)?) * 1_000_000 / (end - start).as_nanos())
}

/// Reads both clocks. The quickest of several attempts is one that was not preempted.
fn sample() -> Option<(Instant, u64)> {
    (0..10).filter_map(|_| Some((Instant::now(), crate::sys::tsc()?))).min_by_key(|(at, _)| at.elapsed())
}
