//! The size of the proposals that wait to be applied. It counts towards the limits of the state, or many at once would pass.

use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Default)]
pub(crate) struct Pending(AtomicUsize);

/// One proposal's part, until this is dropped.
pub(crate) struct Reservation<'a> {
    pending: &'a Pending,
    bytes: usize,
    /// Bytes of those that were waiting before it.
    pub(crate) others: usize,
}

impl Pending {
    pub(crate) fn reserve(&self, bytes: usize) -> Reservation<'_> {
        Reservation { pending: self, bytes, others: self.0.fetch_add(bytes, Ordering::SeqCst) }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.pending.0.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}
