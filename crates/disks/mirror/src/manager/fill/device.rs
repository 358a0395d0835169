//! A disk that is being filled, as the guest of one run sees it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use model::{DiskId, RunId, State};
use nbd::device::{Device, Extent, IoRefusal};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::session::{Effect, Parts, Session};
use super::{Sessions, Shared, parts, views};

/// Returns what the guest of `run` sees of `mirror`, which is just that unless the disk is being filled.
pub(in crate::manager) fn wrap(
    shared: &Arc<Shared>,
    disk: DiskId,
    run: RunId,
    mirror: Arc<dyn Device>,
) -> Arc<dyn Device> {
    let states = shared.authority.watch();
    if is_filled(&states.borrow(), disk) {
        return mirror;
    }
    let (sessions, shared) = (shared.fills.subscribe(), Arc::downgrade(shared));
    Arc::new(FillingDevice { shared, disk, run, mirror, sessions, states, is_filled: AtomicBool::new(false) })
}

/// A disk that has left the state does not count: its restore may have been cancelled.
fn is_filled(state: &State, disk: DiskId) -> bool {
    views::find(state, disk).is_some_and(|(_, mirror)| mirror.fill.is_none())
}

struct FillingDevice {
    shared: Weak<Shared>,
    disk: DiskId,
    run: RunId,
    mirror: Arc<dyn Device>,
    sessions: watch::Receiver<Sessions>,
    states: watch::Receiver<Arc<State>>,
    /// Spares each request the search in the state, for the rest of the run.
    is_filled: AtomicBool,
}

impl FillingDevice {
    fn session(&self, sessions: &Sessions) -> Option<Arc<Session>> {
        sessions.get(&(self.disk, self.run)).cloned()
    }

    fn is_filled(&self) -> bool {
        if !self.is_filled.load(Ordering::Relaxed) {
            let has_session = self.session(&self.sessions.borrow()).is_some();
            self.is_filled.fetch_or(!has_session && is_filled(&self.states.borrow(), self.disk), Ordering::Relaxed);
        }
        self.is_filled.load(Ordering::Relaxed)
    }

    /// Waits until the mirror has a range. Without a session it holds the request, as a lost role does (W1).
    async fn fill(&self, offset: u64, len: u64, effect: Effect) -> Result<(), IoRefusal> {
        while !self.is_filled() {
            let (mut sessions, mut states) = (self.sessions.clone(), self.states.clone());
            let current = self.session(&sessions.borrow_and_update());
            if let Some(session) = current {
                let has_ended = |now: &Sessions| self.session(now).is_none_or(|now| !Arc::ptr_eq(&now, &session));
                tokio::select! {
                    // An ended session must not go on storing beside its successor (Z4).
                    biased;
                    () = async { drop(sessions.wait_for(has_ended).await) } => {}
                    result = session.fill_for_guest(offset..offset + len, &effect) => return result,
                }
                if sessions.has_changed().is_err() {
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let state = states.borrow_and_update().clone();
            match views::find(&state, self.disk) {
                Some((_, mirror)) if mirror.fill.is_none() => continue,
                Some((_, mirror)) if mirror.run <= Some(self.run) => {}
                Some(_) | None => return Err(IoRefusal::Closing),
            }
            tokio::select! {
                Ok(()) = sessions.changed() => {}
                Ok(()) = states.changed() => {}
                // The process is shutting down.
                else => std::future::pending::<()>().await,
            }
        }
        Ok(())
    }

    /// Returns the parts of the disk if this run is a migration's, which gets a session only after the handover.
    fn before_handover(&self) -> Option<Parts> {
        if self.is_filled() || self.session(&self.sessions.borrow()).is_some() {
            return None;
        }
        let state = self.states.borrow().clone();
        views::find(&state, self.disk)?.0.migration.filter(|migration| migration.run == self.run)?;
        parts(&*self.shared.upgrade()?, &state, self.disk, self.run)
    }
}

#[async_trait]
impl Device for FillingDevice {
    fn size(&self) -> u64 {
        self.mirror.size()
    }

    fn runtime(&self) -> Option<Handle> {
        self.mirror.runtime()
    }

    fn multi_conn(&self) -> bool {
        self.mirror.multi_conn()
    }

    async fn has_holes(&self) -> bool {
        self.mirror.has_holes().await
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoRefusal> {
        if let Some(parts) = self.before_handover() {
            return parts.peek(offset, len).await;
        }
        self.fill(offset, len.into(), Effect::Reads).await?;
        self.mirror.read(offset, len).await
    }

    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), IoRefusal> {
        self.fill(offset, data.len() as u64, Effect::Writes(data.clone())).await?;
        self.mirror.write(offset, data, fua).await
    }

    async fn flush(&self) -> Result<(), IoRefusal> {
        self.mirror.flush().await
    }

    /// A discard is a hint, and not worth a fetch.
    async fn trim(&self, offset: u64, len: u64, fua: bool) -> Result<(), IoRefusal> {
        if self.is_filled() { self.mirror.trim(offset, len, fua).await } else { Ok(()) }
    }

    async fn write_zeroes(&self, offset: u64, len: u64, fua: bool, may_unmap: bool) -> Result<(), IoRefusal> {
        self.fill(offset, len, Effect::Zeroes).await?;
        self.mirror.write_zeroes(offset, len, fua, may_unmap).await
    }

    /// What the mirror lacks is not a hole (Z3).
    async fn map(&self, offset: u64, len: u64) -> Result<Vec<Extent>, IoRefusal> {
        if self.is_filled() { self.mirror.map(offset, len).await } else { Ok(vec![Extent { len, hole: false }]) }
    }
}
