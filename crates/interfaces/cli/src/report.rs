//! `cardume report`: writes the daemons' report parts into one archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use flate2::Compression;
use flate2::write::GzEncoder;
use protocol::report::ReportPart;
use protocol::wire::requests;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::{CallError, Client};
use crate::error::Error;
use crate::session::Session;

/// How many nodes are asked at once.
const CONCURRENT_NODES: usize = 8;

const HELP: &str = "\
The archive has the versions, status, history, events, jobs, drills and configuration of the cluster, and each node's
hardware, findings of 'cardume doctor' and daemon log. Secrets are removed; names, addresses and parameters are not.
Nothing is sent anywhere.

Run it as root on a master candidate. It needs no master, and names whatever it could not collect.

EXAMPLES
  cardume report
  cardume report --output /tmp/report.tar.gz
  cardume report --bench disk.json --bench backup.json";

/// Write an archive without secrets, for asking for help
#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) struct Tool {
    /// The file to create [default: cardume-report-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Add a file that 'cardume bench --json' has written; may be repeated
    #[arg(long, value_name = "FILE")]
    bench: Vec<PathBuf>,
    /// Print the file's name and what is missing as JSON
    #[arg(long)]
    json: bool,
}

impl Tool {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let now = jiff::Timestamp::now();
        let directory = now.strftime("cardume-report-%Y%m%dT%H%M%SZ").to_string();
        let path = self.output.unwrap_or_else(|| format!("{directory}.tar.gz").into());
        let name = path.display().to_string();
        let failed = |error: io::Error| {
            Error::message(format!("Cannot write {name}: {error}. No report was made; name another file with --output"))
        };
        let benchmarks = self.bench.iter().map(|path| benchmark(path)).collect::<Result<Vec<_>, _>>()?;
        let mut cluster: ReportPart = session.client.ask(requests::Report { node: None }).await?;
        if !benchmarks.is_empty() {
            cluster.files.insert("benchmarks.json".into(), format!("{:#}\n", Value::Array(benchmarks)));
        }
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let archive = Archive { tar, directory, now, missing: BTreeMap::new() };
        let missing = archive.fill(&session.client, cluster).await.map_err(|error| {
            // The error that matters is the first.
            let _ = std::fs::remove_file(&path);
            failed(error)
        })?;
        if self.json {
            return session.json(&json!({"file": name, "missing": missing})).map(|()| 0);
        }
        session.say(format_args!("Wrote {name}."))?;
        for (path, why) in &missing {
            session.say(format_args!("Missing {path}: {}", why.replace(char::is_control, " ")))?;
        }
        session.say(
            "Secrets were removed. Names, addresses and parameters remain: look through it before you share it.",
        )?;
        Ok(0)
    }
}

/// Reads the results of a benchmark. Nothing removes secrets from them, so any other file is refused.
fn benchmark(path: &Path) -> Result<Value, Error> {
    let name = path.display().to_string();
    let refused = |why: String| {
        Error::message(format!("Cannot add {name}: {why}. No report was made; name a file of 'cardume bench --json'"))
    };
    let file = File::open(path).map_err(|error| refused(error.to_string()))?;
    let results = serde_json::from_reader::<_, Value>(io::BufReader::new(file)).ok();
    let results = results.filter(|results| results["machine"].is_string());
    let results = results.ok_or_else(|| refused("it does not have the results of a benchmark".into()))?;
    Ok(json!({"file": name, "results": results}))
}

struct Archive {
    tar: tar::Builder<GzEncoder<File>>,
    /// The directory that contains all entries.
    directory: String,
    now: jiff::Timestamp,
    /// Why a path is not in the archive.
    missing: BTreeMap<String, String>,
}

impl Archive {
    /// Writes the whole archive, and returns what is missing.
    async fn fill(mut self, client: &Client, mut cluster: ReportPart) -> io::Result<BTreeMap<String, String>> {
        let mut nodes = std::mem::take(&mut cluster.nodes).into_iter();
        self.add_part("cluster".into(), Ok(cluster))?;
        let mut asked = JoinSet::new();
        loop {
            for node in nodes.by_ref().take(CONCURRENT_NODES - asked.len()) {
                let (client, directory) = (client.clone(), format!("nodes/{node}"));
                asked.spawn(async move { (directory, client.ask(requests::Report { node: Some(node) }).await) });
            }
            let Some((directory, part)) = asked.join_next().await.transpose()? else { break };
            self.add_part(directory, part)?;
        }
        let summary = json!({"version": protocol::VERSION, "created": self.now, "missing": self.missing});
        self.add_file("report.json", &format!("{summary:#}\n"))?;
        self.tar.into_inner()?.finish()?.sync_all()?;
        Ok(self.missing)
    }

    fn add_part(&mut self, directory: String, part: Result<ReportPart, CallError>) -> io::Result<()> {
        let why = match part {
            Ok(part) if part.files.keys().chain(part.missing.keys()).all(|name| is_file_name(name)) => {
                self.missing.extend(part.missing.into_iter().map(|(name, why)| (format!("{directory}/{name}"), why)));
                return part
                    .files
                    .iter()
                    .try_for_each(|(name, text)| self.add_file(&format!("{directory}/{name}"), text));
            }
            Ok(_) => "it sent an invalid file name".into(),
            Err(CallError::Refused(failure)) => failure.text,
            Err(error) => error.to_string(),
        };
        self.missing.insert(directory, why);
        Ok(())
    }

    fn add_file(&mut self, path: &str, text: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.now.as_second().unsigned_abs());
        self.tar.append_data(&mut header, format!("{}/{path}", self.directory), text.as_bytes())
    }
}

/// Whether a name from another node stays in that node's directory.
fn is_file_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_cannot_name_files_outside_its_directory() {
        assert!(super::is_file_name("ha-plan.json"));
        assert!(!["", "..", "a/../../b", "/etc/passwd", "a\n"].into_iter().any(super::is_file_name));
    }
}
