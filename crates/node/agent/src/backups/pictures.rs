//! The pictures of guests' screens that boot tests have taken on this node.
//!
//! The replicated state says which job's picture belongs to an instance, and on which node it is. Each new picture has
//! those removed that the state no longer names, so a node keeps about one for each instance.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use fsutil::{Durability, atomic_write};
use model::{InstanceId, JobId, RunId, State};
use protocol::Failure;
use protocol::agent::TaskOwner;

use super::Repositories;
use crate::hypervisors::run_name;
use crate::member::Member;
use crate::{blocking, chain};

fn directory(member: &Member) -> PathBuf {
    member.config.state_dir.join("boot-test-pictures")
}

fn file_name(instance: InstanceId, job: JobId) -> String {
    format!("{job}.{instance}.png")
}

impl Repositories {
    /// See [`protocol::agent::Call::SavePicture`].
    pub(crate) async fn save_picture(
        &self,
        member: &Member,
        instance: InstanceId,
        job: JobId,
        run: RunId,
    ) -> Result<bool, Failure> {
        let picture = self.hypervisors.driver_of(run).await?.picture(&run_name(run)).await;
        Ok(save(member, instance, job, picture).await)
    }

    /// See [`protocol::agent::Call::ReadPicture`].
    pub(crate) async fn read_picture(member: &Member, instance: InstanceId, job: JobId) -> Result<String, Failure> {
        let path = directory(member).join(file_name(instance, job));
        let read = blocking(move || std::fs::read(path).map(|png| BASE64.encode(&png))).await;
        read.map_err(|error| Failure::failed(format!("Node '{}' cannot read the picture: {error}", member.name())))
    }
}

/// Returns whether there is a picture, and it was saved. A test's result does not depend on that.
pub(super) async fn save(
    member: &Member,
    instance: InstanceId,
    job: JobId,
    picture: hypervisor::Result<Vec<u8>>,
) -> bool {
    let (state, directory) = (member.state(), directory(member));
    let write = move || {
        let png = picture.map_err(io::Error::other)?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        remove_unused(&state, &directory)?;
        atomic_write(&directory.join(file_name(instance, job)), png, 0o600, Durability::Durable)
    };
    let saved = blocking(write).await;
    saved.inspect_err(|error| tracing::warn!(%instance, error = chain(error), "a boot test has no picture")).is_ok()
}

fn remove_unused(state: &State, directory: &Path) -> io::Result<()> {
    let recorded = state.backups.records.iter().filter_map(|(id, record)| Some((*id, record.boot_test.as_ref()?.job)));
    let used = BTreeSet::from_iter(recorded.map(|(instance, job)| file_name(instance, job)));
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(job) = name.split('.').next().and_then(|number| number.parse().ok()).map(JobId) else { continue };
        // An unfinished job may still record its picture. Any of its opcodes may, so the last one counts.
        let op = state.jobs.get(&job).map_or(0, |job| job.ops.len().saturating_sub(1));
        if !used.contains(&name) && crate::tasks::has_ended(state, TaskOwner { job, op }) {
            // Another test may be removing it too.
            let _ = std::fs::remove_file(entry.path());
        }
    }
    Ok(())
}
