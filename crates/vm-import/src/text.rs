//! Character encodings, and the treatment of a descriptor's text before it is shown.

use std::str::FromStr;

use crate::{Error, Result};

/// How many characters of a descriptor's text a message quotes.
const MAX_QUOTED_LENGTH: usize = 200;

/// The characters 0x80 to 0x9f of Windows-1252. All others are those of Latin-1.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}', '\u{90}', '‘', '’',
    '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// Decodes UTF-8, UTF-16 or, failing those, Windows-1252. A declared encoding is not consulted, because an editor that
/// converts a file leaves the declaration as it was.
pub(crate) fn decode(bytes: &[u8]) -> String {
    let text = unicode(bytes).unwrap_or_else(|| windows_1252(bytes));
    // Some editors and tools end a file with NUL or with DOS's end-of-file character.
    text.trim_start_matches('\u{feff}').trim_end_matches(['\0', '\u{1a}']).to_owned()
}

/// Fails if [`decode`] took `bytes` for Windows-1252 although they declare another legacy encoding.
pub(crate) fn check_encoding(bytes: &[u8], declared: Option<&str>) -> Result<()> {
    const DECODED: [&str; 6] = ["utf8", "usascii", "iso88591", "latin1", "windows1252", "cp1252"];
    let is_decoded = |name: &&str| DECODED.contains(&name.to_ascii_lowercase().replace(['-', '_'], "").as_str());
    match declared.filter(|name| !is_decoded(name) && unicode(bytes).is_none()) {
        Some(name) => Err(Error::new(format!("its encoding is {}. Convert it to UTF-8 with iconv", quoted(name)))),
        None => Ok(()),
    }
}

fn unicode(bytes: &[u8]) -> Option<String> {
    let unit = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    Some(String::from_utf16_lossy(&bytes.as_chunks::<2>().0.iter().map(|pair| unit(*pair)).collect::<Vec<_>>()))
}

/// Decodes Windows-1252, which includes the printable characters of Latin-1.
pub(crate) fn windows_1252(bytes: &[u8]) -> String {
    let character = |&byte: &u8| match byte {
        0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
        _ => char::from(byte),
    };
    bytes.iter().map(character).collect()
}

/// Returns whether a terminal would act on the character: a control character, or a change of writing direction.
pub(crate) fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the characters that a terminal would act on.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match is_unprintable(character) {
            true => escaped.extend(character.escape_unicode()),
            false => escaped.push(character),
        }
    }
    escaped
}

/// Quotes a descriptor's text for a message, shortened and printable.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_LENGTH) {
        Some((end, _)) => format!("'{}...'", printable(&text[..end])),
        None => format!("'{}'", printable(text)),
    }
}

/// Parses the number that a descriptor gives for `what`.
pub(crate) fn number<T: FromStr>(what: &str, text: &str) -> Result<T> {
    text.trim().parse().map_err(|_| Error::new(format!("{} is not a valid number for {what}", quoted(text))))
}

/// Parses a Boolean in the spelling of any of the formats.
pub(crate) fn boolean(what: &str, text: &str) -> Result<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" | "" => Ok(false),
        _ => Err(Error::new(format!("{} is neither true nor false, for {}", quoted(text), quoted(what)))),
    }
}

/// Derives an RFC 1123 host name from a display name. Returns `None` if that has no Latin letter and no digit.
pub fn host_name(name: &str) -> Option<String> {
    const UNACCENTED: [(&str, char); 8] = [
        ("àáâãäå", 'a'),
        ("ç", 'c'),
        ("èéêë", 'e'),
        ("ìíîï", 'i'),
        ("ñ", 'n'),
        ("òóôõöø", 'o'),
        ("ùúûü", 'u'),
        ("ýÿ", 'y'),
    ];
    let unaccented = |letter: char| UNACCENTED.iter().find(|(all, _)| all.contains(letter)).map_or(letter, |it| it.1);
    let name: String = name.chars().take(253).flat_map(char::to_lowercase).map(unaccented).collect();
    let label = |text: &str, most: usize| {
        let words: Vec<&str> = text.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty()).collect();
        format!("{:.most$}", words.join("-")).trim_end_matches('-').to_owned()
    };
    // Dots are kept only in what already is a host name, and not in "Ubuntu 24.04".
    let is_host_name = name.split('.').all(|part| !part.is_empty() && label(part, 63) == part);
    Some(if is_host_name { name } else { label(&name, 63) }).filter(|name| !name.is_empty())
}
