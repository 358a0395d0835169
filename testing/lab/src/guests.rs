//! Locates what guests need on the host: QEMU, a kernel and the OS definition.

use std::path::{Path, PathBuf};

use hypervisor::accel::AcceleratorKind;
use nix::unistd::{AccessFlags, access};

/// Where `scripts/guest-kernel.sh` puts the kernel.
pub(crate) const KERNEL_DIR: &str = "/var/cache/cardume/guest";
/// The QEMU of `scripts/qemu.sh`, which supports fault tolerance without KVM.
pub const PRIVATE_QEMU: &str = "/var/cache/cardume/qemu/qemu-system-x86_64";
/// The OS definition of the lab's guests.
const OS_NAME: &str = "busybox";
/// The environment variable that lists directories of OS definitions. The daemon reads it too.
const SEARCH_PATH: &str = "CARDUME_OS_SEARCH_PATH";
/// Where `make guest` puts the OS definition, including the static guest program.
const BUILT_OS_DIR: &str = "/var/cache/cardume/os";
/// Where the package installs OS definitions.
const INSTALLED_OS_DIR: &str = "/usr/share/cardume/os";

/// The guest prerequisites found on this host.
#[derive(Debug, Clone)]
pub struct Guests {
    os_dir: PathBuf,
}

impl Guests {
    /// Locates all guest prerequisites. The error is one line that says what is missing and how to get it.
    pub fn find() -> Result<Guests, String> {
        const PACKAGES: [(&str, &str); 5] = [
            ("qemu-system-x86_64", "qemu-system-x86"),
            ("mke2fs", "e2fsprogs"),
            ("busybox", "busybox-static"),
            ("ping", "iputils-ping"),
            ("tc", "iproute2"),
        ];
        for (program, package) in PACKAGES {
            if !is_program(program) {
                return Err(format!("{program} is missing; install Debian's package {package} ('make demo' does)"));
            }
        }
        for file in ["vmlinuz", "initrd.img"] {
            if !Path::new(KERNEL_DIR).join(file).is_file() {
                return Err(format!("the guests' {KERNEL_DIR}/{file} is missing; run 'make guest'"));
            }
        }
        let os_dir = search_path().into_iter().find(|dir| dir.join(OS_NAME).is_dir()).ok_or_else(|| {
            format!(
                "the OS definition '{OS_NAME}' was not found; run 'make guest', or set {SEARCH_PATH} to its parent \
                 directory"
            )
        })?;
        if !os_dir.join(OS_NAME).join("cardume-guest").is_file() {
            return Err(format!("{}/{OS_NAME} is incomplete; run 'make guest'", os_dir.display()));
        }
        Ok(Guests { os_dir })
    }

    /// Returns the daemon options that point to the OS definition.
    pub fn daemon_options(&self) -> [String; 2] {
        ["--os-search-path".to_owned(), self.os_dir.display().to_string()]
    }

    /// Returns daemon options that search where [`find`](Self::find) does, so that a later build is found too.
    pub(crate) fn search_options() -> [String; 2] {
        let directories: Vec<String> = search_path().iter().map(|directory| directory.display().to_string()).collect();
        ["--os-search-path".to_owned(), directories.join(":")]
    }

    /// Returns the `-H` value for `gnt-cluster init`: guests boot the lab's kernel with their own disk as root.
    pub fn parameters(&self) -> String {
        // An emulated CPU does not speculate, and spends a sixth of the boot on self-tests and on patching the kernel's code.
        // On a busy host it also misses the ticks of the kernel's timer check, which then panics.
        // With KVM the defaults stay, or benchmarks would favour the guest over the node.
        let tuning = match crate::accelerator::probe() {
            AcceleratorKind::Kvm => "",
            _ => " mitigations=off cryptomgr.notests noreplace-smp no_timer_check",
        };
        format!(
            "kvm:kernel_path={KERNEL_DIR}/vmlinuz,initrd_path={KERNEL_DIR}/initrd.img,root_path=/dev/vda,kernel_args=ro quiet{tuning}"
        )
    }
}

/// Returns the directories that may hold the OS definition: those from the environment, the built one and the installed
/// one. They are absolute because the daemon has a different working directory.
fn search_path() -> Vec<PathBuf> {
    let named = std::env::var_os(SEARCH_PATH).unwrap_or_default();
    let named = std::env::split_paths(&named).filter(|dir| !dir.as_os_str().is_empty());
    named
        .chain([BUILT_OS_DIR.into(), INSTALLED_OS_DIR.into()])
        .filter_map(|dir| std::path::absolute(dir).ok())
        .collect()
}

pub(crate) fn is_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(PathBuf::from);
    let mut dirs = std::env::split_paths(&path).chain(usual);
    dirs.any(|dir| access(&dir.join(name), AccessFlags::X_OK).is_ok())
}
