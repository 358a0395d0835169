//! Encoding and decoding of NBD messages, without I/O.
//!
//! [`options`] covers the handshake, [`requests`] the transmission phase.

pub(super) mod options;
pub(super) mod requests;

/// Maximum payload of a request or reply in bytes, advertised as the export's maximum block size.
pub const MAX_PAYLOAD: u32 = model::limits::NBD_REQUEST_SIZE.value as u32;
/// Maximum length of an export name in bytes, per the protocol.
pub const MAX_NAME: usize = 4096;

/// A protocol violation by the client, which closes its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolViolation {
    #[error("its handshake flags are {0:#x}: it lacks fixed newstyle, or sets unknown flags")]
    Flags(u32),
    #[error("invalid option magic {0:#x}")]
    OptionMagic(u64),
    #[error("option {code} is {len} bytes long; the maximum is {}", options::MAX_OPTION)]
    LongOption { code: u32, len: u32 },
    #[error("invalid request magic {0:#x}")]
    RequestMagic(u32),
    #[error("a write of {0} bytes {limit}", limit = model::limits::Exceeded(model::limits::NBD_REQUEST_SIZE))]
    LongWrite(u32),
    #[error("it requested an unknown export with NBD_OPT_EXPORT_NAME, which has no error reply")]
    NoExport,
    #[error("it did not finish its handshake in time")]
    Slow,
    #[error("it stopped in the middle of a request")]
    Stalled,
}

fn be16(raw: &[u8]) -> u16 {
    raw.iter().fold(0, |n, byte| n << 8 | u16::from(*byte))
}

fn be32(raw: &[u8]) -> u32 {
    raw.iter().fold(0, |n, byte| n << 8 | u32::from(*byte))
}

fn be64(raw: &[u8]) -> u64 {
    raw.iter().fold(0, |n, byte| n << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests;
