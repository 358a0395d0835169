//! Finds the domains whose run directories were deleted or damaged, so that none of them is taken for gone.
//!
//! Xen knows enough of such a domain to rebuild a directory with which it can be watched, held by the guard and
//! destroyed. Its disks and its part in a migration are lost, so the run is unmanaged from then on.

use std::time::SystemTime;

use serde::Deserialize;
use uuid::Uuid;
use vm_handle::Domain;
use vm_handle::domctl::{self, DomainId};

use super::run::{Record, Run};
use super::{Inner, Kind, XL_TIMEOUT, xl};
use crate::error::{Error, Result, with_causes};
use crate::logs;
use crate::rundir::RunDir;

/// A file in a run's directory that was rebuilt.
const REBUILT: &str = "rebuilt";

/// An entry of `xl list --long`.
#[derive(Deserialize)]
struct Listed {
    domid: u16,
    config: Config,
}

#[derive(Deserialize)]
struct Config {
    c_info: Creation,
    b_info: Build,
}

#[derive(Deserialize)]
struct Creation {
    #[serde(rename = "type")]
    machine: String,
    name: String,
    uuid: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Build {
    max_vcpus: u32,
    max_memkb: u64,
}

impl Listed {
    /// Describes the domain as a run, if a driver of this kind has named it.
    fn into_run(self, kind: Kind) -> Option<(Record, DomainId)> {
        let Config { c_info: Creation { machine, name, uuid }, b_info } = self.config;
        let ((instance, run), uuid) = (name.rsplit_once('.')?, Uuid::parse_str(&uuid).ok()?);
        if run.strip_prefix("run-")?.parse::<u64>().is_err() || (machine == "hvm") != (kind == Kind::Hvm) {
            return None;
        }
        let record = Record {
            instance: instance.to_owned(),
            run: run.to_owned(),
            name,
            uuid,
            memory_mib: b_info.max_memkb >> 10,
            vcpus: b_info.max_vcpus,
            machine,
            serial: false,
            // Its configuration may be gone too.
            ends_at_reboot: true,
            since: SystemTime::now(),
            disks: Vec::new(),
        };
        Some((record, DomainId { number: self.domid, uuid }))
    }
}

/// Returns why a run can't be managed, if its directory was rebuilt.
pub(super) fn why_unmanaged(dir: &RunDir) -> Option<String> {
    dir.path().join(REBUILT).exists().then(|| "the files of its Xen domain were deleted or damaged".into())
}

/// Whether a file that adoption needs can't be read.
fn is_damaged(dir: &RunDir) -> bool {
    !matches!(Record::read(dir), Ok(Some(_))) || Domain::of(dir.path()).id().is_err() || Run::read_moving(dir).is_err()
}

impl Inner {
    /// Gives each domain of this driver a directory that can be adopted. Fails if a damaged one may have a domain.
    pub(super) async fn rebuild_run_dirs(&self) -> Result<()> {
        let listed = match self.list_domains().await {
            Err(error) if !RunDir::all(&self.config.run_dir)?.iter().any(is_damaged) => {
                tracing::warn!("cannot look for domains without a record: {}", with_causes(&error));
                return Ok(());
            }
            listed => listed?,
        };
        for (found, id) in listed.into_iter().filter_map(|listed| listed.into_run(self.kind)) {
            let dir = RunDir::of(&self.config.run_dir, &found.run);
            let domain = Domain::of(dir.path());
            // An interrupted start has no ID yet either, but its domain is still paused.
            let has_lost_id =
                matches!(domain.id(), Ok(None)) && domctl::info(id).is_ok_and(|info| info.is_some_and(|it| !it.paused));
            if !is_damaged(&dir) && !has_lost_id {
                continue;
            }
            tracing::warn!(instance = found.instance, run = found.run, "found a domain without a usable record");
            logs::make_dir(dir.path())?;
            // First, so that a crash leaves no directory that passes for an original.
            dir.write(REBUILT, &())?;
            let record = Record::read(&dir).ok().flatten().unwrap_or(found);
            Record { ends_at_reboot: true, ..record }.write(&dir)?;
            if Run::read_moving(&dir).is_err() {
                Run::forget_moving(&dir)?;
            }
            domain.set_id(id).map_err(Error::io(format!("record the domain in {}", dir.path().display())))?;
        }
        Ok(())
    }

    async fn list_domains(&self) -> Result<Vec<Listed>> {
        let said = xl::output(&self.config.xl, &["list", "--long"], XL_TIMEOUT).await?;
        let entries: Vec<serde_json::Value> = serde_json::from_str(&said)
            .map_err(|error| Error::Xl { command: "list --long".into(), said: error.to_string() })?;
        // The control domain and a dying one lack some fields.
        Ok(entries.into_iter().filter_map(|entry| serde_json::from_value(entry).ok()).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use serde_json::json;

    use crate::Hypervisor as _;
    use crate::state::LiveState;
    use crate::xen::{Xen, XenConfig};

    #[tokio::test]
    async fn a_domain_whose_files_are_deleted_or_damaged_is_unmanaged_and_not_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (xl, run_dir) = (dir.path().join("xl"), dir.path().join("run"));
        let domain = |domid: u16, machine: &str, name: &str| {
            let c_info =
                json!({"type": machine, "name": name, "uuid": uuid::Uuid::from_u128(domid.into()).to_string()});
            json!({"domid": domid, "config": {"c_info": c_info, "b_info": {"max_vcpus": 2, "max_memkb": 131_072}}})
        };
        let control = json!({"domid": 0, "config": {"c_info": {"type": "pv", "name": "Domain-0"}}});
        let ours = [domain(1, "pv", "db.example.run-1"), domain(2, "pvh", "web.run-2")];
        let listed = json!([control, ours[0], ours[1], domain(3, "hvm", "win.run-3"), domain(4, "pv", "foreign.org")]);
        fs::write(&xl, format!("#!/bin/sh\ncat {}.json\n", xl.display())).unwrap();
        fs::set_permissions(&xl, fs::Permissions::from_mode(0o755)).unwrap();
        fs::create_dir_all(run_dir.join("run-2")).unwrap();
        fs::write(run_dir.join("run-2/spec.json"), "{").unwrap();
        let driver =
            || Xen::pvm(XenConfig { xl: xl.clone(), run_dir: run_dir.clone(), log_dir: dir.path().join("log") });
        driver().adopt().await.unwrap_err();

        fs::write(xl.with_extension("json"), listed.to_string()).unwrap();
        // The second daemon finds what the first has rebuilt.
        for _ in 0..2 {
            let adopted = driver().adopt().await.unwrap();
            let found =
                Vec::from_iter(adopted.running.iter().map(|it| (it.instance.as_str(), it.state, it.memory_mib)));
            assert_eq!(found, [("db.example", LiveState::Unmanaged, 128), ("web", LiveState::Unmanaged, 128)]);
            assert!(adopted.gone.is_empty() && adopted.running.iter().all(|it| it.unmanaged.is_some()));
        }
    }
}
