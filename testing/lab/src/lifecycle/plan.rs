//! Draws a sequence of operations from a seed.
//!
//! Faults hide where things are confused, so there are few names and sizes, and an operation usually has the same
//! instance as the one before.

use std::ops::Range;

use seeded::Rng;

use super::kinds::{Draw, KINDS, Kind};
use super::model::{Model, Outcome, SECTORS_PER_MIB};
use super::operation::{Action, ClusterAction, InstanceAction, Label, Operation, Placement, Role, Site, Template};

const NAMES: [&str; 3] = ["app", "db", "web"];
/// Bounds the time that it takes to compare all backups.
const MAX_BACKUPS: usize = 6;
/// Ends a plan in which the kinds that are left allow nothing more.
const MAX_ATTEMPTS: usize = 10_000;
/// A session ignores discards (W8) and needs equal replicas (F2). A damaged backup is restored without a mirror.
const NOT_WITH_FT: [&str; 3] = ["discard", "damage-replica", "damage-pack"];
/// Ceph's programs would inherit the library that shifts the clock, which does not shift their timed waits.
const NOT_WITH_CEPH: [&str; 1] = ["step-clock"];

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    Ft,
    Ceph,
}

/// Draws the arguments of an operation. The model then decides whether they make sense.
pub(super) struct Arguments<'a> {
    pub rng: &'a mut Rng,
    pub new_label: Label,
    model: &'a Model,
    site: Site,
    instance: &'a str,
    mode: Mode,
}

impl Arguments<'_> {
    /// Returns a free name if there is one.
    pub fn name(&mut self) -> String {
        let free = NAMES.into_iter().find(|name| self.model.instance(self.site, name).is_none());
        free.unwrap_or_else(|| self.rng.one_of(NAMES)).to_owned()
    }

    pub fn snapshot(&mut self) -> String {
        self.rng.one_of(["one", "two", "three"]).to_owned()
    }

    pub fn node(&mut self) -> usize {
        self.rng.below(self.site.nodes().len())
    }

    /// Returns the role of the damaged replica, or else any.
    pub fn role(&mut self) -> Role {
        let damage = self.model.instance(self.site, self.instance).and_then(|instance| instance.damage);
        damage.map_or_else(|| self.rng.one_of([Role::Primary, Role::Secondary, Role::Secondary]), |damage| damage.role)
    }

    pub fn template(&mut self) -> Template {
        if self.mode == Mode::Ceph && self.site == Site::First && self.rng.chance(60) {
            return Template::Rbd;
        }
        if self.mode == Mode::Ft || (self.site == Site::First && self.rng.chance(75)) {
            return Template::Drbd;
        }
        self.rng.one_of([Template::File, Template::File, Template::SharedFile])
    }

    pub fn placement(&mut self) -> Placement {
        Placement { template: self.template(), node: self.node() }
    }

    pub fn size_mib(&mut self) -> usize {
        if self.rng.chance(85) { 2 } else { 3 }
    }

    pub fn disk(&mut self) -> usize {
        self.rng.below(self.model.instance(self.site, self.instance).map_or(0, |instance| instance.disks.len()))
    }

    /// Leaves room for an installation to add each disk's index.
    pub fn byte(&mut self) -> u8 {
        if self.rng.chance(10) { 0 } else { self.rng.range(1, 250) as u8 }
    }

    /// Returns a range within the instance's largest disk, aligned to `unit` sectors.
    pub fn sectors(&mut self, unit: usize) -> Range<usize> {
        let disks = self.model.instance(self.site, self.instance).into_iter().flat_map(|instance| &instance.disks);
        let size = disks.map(|disk| disk.content.sectors()).max().unwrap_or(SECTORS_PER_MIB);
        let longest = self.rng.one_of([16, 256, 256, 2 * SECTORS_PER_MIB]);
        let start = if self.rng.chance(10) { 0 } else { self.rng.below(size / unit) * unit };
        start..size.min(start + (1 + self.rng.below(longest / unit)) * unit)
    }

    pub fn label(&mut self) -> Label {
        self.rng.pick(&self.model.backups).map_or(self.new_label, |backup| backup.label)
    }
}

/// Returns `count` operations, of which the last compares everything. The kinds named in `without` are not drawn.
pub fn draw(seed: u64, count: usize, without: &[String]) -> Vec<Operation> {
    draw_plan(seed, count, without, Mode::Plain)
}

/// Like [`draw`], for a run with [`Lifecycle::ft`](super::Lifecycle::ft). All instances are mirrored.
pub fn draw_with_ft(seed: u64, count: usize, without: &[String]) -> Vec<Operation> {
    draw_plan(seed, count, &[without, &NOT_WITH_FT.map(String::from)[..]].concat(), Mode::Ft)
}

/// Like [`draw`], for a lab with a Ceph. Most instances of the first site have the template `rbd`.
pub fn draw_with_ceph(seed: u64, count: usize, without: &[String]) -> Vec<Operation> {
    draw_plan(seed, count, &[without, &NOT_WITH_CEPH.map(String::from)[..]].concat(), Mode::Ceph)
}

fn draw_plan(seed: u64, count: usize, without: &[String], mode: Mode) -> Vec<Operation> {
    let ft = mode == Mode::Ft;
    let kinds = KINDS.iter().filter(|kind| !without.iter().any(|name| name == kind.name));
    let weighted: Vec<&Kind> = kinds.clone().flat_map(|kind| std::iter::repeat_n(kind, kind.weight)).collect();
    let (mut rng, mut model, mut plan) = (Rng::scrambled(seed), Model::default(), Vec::new());
    let (mut site, mut instance, mut attempts) = (Site::First, NAMES[0], 0);
    while plan.len() < count && attempts < MAX_ATTEMPTS {
        attempts += 1;
        // After an operation, and when little is possible with this name. Damage is usually followed to its repair.
        let is_damaged = model.instance(site, instance).is_some_and(|instance| instance.damage.is_some());
        if attempts % 20 == 1 && rng.chance(if is_damaged { 3 } else { 18 }) {
            site = if ft || rng.chance(85) { Site::First } else { Site::Second };
            instance = rng.one_of(NAMES);
        }
        let mut favoured = favoured(&model, site, instance, plan.last());
        if ft {
            favoured.extend_from_slice(favoured_with_ft(&model, site, instance));
        }
        let name = if rng.chance(30) { rng.pick(&favoured) } else { None };
        let kind = name.and_then(|name| kinds.clone().find(|kind| kind.name == *name));
        let Some(kind) = kind.or_else(|| rng.pick(&weighted).copied()) else { break };
        let mut arguments = Arguments { rng: &mut rng, new_label: plan.len(), model: &model, site, instance, mode };
        let action = match kind.draw {
            Draw::Instance(draw) => Action::Instance { instance: instance.to_owned(), action: draw(&mut arguments) },
            Draw::Cluster(draw) => Action::Cluster(draw(&mut arguments)),
        };
        let Some((operations, next, outcome)) = prepare(&model, Operation { site, action }) else { continue };
        // Most names are in use, so refusals would crowd out the rest.
        let is_refused = outcome == Outcome::Fails && next.instances == model.instances;
        if (is_refused && rng.chance(85)) || without.contains(&operations[0].kind()) {
            continue;
        }
        // A removed instance's name is otherwise taken again before a rename, a clone or an import can have it.
        if next.instances.len() < model.instances.len() {
            instance = rng.one_of(NAMES);
        }
        plan.extend(operations);
        (model, attempts) = (next, 0);
    }
    plan.truncate(count.saturating_sub(1));
    plan.push(Operation { site: Site::First, action: Action::Cluster(ClusterAction::CompareAll) });
    plan
}

/// Returns the kinds that put an unusual state to the test. By their weights alone, it would mostly pass unused.
fn favoured(model: &Model, site: Site, name: &str, last: Option<&Operation>) -> Vec<&'static str> {
    let mut named = model.backups.iter().filter(|backup| backup.name == name);
    let Some(instance) = model.instance(site, name) else { return Vec::from_iter(named.next().map(|_| "add")) };
    let mut kinds = Vec::new();
    if instance.damage.is_some() {
        kinds.extend(["backup", "backup", "snapshot", "verify-replicas", "repair-replica", "replace-replica"]);
    }
    if named.any(|backup| (backup.site, backup.identity) != (site, instance.identity)) {
        kinds.extend(["restore", "expire", "write"]);
    }
    // Backups and snapshots depend on the record of changes, which these must keep or end.
    if last.map(Operation::kind).is_some_and(|kind| kind.ends_with("-disk") || kind.ends_with("-replica")) {
        kinds.extend(["backup", "backup", "rollback"]);
    }
    kinds
}

/// Returns the kinds that lead to a session, or put one to the test.
fn favoured_with_ft(model: &Model, site: Site, name: &str) -> &'static [&'static str] {
    match model.instance(site, name) {
        _ if model.is_degraded(site) => &["power-on"],
        None => &[],
        Some(instance) if !instance.running => &["start"],
        Some(instance) if instance.is_ft_switched_off => &["ft-on"],
        Some(_) => &["ft-off", "migrate", "grow-disk", "snapshot", "backup", "power-off"],
    }
}

/// Returns an operation, after the start, stop or removal of a backup that it needs, with their result.
fn prepare(model: &Model, operation: Operation) -> Option<(Vec<Operation>, Model, Outcome)> {
    use InstanceAction::{Backup, ScheduledBackup, Start, Stop};
    if let Some((next, outcome)) = model.after(&operation)
        && next.backups.len() <= MAX_BACKUPS
    {
        return Some((vec![operation], next, outcome));
    }
    let first = match &operation.action {
        Action::Instance { action: Start | Stop, .. } | Action::Cluster(_) => return None,
        Action::Instance { action: Backup { .. } | ScheduledBackup { .. }, .. } => {
            let oldest = model.backups.iter().find(|backup| !backup.is_protected)?;
            Operation { site: oldest.site, action: Action::Cluster(ClusterAction::Forget { label: oldest.label }) }
        }
        Action::Instance { instance, .. } => {
            let action = if model.instance(operation.site, instance)?.running { Stop } else { Start };
            Operation { site: operation.site, action: Action::Instance { instance: instance.clone(), action } }
        }
    };
    let (next, outcome) = model.after(&first)?.0.after(&operation)?;
    Some((vec![first, operation], next, outcome))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn kinds(plan: &[Operation]) -> BTreeSet<String> {
        plan.iter().map(Operation::kind).collect()
    }

    #[test]
    fn a_long_plan_has_every_kind_and_can_be_replayed_from_json() {
        let plan = draw(1, 3000, &[]);
        assert_eq!(plan.len(), 3000);
        let weighted = KINDS.iter().filter(|kind| kind.weight > 0);
        assert_eq!(kinds(&plan), weighted.map(|kind| kind.name.to_owned()).collect());
        let read: Vec<Operation> = serde_json::from_str(&serde_json::to_string(&plan).unwrap()).unwrap();
        assert!(Model::defined(read) == plan);
    }

    #[test]
    fn a_plan_with_ft_switches_it_and_has_only_mirrored_instances() {
        let plan = draw_with_ft(1, 500, &[]);
        assert!(kinds(&plan).is_superset(&["ft-on", "ft-off"].map(str::to_owned).into()));
        let mut model = Model::default();
        for operation in &plan {
            model = model.after(operation).unwrap().0;
            assert!(model.instances.values().all(|instance| instance.template == Template::Drbd));
        }
    }

    #[test]
    fn a_plan_with_ceph_applies_the_main_operations_to_its_instances() {
        let (mut model, mut applied) = (Model::default(), BTreeSet::new());
        for operation in draw_with_ceph(1, 2000, &[]) {
            let instance = operation.instance().and_then(|name| model.instance(operation.site, name));
            if instance.is_some_and(|instance| instance.template == Template::Rbd) {
                applied.insert(operation.kind());
            }
            model = model.after(&operation).unwrap().0;
        }
        for kind in ["write", "migrate", "rollback", "clone", "backup", "restore"] {
            assert!(applied.contains(kind), "{kind}");
        }
    }

    #[test]
    fn the_seed_determines_the_plan_whatever_its_length() {
        assert_eq!(draw(7, 50, &[])[..49], draw(7, 80, &[])[..49]);
        assert_ne!(draw(7, 50, &[]), draw(8, 50, &[]));
    }

    #[test]
    fn kinds_can_be_left_out_even_if_nothing_is_possible_then() {
        let without = ["stop", "backup"].map(str::to_owned);
        assert!(kinds(&draw(1, 300, &without)).is_disjoint(&without.into()));
        let others = KINDS.iter().map(|kind| kind.name.to_owned()).filter(|name| name != "write");
        assert_eq!(draw(1, 300, &Vec::from_iter(others)).len(), 1);
    }
}
