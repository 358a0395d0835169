//! The protocol's messages as bytes: numbers, parsers and writers. No I/O.
//!
//! [`options`] are what a client says in the handshake, [`requests`] what it says afterwards.

pub(super) mod options;
pub(super) mod requests;

/// Bytes of the largest payload of one request or reply; a client learns it as the export's maximal block size.
pub const MAX_PAYLOAD: u32 = model::limits::NBD_REQUEST_SIZE.value as u32;
/// Bytes of the longest export name, as the protocol has it.
pub const MAX_NAME: usize = 4096;

/// What a client did that ends its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Misbehaviour {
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
