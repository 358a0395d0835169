//! What the name of a directory says about it.

use std::path::Path;

const SYSTEM_DIRECTORIES: [&str; 13] =
    ["/bin", "/boot", "/dev", "/etc", "/lib", "/lib64", "/proc", "/run", "/sbin", "/sys", "/tmp", "/usr", "/var/tmp"];

/// Whether a directory belongs to the operating system, or is cleaned by it.
pub fn is_system_directory(path: &str) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|system| Path::new(path).starts_with(system))
}
