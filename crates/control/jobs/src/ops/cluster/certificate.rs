//! `OP_CERTIFICATE_RENEW`: orders a certificate by ACME, and records the outcome, from which `status` has its problem.

use model::Command;
use model::acme::AcmeChange;
use protocol::Failure;

use crate::context::{Context, Halt};
use crate::ops::wrong_state;

pub async fn renew(ctx: &Context) -> Result<(), Halt> {
    let check = || async {
        let state = ctx.state();
        let unset = || wrong_state("The cluster orders no certificate by ACME; see 'cardume certificate set --help'");
        let acme = state.acme.as_ref().ok_or_else(unset)?;
        Ok((acme.revision, acme.settings.challenge.kind().to_owned(), acme.settings.wanted_names(&state)))
    };
    let (revision, challenge, names) = ctx.step("check", check).await?;
    let listed = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    ctx.log(format!("Ordering a certificate by {challenge} for {listed}")).await?;
    // An interrupted order is abandoned, and the next master places another.
    match ctx.step("order", || ctx.unless_killed(ctx.world().order_certificate(revision, &names))).await? {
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
