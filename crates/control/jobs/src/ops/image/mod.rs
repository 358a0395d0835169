//! `OP_IMAGE_ADD` and `OP_IMAGE_REMOVE`. An image is listed only after it has been copied to the nodes, which delete
//! unlisted files by themselves. So neither opcode has anything to roll back.

pub mod disks;
pub mod fill;
pub mod guest;
pub mod import;
pub mod os_image;
mod source;
pub mod task;

use futures::future::join_all;
use model::image::Image;
use model::{Command, NodeId, State};
use protocol::agent::{ImageProgress, ImageTask};
use protocol::op::{ImageAdd, ImageRemove, ImageSource};
use protocol::{Failure, FailureExt, Opcode};

pub use self::source::{conceal_urls, reveal, separate_credentials};
use crate::context::{Context, Halt, HaltExt};
use crate::locks::{Lock, LockSet, Mode};
use crate::ops::{wrong_input, wrong_state};

/// Returns the locks on the images of the library that an opcode reads.
pub fn locks(opcode: &Opcode, state: &State) -> LockSet {
    let of_parameter = os_image::of(state, opcode);
    let disks = opcode.images().into_iter().chain(&of_parameter).filter_map(|source| match source {
        ImageSource::Library { name } => Some(name),
        _ => None,
    });
    let cdroms = opcode.creations().iter().filter_map(|op| op.cdrom.as_ref());
    disks.chain(cdroms).map(|name| (Lock::Image(name.clone()), Mode::Shared)).collect()
}

/// Rejects what an older master, which may get the job, would ignore.
pub fn check_level(state: &State, opcode: &Opcode) -> Result<(), Failure> {
    if opcode.creations().iter().any(|op| op.accept_doubtful) {
        state.require(model::Level::DOUBTFUL_IMAGES, "Accepting a doubtful image")?;
    }
    if opcode.creations().iter().any(|op| op.start_now) {
        state.require(model::Level::FILLED_DISKS, "Starting a guest at once")?;
    }
    os_image::check_submitted(state, opcode)
}

/// Returns the nodes that should have every image, and are up.
fn holders(state: &State) -> impl Iterator<Item = NodeId> {
    state.nodes.iter().filter(|(_, node)| node.vm_capable && !node.offline && !node.dead).map(|(id, _)| *id)
}

pub async fn add(ctx: &Context, op: ImageAdd) -> Result<(), Halt> {
    let (name, source) = (&op.image_name, &op.source);
    let node = ctx.step("check", || check(ctx, &op)).await?;
    let image = ctx.step("store", || store(ctx, &op, node)).await?;
    if let Some(listed) = ctx.state().image(name).ok().filter(|_| !ctx.is_done("add")) {
        if listed.sha256 == image.sha256 {
            ctx.log(format!("Image '{name}' is in the library already")).await?;
            return Ok(());
        }
        let text = format!(
            "The library has an image '{name}' that differs from {source}. Nothing was changed; add the file under \
             another name with 'cardume image add --name'"
        );
        return Err(Failure::name_in_use(text).at("image_name").into());
    }
    ctx.step("copy", || copy(ctx, &image, node)).await?;
    ctx.commit("add", vec![Command::AddImage { name: name.clone(), image: image.clone() }]).await?;
    ctx.step("announce", || announce(ctx)).await?;
    ctx.log(format!("Added image '{name}': {}, {}", image.format.name(), task::human(image.size))).await?;
    Ok(())
}

/// Validates the request, and returns the node that reads the image.
async fn check(ctx: &Context, op: &ImageAdd) -> Result<NodeId, Halt> {
    let state = ctx.state();
    if !op.cdrom || state.image(&op.image_name).is_err() {
        state.check_new_image(&op.image_name).at("image_name")?;
    }
    if let ImageSource::Library { .. } = op.source {
        return Err(wrong_input("An image is added from a file or a URL").into());
    }
    source::check(&state, &op.source)?;
    Ok(source::node(&state, &op.source, any_holder(&state)?)?)
}

/// Returns a node that can read an image, preferably the master.
fn any_holder(state: &State) -> Result<NodeId, Failure> {
    let master = state.master_term.map(|term| term.node);
    let any = holders(state).find(|id| Some(*id) == master).or_else(|| holders(state).next());
    any.ok_or_else(|| wrong_state("No node that can run instances is up, so none can store the image"))
}

async fn store(ctx: &Context, op: &ImageAdd, node: NodeId) -> Result<Image, Halt> {
    let source = &op.source;
    ctx.log(format!("* reading image {source}")).await?;
    let format = task::open_current(ctx, node, source, op.accept_doubtful).await?.format;
    if op.cdrom && format != "iso" {
        let text = format!("{source} is not an ISO image, but a disk in the format {format}. Nothing was changed");
        return Err(wrong_input(text).into());
    }
    match task::run(ctx, node, ImageTask::Store(source.clone())).await? {
        ImageProgress::Stored(image) => Ok(image),
        other => Err(task::unexpected(other)),
    }
}

/// Copies a file to the nodes that are up. One that fails to get it keeps trying by itself.
async fn copy(ctx: &Context, image: &Image, from: NodeId) -> Result<(), Halt> {
    let state = ctx.state();
    let nodes: Vec<NodeId> = holders(&state).filter(|id| *id != from).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    ctx.log(format!("* copying {} to the other nodes", task::human(image.file_size))).await?;
    let fetches = nodes.iter().map(|node| task::run(ctx, *node, ImageTask::Fetch { image: image.clone(), from }));
    for (node, outcome) in nodes.iter().zip(join_all(fetches).await) {
        match outcome.caught()? {
            Ok(_) => {}
            Err(failure) if !ctx.was_killed() => {
                let name = state.node_name(*node);
                ctx.warn(format!("Node '{name}' has no copy yet, and keeps trying to fetch one: {}", failure.text))
                    .await?;
            }
            Err(_) => return Err(protocol::agent::killed(ctx.job()).into()),
        }
    }
    Ok(())
}

/// Waits briefly for the nodes to learn of the image, so that the next command can use it there.
async fn announce(ctx: &Context) -> Result<(), Halt> {
    let (state, index) = (ctx.state(), ctx.world().applied_index());
    let wait = |node| {
        ctx.call(node, protocol::agent::calls::CaughtUp { index }).timeout(task::CATCH_UP_TIMEOUT).once().raw_reply()
    };
    join_all(holders(&state).map(wait)).await;
    Ok(())
}

pub async fn remove(ctx: &Context, ImageRemove { image_name: name }: ImageRemove) -> Result<(), Halt> {
    ctx.commit("remove", vec![Command::RemoveImage { name: name.clone() }]).await?;
    let users = os_image::users(&ctx.state(), &name).join(", ");
    if !users.is_empty() {
        ctx.warn(format!(
            "Image '{name}' is still the 'os-image' of {users}. Their installations are refused until you change that \
             parameter, or add an image with this name"
        ))
        .await?;
    }
    Ok(())
}
