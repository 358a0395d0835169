//! A machine that is still on its old host, whose files a node [shows](model::import_host) in a directory.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use model::import_host::{DIRECTORY, FILES, HostPath, Place};
use serde::{Deserialize, Serialize};

use crate::chain::without_parent_components;
use crate::package::image_at;
use crate::text::quoted;
use crate::{Error, Image, Result};

/// What a host has said about a machine. The node stores it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDescriptor {
    /// The machine's name in the host's list.
    pub name: String,
    /// The host's own descriptor.
    pub text: String,
    /// The directory in which that descriptor's relative paths begin, if it can have any.
    pub directory: Option<String>,
    /// Where the host keeps each volume that the descriptor names: at a path, or in a network.
    pub volumes: BTreeMap<String, String>,
    /// The paths of the disks that another host could write to unnoticed.
    pub shared: Vec<String>,
}

/// The files of a host. A descriptor may name any of them, since the user can read them all anyway.
pub(crate) struct HostFiles {
    /// Where the host's `/` is on this node.
    root: PathBuf,
    pub descriptor: HostDescriptor,
}

impl HostFiles {
    /// Returns `None` unless `path` is that of a descriptor that a node has fetched.
    pub fn of(path: &Path) -> Result<Option<Self>> {
        let Some(HostPath { connection, place: Place::Descriptor(machine) }) = path.to_str().and_then(HostPath::parse)
        else {
            return Ok(None);
        };
        let descriptor = serde_json::from_slice(&fs::read(path)?).map_err(io::Error::from)?;
        Ok(Some(Self { root: format!("{DIRECTORY}/{connection}/{FILES}/{machine}").into(), descriptor }))
    }

    /// Returns where an absolute path of the host is on this node. No number of `..` leads out of the host.
    fn local(&self, path: &Path) -> PathBuf {
        let path = without_parent_components(path);
        self.root.join(path.strip_prefix("/").unwrap_or(&path))
    }

    /// Returns where the descriptor's directory is on this node.
    pub fn directory(&self) -> Option<PathBuf> {
        self.descriptor.directory.as_ref().map(|directory| self.local(Path::new(directory)))
    }

    /// Looks up a volume or a path of the descriptor. Returns `None` if there is no such file.
    pub fn find(&self, reference: &str) -> Result<Option<Image>> {
        let path = self.descriptor.volumes.get(reference).map_or(reference, String::as_str);
        match &self.descriptor.directory {
            _ if path.starts_with('/') => self.file(Path::new(path)),
            Some(directory) => self.file(&Path::new(directory).join(path)),
            None => Err(Error::new(format!(
                "{} is no file or block device of the host. Move it to a directory, LVM or ZFS there",
                quoted(reference)
            ))),
        }
    }

    /// Looks up the path that an image has in its header.
    pub fn find_parent(&self, child: &Image, path: &str) -> Result<Option<Image>> {
        let Ok(child) = Path::new(&child.path).strip_prefix(&self.root) else { return Ok(None) };
        self.file(&Path::new("/").join(child).with_file_name("").join(path))
    }

    fn file(&self, path: &Path) -> Result<Option<Image>> {
        let local = self.local(path);
        let refused = |why: String| Error::new(format!("{} {why}", quoted(&path.to_string_lossy())));
        match fs::metadata(&local) {
            Ok(found) if found.is_file() => image_at(&local).map(Some),
            Ok(_) => Err(refused("is a directory".into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(refused(format!("cannot be opened on the host: {error}"))),
        }
    }

    /// Explains why [`Self::find`] has found nothing.
    pub fn missing(&self, reference: &str) -> Error {
        let path = self.descriptor.volumes.get(reference).map_or(reference, String::as_str);
        let advice =
            if path.starts_with("/dev/") { ". If it is a logical volume, run 'lvchange -ay -K' for it" } else { "" };
        Error::new(format!("{} is not on the host{advice}", quoted(path)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reference_leads_to_a_file_of_the_node() {
        let node = tempfile::tempdir().unwrap();
        let root = node.path().join("host");
        fs::create_dir_all(root.join("vm")).unwrap();
        for file in ["private", "host/vm/disk", "host/base"] {
            fs::write(node.path().join(file), "data").unwrap();
        }
        let private = node.path().join("private").display().to_string();
        let volumes = [("tank:disk".into(), "/vm/disk".into()), ("tank:up".into(), "/../private".into())].into();
        let descriptor = HostDescriptor { directory: Some("/vm".into()), volumes, ..HostDescriptor::default() };
        let host = HostFiles { root: root.clone(), descriptor };

        let disk = host.find("tank:disk").unwrap().unwrap();
        assert_eq!(Path::new(&disk.path), root.join("vm/disk"));
        for base in ["../base", "/base"] {
            assert_eq!(Path::new(&host.find_parent(&disk, base).unwrap().unwrap().path), root.join("base"));
        }
        for reference in ["tank:up", "../../private", "/../private", &private, &format!("/{private}")] {
            assert!(host.find(reference).unwrap().is_none(), "{reference}");
            assert!(host.find_parent(&disk, reference).unwrap().is_none(), "{reference}");
        }
    }
}
