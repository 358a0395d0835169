//! An allocator that knows how much memory a thread holds.
#![allow(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;

/// While a thread is measured, an allocation beyond this fails. That aborts the test before it harms the machine.
const ABORT_AT: isize = 1 << 30;

#[global_allocator]
static METER: Meter = Meter;

struct Meter;

thread_local! {
    /// Allocated less freed by this thread, in bytes.
    static HELD: Cell<isize> = const { Cell::new(0) };
    static MOST: Cell<isize> = const { Cell::new(0) };
    static CEILING: Cell<isize> = const { Cell::new(isize::MAX) };
}

/// The most bytes that this thread held at one time while it ran something, beyond those from before. Calls may nest.
pub fn most_held(run: impl FnOnce()) -> usize {
    let before = HELD.get();
    let (outer_most, outer_ceiling) = (MOST.replace(before), CEILING.replace(before + ABORT_AT));
    run();
    CEILING.set(outer_ceiling);
    (MOST.replace(MOST.get().max(outer_most)) - before) as usize
}

/// Counts a change, and returns whether it is allowed.
fn count(change: isize) -> bool {
    let held = HELD.get().saturating_add(change);
    if change > 0 && held > CEILING.get() {
        return false;
    }
    HELD.set(held);
    MOST.set(MOST.get().max(held));
    true
}

// SAFETY: every call fails with a null pointer, or goes on to the system's allocator with the arguments that it came with.
// Counting neither allocates nor panics: the cells need no initialisation and no destructor.
unsafe impl GlobalAlloc for Meter {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are those that this needs.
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
