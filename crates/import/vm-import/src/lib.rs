//! Reads the descriptor of another hypervisor's virtual machine into a [`Machine`]: OVA and OVF, VMware's `.vmx`,
//! libvirt's XML, Proxmox VE's configuration or backup, Ganeti's export, or a disk of Hyper-V. See
//! `docs/operating/import-sources.md`.
//!
//! Descriptors are untrusted. Their size and nesting are limited, they can name only files of their own package, and
//! no text that this crate returns contains a control character. Disk images are located here, but not converted.

mod chain;
pub mod ganeti;
mod host;
mod hyperv;
mod libvirt;
mod machine;
mod ovf;
mod package;
mod proxmox;
mod settings;
mod text;
mod unsupported;
mod vmx;
mod xml;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use images::{Archive, Format};
use model::limits::{DESCRIPTOR_SIZE, Exceeded};

pub use chain::Size;
pub use host::HostDescriptor;
use host::HostFiles;
pub use machine::{Chipset, Content, Controller, Disk, Firmware, Image, Machine, Nic, NicModel, Omission};
use package::{Package, Tar};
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

impl From<images::Error> for Error {
    fn from(error: images::Error) -> Self {
        Self::new(error.to_string())
    }
}

impl From<Exceeded> for Error {
    fn from(exceeded: Exceeded) -> Self {
        Self::new(format!("it {exceeded}"))
    }
}

type Result<T, E = Error> = std::result::Result<T, E>;

/// How much of a file identifies its format: a boot sector.
const HEADER_LENGTH: u64 = 512;
/// Where a compressed tar file is decompressed in order to be listed. `/tmp` may be in memory.
const SCRATCH_DIRECTORY: &str = "/var/tmp";
/// That shows no progress, and the node repeats it for each disk, so a larger archive is left to the user.
const MAX_DECOMPRESSED_BYTES: u64 = 8 << 30;

/// Reads a descriptor, whose format is detected from its content. Returns at least one machine; only OVF can describe
/// several.
pub fn read(path: &Path) -> Result<Vec<Machine>> {
    let Some(host) = HostFiles::of(path)? else { return read_archive_or(path, read_file) };
    let HostDescriptor { name, text, shared, .. } = host.descriptor.clone();
    let mut machines = read_descriptor(&Package::Host(host), &name, &read_limited(text.as_bytes())?)?;
    for machine in &mut machines {
        machine.data_doubts.extend(shared.iter().map(|path| {
            format!(
                "{} may be shared with other hosts, and this host can't tell whether one of them runs the machine. Make \
                 sure that none does",
                text::quoted(path)
            )
        }));
        machine.finish(&name)?;
    }
    Ok(machines)
}

/// Like [`read`], but looks at no other file. So it accepts only an archive, or a disk of Hyper-V without a parent.
pub fn read_self_contained(path: &Path) -> Result<Vec<Machine>> {
    read_archive_or(path, read_single_disk)
}

fn read_archive_or(path: &Path, read_other: fn(&Path) -> Result<Vec<Machine>>) -> Result<Vec<Machine>> {
    // Checked before opening, which would block on a FIFO.
    let file = fs::metadata(path)?;
    if !file.is_file() {
        return Err(Error::new("it is not a regular file. Name the machine's descriptor, archive or config.ini"));
    }
    if file.len() == 0 {
        return Err(unsupported::empty());
    }
    let config =
        images::Config { user: images::USER, scratch_dir: SCRATCH_DIRECTORY.into(), max_size: MAX_DECOMPRESSED_BYTES };
    let mut machines = match Archive::open(&config, path)? {
        Some(Archive::Tar { file, members }) => ovf::read_archive(Tar::new(path, file, members)?)?,
        Some(Archive::Vma { files, disks }) => vec![proxmox::read_backup(path, &files, &disks)?],
        None => read_other(path)?,
    };
    for machine in &mut machines {
        machine.finish(&path.file_stem().unwrap_or_default().to_string_lossy())?;
    }
    Ok(machines)
}

/// Returns the image that the user names for a disk of `descriptor`, with its parents in the descriptor's directory.
pub fn substitute(descriptor: &Path, file: &Path, format: Option<&str>) -> Result<Image> {
    let format = format.map(str::parse::<Format>).transpose()?;
    let image = Image { format: format.map(Format::name), ..package::image_at(&file.canonicalize()?)? };
    // Any other file may be a raw disk, whose guest has written what looks like a header.
    let stated = format.or_else(|| format_by_extension(file));
    if matches!(stated, Some(Format::Vmdk | Format::Qcow2 | Format::Vhdx)) {
        chain::follow(&Package::directory_of(descriptor)?, image)
    } else {
        Ok(image)
    }
}

fn format_by_extension(file: &Path) -> Option<Format> {
    match file.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "avhd" => Some(Format::Vhd),
        "avhdx" => Some(Format::Vhdx),
        other => other.parse().ok(),
    }
}

fn read_header(path: &Path) -> Result<Vec<u8>> {
    let mut header = Vec::new();
    File::open(path)?.take(HEADER_LENGTH).read_to_end(&mut header)?;
    Ok(header)
}

fn read_single_disk(path: &Path) -> Result<Vec<Machine>> {
    let header = read_header(path)?;
    match hyperv::disk(path, &header)? {
        Some(image) if image.header().is_ok_and(|header| header.parent.is_some()) => {}
        Some(image) => return Ok(vec![hyperv::machine(path, image)]),
        None => unsupported::refuse_binary(path, &header)?,
    }
    Err(Error::new("it does not contain the machine's disks. Upload an OVA, or copy all the files to a node"))
}

/// Reads a file that is no archive.
fn read_file(path: &Path) -> Result<Vec<Machine>> {
    let package = Package::directory_of(path)?;
    let header = read_header(path)?;
    if let Some(image) = hyperv::disk(path, &header)? {
        return Ok(vec![hyperv::machine(path, chain::follow(&package, image)?)]);
    }
    unsupported::refuse_binary(path, &header)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    read_descriptor(&package, &name, &read_limited(File::open(path)?)?)
}

/// Reads a descriptor in any of the text formats.
fn read_descriptor(package: &Package, name: &str, bytes: &[u8]) -> Result<Vec<Machine>> {
    let text = text::decode(bytes);
    if text.trim().is_empty() {
        return Err(unsupported::empty());
    }
    unsupported::refuse_text(&text)?;
    let first_line = settings::lines(&text).next().map_or("", |(_, line)| line);
    if first_line.starts_with('<') {
        read_xml(package, name, bytes)
    } else if ganeti::is_export(&text) {
        Ok(vec![ganeti::read(package, &text)?])
    } else if proxmox::split_line(first_line).is_some() {
        Ok(vec![proxmox::read(package, &text)?])
    } else if vmx::split_line(first_line).is_some() {
        Ok(vec![vmx::read(package, bytes)?])
    } else {
        Err(unsupported::unknown())
    }
}

/// Reads the descriptor with the file name `name`.
fn read_xml(package: &Package, name: &str, bytes: &[u8]) -> Result<Vec<Machine>> {
    let text = xml::decode(bytes)?;
    let document = xml::parse(&text)?;
    let root = xml::Element(document.root_element());
    match root.name() {
        "Envelope" => ovf::read(package, name, bytes, root),
        "domain" => Ok(vec![libvirt::read(package, root)?]),
        other => Err(unsupported::xml(other)),
    }
}

fn read_limited(source: impl Read) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(DESCRIPTOR_SIZE.value as u64 + 1).read_to_end(&mut bytes)?;
    DESCRIPTOR_SIZE.check(bytes.len())?;
    Ok(bytes)
}
