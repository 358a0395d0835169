//! The mirrored disks of a [machine](crate::machine): its replicas, what is attached and served, and assertions on the
//! order of the master's RPCs.

use std::collections::{BTreeMap, BTreeSet};

use model::{Disk, DiskId, Instance, Mirror, NodeId, Provision, ReplicaId, RunId, State};
use protocol::Failure;
use protocol::agent::{DiskRef, Reply};
use protocol::disks::{DiskCounters, PeerReport, ReplicaReport, ResyncReport, VerifyReport};

use crate::machine::{Machine, place};

/// A replica that was made.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredReplica {
    pub disk: DiskId,
    pub size_mib: u64,
    /// What was written to it; empty: it reads as zeroes.
    pub content: String,
}

/// A machine's mirrored disk state.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    pub stored: BTreeMap<ReplicaId, StoredReplica>,
    /// Disks that are served here and not yet closed.
    pub served: BTreeMap<DiskId, RunId>,
    /// Those of them that are host attachments.
    pub attached: BTreeMap<DiskId, RunId>,
    /// Whether the replicas here are in the middle of a resync.
    pub inconsistent: bool,
    /// Resync progress of each remote replica, in percent.
    pub resync: BTreeMap<ReplicaId, u64>,
    /// Replicas that can't be used.
    pub failed: BTreeSet<ReplicaId>,
    /// The newest comparison of each disk that was served here.
    pub verify: BTreeMap<DiskId, VerifyReport>,
    /// The byte ranges that an online verification will find to differ.
    pub differing: BTreeMap<DiskId, Vec<(u64, u64)>>,
    /// The node that the kept digests show to be damaged, by the offset of such a range.
    pub damaged_at: BTreeMap<u64, model::NodeId>,
    /// The disks whose snapshots have a damaged block here.
    pub damaged_cuts: Vec<DiskId>,
}

impl Replicas {
    pub fn listing(&self) -> Reply {
        let listed = self.stored.iter().map(|(replica, stored)| protocol::agent::StoredReplica {
            replica: *replica,
            disk: Some(stored.disk),
            path: format!("/replicas/{replica}"),
            size_mib: stored.size_mib,
        });
        Reply::StoredReplicas(listed.collect())
    }
}

/// A mirrored disk of the state, with its instance.
pub fn find(state: &State, id: DiskId) -> Option<(&Instance, &Disk, &Mirror)> {
    state.instances.values().find_map(|instance| {
        let disk = instance.disks.iter().find(|disk| disk.id == id)?;
        Some((instance, disk, disk.mirror.as_ref()?))
    })
}

impl Machine {
    /// The replica that a disk's record gives to this node.
    fn here(&self, disk: &Disk) -> ReplicaId {
        let mirror = disk.mirror.as_ref().expect("a mirrored disk has a record of its replicas");
        mirror.replica_on(self.id).expect("a node is asked about a disk of which it has no replica").0
    }

    /// The content of this node's replica.
    pub fn replica(&mut self, disk: &Disk) -> Result<&mut StoredReplica, Failure> {
        let rid = self.here(disk);
        self.mirrored.stored.get_mut(&rid).ok_or_else(|| Failure::failed(format!("disk {} is not here", disk.id)))
    }

    pub fn create_replica(&mut self, disk: &DiskRef) -> Result<(), Failure> {
        let rid = self.here(&disk.disk);
        let new = StoredReplica { disk: disk.disk.id, size_mib: disk.disk.size_mib, content: String::new() };
        assert_eq!(self.mirrored.stored.entry(rid).or_insert(new).disk, disk.disk.id);
        Ok(())
    }

    pub fn remove_replica(&mut self, disk: &DiskRef, state: &State) {
        let rid = self.here(&disk.disk);
        // No guest uses a fill map, so its removal may close it once the state no longer has it.
        let is_closed = disk.disk.role == Some(model::DiskRole::FillMap) && find(state, disk.disk.id).is_none();
        let was_served = self.mirrored.served.remove(&disk.disk.id).is_some();
        assert!(is_closed || !was_served, "a disk is removed while it is served");
        if let Some((instance, _, mirror)) = find(state, disk.disk.id) {
            let going = matches!(instance.provision, Provision::Creating(_) | Provision::Removing(_));
            assert!(going || !mirror.replicas.contains_key(&rid), "a replica is removed that the cluster counts on");
        }
        self.mirrored.stored.remove(&rid);
    }

    /// Serves a disk to a run that was committed.
    pub fn serve(&mut self, disk: &Disk, run: RunId, state: &State) -> Result<(), Failure> {
        if disk.mirror.is_none() {
            self.open_image(disk.id, run, state);
            return Ok(());
        }
        self.replica(disk)?;
        let (_, _, mirror) = find(state, disk.id).expect("a disk is served that the cluster does not know");
        assert_eq!(mirror.run, Some(run), "a disk is served to another run than the committed one");
        assert_eq!(
            mirror.primary.map(|owner| owner.node),
            Some(self.id),
            "a disk is served by a node that does not own it"
        );
        let owner = mirror.primary.unwrap();
        if state.nodes[&owner.node].generation != owner.generation {
            return Err(Failure::failed(format!("disk {} belongs to an earlier generation of this node", disk.id)));
        }
        if self.mirrored.served.insert(disk.id, run) != Some(run) {
            self.mirrored.resync.clear();
            self.mirrored.verify.remove(&disk.id);
        }
        Ok(())
    }

    pub fn attach(&mut self, disks: &[DiskRef], run: Option<RunId>, state: &State) -> Result<Reply, Failure> {
        for disk in disks {
            assert!(!self.runs(&place(disk).0), "a disk is attached to the host while its guest runs");
            if let Some(run) = run {
                self.serve(&disk.disk, run, state)?;
                self.mirrored.attached.insert(disk.disk.id, run);
            } else {
                assert!(!disk.template.is_in_ceph(), "an image is attached without a run");
                self.has_disks(std::slice::from_ref(disk))?;
            }
        }
        let path = |disk| {
            let (name, index) = place(disk);
            format!("/disks/{name}/{index}")
        };
        Ok(Reply::Paths(disks.iter().map(path).collect()))
    }

    pub fn detach(&mut self, disks: &[DiskRef], run: Option<RunId>, force: bool) -> Result<(), Failure> {
        let Some(run) = run else { return Ok(()) };
        assert!(!self.guests.contains_key(&run), "the disks of a running guest are detached as if they were unused");
        for disk in disks {
            if self.busy && !force && self.mirrored.attached.contains_key(&disk.disk.id) {
                return Err(Failure::failed(format!("disk {} of '{}' is in use", disk.index, disk.instance)));
            }
            if self.mirrored.served.get(&disk.disk.id) == Some(&run) {
                self.mirrored.served.remove(&disk.disk.id);
                self.mirrored.attached.remove(&disk.disk.id);
            }
        }
        Ok(())
    }

    /// Closes the disks of a run that has ended.
    pub fn end_run(&mut self, disks: &[DiskId], run: RunId, release: bool, state: &State) {
        for disk in disks {
            if self.mirrored.served.get(disk) != Some(&run) {
                continue;
            }
            assert!(!self.mirrored.attached.contains_key(disk), "a host attachment is ended as if it were a guest");
            // A drill ends its canary's run as a crash would.
            let mirror = find(state, *disk).filter(|(it, ..)| !state.is_canary(it.id)).map(|(_, _, mirror)| mirror);
            assert!(
                release || mirror.is_none_or(|mirror| mirror.run != Some(run)),
                "a disk is left without its orderly end by the run that has it"
            );
            self.mirrored.served.remove(disk);
        }
    }

    pub fn grow(&mut self, disk: &DiskRef, size_mib: u64) -> Result<(), Failure> {
        if disk.disk.mirror.is_some() {
            let replica = self.replica(&disk.disk)?;
            replica.size_mib = replica.size_mib.max(size_mib);
            return Ok(());
        }
        self.has_disks(std::slice::from_ref(disk))
    }

    pub fn copy(&mut self, from: &DiskRef, to: &DiskRef, run: RunId) -> Result<(), Failure> {
        for disk in [from, to] {
            if disk.disk.mirror.is_some() {
                let attached = self.mirrored.attached.get(&disk.disk.id);
                assert_eq!(attached, Some(&run), "a disk is copied that is not attached");
            }
        }
        let content = self.content(from)?.clone();
        *self.content(to)? = content;
        Ok(())
    }

    /// What was written to a disk, however it is stored.
    pub fn content(&mut self, disk: &DiskRef) -> Result<&mut String, Failure> {
        if disk.disk.mirror.is_some() {
            return Ok(&mut self.replica(&disk.disk)?.content);
        }
        self.has_disks(std::slice::from_ref(disk))?;
        Ok(&mut self.disks.get_mut(&place(disk)).unwrap().content)
    }

    pub fn digests(&mut self, disk: &DiskRef) -> Result<Reply, Failure> {
        assert!(!self.mirrored.served.contains_key(&disk.disk.id), "a disk is compared while it is served");
        let replica = self.replica(&disk.disk)?;
        let chunks = replica.size_mib.div_ceil(4);
        Ok(Reply::Digests(
            (0..chunks).map(|chunk| if chunk == 0 { replica.content.clone() } else { "0".into() }).collect(),
        ))
    }

    /// Begins a comparison, if none is under way.
    pub fn compare(&mut self, disk: DiskId, repair: bool) -> Result<(), Failure> {
        if !self.mirrored.served.contains_key(&disk) {
            return Err(Failure::failed(format!("disk {disk} is not served here")));
        }
        if self.mirrored.verify.get(&disk).is_some_and(|verify| !verify.finished) {
            return Ok(());
        }
        let differing = self.mirrored.differing.get(&disk).cloned().unwrap_or_default();
        if repair {
            self.mirrored.differing.remove(&disk);
        }
        let size = self.mirrored.stored.values().find(|stored| stored.disk == disk).unwrap().size_mib << 20;
        let differing_bytes = differing.iter().map(|(_, len)| len).sum();
        let damaged =
            differing.iter().filter_map(|(offset, len)| Some((*self.mirrored.damaged_at.get(offset)?, *len))).collect();
        let begun = VerifyReport { total: size, damaged, differing, differing_bytes, ..VerifyReport::default() };
        self.mirrored.verify.insert(disk, begun);
        Ok(())
    }

    /// Begins a comparison that repairs the known damage on `nodes`.
    pub fn self_repair(&mut self, disk: DiskId, nodes: &[model::NodeId]) -> Result<(), Failure> {
        let mut repaired = Vec::new();
        self.mirrored.differing.entry(disk).or_default().retain(|(offset, len)| {
            let target = self.mirrored.damaged_at.get(offset).filter(|node| nodes.contains(node));
            repaired.extend(target.map(|node| (*node, *len)));
            target.is_none()
        });
        self.compare(disk, false)?;
        self.mirrored.verify.get_mut(&disk).unwrap().self_repaired.extend(repaired);
        Ok(())
    }

    /// Reports the replicas' status. Each call advances running verifications.
    pub fn reports(&mut self, disks: &[DiskId], state: &State) -> Vec<ReplicaReport> {
        for verify in self.mirrored.verify.values_mut() {
            let is_undecided = verify.damaged.len() < verify.differing.len();
            let differences = model::damage::Differences { samples: Vec::new(), is_partial: true, is_undecided };
            verify.differences = (state.level >= model::Level::KNOWN_DAMAGE).then_some(differences);
            verify.done = (verify.done + verify.total / 2).min(verify.total);
            verify.finished = verify.done == verify.total;
        }
        let wanted = self.mirrored.stored.iter().filter(|(_, it)| disks.is_empty() || disks.contains(&it.disk));
        wanted.filter_map(|(rid, stored)| self.report(*rid, stored, state)).collect()
    }

    fn report(&self, rid: ReplicaId, stored: &StoredReplica, state: &State) -> Option<ReplicaReport> {
        let (_, _, mirror) = find(state, stored.disk)?;
        let own = mirror.replicas.get(&rid)?;
        let serving = self.mirrored.served.get(&stored.disk).copied();
        let disk_state = |member: bool| if member { "UpToDate" } else { "Inconsistent" };
        let peer = |(rid, replica): (&ReplicaId, &model::MirrorReplica)| {
            let member = replica.member.is_some();
            let percent = self.mirrored.resync.get(rid).copied().unwrap_or(0).min(100);
            let total = stored.size_mib << 20;
            let done = total * percent / 100;
            let filling = serving.is_some() && !member;
            PeerReport {
                node: state.node_name(replica.node),
                connection: if filling { "SyncSource" } else { "Connected" }.into(),
                role: "Secondary".into(),
                state: disk_state(member).into(),
                out_of_sync: if member { 0 } else { total - done },
                resync: filling.then_some(ResyncReport { total, done, rate: 1 << 20, eta_s: Some(100 - percent) }),
                refused: None,
            }
        };
        Some(ReplicaReport {
            disk: stored.disk,
            replica: rid,
            role: if serving.is_some() { "Primary" } else { "Secondary" }.into(),
            state: disk_state(own.member.is_some()).into(),
            peers: mirror.replicas.iter().filter(|(other, _)| **other != rid).map(peer).collect(),
            serving,
            counters: DiskCounters::default(),
            pending: 0,
            waiting: 0,
            holding: false,
            suspended: false,
            verify: self.mirrored.verify.get(&stored.disk).cloned(),
            failed: self.mirrored.failed.contains(&rid).then(|| "input/output error".into()),
            generations: None,
            slowdown: None,
            held: (!self.mirrored.inconsistent).then_some(if own.member.is_some() { mirror.ver } else { own.left }),
        })
    }
}

/// Copies each primary's content to the in-sync replicas.
pub fn replicate(machines: &mut BTreeMap<NodeId, Machine>, state: &State) {
    for disk in state.instances.values().flat_map(|instance| &instance.disks) {
        let Some(mirror) = &disk.mirror else { continue };
        let Some(primary) = mirror.primary.map(|owner| owner.node) else { continue };
        let Some((source, _)) = mirror.replica_on(primary) else { continue };
        let stored = machines.get(&primary).and_then(|machine| machine.mirrored.stored.get(&source)).cloned();
        let Some(stored) = stored else { continue };
        for (rid, replica) in mirror.replicas.iter().filter(|(_, replica)| replica.member.is_some()) {
            let copy = machines.get_mut(&replica.node).and_then(|machine| machine.mirrored.stored.get_mut(rid));
            if let Some(copy) = copy {
                copy.content.clone_from(&stored.content);
            }
        }
    }
}
