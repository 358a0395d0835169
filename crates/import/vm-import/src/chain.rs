//! Finds the parents of a snapshot or a linked clone, by the names in the images' headers and only within the package.

use std::path::{Component, Path, PathBuf};

use images::{Format, Header, Location, Parent};
use model::limits::IMAGE_PARENTS;

use crate::package::Package;
use crate::text::quoted;
use crate::{Error, Image, Result};

/// The size of an image in bytes, as far as it is known without unpacking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// The length of a raw disk, which is less than the disk's if a copy broke off.
    Raw(u64),
    /// The size of the disk, from the image's header.
    Disk(u64),
    /// The length of a file of unknown format.
    File(u64),
}

impl Image {
    /// Returns its size; `None` if it can't be read.
    pub fn size(&self) -> Option<Size> {
        let header = self.header().ok()?;
        Some(match header.format {
            Some(_) => Size::Disk(header.size),
            None if self.format == Some(Format::Raw.name()) => Size::Raw(header.size),
            None => Size::File(header.size),
        })
    }

    pub(crate) fn header(&self) -> images::Result<Header> {
        let location = match self.member.clone() {
            Some(name) => Location::Member { archive: self.path.clone().into(), name },
            None => Location::File(self.path.clone().into()),
        };
        Header::read(&location, self.format.and_then(|name| name.parse().ok()))
    }
}

/// Returns the image with its parents. The cluster checks that they fit together.
pub(crate) fn follow(package: &Package, image: Image) -> Result<Image> {
    let mut parents: Vec<Image> = Vec::new();
    loop {
        let child = parents.last().unwrap_or(&image);
        // The cluster refuses an image whose header can't be read, and gives the reason.
        let Some(link) = child.header().ok().and_then(|header| header.parent) else {
            return Ok(Image { parents, ..image });
        };
        let is_new = |found: &Image| parents.iter().chain([&image]).all(|known| known.path != found.path);
        let parent = find_parent(package, child, &link).map_err(Error::of_snapshot)?.filter(is_new);
        let parent = parent.ok_or_else(|| missing_parent(package, &link))?;
        parents.push(Image { format: link.format.map(Format::name), ..parent });
        IMAGE_PARENTS.check(parents.len()).map_err(|limit| Error::from(limit).of_snapshot())?;
    }
}

/// Looks where the link points if that is in the package, and else beside the child, where a copy usually puts it.
fn find_parent(package: &Package, child: &Image, link: &Parent) -> Result<Option<Image>> {
    if link.file_name().is_empty() {
        return Ok(None);
    }
    let root = match package {
        Package::Directory(root) => root,
        Package::Archive { .. } => return Ok(None),
        Package::Host(host) => return host.find_parent(child, &link.name),
    };
    let beside = |name: &str| without_parent_components(&Path::new(&child.path).with_file_name("").join(name));
    for path in [beside(&link.name.replace('\\', "/")), beside(link.file_name())] {
        if let Ok(reference) = path.strip_prefix(root)
            && let Some(parent) = package.find(&reference.to_string_lossy())?
        {
            return Ok(Some(parent));
        }
    }
    Ok(None)
}

/// Resolves each `..` without asking the file system.
pub(crate) fn without_parent_components(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    resolved
}

fn missing_parent(package: &Package, link: &Parent) -> Error {
    if let Package::Host(host) = package {
        return Error::new(format!("it is a snapshot or a linked clone, and its parent {}", host.missing(&link.name)))
            .of_snapshot();
    }
    let name = quoted(&link.name);
    Error::new(format!(
        "it is a snapshot or a linked clone, and its parent {name} is not in the descriptor's directory. Copy the disk \
         and all its parents there"
    ))
    .of_snapshot()
}
