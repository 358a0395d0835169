//! `cardume instance test-boot`.

use clap::Args;
use protocol::Opcode;
use protocol::op::{DEFAULT_BOOT_TIMEOUT, InstanceTestBoot};

use crate::error::Error;
use crate::follow;
use crate::options::JobOptions;
use crate::session::Session;

#[derive(Args)]
pub(crate) struct TestBootArgs {
    /// Name of the instance
    #[arg(value_name = "INSTANCE")]
    instance_name: String,
    /// Seconds that the clone may take to boot
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_BOOT_TIMEOUT)]
    boot_timeout: u32,
    /// Print the result as JSON
    #[arg(long, conflicts_with_all = ["print_jobid", "submit"])]
    json: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl TestBootArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let op = Opcode::InstanceTestBoot(InstanceTestBoot {
            instance_name: self.instance_name,
            timeout: self.boot_timeout,
        });
        if !self.json {
            return follow::run(session, op, &self.job).await;
        }
        let result = follow::for_json(session, op, &self.job).await?;
        session.json(&result.unwrap_or_default())?;
        Ok(0)
    }
}
