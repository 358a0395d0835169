//! Parses the output of `gnt-cluster verify`.

/// Returns the warnings, except those about missing KVM, which depends on the host.
pub fn warnings(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter(|line| line.contains("WARNING") && !line.contains("it has no usable KVM"))
}
