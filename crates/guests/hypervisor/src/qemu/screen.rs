//! Pictures of a guest's screen, and connections to it that need no VNC port: QEMU is handed one end of a socket pair.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde_json::json;
use tokio::net::UnixStream;

use super::run::Run;
use super::{COMMAND_TIMEOUT, Inner};
use crate::error::{Error, Result};

/// The guest chooses the size and the content of its screen.
const MAX_PICTURE_BYTES: u64 = 4 << 20;
const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

impl Run {
    /// See [`Hypervisor::picture`](crate::Hypervisor::picture).
    pub(super) async fn picture(&self) -> Result<Vec<u8>> {
        let create = || -> io::Result<_> {
            let file = File::from(memfd_create("picture", MFdFlags::MFD_CLOEXEC)?);
            // QEMU takes from an fdset only a descriptor with exactly the access that it asks for.
            let writer = File::options().write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
            Ok((file, writer))
        };
        let (file, writer) = create().map_err(Error::io("create a file for a picture"))?;
        let qmp = self.qmp();
        let set = qmp.add_fd("picture", writer.into(), COMMAND_TIMEOUT).await?;
        let arguments = json!({"filename": format!("/dev/fdset/{set}"), "format": "png"});
        let dumped = qmp.execute("screendump", arguments, COMMAND_TIMEOUT).await;
        qmp.try_execute("remove-fd", json!({"fdset-id": set}), COMMAND_TIMEOUT).await?;
        dumped?;
        let read = || {
            let mut png = Vec::new();
            file.take(MAX_PICTURE_BYTES + 1).read_to_end(&mut png)?;
            if png.len() as u64 > MAX_PICTURE_BYTES || !png.starts_with(PNG_SIGNATURE) {
                return Err(io::Error::other("it is too large, or no PNG file"));
            }
            Ok(png)
        };
        read().map_err(Error::io("read the picture of a screen"))
    }
}

impl Inner {
    pub(super) async fn screen(&self, run: &str) -> Result<Option<UnixStream>> {
        let run = self.table.get(run)?;
        if !run.record.arguments.iter().any(|argument| argument == "-vnc") {
            return Ok(None);
        }
        let pair = UnixStream::pair().and_then(|(ours, theirs)| Ok((ours, theirs.into_std()?)));
        let (ours, theirs) = pair.map_err(Error::io("create a socket pair"))?;
        // The number of our end is unique among concurrent callers.
        let name = format!("screen-{}", ours.as_raw_fd());
        let qmp = run.qmp();
        qmp.pass_fd(&name, theirs.into(), COMMAND_TIMEOUT).await?;
        qmp.execute("add_client", json!({"protocol": "vnc", "fdname": name, "skipauth": true}), COMMAND_TIMEOUT)
            .await?;
        Ok(Some(ours))
    }
}
