//! `OP_INSTANCE_TEST_BOOT`: clones an instance without its NICs, starts the clone, and removes it again.
//!
//! Unlike a snapshot and a rollback, a clone works with every disk template, and no failure can leave the test's writes
//! on the instance's own disks.

use model::State;
use protocol::Failure;
use protocol::op::{InstanceClone, InstanceTestBoot};
use serde_json::{Value, json};

use crate::context::{Context, Halt};
use crate::locks::LockSet;
use crate::ops::backup::verify_boot::{boot_and_remove, check_timeout, temporary_name};
use crate::ops::snapshot::clone;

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
        freeze: true,
        start: false,
        // The policy may require a NIC.
        ignore_ipolicy: true,
    }
}

pub async fn run(ctx: &Context, op: InstanceTestBoot) -> Result<Value, Halt> {
    let name = &op.instance_name;
    check_timeout(op.timeout)?;
    ctx.log(format!("* cloning {name} without its NICs, for a test")).await?;
    // A clone that fails leaves nothing.
    clone::clone(&ctx.stage("clone"), cloning(&op)).await?;
    match boot_and_remove(ctx, &temporary_name(name), op.timeout).await? {
        Ok(evidence) => {
            ctx.log(format!("Instance {name} boots: {}", evidence.describe())).await?;
            Ok(json!({ "evidence": evidence }))
        }
        Err(failure) if ctx.was_killed() => Err(failure.into()),
        Err(failure) => Err(Failure::failed(format!(
            "Instance '{name}' was not seen to boot: {}. The instance exists, and the test has not changed or started \
             it. Try another disk_type or firmware with 'cardume instance modify -H', and then 'cardume instance \
             test-boot {name}'",
            failure.text
        ))
        .into()),
    }
}
