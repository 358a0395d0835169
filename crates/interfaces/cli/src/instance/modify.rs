//! `gnt-instance modify`.

use clap::Args;
use model::DiskTemplate;
use model::params::{BACKEND, DELETION_PROTECTION};
use protocol::Opcode;
use protocol::op::{InstanceSetParams, ListAction};

use super::cloud_init::{self, CloudInitArgs};
use crate::error::Error;
use crate::instances::Instances;
use crate::options::{JobOptions, disk_template, template};
use crate::parameters::{self, Named, Settings};
use crate::session::Session;
use crate::{confirm, devices, follow};

#[derive(Args)]
pub(crate) struct ModifyArgs {
    #[command(flatten)]
    instances: Instances,
    /// Backend parameters, such as memory (MiB, or with a unit) and vCPUs; -name or name=default restores the cluster's
    /// value. Example: -B memory=512,-vcpus
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings, allow_hyphen_values = true)]
    backend_parameters: Vec<Settings>,
    /// Hypervisor parameters, in the same syntax. Example: -H kernel_args=ro
    #[arg(short = 'H', long, value_name = "PARAMETERS", value_parser = parameters::settings, allow_hyphen_values = true)]
    hypervisor_parameters: Vec<Settings>,
    /// Parameters for the OS scripts, in the same syntax. Example: -O filesystem=ext4
    #[arg(short = 'O', long, value_name = "PARAMETERS", value_parser = parameters::settings, allow_hyphen_values = true)]
    os_parameters: Vec<Settings>,
    /// Like -O, but stored encrypted and never displayed. Example: --os-parameters-private root_password=@FILE
    #[arg(long, value_name = "PARAMETERS", value_parser = parameters::settings, allow_hyphen_values = true)]
    os_parameters_private: Vec<Settings>,
    /// Add, remove or modify a NIC, by index (-1 is the last), name or UUID; may be repeated. Examples: --net add:ip=10.0.0.13, --net
    /// 0:link=br1, --net 0:remove
    #[arg(long, value_name = "INDEX:CHANGE", value_parser = parameters::named, allow_hyphen_values = true)]
    net: Vec<Named>,
    /// Apply NIC, disk and vCPU changes only at the guest's next start
    #[arg(long)]
    no_hotplug: bool,
    /// Hot-plug NIC, disk and vCPU changes (the default)
    #[arg(long, conflicts_with = "no_hotplug")]
    hotplug: bool,
    /// Add (with a size) or remove a disk, or change its name or mode (rw, ro), by index, name or UUID; may be repeated. Examples: --disk
    /// add:size=4g,pool=hdd, --disk 1:remove, --disk 0:name=data,mode=ro
    #[arg(long, value_name = "INDEX:CHANGE", value_parser = parameters::named, allow_hyphen_values = true)]
    disk: Vec<Named>,
    /// Balloon the running guest to this memory size, between its minmem and maxmem. Example: -m 512
    #[arg(short = 'm', long, value_name = "SIZE", value_parser = memory)]
    runtime_memory: Option<u64>,
    /// Mark the instance offline: it cannot be started, and no memory is reserved for it
    #[arg(long)]
    offline: bool,
    /// Mark an offline instance as stopped, so that it can be started again
    #[arg(long, conflicts_with = "offline")]
    online: bool,
    /// Convert the disks to this template; the instance must be stopped. Example: -t drbd -n node02
    #[arg(short = 't', long, value_name = "TEMPLATE", value_parser = template())]
    disk_template: Option<String>,
    /// Remove a disk without asking for confirmation on a terminal
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    cloud_init: CloudInitArgs,
    #[command(flatten)]
    op: InstanceSetParams,
    #[command(flatten)]
    job: JobOptions,
}

fn memory(text: &str) -> Result<u64, &'static str> {
    model::params::input::size(text).ok_or("expected a size such as 256, 256m or 1g")
}

impl ModifyArgs {
    pub(super) async fn run(self: Box<Self>, session: &mut Session) -> Result<u8, Error> {
        parameters::warn_of_small_sizes(
            session,
            self.backend_parameters.iter().chain(self.disk.iter().map(|it| &it.settings)),
        );
        // Once for all instances, since it may read standard input.
        let change = self.change()?;
        cloud_init::warn_of_unknown_format(session, change.cloud_init.as_ref());
        let work = async |session: &mut Session, instance_name: String| {
            self.submit(session, InstanceSetParams { instance_name, ..change.clone() }).await
        };
        self.instances.each(session, "modify", work).await
    }

    async fn submit(&self, session: &mut Session, change: InstanceSetParams) -> Result<u8, Error> {
        let (mut job, force, name) = (self.job.clone(), self.force, change.instance_name.clone());
        let removes_disk = change.disks.iter().any(|disk| disk.action == ListAction::Remove);
        let is_immediate = is_immediate(&change);
        let op = Box::new(change);
        if removes_disk && self.instances.need_consent(session) {
            let question = "All data on the removed disks will be lost. Continue?";
            confirm::loss(session, force, [Opcode::InstanceSetParams(op.clone())], &mut job, Some(question)).await?;
        }
        session.is_confirmed |= force;
        let result = follow::one(session, op, &job).await?;
        if follow::changed(session, "instance", &name, result)? && !is_immediate {
            session.say(format!(
                "Most parameters take effect only when the cluster next starts or reboots the instance; a reboot from \
                 within the guest is not enough. 'cardume instance info {name}' shows what is pending.",
            ))?;
        }
        Ok(0)
    }

    /// Builds the opcode's parameters, except for the instance.
    fn change(&self) -> Result<InstanceSetParams, Error> {
        let disk_template = disk_template(self.disk_template.as_deref())?;
        if disk_template.is_some_and(DiskTemplate::is_mirrored) && self.op.remote_node.is_none() {
            return Err(Error::message(
                "Changing the disk template to a mirrored one requires specifying a secondary node",
            ));
        }
        let change = InstanceSetParams {
            hvparams: parameters::hvparams(&self.hypervisor_parameters)?,
            beparams: parameters::all_changes(Some(BACKEND), &self.backend_parameters)?,
            osparams: parameters::all_changes(None, &self.os_parameters)?,
            osparams_private: parameters::private_changes(&self.os_parameters_private)?,
            cloud_init: self.cloud_init.request()?,
            nics: devices::nic_changes(&self.net)?,
            disks: devices::disk_changes(&self.disk)?,
            hotplug: if self.no_hotplug { Some(false) } else { self.hotplug.then_some(true) },
            runtime_mem: self.runtime_memory,
            offline: if self.offline { Some(true) } else { self.online.then_some(false) },
            disk_template,
            ..self.op.clone()
        };
        let nothing = InstanceSetParams {
            ignore_ipolicy: change.ignore_ipolicy,
            no_ip_check: change.no_ip_check,
            hotplug: change.hotplug,
            ..InstanceSetParams::default()
        };
        if change == nothing {
            return Err(Error::message("Please give at least one of the parameters."));
        }
        Ok(change)
    }
}

/// Whether a change has only parts that a running guest gets at once.
fn is_immediate(change: &InstanceSetParams) -> bool {
    let mut rest = InstanceSetParams {
        instance_name: String::new(),
        hotplug: None,
        runtime_mem: None,
        notes: None,
        notes_revision: None,
        ..change.clone()
    };
    for key in [model::hv_key!(ft), model::hv_key!(ft_interval), model::hv_key!(ft_written)] {
        rest.hvparams.remove(key);
    }
    rest.beparams.remove(DELETION_PROTECTION);
    rest.beparams.remove(model::params::TEMPLATE);
    rest == InstanceSetParams::default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use model::ParamValue;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        modify: ModifyArgs,
    }

    fn change(words: &[&str]) -> Result<InstanceSetParams, Error> {
        Line::try_parse_from(std::iter::once(&"modify").chain(words)).unwrap().modify.change()
    }

    #[test]
    fn changes_are_read() {
        let changed =
            change(&["-B", "memory=128,-vcpus", "-H", "-acpi,kernel_args=ro", "--net", "-1:remove", "--online", "vm1"])
                .unwrap();
        assert_eq!(changed.beparams["memory"], Some(ParamValue::Int(128)));
        assert_eq!(changed.beparams["vcpus"], None);
        assert_eq!(changed.hvparams["acpi"], None);
        assert_eq!(changed.hvparams["kernel_args"], Some(ParamValue::Text("ro".into())));
        assert_eq!(changed.nics[0].index, protocol::op::DeviceId::Index(-1));
        assert_eq!(changed.offline, Some(false));
    }

    #[test]
    fn disks_are_converted() {
        let changed = change(&["-t", "drbd", "-n", "node02", "vm1"]).unwrap();
        assert_eq!((changed.disk_template, changed.remote_node.as_deref()), (Some(DiskTemplate::Drbd), Some("node02")));
        assert_eq!(change(&["-t", "file", "vm1"]).unwrap().disk_template, Some(DiskTemplate::File));
        let refused = change(&["-t", "drbd", "vm1"]).unwrap_err();
        assert!(refused.to_string().contains("requires specifying a secondary node"));
    }

    #[test]
    fn no_change_is_an_error() {
        assert_eq!(change(&["vm1"]).unwrap_err().to_string(), "Please give at least one of the parameters.");
        assert!(matches!(change(&["-B", "nosuchparam=1", "vm1"]), Err(Error::Parameter(_))));
    }
}
