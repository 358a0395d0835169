//! `cardume instance history`: an instance's own events, and who caused them.

use clap::Args;
use protocol::ErrorCode;
use protocol::audit::AuditTrail;
use protocol::format::date_time;
use protocol::timeline::TimelineEvent;
use protocol::wire::requests;

use crate::client::CallError;
use crate::error::Error;
use crate::instances::Instances;
use crate::screen::columns;
use crate::session::Session;

pub(super) const HELP: &str = "\
The oldest event is first. The cluster keeps 100 events of each instance, also after a rename and after their jobs
were archived. 'cardume job info' shows the details of a job, and 'cardume why' the reasons for a takeover.
For a removed instance it shows the audit trail, as 'cardume audit --object' does.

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
        let report = match session.client.ask(requests::InstanceHistory { name: name.clone() }).await {
            Ok(report) => report,
            Err(error) if !self.json && was_removed(session, &error, &name).await => {
                session.warn(format_args!("No instance is called '{name}' now. The audit trail has:"));
                return crate::audit::Tool::of_object(name).run(session).await;
            }
            Err(error) => return Err(error.into()),
        };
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

/// Returns whether an unknown name is that of an earlier instance, as far as this user may read the audit trail.
async fn was_removed(session: &Session, error: &CallError, name: &str) -> bool {
    if !matches!(error, CallError::Refused(failure) if failure.code == Some(ErrorCode::UnknownEntity)) {
        return false;
    }
    let Ok(page) = session.client.ask(AuditTrail { object: Some(name.into()), ..AuditTrail::default() }).await else {
        return false;
    };
    page.records.iter().flat_map(|record| &record.objects).any(|object| object.name == name && object.uuid.is_some())
}
