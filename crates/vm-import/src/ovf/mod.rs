//! The Open Virtualization Format 1.x and 2.x (DMTF DSP0243), with the extensions of VMware and VirtualBox.

mod files;
mod hardware;
mod manifest;
mod units;
mod virtualbox;
mod xml;

use model::limits::DESCRIPTOR_MACHINES;

use self::files::Files;
use self::manifest::Manifest;
use self::xml::Element;
use crate::package::Package;
use crate::text::{self, quoted};
use crate::{Error, Machine, Result};

/// Reads an OVA.
pub(crate) fn read_archive(package: &Package) -> Result<Vec<Machine>> {
    // macOS's tar adds a member "._NAME" for each file.
    let is_descriptor =
        |name: &&str| name.to_ascii_lowercase().ends_with(".ovf") && !name.starts_with("._") && !name.contains('/');
    match package.members().into_iter().filter(is_descriptor).collect::<Vec<_>>()[..] {
        [name] => read(package, name, &package.read(&package.require(name)?)?),
        [] => Err(Error::new("the archive has no .ovf file at its top level, so it is not an OVA")),
        _ => Err(Error::new("the archive has several .ovf files. Unpack it, and import one of them")),
    }
}

/// Reads the descriptor with the file name `name`.
pub(crate) fn read(package: &Package, name: &str, bytes: &[u8]) -> Result<Vec<Machine>> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let manifest = match package.find(&format!("{stem}.mf"))? {
        Some(file) => Some(Manifest::parse(&package.read(&file)?)?),
        None => None,
    };
    if let Some(manifest) = &manifest {
        manifest.verify(name, bytes)?;
    }
    let is_signed = package.find(&format!("{stem}.cert"))?.is_some();

    let text = text::decode(bytes);
    text::check_encoding(bytes, xml::declared_encoding(text.trim_start()))?;
    let document = xml::parse(text.trim_start())?;
    let envelope = Element(document.root_element());
    match envelope.name() {
        "Envelope" => {}
        "VirtualBox" => return Err(Error::new("it is a .vbox file. Export the machine with 'VBoxManage export'")),
        other => return Err(Error::new(format!("its root element is {}, not OVF's Envelope", quoted(other)))),
    }
    let systems: Vec<_> = envelope.descendants("VirtualSystem").collect();
    if systems.is_empty() {
        return Err(Error::new("it has no VirtualSystem, as OVF 1.0 and later require"));
    }
    DESCRIPTOR_MACHINES.check(systems.len())?;
    let files = Files::new(package, manifest, envelope);
    let read_one = |system| {
        let mut machine = read_system(envelope, system, &files)?;
        if is_signed {
            machine.omit("signature of the package", "it is not verified");
        }
        Ok(machine)
    };
    systems.into_iter().map(read_one).collect()
}

fn read_system<'a>(envelope: Element<'a>, system: Element<'a>, files: &Files<'a>) -> Result<Machine> {
    let mut machine = Machine {
        name: system.child_text("Name").or(system.attribute("id")).unwrap_or_default().to_owned(),
        vcpus: 1,
        is_firmware_guessed: true,
        is_windows: system.child("OperatingSystemSection").is_some_and(is_windows),
        ..Machine::default()
    };
    // Further sections are alternatives, for other hypervisors.
    let section = system.child("VirtualHardwareSection");
    let section = section.ok_or_else(|| Error::new("a VirtualSystem has no VirtualHardwareSection"))?;
    let configuration = default_configuration(&mut machine, envelope);
    let boot_order = system.children("BootOrderSection").filter_map(|it| it.attribute("instanceId")).take(64);
    let virtualbox = system.child("Machine");
    let options = hardware::Options {
        configuration,
        boot_order: boot_order.collect(),
        // Only VirtualBox's own section has the MAC addresses.
        skips_nics: virtualbox.is_some_and(|it| it.descendants("Network").next().is_some()),
    };
    let mut others = hardware::read(&mut machine, section, files, &options)?;
    if let Some(virtualbox) = virtualbox {
        others.extend(virtualbox::read(&mut machine, virtualbox)?);
    }
    // The sections of the system, of the collections that contain it, and of the envelope.
    let scopes = system.0.ancestors().filter(roxmltree::Node::is_element).map(Element);
    for section in scopes.flat_map(Element::elements) {
        match section.name() {
            "Info" | "Name" | "References" | "Strings" | "DiskSection" | "NetworkSection" | "Machine" => {}
            "VirtualSystem" | "VirtualSystemCollection" | "VirtualHardwareSection" | "OperatingSystemSection" => {}
            "BootOrderSection" | "DeploymentOptionSection" => {}
            "EulaSection" => machine.omit("licence agreement", "it is not shown; read it in the descriptor"),
            "ProductSection" if section.child("Property").is_some() => machine.omit_with_action(
                "properties of the appliance",
                "the guest gets no OVF environment. A cloud image has no login without --ssh-key; for an appliance, \
                 set the address and passwords on its console",
            ),
            other => others.push(other),
        }
    }
    machine.omissions.dedup();
    machine.omit_settings(others);
    Ok(machine)
}

/// Returns the ID of the deployment option that applies: the default one, or else the first.
fn default_configuration<'a>(machine: &mut Machine, envelope: Element<'a>) -> Option<&'a str> {
    let all: Vec<_> = envelope.child("DeploymentOptionSection")?.children("Configuration").collect();
    let id = all.iter().find(|it| it.is_set("default")).or(all.first())?.attribute("id")?;
    if all.len() > 1 {
        machine.omit(format!("deployment options other than {}", quoted(id)), "-B changes the vCPUs and the memory");
    }
    Some(id)
}

fn is_windows(section: Element<'_>) -> bool {
    let named = section.attribute("osType").or(section.child_text("OSType")).map(str::to_ascii_lowercase);
    match named {
        Some(name) => name.starts_with("win"),
        // The values of CIM_OperatingSystem.OSType from Windows 2000 on.
        None => matches!(
            section.attribute("id").and_then(|id| id.parse::<u16>().ok()),
            Some(58 | 67 | 69..=74 | 76 | 77 | 103 | 105 | 111..=122)
        ),
    }
}
