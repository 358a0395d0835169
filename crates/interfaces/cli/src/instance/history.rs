//! `cardume instance history`: an instance's own events, and who caused them.

use clap::Args;
use protocol::format::date_time;
use protocol::timeline::TimelineEvent;
use protocol::wire::requests;

use crate::error::Error;
use crate::instances::Instances;
use crate::screen::columns;
use crate::session::Session;

pub(super) const HELP: &str = "\
The oldest event is first. The cluster keeps 100 events of each instance, also after a rename and after their jobs
were archived. 'cardume job info' shows the details of a job, and 'cardume why' the reasons for a takeover.

EXAMPLES
  cardume instance history vm1";

#[derive(Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    instances: Instances,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl HistoryArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        self.instances
            .each(session, "history", async |session: &mut Session, name| self.show(session, name).await)
            .await
    }

    async fn show(&self, session: &mut Session, name: String) -> Result<u8, Error> {
        let report = session.client.ask(requests::InstanceHistory { name }).await?;
        let zone = session.zone();
        let row = |event: &TimelineEvent| {
            let times = if event.times > 1 { format!(" ({} times)", event.times) } else { String::new() };
            [
                date_time(event.at, &zone),
                event.user.clone().unwrap_or("-".into()),
                event.job.map_or("-".into(), |job| job.to_string()),
                format!("{}{times}", event.text),
            ]
        };
        if self.json {
            session.json(&report)?;
        } else if report.events.is_empty() {
            session.say("No events are recorded.")?;
        } else {
            session.say(columns(["Time", "User", "Job", "Event"], report.events.iter().map(row)).join("\n"))?;
            if report.dropped > 0 {
                session
                    .say(format!("{} older event(s) of the most frequent types are no longer kept.", report.dropped))?;
            }
        }
        Ok(0)
    }
}
