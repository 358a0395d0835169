//! Options for the linker.

fn main() {
    // Each process reads all relocations at its start: 2 MiB of a witness' memory, unless they are packed (glibc 2.36).
    println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    println!("cargo::rerun-if-changed=build.rs");
}
