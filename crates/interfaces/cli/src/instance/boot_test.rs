//! `cardume instance test-boot`.

use clap::Args;
use protocol::op::InstanceTestBoot;
use protocol::op::replies::Evidence;

use crate::error::Error;
use crate::follow;
use crate::instances::Instances;
use crate::options::JobOptions;
use crate::session::Session;

#[derive(Args)]
pub(crate) struct TestBootArgs {
    #[command(flatten)]
    instances: Instances,
    #[command(flatten)]
    op: InstanceTestBoot,
    /// Print the result as JSON
    #[arg(long, conflicts_with_all = ["print_jobid", "submit"])]
    json: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl TestBootArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let work = async |session: &mut Session, name: String| self.test(session, name).await;
        self.instances.each(session, "test-boot", work).await
    }

    async fn test(&self, session: &mut Session, instance_name: String) -> Result<u8, Error> {
        let op = InstanceTestBoot { instance_name, ..self.op };
        let result = if self.json {
            let result = follow::for_json(session, op, &self.job).await?;
            session.json(&result)?;
            result
        } else {
            follow::one(session, op, &self.job).await?
        };
        // The job succeeds, because an import goes on to start the instance.
        let is_unproven = result.is_some_and(|booted| booted.evidence == Evidence::Writes);
        Ok(if is_unproven { protocol::EXIT_UNPROVEN } else { 0 })
    }
}
