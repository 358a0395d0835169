//! `cardume backup tests` and `cardume backup picture`.

use std::path::PathBuf;

use clap::Args;
use data_encoding::BASE64;
use model::backup::BootVerdict;
use protocol::backups::short_id;
use protocol::boot_test::BootTestInfo;
use protocol::format::date_time;
use protocol::op::duration_text;
use protocol::wire::requests;
use serde_json::json;

use crate::error::Error;
use crate::screen::columns;
use crate::session::Session;

pub(super) async fn list(session: &mut Session, json: bool) -> Result<(), Error> {
    let tests = session.client.ask(requests::BootTests).await?;
    if json {
        return session.json(&tests);
    }
    if tests.is_empty() {
        return session.say(
            "No backup has been booted, or is about to be. See --boot-test-every of 'cardume backup schedule set'.",
        );
    }
    let zone = session.zone();
    let row = |BootTestInfo { instance, last, due, overdue }| {
        let due = due.map_or("-".into(), |due| date_time(due, &zone)) + if overdue { " (overdue)" } else { "" };
        let Some(last) = last else {
            return [instance, "-".into(), "-".into(), "-".into(), due, "not tested yet".into()];
        };
        let verdict = match last.verdict {
            BootVerdict::Passed => "passed",
            BootVerdict::Unknown => "unknown",
            BootVerdict::Failed => "failed",
        };
        let result = format!("{verdict}: {}", last.text.replace(char::is_control, " "));
        let took = duration_text(last.duration_s.max(1));
        [instance, date_time(last.at, &zone), short_id(&last.backup).into(), took, due, result]
    };
    let heading = ["Instance", "Last test", "Backup", "Took", "Next due", "Result"];
    session.say(columns(heading, tests.into_iter().map(row)).join("\n"))
}

#[derive(Args)]
pub(crate) struct PictureArgs {
    /// The instance or standby copy that was tested
    instance: String,
    /// The PNG file to create
    file: PathBuf,
    /// Replace the file if it exists
    #[arg(short, long)]
    force: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn picture(session: &mut Session, args: PictureArgs) -> Result<(), Error> {
    let PictureArgs { instance, file, force, json } = args;
    let path = file.display().to_string();
    if !force && file.symlink_metadata().is_ok() {
        return Err(Error::message(format!("{path} exists. Name another file, or add --force")));
    }
    let picture = session.client.ask(requests::BootTestPicture { name: instance }).await?;
    let png = BASE64.decode(picture.png.as_bytes());
    let png = png.map_err(|error| Error::message(format!("The picture can't be read: {error}")))?;
    std::fs::write(&file, png).map_err(|error| Error::message(format!("Cannot write {path}: {error}")))?;
    if json { session.json(&json!({ "file": path })) } else { session.say(format_args!("The picture is in {path}.")) }
}
