//! `cardume directory`: signing in through Active Directory, LDAP or OpenID Connect.

use std::path::PathBuf;

use clap::{Args, Parser};
use model::{Rejection, Secret};
use protocol::Failure;
use protocol::directories::{
    DirectoryInfo, ImportDirectoryUsers, RemoveDirectory, SetDirectory, TestDirectory, UserTrial,
};
use protocol::op::duration_text;
use protocol::wire::{API_PORT, Cell, FieldKind, requests};
use serde_json::json;

use crate::error::Error;
use crate::options::TableArgs;
use crate::session::Session;
use crate::user::{optional, show_table};
use crate::user_group::{describe_grant, listed};
use crate::{confirm, listing, password, secrets};

const ADD_HELP: &str = "\
The account's password, or the client secret, is asked for on the terminal, or read from the first line of standard input.
The settings are tried before they are stored. Nobody gets access until 'cardume user-group' maps a group of the directory.

EXAMPLES
  cardume directory add --kind ad --url ldaps://dc1.school.example,ldaps://dc2.school.example \\
      --account cardume@school.example --ca-file school-ca.pem school
  cardume directory add --kind oidc --url https://sso.example.org/realms/staff --account cardume sso";

#[derive(Parser)]
pub(crate) enum Command {
    /// Let the users of a directory sign in
    #[command(after_help = ADD_HELP)]
    Add(Settings),
    /// List the directories
    List {
        /// Only these directories
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        table: TableArgs,
    },
    /// Show the settings of directories
    Info {
        /// Only these directories
        #[arg(value_name = "NAME")]
        names: Vec<String>,
    },
    /// Change a directory's settings. An empty value restores a default
    Modify {
        #[command(flatten)]
        settings: Settings,
        /// Read a new password or client secret from the terminal or standard input
        #[arg(long = "password")]
        new_password: bool,
    },
    /// Remove a directory, and its users with their grants and API tokens
    Remove {
        /// Name of the directory
        name: String,
        /// Don't ask for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Try a directory, and show what one of its users would get
    Test(TestDirectory),
    /// Add the members of an LDAP directory's mapped groups as users, before they have signed in
    Import(ImportDirectoryUsers),
}

#[derive(Args)]
pub(crate) struct Settings {
    #[command(flatten)]
    request: SetDirectory,
    /// Trust the CA certificates in this PEM file, in place of the system's; '' for the system's again
    #[arg(long, value_name = "FILE")]
    ca_file: Option<String>,
}

impl Settings {
    fn read(self) -> Result<SetDirectory, Error> {
        let read = |path: String| if path.is_empty() { Ok(path) } else { secrets::read_file(&PathBuf::from(path)) };
        Ok(SetDirectory { ca: self.ca_file.map(read).transpose()?, ..self.request })
    }
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(settings) => add(session, SetDirectory { no_replace: true, ..settings.read()? }).await,
            Command::List { names, table } => list(session, &names, &table).await,
            Command::Info { names } => {
                let found = directories(session, &names).await?;
                session.result(&found, found.iter().flat_map(describe)).map(|()| 0)
            }
            Command::Modify { settings, new_password } => {
                let mut request = settings.read()?;
                if new_password {
                    request.password = Some(read_secret(session, &request)?);
                }
                session.client.ask(request.clone()).await?;
                report(session, &request.name, "changed")
            }
            Command::Remove { name, force } => {
                let users: usize =
                    directories(session, std::slice::from_ref(&name)).await?.iter().map(|it| it.users).sum();
                let question = format!(
                    "This removes the directory '{name}' and its {users} known user(s), with their grants and API tokens. Continue?"
                );
                confirm::confirm(session, force, &question, "--force")?;
                session.client.ask(RemoveDirectory { name: name.clone() }).await?;
                report(session, &name, "removed")
            }
            Command::Test(request) => {
                let trial = session.client.ask(request).await?;
                let lines =
                    [format!("{} answers.", trial.url)].into_iter().chain(trial.user.iter().flat_map(describe_trial));
                session.result(&trial, lines)?;
                Ok(u8::from(trial.user.is_some_and(|user| user.refusal.is_some())))
            }
            Command::Import(request) => {
                let users = session.client.ask(request).await?;
                let count = format!("{} member(s) are users of the cluster.", users.len());
                session.result(&users, users.iter().cloned().chain([count])).map(|()| 0)
            }
        }
    }
}

async fn add(session: &mut Session, mut request: SetDirectory) -> Result<u8, Error> {
    let name = request.name.clone();
    // Checked first, so that no password is entered in vain.
    let Some(kind) = request.kind.filter(|_| !request.urls.is_empty() && request.account.is_some()) else {
        return Err(Error::message("A new directory needs --kind, --url and --account. Nothing was changed"));
    };
    model::directory::check_name(&name).map_err(Failure::from)?;
    if directories(session, &[]).await?.iter().any(|directory| directory.name == name) {
        return Err(Failure::from(Rejection::Exists { kind: "Directory".into(), name }).into());
    }
    request.password = Some(read_secret(session, &request)?);
    session.client.ask(request).await?;
    report(session, &name, "added")?;
    if !kind.is_searchable() {
        let cluster = session.client.ask(requests::Status).await.ok().and_then(|status| status.cluster);
        let host = cluster.unwrap_or_else(|| "HOST".into());
        session.warn(format_args!(
            "Register this redirect URI at the provider: https://{host}:{API_PORT}/ui/sign-in/{name}/return"
        ));
    }
    session.warn(format_args!(
        "Next, give a group access: cardume user-group add --directory-group {name}:GROUP --role ROLE NAME"
    ));
    Ok(0)
}

fn read_secret(session: &mut Session, request: &SetDirectory) -> Result<Secret, Error> {
    password::read(session, request.account.as_ref().unwrap_or(&request.name)).map(Secret::new)
}

fn report(session: &mut Session, name: &str, done: &str) -> Result<u8, Error> {
    session.result(&json!({ "directory": name, "change": done }), [format!("Directory '{name}': {done}.")]).map(|()| 0)
}

async fn directories(session: &mut Session, names: &[String]) -> Result<Vec<DirectoryInfo>, Error> {
    let mut found = session.client.ask(requests::Directories).await?;
    listing::keep_named("Directory", &mut found, names, |directory| &directory.name)?;
    Ok(found)
}

async fn list(session: &mut Session, names: &[String], table: &TableArgs) -> Result<u8, Error> {
    let columns = [
        ("name", "Directory", FieldKind::Text),
        ("kind", "Kind", FieldKind::Text),
        ("urls", "URLs", FieldKind::Other),
        ("users", "Users", FieldKind::Number),
        ("failure", "Failure", FieldKind::Text),
    ];
    let rows = directories(session, names).await?.into_iter().map(|it| {
        let [name, kind, urls, users] =
            [json!(it.name), json!(it.kind), json!(it.urls), json!(it.users)].map(Cell::value);
        [name, kind, urls, users, optional(it.failure)]
    });
    show_table(session, table, columns, rows, columns.len())
}

fn describe(directory: &DirectoryInfo) -> Vec<String> {
    let trust = match (&directory.ca, &directory.fingerprints[..]) {
        (Some(_), _) => "its own CA".to_owned(),
        (None, []) => "the system's CAs".to_owned(),
        (None, fingerprints) => fingerprints.join(", "),
    };
    let facts = [
        ("Kind", Some(directory.kind.to_string())),
        ("URLs", Some(directory.urls.join(", "))),
        ("Account", Some(directory.account.clone())),
        ("Verified by", Some(trust)),
        ("Base", directory.base.clone()),
        ("Filter", directory.filter.clone()),
        ("Name attribute", directory.name_attribute.clone()),
        ("Groups claim", directory.groups_claim.clone()),
        ("Recheck", Some(duration_text(directory.recheck_s))),
        ("Lifetime", Some(duration_text(directory.lifetime_s))),
        ("Known users", Some(directory.users.to_string())),
        ("Failure", directory.failure.clone()),
    ];
    let lines = facts.into_iter().filter_map(|(title, value)| Some(format!("  {title}: {}", value?)));
    [format!("Directory '{}'", directory.name)].into_iter().chain(lines).collect()
}

fn describe_trial(user: &UserTrial) -> Vec<String> {
    let mut lines = vec![format!("User '{}'", user.name), format!("  ID: {}", user.id)];
    lines.extend(user.directory_groups.iter().map(|group| format!("  Directory group: {group}")));
    lines.extend(listed("Groups", &user.groups));
    match &user.refusal {
        Some(why) => lines.push(format!("No access: {why}.")),
        None => lines.push(format!("  Role: {}", user.role)),
    }
    lines.extend(user.grants.iter().map(describe_grant));
    lines
}
