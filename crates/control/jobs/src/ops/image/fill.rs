//! An import whose guest starts before its images are copied (Z11). From its start on, it is like such a restore.

use std::time::Duration;

use model::fill::{Fill, FillSource};
use model::{Command, Instance, State};
use protocol::Failure;
use protocol::agent::calls;
use protocol::op::{CreateMode, ImageSource, InstanceCreate};

use super::{guest, task};
use crate::context::{Context, Halt};
use crate::ops::backup::restore::fill as filling;
use crate::ops::common::deferred::nodes_with_storage;
use crate::ops::common::task::owner;
use crate::ops::wrong_input;

/// Name of the step that records the instance with its fill map.
const MAP: &str = "fill-map";
/// The node asks the machine's host once more.
const PIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Checks what needs no node.
pub fn check(state: &State, op: &InstanceCreate, instance: &Instance) -> Result<(), Failure> {
    let images = images(op);
    let why = if op.mode != CreateMode::Create || images.is_empty() {
        "it has no image"
    } else if !images.iter().all(|image| matches!(image, ImageSource::File { .. })) {
        "one of its images is no file"
    } else if op.convert {
        "virt-v2v has to convert its disks first"
    } else if !instance.deferred_nodes().is_empty() {
        "one of its servers is down, and may not reach the images"
    } else if !op.start {
        "it is to stay stopped, or to be tested first"
    } else {
        guest::reader_of(state, &images)?;
        return filling::check_mirror(instance);
    };
    let text = format!("Instance '{}' can't start at once, because {why}. Nothing was changed", instance.name);
    Err(wrong_input(text).at("start_now"))
}

fn images(op: &InstanceCreate) -> Vec<ImageSource> {
    op.images().into_iter().map(|(_, image)| image.clone()).collect()
}

/// Returns the instance with its fill map.
pub async fn plan(ctx: &Context, mut instance: Instance) -> Result<Instance, Halt> {
    ctx.step(MAP, || async move {
        filling::add_map(ctx, &mut instance)?;
        Ok(instance)
    })
    .await
}

/// Returns the result of [`plan`], once it is recorded.
pub fn planned(ctx: &Context) -> Result<Option<Instance>, Halt> {
    ctx.recorded(MAP)
}

/// Returns the command that begins the filling, if every node with a replica can read the images. It is no step, since
/// the job's record would keep the host's login for longer than the import needs it.
pub async fn begin(ctx: &Context, op: &InstanceCreate, instance: &Instance) -> Result<Command, Halt> {
    let node = guest::reader_of(&ctx.state(), &images(op))?;
    for (_, image) in op.images() {
        task::open(ctx, node, image).await?;
    }
    let sources = op.disks.iter().map(|disk| disk.image.clone()).collect();
    let files = ctx.call(node, calls::PinImages { owner: owner(ctx), sources }).timeout(PIN_TIMEOUT).await?;
    let source = FillSource::Files(files);
    filling::check_reach(ctx, &source, nodes_with_storage(instance)).await?;
    let names = (0..instance.disks.len() - 1).map(|index| index.to_string()).collect();
    Ok(filling::begin_command(instance.id, Fill { source, former: None, progress: Default::default() }, names))
}
