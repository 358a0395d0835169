//! `cardume cluster checklist`.

use protocol::checklist::{Item, Step};
use protocol::wire::requests;

use crate::error::Error;
use crate::screen::columns;
use crate::session::Session;

pub(super) async fn run(session: &mut Session, json: bool) -> Result<(), Error> {
    let checklist = session.client.ask(requests::Checklist).await?;
    if json {
        return session.json(&checklist);
    }
    session.say(columns(["Step", "State", "Command"], checklist.items.iter().map(row)).join("\n"))
}

fn row(item: &Item) -> [String; 3] {
    let check_key =
        format!("backup target check-key --key-file FILE {}", item.targets.first().map_or("NAME", String::as_str));
    let (title, command) = match item.step {
        Step::SecondServer => ("A second server", "setup --servers NAME=ADDRESS"),
        Step::Witness => ("A witness or a third server", "setup --witness NAME=ADDRESS"),
        Step::BackupTarget => ("A backup target", "backup target add --generate-key --key-file FILE NAME LOCATION"),
        Step::BackupKey => ("A checked copy of its key", check_key.as_str()),
        Step::Schedule => ("A schedule for all instances", "backup schedule set --every 1d --keep-daily 14 NAME"),
        Step::BootTest => (
            "A scheduled boot test that has passed",
            "backup schedule set --every 1d --keep-daily 14 --boot-test-every 1w NAME",
        ),
        Step::Alerts => ("An alert target", "alert add --webhook URL NAME"),
        Step::Drill => ("A drill that has passed", "drill"),
    };
    if item.done {
        [title, "done", ""].map(str::to_owned)
    } else {
        [title.into(), "open".into(), format!("cardume {command}")]
    }
}
