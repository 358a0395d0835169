//! `gnt-instance rename`, `reinstall`, `recreate-disks`, `move`, `change-group` and `batch-create`.

use clap::Args;
use protocol::op::{
    InstanceChangeGroup, InstanceMove, InstanceRecreateDisks, InstanceReinstall, InstanceRename, OpId, RecreatedDisk,
};
use protocol::{ErrorCode, Failure, Opcode};
use serde_json::Value;

use super::power::Selection;
use crate::error::Error;
use crate::instances::Instances;
use crate::options::{self, JobOptions};
use crate::parameters::{self, Named, Setting, Settings};
use crate::session::Session;
use crate::{confirm, follow, tags, usage};

#[derive(Args)]
pub(crate) struct RenameArgs {
    /// Name of the instance, and the new name
    #[arg(value_name = "INSTANCE NAME", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    op: InstanceRename,
    #[command(flatten)]
    job: JobOptions,
}

impl RenameArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [instance_name, new_name] = usage::exactly("rename", self.args)?;
        let op =
            InstanceRename { new_name, ip_check: self.op.ip_check && self.op.name_check, instance_name, ..self.op };
        follow::run(session, Opcode::InstanceRename(op), &self.job).await
    }
}

#[derive(Args)]
pub(crate) struct ReinstallArgs {
    #[command(flatten)]
    selection: Selection,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Parameters for the OS scripts. Example: -O filesystem=ext4
    #[arg(short = 'O', long, value_name = "PARAMETERS", value_parser = parameters::settings)]
    os_parameters: Vec<Settings>,
    /// Overwrite the first disk with an image instead: a file on this node, a URL, or an image of the library
    #[arg(long, value_name = "FILE|URL|NAME", conflicts_with = "os_type")]
    image: Option<String>,
    /// Checksum of the --image as it is, as sha256:HEX or sha512:HEX; required for a URL
    #[arg(long, value_name = "CHECKSUM", requires = "image")]
    checksum: Option<String>,
    #[command(flatten)]
    hidden: parameters::HiddenParameters,
    #[command(flatten)]
    op: InstanceReinstall,
    #[command(flatten)]
    job: JobOptions,
}

impl ReinstallArgs {
    pub(super) async fn run(mut self, session: &mut Session) -> Result<u8, Error> {
        let osparams = parameters::all(None, &self.os_parameters)?;
        let (private, secret) = self.hidden.values()?;
        let mut image =
            self.image.as_deref().map(|text| crate::image_source::source(text, self.checksum.clone())).transpose()?;
        crate::image_source::locate(session, image.as_mut()).await?;
        let op = |instance_name| {
            Opcode::InstanceReinstall(InstanceReinstall {
                image: image.clone(),
                osparams: osparams.clone(),
                osparams_private: private.clone(),
                osparams_secret: secret.clone(),
                instance_name,
                ..self.op.clone()
            })
        };
        // As in Ganeti, --force alone never erases several instances.
        let (names, several) = self.selection.confirmed(session, "reinstall", false, &self.job).await?;
        let ops = Vec::from_iter(names.iter().cloned().map(op));
        let question = "The operating system will be reinstalled, and all data on the disks may be lost. Continue?";
        confirm::loss(session, self.force, ops.clone(), &mut self.job, Some(question)).await?;
        let work = names.into_iter().zip(ops).map(|(name, op)| (name, vec![op])).collect();
        Ok(u8::from(follow::each(session, work, &self.job, several).await? > 0))
    }
}

#[derive(Args)]
pub(crate) struct RecreateArgs {
    #[command(flatten)]
    instances: Instances,
    /// Only this disk; may be repeated. Example: --disk 0:size=4g
    #[arg(long, value_name = "INDEX[:size=SIZE]", value_parser = parameters::named)]
    disk: Vec<Named>,
    /// New nodes for the instance. Example: -n node02:node03
    #[arg(short, long, value_name = "NODE[:NODE]")]
    node: Option<String>,
    /// Don't ask for confirmation on a terminal
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

fn recreated(Named { name, settings }: &Named) -> Result<(usize, RecreatedDisk), Error> {
    let wrong = |text: String| Error::from(Failure::refused(ErrorCode::WrongInput, text));
    let index = name.parse().map_err(|_| wrong(format!("Invalid disk index '{name}'")))?;
    let mut disk = RecreatedDisk::default();
    for (key, setting) in &settings.0 {
        match (key.as_str(), setting) {
            ("size", Setting::Value(text)) => {
                disk.size = Some(options::size(text).map_err(|why| wrong(format!("Invalid size '{text}': {why}")))?);
            }
            _ => return Err(wrong(format!("Only the size of a disk can be changed, not '{key}'"))),
        }
    }
    Ok((index, disk))
}

impl RecreateArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let mut job = self.job.clone();
            let op = InstanceRecreateDisks {
                instance_name,
                disks: self.disk.iter().map(recreated).collect::<Result<_, _>>()?,
                nodes: self.node.iter().flat_map(|nodes| nodes.split(':')).map(str::to_owned).collect(),
            };
            let op = Opcode::InstanceRecreateDisks(op);
            if self.instances.need_consent(session) {
                let question = "The disks will be replaced by empty ones. Continue?";
                confirm::loss(session, self.force, [op.clone()], &mut job, Some(question)).await?;
            }
            follow::run(session, op, &job).await
        };
        self.instances.each(session, "recreate-disks", work).await
    }
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    instances: Instances,
    /// Don't ask for confirmation
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceMove,
    #[command(flatten)]
    job: JobOptions,
}

impl MoveArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let question =
                format!("Instance {instance_name} will be moved. This requires a shutdown of the instance. Continue?");
            let op = Opcode::InstanceMove(InstanceMove { instance_name, ..self.op.clone() });
            confirm::change(session, self.force, &op, &self.job, &question).await?;
            follow::run(session, op, &self.job).await
        };
        self.instances.each(session, "move", work).await
    }
}

#[derive(Args)]
pub(crate) struct GroupArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: InstanceChangeGroup,
    #[command(flatten)]
    job: JobOptions,
}

impl GroupArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            let op = InstanceChangeGroup { instance_name: instance_name.clone(), ..self.op.clone() };
            match follow::submitting(session, op, &self.job).await? {
                Some((_, 0)) => session.say(format_args!("Instance '{instance_name}' successfully relocated."))?,
                Some(_) => return Ok(1),
                None => {}
            }
            Ok(0)
        };
        self.instances.each(session, "change-group", work).await
    }
}

#[derive(Args)]
pub(crate) struct BatchArgs {
    /// JSON file with a list of instances; - reads standard input
    #[arg(value_name = "FILE", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Don't ask if this reduces protection
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl BatchArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let [file] = usage::exactly("batch-create", self.args)?;
        session.is_confirmed = self.force;
        let text = tags::read(session, &file)?;
        let wrong = |why: String| Error::message(format!("Can't parse the instance definition file: '{file}': {why}"));
        let list: Value = serde_json::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        let parameters = [("instances".to_owned(), list)].into_iter().collect();
        let op = Opcode::read(OpId::InstanceMultiAlloc.as_str(), parameters).map_err(|failure| wrong(failure.text))?;
        let Opcode::InstanceMultiAlloc(op) = op else { unreachable!("it was read by that name") };
        match follow::submitting(session, op, &self.job).await? {
            Some((_, failed)) => Ok(u8::from(failed > 0)),
            None => Ok(0),
        }
    }
}
