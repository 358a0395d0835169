//! The stream from the reader to the daemon, and from there to its client.
//!
//! A frame is a byte for its type, the length of its content as 32 bits big-endian, and the content: a file's data, or
//! any other event as JSON. The stream is never stored and never leaves the node.

use std::io;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::Text;

/// The maximum length of a frame's content.
pub(crate) const MAX_FRAME: usize = 1 << 20;
const JSON: u8 = b'J';
const DATA: u8 = b'D';

/// An element of the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The ID of the backup that is read.
    Backup(Text),
    /// Something that the user should see now.
    Notice(Text),
    /// What is on the disks.
    Filesystems(Vec<Filesystem>),
    /// A file, after the directory that contains it.
    Entry {
        /// 0 for the path that was asked for, 1 for its children, and so on.
        depth: usize,
        entry: Entry,
    },
    /// The next bytes of the last entry.
    #[serde(skip)]
    Data(Vec<u8>),
    /// Something is missing from the result. This also ends a file whose data is incomplete.
    Unreadable(Finding),
    /// The stage that a conversion has reached.
    Stage(Text),
    /// The result of an inspection.
    Inspected(Box<protocol::inspection::GuestFiles>),
    /// The last event, without which the result is not valid.
    End,
    /// The last event if there is no result.
    Failed(Text),
}

/// A file system, or a device on which none was recognised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Filesystem {
    /// `sda1` for the first partition of the first disk; `VG-LV` for a logical volume.
    pub name: Text,
    /// Such as `ext4`, `crypto_LUKS` or `unknown`.
    #[serde(rename = "type")]
    pub kind: Text,
    /// The path at which its files are shown, if they are.
    pub path: Option<Text>,
}

/// A file's name and attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Entry {
    /// Its name in its directory.
    pub name: Text,
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Its size in bytes.
    pub size: u64,
    /// Its permissions.
    pub mode: u32,
    /// Its owner in the guest.
    pub uid: u32,
    /// Its group in the guest.
    pub gid: u32,
    /// When it was last modified, in seconds since 1970.
    pub mtime: i64,
    /// What a symbolic link points to.
    pub target: Option<Text>,
}

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A regular file. Each of its hard links is a file of its own.
    File,
    Directory,
    /// A symbolic link.
    Link,
    /// A device, FIFO or socket.
    Special,
}

/// Why a path is not in the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The path in the guest.
    pub path: Text,
    pub reason: Text,
}

impl Event {
    /// Returns the event's frame.
    pub fn encode(self) -> io::Result<Vec<u8>> {
        let (kind, content) = match self {
            Self::Data(data) => (DATA, data),
            event => (JSON, serde_json::to_vec(&event)?),
        };
        check_length(content.len())?;
        Ok([&[kind][..], &(content.len() as u32).to_be_bytes(), &content].concat())
    }

    /// Reads one frame. The end of the stream is an error.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let (kind, length) = (stream.read_u8().await?, stream.read_u32().await? as usize);
        check_length(length)?;
        let mut content = vec![0; length];
        stream.read_exact(&mut content).await?;
        match kind {
            DATA => Ok(Self::Data(content)),
            // The parser's message would quote the content.
            JSON => serde_json::from_slice(&content).map_err(|_| malformed("a frame is not an event")),
            _ => Err(malformed("a frame has an unknown type")),
        }
    }
}

fn check_length(length: usize) -> io::Result<()> {
    if length <= MAX_FRAME { Ok(()) } else { Err(malformed("a frame is too long")) }
}

pub(crate) fn malformed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the stream of files is malformed: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_whole_frames_of_bounded_length_are_read() {
        for event in [Event::Data(vec![0, 255]), Event::Failed(Text::new(b"\xff\n")), Event::End] {
            let frame = event.clone().encode().unwrap();
            assert_eq!(Event::read(&mut &frame[..]).await.unwrap(), event);
            for length in 0..frame.len() {
                assert!(Event::read(&mut &frame[..length]).await.is_err());
            }
        }
        for mut frame in [&b"D\xff\xff\xff\xff"[..], b"?\0\0\0\0", b"J\0\0\0\x08\"\\u001b\""] {
            let error = Event::read(&mut frame).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert!(!error.to_string().contains(char::is_control));
        }
    }
}
