//! `cardume backup target`: the repositories that hold backups.

mod key;
mod location;
mod sftp;
mod share;

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use model::backup::Repository;
use protocol::backups::{
    AddBackupTarget, BackupReport, CheckTargetKey, ModifyBackupTarget, RecoverySheet, RemoveBackupTarget,
};
use protocol::wire::requests;
use serde_json::json;

use self::location::LocationOptions;
use super::protection::{self, ProtectionOptions};
use crate::error::Error;
use crate::listing::{InfoArgs, keep_named};
use crate::screen::columns;
use crate::session::Session;

const ADD_HELP: &str = "\
An empty location gets a new repository in restic's format; an existing repository is opened with its key. A directory
must be one shared file system that you have mounted at the same path on every server, unless you give --node. Cardume
mounts an NFS or SMB share itself.

Keep a copy of the key outside the cluster: without it, nobody can restore a backup.

EXAMPLES
  cardume backup target add --generate-key --key-file backup.key nfs nfs://nas.example.com/volume1/backups
  cardume backup target add --key-file backup.key --smb-password-file password smb smb://backup@nas.example.com/backups
  cardume backup target add --key-file backup.key --ssh-password-file password nas sftp:backup@nas.example.com:/cardume
  cardume backup target add --key-file backup.key --node node02 usb1 UUID=0b5d2c1e-7a43-4f0e-9c55-3e1f6a8d2b70
  cardume backup target add --key-file backup.key --s3-endpoint https://s3.example.com \\
      --s3-credentials-file credentials offsite s3://backups/cardume";

pub(super) const NO_TARGETS: &str = "There are no backup targets. See 'cardume backup target add --help'.";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Add a directory, a removable disk, a share, an SFTP server or an S3 bucket, or replace a target's credentials
    #[command(after_help = ADD_HELP)]
    Add(Box<AddArgs>),
    /// Make a target append-only or read-only, set the minimum age of its backups, or limit its bandwidth
    #[command(after_help = protection::MODIFY_HELP)]
    Modify(protection::ModifyArgs),
    /// List the targets
    #[command(visible_alias = "info")]
    List(InfoArgs),
    /// Print the recovery sheet: where the backups are, and how to restore them with and without Cardume
    Sheet {
        #[command(flatten)]
        request: RecoverySheet,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check that the copy of a key, which you keep outside the cluster, is right
    CheckKey {
        /// The file with the copy
        #[arg(long, value_name = "FILE")]
        key_file: PathBuf,
        /// The name of the target
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a target from the cluster, with its key; its backups stay
    Remove {
        #[command(flatten)]
        request: RemoveBackupTarget,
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
    /// Create that file with a random key, and print the key on the recovery sheet
    #[arg(long)]
    generate_key: bool,
    #[command(flatten)]
    place: LocationOptions,
    /// The most Mbit/s that one backup, restore or verification transfers; 0 for no limit (default: as before)
    #[arg(long, value_name = "MBIT")]
    bandwidth_limit: Option<u32>,
    /// Fail if there is a target of this name
    #[arg(long)]
    no_replace: bool,
    /// Succeed, and change nothing, if one of this name exists
    #[arg(long)]
    if_missing: bool,
    #[command(flatten)]
    protection: ProtectionOptions,
    /// The name of the target
    name: String,
    /// An absolute path, UUID=UUID[/PATH], nfs://HOST/EXPORT[//PATH], smb://[USER@]HOST/SHARE[/PATH],
    /// sftp:USER@HOST:PATH or s3://BUCKET[/PATH]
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
            Command::List(InfoArgs { names, json }) => {
                let BackupReport { mut targets, .. } = session.client.ask(requests::Backups).await?;
                keep_named("Backup target", &mut targets, &names, |target| &target.name)?;
                if json || targets.is_empty() {
                    return if json { session.json(&targets) } else { session.say(NO_TARGETS) };
                }
                protection::show(session, &targets).await;
                let rows = targets.into_iter().map(|target| {
                    let fine = if target.connected == Some(false) { "none (not connected)" } else { "none" };
                    [target.name, target.location, target.problem.unwrap_or(fine.into())]
                });
                session.say(columns(["Target", "Location", "Problem"], rows).join("\n"))
            }
            Command::Sheet { request, json } => {
                let sheet = key::sheet(session, &request.target, None).await?;
                if json { session.json(&json!({ "sheet": sheet })) } else { session.say(sheet) }
            }
            Command::CheckKey { key_file, name, json } => {
                session.client.ask(CheckTargetKey { name: name.clone(), key: key::read(&key_file)? }).await?;
                if json {
                    session.json(&json!({ "checked": name }))
                } else {
                    session.say(format_args!("This is the key of '{name}'."))
                }
            }
            Command::Remove { request, force, json } => {
                let name = request.name.clone();
                let question = format!(
                    "The cluster forgets the key of '{name}'. Its backups stay, and can be restored only with a copy of \
                     that key. Continue?"
                );
                crate::confirm::confirm(session, force, &question, "--force")?;
                session.client.ask(request).await?;
                match json {
                    true => session.json(&json!({ "removed": name })),
                    false => session.say(format_args!("Backup target '{name}' was removed. Its backups were not.")),
                }
            }
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<(), Error> {
    let (access, min_age_s) = (args.protection.access, args.protection.min_age_s()?);
    // Before a key is generated.
    if args.if_missing && session.client.ask(requests::Backups).await?.targets.iter().any(|it| it.name == args.name) {
        return Err(protocol::Failure::name_in_use(format!("Backup target '{}' exists already", args.name)).into());
    }
    let location = args.place.location(session, &args.location).await?;
    let key = if args.generate_key { key::generate(&args.key_file)? } else { key::read(&args.key_file)? };
    let bandwidth_mbit = args.bandwidth_limit.and_then(NonZeroU32::new);
    let repository = Box::new(Repository { location, access: Default::default(), bandwidth_mbit, key: key.clone() });
    let (name, location) = (args.name, repository.location.to_string());
    let no_replace = args.no_replace || args.if_missing;
    let request = AddBackupTarget { name: name.clone(), repository, no_replace, access, min_age_s };
    let added = session.client.ask(request).await.inspect_err(|_| {
        // A repository may have been created with it.
        if args.generate_key {
            session.warn("The new key file was kept. Omit --generate-key when you repeat the command.");
        }
    })?;
    // The request can't tell no limit from the one that the target had.
    if args.bandwidth_limit == Some(0) {
        let lift = ModifyBackupTarget { name: name.clone(), access: None, min_age_s: None, bandwidth_mbit: Some(0) };
        session.client.ask(lift).await?;
    }
    if args.json {
        session.json(&added)?;
    } else {
        let which = if added.created { "a new" } else { "the existing" };
        let servers = added.checked.join(", ");
        session
            .say(format_args!("Backup target '{name}' is {which} repository at {location}. Opened by: {servers}."))?;
        if args.generate_key {
            match key::sheet(session, &name, Some(&key)).await {
                Ok(sheet) => session.say(format_args!("\n{sheet}\n"))?,
                Err(error) => session.warn(format_args!("Warning: there is no recovery sheet. {error}")),
            }
        }
    }
    args.protection.show_or_propose(session, &name).await;
    if let Some(error) = &added.write_error {
        session.warn(format_args!(
            "Warning: {error}. Backups to '{name}' will fail until it can be written. If it is only for restores, run \
             'cardume backup target modify --access read-only {name}'."
        ));
    }
    if added.keeps_versions {
        session.warn(
            "Warning: the bucket keeps old versions, so a prune alone frees no space. Give it a lifecycle rule that \
             expires them.",
        );
    }
    if !added.unchecked.is_empty() {
        let servers = added.unchecked.join(", ");
        session
            .warn(format_args!("Warning: not checked, because they are down: {servers}. Repeat this command later."));
    }
    session.warn(format_args!(
        "Keep a copy of {} outside this cluster, for example in a password manager. If the cluster is lost, no backup can \
         be restored without it. 'cardume backup target sheet {name}' prints the steps.",
        args.key_file.display()
    ));
    Ok(())
}
