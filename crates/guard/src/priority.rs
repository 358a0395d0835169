//! What the guard and the daemon ask of the kernel for themselves: to run before others, and that the guard's memory stays.
#![allow(unsafe_code)] // MCL_ONFAULT, sched_setscheduler and setpriority have no safe wrappers in nix.

use nix::errno::Errno;

/// Of the daemon's threads: three times the share of an ordinary process. Guests wait for it at each write, and other nodes
/// take one that says nothing for dead; but a resync may keep it busy for hours, and guests need their share, too.
const NICE: libc::c_int = -5;
/// Of the guard: above everything that is not realtime, below what the kernel itself runs so.
const PRIORITY: libc::c_int = 10;

/// Locks this process's memory as it comes into use, and gives this thread realtime priority; its children and other
/// threads do not inherit that. What is refused is said once in the log: the guard works without.
pub fn guard() {
    // Only what is touched: all of the program would be tens of MiB, of which the guard uses little.
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    // SAFETY: the call takes an integer and no memory.
    if let Err(error) = Errno::result(unsafe { libc::mlockall(flags) }) {
        tracing::warn!(%error, "cannot lock the guard's memory: it may react late if the machine swaps");
    }
    let param = libc::sched_param { sched_priority: PRIORITY };
    let policy = libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the pointer is to a value that outlives the call, which only reads it. Zero is this thread.
    if let Err(error) = Errno::result(unsafe { libc::sched_setscheduler(0, policy, &raw const param) }) {
        tracing::warn!(%error, "cannot give the guard real-time priority: it may react late on a busy machine");
    }
}

/// Gives this thread of the daemon a larger share of the processors; processes that it starts do not inherit that. What is
/// refused changes nothing.
pub fn daemon_thread() {
    let param = libc::sched_param { sched_priority: 0 };
    // SAFETY: the pointer is to a value that outlives the call, which only reads it. Zero is this thread.
    let own = Errno::result(unsafe {
        libc::sched_setscheduler(0, libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK, &raw const param)
    });
    // SAFETY: the call takes integers and no memory. Zero is this thread.
    let favoured = own.and_then(|_| Errno::result(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) }));
    if let Err(error) = favoured {
        tracing::debug!(%error, "cannot raise the priority of a daemon thread");
    }
}
