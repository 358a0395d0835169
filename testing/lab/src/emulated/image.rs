//! The boot image of emulated nodes. It is cached, and rebuilt when its recipe changes.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::{Flock, FlockArg};

use super::{Emulated, run, scripts};
use crate::error::Error;
use crate::layout::Files;
use crate::programs;

/// The recipe: the build script and the files that it installs.
const RECIPE: [(&str, &str); 5] = [
    ("build.sh", include_str!("recipe/build.sh")),
    ("lab-node", include_str!("recipe/lab-node")),
    ("lab-node.service", include_str!("recipe/lab-node.service")),
    ("lab-guard.service", include_str!("recipe/lab-guard.service")),
    ("initramfs-init", include_str!("../../../../scripts/initramfs-init")),
];

/// The scripts that fill the cache of the `debootstrap` OS definition.
const DEBOOTSTRAP: [(&str, &str); 2] = [
    ("debootstrap.sh", include_str!("../../../../scripts/debootstrap.sh")),
    ("lib.sh", include_str!("../../../../scripts/lib.sh")),
];

/// The files that `make guest` puts into the cache. Nodes have them at the same paths.
const GUEST_FILES: [&str; 3] = ["guest/vmlinuz", "guest/initrd.img", "os/busybox"];

/// The disk image with the lab's programs, stored next to them.
pub(super) const TOOLS: &str = "tools.ext4";

/// The cache directory; see `make guest`.
const CACHE: &str = "/var/cache/cardume";

/// Returns the image's directory, which is the same on the host and in the nodes' namespaces.
pub(super) fn image_dir() -> PathBuf {
    Path::new(CACHE).join("node")
}

/// Fails if `make guest` has not been run. Call it before any step that takes minutes.
pub(crate) fn require_guest_files() -> Result<(), Error> {
    let missing = GUEST_FILES.map(|file| Path::new(CACHE).join(file)).into_iter().find(|file| !file.exists());
    missing.map_or(Ok(()), |file| Err(Error::NoGuests(file)))
}

/// Downloads the packages for an offline `debootstrap+default` (a minute or two), unless they are cached.
pub(crate) fn ensure_debootstrap() -> Result<(), Error> {
    let directory = Path::new(CACHE).join("debootstrap/scripts");
    scripts::run(&directory, &DEBOOTSTRAP, "--cache-only".as_ref(), "the Debian system for the guests")
}

/// Builds the image unless it is up to date. This takes two minutes and downloads Debian packages.
pub(crate) fn ensure() -> Result<(), Error> {
    let dir = image_dir();
    fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
    let lock = File::open(&dir).map_err(Error::file("open", &dir))?;
    let _lock =
        Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| Error::file("lock", &dir)(error.into()))?;
    let mut hasher = DefaultHasher::new();
    RECIPE.hash(&mut hasher);
    let (stamp, recipe) = (dir.join("recipe"), format!("{:016x}\n", hasher.finish()));
    if fs::read_to_string(&stamp).is_ok_and(|built| built == recipe) {
        return Ok(());
    }
    let _ = fs::remove_file(&stamp);
    scripts::run(&dir.join("source"), &RECIPE, dir.as_os_str(), "the image of the emulated nodes")?;
    fs::write(&stamp, recipe).map_err(Error::file("write", stamp))
}

/// Builds the nodes' shared tools disk, with `hosts`, the programs or the package, and the guest files.
pub(crate) fn build_tools_disk(
    files: &Files,
    emulated: &Emulated,
    private_qemu: bool,
    hosts: &str,
) -> Result<(), Error> {
    let tree = files.dir().join("tools");
    let bin = tree.join("bin");
    fs::create_dir_all(&bin).map_err(Error::file("create", &bin))?;
    let write = |name: &str, text: &str| fs::write(tree.join(name), text).map_err(Error::file("write", name));
    write("hosts", hosts)?;
    write("lab-node", include_str!("lab-node"))?;
    let mode = fs::Permissions::from_mode(0o755);
    fs::set_permissions(tree.join("lab-node"), mode).map_err(Error::file("set the mode of", "lab-node"))?;
    let target = tree.join("target");
    if emulated.plain {
        fs::create_dir(&target).map_err(Error::file("create", &target))?;
    }
    match &emulated.package {
        Some(package) if emulated.plain => run(Command::new("cp").arg(package).arg(target))?,
        Some(package) => {
            fs::copy(package, tree.join("cardume.deb")).map_err(Error::file("copy", package))?;
        }
        None => {
            for name in [programs::PRODUCT, programs::LAB] {
                // Symbols make up most of the file, and an emulated machine reads slowly.
                run(Command::new("strip").arg("-o").arg(bin.join(name)).arg(files.bin().join(name)))?;
            }
            programs::link(&bin)?;
        }
    }
    let cache = tree.join("cache");
    // QEMU guests and Xen guests boot different kernels.
    let xen = [("node/guest/vmlinux", "guest/xen/vmlinux"), ("node/guest/initrd.img", "guest/xen/initrd.img")];
    for (from, to) in GUEST_FILES.map(|file| (file, file)).into_iter().chain(xen) {
        let (from, to) = (Path::new(CACHE).join(from), cache.join(to));
        let dir = to.parent().unwrap_or(&cache);
        fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
        run(Command::new("cp").arg("-r").arg(from).arg(to))?;
    }
    // Include the Debian guests of scripts/debootstrap.sh, if they have been prepared.
    let prepared = Path::new(CACHE).join("debootstrap");
    if prepared.join("recipe").exists() {
        run(Command::new("cp").arg("-r").arg(prepared).arg(&cache))?;
    }
    if private_qemu {
        run(Command::new("cp").arg("-r").arg(Path::new(CACHE).join("qemu")).arg(&cache))?;
    }
    let disk = files.bin().join(TOOLS);
    let file = File::create(&disk).map_err(Error::file("create", &disk))?;
    file.set_len(2 << 30).map_err(Error::file("enlarge", &disk))?;
    run(Command::new("mke2fs")
        .args(["-q", "-t", "ext4", "-L", "lab-tools", "-O", "^has_journal", "-d"])
        .arg(&tree)
        .arg(&disk))?;
    fs::remove_dir_all(&tree).map_err(Error::file("remove", tree))
}
