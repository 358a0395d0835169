//! The state of both sites and of their backup target.

use std::sync::Arc;

use model::backup::{BackupChange, Location, Repository};
use model::instance_list::InstanceList;
use model::standby::{Promotion, StandbyChange, StandbyCopy};
use model::testing::{self, DISK, INSTANCE};
use model::{
    Applied, Cluster, Command, DiskTemplate, Instance, Level, Mirror, MirrorMode, NodeId, Proposal, Rejection, Secret,
    State, Timestamp, Uuid,
};
use protocol::backups::BackupEntry;

use super::server::Server;
use super::steps::Operation;
use super::{Mutant, Tally, mutants};
use crate::records;

/// The only server of each site.
pub const NODE: NodeId = NodeId(1);
pub const NAME: &str = "vm1";
/// The name of the backup target, and the ID of its repository.
pub const TARGET: &str = "offsite";

/// The content of a disk. Every write has a new value.
pub type Blocks = [u64; 4];

#[derive(Clone)]
pub struct Backup {
    pub entry: BackupEntry,
    pub manifest: Secret,
    pub blocks: Blocks,
    /// The invariants still need it then.
    pub is_expired: bool,
}

#[derive(Default)]
pub struct Site {
    pub state: Arc<State>,
    /// The state as jobs see it. Only a mutant makes it differ.
    pub view: Arc<State>,
    pub server: Server,
    pub is_cut_off: bool,
    /// What the current or last job does.
    pub operation: Option<Operation>,
    /// The ID of that job.
    pub job: u64,
    /// The number of the other site's mark on the target when that job was submitted.
    pub readable_mark: u32,
    /// Whether its master has read the marks since the site's last boot, or has given up on that.
    pub has_surveyed: bool,
    /// The number of the other site's mark when the current job was submitted, if the site had to know it then.
    pub known_mark: u32,
    /// The number of its last promotion, or 0.
    pub number: u32,
    /// The disk as the guest last saw it outside a test, including what it had not flushed.
    pub written: Option<Blocks>,
    /// The index of the backup that its copy had at the last check.
    pub held: Option<usize>,
    /// Whether its master has reached the target since its last job.
    pub has_listed: bool,
    /// Whether it has booted its instance.
    pub has_booted: bool,
    /// Whether its operator has removed the instance.
    pub has_removed: bool,
}

#[derive(Default)]
pub struct World {
    pub sites: [Site; 2],
    /// In the order in which they were made.
    pub backups: Vec<Backup>,
    pub marks: Vec<Promotion>,
    /// The lists of instances in the order in which they were stored, each with whether it is damaged.
    pub lists: Vec<(InstanceList, bool)>,
    pub mutant: Option<Mutant>,
    pub violation: Option<String>,
    pub tally: Tally,
    last_value: u64,
}

pub fn cluster_id(site: usize) -> Uuid {
    Uuid::from_u128(0xc1 + site as u128)
}

impl Site {
    pub fn instance(&self) -> Option<&Instance> {
        self.state.instances.get(&INSTANCE)
    }

    pub fn copy(&self) -> Option<&StandbyCopy> {
        self.state.sites.copies.get(&INSTANCE)
    }

    pub fn blocks(&self) -> Option<Blocks> {
        self.server.disks.get(&self.instance()?.disks[0].id).copied()
    }

    pub fn is_busy(&self) -> bool {
        self.state.jobs.values().any(|job| !job.status.is_final())
    }
}

impl World {
    /// Returns two sites, of which the first has a stopped instance.
    pub fn new() -> Self {
        let mut world = Self::default();
        for site in 0..2 {
            let (name, hypervisors) = (format!("site{site}"), vec!["fake".into()]);
            let cluster = Cluster { name, uuid: cluster_id(site), hypervisors, ..records::cluster() };
            world.must_commit(site, testing::init(cluster, testing::new_node(1)));
            Arc::make_mut(&mut world.sites[site].state).level = Level::MAX;
            world.boot(site);
            let (location, key) = (Location::Directory("/backups".into()), Secret("key".into()));
            let repository = Box::new(Repository { location, key, access: Default::default(), bandwidth_mbit: None });
            let (name, id, repository_id) = (TARGET.into(), world.new_uuid(), TARGET.into());
            let add = BackupChange::AddTarget { name, id, repository, repository_id, trusted: true };
            world.must_commit(site, Command::Backups(add));
        }
        let boot = world.sites[0].state.nodes[&NODE].boot.clone();
        let mirror = Mirror::new(MirrorMode::Manual, [(testing::rid(1), NODE, boot)]);
        let instance = Instance {
            hypervisor: "fake".into(),
            disk_template: DiskTemplate::Drbd,
            disks: vec![testing::new_disk(DISK, 1024, Some(mirror))],
            ..testing::new_instance(INSTANCE, NAME, NODE)
        };
        world.sites[0].server.disks.insert(DISK, Blocks::default());
        world.must_commit(0, Command::AddInstance(Box::new(instance)));
        world
    }

    /// The clock of the second site is an hour behind.
    pub fn now(&self, site: usize) -> Timestamp {
        Timestamp(self.tally.micros).plus_seconds(1_800_000_000 - 3600 * site as u64)
    }

    pub fn new_value(&mut self) -> u64 {
        self.last_value += 1;
        self.last_value
    }

    pub fn new_uuid(&mut self) -> Uuid {
        Uuid::from_u128(u128::from(self.new_value()) << 96)
    }

    pub fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Begins a new generation of a site's server, and a new master term.
    pub fn boot(&mut self, site: usize) {
        self.sites[site].has_surveyed = false;
        let state = Arc::clone(&self.sites[site].state);
        let (term, previous) = (state.master_term.map_or(0, |last| last.term) + 1, state.nodes[&NODE].generation);
        self.must_commit(site, Command::BeginMasterTerm { node: NODE, term });
        self.must_commit(
            site,
            Command::JoinNode { node: NODE, boot: format!("boot{term}"), previous, runs: Vec::new() },
        );
    }

    /// Applies one Raft entry, and checks the invariants.
    pub fn commit(&mut self, site: usize, commands: Vec<Command>) -> Result<Vec<Applied>, Rejection> {
        let mut next = State::clone(&self.sites[site].state);
        let proposal = Proposal { at: self.now(site), ..testing::proposal(&next, commands) };
        let applied = mutants::apply(self.mutant, &mut next, &proposal)?;
        for command in &proposal.commands {
            match command {
                Command::Standby { change: StandbyChange::Promote(promotion), .. } => {
                    self.observe_promotion(site, promotion.number);
                }
                Command::AddInstance(instance) if instance.id == INSTANCE => self.observe_addition(site),
                Command::RemoveInstance { .. } if self.sites[site].operation == Some(Operation::Remove) => {
                    self.sites[site].has_removed = true;
                }
                _ => {}
            }
        }
        self.sites[site].state = Arc::new(next);
        self.sites[site].view = mutants::view(self.mutant, &self.sites[site].state);
        self.check_copy(site);
        Ok(applied)
    }

    pub fn must_commit(&mut self, site: usize, command: Command) {
        if let Err(rejection) = self.commit(site, vec![command.clone()]) {
            self.violate(site, "simulation", format!("{command:?} was rejected: {rejection}"));
        }
    }

    pub fn find_backup(&self, id: &str) -> Option<&Backup> {
        self.backups.iter().find(|backup| backup.entry.id == id && !backup.is_expired)
    }

    /// Returns each site's last list, unless that is damaged.
    pub fn last_lists(&self) -> Vec<InstanceList> {
        let all = self.lists.iter().filter(|(_, is_damaged)| !(*is_damaged && self.has(Mutant::UsesOlderList)));
        let last = |site| all.clone().rfind(|(list, _)| list.cluster == cluster_id(site));
        (0..2).filter_map(last).filter(|(_, is_damaged)| !is_damaged).map(|(list, _)| list.clone()).collect()
    }

    pub fn listing(&self, site: usize) -> Vec<BackupEntry> {
        let stored = self.backups.iter().filter(|backup| !backup.is_expired);
        mutants::listing(self.mutant, site, stored.map(|backup| backup.entry.clone()).collect())
    }
}
