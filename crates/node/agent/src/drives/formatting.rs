//! Lists, formats and replaces this node's drives, and keeps that away from those that the cluster uses.

use std::path::Path;
use std::time::Duration;

use host_drives::{Drive, Error};
use model::{State, Uuid};
use parking_lot::Mutex;
use protocol::drives::{Repair, Replacement, ServerDrives};
use protocol::{ErrorCode, Failure};

use super::md;
use crate::member::Member;
use crate::{blocking, mounts};

const SYS_BLOCK: &str = "/sys/block";
/// Below the default timeout of an RPC.
const LISTING_TIMEOUT: Duration = Duration::from_secs(26);

/// The work of an RPC that was dropped goes on, and its repetition must not run beside it.
static WRITING: Mutex<()> = Mutex::new(());

/// See [`protocol::agent::Call::ListDrives`].
pub(crate) async fn list(member: &Member) -> Result<ServerDrives, Failure> {
    let (scope, node, state) = (member.config.drive_scope.clone(), member.name(), member.state());
    let listed = mounts::probe_within(LISTING_TIMEOUT, "/dev/disk".as_ref(), move |_| host_drives::list(&scope)).await;
    let mut drives = listed.map_err(|_| Failure::failed("lsblk does not answer"))?.map_err(failure)?;
    let all = drives.clone();
    for drive in drives.iter_mut().filter(|drive| drive.used_by.is_none()) {
        drive.used_by = match claim(&state, &node, &all, drive) {
            None => group_of(&state, drive).await,
            user => user,
        };
    }
    let repairs = |sys_block: &Path| {
        let repair = |array| Repair { rebuilt_percent: md::rebuilt_percent(sys_block, &array), array };
        md::degraded_arrays(sys_block).map(|arrays| Vec::from_iter(arrays.into_iter().map(repair)))
    };
    let degraded_arrays = mounts::probe(SYS_BLOCK.as_ref(), repairs).await.map_err(Failure::failed)?;
    Ok(ServerDrives { node, error: None, drives, degraded_arrays: degraded_arrays.map_err(crate::to_failure)? })
}

/// Returns what needs a drive although it is not mounted now. A drive may have been moved here from another server.
fn claim(state: &State, this_node: &str, all: &[Drive], drive: &Drive) -> Option<String> {
    let has = |file_system: &Uuid| may_hold(all, drive, *file_system);
    for pool in state.pools.values() {
        let is_included = |name: &str| state.node_by_name(name).is_some_and(|(id, _)| !pool.excluded.contains(&id));
        if let Some((node, _)) = pool.drives.iter().find(|(node, uuid)| has(uuid) && is_included(node)) {
            let place = if node == this_node { String::new() } else { format!(" on {node}") };
            return Some(format!("pool '{}'{place}", pool.name));
        }
    }
    let mut targets = state.backups.targets.iter();
    let found = targets.find(|(_, target)| target.repository.removable_disk().is_some_and(|(_, disk)| has(&disk)));
    found.map(|(name, _)| format!("backup target '{name}'"))
}

/// The members of an array that does not run show only its name. So does a drive that a running array has dropped, and
/// that one is free.
fn may_hold(all: &[Drive], drive: &Drive, file_system: Uuid) -> bool {
    let (array, uuid) = (host_drives::array_name(file_system), file_system.to_string());
    let shows_it = |drive: &Drive| drive.contents.iter().any(|content| content.uuid == uuid);
    shows_it(drive) || !all.iter().any(shows_it) && drive.contents.iter().any(|content| content.label.ends_with(&array))
}

/// Nothing holds a physical volume that has no logical volumes yet.
async fn group_of(state: &State, drive: &Drive) -> Option<String> {
    drive.contents.iter().find(|content| content.kind == "LVM2_member")?;
    for pool in state.all_pools() {
        let Some(group) = pool.volume_group() else { continue };
        // The group need not exist on this node.
        let volumes = storage::lvm::physical_volumes(group).await.unwrap_or_default();
        if drive.has_any(&Vec::from_iter(volumes.into_iter().map(|volume| volume.name))) {
            return Some(format!("pool '{}'", pool.name));
        }
    }
    None
}

/// See [`protocol::agent::Call::FormatDrives`].
pub(crate) async fn format(
    member: &Member,
    drives: Vec<Drive>,
    file_system: Uuid,
    label: String,
) -> Result<(), Failure> {
    let scope = member.config.drive_scope.clone();
    alone(move || host_drives::format(&scope, &drives, file_system, &label)).await
}

/// See [`protocol::agent::Call::PlanReplacement`].
pub(crate) async fn plan(member: &Member, drive: String, array: Option<String>) -> Result<Box<Replacement>, Failure> {
    let ServerDrives { drives, degraded_arrays, .. } = list(member).await?;
    let arrays = Vec::from_iter(degraded_arrays.into_iter().map(|repair| repair.array));
    let plan = blocking(move || host_drives::plan_replacement(&drives, &arrays, &drive, array.as_deref())).await;
    plan.map(Box::new).map_err(failure)
}

/// See [`protocol::agent::Call::ReplaceDrive`].
pub(crate) async fn replace(member: &Member, plan: Box<Replacement>, table: Uuid) -> Result<bool, Failure> {
    let scope = member.config.drive_scope.clone();
    alone(move || host_drives::replace(&scope, &plan, table)).await
}

async fn alone<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Failure> {
    let locked = move || {
        let _writing = WRITING.lock();
        work()
    };
    blocking(locked).await.map_err(failure)
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Refused(text) => Failure::refused(ErrorCode::WrongState, text),
        Error::Program(..) | Error::Read(..) => Failure::failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use host_drives::Content;

    use super::*;

    #[test]
    fn a_member_that_is_out_of_its_array_is_needed_only_while_no_other_has_the_file_system() {
        let file_system = Uuid::from_u128(7 << 100);
        let member = Content { label: format!("any:{}", host_drives::array_name(file_system)), ..Content::default() };
        let dropped = Drive { contents: vec![member.clone()], ..Drive::default() };
        let contents = vec![member, Content { uuid: file_system.to_string(), ..Content::default() }];
        let all = [dropped, Drive { contents, ..Drive::default() }];
        assert_eq!(all.each_ref().map(|drive| may_hold(&all, drive, file_system)), [false, true]);
        assert!(may_hold(&all[..1], &all[0], file_system));
    }
}
