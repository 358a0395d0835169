//! Asks a host about its machines, with its product's own commands. Each module has the scripts, which only read, and
//! the parsers of their output.

mod esxi;
mod libvirt;
mod proxmox;

use std::collections::BTreeMap;
use std::time::Duration;

use model::backup::SftpServer;
use model::limits::DESCRIPTOR_DEVICES;
use protocol::import_hosts::{HostMachine, MachineState, Product};
use vm_import::HostDescriptor;

use crate::Error;

/// These commands take up to a second for each machine or volume.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// A command of a session without a terminal may lack the `sbin` directories. The parsers know only English.
const PREAMBLE: &str = "export PATH=\"$PATH:/usr/sbin:/sbin\" LC_ALL=C; set -e";
/// Printed between the outputs of two commands.
const SEPARATOR: &str = "cardume-end-of-output";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    /// Its ID has only hexadecimal digits and dashes, and begins with a digit of those.
    pub machine: HostMachine,
    /// The path of its descriptor, if the product's list has that.
    path: String,
}

impl Listed {
    /// Returns `None` for an ID that a command could take for something else.
    fn new(id: &str, name: &str, state: MachineState) -> Option<Self> {
        let is_id = (1..=36).contains(&id.len())
            && !id.starts_with('-')
            && id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        let machine = HostMachine { id: id.to_owned(), name: ssh::printable(name.trim()), state };
        is_id.then_some(Self { machine, path: String::new() })
    }
}

async fn run(server: &SftpServer, script: &str) -> Result<String, Error> {
    Ok(ssh::run(server, &format!("{PREAMBLE}\n{script}"), COMMAND_TIMEOUT).await?)
}

/// Runs a script that prints one section for each of `count` things, and ends each with the separator.
async fn sections(server: &SftpServer, script: &str, count: usize) -> Result<Vec<String>, Error> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let output = run(server, script).await?;
    let sections = Vec::from_iter(output.split_terminator(&format!("{SEPARATOR}\n")).map(str::to_owned));
    if sections.len() == count { Ok(sections) } else { Err(not_understood(server)) }
}

/// Returns a script for [`sections`]. A command that fails has an empty section.
fn each(commands: impl Iterator<Item = String>) -> String {
    commands.map(|command| format!("{command} || true; echo {SEPARATOR}\n")).collect()
}

fn not_understood(server: &SftpServer) -> Error {
    Error::Refused(format!("the answer of {} is not understood. Copy the machine's files to a node", server.host))
}

/// Quotes the host's own text for its shell.
fn quote(text: &str) -> String {
    shlex::try_quote(&text.replace('\0', "")).unwrap_or_default().into_owned()
}

pub(crate) async fn detect(server: &SftpServer) -> Result<Product, Error> {
    let script =
        "for program in qm vim-cmd virsh; do if type $program >/dev/null 2>&1; then echo $program; break; fi; done";
    match run(server, script).await?.trim() {
        "qm" => Ok(Product::Proxmox),
        "vim-cmd" => Ok(Product::Esxi),
        "virsh" => Ok(Product::Libvirt),
        _ => Err(Error::Refused(format!(
            "{} has none of the commands qm, virsh and vim-cmd for this user, or gives it no shell. Name a host of \
             Proxmox VE, libvirt or ESXi",
            server.host
        ))),
    }
}

pub(crate) async fn list(product: Product, server: &SftpServer) -> Result<Vec<Listed>, Error> {
    match product {
        Product::Proxmox => Ok(proxmox::machines(&run(server, proxmox::LIST).await?)),
        Product::Libvirt => Ok(libvirt::machines(&run(server, &libvirt::list()).await?)),
        Product::Esxi => {
            let mut machines = esxi::machines(&run(server, esxi::LIST).await?);
            let script = each(machines.iter().map(|listed| esxi::ask_state(&listed.machine.id)));
            let states = sections(server, &script, machines.len()).await?;
            for (listed, output) in machines.iter_mut().zip(states) {
                listed.machine.state = esxi::state(&output);
            }
            Ok(machines)
        }
    }
}

/// Returns a machine's present descriptor, unless the host fails to say that the machine is stopped.
pub(crate) async fn descriptor_if_stopped(
    product: Product,
    server: &SftpServer,
    listed: &Listed,
) -> Result<String, Error> {
    let id = &listed.machine.id;
    let (ask_state, print) = match product {
        Product::Proxmox => (proxmox::ask_state(id), proxmox::print_descriptor(id)),
        Product::Libvirt => (libvirt::ask_state(id), libvirt::print_descriptor(id)),
        Product::Esxi => (esxi::ask_state(id), format!("cat {}", quote(&listed.path))),
    };
    let output = run(server, &format!("{ask_state}; echo {SEPARATOR}; {print}")).await?;
    let (state, text) = output.split_once(&format!("{SEPARATOR}\n")).ok_or_else(|| not_understood(server))?;
    let state = match product {
        Product::Proxmox => proxmox::state(state, text),
        Product::Libvirt => libvirt::state(state),
        Product::Esxi => esxi::state(state),
    };
    let refusal = if state == MachineState::Unknown { Error::Refused } else { Error::InUse };
    HostMachine { state, ..listed.machine.clone() }.require_stopped().map_err(refusal)?;
    Ok(text.to_owned())
}

/// Adds to a descriptor where its disks are.
pub(crate) async fn complete(
    product: Product,
    server: &SftpServer,
    listed: &Listed,
    text: String,
) -> Result<HostDescriptor, Error> {
    let (volumes, directory) = match product {
        Product::Proxmox => (proxmox::volumes(&text), None),
        Product::Libvirt => (libvirt::volumes(&text), None),
        Product::Esxi => (Vec::new(), listed.path.rsplit_once('/').map(|(directory, _)| directory.to_owned())),
    };
    DESCRIPTOR_DEVICES.check(volumes.len()).map_err(|limit| Error::Refused(format!("it {limit}")))?;
    let script = each(volumes.iter().map(|volume| volume.print_path.clone()));
    let paths = sections(server, &script, volumes.len()).await?;
    let paths = paths.iter().map(|path| path.trim_end_matches('\n').to_owned());
    let volumes = BTreeMap::from_iter(volumes.into_iter().map(|volume| volume.name).zip(paths));
    let shared = match product {
        Product::Libvirt => {
            shared(server, [libvirt::devices(&text), volumes.values().cloned().collect()].concat()).await?
        }
        // A cluster of Proxmox VE runs a machine only where its descriptor is, and ESXi locks its files.
        Product::Proxmox | Product::Esxi => Vec::new(),
    };
    Ok(HostDescriptor { name: listed.machine.name.clone(), text, directory, volumes, shared })
}

/// Returns the block devices that other hosts may have too. A device counts only the writes of its own host.
async fn shared(server: &SftpServer, paths: Vec<String>) -> Result<Vec<String>, Error> {
    DESCRIPTOR_DEVICES.check(paths.len()).map_err(|limit| Error::Refused(format!("it {limit}")))?;
    let script = each(paths.iter().map(|path| libvirt::print_layers(path)));
    let layers = sections(server, &script, paths.len()).await?;
    Ok(paths
        .into_iter()
        .zip(layers)
        .filter(|(_, layers)| libvirt::may_be_shared(layers))
        .map(|(path, _)| path)
        .collect())
}

/// A disk that a descriptor names without its path.
struct Volume {
    /// The key in [`HostDescriptor::volumes`].
    name: String,
    /// The command that prints the path.
    print_path: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_texts_stay_text() {
        for id in ["", "-a", "1;reboot", "$(id)", "1 2"] {
            assert_eq!(Listed::new(id, "web", MachineState::Stopped), None, "{id}");
        }
        let name = format!("a\u{1b}[2J\u{202e}{}", "b".repeat(999));
        let shown = Listed::new("7", &name, MachineState::Stopped).unwrap().machine.name;
        assert!(shown.starts_with("a[2Jb") && shown.len() == 200, "{shown}");
    }
}
