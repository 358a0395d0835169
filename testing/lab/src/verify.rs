//! Parses the output of `gnt-cluster verify`.

/// Returns the warnings, except those about missing KVM, which depends on the host.
pub fn warnings(said: &str) -> impl Iterator<Item = &str> {
    said.lines().filter(|line| line.contains("WARNING") && !line.contains("it has no usable KVM"))
}
