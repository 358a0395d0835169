//! Attaches a local NBD export as a block device for Xen, through the kernel's NBD client.
//!
//! The kernel talks to the server directly, so a guest's disk depends on the daemon only if that is the server. When
//! the connection breaks, requests wait until the device gets a new one ([`keep_connected`]). `nbd-client` is not used
//! because it cannot make the kernel wait.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use nbd::Connection;
use network::genetlink::{Attributes, Family, u32_of};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::nbd::Export;

/// How often the connection is checked.
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum delay between reconnection attempts.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The request timeout in milliseconds, after which the kernel resends a request that went out on a lost connection.
const IO_TIMEOUT_MS: &str = "1000";

mod command {
    pub const CONNECT: u8 = 1;
    pub const DISCONNECT: u8 = 2;
    pub const RECONFIGURE: u8 = 3;
}

mod attribute {
    pub const INDEX: u16 = 1;
    pub const SIZE: u16 = 2;
    pub const BLOCK_SIZE: u16 = 3;
    pub const SERVER_FLAGS: u16 = 5;
    pub const SOCKETS: u16 = 7;
    pub const SOCKET: u16 = 1;
    pub const DESCRIPTOR: u16 = 1;
    /// Seconds for which requests wait for a new connection.
    pub const DEAD_TIMEOUT: u16 = 8;
    /// Our tag, by which a device is found again.
    pub const BACKEND: u16 = 10;
}

const MODPROBE_TIMEOUT: Duration = Duration::from_secs(30);

fn family() -> io::Result<Family> {
    match Family::open("nbd") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Devices are created on demand.
            let modprobe = program::Program::new("modprobe", program::Limit::Total(MODPROBE_TIMEOUT));
            match modprobe.args(["nbd", "nbds_max=0"]).run_blocking() {
                Ok(_) => Family::open("nbd"),
                Err(error) => {
                    Err(io::Error::other(format!("cannot load the kernel module nbd with modprobe: {error}")))
                }
            }
        }
        opened => opened,
    }
}

/// Returns the attribute that passes a connection to the kernel.
fn socket(connection: &Connection) -> Attributes {
    let descriptor = connection.stream.as_raw_fd() as u32;
    let item = Attributes::default().u32(attribute::DESCRIPTOR, descriptor);
    Attributes::default().nested(attribute::SOCKET, item)
}

/// Creates a block device for an export, with the given tag. Returns its path and the connection for
/// [`keep_connected`]. After a connection loss, requests wait `timeout` for a new one. Blocks.
pub(super) fn attach(
    export: &Export,
    tag: &str,
    sector_bytes: u64,
    timeout: Duration,
) -> io::Result<(PathBuf, UnixStream)> {
    let connection = export.connect()?;
    let attributes = Attributes::default()
        .u64(attribute::SIZE, connection.export.size)
        .u64(attribute::BLOCK_SIZE, sector_bytes)
        .u64(attribute::SERVER_FLAGS, connection.export.flags.into())
        .u64(attribute::DEAD_TIMEOUT, timeout.as_secs())
        .nested(attribute::SOCKETS, socket(&connection))
        .text(attribute::BACKEND, tag);
    let answer = family()?.command(command::CONNECT, attributes)?;
    let index = answer.and_then(|answer| u32_of(&answer, attribute::INDEX));
    let index = index.ok_or_else(|| io::Error::other("the kernel did not report which NBD device it created"))?;
    fs::write(format!("/sys/block/nbd{index}/queue/io_timeout"), IO_TIMEOUT_MS)?;
    Ok((format!("/dev/nbd{index}").into(), connection.stream))
}

/// Returns the index and tag of each device whose tag starts with `prefix`.
fn devices_with_prefix(prefix: &str) -> io::Result<Vec<(u32, String)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/sys/block")? {
        let entry = entry?;
        let index = entry.file_name().to_str().and_then(|name| name.strip_prefix("nbd")?.parse().ok());
        let tag = fs::read_to_string(entry.path().join("backend")).unwrap_or_default();
        if let Some(index) = index
            && tag.starts_with(prefix)
        {
            found.push((index, tag.trim_end().to_owned()));
        }
    }
    Ok(found)
}

/// Returns the index of the device with this tag.
fn device_with_tag(tag: &str) -> io::Result<Option<u32>> {
    Ok(devices_with_prefix(tag)?.into_iter().find_map(|(index, found)| (found == tag).then_some(index)))
}

/// Removes the devices whose tags start with `prefix`. Requests still waiting for a server fail. Blocks.
pub(super) fn detach(prefix: &str) -> io::Result<()> {
    let devices = devices_with_prefix(prefix)?;
    if devices.is_empty() {
        return Ok(());
    }
    let family = family()?;
    for (index, _) in devices {
        family.command(command::DISCONNECT, Attributes::default().u32(attribute::INDEX, index))?;
    }
    Ok(())
}

/// Sets a device's size after its export has grown.
pub(super) fn resize(export: &Export, tag: &str, bytes: u64) -> io::Result<()> {
    let index = device_with_tag(tag)?.ok_or(io::ErrorKind::NotFound)?;
    let sector_bytes = fs::read_to_string(format!("/sys/block/nbd{index}/queue/logical_block_size"))?;
    let sector_bytes = sector_bytes.trim_end().parse().map_err(io::Error::other)?;
    let attributes = Attributes::default().u32(attribute::INDEX, index).text(attribute::BACKEND, tag);
    let attributes = attributes.u64(attribute::SIZE, bytes).u64(attribute::BLOCK_SIZE, sector_bytes);
    family()?.command(command::RECONFIGURE, attributes)?;
    tracing::debug!(export = export.name, bytes, "the device has grown");
    Ok(())
}

/// Reconnects a device whenever its connection is lost, forever. `connection` is the current one, or `None` if a
/// previous daemon made it.
pub(super) async fn keep_connected(export: Export, tag: String, mut connection: Option<UnixStream>) {
    let mut delay = CONNECTION_POLL_INTERVAL;
    loop {
        tokio::time::sleep(delay).await;
        if connection.as_ref().is_some_and(|connection| !is_closed(connection)) {
            continue;
        }
        let (export, tag) = (export.clone(), tag.clone());
        let made = fsutil::blocking(move || reconnect(&export, &tag)).await;
        (connection, delay) = match made {
            Ok(made) => (made, CONNECTION_POLL_INTERVAL),
            // The device still has the connection that a previous daemon made.
            Err(error) if error.raw_os_error() == Some(libc::ENOSPC) => (None, MAX_RECONNECT_DELAY),
            _ => (None, MAX_RECONNECT_DELAY.min(delay * 2)),
        };
    }
}

/// Gives a device a new connection, if it has none.
fn reconnect(export: &Export, tag: &str) -> io::Result<Option<UnixStream>> {
    let Some(index) = device_with_tag(tag)? else { return Ok(None) };
    let connection = export.connect()?;
    let attributes = Attributes::default()
        .u32(attribute::INDEX, index)
        .nested(attribute::SOCKETS, socket(&connection))
        .text(attribute::BACKEND, tag);
    family()?.command(command::RECONFIGURE, attributes)?;
    tracing::info!(export = export.name, device = index, "reconnected a disk");
    Ok(Some(connection.stream))
}

/// Whether the server has closed a connection.
fn is_closed(connection: &UnixStream) -> bool {
    // `POLLHUP` and `POLLERR` are reported without being requested.
    let mut polled = [PollFd::new(connection.as_fd(), PollFlags::empty())];
    let _ = poll(&mut polled, PollTimeout::ZERO);
    polled[0].revents().is_some_and(|events| events.intersects(PollFlags::POLLHUP | PollFlags::POLLERR))
}
