//! Checksums of images.

use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::digest;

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

/// Computes the checksum of a stream, and compares it with the expected one.
pub(crate) struct Verifier<'a> {
    expected: &'a Checksum,
    context: digest::Context,
}

impl<'a> Verifier<'a> {
    pub fn new(expected: &'a Checksum) -> Self {
        let algorithm = if expected.0.len() == digest::SHA256_OUTPUT_LEN { &digest::SHA256 } else { &digest::SHA512 };
        Self { expected, context: digest::Context::new(algorithm) }
    }

    pub fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    pub fn finish(self) -> Result<(), Error> {
        let found = Checksum(self.context.finish().as_ref().to_vec());
        if found == *self.expected {
            return Ok(());
        }
        Err(Error::Checksum { expected: self.expected.to_string(), found: found.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_algorithm_is_named_or_follows_from_the_length() {
        let parse = |text: String| text.parse::<Checksum>().ok().map(|checksum| checksum.to_string());
        let (short, long) = ("aB".repeat(32), "01".repeat(64));
        assert_eq!(parse(short.clone()), Some(format!("sha256:{}", "ab".repeat(32))));
        assert_eq!(parse(format!("SHA512:{long}")), Some(format!("sha512:{long}")));
        for wrong in [format!("sha512:{short}"), format!("md5:{short}"), "ab".repeat(20), "zz".repeat(32)] {
            assert_eq!(parse(wrong), None);
        }
    }
}
