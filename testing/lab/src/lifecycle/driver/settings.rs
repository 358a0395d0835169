//! Compares a site's notes, rule sets and grants with the model.

use std::collections::BTreeSet;

use anyhow::ensure;
use model::grant::GrantTarget;
use protocol::users::UserReport;
use protocol::wire::{Request, Resource};

use super::Driver;
use crate::lifecycle::model::Settings;
use crate::lifecycle::operation::Site;

impl Driver {
    pub(super) fn check_settings(&self, site: Site) -> anyhow::Result<()> {
        let instances: Vec<(String, Vec<String>, BTreeSet<String>)> =
            self.query(site, Resource::Instance, "name,notes,firewall")?;
        for (name, lines, rule_sets) in instances {
            let found = Settings { notes: lines.join("\n"), rule_sets };
            let expected = &self.expected(site, &name)?.settings;
            ensure!(found == *expected, "{name} has {found:?}, and should have {expected:?}");
        }

        let sets: Vec<(String,)> = self.query(site, Resource::Firewall, "name")?;
        let (found, expected) =
            (BTreeSet::from_iter(sets.into_iter().map(|(set,)| set)), self.model.rule_sets_of(site));
        ensure!(found == expected, "{} has the rule sets {found:?}, and should have {expected:?}", site.cluster());

        // A grant that has outlived its instance is listed too, by the UUID.
        let report: UserReport = self.api(site)?.call(&Request::Users)?;
        let found = Vec::from_iter(report.grants.into_iter().map(|grant| grant.target));
        let granted = self.model.instances_of(site).filter(|(_, instance)| instance.is_granted);
        let expected = Vec::from_iter(granted.map(|(name, _)| GrantTarget::Instance(name.clone())));
        let agrees = found.len() == expected.len() && expected.iter().all(|target| found.contains(target));
        ensure!(agrees, "{} has grants on {found:?}, and should have them on {expected:?}", site.cluster());
        Ok(())
    }
}
