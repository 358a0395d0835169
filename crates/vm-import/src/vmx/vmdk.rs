//! Checks that a VMDK is complete in its package, from its descriptor (VMware's "Virtual Disk Format 5.0").

use std::io::{self, Read};

use crate::package::Package;
use crate::text::{self, quoted};
use crate::{Error, Image, Result, chain, read_limited, settings};

const SECTOR_SIZE: u64 = 512;

/// Returns the image of the disk that a `.vmx` file names.
pub(super) fn locate(package: &Package, reference: &str) -> Result<Image> {
    let top = locate_top(package, reference);
    chain::follow(package, top.map_err(|error| Error { is_of_snapshot: is_snapshot_name(reference), ..error })?)
}

/// VMware names a snapshot's disk `NAME-000001.vmdk`.
fn is_snapshot_name(reference: &str) -> bool {
    let parts = reference.strip_suffix(".vmdk").and_then(|stem| stem.rsplit_once('-'));
    parts.is_some_and(|(_, number)| number.len() == 6 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

fn locate_top(package: &Package, reference: &str) -> Result<Image> {
    let refused = |why: &str| Error::new(format!("{} {why}", quoted(reference)));
    let image = package.require(reference)?;
    let (descriptor, is_embedded) =
        read_descriptor(package.open(&image)?).map_err(|why| refused(&format!("is not a valid VMDK: {why}")))?;
    let mut extents = Vec::new();
    for (_, line) in settings::lines(&descriptor) {
        if let Some(extent) = extent_file(line) {
            extents.push(extent);
            continue;
        }
        let Some((key, value)) = super::split_line(line) else { continue };
        match (key.to_ascii_lowercase().as_str(), value.to_ascii_lowercase()) {
            ("createtype", kind) if kind.contains("device") || kind.contains("raw") => {
                return Err(refused("maps a physical disk of the host"));
            }
            ("encryption.keysafe", _) => return Err(refused("is encrypted. Remove the encryption in VMware first")),
            _ => {}
        }
    }
    // An embedded descriptor names the file that contains it, by the name that it was created with.
    if !is_embedded {
        if extents.is_empty() {
            return Err(refused("is not a valid VMDK: it has no extents"));
        }
        let directory = reference.rsplit_once('/').map_or(String::new(), |(directory, _)| format!("{directory}/"));
        for file in extents {
            if file.contains('/') {
                return Err(refused(&format!("has the extent {} in another directory", quoted(file))));
            }
            package.require(&format!("{directory}{file}"))?;
        }
    }
    Ok(Image { format: Some("vmdk"), ..image })
}

/// Returns the text of the descriptor, and whether it is embedded in a sparse extent.
fn read_descriptor(mut file: impl Read) -> Result<(String, bool)> {
    let mut header = Vec::new();
    file.by_ref().take(SECTOR_SIZE).read_to_end(&mut header)?;
    if !header.starts_with(b"KDMV") {
        return Ok((text::decode(&read_limited(header.as_slice().chain(file))?), false));
    }
    let sectors_at = |offset: usize| {
        let field = header.get(offset..).and_then(<[u8]>::first_chunk::<8>);
        field.map_or(0, |field| u64::from_le_bytes(*field)).saturating_mul(SECTOR_SIZE)
    };
    let (start, length) = (sectors_at(28), sectors_at(36));
    if start == 0 {
        return Err(Error::new("it is one extent of a split disk"));
    }
    io::copy(&mut file.by_ref().take(start - SECTOR_SIZE), &mut io::sink())?;
    Ok((text::decode(&read_limited(file.take(length))?), true))
}

/// Returns the file in a line such as `RW 41943040 VMFS "web-flat.vmdk"`.
fn extent_file(line: &str) -> Option<&str> {
    let is_extent = ["RW ", "RDONLY ", "NOACCESS "].iter().any(|access| line.starts_with(access));
    line.split('"').nth(1).filter(|_| is_extent)
}
