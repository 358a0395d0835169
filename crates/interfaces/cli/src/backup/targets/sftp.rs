//! The location of a new SFTP target.

use model::backup::{Location, SftpServer};

use crate::error::{Error, refused};
use crate::session::Session;
use crate::ssh::{SshOptions, host_and_port};

/// `place` is what follows `sftp:`.
pub(super) async fn location(session: &mut Session, options: &SshOptions, place: &str) -> Result<Location, Error> {
    let (user, host, port, path) = parse(place)
        .ok_or_else(|| refused("Write the location as sftp:USER@HOST:PATH, or as sftp://USER@HOST:PORT//PATH"))?;
    let login = options.login(session, user, host)?;
    let host_key = options.pinned_key(session, host, port).await?;
    let [user, host, path] = [user, host, path].map(str::to_owned);
    Ok(Location::Sftp(Box::new(SftpServer { host, port, host_key, user, login, path })))
}

/// Returns the user, host, port and path in either of restic's forms.
fn parse(place: &str) -> Option<(&str, &str, u16, &str)> {
    let (account, path) = match place.strip_prefix("//") {
        Some(url) => url.split_once('/')?,
        None => place.split_once(':')?,
    };
    let (user, address) = account.rsplit_once('@')?;
    let (host, port) = host_and_port(address)?;
    (!path.is_empty()).then_some((user, host, port, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_written_as_for_restic() {
        assert_eq!(parse("u@nas:/a:b"), Some(("u", "nas", 22, "/a:b")));
        assert_eq!(parse("u@domain@nas:a"), Some(("u@domain", "nas", 22, "a")));
        assert_eq!(parse("//u@nas:23//a"), Some(("u", "nas", 23, "/a")));
        assert_eq!(parse("//u@[::1]/a"), Some(("u", "::1", 22, "a")));
        for place in ["nas:/a", "u@nas", "u@nas:", "//u@nas:65536/a", "u@a,b:/a", "u@[::1]:/a"] {
            assert_eq!(parse(place), None, "{place}");
        }
    }
}
