//! Parses the output of `gnt-cluster verify`.

/// Returns the warnings, except those about missing KVM and a nearly full disk, which depend on the host, and the
/// one about commands on the witness, which labs allow.
pub fn warnings(output: &str) -> impl Iterator<Item = &str> {
    let is_of_host = |line: &str| line.contains("it has no usable KVM") || line.contains("The file system of /var/lib");
    output
        .lines()
        .filter(move |line| line.contains("WARNING") && !is_of_host(line) && !line.contains("--witness-commands=no"))
}
