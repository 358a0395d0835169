//! A site's own program, run without a shell or arguments.

use std::collections::BTreeSet;
use std::process::Stdio;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use protocol::alerts::Message;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::{Error, SHORT_TEXT_SIZE, first_lines, shortened};

/// The same as for hooks.
const PATH: &str = "/sbin:/bin:/usr/sbin:/usr/bin";

/// The leader of a process group. Unless it has been reaped, the group is killed when this is dropped.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        // The group may just have exited.
        let _ = self.0.id().map(|pid| killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL));
    }
}

/// Runs the program with the message on its standard input. Its standard error goes to the daemon log, and not into
/// the error: it may quote the program's own secrets.
pub(crate) async fn run(program: &str, message: &Message) -> Result<(), Error> {
    let json = serde_json::to_string(message).map_err(Error::new)? + "\n";
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).envs(variables(message)).current_dir("/").process_group(0);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut group = Group(child.map_err(|error| Error::new(format!("the program can't be run: {error}")))?);
    if let Some(mut input) = group.0.stdin.take() {
        // The program need not read it.
        let _ = input.write_all(json.as_bytes()).await;
    }
    match group.0.wait().await.map_err(Error::new)? {
        status if status.success() => Ok(()),
        status => Err(Error::new(format!("the program failed ({status})"))),
    }
}

fn variables(message: &Message) -> [(&'static str, String); 7] {
    let lines = |values: BTreeSet<&str>| first_lines(&Vec::from_iter(values).join("\n"), SHORT_TEXT_SIZE).to_owned();
    let items = || message.items.iter();
    [
        ("CARDUME_ALERT_CLUSTER", message.cluster.clone()),
        ("CARDUME_ALERT_SEVERITY", message.severity.map_or("", |it| it.as_str()).into()),
        ("CARDUME_ALERT_SUBJECT", message.subject.clone()),
        ("CARDUME_ALERT_TEXT", shortened(&message.text, SHORT_TEXT_SIZE)),
        ("CARDUME_ALERT_CODES", lines(items().map(|item| item.code.as_str()).collect())),
        ("CARDUME_ALERT_NAMES", lines(items().map(|item| item.name.as_str()).collect())),
        ("CARDUME_ALERT_TAGS", lines(items().flat_map(|item| &item.tags).map(String::as_str).collect())),
    ]
}
