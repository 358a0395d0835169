//! Opens the files in a backup for a client of this node.
//!
//! This is no job: it changes nothing, its result is too large for the state, and it must end with its client. No other
//! node takes part, so it needs neither a master nor a feature level.

use agent::{Agent, Member};
use jobs::ops::{BackupSelection, backup_warnings, describe_backup};
use model::names::Names;
use protocol::wire::BackupFiles;
use protocol::{ErrorCode, Failure};
use tokio::io::DuplexStream;

/// Chooses the backup as a job would, and starts to read it.
pub(crate) async fn open(member: &Member, agent: &Agent, mut request: BackupFiles) -> Result<DuplexStream, Failure> {
    let state = member.state();
    if !state.nodes.get(&member.id).is_some_and(|node| node.vm_capable) {
        return Err(Failure::refused(ErrorCode::WrongState, "A witness can't read backups; run this on a server"));
    }
    request.instance.make_ascii_lowercase();
    Names::new("Backup target", state.backups.targets.keys().map(String::as_str)).resolve(&mut request.target)?;
    let repository = &state.backup_target(&request.target)?.repository;

    let all = agent.repositories.list_backups(member, repository, None, None, false).await?;
    let selection = BackupSelection {
        instance_name: Some(&request.instance),
        at: request.at,
        backup_id: request.backup_id.as_deref(),
        cluster: None,
    };
    let name = selection.full_name(&state, &all)?;
    let selection = BackupSelection { instance_name: name.as_deref(), ..selection };
    let backup = selection.choose(&state, &request.target, all.clone())?;
    let what = describe_backup(&backup);
    if backup.guest_disks().is_empty() {
        return Err(Failure::refused(ErrorCode::WrongState, format!("The {what} has no disks")));
    }
    let mut notices = vec![format!("Opening the {what}")];
    notices
        .extend(backup_warnings(&state, &request.target, &backup, &all).iter().map(|text| format!("Warning: {text}")));
    agent.repositories.read_files(member, repository, backup, request, notices)
}
