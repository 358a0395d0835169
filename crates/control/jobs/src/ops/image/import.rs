//! `OP_IMAGE_PLAN_IMPORT`. It changes nothing, so a new master simply repeats its tasks.

use model::{NodeId, State};
use protocol::agent::{ImageProgress, ImageTask};
use protocol::inspection::Inspection;
use protocol::op::{ImagePlanImport, ImageSource, ImportPlan};
use protocol::{Failure, FailureExt};

use super::{guest, task};
use crate::context::{Context, Halt};
use crate::ops::cluster::paths;
use crate::ops::wrong_input;

pub async fn plan(ctx: &Context, op: ImagePlanImport) -> Result<ImportPlan, Halt> {
    let node = ctx.step("check", || async { Ok(check(&ctx.state(), &op.source).at("source/path")?) }).await?;
    let request = Box::new(op);
    let images = match task::run(ctx, node, ImageTask::LocateDisks(request.clone())).await? {
        ImageProgress::Located(images) => images,
        other => return Err(task::unexpected(other)),
    };
    guest::reader_of(&ctx.state(), &images)?;
    let mut warnings = Vec::new();
    for image in &images {
        // A configuration of Proxmox VE can name volumes outside its own directory.
        paths::check_source(ctx, image).await?;
        let opened = task::open(ctx, node, image).await?;
        warnings.extend(opened.warnings.iter().map(|warning| format!("Image {image}: {warning}")));
    }
    let inspection = if request.inspect {
        guest::look(ctx, node, images, true).await?
    } else {
        Inspection { error: Some("the inspection is turned off".into()), ..Inspection::default() }
    };
    match task::run(ctx, node, ImageTask::PlanImport { request, inspection: Box::new(inspection) }).await? {
        ImageProgress::Planned(mut plan) => {
            // Somebody with more rights may be the one who imports it.
            for image in protocol::Opcode::InstanceCreate(Box::new(plan.request.clone())).images() {
                paths::check_source(ctx, image).await?;
            }
            plan.warnings.extend(warnings);
            Ok(*plan)
        }
        other => Err(task::unexpected(other)),
    }
}

/// Returns the node that has the descriptor.
fn check(state: &State, source: &ImageSource) -> Result<NodeId, Failure> {
    match source {
        ImageSource::File { member: None, format: None, checksum: None, parents, .. } if parents.is_empty() => {
            guest::reader_of(state, std::slice::from_ref(source))
        }
        _ => Err(wrong_input("A machine is read from a file on a node. Give only the file's node and path")),
    }
}
