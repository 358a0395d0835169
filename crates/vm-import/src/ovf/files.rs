//! The sections `References` and `DiskSection`, which lead from a hardware item to its image.

use std::collections::BTreeMap;

use model::limits::ARCHIVE_MEMBERS;
use percent_encoding::percent_decode_str;

use super::manifest::Manifest;
use super::units;
use super::xml::Element;
use crate::package::Package;
use crate::text::{self, quoted};
use crate::{Content, Error, Image, Result};

/// The disks, files and properties of an envelope, by their IDs.
pub(super) struct Files<'a> {
    package: &'a Package,
    manifest: Option<Manifest>,
    disks: BTreeMap<&'a str, Element<'a>>,
    files: BTreeMap<&'a str, Element<'a>>,
    properties: BTreeMap<&'a str, Element<'a>>,
}

impl<'a> Files<'a> {
    pub fn new(package: &'a Package, manifest: Option<Manifest>, envelope: Element<'a>) -> Self {
        let index = |name: &'static str, key: &str| -> BTreeMap<&'a str, Element<'a>> {
            envelope.descendants(name).filter_map(|element| Some((element.attribute(key)?, element))).collect()
        };
        let (disks, files, properties) = (index("Disk", "diskId"), index("File", "id"), index("Property", "key"));
        Self { package, manifest, disks, files, properties }
    }

    /// Resolves a `HostResource`: `ovf:/disk/ID` or `ovf:/file/ID`. VirtualBox omits the scheme.
    pub fn content(&self, resource: &str) -> Result<Content> {
        let undefined = || Error::new(format!("the descriptor does not define {}", quoted(resource)));
        let file = match resource.trim_start_matches("ovf:").trim_start_matches('/').split_once('/') {
            Some(("file", id)) => id,
            Some(("disk", id)) => {
                let disk = *self.disks.get(id).ok_or_else(undefined)?;
                if disk.attribute("parentRef").is_some() {
                    return Err(Error::new("it holds only the changes to another disk. Export a full clone instead"));
                }
                match disk.attribute("fileRef") {
                    Some(id) => id,
                    None => return self.empty_disk(disk),
                }
            }
            _ => return Err(undefined()),
        };
        let file = self.files.get(file).ok_or_else(|| Error::new(format!("there is no File {}", quoted(file))))?;
        self.image(*file).map(Content::Image)
    }

    fn empty_disk(&self, disk: Element<'a>) -> Result<Content> {
        let capacity = disk.attribute("capacity").unwrap_or_default();
        // "${key}" stands for the value of a property.
        let key = capacity.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
        let capacity = key.and_then(|key| self.properties.get(key)?.attribute("value")).unwrap_or(capacity);
        match units::mib("a disk", capacity, disk.attribute("capacityAllocationUnits").unwrap_or("byte"))? {
            0 => Err(Error::new("it has neither a file nor a capacity")),
            size_mib => Ok(Content::Empty { size_mib }),
        }
    }

    fn image(&self, file: Element<'a>) -> Result<Image> {
        let href = file.attribute("href").unwrap_or_default();
        // The converter recognises gzip by its content.
        if let Some(other) = file.attribute("compression").filter(|it| !["", "identity", "gzip"].contains(it)) {
            return Err(Error::new(format!("{} has the unknown compression {}", quoted(href), quoted(other))));
        }
        let is_chunked = file.attribute("chunkSize").is_some();
        // The attribute is a URI, but not every exporter encodes it.
        let mut name = href.to_owned();
        let mut parts = self.parts(&name, is_chunked)?;
        if parts.is_empty() {
            name = percent_decode_str(href).decode_utf8_lossy().into_owned();
            parts = self.parts(&name, is_chunked)?;
        }
        let Some((_, first)) = parts.first() else { return self.package.require(&name) };
        let actual = parts.iter().map(|(_, part)| Ok(self.package.open(part)?.limit())).sum::<Result<u64>>()?;
        if let Some(size) = file.attribute("size").map(|size| text::number::<u64>("a file's size", size)).transpose()?
            && actual < size
        {
            return Err(Error::new(format!("{} has only {actual} of {size} bytes. Copy it again", quoted(&name))));
        }
        let listed = |name: &str| self.manifest.as_ref()?.checksum(name.trim_start_matches("./"));
        let of_parts: Option<Vec<String>> = parts.iter().map(|(name, _)| listed(name)).collect();
        let checksum = of_parts.map(|all| all.join(",")).or_else(|| listed(&name)).or_else(|| listed(href));
        Ok(Image { checksum, ..first.clone() })
    }

    /// Returns the chunks of a file with their names, or else the file itself, or nothing if it is missing.
    fn parts(&self, name: &str, is_chunked: bool) -> Result<Vec<(String, Image)>> {
        let mut parts = Vec::new();
        while is_chunked && let Some(chunk) = self.package.find(&images::chunk_name(name, parts.len()))? {
            parts.push((images::chunk_name(name, parts.len()), chunk));
            ARCHIVE_MEMBERS.check(parts.len())?;
        }
        if parts.is_empty() {
            parts.extend(self.package.find(name)?.map(|file| (name.to_owned(), file)));
        }
        Ok(parts)
    }
}
