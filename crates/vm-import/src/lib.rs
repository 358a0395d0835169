//! Reads the descriptor of another hypervisor's virtual machine into a [`Machine`]: OVA and OVF, VMware's `.vmx`, and
//! the configuration of Proxmox VE. See `docs/operating/importing.md`.
//!
//! Descriptors are untrusted. Their size and nesting are limited, they can name only files of their own package, and
//! no text that this crate returns contains a control character. Disk images are located here, but not converted.

mod chain;
mod machine;
mod ovf;
mod package;
mod proxmox;
mod settings;
mod text;
mod vmx;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use images::Format;
use model::limits::{DESCRIPTOR_SIZE, Exceeded};

pub use chain::Size;
pub use machine::{Chipset, Content, Controller, Disk, Firmware, Image, Machine, Nic, NicModel, Omission};
use package::Package;
pub use text::host_name;

/// Why a descriptor or one of its disks cannot be imported: a clause that may follow a colon.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    /// Whether it is about a snapshot, whose base is no substitute for it.
    pub is_of_snapshot: bool,
}

impl Error {
    fn new(text: impl AsRef<str>) -> Self {
        Self { text: text::printable(text.as_ref()), is_of_snapshot: false }
    }

    fn of_snapshot(self) -> Self {
        Self { is_of_snapshot: true, ..self }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::new(error.to_string())
    }
}

impl From<Exceeded> for Error {
    fn from(exceeded: Exceeded) -> Self {
        Self::new(format!("it {exceeded}"))
    }
}

type Result<T, E = Error> = std::result::Result<T, E>;

/// How much of a file identifies its format: a tar header.
const HEADER_LENGTH: u64 = 512;

/// Reads a descriptor, whose format is detected from its content. Returns at least one machine; only OVF can describe
/// several.
pub fn read(path: &Path) -> Result<Vec<Machine>> {
    // Checked before opening, which would block on a FIFO.
    if !fs::metadata(path)?.is_file() {
        return Err(Error::new("it is not a regular file. Name the machine's .ova, .ovf, .vmx or .conf file"));
    }
    let mut header = Vec::new();
    File::open(path)?.take(HEADER_LENGTH).read_to_end(&mut header)?;
    refuse_binary_formats(&header)?;
    let mut machines = match header.get(257..262) {
        Some(b"ustar") => ovf::read_archive(&Package::archive(path)?)?,
        _ => read_descriptor(path)?,
    };
    for machine in &mut machines {
        machine.finish(&path.file_stem().unwrap_or_default().to_string_lossy())?;
    }
    Ok(machines)
}

/// Returns the image that the user names for a disk of `descriptor`, with its parents in the descriptor's directory.
pub fn substitute(descriptor: &Path, file: &Path, format: Option<&str>) -> Result<Image> {
    let format = format.map(str::parse::<Format>).transpose().map_err(|error| Error::new(error.to_string()))?;
    let image = Image { format: format.map(Format::name), ..package::image_at(&file.canonicalize()?)? };
    // Any other file may be a raw disk, whose guest has written what looks like a header.
    let stated = format.or_else(|| file.extension()?.to_str()?.parse().ok());
    if matches!(stated, Some(Format::Vmdk | Format::Qcow2)) {
        chain::follow(&Package::directory_of(descriptor)?, image)
    } else {
        Ok(image)
    }
}

fn read_descriptor(path: &Path) -> Result<Vec<Machine>> {
    let bytes = read_limited(File::open(path)?)?;
    let package = Package::directory_of(path)?;
    let text = text::decode(&bytes);
    let first_line = settings::lines(&text).next().map_or("", |(_, line)| line);
    if first_line.starts_with('<') {
        ovf::read(&package, &path.file_name().unwrap_or_default().to_string_lossy(), &bytes)
    } else if proxmox::split_line(first_line).is_some() {
        Ok(vec![proxmox::read(&package, &text)?])
    } else if vmx::split_line(first_line).is_some() {
        Ok(vec![vmx::read(&package, &bytes)?])
    } else {
        Err(Error::new("it is not an OVA, an OVF descriptor, a .vmx file or a configuration of Proxmox VE"))
    }
}

fn read_limited(source: impl Read) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(DESCRIPTOR_SIZE.value as u64 + 1).read_to_end(&mut bytes)?;
    DESCRIPTOR_SIZE.check(bytes.len())?;
    Ok(bytes)
}

/// Refuses the files that are commonly mistaken for a descriptor, each with its remedy.
fn refuse_binary_formats(header: &[u8]) -> Result<()> {
    const IMAGES: [&[u8]; 6] = [b"QFI\xfb", b"KDMV", b"# Disk DescriptorFile", b"vhdxfile", b"conectix", b"<<< "];
    const COMPRESSED: [&[u8]; 5] = [b"\x1f\x8b", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd", b"PK\x03\x04", b"\x89LZO"];
    let is_one_of = |signatures: &[&[u8]]| signatures.iter().any(|signature| header.starts_with(signature));
    let reason = if is_one_of(&IMAGES) || header.get(510..) == Some(b"\x55\xaa".as_slice()) {
        "it is a disk image, not the descriptor of a machine. Use 'cardume instance add --image'"
    } else if is_one_of(&COMPRESSED) {
        "it is compressed. Unpack it first"
    } else if header.starts_with(b"VMA\0") {
        "it is a backup of Proxmox VE. Unpack it with 'vma extract', and import its qemu-server.conf"
    } else {
        return Ok(());
    };
    Err(Error::new(reason))
}
