//! The read-only file system with a host's files. Each number is a directory in its root, and shows the host's `/`, so
//! that a path tells for which machine it is read.
//!
//! Nothing is cached, so a change on the host shows at once. A request that needs the host has a thread of its own;
//! there are no more of those than the readers have threads.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, Request,
};
use parking_lot::Mutex;

use crate::files::{Files, Metadata, OpenFile};

const ROOT: INodeNo = INodeNo(1);
const ATTRIBUTE_TTL: Duration = Duration::ZERO;

/// An entry of a directory.
type Entry = (INodeNo, FileType, String);

pub(crate) struct HostFileSystem(Arc<Shared>);

struct Shared {
    files: Files,
    inodes: Mutex<Inodes>,
    last_handle: AtomicU64,
    open_files: Mutex<HashMap<u64, Arc<OpenFile>>>,
    open_directories: Mutex<HashMap<u64, Vec<Entry>>>,
}

/// The paths that have been looked up, as `/NUMBER/PATH`. They are few, and are never forgotten.
#[derive(Default)]
struct Inodes {
    numbers: HashMap<String, INodeNo>,
    paths: HashMap<INodeNo, String>,
}

impl Shared {
    fn inode(&self, path: String) -> INodeNo {
        let Inodes { numbers, paths } = &mut *self.inodes.lock();
        *numbers.entry(path).or_insert_with_key(|path| {
            let inode = INodeNo(ROOT.0 + 1 + paths.len() as u64);
            paths.insert(inode, path.clone());
            inode
        })
    }

    /// The root has the empty path.
    fn path(&self, inode: INodeNo) -> String {
        self.inodes.lock().paths.get(&inode).cloned().unwrap_or_default()
    }

    fn attributes(&self, inode: INodeNo) -> io::Result<FileAttr> {
        let Metadata { is_directory, size, modified } = self.files.metadata(on_host(&self.path(inode)))?;
        Ok(FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(512),
            atime: modified,
            mtime: modified,
            ctime: modified,
            crtime: modified,
            kind: file_type(is_directory),
            perm: if is_directory { 0o500 } else { 0o400 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }

    fn lookup(&self, parent: INodeNo, name: Option<String>) -> io::Result<FileAttr> {
        let name =
            name.filter(|name| parent != ROOT || name.parse::<usize>().is_ok()).ok_or(io::ErrorKind::NotFound)?;
        self.attributes(self.inode(format!("{}/{name}", self.path(parent))))
    }

    fn list(&self, inode: INodeNo) -> io::Result<Vec<Entry>> {
        let path = self.path(inode);
        let names = if inode == ROOT { Vec::new() } else { self.files.list(on_host(&path))? };
        let entry = |(name, is_directory)| (self.inode(format!("{path}/{name}")), file_type(is_directory), name);
        Ok(names.into_iter().map(entry).collect())
    }

    fn register<T>(&self, table: &Mutex<HashMap<u64, T>>, opened: T) -> FileHandle {
        let handle = self.last_handle.fetch_add(1, Ordering::Relaxed) + 1;
        table.lock().insert(handle, opened);
        FileHandle(handle)
    }
}

/// Removes the machine's number from a path.
fn on_host(path: &str) -> &str {
    path.match_indices('/').nth(1).map_or("/", |(slash, _)| &path[slash..])
}

fn file_type(is_directory: bool) -> FileType {
    if is_directory { FileType::Directory } else { FileType::RegularFile }
}

fn errno(error: &io::Error) -> Errno {
    match error.kind() {
        io::ErrorKind::NotFound => Errno::ENOENT,
        io::ErrorKind::PermissionDenied => Errno::EACCES,
        ssh::link::LOST => Errno::EHOSTUNREACH,
        _ => Errno::EIO,
    }
}

impl HostFileSystem {
    pub fn new(files: Files) -> Self {
        Self(Arc::new(Shared {
            files,
            inodes: Mutex::default(),
            last_handle: AtomicU64::new(0),
            open_files: Mutex::default(),
            open_directories: Mutex::default(),
        }))
    }

    /// If no thread can be started, the dropped reply answers with an I/O error.
    fn spawn(&self, work: impl FnOnce(&Shared) + Send + 'static) {
        let shared = Arc::clone(&self.0);
        let _ = std::thread::Builder::new().spawn(move || work(&shared));
    }
}

impl Filesystem for HostFileSystem {
    fn lookup(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_str().map(str::to_owned);
        self.spawn(move |shared| match shared.lookup(parent, name) {
            Ok(attributes) => reply.entry(&ATTRIBUTE_TTL, &attributes, Generation(0)),
            Err(error) => reply.error(errno(&error)),
        });
    }

    fn getattr(&self, _request: &Request, inode: INodeNo, _handle: Option<FileHandle>, reply: ReplyAttr) {
        self.spawn(move |shared| match shared.attributes(inode) {
            Ok(attributes) => reply.attr(&ATTRIBUTE_TTL, &attributes),
            Err(error) => reply.error(errno(&error)),
        });
    }

    fn open(&self, _request: &Request, inode: INodeNo, _flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        self.spawn(move |shared| match shared.files.open(on_host(&shared.path(inode))) {
            // Terabytes that are read once would only displace the guests' data from the page cache.
            Ok(file) => reply.opened(shared.register(&shared.open_files, Arc::new(file)), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(errno(&error)),
        });
    }

    fn read(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(file) = self.0.open_files.lock().get(&handle.0).cloned() else { return reply.error(Errno::EBADF) };
        self.spawn(move |shared| match shared.files.read(&file, offset, size) {
            Ok(data) => reply.data(&data),
            Err(error) => reply.error(errno(&error)),
        });
    }

    fn release(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let file = self.0.open_files.lock().remove(&handle.0);
        reply.ok();
        self.spawn(move |_| drop(file));
    }

    fn opendir(&self, _request: &Request, inode: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        self.spawn(move |shared| match shared.list(inode) {
            Ok(entries) => reply.opened(shared.register(&shared.open_directories, entries), FopenFlags::empty()),
            Err(error) => reply.error(errno(&error)),
        });
    }

    fn readdir(&self, _request: &Request, _inode: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let directories = self.0.open_directories.lock();
        let entries = directories.get(&handle.0).into_iter().flatten();
        for (next, (inode, kind, name)) in (1..).zip(entries).skip(offset as usize) {
            if reply.add(*inode, next, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.0.open_directories.lock().remove(&handle.0);
        reply.ok();
    }
}
