//! An allocator that tracks the memory of each thread.
#![allow(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;

/// While a thread is measured, allocations beyond this fail, which aborts the test before it exhausts the host.
const ABORT_AT: isize = 1 << 30;

#[global_allocator]
static METER: Meter = Meter;

struct Meter;

thread_local! {
    /// The bytes allocated minus the bytes freed by this thread.
    static HELD: Cell<isize> = const { Cell::new(0) };
    static MOST: Cell<isize> = const { Cell::new(0) };
    static CEILING: Cell<isize> = const { Cell::new(isize::MAX) };
}

/// Returns the peak of the additional bytes that this thread holds while `run` runs. Calls may be nested.
pub fn most_held(run: impl FnOnce()) -> usize {
    let before = HELD.get();
    let (outer_most, outer_ceiling) = (MOST.replace(before), CEILING.replace(before + ABORT_AT));
    run();
    CEILING.set(outer_ceiling);
    (MOST.replace(MOST.get().max(outer_most)) - before) as usize
}

/// Accounts for a change and returns whether it is allowed.
fn count(change: isize) -> bool {
    let held = HELD.get().saturating_add(change);
    if change > 0 && held > CEILING.get() {
        return false;
    }
    HELD.set(held);
    MOST.set(MOST.get().max(held));
    true
}

// SAFETY: every call either returns a null pointer or is forwarded to the system allocator with unchanged arguments.
// Accounting neither allocates nor panics, because the cells need no initialisation or destructor.
unsafe impl GlobalAlloc for Meter {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        if count(layout.size() as isize) { unsafe { System.alloc(layout) } } else { ptr::null_mut() }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        if count(layout.size() as isize) { unsafe { System.alloc_zeroed(layout) } } else { ptr::null_mut() }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: as above.
        unsafe { System.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !count(size as isize - layout.size() as isize) {
            return ptr::null_mut();
        }
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, size) }
    }
}
