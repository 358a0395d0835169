//! Makes a clone by way of a project, so that a template, a class and a reset all have to keep its data.

use super::Driver;
use super::setup::USER;
use crate::lifecycle::model::Outcome;
use crate::lifecycle::operation::Site;

impl Driver {
    pub(super) fn clone_for_class(&mut self, site: Site, name: &str, to: &str) -> anyhow::Result<()> {
        for arguments in [
            format!("instance modify -B template=yes {name}"),
            format!("project add --networks '' --templates {name} --member-instances 2 class"),
            format!("project modify --members {USER} class"),
            format!("instance clone --project class --each-member {name} lab"),
            "project reset -f class".into(),
            format!("project create-instance --member {USER} --no-start class lab-{USER} second"),
            "project assign second none".into(),
            "project remove -f --instances class".into(),
            format!("instance rename --no-name-check --no-ip-check second {to}"),
            format!("instance modify -B template=default {name}"),
        ] {
            self.run(self.console(site), &format!("cardume {arguments}"), Outcome::Succeeds)?;
        }
        Ok(())
    }
}
