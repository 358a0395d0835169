//! Draws a sequence of operations from a seed.
//!
//! Faults hide where things are confused, so there are few names and sizes, and an operation usually has the same
//! instance as the one before.

use std::ops::Range;

use seeded::Rng;

use super::kinds::{Draw, KINDS, Kind};
use super::model::{Backup, LastBackup, Model, Outcome, SECTORS_PER_MIB};
use super::operation::{
    Action, ClusterAction, InstanceAction, Label, Operation, Placement, Role, Site, StandbyAction, Template,
};

const NAMES: [&str; 3] = ["app", "db", "web"];
/// Bounds the time that it takes to compare all backups.
const MAX_BACKUPS: usize = 6;
/// The way to the other site and back takes too many steps to be drawn by chance. So these operations of every
/// [`PERIOD`] stay with one instance, and favour its next step.
const STANDBY_PHASE: Range<usize> = 85..145;
const PERIOD: usize = 200;
/// Ends a plan in which the kinds that are left allow nothing more.
const MAX_ATTEMPTS: usize = 10_000;
/// No other kind depends on these, so they are added to a finished plan, where the next operation puts them to the test.
const SETTINGS: [&str; 8] = [
    "set-notes",
    "grant",
    "revoke",
    "add-rule-set",
    "attach-rule-set",
    "detach-rule-set",
    "remove-rule-set",
    "hide-backup",
];
const OPERATIONS_PER_SETTING: usize = 5;
/// A session ignores discards (W8) and needs equal replicas (F2). A damaged backup is restored without a mirror.
/// The export of Ganeti is for the hypervisor `fake`.
const NOT_WITH_FT: [&str; 9] = [
    "class",
    "restore-site",
    "discard",
    "damage-replica",
    "resync-from-damage",
    "damage-pack",
    "import-ganeti",
    "restore-now",
    "thin-clone",
];
/// A handover needs a guest that shuts down cleanly. A thin clone has the identifiers of any other.
const NOT_WITH_KVM: [&str; 7] = [
    "class",
    "restore-site",
    "restore-now",
    "import-ganeti",
    "thin-clone",
    "standby-handover",
    "standby-promote-planned",
];
/// Ceph's programs would inherit the library that shifts the clock, which does not shift their timed waits.
const NOT_WITH_CEPH: [&str; 1] = ["step-clock"];

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Plain,
    Kvm,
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
    fn action(&mut self, kind: &Kind) -> Action {
        match kind.draw {
            Draw::Instance(draw) => Action::Instance { instance: self.instance.to_owned(), action: draw(self) },
            Draw::Standby(draw) => Action::Standby { instance: self.instance.to_owned(), action: draw(self) },
            Draw::Cluster(draw) => Action::Cluster(draw(self)),
        }
    }

    /// Returns a free name if there is one.
    pub fn name(&mut self) -> String {
        let free = NAMES.into_iter().find(|name| self.model.instance(self.site, name).is_none());
        free.unwrap_or_else(|| self.rng.one_of(NAMES)).to_owned()
    }

    pub fn snapshot(&mut self) -> String {
        self.rng.one_of(["one", "two", "three"]).to_owned()
    }

    pub fn notes(&mut self) -> String {
        if self.rng.chance(20) { String::new() } else { format!("Ticket {}", self.rng.below(1000)) }
    }

    pub fn rule_set(&mut self) -> String {
        self.rng.one_of(["mail", "www"]).to_owned()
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
        // QEMU locks its files, so the driver can write only to a mirrored disk under it.
        if matches!(self.mode, Mode::Kvm | Mode::Ft) || (self.site == Site::First && self.rng.chance(75)) {
            return Template::Drbd;
        }
        self.rng.one_of([Template::File, Template::File, Template::SharedFile])
    }

    pub fn placement(&mut self) -> Placement {
        Placement { template: self.template(), node: self.node() }
    }

    /// Unlike other instances, a copy can be mirrored on a single server.
    pub fn placement_of_copy(&mut self) -> Placement {
        let is_mirrored = self.site == Site::Second && self.rng.chance(80);
        if is_mirrored { Placement { template: Template::Drbd, node: 0 } } else { self.placement() }
    }

    pub fn power_failure(&mut self) -> Option<u64> {
        self.rng.chance(20).then(|| self.rng.range(0, 1000))
    }

    /// Returns the other site's last backup.
    pub fn foreign_label(&self) -> Label {
        self.model.backups.iter().rfind(|backup| backup.site != self.site).map_or(self.new_label, |backup| backup.label)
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

    /// Returns a backup on a removable disk.
    pub fn label_on(&mut self, usb: usize) -> Label {
        self.rng.pick(&self.model.removable[usb]).map_or(self.new_label, |backup| backup.label)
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

/// Like [`draw`], for a run with [`Lifecycle::kvm`](super::Lifecycle::kvm). All instances are mirrored.
pub fn draw_with_kvm(seed: u64, count: usize, without: &[String]) -> Vec<Operation> {
    draw_plan(seed, count, &[without, &NOT_WITH_KVM.map(String::from)[..]].concat(), Mode::Kvm)
}

/// Like [`draw`], for a lab with a Ceph. Most instances of the first site have the template `rbd`.
pub fn draw_with_ceph(seed: u64, count: usize, without: &[String]) -> Vec<Operation> {
    draw_plan(seed, count, &[without, &NOT_WITH_CEPH.map(String::from)[..]].concat(), Mode::Ceph)
}

fn draw_plan(seed: u64, count: usize, without: &[String], mode: Mode) -> Vec<Operation> {
    let ft = mode == Mode::Ft;
    let kinds = KINDS.iter().filter(|kind| !without.iter().any(|name| name == kind.name));
    // Fault tolerance needs two servers, so such a run leaves the second site alone.
    let kinds = kinds.filter(|kind| !ft || !matches!(kind.draw, Draw::Standby(_)));
    let weighted = kinds.clone().flat_map(|kind| std::iter::repeat_n(kind, kind.weight));
    let (settings, weighted): (Vec<&Kind>, Vec<&Kind>) = weighted.partition(|kind| SETTINGS.contains(&kind.name));
    let (mut rng, mut model, mut plan) = (Rng::scrambled(seed), Model::default(), Vec::new());
    let (mut site, mut instance, mut attempts) = (Site::First, NAMES[0], 0);
    while plan.len() < count && attempts < MAX_ATTEMPTS {
        attempts += 1;
        // After an operation, and when little is possible with this name. Damage is usually followed to its repair.
        let is_damaged = model.instance(site, instance).is_some_and(|instance| instance.damage.is_some());
        let favours_standby = !ft && !is_damaged && STANDBY_PHASE.contains(&(plan.len() % PERIOD));
        if attempts % 20 == 1 && rng.chance(if is_damaged || favours_standby { 3 } else { 18 }) {
            site = if ft || rng.chance(85) { Site::First } else { Site::Second };
            instance = rng.one_of(NAMES);
        }
        let mut favoured = favoured(&model, site, instance, plan.last());
        if ft {
            favoured.extend_from_slice(favoured_with_ft(&model, site, instance));
        } else if favours_standby {
            favoured = favoured_with_standby(&model, site, instance).to_vec();
        } else if mode == Mode::Kvm {
            favoured.extend([
                "import-foreign",
                "import-host",
                "test-boot",
                "boot-backup",
                "snapshot",
                "rollback",
                "clone",
                "restore",
                "remove",
            ]);
        }
        let name = if rng.chance(if favours_standby { 50 } else { 30 }) { rng.pick(&favoured) } else { None };
        let kind = name.and_then(|name| kinds.clone().find(|kind| kind.name == *name));
        let Some(kind) = kind.or_else(|| rng.pick(&weighted).copied()) else { break };
        // Operations on a copy have to alternate with those on its source.
        let goes_across = matches!(kind.draw, Draw::Standby(_)) && rng.chance(65);
        let (at, name) =
            if goes_across { (site.other(), name_across(&model, site, instance)) } else { (site, instance) };
        // A handover needs two labels.
        let new_label = 2 * plan.len();
        let mut arguments = Arguments { rng: &mut rng, new_label, model: &model, site: at, instance: name, mode };
        let action = arguments.action(kind);
        let Some((operations, next, outcome)) = prepare(&model, Operation { site: at, action }) else { continue };
        // Most names are in use, so refusals would crowd out the rest.
        let is_refused = outcome == Outcome::Fails && kind.name != "forget" && next.instances == model.instances;
        if (is_refused && rng.chance(85)) || operations.iter().any(|operation| without.contains(&operation.kind())) {
            continue;
        }
        // A removed instance's name is otherwise taken again before a rename, a clone or an import can have it.
        if next.instances.len() < model.instances.len() {
            instance = rng.one_of(NAMES);
        }
        if goes_across && next.instance(at, name).is_some_and(|promoted| promoted.held.is_none()) {
            (site, instance) = (at, name);
        }
        plan.extend(operations);
        (model, attempts) = (next, 0);
    }
    // Settings depend on neither the hypervisor nor the storage.
    if mode == Mode::Plain {
        plan = with_settings(seed, plan, &settings);
    }
    plan.truncate(count.saturating_sub(1));
    plan.push(Operation { site: Site::First, action: Action::Cluster(ClusterAction::CompareAll) });
    plan
}

/// Inserts operations of the `weighted` kinds, mostly on the instance of the operation that follows.
fn with_settings(seed: u64, operations: Vec<Operation>, weighted: &[&Kind]) -> Vec<Operation> {
    let (mut rng, mut model, mut plan) = (Rng::scrambled(!seed), Model::default(), Vec::new());
    for (index, operation) in operations.into_iter().enumerate() {
        let is_due = index > 0 && index.is_multiple_of(OPERATIONS_PER_SETTING);
        let attempts = if is_due { MAX_ATTEMPTS } else { 0 };
        let setting = (0..attempts).find_map(|_| {
            let (site, kind) = (operation.site, *rng.pick(weighted)?);
            let instance = operation.instance().filter(|_| rng.chance(80)).unwrap_or_else(|| rng.one_of(NAMES));
            let mut arguments =
                Arguments { rng: &mut rng, new_label: 0, model: &model, site, instance, mode: Mode::Plain };
            let setting = Operation { site, action: arguments.action(kind) };
            (model.after(&setting)?.1 == Outcome::Succeeds || rng.chance(15)).then_some(setting)
        });
        for step in setting.into_iter().chain([operation]) {
            if let Some((next, _)) = model.after(&step) {
                model = next;
            }
            plan.push(step);
        }
    }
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
    if last.map(Operation::kind).is_some_and(|kind| kind == "protect") || model.with_min_age.contains_key(&site) {
        kinds.extend(["forget", "forget", "expire"]);
    }
    // Backups and snapshots depend on the record of changes, which these must keep or end.
    if last.map(Operation::kind).is_some_and(|kind| kind.ends_with("-disk") || kind.ends_with("-replica")) {
        kinds.extend(["backup", "backup", "rollback"]);
    }
    kinds
}

/// Returns the name that an instance has at the other site, or else one for its copy.
fn name_across(model: &Model, site: Site, name: &'static str) -> &'static str {
    let fits = |candidate: &&str| match model.counterpart(site, name) {
        Some((there, _)) => there == candidate,
        None => model.instance(site.other(), candidate).is_none(),
    };
    [name].into_iter().chain(NAMES).find(fits).unwrap_or(name)
}

/// Returns the kinds that take an instance to the next step of its way to the other site and back.
fn favoured_with_standby(model: &Model, site: Site, name: &str) -> &'static [&'static str] {
    let Some(here) = model.instance(site, name) else { return &["add"] };
    if model.powered_off.is_some() {
        return &["power-on"];
    }
    if model.backups.last().is_some_and(|backup| backup.at_risk) {
        return &["verify-backups", "backup"];
    }
    let Some((_, there)) = model.counterpart(site, name) else {
        let is_backed_up = model.backups.last().is_some_and(|backup| backup.identity == here.identity);
        return if is_backed_up { &["standby-add"] } else { &["backup"] };
    };
    let (source, held) = match (&here.held, &there.held) {
        (Some(_), Some(_)) => return &["standby-promote-planned"],
        (Some(held), None) => (there, held),
        (None, Some(held)) => (here, held),
        (None, None) => return &["backup", "standby-follow", "standby-follow"],
    };
    let newest = model.backups.iter().rfind(|backup| backup.identity == held.identity && backup.site == held.site);
    if held.last == Some(LastBackup::Handover) {
        &["backup", "standby-follow", "standby-follow"]
    } else if newest.is_some_and(|backup| backup.label > held.label) {
        &["standby-update", "standby-update", "standby-update", "standby-test", "expire"]
    } else if source.contents() == held.disks {
        &["write", "write", "write", "grow-disk"]
    } else {
        &["backup", "backup", "standby-handover", "standby-handover", "standby-promote"]
    }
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

/// Returns an operation, after those that it needs, with their result: a start, a stop or a removal of its instance,
/// and the removal of old backups.
fn prepare(model: &Model, operation: Operation) -> Option<(Vec<Operation>, Model, Outcome)> {
    use InstanceAction::{Remove, Start, Stop};
    let mut operations = Vec::new();
    if model.after(&operation).is_none() {
        let (site, instance) = (operation.site, operation.instance()?.to_owned());
        let action = match operation.action {
            Action::Instance { action: Start | Stop, .. } => return None,
            Action::Standby { action: StandbyAction::Add { .. }, .. }
                if model.counterpart(site, &instance).is_none() =>
            {
                Remove
            }
            _ if model.instance(site, &instance)?.running => Stop,
            _ => Start,
        };
        operations.push(Operation { site, action: Action::Instance { instance, action } });
    }
    operations.push(operation);
    let mut oldest = model.backups.iter().filter(|backup| model.must_keep(backup) == Some(false));
    loop {
        let start = (model.clone(), Outcome::Succeeds);
        let (next, outcome) = operations.iter().try_fold(start, |(model, _), operation| model.after(operation))?;
        if next.backups.len() <= MAX_BACKUPS {
            return Some((operations, next, outcome));
        }
        let &Backup { site, label, .. } = oldest.next()?;
        operations.insert(0, Operation { site, action: Action::Cluster(ClusterAction::Forget { label }) });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn kinds(plan: &[Operation]) -> BTreeSet<String> {
        plan.iter().map(Operation::kind).collect()
    }

    #[test]
    fn long_plans_have_every_kind() {
        // The rarest kinds come a few times in a thousand, so one plan may lack any of them.
        let drawn: BTreeSet<String> = (1..=4).flat_map(|seed| kinds(&draw(seed, 3600, &[]))).collect();
        let weighted = KINDS.iter().filter(|kind| kind.weight > 0);
        assert_eq!(drawn, weighted.map(|kind| kind.name.to_owned()).collect());
    }

    #[test]
    fn a_plan_can_be_replayed_from_json() {
        let plan = draw(1, 3600, &[]);
        assert_eq!(plan.len(), 3600);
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
