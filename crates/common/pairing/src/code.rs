//! The code that a person copies from a machine's screen.

use std::str::FromStr;
use std::{fmt, io};

use ring::rand::{SecureRandom as _, SystemRandom};

/// Crockford's Base32, which lacks the letters that look like digits.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const LENGTH: usize = 8;

/// Forty random bits, written like `7K3M-9QXD`.
#[derive(Clone)]
pub struct Code([u8; LENGTH]);

#[derive(Debug, thiserror::Error)]
#[error("A code has eight letters and digits, such as 7K3M-9QXD")]
pub struct InvalidCode;

impl Code {
    pub fn generate() -> io::Result<Self> {
        let mut bytes = [0; LENGTH];
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system has no random numbers"))?;
        Ok(Self(bytes.map(|byte| ALPHABET[usize::from(byte) % ALPHABET.len()])))
    }
}

impl FromStr for Code {
    type Err = InvalidCode;

    /// Ignores case, hyphens and spaces, and reads a letter that looks like a digit as that digit.
    fn from_str(typed: &str) -> Result<Self, InvalidCode> {
        let typed = typed.bytes().filter(|byte| *byte != b'-' && !byte.is_ascii_whitespace());
        let symbols = Vec::from_iter(typed.map(|byte| match byte.to_ascii_uppercase() {
            b'O' => b'0',
            b'I' | b'L' => b'1',
            other => other,
        }));
        if !symbols.iter().all(|symbol| ALPHABET.contains(symbol)) {
            return Err(InvalidCode);
        }
        symbols.try_into().map(Self).map_err(|_| InvalidCode)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, second) = self.0.split_at(LENGTH / 2);
        write!(f, "{}-{}", first.escape_ascii(), second.escape_ascii())
    }
}
