//! Fault tolerance: which instances go on without a boot when their node dies, and where.

use crate::disk::Mirror;
use crate::ids::NodeId;
use crate::instance::Instance;
use crate::params::{FtWritten, HvParams};
use crate::state::State;

/// Whatever else is done with a guest waits for its next checkpoint.
const RAREST_MS: u64 = 10_000;

/// What an instance with `ft=on` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    /// The node that keeps its checkpoints: the first secondary that lives and is in sync, if there is one.
    pub backup: Option<NodeId>,
    /// Milliseconds that the guest runs between two checkpoints.
    pub interval_ms: u64,
    /// It goes on from a checkpoint also when its disks are newer than that.
    pub despite_writes: bool,
}

impl State {
    /// `None` unless the instance has `ft=on`.
    pub fn tolerance(&self, instance: &Instance) -> Option<Tolerance> {
        // Asked of every instance, and often: most have a hypervisor without it.
        crate::params::hypervisor(&instance.hypervisor)?.iter().find(|def| def.name == crate::hv_key!(ft))?;
        let params = HvParams::decode(&self.hvparams_of(instance, &instance.hvparams));
        let despite_writes = params.ft_written == FtWritten::Resume;
        // The kernel's DRBD does not tell exactly whether it has written.
        let suits = |mirror: &&Mirror| mirror.kernel.is_none() || despite_writes;
        let can_take_over = |node: &NodeId| {
            let mut mirrors = instance.disks.iter().map(|disk| disk.mirror.as_ref().filter(suits));
            self.live(*node).is_some() && mirrors.all(|mirror| mirror.is_some_and(|it| it.is_member_on(*node)))
        };
        params.ft.then(|| Tolerance {
            backup: instance.secondaries.iter().copied().find(can_take_over),
            interval_ms: params.ft_interval.min(RAREST_MS),
            despite_writes,
        })
    }
}
