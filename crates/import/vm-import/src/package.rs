//! The files that a descriptor may refer to: those below its directory, the members of its archive, or those of its
//! host.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::host::HostFiles;
use crate::text::{is_unprintable, quoted};
use crate::{Error, Image, Result, read_limited};

/// A descriptor's directory or archive, by its canonical path.
pub(crate) enum Package {
    Directory(PathBuf),
    /// `prefix` is the descriptor's directory in the archive: empty, or with a slash at its end.
    Archive {
        tar: Tar,
        prefix: String,
    },
    Host(HostFiles),
}

/// A tar file that has only regular files and directories.
pub(crate) struct Tar {
    path: PathBuf,
    /// Its content after decompression.
    file: Arc<File>,
    members: BTreeMap<String, Range<u64>>,
}

impl Tar {
    /// Refuses an archive with links or devices, or with two members of one name.
    pub fn new(path: &Path, file: Arc<File>, listed: Vec<(String, Option<Range<u64>>)>) -> Result<Self> {
        let mut members = BTreeMap::new();
        for (name, range) in listed {
            let problem = match range {
                // A directory.
                None if name.is_empty() || name.ends_with('/') => continue,
                None => "is a link, a device or a sparse file. Unpack the archive, and import its .ovf file",
                // oVirt aligns each disk with a member of this name.
                Some(_) if name == "pad" => continue,
                Some(_) if members.contains_key(&name) => "occurs twice",
                Some(range) => {
                    members.insert(name, range);
                    continue;
                }
            };
            return Err(Error::new(format!("the archive's member {} {problem}", quoted(&name))));
        }
        Ok(Self { path: path.canonicalize()?, file, members })
    }

    pub fn names(&self) -> Vec<&str> {
        self.members.keys().map(String::as_str).collect()
    }
}

impl Package {
    pub fn directory_of(descriptor: &Path) -> Result<Self> {
        let directory = descriptor.parent().filter(|parent| !parent.as_os_str().is_empty());
        Ok(Self::Directory(directory.unwrap_or(Path::new(".")).canonicalize()?))
    }

    /// Returns the first name with this extension in the descriptor's directory.
    pub fn name_with_extension(&self, extension: &str) -> Option<String> {
        let list =
            |directory: &Path| Some(fs::read_dir(directory).ok()?.flatten().map(|it| it.file_name().into()).collect());
        let names: Vec<PathBuf> = match self {
            Self::Directory(directory) => list(directory)?,
            Self::Host(host) => list(&host.directory()?)?,
            Self::Archive { tar, prefix } => {
                let inside = tar.members.keys().filter_map(|name| name.strip_prefix(prefix.as_str()));
                inside.filter_map(|name| name.split('/').next()).map(PathBuf::from).collect()
            }
        };
        let first = names.into_iter().filter(|name| name.extension() == Some(extension.as_ref())).min()?;
        Some(first.display().to_string())
    }

    /// Looks up a relative path. Returns `None` if there is no such file, and fails if the path leaves the package.
    pub fn find(&self, reference: &str) -> Result<Option<Image>> {
        let refused = |why: &str| Error::new(format!("{} {why}", quoted(reference)));
        let is_inside = |part: Component<'_>| matches!(part, Component::Normal(_) | Component::CurDir);
        if reference.contains("://") {
            return Err(refused("is a URL, which an import does not fetch"));
        }
        // A backslash marks a path of Windows.
        let is_outside = reference.contains('\\') || !Path::new(reference).components().all(is_inside);
        if is_outside && !matches!(self, Self::Host(_)) {
            return Err(refused("is outside the descriptor's directory"));
        }
        if reference.contains(is_unprintable) {
            return Err(refused("contains a control character"));
        }
        match self {
            Self::Host(host) => host.find(reference),
            Self::Archive { tar, prefix } => {
                let name = format!("{prefix}{}", reference.trim_start_matches("./"));
                let archive = image_at(&tar.path)?;
                Ok(tar.members.contains_key(&name).then_some(Image { member: Some(name), ..archive }))
            }
            Self::Directory(directory) => match directory.join(reference).canonicalize() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(refused(&format!("cannot be opened: {error}"))),
                Ok(path) if !path.starts_with(directory) => {
                    Err(refused("is a symbolic link to a file outside the descriptor's directory"))
                }
                Ok(path) if !fs::metadata(&path)?.is_file() => Err(refused("is not a regular file")),
                Ok(path) => image_at(&path).map(Some),
            },
        }
    }

    /// Like [`Self::find`], for a file that has to exist.
    pub fn require(&self, reference: &str) -> Result<Image> {
        self.find(reference)?.ok_or_else(|| {
            let place = match self {
                Self::Directory(_) => "the descriptor's directory",
                Self::Archive { .. } => "the archive",
                Self::Host(host) => return host.missing(reference),
            };
            Error::new(format!("{} is not in {place}", quoted(reference)))
        })
    }

    /// Looks up a path of the machine's old host: at that path if it is in the package, and else by its last part.
    pub fn require_copy(&self, path: &str) -> Result<Image> {
        if let Self::Host(_) = self {
            return self.require(path);
        }
        if let Self::Directory(directory) = self
            && let Ok(inside) = Path::new(path).strip_prefix(directory)
            && let Some(image) = self.find(&inside.to_string_lossy())?
        {
            return Ok(image);
        }
        self.require(base_name(path))
    }

    /// Opens a file that [`Self::find`] returned. The reader's limit is the file's size.
    pub fn open(&self, image: &Image) -> Result<io::Take<File>> {
        if let (Self::Archive { tar, .. }, Some(name)) = (self, &image.member) {
            let (mut file, range) = (tar.file.try_clone()?, &tar.members[name]);
            file.seek(SeekFrom::Start(range.start))?;
            return Ok(file.take(range.end - range.start));
        }
        let file = File::open(&image.path)?;
        let size = file.metadata()?.len();
        Ok(file.take(size))
    }

    /// Reads a descriptor or a manifest.
    pub fn read(&self, image: &Image) -> Result<Vec<u8>> {
        read_limited(self.open(image)?)
    }
}

/// Returns the image at a canonical path.
pub(crate) fn image_at(path: &Path) -> Result<Image> {
    match path.to_str().filter(|path| !path.contains(is_unprintable)) {
        Some(path) => Ok(Image { path: path.to_owned(), ..Image::default() }),
        None => Err(Error::new(format!("the path {} is not printable UTF-8", quoted(&path.to_string_lossy())))),
    }
}

/// Returns the last part of a path, which may be one of Windows.
pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit(['/', '\\']).next().unwrap_or(path)
}
