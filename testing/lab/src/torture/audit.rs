//! Checks that the audit trail has each change, whatever has happened to the nodes since.

use std::collections::BTreeSet;

use anyhow::ensure;
use protocol::audit::{Kind, Outcome, Record};

use crate::Lab;

const SERVERS: [&str; 2] = ["node01", "node02"];

/// The changes that have succeeded.
#[derive(Default)]
pub(super) struct Changes {
    users: Vec<String>,
}

impl Changes {
    /// Makes a change that is no job on each server. Only that server knows of it first, and may be the next to fail.
    pub(super) fn make(&mut self, lab: &Lab) -> anyhow::Result<()> {
        for server in SERVERS {
            let user = format!("audited{}", self.users.len());
            lab.run_checked(server, &format!("cardume user add {user} --no-password"))?;
            lab.run_checked(server, &format!("cardume user remove {user}"))?;
            self.users.push(user);
        }
        Ok(())
    }

    /// Checks that each server has the outcome of these changes, and of every job that has ended.
    pub(super) fn check(&self, lab: &Lab) -> anyhow::Result<()> {
        let jobs = lab.run_checked("witness", "cardume job list --finished --no-headers -o id,summary")?;
        let jobs = jobs.lines().filter(|line| !line.contains("(dry run)"));
        let jobs = Vec::from_iter(jobs.filter_map(|line| line.split_whitespace().next()));
        ensure!(!jobs.is_empty(), "no job has ended");
        for server in SERVERS {
            let lines = lab.run_checked(server, "cardume audit --since 52w --json")?;
            let records = lines.lines().map(serde_json::from_str).collect::<Result<Vec<Record>, _>>()?;
            let ended = records.iter().filter(|record| record.kind == Kind::Job && record.ended.is_some());
            let ended = BTreeSet::from_iter(ended.filter_map(|record| Some(record.job?.to_string())));
            let missing = Vec::from_iter(jobs.iter().filter(|job| !ended.contains(**job)));
            ensure!(missing.is_empty(), "the audit trail on {server} lacks the end of the jobs {missing:?}");
            for user in &self.users {
                let named = records.iter().filter(|record| record.objects.iter().any(|object| object.name == *user));
                let outcomes = Vec::from_iter(named.map(|record| record.outcome));
                ensure!(outcomes == [Outcome::Success; 2], "the audit trail on {server} has {outcomes:?} for {user}");
            }
        }
        Ok(())
    }
}
