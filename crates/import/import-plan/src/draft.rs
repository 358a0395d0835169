//! From a machine to the request that creates its instance. The disks are inspected between the two stages.

use model::Params;
use model::capabilities::HypervisorKind;
use protocol::inspection::{Inspection, Layout, System};
use protocol::op::{DiskRequest, ImageSource, InstanceCreate, NicRequest, UefiVariables};
use vm_import::{Content, Machine, Omission, Size};

use crate::overrides::{self, Overrides};
use crate::{Doubt, Options};

/// An import whose disks and NICs are known.
pub struct Draft {
    machine: Machine,
    node: String,
    disks: Vec<DiskRequest>,
    /// The [`Origin::index`] of each disk.
    indexes: Vec<usize>,
    nics: Vec<NicRequest>,
    beparams: Params,
}

/// What an import creates, and what it leaves out.
pub struct Plan {
    pub op: InstanceCreate,
    /// For each disk of `op`.
    pub origins: Vec<Origin>,
    /// What is on the disks.
    pub inspection: Inspection,
    /// What was chosen because of that.
    pub decisions: Vec<String>,
    /// Why the guest may not boot.
    pub doubts: Vec<Doubt>,
    /// What is not carried over.
    pub omissions: Vec<Omission>,
    /// Reasons to doubt that the instance will have the right data.
    pub warnings: Vec<String>,
}

/// Where a disk comes from.
pub struct Origin {
    /// Its name in the descriptor; `None` if the user adds it.
    pub label: Option<String>,
    /// Its index in [`Overrides::disks`]. It does not depend on what is on the disks.
    pub index: usize,
    /// The size in bytes of the machine's own disk, if its image or its descriptor tells.
    pub size: Option<u64>,
    /// Its partitions, if it was inspected.
    pub layout: Option<Layout>,
}

impl Draft {
    /// Applies the user's changes to a machine whose files are on this node, which is called `node`. It reads the headers
    /// of the images. An error is a clause that may follow a colon.
    pub fn new(mut machine: Machine, node: &str, given: Overrides) -> Result<Self, String> {
        let (disks, indexes) = overrides::disks(&mut machine, given.disks, node)?;
        if !machine.data_doubts.is_empty() && !given.accept_doubtful {
            let doubts = machine.data_doubts.join(". ");
            return Err(format!("its disks are doubtful. {doubts}.\nTo use them as they are, add --accept-doubtful"));
        }
        machine.warnings.append(&mut machine.data_doubts);
        // The two have been compared. The plan shows the image's size, which many descriptors do not state.
        for disk in &mut machine.disks {
            if let Ok(Content::Image(image)) = &disk.content
                && let Some(Size::Disk(bytes) | Size::Raw(bytes)) = image.size()
            {
                disk.stated_size = Some(bytes);
            }
        }
        let nics = overrides::nics(&mut machine, given.nics);
        let beparams = overrides::backend(&mut machine, given.beparams);
        Ok(Self { machine, node: node.to_owned(), disks, indexes, nics, beparams })
    }

    /// Returns the images to inspect.
    pub fn images(&self) -> Vec<ImageSource> {
        self.disks.iter().filter_map(|disk| disk.image.clone()).map(without_checksums).collect()
    }

    /// Converts an [`Origin::index`] to the value of [`Options::boot_disk`].
    pub fn boot_disk(&self, wanted: Option<usize>) -> Result<Option<usize>, String> {
        let position = |wanted| {
            let found = self.indexes.iter().position(|index| *index == wanted);
            found.ok_or_else(|| format!("there is no disk {wanted} to boot from"))
        };
        wanted.map(position).transpose()
    }

    /// Chooses the hardware. `base` has the parameters that don't come from the machine.
    pub fn finish(self, inspection: Inspection, options: Options, base: InstanceCreate) -> Plan {
        let Self { mut machine, node, mut disks, indexes, nics, beparams } = self;
        if base.cloud_init.is_some()
            && inspection.system().is_some_and(|system| !system.has_cloud_init && !system.is_windows)
        {
            machine.warnings.push("The guest has no active cloud-init, so it ignores --ssh-key and its like".into());
        }
        let hardware = crate::plan(&mut machine, &mut disks, &inspection, options);
        let mut origins = origins(&machine, &disks, indexes, &inspection);
        disks[..=hardware.boot_disk].rotate_right(1);
        origins[..=hardware.boot_disk].rotate_right(1);
        let variables = UefiVariables {
            image: machine.uefi_variables.as_ref().map(|image| overrides::source(image, &node)),
            loader: hardware.loader,
        };
        let op = InstanceCreate {
            disks,
            nics,
            hypervisor: Some(HypervisorKind::Kvm.name().into()),
            hvparams: hardware.hvparams,
            uefi_variables: hardware.is_uefi.then_some(variables),
            convert: hardware.convert,
            beparams,
            // The guest has its own network configuration, whatever the instance's name resolves to.
            name_check: false,
            ..base
        };
        Plan {
            op,
            origins,
            inspection,
            decisions: hardware.decisions,
            doubts: hardware.doubts,
            omissions: machine.omissions,
            warnings: machine.warnings,
        }
    }
}

impl Plan {
    /// Describes the operating system on the disks, or why it is unknown.
    pub fn guest(&self) -> String {
        match (self.inspection.system(), &self.inspection.error) {
            (Some(System { name, kernel: Some(kernel), .. }), _) => format!("{name}, with Linux {}", kernel.version),
            (Some(System { name, .. }), _) => format!("{name}; its drivers are unknown"),
            (None, Some(why)) => format!("unknown; its files were not read: {why}"),
            (None, None) => "unknown; the disks have no operating system, an encrypted one, or several".into(),
        }
    }

    /// Returns each doubt with its remedy.
    pub fn may_not_boot(&self) -> Vec<String> {
        self.doubts.iter().map(|doubt| format!("{}. {}", doubt.reason, doubt.remedy)).collect()
    }

    /// Returns the omissions that need action, or the others, each with its consequence.
    pub fn omitted(&self, needs_action: bool) -> Vec<String> {
        let omissions = self.omissions.iter().filter(|omission| omission.needs_action == needs_action);
        omissions.map(|omission| format!("{}: {}", omission.what, omission.consequence)).collect()
    }
}

/// The creation verifies them, and the inspection need not read all the data.
fn without_checksums(mut image: ImageSource) -> ImageSource {
    if let ImageSource::File { checksum, parents, .. } = &mut image {
        *checksum = None;
        for parent in parents {
            parent.checksum = None;
        }
    }
    image
}

fn origins(machine: &Machine, disks: &[DiskRequest], indexes: Vec<usize>, inspection: &Inspection) -> Vec<Origin> {
    let (mut own, mut layouts) = (machine.disks.iter(), inspection.disks.iter());
    let origin = |(disk, index): (&DiskRequest, usize)| {
        let own = own.next();
        Origin {
            label: own.map(|disk| disk.label.clone()),
            index,
            size: own.and_then(|disk| disk.stated_size),
            layout: disk.image.as_ref().and_then(|_| layouts.next().cloned()),
        }
    };
    disks.iter().zip(indexes).map(origin).collect()
}

/// Returns the only machine, or the one that `--system` names.
pub fn choose(mut machines: Vec<Machine>, wanted: Option<&str>) -> Result<Machine, String> {
    let matching: Vec<usize> = match wanted {
        None => (0..machines.len()).collect(),
        Some(wanted) => match wanted.parse::<usize>() {
            Ok(index) if index < machines.len() => vec![index],
            _ => {
                let name = vm_import::host_name(wanted);
                (0..machines.len()).filter(|index| Some(&machines[*index].name) == name.as_ref()).collect()
            }
        },
    };
    if let [index] = matching[..] {
        return Ok(machines.swap_remove(index));
    }
    let all: Vec<String> =
        machines.iter().enumerate().map(|(index, machine)| format!("{index} ({})", machine.name)).collect();
    Err(format!("choose one of its machines with --system: {}", all.join(", ")))
}
