//! Checks generation IDs, SMBIOS UUIDs and serial numbers against the manual's page "A guest's identity".
//!
//! The clusters choose the values, so the model can't know them. Each must either equal an earlier one, or be new.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use protocol::wire::Resource;

use super::Driver;
use super::kvm::foreign_identifiers;
use crate::lifecycle::model::{Identity, Instance, Model, Outcome};
use crate::lifecycle::operation::{Action, InstanceAction, Label, Operation, Site, StandbyAction};

/// An instance's identifiers at one time.
#[derive(Clone)]
struct Identifiers {
    name: String,
    identity: Identity,
    generation: String,
    smbios: String,
    serials: Vec<String>,
}

#[derive(Debug)]
enum Rule {
    Is(String),
    IsNot(String),
    /// No instance of either cluster has ever had it.
    New,
    Any,
}

struct Rules {
    generation: Rule,
    smbios: Rule,
    serials: Vec<Rule>,
}

impl Identifiers {
    fn kept(&self) -> Rules {
        Rules {
            generation: Rule::Is(self.generation.clone()),
            smbios: Rule::Is(self.smbios.clone()),
            serials: self.serials.iter().cloned().map(Rule::Is).collect(),
        }
    }

    fn in_new_generation(&self) -> Rules {
        Rules { generation: Rule::New, ..self.kept() }
    }

    fn values(&self) -> impl Iterator<Item = &String> {
        [&self.generation, &self.smbios].into_iter().chain(&self.serials)
    }
}

/// What was seen up to the previous operation.
#[derive(Default)]
pub(super) struct History {
    instances: BTreeMap<(Site, String), Identifiers>,
    exports: BTreeMap<(Site, String), Identifiers>,
    backups: BTreeMap<Label, Identifiers>,
    used: BTreeSet<String>,
}

impl History {
    fn instance(&self, site: Site, name: &str) -> Option<&Identifiers> {
        self.instances.get(&(site, name.to_owned()))
    }

    /// Notes what an operation has put into backups or an export.
    fn note_saved(&mut self, operation: &Operation, model: &Model) {
        let Some(own) = operation.instance().and_then(|name| self.instance(operation.site, name)).cloned() else {
            return;
        };
        for backup in model.backups.iter().chain(model.removable.iter().flatten()) {
            self.backups.entry(backup.label).or_insert_with(|| own.clone());
        }
        if matches!(operation.action, Action::Instance { action: InstanceAction::Export { .. }, .. }) {
            self.exports.insert((operation.site, own.name.clone()), own);
        }
    }

    /// Returns the rules for the instance that an action on `name` has made or changed, which is now `result`.
    fn after_action(
        &self,
        site: Site,
        name: &str,
        action: &InstanceAction,
        before: &Model,
        result: &Instance,
    ) -> Option<Rules> {
        use InstanceAction::*;
        let old = self.instance(site, name);
        Some(match action {
            Add { sizes_mib, .. } => Rules {
                generation: Rule::New,
                smbios: Rule::New,
                serials: sizes_mib.iter().map(|_| Rule::New).collect(),
            },
            ImportForeign { machine, .. } => {
                let (smbios, serials) = foreign_identifiers(*machine);
                Rules { generation: Rule::New, smbios: Rule::Is(smbios), serials: serials.map(Rule::Is).into() }
            }
            ImportHost { machine, .. } => {
                let (smbios, [serial, _]) = foreign_identifiers(*machine);
                Rules { generation: Rule::New, smbios: Rule::Is(smbios), serials: vec![Rule::Is(serial)] }
            }
            AddDisk { disk, .. } => {
                let mut rules = old?.kept();
                rules.serials.insert(*disk, Rule::New);
                rules
            }
            RemoveDisk { disk } => {
                let mut rules = old?.kept();
                rules.serials.remove(*disk);
                rules
            }
            Rollback { .. } => old?.in_new_generation(),
            Clone { snapshot, .. } => {
                let source = before.instance(site, name)?;
                let copied = snapshot.as_ref().map_or(&source.disks, |snapshot| &source.snapshots[snapshot]);
                let disks = source.disks.iter().zip(old?.kept().serials);
                let disks = disks.filter(|(disk, _)| copied.iter().any(|copy| copy.serial == disk.serial));
                Rules { generation: Rule::New, smbios: Rule::New, serials: disks.map(|(_, rule)| rule).collect() }
            }
            Import { to, .. } => self.restored(site, to, self.exports.get(&(site, name.to_owned()))?),
            Restore { .. } => self.restored(site, name, self.backups.get(&result.restored_from?)?),
            RestoreId { label, .. } | RestoreLost { label } | RestoreNow { label } | RemovableRestore { label, .. } => {
                self.restored(site, name, self.backups.get(label)?)
            }
            _ => old?.kept(),
        })
    }

    fn restored(&self, site: Site, name: &str, saved: &Identifiers) -> Rules {
        let mut here = self.instances.iter().filter(|((of, _), _)| *of == site).map(|(_, instance)| instance);
        let original = here.clone().find(|instance| instance.identity == saved.identity).unwrap_or(saved);
        let smbios = if original.name == name {
            Rule::Is(saved.smbios.clone())
        } else if here.any(|other| other.name != name && other.smbios == saved.smbios) {
            Rule::IsNot(saved.smbios.clone())
        } else {
            Rule::Any
        };
        Rules { smbios, ..saved.in_new_generation() }
    }

    fn after_standby(
        &self,
        site: Site,
        name: &str,
        action: StandbyAction,
        outcome: Outcome,
        model: &Model,
    ) -> Option<Rules> {
        use StandbyAction::*;
        let (old, result) = (self.instance(site, name), model.instance(site, name)?);
        Some(match (action, &result.held, outcome) {
            (Test { .. }, Some(held), Outcome::Succeeds) => self.backups.get(&held.label)?.in_new_generation(),
            // No guest sees the generation ID of a copy.
            (_, Some(held), _) => Rules { generation: Rule::Any, ..self.backups.get(&held.label)?.kept() },
            (Promote { .. }, None, Outcome::Succeeds) => old?.in_new_generation(),
            (_, None, _) => old?.kept(),
        })
    }

    fn compare(&self, rules: &Rules, found: &Identifiers) -> anyhow::Result<()> {
        let Identifiers { name, serials, .. } = found;
        ensure!(serials.len() == rules.serials.len(), "{name} has the serial numbers {serials:?}");
        let named = [("generation ID", &rules.generation), ("SMBIOS UUID", &rules.smbios)];
        let named = named.into_iter().chain(rules.serials.iter().map(|rule| ("serial number", rule)));
        for ((what, rule), value) in named.zip(found.values()) {
            let holds = match rule {
                Rule::Is(earlier) => value == earlier,
                Rule::IsNot(earlier) => value != earlier,
                Rule::New => !self.used.contains(value),
                Rule::Any => true,
            };
            ensure!(holds && !value.is_empty(), "{name} has the {what} '{value}', against the rule {rule:?}");
        }
        Ok(())
    }
}

/// Returns the name of the instance that an action on `name` leaves changed.
fn subject<'a>(name: &'a str, action: &'a InstanceAction) -> &'a str {
    match action {
        InstanceAction::Rename { to } | InstanceAction::Clone { to, .. } | InstanceAction::Import { to, .. } => to,
        _ => name,
    }
}

impl Driver {
    /// Checks every instance of an operation's site, as it is configured and as its QEMU was started.
    pub(super) fn check_identifiers(
        &mut self,
        operation: &Operation,
        outcome: Outcome,
        before: &Model,
    ) -> anyhow::Result<()> {
        self.identifiers.note_saved(operation, &self.model);
        let (site, history, mut all) = (operation.site, &self.identifiers, Vec::new());
        let rows: Vec<(String, String, String, String, String, Vec<String>)> =
            self.query(site, Resource::Instance, "name,pnode,uuid,hv/smbios_uuid,hv/generation_id,disk.serials")?;
        for (name, node, uuid, smbios, generation, serials) in rows {
            let result = self.expected(site, &name)?;
            let rules = match &operation.action {
                Action::Instance { instance, action }
                    if outcome == Outcome::Succeeds && subject(instance, action) == name =>
                {
                    history.after_action(site, instance, action, before, result)
                }
                Action::Standby { instance, action } if *instance == name => {
                    history.after_standby(site, &name, *action, outcome, &self.model)
                }
                _ => history.instance(site, &name).map(Identifiers::kept),
            };
            let rules = rules.with_context(|| format!("the origin of {name} is unknown"))?;
            let smbios = if smbios.is_empty() { uuid } else { smbios };
            let found = Identifiers { name, identity: result.identity, generation, smbios, serials };
            history.compare(&rules, &found)?;
            if result.running {
                self.check_qemu(&node, &found)?;
            }
            all.push(found);
        }
        self.identifiers.instances.retain(|(of, _), _| *of != site);
        for found in all {
            self.identifiers.used.extend(found.values().cloned());
            self.identifiers.instances.insert((site, found.name.clone()), found);
        }
        Ok(())
    }

    fn check_qemu(&self, node: &str, configured: &Identifiers) -> anyhow::Result<()> {
        let processes = self.shell(node, "grep -ahs vmgenid /proc/[0-9]*/cmdline || true", Outcome::Succeeds)?.stdout;
        let has_all = |arguments: &str| configured.values().all(|value| arguments.contains(value));
        ensure!(processes.lines().any(has_all), "no QEMU on {node} has the identifiers of {}", configured.name);
        Ok(())
    }
}
