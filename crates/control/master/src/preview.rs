//! Answers the question what a job would destroy or leave unprotected. It is not a job itself, so it
//! waits for no queue and no lock.

use std::sync::Arc;

use jobs::ops::preview::{SitePlan, SiteReadings, named_exports, orphans};
use model::State;
use model::limits::JOB_OPCODES;
use protocol::agent::calls;
use protocol::backups::BackupEntry;
use protocol::preview::Preview;
use protocol::{ErrorCode, Failure, Opcode};

use crate::backups::{ask, ask_any, history, in_time};
use crate::term::MasterTerm;

pub(crate) async fn of(term: &MasterTerm, ops: &[Opcode]) -> Result<Preview, Failure> {
    let state = crate::confirmed_state(&term.member).await?;
    in_state(term, Arc::clone(&state), &state, ops).await
}

/// `state` is what the caller may see. Protection is judged by the `full` state, in which all guests need memory.
pub(crate) async fn in_state(
    term: &MasterTerm,
    state: Arc<State>,
    full: &State,
    ops: &[Opcode],
) -> Result<Preview, Failure> {
    JOB_OPCODES
        .check(ops.len())
        .map_err(|limit| Failure::refused(ErrorCode::WrongInput, format!("The job {limit}")))?;
    let mut preview = Preview { warnings: jobs::ops::protection::preview(full, term, ops), ..Preview::default() };
    for op in ops {
        if let Opcode::NodeRemoveOrphans(op) = op {
            let stored = ask(term, jobs::ops::find_node(&state, &op.node_name)?, orphans::listing(&state)).await?;
            preview.append(orphans::preview(&op.node_name, &orphans::among(&term.member.state(), stored)));
            continue;
        }
        if let Opcode::BackupRestoreSite(op) = op {
            let read = in_time(&op.target, read_site(term, &state, &op.target, op.at)).await?;
            preview.append(SitePlan::new(&state, op, &read, jobs::World::now(term))?.preview(op));
            continue;
        }
        if let Some((name, renewed)) = named_exports::deleted_by(&state, op) {
            let read = |node| async move {
                let reply = term.ask(node, calls::ReadExport { name: name.into() }, named_exports::READ_TIMEOUT).await;
                Some((node, reply.ok()??))
            };
            let replies = futures::future::join_all(state.backup_nodes().into_iter().map(read)).await;
            let configs = Vec::from_iter(replies.into_iter().flatten());
            preview.append(named_exports::preview(&state, name, renewed, &configs));
        }
        let backups = match jobs::ops::preview::target(op) {
            Some(target) => in_time(target, listing(term, &state, target, op)).await?,
            None => Vec::new(),
        };
        let mut audited = None;
        if let Opcode::BackupPrune(op) = op
            && op.accept_vanished
            && state.level >= model::Level::BACKUP_ACCOUNTING
        {
            let repository = Box::new(state.backup_target(&op.target)?.repository.clone());
            let audit = in_time(&op.target, ask_any(term, &state, calls::AuditBackups { repository })).await?;
            audited = Some(jobs::ops::preview::with_audit(&state, &op.target, &audit));
        }
        preview.append(jobs::ops::preview::of(
            audited.as_ref().unwrap_or(&state),
            &jobs::World::hosts(term),
            op,
            &backups,
            jobs::World::now(term),
        )?);
    }
    preview.lines.extend(jobs::ops::preview::running_guests(&state, ops));
    Ok(preview)
}

async fn read_site(
    term: &MasterTerm,
    state: &State,
    target: &str,
    until: Option<u64>,
) -> Result<SiteReadings, Failure> {
    let repository = Box::new(state.backup_target(target)?.repository.clone());
    let (backups, lists, marks) = tokio::try_join!(
        history(term, state, target, None),
        ask_any(term, state, calls::ReadInstanceLists { repository: repository.clone(), until }),
        ask_any(term, state, calls::ListPromotions { repository: repository.clone() }),
    )?;
    Ok(SiteReadings { backups, lists, marks })
}

/// Lists the backups as the job would.
async fn listing(term: &MasterTerm, state: &State, target: &str, op: &Opcode) -> Result<Vec<BackupEntry>, Failure> {
    let all = history(term, state, target, None).await?;
    if let Opcode::BackupForget(op) = op
        && let Some(instance) = jobs::ops::preview::forget_subject(state, op, &all)
    {
        return history(term, state, target, Some(instance)).await;
    }
    Ok(all)
}
