//! Signing in at an OpenID Connect provider. The client keeps what the two steps share, so they need neither the same
//! node nor the same master.

use std::net::IpAddr;

use model::Secret;
use protocol::directories::{Attempt, SignInStep};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Rapi;
use super::problem::Problem;
use super::sessions::{new_session, random_text};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Departure {
    /// Where the provider sends the browser back to. It must be registered there.
    redirect_uri: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Arrival {
    redirect_uri: String,
    /// From the reply to the first step.
    code_verifier: String,
    /// From the URL to which the browser has returned. The client has compared the `state` there with its own.
    code: String,
}

pub(super) async fn leave(
    rapi: &Rapi,
    directory: String,
    Departure { redirect_uri }: Departure,
    from: Option<IpAddr>,
) -> Result<Value, Problem> {
    let (state, verifier) = (random_text()?, random_text()?);
    let attempt = Attempt { directory, redirect_uri, code_verifier: Secret::new(verifier.clone()) };
    let step = SignInStep::Leave { attempt, state: state.clone() };
    let url = rapi.authenticator.ask_directory(step, &verifier, None, from).await?;
    Ok(json!({ "url": url, "state": state, "code_verifier": verifier }))
}

pub(super) async fn arrive(
    rapi: &Rapi,
    directory: String,
    Arrival { redirect_uri, code_verifier, code }: Arrival,
    from: Option<IpAddr>,
) -> Result<Value, Problem> {
    let attempt = Attempt { directory, redirect_uri, code_verifier: Secret::new(code_verifier.clone()) };
    let step = SignInStep::Return { attempt, authorization_code: Secret::new(code) };
    let user = rapi.authenticator.ask_directory(step, &code_verifier, None, from).await?;
    Ok(new_session(rapi, &user, from, None, false).await?.0)
}
