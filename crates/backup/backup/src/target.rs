//! Where a repository is, and its key.

use std::fmt;
use std::num::NonZeroU32;
use std::path::PathBuf;

use model::backup::{NodeDirectory, SftpServer, Share};
use serde::{Deserialize, Serialize};

/// A repository and its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Where it is.
    pub location: Location,
    /// What may be changed there.
    pub access: crate::Access,
    /// The ID that it must have.
    pub expected_id: Option<String>,
    /// The most Mbit/s that an operation transfers.
    pub bandwidth_mbit: Option<NonZeroU32>,
    /// What restic calls the password.
    pub key: Secret,
}

/// Where a repository is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    /// An absolute path on this node.
    Directory(PathBuf),
    S3(Bucket),
    /// A directory that only one node has.
    Node {
        directory: NodeDirectory,
        /// Unless that is this node, the socket on which the daemon relays connections to it.
        relay: Option<PathBuf>,
    },
    /// A directory on an SFTP server, with decrypted credentials.
    Sftp(SftpServer),
    /// A directory on an NFS or SMB server, likewise.
    Share(Share),
}

/// A place in an S3 bucket. No credentials are used but these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// `https://HOST[:PORT]` or `http://HOST[:PORT]`.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The bucket, which must exist.
    pub bucket: String,
    /// The repository's directory in it; may be empty.
    pub prefix: String,
    /// The ID of the access key.
    pub access_key: String,
    pub secret_key: Secret,
    /// The token of temporary credentials.
    pub session_token: Option<Secret>,
    /// Whether the bucket is named in the host name instead of the path.
    pub virtual_host: bool,
    /// The CA certificates to trust instead of the system's.
    pub ca_pem: Option<String>,
}

/// Text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Node { directory, .. } => directory.fmt(f),
            Self::Sftp(server) => server.fmt(f),
            Self::Share(share) => share.fmt(f),
            Self::S3(Bucket { endpoint, bucket, prefix, .. }) => {
                let place = format!("{}/{bucket}/{}", endpoint.trim_end_matches('/'), prefix.trim_matches('/'));
                f.write_str(place.trim_end_matches('/'))
            }
        }
    }
}

/// Returns the key in a key file, as `restic --password-file` reads it.
pub fn key_from_file(content: &str) -> String {
    content.strip_prefix('\u{feff}').unwrap_or(content).trim().to_owned()
}
