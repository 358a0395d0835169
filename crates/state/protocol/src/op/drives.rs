//! Operations on the physical drives of a server.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Parameters of `OP_DRIVE_FORMAT`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct DriveFormat {
    /// The server that has the drive.
    #[arg(value_name = "NODE")]
    pub node_name: String,
    /// Serial number or device of the drive.
    #[arg(value_name = "DRIVE")]
    pub drive: String,
    /// A second drive, which mirrors the first (RAID1).
    #[arg(value_name = "SECOND")]
    pub second_drive: Option<String>,
    /// The pool that gets it on this server. It is added if it does not exist.
    #[arg(long, value_name = "NAME")]
    pub pool: Option<String>,
    /// Make a disk for backups instead.
    #[serde(default)]
    #[arg(long)]
    pub backup: bool,
    /// Serial numbers of the drives that are erased although they have data.
    #[serde(default)]
    #[arg(long, value_name = "SERIAL,...", value_delimiter = ',')]
    pub erase: Vec<String>,
}

/// Parameters of `OP_DRIVE_REPLACE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct DriveReplace {
    /// The server that has the array.
    #[arg(value_name = "NODE")]
    pub node_name: String,
    /// Serial number or device of the new drive.
    #[arg(value_name = "NEW")]
    pub drive: String,
    /// The array, such as /dev/md127; needed only if arrays on different drives are degraded.
    #[arg(long, value_name = "DEVICE")]
    pub array: Option<String>,
    /// Serial number of the new drive, if it is erased although it has data.
    #[serde(default)]
    #[arg(long, value_name = "SERIAL", value_delimiter = ',')]
    pub erase: Vec<String>,
}
