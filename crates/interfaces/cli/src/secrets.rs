//! Keeps secrets out of the process list, which every user of a node can read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use model::limits::{BACKUP_TARGET_SIZE, INPUT_FILE_SIZE};

use crate::error::{Error, refused};

/// Returns the text of the file that `@FILE` names, without its last line ends, or else the value itself. `@@` stands
/// for an `@` at the start.
pub(crate) fn value_or_file(value: &str) -> io::Result<String> {
    match value.strip_prefix('@') {
        None => Ok(value.to_owned()),
        Some(literal) if literal.starts_with('@') => Ok(literal.to_owned()),
        Some(path) => Ok(INPUT_FILE_SIZE.read_to_string(File::open(path)?)?.trim_end_matches('\n').to_owned()),
    }
}

/// Returns the text of a file with a key, a password or a certificate.
pub(crate) fn read_file(path: &Path) -> Result<String, Error> {
    let read = File::open(path).and_then(|file| BACKUP_TARGET_SIZE.read_to_string(file));
    read.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => refused(format!("'{}' is not a text file in UTF-8", path.display())),
        _ => refused(format!("Cannot read '{}': {error}", path.display())),
    })
}

/// Overwrites this process' arguments after the command's name. A command may follow its job for hours.
pub(crate) fn erase_arguments() -> io::Result<()> {
    // `arg_start` is field 48 in proc_pid_stat(5). Field 2, the name, may have spaces.
    let stat = fs::read_to_string("/proc/self/stat")?;
    let start = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(48 - 3)?.parse::<u64>().ok());
    let start = start.filter(|start| *start != 0).ok_or(io::ErrorKind::InvalidData)?;
    let line = fs::read("/proc/self/cmdline")?;
    let kept = name_length(&line);
    File::options().write(true).open("/proc/self/mem")?.write_all_at(&vec![0; line.len() - kept], start + kept as u64)
}

/// Returns the length of the program's name, the noun and the verb in a command line.
fn name_length(line: &[u8]) -> usize {
    let is_word = |word: &&[u8]| word[0] != b'-' && word.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'-' | 0));
    let mut words = line.split_inclusive(|byte| *byte == 0);
    words.next().into_iter().chain(words.take(2).take_while(is_word)).map(<[u8]>::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_the_command_is_kept() {
        for (line, name) in [
            ("/bin/cardume\0image\0add\0hush\0", "/bin/cardume\0image\0add\0"),
            ("gnt-os\0modify\0--os-parameters-private=a=hush\0", "gnt-os\0modify\0"),
            ("cardume\0join\0node01\0hush\0", "cardume\0join\0"),
        ] {
            assert_eq!(&line[..name_length(line.as_bytes())], name);
        }
    }

    #[test]
    fn a_value_is_read_from_the_file_after_one_at_sign() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "a,b\nc\n").unwrap();
        assert_eq!(value_or_file(&format!("@{}", file.path().display())).unwrap(), "a,b\nc");
        assert_eq!(["a@b", "@@b"].map(|value| value_or_file(value).unwrap()), ["a@b", "@b"]);
        value_or_file("@/nonexistent").unwrap_err();
    }
}
