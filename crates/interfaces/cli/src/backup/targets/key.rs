//! A target's key file, and the recovery sheet that may show its key.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use model::Secret;
use protocol::backups::RecoverySheet;

use crate::error::{Error, refused};
use crate::secrets::read_file;
use crate::session::Session;

/// Reads a key as restic reads a password file.
pub(super) fn read(path: &Path) -> Result<Secret, Error> {
    Ok(Secret(read_file(path)?.trim_start_matches('\u{feff}').trim().to_owned()))
}

/// Writes a random key to a new file. The file is durable before any repository depends on it.
pub(super) fn generate(path: &Path) -> Result<Secret, Error> {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    let bytes = random.map_err(|_| refused("The system has no random numbers"))?.expose();
    let key = model::backup::Repository::format_key(&bytes);
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{key}")?;
        file.sync_all()?;
        fsutil::sync_parent(&std::path::absolute(path)?)
    };
    match write() {
        Ok(()) => Ok(Secret(key)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(refused(format!("'{}' exists. To use the key in it, omit --generate-key", path.display())))
        }
        Err(error) => Err(refused(format!("Cannot write '{}': {error}", path.display()))),
    }
}

/// Returns a target's recovery sheet, with the key or with room to write it in.
pub(super) async fn sheet(session: &Session, target: &str, key: Option<&Secret>) -> Result<String, Error> {
    let text = session.client.ask(RecoverySheet { target: target.into() }).await?;
    Ok(format!("{text}\n\nKey: {}", key.map_or("_".repeat(64), |key| key.0.clone())))
}
