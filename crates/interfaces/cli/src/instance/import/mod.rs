//! `cardume instance import`: creates an instance from the descriptor of another hypervisor's machine.

mod host;
mod inspection;
mod overrides;
mod report;

use std::path::{Path, PathBuf};

use clap::Args;
use import_plan::{Draft, Options, Overrides, Plan, choose};
use model::capabilities::{HypervisorCapabilities, HypervisorKind};
use model::params::BACKEND;
use protocol::op::{DEFAULT_BOOT_TIMEOUT, InstanceCreate, InstanceStartup, InstanceTestBoot};
use protocol::{Failure, Opcode};
use serde_json::json;
use vm_import::Machine;

use super::cloud_init::{self, CloudInitArgs};
use crate::error::{Error, invalid_input};
use crate::options::{JobOptions, disk_template, template};
use crate::parameters::{self, Changes, Named, Settings};
use crate::session::Session;
use crate::ssh::SshOptions;
use crate::{follow, image_source};

/// The hypervisor to whose parameters a machine's hardware is translated.
const HYPERVISOR: HypervisorCapabilities = HypervisorKind::Kvm.capabilities();

pub(super) const EXAMPLES: &str =
    "Shut the machine down first. Its files are only read. The options override what the \
descriptor says.

EXAMPLES
  cardume instance import --dry-run web.ova
  cardume instance import --test-boot -t drbd -n node01:node02 web.ova web1
  cardume instance import ssh://pve.example.com
  cardume instance import -t drbd --system web --system db ssh://pve.example.com
  cardume instance import -B memory=8g --net 0:link=br1 /mnt/datastore/db/db.vmx
  cardume instance import --disk 1:image=/dev/vg1/vm-100-disk-1 --disk 2:remove 100.conf";

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// On this node: an OVA, OVF or .vmx file, libvirt's XML, a configuration or backup of Proxmox VE, Ganeti's
    /// config.ini, or a disk of Hyper-V. Or a host of Proxmox VE, libvirt or ESXi, as ssh://[USER@]HOST[:PORT]
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Name of the new instance (default: the machine's, as a host name)
    #[arg(value_name = "INSTANCE")]
    name: Option<String>,
    /// The machine to import, if the descriptor has several: its name, or its index from 0. On a host: its name or ID,
    /// and may be repeated (default: list the host's machines)
    #[arg(long, value_name = "MACHINE")]
    system: Vec<String>,
    #[command(flatten)]
    ssh: SshOptions,
    /// Disk template (default: the cluster's)
    #[arg(short = 't', long, value_name = "TEMPLATE", value_parser = template())]
    disk_template: Option<String>,
    /// Change a disk, by its index in the plan; may be repeated. Parameters: image (a file to use instead), format,
    /// size, mode, name, pool, vg, serial, device_id, wwn, or remove. Example: --disk 0:size=40g
    #[arg(long, value_name = "INDEX:PARAMETERS", value_parser = parameters::named)]
    disk: Vec<Named>,
    /// Change a NIC, by index; may be repeated. Parameters: mac (auto or a MAC address), ip, mode, link (a bridge),
    /// vlan, network, name, or remove. Example: --net 0:link=br1
    #[arg(long, value_name = "INDEX:PARAMETERS", value_parser = parameters::named)]
    net: Vec<Named>,
    /// Create no NICs
    #[arg(long, conflicts_with = "net")]
    no_nics: bool,
    /// Primary node and, after a colon, secondary node (default: chosen automatically). Example: -n node01:node02
    #[arg(short, long, value_name = "NODE[:NODE]")]
    node: Option<String>,
    /// Backend parameters, such as memory (MiB, or with a unit) and vCPUs. Example: -B memory=4g,vcpus=2
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    backend_parameters: Vec<Settings>,
    /// Hypervisor parameters. Example: -H kvm:disk_type=paravirtual,vnc_bind_address=127.0.0.1
    #[arg(short = 'H', long, value_name = "kvm:PARAMETERS", value_parser = parameters::named)]
    hypervisor_parameters: Option<Named>,
    /// Comma-separated tags. Example: --tags=web,prod
    #[arg(long, value_name = "TAGS", value_delimiter = ',')]
    tags: Vec<String>,
    /// The disk to boot from, by its index for --disk (default: the first with a boot loader)
    #[arg(long, value_name = "INDEX")]
    boot_disk: Option<usize>,
    /// Don't look into the disks; go by the descriptor alone
    #[arg(long)]
    no_inspect: bool,
    /// Look into the disks even with --submit, which then waits for that
    #[arg(long, conflicts_with = "no_inspect")]
    inspect: bool,
    /// Have virt-v2v install virtio drivers (default: if it is installed, and the guest may not boot otherwise)
    #[arg(long)]
    convert: bool,
    /// Never run virt-v2v
    #[arg(long, conflicts_with = "convert")]
    no_convert: bool,
    /// Start the guest at once, and copy its disks while it runs. They must be raw, and need no conversion
    #[arg(long, conflicts_with_all = ["convert", "test_boot"])]
    start_now: bool,
    /// First boot a temporary clone without NICs; if that fails, the instance stays stopped
    #[arg(long)]
    test_boot: bool,
    /// Seconds that the clone may take to boot
    #[arg(long, value_name = "SECONDS", requires = "test_boot", default_value_t = DEFAULT_BOOT_TIMEOUT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=3600))]
    boot_timeout: u32,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
    /// Print the plan and the job's ID as JSON; the job's log goes to standard error
    #[arg(long, conflicts_with = "print_jobid")]
    json: bool,
    /// Don't ask about the cluster's warnings
    // No long name, because Ganeti's scripts may write --force for --force-variant.
    #[arg(short)]
    force: bool,
    #[command(flatten)]
    op: InstanceCreate,
    #[command(flatten)]
    job: JobOptions,
}

impl ImportArgs {
    pub(super) async fn run(self: Box<Self>, session: &mut Session) -> Result<u8, Error> {
        session.is_confirmed = self.force;
        if let Some(address) = self.file.to_str().and_then(|url| url.strip_prefix("ssh://")) {
            return self.run_on_host(session, address).await;
        }
        if self.ssh != SshOptions::default() || self.system.len() > 1 {
            return Err(self.refusal("the options for SSH, and a second --system, apply only to ssh://HOST").into());
        }
        self.import(session, &self.file, self.system.first().map(String::as_str)).await
    }

    async fn import(&self, session: &mut Session, descriptor: &Path, system: Option<&str>) -> Result<u8, Error> {
        let machines = vm_import::read(descriptor).map_err(|why| self.refusal(why))?;
        let machine = choose(machines, system).map_err(|why| self.refusal(why))?;
        let plan = self.plan(session, descriptor, machine).await?;
        if self.json {
            return self.run_with_json(session, plan).await;
        }
        session.say(report::text(&plan))?;
        let result = follow::together(session, self.opcodes(plan.op), &self.job).await?;
        if result.is_some() && !plan.doubts.is_empty() && !self.test_boot {
            session.warn(
                "Warning: the guest may not boot; see the top of the plan. 'cardume instance test-boot' checks it",
            );
        }
        Ok(0)
    }

    /// Returns the job, which ends at the first opcode that fails.
    fn opcodes(&self, op: InstanceCreate) -> Vec<Opcode> {
        // A dry run creates no instance that could be tested.
        if !self.test_boot || self.job.dry_run {
            return vec![Opcode::InstanceCreate(Box::new(op))];
        }
        let (instance_name, start) = (op.instance_name.clone(), op.start && !op.no_install);
        let mut ops = vec![
            Opcode::InstanceCreate(Box::new(InstanceCreate { start: false, ..op })),
            Opcode::InstanceTestBoot(InstanceTestBoot {
                instance_name: instance_name.clone(),
                timeout: self.boot_timeout,
            }),
        ];
        if start {
            ops.push(Opcode::InstanceStartup(InstanceStartup { instance_name, ..InstanceStartup::default() }));
        }
        ops
    }

    /// Prints the plan also if the job fails, so that a script can see what the cluster refused.
    async fn run_with_json(&self, session: &mut Session, plan: Plan) -> Result<u8, Error> {
        let mut output = report::json(&plan);
        let id = follow::submit(session, self.opcodes(plan.op), &self.job).await?;
        output["job"] = json!(id);
        session.json(&output)?;
        if !self.job.submit {
            let job = follow::follow(session, id, true).await?;
            // It has the cluster's warnings about the images.
            for line in job.ops.iter().flat_map(|op| &op.log) {
                session.warn(&line.message);
            }
            follow::result(&job)?;
        }
        Ok(0)
    }

    fn refusal(&self, why: impl std::fmt::Display) -> Failure {
        invalid_input(format!("Cannot import {}: {why}.\nNothing was changed.", self.file.display()))
    }

    /// Combines the descriptor with the options, and with what is on the disks.
    async fn plan(&self, session: &mut Session, descriptor: &Path, mut machine: Machine) -> Result<Plan, Error> {
        let node = &image_source::local_node(session).await?;
        let instance_name = self.name.clone().unwrap_or_else(|| machine.name.clone());
        if instance_name.is_empty() {
            return Err(self.refusal("no host name can be derived from its name. Give one after the file").into());
        }
        let hv_changes = match &self.hypervisor_parameters {
            None => Changes::new(),
            Some(Named { name, settings }) if name == HYPERVISOR.name => {
                parameters::changes(Some(HYPERVISOR.parameters), settings)?
            }
            Some(_) => return Err(self.refusal("a machine can be imported only for the hypervisor kvm").into()),
        };
        let beparams = parameters::all_changes(Some(BACKEND), &self.backend_parameters)?;
        if self.no_nics {
            machine.nics.clear();
        }
        let disks =
            overrides::disks(&self.disk, machine.disks.len(), descriptor).map_err(|why| self.refusal(why.text))?;
        let nics = overrides::nics(&self.net, machine.nics.len()).map_err(|why| self.refusal(why.text))?;
        let given = Overrides { disks, nics, beparams, accept_doubtful: self.op.accept_doubtful };
        let draft = Draft::new(machine, node, given).map_err(|why| self.refusal(why))?;
        let (pnode, snode) = super::add::nodes(self.node.as_deref())?;
        let boot_disk = draft.boot_disk(self.boot_disk).map_err(|why| self.refusal(why))?;
        let cloud_init = self.cloud_init.request()?.filter(|request| request.enabled != Some(false));
        cloud_init::warn_of_unknown_format(session, cloud_init.as_ref());

        let inspection = self.inspect(session, draft.images()).await?;
        let convert = (self.convert || self.no_convert).then_some(self.convert);
        let base = InstanceCreate {
            instance_name,
            pnode,
            snode,
            disk_template: disk_template(self.disk_template.as_deref())?,
            cloud_init,
            start_now: self.start_now,
            tags: self.tags.iter().filter(|tag| !tag.is_empty()).cloned().collect(),
            ..self.op.clone()
        };
        Ok(draft.finish(inspection, Options { hvparams: hv_changes, boot_disk, convert }, base))
    }
}
