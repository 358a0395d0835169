//! Parses the output of `gnt-cluster verify`.

/// Words of the warnings that a lab has without any fault of the cluster: from its host, from the commands that it allows
/// on the witness, and from a test that repeats a fault.
const EXPECTED: [&str; 6] = [
    "it has no usable KVM",
    "The file system of /var/lib",
    "is on ZFS or btrfs",
    "An fsync in the state directory",
    "--witness-commands=no",
    "keep ending and beginning again",
];

/// Returns the warnings that are not expected in a lab.
pub fn warnings(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter(|line| line.contains("WARNING") && !EXPECTED.iter().any(|words| line.contains(words)))
}
