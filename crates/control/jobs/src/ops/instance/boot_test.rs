//! `OP_INSTANCE_TEST_BOOT`: clones an instance without its NICs, starts the clone, and removes it again.
//!
//! Unlike a snapshot and a rollback, a clone works with every disk template, and no failure can leave the test's writes
//! on the instance's own disks.

use model::{ParamValue, State, hv_key};
use protocol::Failure;
use protocol::boot_test::BootWatch;
use protocol::op::replies::{Booted, Evidence};
use protocol::op::{InstanceClone, InstanceCreate, InstanceTestBoot};

use crate::context::{Context, Halt, HaltExt};
use crate::locks::LockSet;
use crate::ops::backup::boot_test::{boot_and_remove, check_timeout, has_outcome, temporary_name};
use crate::ops::snapshot::clone;
use crate::ops::wrong_state;

/// Longer than the 90 s for which systemd waits for a device in fstab.
const SETTLING_POLLS: u32 = 120;

pub fn locks(op: &InstanceTestBoot, state: &State) -> LockSet {
    clone::locks(&cloning(op), state)
}

fn cloning(op: &InstanceTestBoot) -> InstanceClone {
    InstanceClone {
        instance_name: temporary_name(&op.instance_name),
        source_name: op.instance_name.clone(),
        snapshot_name: None,
        pnode: None,
        snode: None,
        disk_template: None,
        nics: Some(Vec::new()),
        no_ip_check: false,
        freeze: true,
        start: false,
        // The policy may require a NIC.
        ignore_ipolicy: true,
        ..InstanceClone::default()
    }
}

/// The clone must join no backup schedule, and needs no standby VM.
fn make_temporary(request: &mut InstanceCreate) {
    request.tags.clear();
    request.hvparams.remove(hv_key!(ft));
}

fn check(state: &State, op: &InstanceTestBoot) -> Result<(), Failure> {
    check_timeout(op.timeout)?;
    let instance = super::find(state, &op.instance_name)?;
    let hvparams = state.hvparams_of(instance, &instance.hvparams);
    if hvparams.get(hv_key!(kvm_extra)).and_then(ParamValue::as_text).is_some_and(|extra| !extra.is_empty()) {
        return Err(wrong_state(format!(
            "Instance '{}' was not tested: its kvm_extra could give the clone a network, or the instance's own disks",
            instance.name
        )));
    }
    Ok(())
}

pub async fn run(ctx: &Context, op: InstanceTestBoot) -> Result<Booted, Halt> {
    let name = &op.instance_name;
    ctx.step("check", || async { Ok(check(&ctx.state(), &op)?) }).await?;
    if !has_outcome(ctx)? {
        ctx.log(format!("* cloning {name} without its NICs, for a test")).await?;
        // A clone that fails leaves nothing.
        clone::clone_with(&ctx.stage("clone"), cloning(&op), make_temporary)
            .await
            .reword(|why| format!("Instance '{name}' exists, but could not be cloned for the test: {why}"))?;
    }
    match boot_and_remove(ctx, &temporary_name(name), BootWatch::new(op.timeout).settling_within(SETTLING_POLLS))
        .await?
    {
        Ok(evidence @ Evidence::Writes) => {
            ctx.warn(format!(
                "The system of {name} has found its disk and written to it. Whether it finishes booting is unknown, \
                 because it has neither a guest agent nor a serial login; look at its console"
            ))
            .await?;
            Ok(Booted { evidence })
        }
        Ok(evidence) => {
            ctx.log(format!("Instance {name} boots: {}", evidence.describe())).await?;
            Ok(Booted { evidence })
        }
        Err(failure) if ctx.was_killed() => Err(failure.into()),
        Err(failure) => Err(Failure::failed(format!(
            "Instance '{name}' was not seen to boot: {}. The instance exists, and the test has not changed or started \
             it. If the guest is at fault, try another disk_type or firmware with 'cardume instance modify -H'. \
             'cardume instance test-boot {name}' repeats the test",
            failure.text
        ))
        .into()),
    }
}
