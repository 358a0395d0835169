//! Reads what `gnt-cluster verify` says.

/// Its warnings, but for those of nodes that emulate: whether a lab has KVM depends on the machine that it is on.
pub fn warnings(said: &str) -> impl Iterator<Item = &str> {
    said.lines().filter(|line| line.contains("WARNING") && !line.contains("it has no usable KVM"))
}
