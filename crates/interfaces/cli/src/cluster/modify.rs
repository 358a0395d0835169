//! `gnt-cluster modify`.

use clap::Args;
use model::params::{BACKEND, NIC};
use model::policy::Policy;
use protocol::Opcode;
use protocol::op::ClusterSetParams;
use protocol::wire::requests;
use serde_json::Value;

use super::{disk_parameters, template};
use crate::error::{Error, invalid_input};
use crate::options::{JobOptions, NodeParameters};
use crate::parameters::{self, Named, Settings};
use crate::policy::{self, PolicyArgs, SplitArgs, StandardArgs};
use crate::session::Session;
use crate::{confirm, follow, usage};

#[derive(Args)]
pub(crate) struct ModifyArgs {
    /// Parameters of a disk template. Example: -D drbd:verify-interval=14
    #[arg(short = 'D', long, value_name = "TEMPLATE:PARAMETERS", value_parser = parameters::named)]
    disk_parameters: Vec<Named>,
    /// Default hypervisor parameters. Example: -H kvm:kernel_path=/boot/vmlinuz
    #[arg(short = 'H', long, value_name = "NAME:PARAMETERS", value_parser = parameters::named)]
    hypervisor_parameters: Vec<Named>,
    /// Default backend parameters, such as memory and vCPUs. Example: -B memory=256,vcpus=1
    #[arg(short = 'B', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    backend_parameters: Vec<Settings>,
    /// Default NIC parameters. Example: -N link=br1
    #[arg(short = 'N', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    nic_parameters: Vec<Settings>,
    /// Enabled disk templates, the default one first. Example: --enabled-disk-templates=drbd,file
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    enabled_disk_templates: Option<Vec<String>>,
    /// Don't ask if this reduces protection, or shortens the audit trail
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    standard: StandardArgs,
    #[command(flatten)]
    split: SplitArgs,
    #[command(flatten)]
    op: ClusterSetParams,
    #[command(flatten)]
    parameters: NodeParameters,
    #[command(flatten)]
    job: JobOptions,
    #[arg(hide = true)]
    args: Vec<String>,
}

impl ModifyArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        usage::none("modify", &self.args)?;
        session.is_confirmed = self.force;
        let hvparams = parameters::hypervisor_changes(&self.hypervisor_parameters)?;
        let templates = self.enabled_disk_templates.map(|names| names.iter().map(|name| template(name)).collect());
        let mut ipolicy = self.policy.change()?;
        self.standard.add_to(&mut ipolicy)?;
        if !self.split.is_empty() {
            let settings: Value = session.client.ask(requests::ClusterSettings).await?;
            let current: Policy = policy::read(&settings["ipolicy"])?;
            self.split.add_to(&mut ipolicy, &current.minmax)?;
        }
        let op = ClusterSetParams {
            ipolicy: Box::new(ipolicy),
            hvparams,
            beparams: parameters::all_changes(Some(BACKEND), &self.backend_parameters)?,
            nicparams: parameters::all_changes(Some(NIC), &self.nic_parameters)?,
            diskparams: disk_parameters(&self.disk_parameters)?,
            ndparams: self.parameters.changes()?,
            enabled_disk_templates: templates.transpose()?,
            ..self.op
        };
        if op == ClusterSetParams::default() {
            let text = "Please give at least one of the parameters.";
            return Err(invalid_input(text).into());
        }
        if let Some(days) = op.settings.audit_days.filter(|_| op.settings.check().is_ok()) {
            let settings: Value = session.client.ask(requests::ClusterSettings).await?;
            if settings["audit_days"].as_u64().is_some_and(|before| before > u64::from(days)) {
                let question = format!("The audit trail's records of over {days} days ago will be deleted. Continue?");
                confirm::confirm(session, self.force || self.job.dry_run, &question, "--force")?;
            }
        }
        follow::run(session, Opcode::ClusterSetParams(Box::new(op)), &self.job).await
    }
}
