//! `OP_CERTIFICATE_RENEW`: orders a certificate by ACME, and records the outcome, from which `status` has its problem.

use std::time::Duration;

use futures::future::join_all;
use model::Command;
use model::certificate::{AcmeChange, Challenge};
use protocol::Failure;
use protocol::agent::calls::AnswerChallenges;

use crate::context::{Context, Halt};
use crate::ops::wrong_state;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn renew(ctx: &Context) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let unset = || wrong_state("The cluster orders no certificate by ACME; see 'cardume certificate set --help'");
        let acme = state.acme.as_ref().ok_or_else(unset)?;
        Ok((acme.revision, acme.settings.challenge.kind().to_owned(), acme.settings.wanted_names(&state)))
    };
    let (revision, challenge, names): (_, String, _) = ctx.step("check", check).await?;
    let listed = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    ctx.log(format!("Ordering a certificate by {challenge} for {listed}")).await?;
    // An interrupted order is abandoned, and the next master places another.
    let order = || async {
        let outcome = ctx.unless_killed(ctx.world().order_certificate(revision, &names)).await;
        if challenge == Challenge::Http.kind() {
            close_ports(ctx).await;
        }
        outcome
    };
    match ctx.step("order", order).await? {
        Ok(certificate) => {
            for name in names.difference(&certificate.names) {
                ctx.warn(format!("The certificate lacks {name}, because that server answers no challenge")).await?;
            }
            let issued = AcmeChange::Issued { revision, certificate: Box::new(certificate) };
            ctx.commit("issued", vec![Command::Acme(issued)]).await?;
            ctx.log("The certificate was issued. The servers present it under its names.").await
        }
        Err(text) => {
            let failure = Failure::failed(format!(
                "No certificate was issued: {text}. The settings are stored, an earlier certificate stays in use, and the \
                 master will try again. To try now, run 'cardume certificate renew'"
            ));
            ctx.commit("failed", vec![Command::Acme(AcmeChange::Failed { revision, text })]).await?;
            Err(failure.into())
        }
    }
}

/// Closes port 80, also if an earlier master has opened it. A server that is not reached closes it after some minutes.
async fn close_ports(ctx: &Context) {
    let state = ctx.state();
    let servers = state.nodes.iter().filter(|(_, node)| !node.is_witness() && !node.offline && !node.dead);
    let close = |id| ctx.call(id, AnswerChallenges { answers: Default::default() }).timeout(CLOSE_TIMEOUT).once();
    join_all(servers.map(|(id, _)| close(*id).raw_reply())).await;
}
