//! Takes an image out of its compression and its tar file, with confined host programs.

use crate::sandbox::{Program, Stdin, timeout_for};
use crate::scratch::Scratch;
use crate::tar::{self, Content, Member};
use crate::task::Task;
use crate::window::{SECTOR, Window};
use crate::{Config, Error, Result};

/// A program that reads its standard input and writes the image to its standard output.
struct Filter {
    name: &'static str,
    package: &'static str,
    args: &'static [&'static str],
}

const GZIP: Filter = Filter { name: "gzip", package: "gzip", args: &["-dc"] };
const XZ: Filter = Filter { name: "xz", package: "xz-utils", args: &["-dc", "--threads=4", "--memlimit=1GiB"] };
const ZSTD: Filter = Filter { name: "zstd", package: "zstd", args: &["-dcq", "--long=31"] };
const BZIP2: Filter = Filter { name: "bzip2", package: "bzip2", args: &["-dc"] };
const TAR: Filter = Filter { name: "tar", package: "tar", args: &["--extract", "--to-stdout", "--file=-"] };

/// Returns the image in a file, or `None` if the file is neither compressed nor a tar file.
pub(crate) fn unpack(task: &Task, config: &Config, file: &Window) -> Result<Option<Window>> {
    let decompressed = decompress(task, config, file)?;
    let file = decompressed.as_ref().unwrap_or(file);
    if !tar::is_tar(&file.read_padded(0, SECTOR)?) {
        return Ok(decompressed);
    }
    let mut files = tar::members(file)?;
    files.retain(|member| !matches!(member.content, Content::Other));
    if files.len() != 1 {
        let count = files.len();
        return Err(Error::Invalid(format!(
            "it is a tar file with {count} regular files instead of one disk. For an OVA, use 'cardume instance \
             import'; otherwise extract the disk"
        )));
    }
    let member = content(task, config, files.remove(0))?;
    Ok(Some(decompress(task, config, &member)?.unwrap_or(member)))
}

/// Returns the content of the member with this name.
pub(crate) fn member(task: &Task, config: &Config, archive: &Window, name: &str) -> Result<Window> {
    if !tar::is_tar(&archive.read_padded(0, SECTOR)?) {
        return Err(Error::Invalid("it is not an uncompressed tar file. Check the path".into()));
    }
    let mut found = tar::members(archive)?;
    found.retain(|member| member.name == name.trim_start_matches("./"));
    match found.len() {
        1 => content(task, config, found.remove(0)),
        0 => Err(Error::Invalid(format!("the tar file has no member {name:?}. Export it again"))),
        _ => Err(Error::Invalid(format!("the tar file has several members {name:?}. Export it again"))),
    }
}

fn content(task: &Task, config: &Config, member: Member) -> Result<Window> {
    match member.content {
        Content::Regular(data) => Ok(data),
        Content::Sparse(archive) => filter(task, config, &TAR, &archive),
        Content::Other => Err(Error::References(format!(
            "the member {:?} is a link or a special file. Make a tar file that contains the disk itself",
            member.name
        ))),
    }
}

fn decompress(task: &Task, config: &Config, file: &Window) -> Result<Option<Window>> {
    let program = match file.read_padded(0, 8)?[..] {
        [0x1f, 0x8b, 8, ..] => GZIP,
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => XZ,
        // The second is a skippable frame, with which pzstd begins.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => ZSTD,
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => BZIP2,
        _ => return Ok(None),
    };
    filter(task, config, &program, file).map(Some)
}

fn filter(task: &Task, config: &Config, filter: &Filter, input: &Window) -> Result<Window> {
    let mut program = Program::new(filter.name, filter.package, config.user, filter.args);
    program.timeout = timeout_for(config.max_size().min(input.len.saturating_mul(1000)));
    let mut output = Scratch::new(config)?;
    let exit = program.run(task, Stdin::Data(input), &mut |data| output.append(data))?;
    match exit.status.code() {
        Some(0) => output.finish(),
        Some(_) => Err(Error::Damaged(exit.message)),
        None => Err(Error::killed(filter.name, exit.status)),
    }
}
