//! Checks that a VMDK is complete in its package.

use images::Format;

use crate::package::Package;
use crate::text::quoted;
use crate::{Error, Image, Result, chain};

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
    let image = Image { format: Some(Format::Vmdk.name()), ..package.require(reference)? };
    let header = image.header().map_err(|why| refused(&format!("can't be used: {why}")))?;
    if header.format != Some(Format::Vmdk) {
        return Err(refused("is not a valid VMDK: it has no descriptor"));
    }
    if header.is_extent {
        return Err(refused("is not a valid VMDK: it is one extent of a split disk"));
    }
    let directory = reference.rsplit_once('/').map_or(String::new(), |(directory, _)| format!("{directory}/"));
    for file in &header.extent_files {
        if file.contains('/') {
            return Err(refused(&format!("has the extent {} in another directory", quoted(file))));
        }
        package.require(&format!("{directory}{file}"))?;
    }
    Ok(image)
}
