//! The calls of libguestfs that we use; see guestfs(3), which guarantees their ABI.
//!
//! The library is loaded at run time, so that nodes work without it. Its shell, guestfish, would need no `unsafe`, but
//! prints names and errors as text that can't be parsed reliably.

#![allow(unsafe_code, reason = "libguestfs is a C library")]

use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_uint, c_void};
use std::ptr::null;

use super::confine::{self, SCRATCH};
use super::{Export, Request, Result, because};
use crate::Text;
use crate::text::MAX_PATH;

const CREATE_NO_CLOSE_ON_EXIT: c_uint = 2;
// The keys of the optional arguments of `guestfs_add_drive_opts`.
const READONLY: c_int = 0;
const FORMAT: c_int = 1;
const PROTOCOL: c_int = 5;
const SERVER: c_int = 6;
const END: c_int = -1;
const QEMU_SANDBOX: &CStr = c"on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";

type Handle = *mut c_void;
type Str = *const c_char;

/// `struct guestfs_statns`.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct Stat {
    _dev: i64,
    ino: i64,
    pub mode: i64,
    _nlink: i64,
    pub uid: i64,
    pub gid: i64,
    _rdev: i64,
    pub size: i64,
    _blocks_and_atime: [i64; 4],
    pub mtime: i64,
    _rest: [i64; 9],
}

/// `struct guestfs_statns_list`.
#[repr(C)]
struct StatList {
    len: u32,
    val: *const Stat,
}

macro_rules! functions {
    ($($name:ident $arguments:tt -> $result:ty;)*) => {
        struct Library {
            $($name: unsafe extern "C" fn $arguments -> $result,)*
        }

        impl Library {
            fn load() -> Option<Self> {
                // SAFETY: the names are terminated, the types are those of guestfs.h, and the library is never unloaded.
                unsafe {
                    let library = libc::dlopen(c"libguestfs.so.0".as_ptr(), libc::RTLD_NOW);
                    if library.is_null() {
                        return None;
                    }
                    Some(Self {$(
                        $name: std::mem::transmute::<*mut c_void, Option<unsafe extern "C" fn $arguments -> $result>>(
                            libc::dlsym(library, concat!("guestfs_", stringify!($name), "\0").as_ptr().cast()),
                        )?,
                    )*})
                }
            }
        }
    };
}

functions! {
    create_flags(c_uint, ...) -> Handle;
    set_error_handler(Handle, *const c_void, *const c_void) -> ();
    last_error(Handle) -> Str;
    set_recovery_proc(Handle, c_int) -> c_int;
    config(Handle, Str, Str) -> c_int;
    add_drive_opts(Handle, Str, ...) -> c_int;
    launch(Handle) -> c_int;
    ping_daemon(Handle) -> c_int;
    list_filesystems(Handle) -> *mut *mut c_char;
    inspect_os(Handle) -> *mut *mut c_char;
    inspect_get_mountpoints(Handle, Str) -> *mut *mut c_char;
    inspect_get_distro(Handle, Str) -> *mut c_char;
    inspect_get_product_name(Handle, Str) -> *mut c_char;
    canonical_device_name(Handle, Str) -> *mut c_char;
    mkmountpoint(Handle, Str) -> c_int;
    mount_options(Handle, Str, Str, Str) -> c_int;
    umount_all(Handle) -> c_int;
    realpath(Handle, Str) -> *mut c_char;
    readlink(Handle, Str) -> *mut c_char;
    ls(Handle, Str) -> *mut *mut c_char;
    lstatns(Handle, Str) -> *mut Stat;
    free_statns(*mut Stat) -> ();
    lstatnslist(Handle, Str, *const Str) -> *mut StatList;
    free_statns_list(*mut StatList) -> ();
    pread(Handle, Str, c_int, i64, *mut usize) -> *mut c_char;
}

/// Returns the settings that libguestfs reads from its environment.
pub(super) fn environment(request: &Request) -> [(&str, &OsStr); 7] {
    // virt-v2v wants a network, for which libguestfs starts passt if that is installed. Debian's AppArmor profile lets
    // passt create its socket only in /tmp, which is the same directory during a conversion.
    let sockets = if matches!(request.work, super::Work::Convert) { "/tmp" } else { SCRATCH };
    [
        ("LIBGUESTFS_BACKEND", "direct".as_ref()),
        ("LIBGUESTFS_BACKEND_SETTINGS", if request.kvm { "" } else { "force_tcg" }.as_ref()),
        ("LIBGUESTFS_HV", request.qemu.as_ref()),
        ("LIBGUESTFS_MEMSIZE", "768".as_ref()),
        ("LIBGUESTFS_CACHEDIR", SCRATCH.as_ref()),
        ("TMPDIR", SCRATCH.as_ref()),
        ("XDG_RUNTIME_DIR", sockets.as_ref()),
    ]
}

/// A running appliance. It ends with the process.
///
/// All calls are sound for the same reasons: the handle is never closed and stays on its thread, each argument is a
/// terminated string or list that outlives the call, and a result is checked for null, copied, and freed once.
pub(super) struct Appliance {
    library: Library,
    handle: Handle,
}

impl Appliance {
    /// Boots an appliance with these NBD exports. It has no NIC, and its writes go to overlays.
    pub fn launch(exports: &[Export]) -> Result<Self> {
        let library = Library::load()
            .ok_or_else(|| Text::new("this node lacks libguestfs; install it with 'apt install libguestfs0'"))?;
        // SAFETY: this flag needs no further argument.
        let handle = unsafe { (library.create_flags)(CREATE_NO_CLOSE_ON_EXIT) };
        if handle.is_null() {
            return Err(Text::new("libguestfs can't be initialised"));
        }
        let appliance = Self { library, handle };
        appliance.boot(exports).map_err(|error| because("libguestfs does not start", &error))?;
        Ok(appliance)
    }

    fn boot(&self, exports: &[Export]) -> Result<()> {
        let (library, handle) = (&self.library, self.handle);
        // SAFETY: see the type. Each optional argument has the type that its key requires.
        unsafe {
            // The default handler would copy the guest's text to the daemon's log.
            (library.set_error_handler)(handle, null(), null());
            self.status((library.set_recovery_proc)(handle, 0))?;
            self.status((library.config)(handle, c"-sandbox".as_ptr(), QEMU_SANDBOX.as_ptr()))?;
            for (index, export) in exports.iter().enumerate() {
                let server = c_string(&Text::new(format!("unix:{}", confine::socket(index))))?;
                let servers = [server.as_ptr(), null()];
                let export = c_string(&Text::new(export.name.as_str()))?;
                // Without the format, QEMU would obey a qcow2 header that the guest has written.
                self.status((library.add_drive_opts)(
                    handle,
                    export.as_ptr(),
                    READONLY,
                    1,
                    FORMAT,
                    c"raw".as_ptr(),
                    PROTOCOL,
                    c"nbd".as_ptr(),
                    SERVER,
                    servers.as_ptr(),
                    END,
                ))?;
            }
            self.status((library.launch)(handle))
        }
    }

    pub fn is_alive(&self) -> bool {
        // SAFETY: see the type.
        unsafe { (self.library.ping_daemon)(self.handle) == 0 }
    }

    /// Returns the device and the type of each file system.
    pub fn filesystems(&self) -> Result<Vec<[Text; 2]>> {
        // SAFETY: see the type.
        unsafe { self.take_list((self.library.list_filesystems)(self.handle)) }.map(pairs)
    }

    /// Returns the root device of each operating system.
    pub fn operating_systems(&self) -> Result<Vec<Text>> {
        // SAFETY: see the type.
        unsafe { self.take_list((self.library.inspect_os)(self.handle)) }
    }

    /// Returns the path and the device of each file system that an operating system mounts.
    pub fn mount_points(&self, root: &Text) -> Result<Vec<[Text; 2]>> {
        // SAFETY: see the type.
        unsafe { self.take_list((self.library.inspect_get_mountpoints)(self.handle, c_string(root)?.as_ptr())) }
            .map(pairs)
    }

    /// Returns a word such as `debian` or `windows`.
    pub fn distribution(&self, root: &Text) -> Result<Text> {
        // SAFETY: see the type.
        unsafe { self.take_text((self.library.inspect_get_distro)(self.handle, c_string(root)?.as_ptr())) }
    }

    pub fn product_name(&self, root: &Text) -> Result<Text> {
        // SAFETY: see the type.
        unsafe { self.take_text((self.library.inspect_get_product_name)(self.handle, c_string(root)?.as_ptr())) }
    }

    pub fn canonical_device(&self, device: &Text) -> Result<Text> {
        // SAFETY: see the type.
        unsafe { self.take_text((self.library.canonical_device_name)(self.handle, c_string(device)?.as_ptr())) }
    }

    pub fn create_mount_point(&self, path: &Text) -> Result<()> {
        // SAFETY: see the type.
        self.status(unsafe { (self.library.mkmountpoint)(self.handle, c_string(path)?.as_ptr()) })
    }

    pub fn mount(&self, options: &CStr, device: &Text, path: &Text) -> Result<()> {
        let (device, path) = (c_string(device)?, c_string(path)?);
        // SAFETY: see the type.
        self.status(unsafe {
            (self.library.mount_options)(self.handle, options.as_ptr(), device.as_ptr(), path.as_ptr())
        })
    }

    pub fn unmount_all(&self) -> Result<()> {
        // SAFETY: see the type.
        self.status(unsafe { (self.library.umount_all)(self.handle) })
    }

    /// Resolves the links in a path, within the mounted file systems.
    pub fn resolve(&self, path: &Text) -> Result<Text> {
        // SAFETY: see the type.
        unsafe { self.take_text((self.library.realpath)(self.handle, c_string(path)?.as_ptr())) }
    }

    pub fn link_target(&self, path: &Text) -> Result<Text> {
        // SAFETY: see the type.
        unsafe { self.take_text((self.library.readlink)(self.handle, c_string(path)?.as_ptr())) }
    }

    /// Returns the sorted names in a directory.
    pub fn names(&self, directory: &Text) -> Result<Vec<Text>> {
        // SAFETY: see the type.
        unsafe { self.take_list((self.library.ls)(self.handle, c_string(directory)?.as_ptr())) }
    }

    pub fn stat(&self, path: &Text) -> Result<Stat> {
        // SAFETY: see the type.
        unsafe {
            let result = self.non_null((self.library.lstatns)(self.handle, c_string(path)?.as_ptr()))?;
            let stat = *result;
            (self.library.free_statns)(result);
            Ok(stat)
        }
    }

    /// Like [`Self::stat`] for several names in a directory, but without the reasons of failures.
    pub fn stat_all(&self, directory: &Text, names: &[Text]) -> Result<Vec<Option<Stat>>> {
        let (directory, names) = (c_string(directory)?, names.iter().map(c_string).collect::<Result<Vec<_>>>()?);
        let pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).chain([null()]).collect();
        // SAFETY: see the type. The list has `len` elements.
        unsafe {
            let list = self.non_null((self.library.lstatnslist)(self.handle, directory.as_ptr(), pointers.as_ptr()))?;
            let stats = (0..(*list).len as usize).map(|index| *(*list).val.add(index));
            let stats = stats.map(|stat| (stat.ino != -1).then_some(stat)).collect();
            (self.library.free_statns_list)(list);
            Ok(stats)
        }
    }

    /// Reads up to `length` bytes.
    pub fn read(&self, path: &Text, offset: u64, length: usize) -> Result<Vec<u8>> {
        let (path, mut size) = (c_string(path)?, 0);
        // SAFETY: see the type. The buffer has `size` bytes.
        unsafe {
            let buffer = (self.library.pread)(self.handle, path.as_ptr(), length as c_int, offset as i64, &mut size);
            let data = std::slice::from_raw_parts(self.non_null(buffer)?.cast(), size.min(length)).to_vec();
            libc::free(buffer.cast());
            Ok(data)
        }
    }

    fn status(&self, status: c_int) -> Result<()> {
        if status == -1 { Err(self.last_error()) } else { Ok(()) }
    }

    fn non_null<T>(&self, result: *mut T) -> Result<*mut T> {
        if result.is_null() { Err(self.last_error()) } else { Ok(result) }
    }

    /// Returns the last error as one line.
    fn last_error(&self) -> Text {
        // SAFETY: the message belongs to the handle, and is valid until the next call.
        let message = unsafe {
            let message = (self.library.last_error)(self.handle);
            if message.is_null() { c"unknown error" } else { CStr::from_ptr(message) }
        };
        let words = message.to_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let mut line = Vec::from_iter(words).join(&b' ');
        line.truncate(MAX_PATH);
        Text(line)
    }

    /// # Safety
    ///
    /// `string` is null, or is a string from `malloc` that the caller owns.
    unsafe fn take_text(&self, string: *mut c_char) -> Result<Text> {
        // SAFETY: the caller's promise.
        unsafe {
            let text = Text::new(CStr::from_ptr(self.non_null(string)?).to_bytes());
            libc::free(string.cast());
            Ok(text)
        }
    }

    /// # Safety
    ///
    /// `list` is null, or is a null-terminated array of strings, all from `malloc`, that the caller owns.
    unsafe fn take_list(&self, list: *mut *mut c_char) -> Result<Vec<Text>> {
        let list = self.non_null(list)?;
        // SAFETY: the caller's promise.
        unsafe {
            let strings = (0..).map(|index| *list.add(index)).take_while(|string| !string.is_null());
            let texts = strings.map(|string| self.take_text(string)).collect();
            libc::free(list.cast());
            texts
        }
    }
}

fn c_string(text: &Text) -> Result<CString> {
    CString::new(text.0.clone()).map_err(|_| Text::new("a name contains NUL"))
}

fn pairs(list: Vec<Text>) -> Vec<[Text; 2]> {
    list.as_chunks().0.to_vec()
}
