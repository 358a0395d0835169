//! Fault tolerance: which instances resume from a checkpoint, without rebooting, when their node fails, and where.

use crate::disk::Mirror;
use crate::ids::NodeId;
use crate::instance::Instance;
use crate::params::{FtWritten, HvParams};
use crate::state::State;

/// Upper bound on the checkpoint interval, because every other operation on the guest waits for the next checkpoint.
const MAX_CHECKPOINT_INTERVAL_MS: u64 = 10_000;

/// The effective settings of an instance with `ft=on`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultTolerance {
    /// The node that receives the checkpoints: the first live, in-sync secondary, if any.
    pub backup: Option<NodeId>,
    /// Milliseconds that the guest runs between two checkpoints.
    pub interval_ms: u64,
    /// Whether to resume from a checkpoint even if the disks were written after it.
    pub despite_writes: bool,
}

impl State {
    /// Returns the fault tolerance settings, or `None` unless the instance has `ft=on`.
    pub fn fault_tolerance(&self, instance: &Instance) -> Option<FaultTolerance> {
        // Fast path: this is called often for every instance, and most hypervisors have no `ft` parameter.
        crate::params::hypervisor(&instance.hypervisor)?.iter().find(|def| def.name == crate::hv_key!(ft))?;
        let params = HvParams::decode(&self.hvparams_of(instance, &instance.hvparams));
        let despite_writes = params.ft_written == FtWritten::Resume;
        // Kernel DRBD does not report exactly whether a disk was written.
        let suits = |mirror: &&Mirror| mirror.kernel.is_none() || despite_writes;
        let can_take_over = |node: &NodeId| {
            let mut mirrors = instance.disks.iter().map(|disk| disk.mirror.as_ref().filter(suits));
            self.live(*node).is_some() && mirrors.all(|mirror| mirror.is_some_and(|it| it.is_member_on(*node)))
        };
        params.ft.then(|| FaultTolerance {
            backup: instance.secondaries.iter().copied().find(can_take_over),
            interval_ms: params.ft_interval.min(MAX_CHECKPOINT_INTERVAL_MS),
            despite_writes,
        })
    }
}
