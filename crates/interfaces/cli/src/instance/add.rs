//! `gnt-instance add`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use model::params::{BACKEND, hypervisor};
use model::{DiskTemplate, Params};
use protocol::op::{CloudInitRequest, CreateMode, InstanceCreate};
use protocol::{Failure, Opcode};

use super::address;
use super::cloud_init::{self, CloudInitArgs};
use crate::error::{Error, invalid_input};
use crate::options::{JobOptions, disk_template, size, template};
use crate::parameters::{self, Named, Setting, Settings};
use crate::session::Session;
use crate::{devices, follow, image_source, usage};

pub(super) const EXAMPLES: &str = "EXAMPLES
  cardume instance add -t drbd --image debian12.qcow2 -s 20g -B memory=2g --ssh-key ~/.ssh/id_ed25519.pub web1
  cardume instance add -t drbd --cdrom netinst.iso -s 20g -B memory=2g -H kvm:vnc_bind_address=127.0.0.1 db1
  cardume instance add -t drbd -s 4g -B memory=128 -o busybox+default -n node01:node02 vm2
  cardume instance add -t file -s 4g -B memory=128 -o busybox+default -n node01 vm3
  cardume instance add -t file --disk 0:size=10g --disk 1:size=512m,mode=ro --net 0:ip=10.0.0.10,mac=auto \\
      -B memory=256,vcpus=2 -o busybox+default -n node01 vm1
  cardume instance add -t diskless --no-nics --no-start -H kvm:kernel_path=/boot/vmlinuz -o busybox+default -n node01 vm4";

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name of the new instance
    #[arg(value_name = "INSTANCE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Disk template (default: the cluster's)
    #[arg(short = 't', long, value_name = "TEMPLATE", value_parser = template())]
    disk_template: Option<String>,
    /// A disk, by index; may be repeated. Parameters: size (512m, 4g, 1.5t; a plain number is MiB), mode (rw or ro),
    /// name, pool, image and checksum (as --image and --checksum). Example: --disk 0:size=4g
    #[arg(long, value_name = "INDEX:PARAMETERS", value_parser = parameters::named)]
    disk: Vec<Named>,
    /// Size of a single disk; short for --disk 0:size=SIZE. Example: -s 4g
    #[arg(short = 's', long, value_name = "SIZE", value_parser = |text: &str| size(text).map(|_| text.to_owned()), conflicts_with = "disk")]
    os_size: Option<String>,
    /// Fill the first disk from an image instead of installing an OS: a file on this node, a URL, or an image of the
    /// library. The disk has the image's size by default
    #[arg(long, value_name = "FILE|URL|NAME")]
    image: Option<String>,
    /// Checksum of the --image as it is, as sha256:HEX or sha512:HEX; required for a URL
    #[arg(long, value_name = "CHECKSUM", requires = "image")]
    checksum: Option<String>,
    /// Insert an ISO image, which is booted while the disk is not bootable: an image of the library, or a file on this
    /// node, which is added to the library first
    #[arg(long, value_name = "NAME|FILE")]
    cdrom: Option<String>,
    /// A NIC, by index; may be repeated (default: one NIC with the cluster's settings). Parameters: mac (auto or a MAC
    /// address), ip, mode, link (a bridge), vlan, name. Example: --net 0:ip=10.0.0.10,mac=auto
    #[arg(long, value_name = "INDEX:PARAMETERS", value_parser = parameters::named)]
    net: Vec<Named>,
    /// Create no NICs
    #[arg(long, conflicts_with = "net")]
    no_nics: bool,
    /// Parameters for the OS scripts. Example: -O filesystem=ext4
    #[arg(short = 'O', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    os_parameters: Vec<Settings>,
    #[command(flatten)]
    hidden: parameters::HiddenParameters,
    /// Primary node and, after a colon, secondary node (default: chosen automatically). Example: -n node01:node02
    #[arg(short, long, value_name = "NODE[:NODE]")]
    node: Option<String>,
    /// Choose the nodes automatically, as without -n; the allocator name is ignored
    #[arg(short = 'I', long, value_name = "NAME", conflicts_with = "node")]
    iallocator: Option<String>,
    /// Backend parameters, such as memory (MiB, or with a unit) and vCPUs. Example: -B memory=256,vcpus=2
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    backend_parameters: Vec<Settings>,
    /// Hypervisor and its parameters. Example: -H kvm:kernel_path=/boot/vmlinuz,root_path=/dev/vda
    #[arg(short = 'H', long, value_name = "NAME[:PARAMETERS]", value_parser = parameters::named)]
    hypervisor_parameters: Option<Named>,
    /// Comma-separated tags. Example: --tags=web,prod
    #[arg(long, value_name = "TAGS", value_delimiter = ',')]
    tags: Vec<String>,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
    /// How long to wait for the address of a guest made from an image; 0 does not wait
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    wait: u32,
    /// Don't ask about the cluster's warnings
    // No long name, because Ganeti's scripts may write --force for --force-variant.
    #[arg(short)]
    force: bool,
    #[command(flatten)]
    op: InstanceCreate,
    #[command(flatten)]
    job: JobOptions,
}

impl AddArgs {
    pub(super) async fn run(mut self: Box<Self>, session: &mut Session) -> Result<u8, Error> {
        session.is_confirmed = self.force;
        let job = std::mem::take(&mut self.job);
        let wait = Duration::from_secs(self.wait.into());
        let cdrom = self.cdrom.take();
        let os_size = Settings(self.os_size.iter().map(|size| ("size".into(), Setting::Value(size.clone()))).collect());
        let disks = self.disk.iter().map(|disk| &disk.settings).chain([&os_size]);
        parameters::warn_of_small_sizes(session, self.backend_parameters.iter().chain(disks));
        let mut op = self.create(false)?;
        image_source::locate(session, op.disks.iter_mut().filter_map(|disk| disk.image.as_mut())).await?;
        let mut ops = Vec::new();
        if let Some(text) = cdrom {
            let (name, add) = image_source::cdrom(session, &text).await?;
            // A dry run adds no image that the instance could name.
            op.no_install |= job.dry_run && add.is_some() && op.os_type.is_none();
            op.name_check &= !job.dry_run || add.is_none();
            op.cdrom = (!job.dry_run || add.is_none()).then_some(name);
            ops.extend(add);
        }
        let has_image = op.disks.iter().any(|disk| disk.image.is_some());
        let cloud_init = op.cloud_init.take().or_else(|| CloudInitRequest::implied_by(&op.disks));
        op.cloud_init = cloud_init.filter(|request| *request != CloudInitRequest::disabled());
        cloud_init::warn_of_unknown_format(session, op.cloud_init.as_ref());
        ops.push(Opcode::InstanceCreate(Box::new(op.clone())));
        let result = follow::together(session, ops, &job).await?;
        if result.is_some() && !job.dry_run && has_image && op.start && !op.no_install {
            address::report(session, &op.instance_name, op.cloud_init.as_ref(), wait).await?;
        }
        Ok(0)
    }

    /// Creates the instance from an export.
    pub(crate) async fn import(
        mut self,
        session: &mut Session,
        src_node: Option<String>,
        src_path: Option<String>,
    ) -> Result<u8, Error> {
        if self.image.is_some() || self.cdrom.is_some() {
            return Err(Error::message("An import takes its disks from the export, and no --image or --cdrom"));
        }
        if self.no_nics {
            return Err(Error::message(
                "An import keeps the NICs of the export; remove them afterwards with 'cardume instance modify --net \
                 0:remove'",
            ));
        }
        session.is_confirmed = self.force;
        let job = std::mem::take(&mut self.job);
        // Without --net, keep the export's NICs.
        let keeps_nics = self.net.is_empty();
        let mut op = self.create(true)?;
        if keeps_nics {
            op.nics.clear();
        }
        let op = InstanceCreate { mode: CreateMode::Import, src_node, src_path, ..op };
        follow::run(session, Opcode::InstanceCreate(Box::new(op)), &job).await
    }

    /// Builds the creation parameters. Disks may be omitted only if `imported`, which takes them from the export.
    fn create(self, imported: bool) -> Result<InstanceCreate, Error> {
        let [instance_name] = usage::exactly("add", self.args)?;
        let disk_template = disk_template(self.disk_template.as_deref())?;
        let shorthands = [("size", self.os_size), ("image", self.image), ("checksum", self.checksum)];
        let disks = devices::disks(&with_first_disk(self.disk, shorthands)?)?;
        match disk_template.map(DiskTemplate::has_disks) {
            Some(false) if !disks.is_empty() => {
                return Err(invalid_input("Diskless instance, but disk information passed").into());
            }
            Some(true) if disks.is_empty() && !imported => {
                return Err(invalid_input("No disk information specified").into());
            }
            _ => {}
        }
        let (pnode, snode) = nodes(self.node.as_deref())?;
        let (hypervisor_name, hvparams) = match &self.hypervisor_parameters {
            None => (None, Params::new()),
            Some(Named { name, settings }) => (Some(name.clone()), parameters::params(hypervisor(name), settings)?),
        };
        let (osparams_private, osparams_secret) = self.hidden.values()?;
        Ok(InstanceCreate {
            instance_name,
            pnode,
            snode,
            disk_template,
            disks,
            nics: if self.no_nics { Vec::new() } else { devices::nics(&self.net)? },
            osparams: parameters::all(None, &self.os_parameters)?,
            osparams_private,
            osparams_secret,
            cloud_init: self.cloud_init.request()?,
            hypervisor: hypervisor_name,
            hvparams,
            beparams: parameters::all(Some(BACKEND), &self.backend_parameters)?,
            tags: self.tags.into_iter().filter(|tag| !tag.is_empty()).collect::<BTreeSet<_>>(),
            ..self.op
        })
    }
}

/// Adds the parameters that have options of their own to those of disk 0.
fn with_first_disk(mut disks: Vec<Named>, shorthands: [(&str, Option<String>); 3]) -> Result<Vec<Named>, Failure> {
    for (key, value) in shorthands {
        let Some(value) = value else { continue };
        let index = disks.iter().position(|disk| disk.name == "0").unwrap_or_else(|| {
            disks.push(Named { name: "0".into(), settings: Settings::default() });
            disks.len() - 1
        });
        if disks[index].settings.0.insert(key.into(), Setting::Value(value)).is_some() {
            return Err(invalid_input(format!("The {key} of disk 0 is given twice")));
        }
    }
    Ok(disks)
}

/// Reads `node` or `node:node`.
pub(super) fn nodes(text: Option<&str>) -> Result<(Option<String>, Option<String>), Failure> {
    let Some(text) = text else { return Ok((None, None)) };
    let (primary, secondary) = match text.split_once(':') {
        Some((primary, secondary)) => (primary, Some(secondary)),
        None => (text, None),
    };
    if primary.is_empty() || secondary.is_some_and(|node| node.is_empty() || node.contains(':')) {
        return Err(invalid_input(format!("Invalid nodes '{text}': write node or primary:secondary")));
    }
    Ok((Some(primary.to_owned()), secondary.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use model::ParamValue;
    use protocol::op::{DiskRequest, ImageSource};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        add: AddArgs,
    }

    fn create(line: &str) -> Result<InstanceCreate, Error> {
        let words = std::iter::once("add").chain(line.split_whitespace());
        Line::try_parse_from(words).unwrap().add.create(false)
    }

    #[test]
    fn the_commands_of_the_thesis_are_read() {
        let vm2 = create("-t file --disk 0:size=4g -B memory=128 -o debootstrap+default -n node01:node02 vm2").unwrap();
        assert_eq!((vm2.instance_name.as_str(), vm2.os_type.as_deref()), ("vm2", Some("debootstrap+default")));
        assert_eq!((vm2.pnode.as_deref(), vm2.snode.as_deref()), (Some("node01"), Some("node02")));
        assert_eq!(vm2.disks, [DiskRequest { size: 4096, ..DiskRequest::default() }]);
        assert_eq!(vm2.beparams["memory"], ParamValue::Int(128));
        assert_eq!(vm2.nics.len(), 1);
        assert!(vm2.start && vm2.ip_check && vm2.name_check && !vm2.no_install);
        let same =
            create("-tfile --disk=0:size=4g -Bmemory=128 -odebootstrap+default --node=node01:node02 vm2").unwrap();
        assert_eq!(same, vm2);
    }

    #[test]
    fn every_option_has_its_effect() {
        let vm = create(
            "-t file -s 10g --net 0:ip=10.0.0.10,mac=auto -H kvm:kernel_path=/vmlinuz,root_path=/dev/vda -O a=b,c \
             --no-start --no-install --no-ip-check --no-name-check --tags=web,prod vm1",
        )
        .unwrap();
        assert_eq!(vm.disks[0].size, 10240);
        assert_eq!(vm.nics[0].ip.as_deref(), Some("10.0.0.10"));
        assert_eq!(vm.hypervisor.as_deref(), Some("kvm"));
        assert_eq!(vm.hvparams["root_path"], ParamValue::Text("/dev/vda".into()));
        assert_eq!(vm.osparams["c"], ParamValue::Bool(true));
        assert!(!vm.start && vm.no_install && !vm.ip_check && !vm.name_check);
        assert_eq!(vm.tags, ["prod", "web"].map(str::to_owned).into());
        assert!(create("-t diskless --no-nics vm1").unwrap().nics.is_empty());
    }

    #[test]
    fn an_image_is_for_the_first_disk_and_needs_no_size() {
        let library = |name: &str| Some(ImageSource::Library { name: name.into() });
        let disks =
            |line: &str| create(line).unwrap().disks.into_iter().map(|it| (it.size, it.image)).collect::<Vec<_>>();
        assert_eq!(disks("-t file --image debian vm"), [(0, library("debian"))]);
        assert_eq!(disks("--image debian -s 2g vm"), [(2048, library("debian"))]);
        assert_eq!(disks("--image a --disk 1:image=b,size=1g vm"), [(0, library("a")), (1024, library("b"))]);
        let url =
            ImageSource::Url { url: "https://example.com/a".into(), checksum: "sha256:00".into(), secret_url: None };
        assert_eq!(disks("--disk 0:image=https://example.com/a,checksum=sha256:00 vm"), [(0, Some(url))]);
        assert!(create("--image a --disk 0:image=b vm").unwrap_err().to_string().contains("given twice"));
    }

    #[test]
    fn invalid_options_are_refused_with_ganetis_messages() {
        for (line, text) in [
            ("-t file vm", "error type: wrong_input, error details:\nNo disk information specified"),
            ("-t diskless -s 4g vm", "Diskless instance"),
            ("-t file --disk 0:size=4x vm", "Invalid size '4x' for disk 0"),
            ("-t file -s 4g -B nosuchparam=1 vm", "Parameter Error: Unknown parameter 'nosuchparam'"),
            ("-t file -s 4g -B memory=lots vm", "Parameter Error: Invalid value 'lots'"),
            ("-t file -s 4g -H kvm:nosuch=1 vm", "Parameter Error: Unknown parameter 'nosuch'"),
            ("-t file -s 4g -n a:b:c vm", "Invalid nodes 'a:b:c'"),
            ("-t file -s 4g -n :b vm", "Invalid nodes ':b'"),
            ("-t file -s 4g", "Error: Command add expects 1 argument(s)"),
            ("-t file -s 4g a b", "Error: Command add expects 1 argument(s)"),
        ] {
            let error = create(line).unwrap_err();
            assert!(error.to_string().contains(text), "{line}: {error}");
            assert_eq!(error.exit_code(), 1, "{line}");
        }
    }
}
