//! The cluster's keys and secrets (protocol, section 16).
//!
//! A *cluster key* encrypts the secrets in the replicated state, including the key of the CA, which signs the Raft log.
//! The cluster key is never in the log: the master sends it to the master candidates, which store it in their state
//! directory.

mod master;
mod report;

pub use master::KEYS_PATH;

/// Rejects a user's command with a secret that looks encrypted: the master would decrypt it and pass it to a program.
pub(crate) fn refuse_ciphertext(command: &mut model::Command) -> Result<(), protocol::Failure> {
    if command.secrets_mut().iter().all(|secret| model::secret::Ciphertext::parse(secret).is_none()) {
        return Ok(());
    }
    let text =
        "A secret has the form of an encrypted one ('$encrypted$...'). Nothing was changed; give it in the clear";
    Err(protocol::Failure::refused(protocol::ErrorCode::WrongInput, text))
}
