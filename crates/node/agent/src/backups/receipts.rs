//! The receipts by which a repository shows which backups it should have.

use model::backup::Repository;
use protocol::Failure;
use protocol::agent::Audit;
use protocol::backups::is_from_active_peer;

use super::{Access, labels};
use crate::member::Member;

/// See [`protocol::agent::Call::AuditBackups`].
pub(crate) async fn audit(member: &Member, repository: &Repository) -> Result<Audit, Failure> {
    let backup::AuditReport { is_begun, has_lost_roster, mut missing, described } =
        Access::new(member, repository)?.run(backup::Audit {}).await?;
    let own = stand_in_prefix(member)?;
    let has_stand_in = missing.extract_if(.., |id| id.starts_with(&own)).count() > 0;
    Ok(Audit {
        is_begun,
        has_lost_roster,
        missing,
        described: described.into_iter().filter_map(labels::entry).collect(),
        has_stand_in,
    })
}

fn stand_in_prefix(member: &Member) -> Result<String, Failure> {
    let cluster = member.state().cluster.as_ref().ok_or_else(Failure::not_a_cluster)?.uuid;
    Ok(format!("{}{}", Audit::STAND_IN_PREFIX, cluster.simple()))
}

/// See [`protocol::agent::Call::SetStandIn`].
pub(crate) async fn set_stand_in(member: &Member, repository: &Repository, is_needed: bool) -> Result<(), Failure> {
    let (access, prefix) = (Access::new(member, repository)?, stand_in_prefix(member)?);
    if is_needed {
        access.run(backup::WriteStandIn { prefix }).await
    } else {
        access.run(backup::AcceptLoss { backups: vec![prefix] }).await.map(drop)
    }
}

/// See [`protocol::agent::Call::AdoptBackups`].
pub(crate) async fn adopt(member: &Member, repository: &Repository, accepts_loss: bool) -> Result<(), Failure> {
    let (access, state) = (Access::new(member, repository)?, member.state());
    let cluster = state.cluster.as_ref().ok_or_else(Failure::not_a_cluster)?;
    let mut listed = Vec::from_iter(access.run(backup::List {}).await?.backups.into_iter().filter_map(labels::entry));
    // A peer may be below level 10. Its retention would leave the receipts behind, and make backups vanish every day.
    let is_peers = is_from_active_peer(cluster, &listed);
    listed.retain(|backup| backup.is_from(cluster) || backup.schedule.is_none() || !is_peers(backup));
    let backups = listed.into_iter().map(|backup| backup.id).collect();
    access.run(backup::Adopt { backups, accepts_loss }).await
}
