//! CD-ROM images of a running guest: those that were missing at start, and those that a parameter change ejects or
//! inserts.

use std::time::Duration;

use model::{Command, HistoryEvent, Instance, Level, NodeId, ParamValue, Params, RunId, State, capabilities};
use placement::CDROMS;
use protocol::agent::{Device, InstanceSpec, LiveRun, calls};

use super::current_run;
use crate::context::{Context, Halt};

/// Timeout for querying a run's virtual hardware.
pub const HARDWARE_TIMEOUT: Duration = Duration::from_secs(5);

fn image<'a>(hvparams: &'a Params, drive: &str) -> &'a str {
    hvparams.get(drive).and_then(ParamValue::as_text).unwrap_or_default()
}

/// Returns the RPC that queries a newly started run's CD-ROM drives, or `None` if it has no images.
pub fn hardware_query(spec: &InstanceSpec, run: RunId) -> Option<calls::QueryRun> {
    let has_any = CDROMS.iter().any(|drive| !image(&spec.hvparams, drive).is_empty());
    has_any.then(|| calls::QueryRun { hypervisor: spec.hypervisor.clone(), run })
}

/// Returns a history event for each image that the node omitted, according to its reply to [`hardware_query`].
pub fn missing_images(spec: &InstanceSpec, node: NodeId, run: RunId, answer: &Option<LiveRun>) -> Vec<HistoryEvent> {
    let Some(LiveRun { hardware: Some(hardware), .. }) = answer else { return Vec::new() };
    let absent = CDROMS.iter().filter(|drive| image(&hardware.hvparams, drive).is_empty());
    let paths = absent.map(|drive| image(&spec.hvparams, drive)).filter(|path| !path.is_empty());
    let (instance, name) = (spec.id, &spec.name);
    paths
        .map(|path| HistoryEvent::CdromMissing { instance, name: name.clone(), node, run, path: path.into() })
        .collect()
}

/// Records in the job log and the history which images were omitted from a run that the job started.
pub async fn report(ctx: &Context, spec: &InstanceSpec, node: NodeId, run: RunId) -> Result<(), Halt> {
    let Some(query) = hardware_query(spec, run) else { return Ok(()) };
    let Ok(answer) = ctx.call(node, query).timeout(HARDWARE_TIMEOUT).once().raw_reply().await else { return Ok(()) };
    for what in missing_images(spec, node, run, &answer) {
        let state = ctx.state();
        if let HistoryEvent::CdromMissing { name, path, .. } = &what {
            let node = state.node_name(node);
            ctx.warn(format!(
                "Instance '{name}' was started without the CD image '{path}': node '{node}' can't read it"
            ))
            .await?;
        }
        if what.since() <= state.level && state.history.iter().all(|record| record.what != what) {
            ctx.propose(vec![Command::Note(Box::new(what))]).await?;
        }
    }
    Ok(())
}

/// Returns the drives of a running guest that the change names and whose image differs from the one in `next`.
pub async fn changes(
    ctx: &Context,
    state: &State,
    next: &Instance,
    is_named: impl Fn(&str) -> bool,
) -> Result<Vec<Device>, Halt> {
    let named: Vec<&str> = CDROMS.into_iter().filter(|drive| is_named(drive)).collect();
    let Some(run) = current_run(state, next).filter(|_| !named.is_empty() && state.level >= Level::CDROM_CHANGES)
    else {
        return Ok(Vec::new());
    };
    let name = &next.name;
    if !capabilities::hypervisor(&next.hypervisor).changes_cdrom {
        ctx.warn(format!(
            "The CD changes only at the next start of '{name}', because {} can't change it while the guest runs",
            next.hypervisor
        ))
        .await?;
        return Ok(Vec::new());
    }
    let query = calls::QueryRun { hypervisor: next.hypervisor.clone(), run };
    let answer = ctx.call(next.primary, query).timeout(HARDWARE_TIMEOUT).once().raw_reply().await;
    // Without a reply, the change takes effect at the next start.
    let Ok(Some(LiveRun { hardware: Some(now), .. })) = answer else { return Ok(Vec::new()) };
    let wanted = state.hvparams_of(next, &next.hvparams);
    for drive in named.iter().filter(|drive| !now.has_drive(drive) && !image(&wanted, drive).is_empty()) {
        ctx.warn(format!(
            "Instance '{name}' was started without a drive for {drive}, and gets the CD only when it is started again \
             ('cardume instance reboot {name}')"
        ))
        .await?;
    }
    let differs = |drive: &&str| now.has_drive(drive) && image(&now.hvparams, drive) != image(&wanted, drive);
    Ok(named.into_iter().filter(differs).map(|drive| Device::Cdrom(drive.to_owned())).collect())
}
