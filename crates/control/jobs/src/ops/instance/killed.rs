//! The warning for a guest that did not end cleanly.

use protocol::agent::Stopped;

use crate::context::{Context, Halt};

/// Says why a guest was killed that had `timeout` seconds to shut down.
pub(crate) async fn warn_if_killed(ctx: &Context, name: &str, how: Stopped, timeout: u32) -> Result<(), Halt> {
    let why = match how {
        Stopped::Clean | Stopped::NotRunning => return Ok(()),
        Stopped::Forced => format!("did not shut down within {timeout} seconds"),
        Stopped::Unasked => "could not be asked to shut down".into(),
    };
    ctx.warn(format!("Instance '{name}' {why} and was killed")).await
}
