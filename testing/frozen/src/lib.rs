//! Test support: reads the samples in `frozen/` and compares this build with them. See `frozen/README.md`.
//!
//! This crate depends on no type of the product. Every function panics if a sample is missing or the build differs.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "only tests call this")]

mod fields;
mod listing;
mod messages;

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub use fields::assert_fields_have_samples;
pub use listing::{assert_listing_is_kept, assert_listing_is_unchanged, missing, shape};
pub use messages::{assert_messages, assert_replies};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../frozen")
}

/// Returns the path of a sample in one level.
pub fn path(level: u32, name: &str) -> PathBuf {
    root().join(format!("level-{level}/{name}"))
}

/// Returns the paths of a sample in every level that has it, oldest first. There is at least one.
pub fn paths(name: &str) -> Vec<PathBuf> {
    levels(name).into_iter().map(|level| path(level, name)).collect()
}

/// Returns the levels that have a sample, in ascending order. There is at least one.
pub fn levels(name: &str) -> Vec<u32> {
    let directories = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name());
    let mut levels: Vec<u32> = directories.filter_map(|it| it.to_str()?.strip_prefix("level-")?.parse().ok()).collect();
    levels.sort_unstable();
    levels.retain(|level| path(*level, name).exists());
    assert!(!levels.is_empty(), "no level in frozen/ has the sample {name}");
    levels
}

/// Returns the content of a sample, decompressed if its name ends in `.gz`.
pub fn bytes(path: &Path) -> Vec<u8> {
    let stored = fs::read(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    if is_compressed(path) { gzip("-d", &stored) } else { stored }
}

/// Like [`bytes`], for text.
pub fn text(path: &Path) -> String {
    String::from_utf8(bytes(path)).unwrap()
}

/// Parses a sample that is one JSON value.
pub fn json(path: &Path) -> serde_json::Value {
    serde_json::from_slice(&bytes(path)).unwrap_or_else(|error| panic!("{} is not JSON: {error}", path.display()))
}

/// Encodes bytes as hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

/// Decodes the output of [`hex`].
pub fn unhex(hex: &str) -> Vec<u8> {
    data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap()
}

/// Copies a directory of samples, so that the code under test cannot change the original.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap_or_else(|error| panic!("cannot list {}: {error}", from.display())) {
        let entry = entry.unwrap();
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Returns the path for a new sample, if `CARDUME_FREEZE` names a level that lacks it.
pub fn to_freeze(name: &str) -> Option<PathBuf> {
    let level = std::env::var("CARDUME_FREEZE").ok()?.parse().expect("CARDUME_FREEZE is a number");
    Some(path(level, name)).filter(|path| !path.exists())
}

/// Like [`to_freeze`], for a sample that is generated from `NAME.draft` next to it. Also returns the draft's text.
pub fn draft(name: &str) -> Option<(PathBuf, String)> {
    let path = to_freeze(name)?;
    let draft = fs::read_to_string(format!("{}.draft", path.display())).ok()?;
    Some((path, draft))
}

/// Writes a new sample, compressed if its name ends in `.gz`. Never overwrites one.
pub fn write(path: &Path, content: impl AsRef<[u8]>) {
    let content = if is_compressed(path) { gzip("-9n", content.as_ref()) } else { content.as_ref().to_vec() };
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::File::create_new(path).unwrap().write_all(&content).unwrap();
}

fn is_compressed(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gz")
}

fn gzip(option: &str, input: &[u8]) -> Vec<u8> {
    let gzip = Command::new("gzip").arg(option).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut gzip = gzip.expect("gzip is installed");
    let mut stdin = gzip.stdin.take().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input).unwrap());
        let output = gzip.wait_with_output().unwrap();
        assert!(output.status.success(), "gzip {option} failed");
        output.stdout
    })
}
