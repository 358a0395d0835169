//! System calls that the standard library does not wrap.
#![allow(unsafe_code)] // nix wraps neither statx, nor extended attributes, nor reflinks.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nbd::buffer::Buffer;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, Flock, FlockArg, fallocate};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::{Whence, lseek};

use super::error::BackingError;
use crate::wire::Range;

/// An alignment in bytes that suffices for the offsets, lengths and buffers of any direct I/O.
pub(super) const PAGE: usize = 4096;

/// Returns the file's direct I/O alignment in bytes, or [`PAGE`] if the kernel does not report it.
pub(super) fn direct_alignment(file: &File) -> io::Result<u64> {
    let mut found = std::mem::MaybeUninit::<libc::statx>::zeroed();
    // SAFETY: the descriptor is open, the path is an empty C string, and the buffer is one statx.
    let result = unsafe {
        libc::statx(file.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_DIOALIGN, found.as_mut_ptr())
    };
    Errno::result(result)?;
    // SAFETY: zeroed memory is a valid statx, and the call has filled it.
    let found = unsafe { found.assume_init() };
    let align = u64::from(found.stx_dio_offset_align.max(found.stx_dio_mem_align));
    let reported = found.stx_mask & libc::STATX_DIOALIGN != 0 && align.is_power_of_two() && align <= PAGE as u64;
    Ok(if reported { align.max(512) } else { PAGE as u64 })
}

/// Takes an exclusive lock on a file, waiting at most `timeout`. The lock is held until the file is closed.
pub(super) fn lock(mut file: File, path: &Path, timeout: Duration) -> Result<Flock<File>, BackingError> {
    let start = Instant::now();
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(locked) => return Ok(locked),
            Err((again, Errno::EWOULDBLOCK)) if start.elapsed() < timeout => {
                file = again;
                // Poll, because a blocking `flock` has no timeout.
                std::thread::sleep(Duration::from_millis(10));
            }
            Err((_, Errno::EWOULDBLOCK)) => return Err(BackingError::Locked { path: path.to_owned() }),
            Err((_, error)) => return Err(BackingError::io("lock", path, error.into())),
        }
    }
}

/// Punches a hole. Returns `false` if the file does not support that.
pub(super) fn punch(file: &File, range: Range) -> io::Result<bool> {
    preallocate(file, FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE, range)
}

/// Zeroes a range without deallocating it. Returns `false` if the file does not support that.
pub(super) fn zero_range(file: &File, range: Range) -> io::Result<bool> {
    preallocate(file, FallocateFlags::FALLOC_FL_ZERO_RANGE | FallocateFlags::FALLOC_FL_KEEP_SIZE, range)
}

/// Allocates a range without changing the file's length.
pub(super) fn reserve_within(file: &File, range: Range) -> io::Result<()> {
    let found = fstatvfs(file)?;
    if found.blocks_available().saturating_mul(found.fragment_size()) < range.len {
        // Some file systems would use up all free space before failing.
        return Err(Errno::ENOSPC.into());
    }
    match preallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, range)? {
        true => Ok(()),
        false => Err(no_reservation()),
    }
}

/// The extended attribute of a file whose space is reserved.
const RESERVED: &CStr = c"user.cardume.reserved";

/// Marks a file as preallocated.
pub(super) fn mark_reserved(file: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open, the name is a C string, and the value is one readable byte.
    let result = unsafe { libc::fsetxattr(file.as_raw_fd(), RESERVED.as_ptr(), c"1".as_ptr().cast(), 1, 0) };
    match Errno::result(result) {
        Ok(_) => Ok(()),
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Err(no_reservation()),
        Err(error) => Err(error.into()),
    }
}

/// Whether the file is marked as preallocated.
pub(super) fn is_reserved(file: &File) -> io::Result<bool> {
    // SAFETY: the descriptor is open, the name is a C string, and with length 0 the buffer is not accessed.
    let len = unsafe { libc::fgetxattr(file.as_raw_fd(), RESERVED.as_ptr(), std::ptr::null_mut(), 0) };
    match Errno::result(len) {
        Ok(_) => Ok(true),
        Err(Errno::ENODATA | Errno::EOPNOTSUPP | Errno::ENOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn no_reservation() -> io::Error {
    let text = "the file system can't reserve space: use another one, or let disks be sparse \
                ('cardume cluster modify -D drbd:sparse=yes')";
    io::Error::new(io::ErrorKind::Unsupported, text)
}

/// Allocates a range; new space reads as zeroes. Returns `false` if the file system does not support that.
pub(super) fn reserve(file: &File, range: Range) -> io::Result<bool> {
    preallocate(file, FallocateFlags::empty(), range)
}

fn preallocate(file: &File, flags: FallocateFlags, range: Range) -> io::Result<bool> {
    loop {
        match fallocate(file, flags, range.offset as i64, range.len as i64) {
            Ok(()) => return Ok(true),
            Err(Errno::EINTR) => {}
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Makes `target` share the blocks of a range of `source`, at `offset`.
pub(super) fn reflink(source: &impl AsRawFd, range: Range, target: &impl AsRawFd, offset: u64) -> io::Result<()> {
    let request = libc::file_clone_range {
        src_fd: source.as_raw_fd().into(),
        src_offset: range.offset,
        src_length: range.len,
        dest_offset: offset,
    };
    // SAFETY: both descriptors are open, and the kernel only reads the request.
    Errno::result(unsafe { libc::ioctl(target.as_raw_fd(), libc::FICLONERANGE, &raw const request) })?;
    Ok(())
}

/// Returns the offset at which the extents from `from` on exceed a batch; `None` if they end before.
pub(super) fn end_of_extent_batch(file: &impl AsRawFd, from: u64) -> io::Result<Option<u64>> {
    const FS_IOC_FIEMAP: libc::Ioctl = 0xc020_660b_u32 as libc::Ioctl;
    /// A reflink takes some tens of microseconds for each.
    const BATCH: usize = 512;
    /// `struct fiemap`, with room for its extents. Each of those begins with its offset in the file.
    #[repr(C)]
    struct Map {
        start: u64,
        length: u64,
        flags: u32,
        mapped: u32,
        capacity: u32,
        reserved: u32,
        extents: [[u64; 7]; BATCH],
    }
    let (length, capacity, extents) = (u64::MAX - from, BATCH as u32, [[0; 7]; BATCH]);
    let mut map = Map { start: from, length, flags: 0, mapped: 0, capacity, reserved: 0, extents };
    // SAFETY: the descriptor is open, and the kernel fills at most `capacity` extents.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) })?;
    Ok((map.mapped == capacity).then_some(map.extents[BATCH - 1][0]))
}

/// Sets how many bytes XFS allocates for a write to a shared block. Other file systems refuse that.
pub(super) fn set_cow_extent_size(file: &impl AsRawFd, bytes: u32) -> io::Result<()> {
    const FS_IOC_FSGETXATTR: libc::Ioctl = 0x801c_581f_u32 as libc::Ioctl;
    const FS_IOC_FSSETXATTR: libc::Ioctl = 0x401c_5820;
    const FS_XFLAG_COWEXTSIZE: u32 = 0x1_0000;
    let mut fsxattr = [0_u32; 7];
    // SAFETY: the descriptor is open, and the array has the layout of `struct fsxattr`.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSGETXATTR, fsxattr.as_mut_ptr()) })?;
    let [xflags, _, _, _, cowextsize, ..] = &mut fsxattr;
    *xflags |= FS_XFLAG_COWEXTSIZE;
    *cowextsize = bytes;
    // SAFETY: as above.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSSETXATTR, fsxattr.as_ptr()) })?;
    Ok(())
}

/// Whether the file is on a FUSE file system.
pub(super) fn is_fuse(file: &File) -> bool {
    fstatfs(file).is_ok_and(|found| found.filesystem_type() == FUSE_SUPER_MAGIC)
}

/// Returns the first offset within `from..end` that is not in a hole. Moves the file position.
pub(super) fn seek_data(file: &File, from: u64, end: u64) -> io::Result<Option<u64>> {
    let data = match lseek(file, from as i64, Whence::SeekData) {
        Ok(data) => data as u64,
        Err(Errno::ENXIO) => return Ok(None),
        // The file system does not support `SEEK_DATA`.
        Err(Errno::EINVAL) => from,
        Err(error) => return Err(error.into()),
    };
    Ok((data < end).then_some(data))
}

/// Returns the first run of data within `from..end`. This walks all extents up to the next hole, even beyond `end`.
pub(super) fn next_data(file: &File, from: u64, end: u64) -> io::Result<Option<Range>> {
    let Some(data) = seek_data(file, from, end)? else { return Ok(None) };
    let hole = match lseek(file, data as i64, Whence::SeekHole) {
        Ok(hole) => hole as u64,
        // The file was truncated in the meantime, or `SEEK_HOLE` is unsupported.
        Err(Errno::ENXIO | Errno::EINVAL) => end,
        Err(error) => return Err(error.into()),
    };
    Ok(Some(Range::new(data, hole.min(end).saturating_sub(data))))
}

/// Reads a range that is aligned to `align`. Bytes past the end of the file are zeroes.
pub(super) fn read_aligned(file: &File, range: Range, align: u64) -> io::Result<Buffer> {
    let (mut buffer, mut done) = (Buffer::zeroed(range.len as usize), 0_u64);
    // An unaligned short read means end of file.
    while done < range.len && done.is_multiple_of(align) {
        match file.read_at(&mut buffer.as_mut()[done as usize..], range.offset + done) {
            Ok(0) => break,
            Ok(read) => done += read as u64,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(buffer)
}

/// Reads up to `into.len()` bytes. Those past the end of the file are left as they are.
pub(super) fn read_padded(file: &File, mut into: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !into.is_empty() {
        match file.read_at(into, offset) {
            Ok(0) => break,
            Ok(read) => (into, offset) = (&mut into[read..], offset + read as u64),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Visits the parts of a range that are not holes, with their offsets. Each is aligned to `align`, as the range must be.
pub(super) fn for_each_chunk(
    file: &File,
    within: Range,
    align: u64,
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    const CHUNK_SIZE: u64 = 64 << 10;
    let mut at = within.offset;
    while let Some(run) = next_data(file, at, within.end())? {
        let from = run.offset - run.offset % align;
        at = run.end().max(run.offset + 1).next_multiple_of(align);
        for part in Range::new(from, at - from).pieces(CHUNK_SIZE) {
            let mut chunk = vec![0; part.len as usize];
            read_padded(file, &mut chunk, part.offset)?;
            visit(part.offset, &chunk)?;
        }
    }
    Ok(())
}
