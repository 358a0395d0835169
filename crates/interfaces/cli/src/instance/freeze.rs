//! `gnt-instance freeze` and `thaw`.

use clap::Args;
use protocol::Opcode;
use protocol::op::{InstanceFreeze, InstanceThaw};

use crate::error::Error;
use crate::follow;
use crate::instances::Instances;
use crate::options::JobOptions;
use crate::session::Session;

#[derive(Args)]
pub(crate) struct FreezeArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: InstanceFreeze,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct ThawArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    job: JobOptions,
}

impl FreezeArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            follow::run(session, Opcode::InstanceFreeze(InstanceFreeze { instance_name, ..self.op }), &self.job).await
        };
        self.instances.each(session, "freeze", work).await
    }
}

impl ThawArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, instance_name: String| {
            follow::run(session, Opcode::InstanceThaw(InstanceThaw { instance_name }), &self.job).await
        };
        self.instances.each(session, "thaw", work).await
    }
}
