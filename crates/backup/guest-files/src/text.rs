//! Names, paths and messages that come from a guest.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The longest path that Linux accepts.
pub(crate) const MAX_PATH: usize = 4095;
/// The longest name of NTFS, 255 characters, takes 765 bytes.
const MAX_NAME: usize = 765;

/// Arbitrary bytes. They are displayed, serialized and parsed with `\xNN` for each byte that is not printable UTF-8, and
/// with `\\` for a backslash. So they can't control a terminal, and every name in a listing can be typed.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(into = "String", try_from = "String")]
pub struct Text(pub(crate) Vec<u8>);

impl Text {
    /// Takes the bytes literally.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    /// Returns whether this can only name a child of a directory.
    pub(crate) fn is_file_name(&self) -> bool {
        !matches!(&self.0[..], b"" | b"." | b"..")
            && self.0.len() <= MAX_NAME
            && !self.0.iter().any(|byte| matches!(byte, b'/' | 0))
    }

    pub(crate) fn components(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."))
    }

    pub(crate) fn join(&self, name: &Self) -> Self {
        Self([self.0.strip_suffix(b"/").unwrap_or(&self.0), b"/", &name.0].concat())
    }

    /// Returns whether this path is `directory` or is below it.
    pub(crate) fn is_within(&self, directory: &Self) -> bool {
        let mut own = self.components();
        directory.components().all(|part| own.next() == Some(part))
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape =
            |f: &mut fmt::Formatter<'_>, bytes: &[u8]| bytes.iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"));
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character {
                    '\\' => f.write_str("\\\\")?,
                    _ if is_printable(character) => f.write_char(character)?,
                    _ => escape(f, character.encode_utf8(&mut [0; 4]).as_bytes())?,
                }
            }
            escape(f, chunk.invalid())?;
        }
        Ok(())
    }
}

fn is_printable(character: char) -> bool {
    let hides_or_reorders =
        matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}');
    !character.is_control() && !hides_or_reorders
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.to_string()
    }
}

impl TryFrom<String> for Text {
    type Error = &'static str;

    fn try_from(escaped: String) -> Result<Self, Self::Error> {
        const INVALID: &str = r"a backslash must begin \\ or \xNN; directories are separated by /";
        let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8).ok_or(INVALID);
        let (mut bytes, mut rest) = (Vec::new(), escaped.as_bytes());
        loop {
            let (byte, tail) = match rest {
                [] => return Ok(Self(bytes)),
                [b'\\', b'\\', tail @ ..] => (b'\\', tail),
                [b'\\', b'x', high, low, tail @ ..] => (digit(high)? * 16 + digit(low)?, tail),
                [b'\\', ..] => return Err(INVALID),
                [byte, tail @ ..] => (*byte, tail),
            };
            bytes.push(byte);
            rest = tail;
        }
    }
}

/// A path in a guest that a user has given: absolute, and without `.` and `..`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestPath(pub(crate) Text);

impl GuestPath {
    /// Returns the last component, which the root lacks.
    pub fn name(&self) -> Option<Text> {
        self.0.components().last().map(Text::new)
    }
}

impl From<GuestPath> for Text {
    fn from(path: GuestPath) -> Self {
        path.0
    }
}

impl fmt::Display for GuestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for GuestPath {
    type Err = String;

    fn from_str(typed: &str) -> Result<Self, String> {
        let text = Text::try_from(typed.to_owned())?;
        if !text.0.starts_with(b"/") {
            return Err("a path begins with /, also for Windows, as in /Users".into());
        }
        if text.0.len() > MAX_PATH || !text.components().all(|name| Text::new(name).is_file_name()) {
            return Err(format!("a path has no '..' or NUL, at most {MAX_PATH} bytes, and {MAX_NAME} in each name"));
        }
        Ok(Self(text.components().fold(Text::new("/"), |path, name| path.join(&Text::new(name)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_shown_harmlessly_and_read_back() {
        assert_eq!(Text::new("é \x1b[2J\n\u{9b}\u{202e}\\").to_string(), r"é \x1b[2J\x0a\xc2\x9b\xe2\x80\xae\\");
        for pair in 0..=u16::MAX {
            let text = Text::new([&pair.to_be_bytes()[..], b"41"].concat());
            let shown = text.to_string();
            assert!(!shown.contains(char::is_control), "{shown:?}");
            assert_eq!(Text::try_from(shown), Ok(text));
        }
    }

    #[test]
    fn a_typed_path_is_normalised_or_refused() {
        assert_eq!(r"//etc/./a\xff/".parse::<GuestPath>().unwrap().0, Text::new(b"/etc/a\xff"));
        assert_eq!("/".parse::<GuestPath>().unwrap().name(), None);
        for wrong in ["", "etc", r"C:\Users", "/a/..", r"/\x2e\x2e", r"/a\x00", r"/a\x1", &"/a".repeat(2048)] {
            assert!(wrong.parse::<GuestPath>().is_err(), "{wrong}");
        }
    }
}
