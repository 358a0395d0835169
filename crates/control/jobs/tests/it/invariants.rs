//! What must hold between the replicated state and the machines of the [lab](Lab).

use std::collections::BTreeSet;
use std::sync::Arc;

use model::{
    Command, Disk, DiskId, DiskTemplate, Generation, Instance, NodeGeneration, NodeId, Provision, ReplicaId, State,
};
use protocol::Opcode;

use crate::lab::{Inner, Lab};
use crate::machine::stored_name;
use crate::replicas;

impl Inner {
    /// Asserts that the machines have done the work that a command about a mirrored disk depends on. `next` is the
    /// state after the command.
    pub fn check_order(&self, command: &Command, next: &State) {
        let stored = |rid: &ReplicaId, node: NodeId| self.machines[&node].mirrored.stored.get(rid);
        match command {
            Command::AddInstance(new) => {
                for disk in &new.disks {
                    for (rid, replica) in disk.mirror.iter().flat_map(|mirror| &mirror.replicas) {
                        let is_stored = stored(rid, replica.node).is_some();
                        assert_eq!(is_stored, !replica.deferred, "a new replica has storage unless it is deferred");
                    }
                }
            }
            Command::AddReplica { replica, node, .. } => {
                assert!(stored(replica, *node).is_some(), "a replica is announced before it was made");
            }
            Command::Grow { disk, size_mib, .. } => {
                let Some((_, _, mirror)) = replicas::find(next, *disk) else { return };
                for (rid, replica) in &mirror.replicas {
                    let grown = stored(rid, replica.node).is_some_and(|stored| stored.size_mib >= *size_mib);
                    assert!(grown || replica.deferred, "a disk grows before its replicas have");
                }
            }
            Command::Handover { migration } => {
                let moving = |it: &&Instance| it.migration.is_some_and(|other| other.id == *migration);
                let instance = self.state.instances.values().find(moving).unwrap();
                let source = &self.machines[&instance.owner.unwrap().node];
                assert!(source.is_quiesced(instance, *migration), "handed over before the source's disks were closed");
            }
            Command::RemoveReplica { disk, replica, .. } => {
                // Otherwise it may have writes that the others lack, after a loss of power.
                let (_, _, mirror) = replicas::find(&self.state, *disk).unwrap();
                let member = mirror.replicas.get(replica).is_some_and(|replica| replica.member.is_some());
                assert!(
                    !member || mirror.primary.is_some(),
                    "an in-sync replica is removed while its disk is not served"
                );
            }
            Command::Disown { instance, run, .. } if !self.failures_ignored() => {
                // An instance that is removed in the same entry needs no clean release.
                let owner = next.instances.get(instance).and(self.state.instances[instance].owner);
                let alive = |owner: &NodeGeneration| {
                    self.state.nodes.get(&owner.node).is_some_and(|it| it.generation == owner.generation)
                };
                if let Some(owner) = owner.filter(alive) {
                    let machine = &self.machines[&owner.node];
                    assert!(!machine.guests.contains_key(run), "a run is disowned before its guest has stopped");
                    let kept = |disk: &DiskId| replicas::find(next, *disk).is_some();
                    let served = machine.mirrored.served.iter().any(|(disk, served)| served == run && kept(disk));
                    assert!(!served, "a disk is disowned before it was released");
                }
            }
            _ => {}
        }
    }

    /// Returns whether a running job has `ignore_failures` set.
    fn failures_ignored(&self) -> bool {
        let running = self.state.jobs.values().filter(|job| !job.status.is_final());
        running.flat_map(|job| &job.ops).any(|op| op.input["ignore_failures"] == true)
    }

    /// All replicas are there, large enough, and those that are in sync are equal.
    fn check_replicas(&self, disk: &Disk) {
        let mirror = disk.mirror.as_ref().unwrap();
        let mut contents = BTreeSet::new();
        for (rid, replica) in mirror.replicas.iter().filter(|(_, replica)| !replica.deferred) {
            let stored = self.machines[&replica.node].mirrored.stored.get(rid);
            let stored = stored.unwrap_or_else(|| panic!("replica {rid} on {} is gone", replica.node));
            assert_eq!((stored.disk, stored.size_mib), (disk.id, disk.size_mib));
            if replica.member.is_some() {
                contents.insert(&stored.content);
            }
        }
        assert_eq!(contents.len(), 1, "replicas of disk {} differ: {contents:?}", disk.id);
    }
}

impl Lab {
    /// Asserts the invariants that hold whenever no job is running.
    pub fn check(self: &Arc<Self>) {
        let state = self.state();
        for job in state.jobs.values() {
            assert!(job.status.is_final(), "job {} is still {:?}", job.id, job.status);
        }
        let inner = self.inner();
        for instance in state.instances.values() {
            let is_staging = state.holds_former_disks_of(instance.id).is_some();
            assert!(instance.provision == Provision::Ready || is_staging, "incomplete instance: {}", instance.name);
            let machine = &inner.machines[&instance.primary];
            for disk in instance.disks.iter().filter(|disk| disk.mirror.is_some()) {
                inner.check_replicas(disk);
            }
            for (index, disk) in instance.disks.iter().enumerate().filter(|(_, disk)| disk.mirror.is_none()) {
                let stored = machine.disks.get(&(stored_name(instance.disk_template, &instance.name), index));
                assert_eq!(stored.map(|stored| stored.id), Some(disk.id), "disk {index} of {}", instance.name);
            }
            let alive = |node: NodeId, generation: Generation| {
                state.nodes.get(&node).is_some_and(|node| node.generation == generation)
            };
            if let Some(owner) = instance.owner.filter(|owner| alive(owner.node, owner.generation)) {
                let machine = &inner.machines[&owner.node];
                let guest = instance.run.and_then(|run| machine.guests.get(&run));
                let attached = |disk: &Disk| machine.mirrored.attached.get(&disk.id) == instance.run.as_ref();
                let attached = !instance.disks.is_empty() && instance.disks.iter().all(attached);
                assert!(guest.is_some() || attached, "{} is said to run, but does not", instance.name);
            }
        }
        for machine in inner.machines.values() {
            for (rid, stored) in &machine.mirrored.stored {
                let known = replicas::find(&state, stored.disk).and_then(|(_, _, mirror)| mirror.replicas.get(rid));
                assert_eq!(known.map(|it| it.node), Some(machine.id), "replica {rid} belongs to no instance");
            }
            for (disk, run) in &machine.mirrored.served {
                let known = replicas::find(&state, *disk).and_then(|(_, _, mirror)| mirror.run);
                let known = known.or_else(|| crate::ceph::run_of_image(&state, *disk));
                assert_eq!(known, Some(*run), "disk {disk} is served to a run that has ended");
            }
            for (name, index) in machine.disks.keys().filter(|(name, _)| !name.starts_with("export:")) {
                let known = state.instances.values().any(|it| {
                    let is_here = match it.disk_template {
                        DiskTemplate::Drbd => false,
                        template => template.is_shared() || it.primary == machine.id,
                    };
                    is_here && stored_name(it.disk_template, &it.name) == *name && *index < it.disks.len()
                });
                assert!(known, "disk {index} of {name} belongs to no instance");
            }
            for (run, guest) in &machine.guests {
                let owner = state.instances.get(&guest.id).filter(|instance| instance.run == Some(*run));
                let owner = owner.and_then(|instance| instance.owner).map(|owner| owner.node);
                assert_eq!(owner, Some(machine.id), "a guest of {} runs without an owner", guest.name);
            }
        }
        assert!(state.tokens.is_empty() && state.joined.is_empty(), "a join token is left");
        assert_eq!(inner.members, state.nodes.keys().copied().collect(), "Raft membership");
        let up = |id: &NodeId| !inner.machines[id].down && !state.nodes[id].dead;
        let names = state.nodes.iter().filter(|(id, _)| up(id)).map(|(_, node)| node.name.clone()).collect();
        drop(inner);

        // All locks are free.
        let probe = protocol::op::TestDelay { on_nodes: names, on_master: true, ..Default::default() };
        self.run_to_success(Opcode::TestDelay(probe));
    }
}
