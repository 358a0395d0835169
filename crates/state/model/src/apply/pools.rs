//! Commands on storage pools.

use std::path::Path;

use super::{exists, unknown};
use crate::command::{Applied, Rejection};
use crate::limits::{POOL_LOCATION_LENGTH, POOL_NAME_LENGTH, POOLS};
use crate::pool::{IMPLICIT, Pool, PoolChange, PoolStorage};
use crate::{DiskId, Instance, NodeId, PoolId, Provision, State};

impl State {
    pub(super) fn change_pools(&mut self, change: &PoolChange) -> Result<Applied, Rejection> {
        match change {
            PoolChange::Add(pool) => self.add_pool(pool)?,
            PoolChange::Modify(pool) => self.modify_pool(pool)?,
            PoolChange::Remove(id) => {
                self.check_pool_unused(self.added_pool(*id)?, None)?;
                self.disconnect_ceph(*id);
                self.pools.remove(id);
            }
            PoolChange::ConnectCeph(connection) => self.connect_ceph(connection)?,
            PoolChange::BeginMove { disk, pool } => self.begin_move(*disk, *pool)?,
            PoolChange::EndMove { disk, pool } => self.end_move(*disk, *pool)?,
        }
        Ok(Applied::Done)
    }

    fn add_pool(&mut self, pool: &Pool) -> Result<(), Rejection> {
        if pool.id.is_implicit() || self.pools.contains_key(&pool.id) {
            return Err(exists("Pool", pool.id));
        }
        POOLS.check(self.pools.len() + 1).map_err(|limit| Rejection::Invalid(format!("The list of pools {limit}")))?;
        self.check_pool_name(pool)?;
        check_location(pool)?;
        check_drives(pool)?;
        // Space would be counted twice, and a replica's volume has the same name in every pool.
        let is_within = |other: &Pool| match (pool.location(), other.own_directory()) {
            (Some(path), Some(directory)) => Path::new(path).starts_with(directory),
            _ => false,
        };
        if let Some(other) = self.all_pools().iter().find(|other| {
            (other.location(), other.ceph_pool()) == (pool.location(), pool.ceph_pool()) || is_within(other)
        }) {
            reject!(State, "'{}' belongs to pool '{}' already", pool.location().unwrap_or_default(), other.name);
        }
        if let Some(cluster) = self.cluster.as_mut().filter(|_| pool.ceph_pool().is_some()) {
            if self.ceph.connection.is_none() {
                reject!(State, "The last Ceph pool was removed meanwhile; give the monitors and users again");
            }
            if !cluster.disk_templates.iter().any(|template| template.is_in_ceph()) {
                cluster.disk_templates.push(crate::DiskTemplate::Rbd);
            }
        }
        self.pools.insert(pool.id, pool.clone());
        Ok(())
    }

    fn modify_pool(&mut self, pool: &Pool) -> Result<(), Rejection> {
        let old = self.added_pool(pool.id)?;
        if (old.location(), old.ceph_pool()) != (pool.location(), pool.ceph_pool()) {
            reject!(Invalid, "The storage of pool '{}' can't change; add another pool, and move the disks", old.name);
        }
        self.check_pool_name(pool)?;
        check_drives(pool)?;
        for node in pool.excluded.difference(&old.excluded) {
            self.check_pool_unused(old, Some(*node))?;
        }
        self.pools.insert(pool.id, pool.clone());
        Ok(())
    }

    fn begin_move(&mut self, disk: DiskId, to: PoolId) -> Result<(), Rejection> {
        let pool = self.pool(to).ok_or_else(|| unknown("Pool", to))?;
        let instance = self.instance_of(disk)?;
        if self.mirror(disk)?.kernel.is_some() {
            reject!(State, "The disks of instance '{}' use kernel DRBD, and can't change their pool", instance.name);
        }
        self.check_pool_suits(&pool, instance, false)?;
        if instance.disks.iter().any(|other| other.id == disk && other.pool != to) {
            self.mirror_mut(disk)?.moving_to.insert(to);
        }
        Ok(())
    }

    fn end_move(&mut self, disk: DiskId, pool: PoolId) -> Result<(), Rejection> {
        let instance = self.instance_of(disk)?;
        let moved = instance.disks.iter().position(|other| other.id == disk && other.pools().any(|id| id == pool));
        let (id, Some(index)) = (instance.id, moved) else {
            reject!(State, "disk {disk} is not being moved to pool '{}'", self.pool_name(pool));
        };
        self.mirror_mut(disk)?.moving_to.clear();
        if let Some(instance) = self.instances.get_mut(&id) {
            instance.disks[index].pool = pool;
        }
        Ok(())
    }

    /// Checks the pools of an instance's disks, which may have been removed since a job chose them.
    pub(super) fn check_pools(&self, instance: &Instance) -> Result<(), Rejection> {
        let has_default = !instance.disk_template.is_in_ceph();
        for disk in instance.disks.iter().filter(|disk| disk.pool != PoolId::DEFAULT || !has_default) {
            self.check_pool_suits(self.added_pool(disk.pool)?, instance, disk.uses_kernel_drbd())?;
        }
        Ok(())
    }

    fn check_pool_suits(&self, pool: &Pool, instance: &Instance, in_kernel: bool) -> Result<(), Rejection> {
        if !pool.can_hold(instance.disk_template, in_kernel) {
            reject!(Invalid, "Pool '{}' can't hold the disks of instance '{}'", pool.name, instance.name);
        }
        let mut nodes = std::iter::once(&instance.primary).chain(&instance.secondaries);
        nodes.try_for_each(|node| self.check_not_excluded(pool, *node))
    }

    pub(super) fn check_node_has_pools(&self, disk: DiskId, node: NodeId) -> Result<(), Rejection> {
        let ids = self.instance_of(disk)?.disks.iter().flat_map(crate::Disk::pools);
        ids.filter_map(|id| self.pools.get(&id)).try_for_each(|pool| self.check_not_excluded(pool, node))
    }

    fn check_not_excluded(&self, pool: &Pool, node: NodeId) -> Result<(), Rejection> {
        if pool.excluded.contains(&node) {
            reject!(State, "Node '{}' is excluded from pool '{}'", self.node_name(node), pool.name);
        }
        Ok(())
    }

    fn added_pool(&self, id: PoolId) -> Result<&Pool, Rejection> {
        if id.is_implicit() {
            reject!(
                Invalid,
                "Pool '{}' follows the cluster's storage settings; change those with 'cardume cluster modify'",
                self.pool_name(id)
            );
        }
        self.pools.get(&id).ok_or_else(|| unknown("Pool", id))
    }

    fn check_pool_unused(&self, pool: &Pool, node: Option<NodeId>) -> Result<(), Rejection> {
        // Its old disks are recorded only in its job, which needs their pool to roll back.
        if let Some(instance) =
            self.instances.values().find(|instance| matches!(instance.provision, Provision::Converting(_)))
        {
            reject!(
                State,
                "The disks of instance '{}' are being replaced. Nothing was changed; wait for that job",
                instance.name
            );
        }
        let users = self.instances_in_pool(pool.id, node);
        if let Some(first) = users.first() {
            let place = node.map_or_else(String::new, |node| format!(" on node '{}'", self.node_name(node)));
            reject!(
                State,
                "Pool '{}' has disks of {} instance(s){place}, such as '{}'. Nothing was changed; move them with \
                 'cardume disk move', or remove them",
                pool.name,
                users.len(),
                first.name
            );
        }
        Ok(())
    }

    fn check_pool_name(&self, Pool { id, name, .. }: &Pool) -> Result<(), Rejection> {
        POOL_NAME_LENGTH.check(name.len()).map_err(|limit| Rejection::Invalid(format!("The pool's name {limit}")))?;
        if !is_word(name, "._-") {
            reject!(
                Invalid,
                "Invalid pool name {name:?}: it has to begin with a letter or digit, and may also contain '.', '_' and '-'"
            );
        }
        let added = self.pools.values().filter(|other| other.id != *id).map(|other| other.name.as_str());
        match added.chain(IMPLICIT.map(|(_, name)| name)).find(|other| other.eq_ignore_ascii_case(name)) {
            Some(other) => Err(exists("Pool", other)),
            None => Ok(()),
        }
    }
}

fn check_drives(pool: &Pool) -> Result<(), Rejection> {
    // Otherwise the disks of a server whose drive is absent would go to its system disk.
    if !pool.drives.is_empty() && pool.mount_point().is_none() {
        reject!(Invalid, "Pool '{}' can have drives only in a directory that has to be a mount point", pool.name);
    }
    Ok(())
}

fn check_location(pool: &Pool) -> Result<(), Rejection> {
    let location = pool.location().unwrap_or_default();
    POOL_LOCATION_LENGTH.check(location.len()).map_err(|limit| Rejection::Invalid(format!("The location {limit}")))?;
    // The path of a disk goes into hypervisors' configurations and into scripts.
    let is_path = location.strip_prefix('/').is_some_and(|path| path.split('/').all(|part| is_word(part, "._+-")));
    match pool.storage {
        PoolStorage::Directory { .. } if is_path => Ok(()),
        PoolStorage::VolumeGroup(_) | PoolStorage::Rbd(_) if is_word(location, "._+-") => Ok(()),
        PoolStorage::Rbd(_) => Err(Rejection::Invalid(format!("Invalid name of a Ceph pool: {location:?}"))),
        PoolStorage::VolumeGroup(_) => Err(Rejection::Invalid(format!("Invalid name of a volume group: {location:?}"))),
        PoolStorage::Directory { .. } | PoolStorage::StateDirectory => Err(Rejection::Invalid(format!(
            "Invalid directory {location:?}: give an absolute path whose components begin with a letter or digit, and \
             may also contain '.', '_', '+' and '-'"
        ))),
    }
}

/// Whether `text` begins with a letter or digit, and has nothing else but `punctuation`.
pub(super) fn is_word(text: &str, punctuation: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::testing::{DISK, INSTANCE, mirrored, run};
    use crate::{ClusterChange, Command, Uuid};

    const HDD: PoolId = PoolId(Uuid::from_u128(1));

    fn directory(number: u128, name: &str, path: &str) -> Pool {
        let storage = PoolStorage::Directory { path: path.into(), is_mount_point: true };
        Pool { id: PoolId(Uuid::from_u128(number)), name: name.into(), storage, excluded: [].into(), drives: [].into() }
    }

    fn change(state: &mut State, change: PoolChange) -> Result<(), String> {
        run(state, vec![Command::Pool(change)]).map(drop).map_err(|rejection| rejection.to_string())
    }

    fn with_hdd() -> State {
        let mut state = mirrored("cc", 2);
        change(&mut state, PoolChange::Add(directory(1, "hdd", "/srv/hdd"))).unwrap();
        state
    }

    #[test]
    fn names_and_locations_are_plain_and_unique() {
        let mut state = with_hdd();
        let inside = format!("/srv/hdd/cardume-{HDD}/files");
        for path in ["/srv/hdd", &inside, "srv/a", "/", "/srv/a/", "/srv/../a", "/srv/a,b", "/srv/a\nb"] {
            assert!(change(&mut state, PoolChange::Add(directory(2, "other", path))).is_err(), "{path}");
        }
        for name in ["HDD", "default", "default-shared", "", "-a", "a=b"] {
            assert!(change(&mut state, PoolChange::Add(directory(2, name, "/srv/a"))).is_err(), "{name}");
        }
        change(&mut state, PoolChange::Add(directory(2, "other", "/srv/a"))).unwrap();
    }

    #[test]
    fn the_cluster_cannot_take_the_volume_group_of_a_pool() {
        let mut state = with_hdd();
        let pool = Pool { storage: PoolStorage::VolumeGroup("fast".into()), ..directory(2, "ssd", "") };
        change(&mut state, PoolChange::Add(pool)).unwrap();
        let change = ClusterChange { volume_group: Some("fast".into()), ..ClusterChange::default() };
        let refusal = run(&mut state, vec![Command::ModifyCluster(change)]).unwrap_err();
        assert!(refusal.to_string().contains("pool 'ssd'"), "{refusal}");
    }

    #[test]
    fn a_pool_is_in_use_from_the_beginning_of_a_move_to_the_end_of_the_move_back() {
        let mut state = with_hdd();
        change(&mut state, PoolChange::EndMove { disk: DISK, pool: HDD }).unwrap_err();
        let without_node = Pool { excluded: [NodeId(2)].into(), ..state.pools[&HDD].clone() };
        for step in [
            PoolChange::BeginMove { disk: DISK, pool: HDD },
            PoolChange::EndMove { disk: DISK, pool: HDD },
            PoolChange::BeginMove { disk: DISK, pool: PoolId::DEFAULT },
        ] {
            change(&mut state, step).unwrap();
            for refused in [PoolChange::Remove(HDD), PoolChange::Modify(without_node.clone())] {
                assert!(change(&mut state, refused).unwrap_err().contains("has disks of 1 instance(s)"));
            }
        }
        assert_eq!(Vec::from_iter(state.instances[&INSTANCE].disks[0].pools()), [HDD, PoolId::DEFAULT]);
        change(&mut state, PoolChange::EndMove { disk: DISK, pool: PoolId::DEFAULT }).unwrap();
        change(&mut state, PoolChange::Remove(HDD)).unwrap();
        assert_eq!(state, mirrored("cc", 2));
    }
}
