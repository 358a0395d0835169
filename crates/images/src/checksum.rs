//! Checksums of images.

use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

use crate::Error;

/// A SHA-256 or SHA-512 checksum. It is parsed from `sha256:HEX`, `sha512:HEX` or `HEX`, and shown with its prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checksum(Vec<u8>);

impl FromStr for Checksum {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (algorithm, hex) = text.split_once(':').unwrap_or(("", text));
        let bytes = HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).unwrap_or_default();
        match (algorithm.to_ascii_lowercase().as_str(), bytes.len()) {
            ("" | "sha256", 32) | ("" | "sha512", 64) => Ok(Self(bytes)),
            _ => Err(Error::Invalid(
                "the checksum is invalid. Write 'sha256:' and 64 hexadecimal digits, or 'sha512:' and 128".into(),
            )),
        }
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha{}:{}", self.0.len() * 8, HEXLOWER.encode(&self.0))
    }
}
