//! Keeps the requests that read a setting and then replace it from undoing each other. They are no jobs, so they have no
//! locks.

use std::sync::Arc;

use model::{Applied, Command, State};
use protocol::{ErrorCode, Failure};
use tokio::sync::Mutex;

use crate::term::MasterTerm;

/// Held from an edit's last look at the state until the edit is applied.
pub(crate) static COMMITTING: Mutex<()> = Mutex::const_new(());

/// Returns the refusal of an edit that rests on older settings.
pub(crate) fn outdated(name: &str) -> Failure {
    let text = format!(
        "The settings of '{name}' were changed after you had read them. Nothing was changed; read them again, and repeat \
         your edit"
    );
    Failure::refused(ErrorCode::WrongState, text)
}

/// Commits what `derive` makes of the present state.
pub(crate) async fn make(
    term: &Arc<MasterTerm>,
    derive: impl FnOnce(&State) -> Result<Command, Failure>,
) -> Result<(), Failure> {
    let _committing = COMMITTING.lock().await;
    let command = derive(&term.member.state())?;
    term.submit_for_client(command).await.map(drop)
}

/// Commits an edit if its object is still as it was when the request arrived. Checking new settings can take many seconds.
pub(crate) async fn commit(
    term: &Arc<MasterTerm>,
    name: &str,
    commands: Vec<Command>,
    is_unchanged: impl FnOnce(&State) -> bool,
) -> Result<Vec<Applied>, Failure> {
    let _committing = COMMITTING.lock().await;
    if !is_unchanged(&term.member.state()) {
        return Err(outdated(name));
    }
    term.submit_all_for_client(commands).await
}
