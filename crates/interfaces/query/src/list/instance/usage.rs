//! The cells with what an instance uses: its load, the space of its disks, and its guest's file systems.

use model::Disk;
use protocol::usage::{DiskLoad, GuestFileSystem, GuestLoad};
use protocol::wire::{Cell, CellState};
use serde_json::Value;

use super::{ObservedState, Row};
use crate::list::{Asked, list, optional};

pub const ALLOCATION_FIELDS: [&str; 2] = ["disk.allocated", "disk_allocated"];
pub const FILE_SYSTEM_FIELDS: [&str; 2] = ["guest_filesystems", "guest_fs_percent"];
/// Begins the names of the fields for which the nodes are asked for their guests' load.
pub const LOAD_PREFIX: &str = "load.";

pub(super) fn whole(figure: f64) -> Value {
    (figure.round() as u64).into()
}

pub(super) fn hundredths(figure: f64) -> Value {
    ((figure * 100.0).round() / 100.0).into()
}

impl ObservedState<'_> {
    /// Returns the cell of a running guest; `cell` returns `None` if its node has not measured that.
    fn measured(self, cell: impl FnOnce(&protocol::agent::LiveInstance) -> Option<Cell>) -> Cell {
        match self.run() {
            Ok(Some(run)) => cell(run).unwrap_or(Cell::empty(CellState::NoData)),
            Ok(None) => Cell::empty(CellState::Unavailable),
            Err(state) => Cell::empty(state),
        }
    }
}

impl Row<'_> {
    fn load(&self, observed: ObservedState<'_>, cell: impl FnOnce(&GuestLoad, u32) -> Option<Cell>) -> Cell {
        observed.measured(|run| cell(self.live.loads.get(&run.run)?, run.vcpus))
    }

    /// `value` gets the number of busy CPUs, and that of the guest's vCPUs.
    pub(super) fn cpu_load(&self, observed: ObservedState<'_>, value: fn(f64, f64) -> Value) -> Cell {
        self.load(observed, |load, vcpus| Some(Cell::value(value(load.cpus?, vcpus.max(1).into()))))
    }

    pub(super) fn disk_load(&self, observed: ObservedState<'_>, value: fn(DiskLoad) -> Option<Value>) -> Cell {
        self.load(observed, |load, _| match load.disks {
            None if self.instance.guest_disks().next().is_none() => Some(Cell::empty(CellState::Unavailable)),
            disks => Some(optional(value(disks?))),
        })
    }

    pub(super) fn network_load(&self, observed: ObservedState<'_>, value: fn([f64; 2]) -> f64) -> Cell {
        self.load(observed, |load, _| match load.network {
            None if self.instance.nics.is_empty() => Some(Cell::empty(CellState::Unavailable)),
            network => Some(Cell::value(whole(value(network?)))),
        })
    }

    pub(super) fn file_systems(
        &self,
        observed: ObservedState<'_>,
        value: fn(&[GuestFileSystem]) -> Option<Value>,
    ) -> Cell {
        observed.measured(|run| match run.guest {
            None => Some(Cell::empty(CellState::Unavailable)),
            Some(_) => Some(optional(value(self.live.file_systems.get(&run.run)?))),
        })
    }

    fn allocated_mib(&self, disk: &Disk) -> Option<u64> {
        self.live.allocated_mib(self.instance.primary, disk.id)
    }

    pub(super) fn allocations(&self) -> Cell {
        list(self.instance.guest_disks().map(|disk| self.allocated_mib(disk)))
    }

    /// A sum that lacks a disk would pass for the whole.
    pub(super) fn total_allocation(&self) -> Cell {
        let total: Option<u64> = self.instance.disks.iter().map(|disk| self.allocated_mib(disk)).sum();
        match (total, self.live.facts(self.state, self.instance.primary)) {
            (Some(mib), _) => Cell::value(mib),
            (None, Asked::Offline) => Cell::empty(CellState::Offline),
            (None, Asked::Answer(_) | Asked::NoAnswer) => Cell::empty(CellState::NoData),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::NodeId;
    use serde_json::json;

    use super::*;
    use crate::list::instance::cell;
    use crate::list::{Live, Runs, testing};

    fn cells<const N: usize>(live: &Live, name: &str, fields: [&str; N]) -> [Cell; N] {
        let state = testing::cluster();
        fields.map(|field| cell(&state, live, &Runs::new(live), state.instance_by_name(name).unwrap(), field))
    }

    #[test]
    fn a_load_that_was_not_measured_is_unknown() {
        let state = testing::cluster();
        let (mut live, run) = (testing::live(&state), state.instance_by_name("vm1").unwrap().run.unwrap());
        let fields = ["load.cpus", "load.cpu_percent", "load.io", "load.iops", "load.latency", "load.network"];
        let unknown = [CellState::NoData; 6].map(Cell::empty);
        assert_eq!(cells(&live, "vm1", fields), unknown);
        live.loads.insert(run, GuestLoad::default());
        assert_eq!(cells(&live, "vm1", fields), unknown);

        let disks = DiskLoad { bytes: [1.2, 2.0], requests: 7.6, latency_ms: Some(0.256) };
        live.loads.insert(run, GuestLoad { cpus: Some(0.504), disks: Some(disks), network: Some([3.0, 4.0]) });
        let expected = [json!(0.5), json!(50), json!(3), json!(8), json!(0.26), json!(7)];
        assert_eq!(cells(&live, "vm1", fields), expected.map(Cell::value));
        live.loads.insert(run, GuestLoad { disks: Some(DiskLoad::default()), ..GuestLoad::default() });
        let idle = [Cell::value(0), Cell::empty(CellState::Unavailable)];
        assert_eq!(cells(&live, "vm1", ["load.io", "load.latency"]), idle);
        live.facts.remove(&NodeId(1));
        assert_eq!(cells(&live, "vm1", fields), unknown);
    }

    #[test]
    fn the_allocated_space_is_that_on_the_primary_node() {
        let state = testing::cluster();
        let (mut live, disk) = (testing::live(&state), state.instance_by_name("vm5").unwrap().disks[0].id);
        let fields = ["disk_allocated", "disk.allocated", "disk_usage"];
        live.allocations.insert(NodeId(2), [(disk, 9 << 20)].into());
        let unknown = [Cell::empty(CellState::NoData), Cell::value(json!([null])), Cell::value(4096)];
        assert_eq!(cells(&live, "vm5", fields), unknown);
        live.allocations.insert(NodeId(1), [(disk, (684 << 20) + 4096)].into());
        assert_eq!(cells(&live, "vm5", fields), [json!(684), json!([684]), json!(4096)].map(Cell::value));
    }
}
