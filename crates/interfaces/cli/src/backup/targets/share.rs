//! The location of a new target on an NFS or SMB share.

use std::path::Path;

use model::Secret;
use model::backup::{Location, Share, ShareProtocol};
use protocol::backups::DEFAULT_DIRECTORY;

use crate::error::{Error, refused};
use crate::secrets::read_file;
use crate::session::Session;

/// Reads what [`Share`] displays, in which the directory may be left out. Returns `None` for another kind of location.
pub(super) fn parse(text: &str) -> Result<Option<Share>, Error> {
    let (protocol, place, separator) = match text.split_once("://") {
        Some(("nfs", place)) => (ShareProtocol::Nfs, place, "//"),
        Some(("smb", place)) => (ShareProtocol::Smb, place, "/"),
        _ => return Ok(None),
    };
    let malformed = || refused("Write a share as nfs://HOST/EXPORT[//PATH], or as smb://[USER@]HOST/SHARE[/PATH]");
    let (account, rest) = place.split_at(place.find('/').ok_or_else(malformed)?);
    let (user, host) = account.rsplit_once('@').map_or((None, account), |(user, host)| (Some(user.to_owned()), host));
    // The location is shown in messages.
    if user.as_ref().is_some_and(|user| user.contains(':')) {
        return Err(refused("Leave the password out of the location, and give --smb-password-file"));
    }
    let rest = if protocol == ShareProtocol::Smb { &rest[1..] } else { rest };
    let (name, path) = rest.split_once(separator).unwrap_or((rest, ""));
    let name = match name.trim_end_matches('/') {
        "" if protocol == ShareProtocol::Nfs => "/",
        "" => return Err(malformed()),
        name => name,
    };
    // `HOST:/EXPORT` is how `mount` writes it.
    let host = host.trim_end_matches(':').trim_start_matches('[').trim_end_matches(']');
    let path = Some(path.trim_matches('/')).filter(|path| !path.is_empty()).unwrap_or(DEFAULT_DIRECTORY);
    Ok(Some(Share { protocol, host: host.into(), name: name.into(), path: path.into(), user, password: None }))
}

pub(super) fn location(
    session: &mut Session,
    mut share: Share,
    password_file: Option<&Path>,
) -> Result<Location, Error> {
    if let Some(user) = share.user.as_ref().filter(|_| share.protocol == ShareProtocol::Smb) {
        share.password = Some(Secret(match password_file {
            Some(file) => read_file(file)?.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']).into(),
            None if session.interactive => crate::password::ask_existing(session, &format!("{user}@{}", share.host))?,
            None => return Err(refused("Give --smb-password-file")),
        }));
    }
    Ok(Location::Share(Box::new(share)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_read_as_it_is_shown() {
        for (typed, source, shown) in [
            ("nfs://nas/volume1/b/", "nas:/volume1/b", "nfs://nas/volume1/b//cardume"),
            ("nfs://nas:/b//x/y", "nas:/b", "nfs://nas/b//x/y"),
            ("nfs://[::1]/", "[::1]:/", "nfs://[::1]//cardume"),
            ("smb://ana@example.com@nas/b", "//nas/b", "smb://ana@example.com@nas/b/cardume"),
            ("smb://nas/my backups/x/y", "//nas/my backups", "smb://nas/my backups/x/y"),
        ] {
            let share = parse(typed).ok().flatten().unwrap();
            assert_eq!((share.source().as_str(), share.to_string().as_str()), (source, shown));
            assert_eq!(parse(shown).ok().flatten(), Some(share));
        }
        assert!(["nfs://nas", "smb://nas/", "smb://ana:secret@nas/b"].iter().all(|text| parse(text).is_err()));
    }
}
