//! Makes glibc return the memory that the daemon has freed.
//!
//! By itself it keeps the free pages inside each arena, and at an arena's end twice the largest buffer freed so far.
//! There are up to eight arenas per CPU. Fewer would make the threads that carry heartbeats share a lock with the others.
//!
//! The disk process keeps the defaults: its guests would wait while an arena is trimmed.
#![allow(unsafe_code)] // mallopt and malloc_trim have no safe wrappers in nix.

use std::time::Duration;

use nix::libc;

/// Size in bytes from which a buffer is a mapping of its own. Copies work in smaller pieces, whose pages are reused.
const MMAP_THRESHOLD: libc::c_int = 2 << 20;
/// The free bytes that an arena may keep at its end, where only those of the main thread can be trimmed.
const TRIM_THRESHOLD: libc::c_int = 4 << 20;
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Sets the thresholds, and starts a thread that trims the arenas. A failure costs only memory.
pub fn return_freed() {
    fix_thresholds();
    let trimming = std::thread::Builder::new().name("trim".into()).spawn(|| {
        // Other threads wait for the arena that this one has locked.
        guard::priority::daemon_thread();
        loop {
            std::thread::sleep(TRIM_INTERVAL);
            trim();
        }
    });
    if let Err(error) = trimming {
        tracing::warn!(%error, "can't start the thread that returns freed memory");
    }
}

fn fix_thresholds() {
    for (parameter, bytes) in [(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD), (libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD)] {
        // SAFETY: the call takes integers and no memory.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

fn trim() {
    // SAFETY: the call takes an integer, and releases only pages that no allocation uses.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    fn anonymous_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap().parse::<u64>().unwrap() >> 10
    }

    #[test]
    fn freed_memory_is_returned_from_the_inside_and_the_end_of_an_arena() {
        fix_thresholds();
        let before = anonymous_mib();
        let work = std::thread::spawn(|| {
            let buffers = |count, size| black_box(Vec::from_iter((0..count).map(|_| vec![1_u8; size])));
            drop(buffers(1, 24 << 20));
            let mut inside = buffers(400, 64 << 10);
            let (kept, end) = (inside.pop(), buffers(24, 1 << 20));
            drop((end, inside));
            kept
        });
        let _kept = work.join().unwrap();
        trim();
        let retained = anonymous_mib().saturating_sub(before);
        assert!(retained < 12, "{retained} MiB");
    }
}
