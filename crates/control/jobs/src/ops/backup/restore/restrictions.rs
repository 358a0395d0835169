//! Which operations may name an instance whose disks are still being filled (Z6).
//!
//! Only a run's device knows what is missing. Whatever reads beneath it would find zeroes, and whatever changes the
//! disks would invalidate the fill map. A node gets a new replica only if it reaches the source.

use model::{Instance, State};
use protocol::Opcode;
use protocol::op::ReplaceMode;

use super::fill::check_reach;
use crate::context::{Context, Halt};
use crate::ops::names::affected_instances;
use crate::ops::{find_node, wrong_state};

pub async fn check(ctx: &Context, opcode: &Opcode) -> Result<(), Halt> {
    let state = ctx.state();
    // An opcode with a step has passed this check, and must be allowed to finish.
    if state.backups.fills.is_empty() || ctx.with_op(|op| !op.steps.is_empty()) == Some(true) {
        return Ok(());
    }
    let names = match opcode {
        Opcode::BackupRestore(op) => [op.new_name.as_ref().unwrap_or(&op.instance_name).clone()].into(),
        other => affected_instances(other.clone(), &[]),
    };
    for instance in names.iter().filter_map(|name| state.instance_by_name(name)) {
        let name = &instance.name;
        if let Some(restored) = state.holds_former_disks_of(instance.id) {
            return Err(wrong_state(format!(
                "Instance '{name}' only keeps the former disks of '{}', and is removed when that is restored",
                restored.name
            ))
            .into());
        }
        let Some(fill) = state.backups.fills.get(&instance.id) else { continue };
        if !is_allowed(&state, instance, opcode) {
            return Err(wrong_state(format!(
                "Instance '{name}' is still being {}. Nothing was changed; 'cardume status' shows how far that \
                 is, and 'cardume backup cancel-restore {name}' undoes it",
                fill.source.participle()
            ))
            .into());
        }
        let new_node = match opcode {
            Opcode::InstanceAddReplica(op) => Some(&op.node_name),
            Opcode::InstanceReplaceDisks(op) => op.remote_node.as_ref(),
            _ => None,
        };
        if let Some(node) = new_node {
            check_reach(ctx, &fill.source, vec![find_node(&state, node)?]).await?;
        }
    }
    Ok(())
}

fn is_allowed(state: &State, instance: &Instance, opcode: &Opcode) -> bool {
    match opcode {
        Opcode::InstanceSetParams(op) => {
            let may_add_state_disk = model::FIRMWARE_PARAMS.iter().any(|name| op.hvparams.contains_key(*name));
            op.disk_template.is_none() && op.disks.is_empty() && !may_add_state_disk
        }
        // A resync copies the map like any disk. A node that the job would choose itself can't be checked.
        Opcode::InstanceReplaceDisks(op) => op.mode != ReplaceMode::NewSecondary || op.remote_node.is_some(),
        // The instance is no copy, so this only overrules the mark of another site.
        Opcode::StandbyPromote(_) => true,
        // It would leave the former disks behind.
        Opcode::InstanceRemove(_) => state.backups.fills.get(&instance.id).is_none_or(|fill| fill.former.is_none()),
        Opcode::BackupExport(_)
        | Opcode::BackupRestore(_)
        | Opcode::BackupRun(_)
        | Opcode::InstanceChangeGroup(_)
        | Opcode::InstanceClone(_)
        | Opcode::InstanceCloneMany(_)
        | Opcode::ProjectCreateInstance(_)
        | Opcode::ProjectReset(_)
        | Opcode::InstanceGrowDisk(_)
        | Opcode::InstanceMove(_)
        | Opcode::InstanceMoveDisk(_)
        | Opcode::InstanceRecreateDisks(_)
        | Opcode::InstanceReinstall(_)
        | Opcode::InstanceTestBoot(_)
        | Opcode::InstanceVerifyDisks(_)
        | Opcode::SnapshotAbortRollback(_)
        | Opcode::SnapshotCreate(_)
        | Opcode::SnapshotQueryExports(_)
        | Opcode::SnapshotRemove(_)
        | Opcode::SnapshotRemoveBaseline(_)
        | Opcode::SnapshotRollback(_)
        | Opcode::StandbyAdd(_)
        | Opcode::StandbyHandover(_)
        | Opcode::StandbyTest(_)
        | Opcode::StandbyUpdate(_) => false,
        Opcode::BackupAttach(_)
        | Opcode::BackupCancelRestore(_)
        | Opcode::BackupDetach(_)
        | Opcode::BackupFinishRestore(_)
        | Opcode::BackupForget(_)
        | Opcode::BackupMount(_)
        | Opcode::BackupPrepare(_)
        | Opcode::BackupPrune(_)
        | Opcode::BackupRemove(_)
        | Opcode::BackupRestoreConfig(_)
        | Opcode::BackupRestoreSite(_)
        | Opcode::BackupUnmount(_)
        | Opcode::BackupVerify(_)
        | Opcode::BackupVerifyBoot(_)
        | Opcode::ClusterCopyFile(_)
        | Opcode::ClusterDrill(_)
        | Opcode::ClusterRedistConf(_)
        | Opcode::ClusterRemoveRule(_)
        | Opcode::ClusterRename(_)
        | Opcode::ClusterRenewCrypto(_)
        | Opcode::CertificateRenew(_)
        | Opcode::ClusterRunCommand(_)
        | Opcode::ClusterScheduleBalance(_)
        | Opcode::ClusterScheduleDrill(_)
        | Opcode::ClusterSetAllowedPaths(_)
        | Opcode::ClusterSetParams(_)
        | Opcode::ClusterSetRule(_)
        | Opcode::ClusterShutdown(_)
        | Opcode::ClusterUpgrade(_)
        | Opcode::ClusterVerify(_)
        | Opcode::ClusterVerifyConfig(_)
        | Opcode::ClusterVerifyGroup(_)
        | Opcode::FirewallAdd(_)
        | Opcode::FirewallRemove(_)
        | Opcode::FirewallSetParams(_)
        | Opcode::GroupAdd(_)
        | Opcode::GroupAssignNodes(_)
        | Opcode::GroupEvacuate(_)
        | Opcode::GroupRemove(_)
        | Opcode::GroupRename(_)
        | Opcode::GroupSetParams(_)
        | Opcode::ImageAdd(_)
        | Opcode::ImageInspect(_)
        | Opcode::ImagePlanImport(_)
        | Opcode::ImageRemove(_)
        | Opcode::InstanceActivateDisks(_)
        | Opcode::InstanceAddReplica(_)
        | Opcode::InstanceCreate(_)
        | Opcode::InstanceDeactivateDisks(_)
        | Opcode::InstanceEvacuate(_)
        | Opcode::InstanceFailover(_)
        | Opcode::InstanceFreeze(_)
        | Opcode::InstanceMigrate(_)
        | Opcode::InstanceMultiAlloc(_)
        | Opcode::InstanceQueryData(_)
        | Opcode::InstanceReboot(_)
        | Opcode::InstanceRemoveReplica(_)
        | Opcode::InstanceRename(_)
        | Opcode::InstanceRestart(_)
        | Opcode::InstanceReturn(_)
        | Opcode::InstanceShutdown(_)
        | Opcode::InstanceStartup(_)
        | Opcode::InstanceThaw(_)
        | Opcode::NetworkAdd(_)
        | Opcode::NetworkConnect(_)
        | Opcode::NetworkDisconnect(_)
        | Opcode::NetworkRemove(_)
        | Opcode::NetworkRename(_)
        | Opcode::NetworkSetParams(_)
        | Opcode::NodeAdd(_)
        | Opcode::NodeEvacuate(_)
        | Opcode::NodeMaintenance(_)
        | Opcode::NodeMigrate(_)
        | Opcode::NodeModifyStorage(_)
        | Opcode::NodePowercycle(_)
        | Opcode::NodeQueryStorage(_)
        | Opcode::NodeQueryVols(_)
        | Opcode::NodeRemove(_)
        | Opcode::NodeRemoveOrphans(_)
        | Opcode::NodeSetParams(_)
        | Opcode::OobCommand(_)
        | Opcode::DriveFormat(_)
        | Opcode::DriveReplace(_)
        | Opcode::PoolAdd(_)
        | Opcode::PoolRebuild(_)
        | Opcode::PoolRemove(_)
        | Opcode::PoolSetParams(_)
        | Opcode::ProjectAdd(_)
        | Opcode::ProjectAssign(_)
        | Opcode::ProjectRemove(_)
        | Opcode::ProjectSetParams(_)
        | Opcode::QueueChangePriority(_)
        | Opcode::QueueDeleteFilter(_)
        | Opcode::QueueReplaceFilter(_)
        | Opcode::QueueSetDrainFlag(_)
        | Opcode::RepairNodeStorage(_)
        | Opcode::RestrictedCommand(_)
        | Opcode::ServiceAdd(_)
        | Opcode::ServiceRemove(_)
        | Opcode::ServiceSetParams(_)
        | Opcode::StandbyFollow(_)
        | Opcode::StandbyUnfollow(_)
        | Opcode::TagsDel(_)
        | Opcode::TagsGet(_)
        | Opcode::TagsSearch(_)
        | Opcode::TagsSet(_)
        | Opcode::TestDelay(_)
        | Opcode::WatcherSetPause(_) => true,
    }
}
