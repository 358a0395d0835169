//! Linker options.

fn main() {
    // Every process reads all relocations at startup: 2 MiB of a witness's memory, unless they are packed (glibc 2.36).
    println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    println!("cargo::rerun-if-changed=build.rs");
}
