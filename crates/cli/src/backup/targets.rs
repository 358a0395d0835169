//! `cardume backup target`: the repositories that hold backups.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use model::Secret;
use model::backup::{Bucket, Location, Repository};
use model::limits::BACKUP_TARGET_SIZE;
use protocol::backups::{AddedTarget, BackupReport, BackupRequest};
use serde_json::json;

use super::call;
use super::protection::{self, ProtectionOptions};
use crate::error::Error;
use crate::screen::columns;
use crate::session::Session;

const ADD_HELP: &str = "\
An empty location gets a new repository in restic's format; an existing repository is opened with its key. A directory
must be one shared file system, such as NFS, that is mounted at the same path on every server.

Keep a copy of the key outside the cluster: without it, nobody can restore a backup.

EXAMPLES
  openssl rand -hex 32 >backup.key
  cardume backup target add --key-file backup.key nas /mnt/nas/cardume
  cardume backup target add --key-file backup.key --s3-endpoint https://s3.example.com \\
      --s3-credentials-file credentials offsite s3://backups/cardume";

pub(super) const NO_TARGETS: &str = "There are no backup targets. See 'cardume backup target add --help'.";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Add a directory or an S3 bucket as a target, or replace a target's credentials
    #[command(after_help = ADD_HELP)]
    Add(Box<AddArgs>),
    /// Make a target append-only or read-only, or set the minimum age of its backups
    #[command(after_help = protection::MODIFY_HELP)]
    Modify(protection::ModifyArgs),
    /// List the targets
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a target from the cluster, with its key; its backups stay
    Remove {
        /// The name of the target
        name: String,
        /// Don't ask for confirmation
        #[arg(short, long)]
        force: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
pub(crate) struct AddArgs {
    /// The file with the key that encrypts the backups
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// The S3 server, as https://HOST[:PORT] (default: Amazon's for the region)
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The S3 region (default: us-east-1)
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,
    /// A file with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=… (default: those environment variables)
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,
    /// Trust the CA certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Fail if there is a target of this name
    #[arg(long)]
    no_replace: bool,
    #[command(flatten)]
    protection: ProtectionOptions,
    /// The name of the target
    name: String,
    /// An absolute path, or s3://BUCKET[/PATH]
    location: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Error> {
        match self {
            Command::Add(args) => add(session, *args).await,
            Command::Modify(args) => protection::modify(session, args).await,
            Command::List { json } => {
                let BackupReport { targets, .. } = call(session, BackupRequest::List).await?;
                if json || targets.is_empty() {
                    return if json { session.json(&targets) } else { session.say(NO_TARGETS) };
                }
                protection::show(session, &targets);
                let rows = targets.into_iter().map(|it| [it.name, it.location, it.problem.unwrap_or("none".into())]);
                session.say(columns(["Target", "Location", "Problem"], rows).join("\n"))
            }
            Command::Remove { name, force, json } => {
                let question = format!(
                    "The cluster forgets the key of '{name}'. Its backups stay, and can be restored only with a copy of \
                     that key. Continue?"
                );
                crate::confirm::confirm(session, force, &question, "--force")?;
                let () = call(session, BackupRequest::RemoveTarget { name: name.clone() }).await?;
                match json {
                    true => session.json(&json!({ "removed": name })),
                    false => session.say(format_args!("Backup target '{name}' was removed. Its backups were not.")),
                }
            }
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<(), Error> {
    // As restic reads a password file.
    let key = Secret(read(&args.key_file)?.trim_start_matches('\u{feff}').trim().to_owned());
    let repository = Box::new(Repository { location: args.location()?, access: Default::default(), key });
    let (name, location) = (args.name, repository.location.to_string());
    let (access, min_age_s) = (args.protection.access, args.protection.min_age_s()?);
    let request =
        BackupRequest::AddTarget { name: name.clone(), repository, no_replace: args.no_replace, access, min_age_s };
    let added: AddedTarget = call(session, request).await?;
    if args.json {
        session.json(&added)?;
    } else {
        let which = if added.created { "a new" } else { "the existing" };
        let servers = added.checked.join(", ");
        session
            .say(format_args!("Backup target '{name}' is {which} repository at {location}. Opened by: {servers}."))?;
    }
    args.protection.show_or_propose(session, &name).await;
    if !added.unchecked.is_empty() {
        let servers = added.unchecked.join(", ");
        session
            .warn(format_args!("Warning: not checked, because they are down: {servers}. Repeat this command later."));
    }
    session.warn(format_args!(
        "Keep a copy of {} outside this cluster, for example in a password manager. If the cluster is lost, no backup can \
         be restored without it.",
        args.key_file.display()
    ));
    Ok(())
}

impl AddArgs {
    fn location(&self) -> Result<Location, Error> {
        let Some(place) = self.location.strip_prefix("s3://") else {
            let has_s3_option = self.s3_endpoint.is_some()
                || self.s3_region.is_some()
                || self.s3_credentials_file.is_some()
                || self.ca_file.is_some();
            return match (self.location.starts_with('/'), has_s3_option) {
                (true, false) => Ok(Location::Directory(self.location.clone())),
                (true, true) => Err(refused("The options for S3 do not apply to a directory")),
                (false, _) => Err(refused("The location has to be an absolute path, or s3://BUCKET[/PATH]")),
            };
        };
        let file = self.s3_credentials_file.as_deref().map(read).transpose()?;
        let credential = |name: &str| match &file {
            Some(text) => {
                setting(text, name).map_err(|problem| refused(format!("The credentials file {problem} {name}")))
            }
            None => std::env::var(name).map_err(|_| refused(format!("Give --s3-credentials-file, or set {name}"))),
        };
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let region = self.s3_region.clone().unwrap_or("us-east-1".into());
        let endpoint = self.s3_endpoint.as_ref().map(|url| url.trim_end_matches('/').to_owned());
        Ok(Location::S3(Box::new(Bucket {
            endpoint: endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com")),
            region,
            bucket: bucket.into(),
            prefix: prefix.trim_matches('/').into(),
            access_key: Secret(credential("AWS_ACCESS_KEY_ID")?),
            secret_key: Secret(credential("AWS_SECRET_ACCESS_KEY")?),
            ca: self.ca_file.as_deref().map(read).transpose()?,
        })))
    }
}

/// Returns the only value of `name` in a file of shell variables, or in a credentials file of Amazon's tools.
fn setting(text: &str, name: &str) -> Result<String, &'static str> {
    let pairs = text.lines().filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
    let mut values = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value);
    match (values.next(), values.next()) {
        (Some(value), None) => Ok(value.trim().trim_matches(['"', '\'']).to_owned()),
        (Some(_), Some(_)) => Err("has more than one"),
        (None, _) => Err("has no"),
    }
}

fn refused(text: impl std::fmt::Display) -> Error {
    Error::message(format!("{text}. Nothing was changed"))
}

fn read(path: &Path) -> Result<String, Error> {
    let read = File::open(path).and_then(|file| BACKUP_TARGET_SIZE.read_to_string(file));
    read.map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => refused(format!("'{}' is not a text file in UTF-8", path.display())),
        _ => refused(format!("Cannot read '{}': {error}", path.display())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_shell_variables_and_from_a_single_profile() {
        let id = |text| setting(text, "AWS_ACCESS_KEY_ID");
        assert_eq!(id("export AWS_ACCESS_KEY_ID='a=b'\r\n").as_deref(), Ok("a=b"));
        assert_eq!(id("[default]\n# aws_access_key_id = old\naws_access_key_id = new\n").as_deref(), Ok("new"));
        assert_eq!(id("[one]\naws_access_key_id=1\n[two]\naws_access_key_id=2"), Err("has more than one"));
        assert_eq!(id("AWS_SECRET_ACCESS_KEY=x"), Err("has no"));
    }
}
