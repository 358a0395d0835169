//! Turns a machine's disks, NICs, vCPUs and memory into requests, with the changes that the options ask for.
//!
//! Each function also removes from the machine what the options remove or contradict.

use std::path::Path;

use model::{DiskAccess, ParamValue, Params};
use protocol::Failure;
use protocol::op::{DiskRequest, ImageSource, ListAction, NicRequest, ParentImage};
use vm_import::{Content, Disk, Image, Machine, Omission};

use super::content;
use crate::devices;
use crate::error::invalid_input;
use crate::parameters::{Changes, Named, Setting};

/// Returns the option for each of `count` devices, followed by the options for further devices.
fn by_index(kind: &str, given: &[Named], count: usize) -> Result<Vec<Option<Named>>, Failure> {
    let mut options = vec![None; count + given.len()];
    for option in given {
        match option.name.parse::<usize>().ok().and_then(|index| options.get_mut(index)) {
            Some(slot @ None) => *slot = Some(option.clone()),
            Some(Some(_)) => return Err(invalid_input(format!("{kind} {} is given twice", option.name))),
            None => return Err(no_such_device(kind, &option.name, count)),
        }
    }
    while options.len() > count && options.last() == Some(&None) {
        options.pop();
    }
    match options[count..].iter().rposition(Option::is_none) {
        Some(gap) => Err(no_such_device(kind, &(count + gap + 1).to_string(), count)),
        None => Ok(options),
    }
}

fn no_such_device(kind: &str, index: &str, count: usize) -> Failure {
    invalid_input(format!("there is no {kind} '{index}'. The machine has {count}, and indexes begin at 0"))
}

/// Removes the elements for which `is_kept` is false.
fn retain<T>(elements: &mut Vec<T>, is_kept: &[bool]) {
    let mut is_kept = is_kept.iter();
    elements.retain(|_| is_kept.next() == Some(&true));
}

/// Returns the disks to create, and the index by which the options name each. An option beyond the machine's disks adds one.
pub(super) fn disks(
    machine: &mut Machine,
    given: &[Named],
    descriptor: &Path,
    node: &str,
) -> Result<(Vec<DiskRequest>, Vec<usize>), Failure> {
    let mut requests = Vec::new();
    for (index, option) in by_index("disk", given, machine.disks.len())?.into_iter().enumerate() {
        requests.push(disk(index, machine.disks.get(index), option, descriptor, node, &mut machine.warnings)?);
    }
    retain(&mut machine.disks, &requests.iter().map(Option::is_some).collect::<Vec<_>>());
    let indexes = (0..requests.len()).filter(|index| requests[*index].is_some()).collect();
    let requests: Vec<DiskRequest> = requests.into_iter().flatten().collect();
    if requests.iter().all(|disk| disk.image.is_none()) {
        return Err(invalid_input("the machine has no disk with data. Create it with 'cardume instance add'"));
    }
    Ok((requests, indexes))
}

/// Returns `None` for a disk that the option removes.
fn disk(
    index: usize,
    disk: Option<&Disk>,
    option: Option<Named>,
    descriptor: &Path,
    node: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<DiskRequest>, Failure> {
    let mut request = DiskRequest::default();
    if disk.is_some_and(|disk| disk.read_only) {
        request.mode = DiskAccess::Ro;
    }
    if let Some(mut option) = option {
        if let Some(image) = substitute(&mut option, descriptor)? {
            warnings.extend(disk.and_then(|disk| content::substitute_warning(index, disk, &image)));
            request.image = Some(source(&image, node));
        }
        if request.image.is_none() || !option.settings.0.is_empty() {
            for change in devices::disk_changes(&[option])? {
                match change.action {
                    ListAction::Remove if disk.is_some() => return Ok(None),
                    ListAction::Modify => {}
                    _ => return Err(invalid_input(format!("disk {index} cannot be added or removed in this way"))),
                }
                request.size = change.disk.size.unwrap_or(0);
                request.mode = change.disk.mode.unwrap_or(request.mode);
                request.identity = change.disk.identity;
                (request.name, request.pool, request.vg) = (change.disk.name, change.disk.pool, change.disk.vg);
            }
        }
    }
    match disk.map(|disk| (disk, &disk.content)) {
        _ if request.image.is_some() => {}
        Some((disk, Ok(Content::Image(image)))) => {
            request.image = Some(source(image, node));
            warnings.extend(content::apply_stated_size(index, disk, image, &mut request)?);
        }
        Some((_, Ok(Content::Empty { size_mib }))) if request.size == 0 => request.size = *size_mib,
        // Naming another file is no remedy: the only one that would be accepted is the base, which has old data.
        Some((Disk { label, .. }, Err(why))) if why.is_of_snapshot => {
            return Err(invalid_input(format!("disk {index} ({label}): {why}")));
        }
        Some((Disk { label, .. }, Err(why))) => {
            return Err(invalid_input(format!(
                "disk {index} ({label}): {why}.\nYou can also name its image with --disk {index}:image=FILE, or leave \
                 it out with --disk {index}:remove"
            )));
        }
        None if request.size == 0 => return Err(invalid_input(format!("disk {index} needs a size or an image"))),
        _ => {}
    }
    Ok(Some(request))
}

pub(super) fn source(image: &Image, node: &str) -> ImageSource {
    let parent = |Image { path, member, checksum, .. }| ParentImage { path, member, checksum };
    ImageSource::File {
        node: node.to_owned(),
        path: image.path.clone(),
        member: image.member.clone(),
        format: image.format.map(str::to_owned),
        checksum: image.checksum.clone(),
        parents: image.parents.iter().cloned().map(parent).collect(),
    }
}

/// Takes `image` and `format` from a disk's option.
fn substitute(option: &mut Named, descriptor: &Path) -> Result<Option<Image>, Failure> {
    let mut take = |key: &str| match option.settings.0.remove(key) {
        None => Ok(None),
        Some(Setting::Value(value)) if !value.is_empty() => Ok(Some(value)),
        Some(_) => Err(invalid_input(format!("'{key}' of a disk needs a value"))),
    };
    let (file, format) = match (take("image")?, take("format")?) {
        (Some(file), format) => (file, format),
        (None, None) => return Ok(None),
        (None, Some(_)) => return Err(invalid_input("'format' of a disk needs 'image'")),
    };
    let image = vm_import::substitute(descriptor, file.as_ref(), format.as_deref());
    image.map(Some).map_err(|why| invalid_input(format!("{file}: {why}")))
}

/// Returns the NICs to create. An option beyond the machine's NICs adds one.
pub(super) fn nics(machine: &mut Machine, given: &[Named]) -> Result<Vec<NicRequest>, Failure> {
    let (mut requests, mut is_kept) = (Vec::new(), Vec::new());
    for (index, option) in by_index("NIC", given, machine.nics.len())?.into_iter().enumerate() {
        let nic = machine.nics.get(index);
        let mut request = match devices::nic_changes(option.as_slice())?.pop() {
            None => NicRequest::default(),
            Some(change) if change.action == ListAction::Modify => change.nic,
            Some(change) if change.action == ListAction::Remove && nic.is_some() => {
                is_kept.push(false);
                continue;
            }
            Some(_) => return Err(invalid_input(format!("NIC {index} cannot be added or removed in this way"))),
        };
        if let Some(nic) = nic {
            request.mac = request.mac.or_else(|| nic.mac.clone());
            if request.mac.is_none() {
                let consequence = "the descriptor has none, so the guest sees a new NIC, which it may not configure";
                let consequence = format!("{consequence}; --net {index}:mac=ADDRESS sets the old one");
                machine.omissions.push(Omission::with_action(format!("MAC address of NIC {index}"), consequence));
            }
            // An IP network determines the bridge and the VLAN; a routed NIC has neither.
            if request.network.is_none() && request.mode.as_deref() != Some("routed") {
                request.vlan = request.vlan.or_else(|| nic.vlan.clone());
                if let Some(network) = nic.network.as_ref().filter(|_| request.link.is_none()) {
                    let consequence =
                        format!("the NIC is on the cluster's default bridge; see --net {index}:link=BRIDGE");
                    machine
                        .omissions
                        .push(Omission::with_action(format!("network {network} of NIC {index}"), consequence));
                }
            }
        }
        for value in [&mut request.ip, &mut request.name, &mut request.vlan] {
            value.take_if(|value| value == "none");
        }
        is_kept.push(true);
        requests.push(request);
    }
    retain(&mut machine.nics, &is_kept);
    Ok(requests)
}

/// Returns the backend parameters.
pub(super) fn backend(machine: &mut Machine, mut changes: Changes) -> Params {
    let memory = changes.remove("memory").unwrap_or(Some(ParamValue::Int(machine.memory_mib.into())));
    let maxmem = changes.entry("maxmem".into()).or_insert(memory).clone();
    changes.entry("minmem".into()).or_insert(maxmem);
    let vcpus = changes.entry("vcpus".into()).or_insert(Some(ParamValue::Int(machine.vcpus.into())));
    let fills_sockets = |cores: &u32| matches!(vcpus, Some(ParamValue::Int(vcpus)) if *vcpus % i64::from(*cores) == 0);
    machine.cores_per_socket = machine.cores_per_socket.filter(fills_sockets);
    changes.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
