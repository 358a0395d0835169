//! The task that takes the checkpoints and transmits them.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use model::State;
use model::ft::Reason;
use tokio::time::timeout;

use super::uplink::Uplink;
use super::{Sender, Stop, Totals};
use crate::checkpoint::{Checkpoint, MAX_CHECKPOINT_BYTES};
use crate::context::{Context, until};
use crate::qemu::Source;
use crate::wire::{ToBackup, ToPrimary};

/// What a VM's state may have beyond its main memory, in MiB: video memory, firmware, devices and the stream's framing.
const EXTRA_STATE_MIB: u64 = 64;
/// The first copy does not converge if it exceeds this multiple of the VM's state.
const MAX_COPY_ROUNDS: usize = 4;
/// How long QEMU and the daemon may take for a step of the first copy.
const COPY_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The backup node gets this multiple of a checkpoint's timeout for such a step. No frame is held yet.
const COPY_TIMEOUT_FACTOR: u32 = 5;

impl Sender {
    pub(super) async fn serve_stream(self: Rc<Self>, mut source: Source) {
        tokio::select! {
            biased;
            () = self.ended.notified() => {}
            () = self.address_changed() => self.stop(Stop::failed("replication has moved to the other network")),
            Err(stop) = self.protect(&mut source) => self.stop(stop),
        }
        if source.abandon().await {
            self.stop(Stop::VmClosed);
        }
    }

    /// Resolves at the start or end of a fallback (N4). A session has only one connection, so it can't follow.
    async fn address_changed(&self) {
        let Context { manager, session, .. } = &self.context;
        let address = |state: &State| state.replication_address(session.primary.node, session.backup.node);
        let first = address(&manager.state());
        until(manager, |state| address(state) != first).await;
    }

    async fn protect(&self, source: &mut Source) -> Result<Infallible, Stop> {
        let mut due = self.due.subscribe();
        self.context.observe(self.disks.clone()).await.map_err(Stop::failed)?;
        // Progress only postpones a deadline, so the rules need not be polled.
        let on_progress = || self.rules.borrow_mut().progress(self.started.elapsed());
        let mut uplink = Uplink::connect(&self.context, &on_progress).await?;
        let mut checkpoint = Checkpoint::default();
        self.copy(source, &mut uplink, &mut checkpoint).await?;
        self.update(|rules, _| rules.ready());
        loop {
            tokio::select! {
                biased;
                read = source.read_offer() => read?,
                readable = uplink.readable() => {
                    readable?;
                    uplink.receive_progress().await?;
                }
                Ok(()) = due.changed(), if source.has_offer() => {
                    let number = *due.borrow();
                    self.checkpoint(number, source, &mut uplink, &mut checkpoint).await?;
                }
            }
        }
    }

    /// Streams the first copy. The link slows QEMU down, which so learns how much it may leave for its final pause.
    async fn copy(&self, source: &mut Source, uplink: &mut Uplink<'_>, part: &mut Checkpoint) -> Result<(), Stop> {
        let vm_silent = |_| Stop::failed("the first copy of the guest's memory has made no progress");
        let backup_silent = |_| Stop::Failed(Reason::BackupSilent);
        let backup_timeout = self.timeout * COPY_TIMEOUT_FACTOR;
        let (mut allowed, mut is_last) = (self.state_bytes().saturating_mul(MAX_COPY_ROUNDS), false);
        while !is_last {
            is_last = timeout(COPY_STEP_TIMEOUT, source.read_copy(part)).await.map_err(vm_silent)??;
            if is_last {
                timeout(COPY_STEP_TIMEOUT, source.skip_first_devices(self.begun.notified()))
                    .await
                    .map_err(vm_silent)??;
                source.resume()?;
            }
            allowed = allowed.checked_sub(part.size()).ok_or(Stop::Failed(Reason::TooSlow))?;
            timeout(backup_timeout, uplink.send_data(ToBackup::Memory, &part.memory))
                .await
                .map_err(backup_silent)??;
            part.clear();
        }
        timeout(backup_timeout, uplink.complete(ToBackup::Copied, ToPrimary::Ready)).await.map_err(backup_silent)?
    }

    /// Takes one checkpoint and waits until it is stored. The rules time it.
    async fn checkpoint(
        &self,
        number: u64,
        source: &mut Source,
        uplink: &mut Uplink<'_>,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), Stop> {
        self.context.fault_point("ft-running");
        self.holds_frames.set(!self.context.has_fault("ft-no-hold"));
        let paused = source.capture(checkpoint, self.state_bytes().min(MAX_CHECKPOINT_BYTES)).await?;
        let (positions, bytes) = (self.write_positions().await?, checkpoint.size() as u64);
        self.context.fault_point("ft-paused");
        // Before the guest continues, or one of its next frames could be released with this checkpoint (F4).
        self.update(|rules, now| rules.captured(now, bytes));
        self.disks.restart_count();
        source.resume()?;
        let pause = paused.elapsed();

        uplink.send_data(ToBackup::Memory, &checkpoint.memory).await?;
        self.context.fault_point("ft-in-transit");
        uplink.send_data(ToBackup::Devices, &checkpoint.devices).await?;
        uplink.complete(ToBackup::Checkpoint { number, positions }, ToPrimary::Stored(number)).await?;
        self.context.fault_point("ft-stored");
        self.update(|rules, now| rules.stored(now, number));
        self.totals.update(|totals| Totals {
            checkpoints: number,
            bytes: totals.bytes + bytes,
            paused: totals.paused + pause,
            last_pause: Some(paused),
        });
        checkpoint.clear();
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.options.memory_mib.saturating_add(EXTRA_STATE_MIB).saturating_mul(1 << 20) as usize
    }
}
