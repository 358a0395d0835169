//! `cardume instance cdrom`: shorthands for changing `cdrom_image_path` and `cdrom2_image_path`.

use clap::{Args, Subcommand};
use model::ParamValue;
use model::image::{CDROMS, PREFIX};
use protocol::Opcode;
use protocol::op::InstanceSetParams;

use crate::error::Error;
use crate::instances::Instances;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{follow, image_source};

pub(super) const EXAMPLES: &str = "\
A running guest sees the change at once. The CD stays in the drive across restarts, migrations and takeovers.

EXAMPLES
  cardume instance cdrom insert vm1 installer
  cardume instance cdrom insert --drive 2 vm1 ./drivers.iso
  cardume instance cdrom eject vm1";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Put an ISO image into a drive, replacing any CD there
    #[command(after_help = EXAMPLES)]
    Insert {
        /// Name of the instance
        #[arg(value_name = "INSTANCE")]
        instance: String,
        /// An image of the library, or a file on this node, which is added to the library first
        #[arg(value_name = "NAME|FILE")]
        image: String,
        #[command(flatten)]
        options: Options,
    },
    /// Empty a drive, even if the guest has locked it
    #[command(after_help = EXAMPLES)]
    Eject {
        #[command(flatten)]
        instances: Instances,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Args)]
pub(crate) struct Options {
    /// The drive, 1 or 2
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    drive: u8,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Insert { instance, image, options } => {
                let (name, add) = image_source::cdrom(session, &image).await?;
                options.change(session, instance, format!("{PREFIX}{name}"), add).await
            }
            Command::Eject { instances, options } => {
                let work = async |session: &mut Session, name| options.change(session, name, String::new(), None).await;
                instances.each(session, "eject", work).await
            }
        }
    }
}

impl Options {
    /// Sets the drive's parameter to `value`, after `add` has put the image into the library.
    async fn change(
        &self,
        session: &mut Session,
        name: String,
        value: String,
        add: Option<Opcode>,
    ) -> Result<u8, Error> {
        let hvparams = [(CDROMS[usize::from(self.drive) - 1].to_owned(), Some(ParamValue::Text(value)))].into();
        let change = InstanceSetParams { instance_name: name.clone(), hvparams, ..InstanceSetParams::default() };
        let mut ops: Vec<Opcode> = add.into_iter().collect();
        // A dry run adds no image that the change could name.
        if ops.is_empty() || !self.job.dry_run {
            ops.push(Opcode::InstanceSetParams(Box::new(change)));
        }
        let result = follow::together(session, ops, &self.job).await?;
        if !self.job.dry_run {
            follow::changed(session, "instance", &name, follow::read(result)?)?;
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_usage_error_names_what_is_missing() {
        let error = |line: &str| {
            let args = line.split(' ').map(Into::into).collect();
            let tool = crate::usage::definition::<crate::instance::Command>("gnt-instance");
            crate::usage::parse(tool, "gnt-instance", args).err().unwrap().to_string()
        };
        assert!(error("cdrom").contains("choose from insert, eject"), "{}", error("cdrom"));
        let text = error("cdrom insert vm1");
        assert!(text.contains("gnt-instance cdrom insert ") && text.ends_with("provided: <NAME|FILE>"), "{text}");
    }
}
