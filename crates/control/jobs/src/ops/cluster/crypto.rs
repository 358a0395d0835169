//! `OP_CLUSTER_RENEW_CRYPTO`: new node keys and certificates, and a new certificate for the remote API. Old
//! certificates stay valid unless the CA is replaced too ([`super::rekey`]).

use std::time::Duration;

use model::NodeId;
use protocol::agent::{FilePart, calls};
use protocol::op::{ApiCertificate, ClusterRenewCrypto};

use super::rekey;
use crate::CallError;
use crate::context::{Context, Halt, HaltExt};
use crate::ops::{find_node, wrong_input};

/// How long a node may take to write its certificate.
pub const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn renew(ctx: &Context, op: ClusterRenewCrypto) -> Result<(), Halt> {
    let replaces_key = op.cluster_key || op.cluster_certificate;
    if replaces_key {
        rekey::check(ctx).await?;
    }
    if let Some(certificate) = &op.rapi_certificate {
        let file = match certificate {
            ApiCertificate::OfNode => None,
            ApiCertificate::File { source, filename } => Some(read(ctx, source, filename).await?),
        };
        // A witness has no remote API, and must not get its key.
        let gets_it = |node: &NodeId| file.is_none() || ctx.state().nodes.get(node).is_some_and(|it| !it.is_witness());
        for (node, name) in online_nodes(ctx).into_iter().filter(|(node, _)| gets_it(node)) {
            let call = calls::InstallApiCertificate { file: file.clone() };
            match ctx.call(node, call).timeout(CERTIFICATE_TIMEOUT).retry_briefly().raw_reply().await {
                Ok(_) => {}
                // Every other node would reject it too.
                Err(CallError::Failed(failure)) => return Err(failure.into()),
                Err(CallError::Deposed) => return Err(Halt::Interrupted),
                Err(CallError::Unreachable(why)) => warn_not_renewed(ctx, &name, &why).await?,
            }
        }
    }
    if replaces_key {
        rekey::cluster_key(ctx).await?;
    }
    if op.cluster_certificate {
        rekey::authority(ctx).await?;
    } else if op.node_certificates {
        renew_all_nodes(ctx).await?;
    }
    Ok(())
}

/// Gives each node a new key and a certificate, with the names that it and the cluster have now.
pub async fn renew_all_nodes(ctx: &Context) -> Result<(), Halt> {
    for (node, name) in online_nodes(ctx) {
        let step = format!("certificate-{node}");
        let renewed =
            ctx.step(&step, || async { Ok(renew_node(ctx, node).await.caught()?.err().map(|failure| failure.text)) });
        if let Some(why) = renewed.await? {
            warn_not_renewed(ctx, &name, &why).await?;
        }
    }
    Ok(())
}

/// Gives a node a new key and certificate.
pub async fn renew_node(ctx: &Context, node: NodeId) -> Result<(), Halt> {
    let request = ctx.call(node, calls::RequestCertificate).timeout(CERTIFICATE_TIMEOUT).retry_briefly().await?;
    let certificate = ctx.world().certify(node, &request).map_err(protocol::Failure::failed)?;
    ctx.call(node, calls::InstallCertificate { certificate }).timeout(CERTIFICATE_TIMEOUT).retry_briefly().await
}

/// Returns the nodes that are neither offline nor dead.
fn online_nodes(ctx: &Context) -> Vec<(NodeId, String)> {
    let state = ctx.state();
    let here = state.nodes.iter().filter(|(_, node)| !node.offline && !node.dead);
    here.map(|(id, node)| (*id, node.name.clone())).collect()
}

async fn warn_not_renewed(ctx: &Context, name: &str, why: &str) -> Result<(), Halt> {
    ctx.warn(format!(
        "Node {name} keeps its certificate, which is still valid: {why}. Run 'cardume cluster renew-crypto' to try again"
    ))
    .await
}

async fn read(ctx: &Context, source: &str, filename: &str) -> Result<FilePart, Halt> {
    let source = find_node(&ctx.state(), source)?;
    match ctx.call(source, calls::ReadFile { path: filename.to_owned(), offset: 0 }).await? {
        // In base64, four characters encode three bytes.
        part if part.at == 0 && part.data.len() as u64 / 4 * 3 >= part.size => Ok(part),
        _ => Err(wrong_input(format!("'{filename}' is too long for a certificate")).into()),
    }
}
