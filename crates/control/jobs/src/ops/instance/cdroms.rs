//! The CD-ROM images that a parameter change ejects from a running guest, or inserts.

use model::params::{BootOrder, HvParams};
use model::{Instance, ParamValue, Params, State, capabilities, hv_key};
use placement::CDROMS;
use protocol::agent::{Device, LiveRun, calls};
use protocol::op::InstanceSetParams;

use super::current_run;
use super::modify::overlay;
use super::omitted::HARDWARE_TIMEOUT;
use crate::context::{Context, Halt};

pub(super) fn image<'a>(hvparams: &'a Params, drive: &str) -> &'a str {
    hvparams.get(drive).and_then(ParamValue::as_text).unwrap_or_default()
}

/// Adds `boot_order=disk` to a request that ejects the last CD of an instance which boots from one.
pub fn with_boot_order(state: &State, instance: &Instance, mut op: InstanceSetParams) -> InstanceSetParams {
    let mut own = instance.hvparams.clone();
    overlay(&mut own, &op.hvparams);
    let next = state.hvparams_of(instance, &own);
    if CDROMS.into_iter().any(|drive| op.hvparams.contains_key(drive))
        && CDROMS.into_iter().all(|drive| image(&next, drive).is_empty())
        && HvParams::decode(&next).boot_order == BootOrder::Cdrom
    {
        op.hvparams.entry(hv_key!(boot_order).into()).or_insert(Some(ParamValue::Text("disk".into())));
    }
    op
}

/// Returns the drives of a running guest that the change names and whose image differs from the one in `next`.
pub async fn changes(
    ctx: &Context,
    state: &State,
    next: &Instance,
    is_named: impl Fn(&str) -> bool,
) -> Result<Vec<Device>, Halt> {
    let named: Vec<&str> = CDROMS.into_iter().filter(|drive| is_named(drive)).collect();
    let Some(run) = current_run(state, next).filter(|_| !named.is_empty()) else {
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
