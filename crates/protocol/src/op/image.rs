//! Disk images and the cluster's image library.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where an image comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "from", rename_all = "lowercase")]
pub enum ImageSource {
    /// An image of the cluster's library.
    Library {
        /// Its name in the library.
        name: String,
    },
    /// A file on a node.
    File {
        /// Name of the node.
        node: String,
        /// Absolute path of the file.
        path: String,
        /// The image is this member of the tar archive at `path`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<String>,
        /// Format of the image, such as `raw`; default: detected from its content.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        format: Option<String>,
        /// Expected checksum of the file or member, as `sha256:HEX` or `sha512:HEX`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checksum: Option<String>,
    },
    /// A file that a node downloads.
    Url {
        /// An `http` or `https` URL.
        url: String,
        /// Expected checksum of the download, as `sha256:HEX` or `sha512:HEX`.
        checksum: String,
    },
}
