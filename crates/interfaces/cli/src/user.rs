//! `cardume user`: the cluster's users of the remote API.

pub(crate) mod grant;
mod history;

use argon2::Argon2;
use argon2::password_hash::PasswordHasher;
use argon2::password_hash::phc::PasswordHash;
use clap::{Args, Parser, ValueEnum};
use model::user::{UserChange, UserRole};
use model::{Rejection, Secret, Timestamp};
use protocol::Failure;
use protocol::users::{UserReport, change_request};
use protocol::wire::{Cell, CellState, Field, FieldKind, Table, requests, timestamp};
use serde_json::{Value, json};

use crate::error::Error;
use crate::options::{ListOptions, TableArgs};
use crate::password::{read_owner_password, read_password};
use crate::session::Session;
use crate::{listing, usage};

const ADD_HELP: &str = "\
The password is asked for on the terminal, or read from the first line of standard input. The user can log in to the remote
API (port 5080) of every node at once, and takes precedence over a user of the same name in a node's users file.

EXAMPLES
  cardume user add alice --role admin
  cardume user add bob < /root/password
  cardume user add monitor --no-password      then: cardume token create monitor prometheus";

const MODIFY_HELP: &str = "\
The change applies to the next request on every node. The user's API tokens stay valid, and give no more than the new role.
Grants stay too; 'cardume user grants' lists them.

EXAMPLES
  cardume user modify alice --role operate
  cardume user modify alice --password
  cardume user modify intern --expires 2027-09-01";

#[derive(Parser)]
pub(crate) enum Command {
    /// Add a user of the remote API
    #[command(after_help = ADD_HELP)]
    Add(AddArgs),
    /// List the users
    #[command(visible_alias = "info")]
    List {
        /// Only the owners
        #[arg(long)]
        owners: bool,
        #[command(flatten)]
        args: ListArgs,
    },
    /// Change a user's role, password or expiry
    #[command(after_help = MODIFY_HELP)]
    Modify(ModifyArgs),
    /// Remove users and revoke their API tokens
    #[command(mut_arg("args", |arg| arg.display_order(usage::REPEATED)))]
    Remove(Target),
    /// Give a user or an API token a role on one instance, or on those with a tag
    #[command(after_help = grant::GRANT_HELP)]
    Grant(grant::GrantArgs),
    /// Revoke a grant, and close the consoles that rely on it
    Revoke(grant::Subject),
    /// List the grants
    Grants(ListArgs),
    /// End all of a user's sessions in the web interface
    SignOut(Target),
    /// Turn a user's TOTP off, as after the loss of a phone
    ResetTotp(Target),
    /// Show who changed which user or API token, and when
    History(ListArgs),
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Role {
    /// Only what 'cardume user grant' allows
    None,
    /// Run queries
    Read,
    /// Also start, stop, move and freeze instances, and take snapshots
    Operate,
    /// Every method of the remote API
    Admin,
}

impl From<Role> for UserRole {
    fn from(role: Role) -> Self {
        match role {
            Role::None => UserRole::None,
            Role::Read => UserRole::Read,
            Role::Operate => UserRole::Operate,
            Role::Admin => UserRole::Admin,
        }
    }
}

#[derive(Args)]
pub(crate) struct Target {
    /// Name of the user
    #[arg(value_name = "USER", display_order = usage::ONCE)]
    args: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    target: Target,
    /// The user's role
    #[arg(long, value_enum, default_value = "read")]
    role: Role,
    /// Add an owner: an admin who gets root's rights in the web interface by signing in again
    #[arg(long, conflicts_with_all = ["role", "no_password"])]
    owner: bool,
    /// The user logs in with API tokens only
    #[arg(long)]
    no_password: bool,
    /// End the user's access at the end of a day (UTC), at an RFC 3339 time, or after a duration such as 90d
    #[arg(long, value_name = "WHEN", conflicts_with = "owner")]
    expires: Option<String>,
}

#[derive(Args)]
pub(crate) struct ModifyArgs {
    #[command(flatten)]
    target: Target,
    /// The user's new role
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Make the user an owner, with a new password. An owner equals root
    #[arg(long, conflicts_with_all = ["role", "no_password"])]
    owner: bool,
    /// Make an owner an ordinary admin
    #[arg(long, conflicts_with_all = ["owner", "role", "password", "no_password"])]
    no_owner: bool,
    /// Read a new password from the terminal or standard input
    #[arg(long, conflicts_with = "no_password")]
    password: bool,
    /// Remove the password: the user logs in with API tokens only
    #[arg(long)]
    no_password: bool,
    /// End the user's access at the end of a day (UTC), at an RFC 3339 time, after a duration such as 90d, now or never
    #[arg(long, value_name = "WHEN", conflicts_with_all = ["owner", "no_owner"])]
    expires: Option<String>,
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only these users
    #[arg(value_name = "USER")]
    names: Vec<String>,
    #[command(flatten)]
    table: TableArgs,
}

impl ListArgs {
    pub(crate) fn includes(&self, user: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|name| name == user)
    }

    /// Fetches the user report, and fails if a named user does not exist.
    pub(crate) async fn report(&self, session: &Session) -> Result<UserReport, Error> {
        let report = report(session).await?;
        match self.names.iter().find(|name| !has_user(&report, name)) {
            Some(name) => Err(Failure::unknown("User", name).into()),
            None => Ok(report),
        }
    }

    /// Writes a table whose columns are given as JSON key, title and kind.
    pub(crate) fn show<const N: usize>(
        &self,
        session: &mut Session,
        columns: [(&str, &str, FieldKind); N],
        rows: impl Iterator<Item = [Cell; N]>,
    ) -> Result<u8, Error> {
        show_table(session, &self.table, columns, rows, N)
    }
}

/// Like [`ListArgs::show`]. The columns from `always` on are left out of a text in which they would be empty, so that
/// a cluster without groups and expiry times prints what its scripts know.
pub(crate) fn show_table<const N: usize>(
    session: &mut Session,
    args: &TableArgs,
    columns: [(&str, &str, FieldKind); N],
    rows: impl Iterator<Item = [Cell; N]>,
    always: usize,
) -> Result<u8, Error> {
    let fields =
        columns.map(|(name, title, kind)| Field { name: name.into(), title: title.into(), kind, doc: String::new() });
    let mut table = Table { fields: fields.into(), data: rows.map(Vec::from).collect() };
    if !args.json && table.data.iter().flat_map(|row| &row[always..]).all(|cell| cell.1.is_null()) {
        table.fields.truncate(always);
        table.data.iter_mut().for_each(|row| row.truncate(always));
    }
    listing::show(session, &table, &ListOptions { table: args.clone(), ..ListOptions::default() })
}

pub(crate) fn optional(value: Option<impl Into<Value>>) -> Cell {
    value.map_or(Cell::empty(CellState::Unavailable), |value| Cell::value(value.into()))
}

/// Parses the value of `--expires`.
pub(crate) fn expiry(text: &str) -> Result<Option<Timestamp>, Error> {
    let now = Timestamp(0).plus_seconds(jiff::Timestamp::now().as_second().unsigned_abs());
    Ok(protocol::expiry::parse(text, now)?)
}

/// Returns what follows a role or a grant that expires.
pub(crate) fn until(expires: Option<Timestamp>) -> String {
    expires.map(|at| format!(" until {}", protocol::expiry::text(at))).unwrap_or_default()
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(args) => add(session, args).await,
            Command::List { owners, args } => list(session, &args, owners).await,
            Command::Modify(args) => modify(session, args).await,
            Command::Remove(Target { args, json }) => {
                let users = usage::some("remove", args)?;
                if let [user] = &users[..] {
                    return change_and_print(session, user, UserChange::Remove, json).await;
                }
                ListArgs { names: users.clone(), table: TableArgs::default() }.report(session).await?;
                session.report.collected = json.then(Vec::new);
                for user in &users {
                    change_and_print(session, user, UserChange::Remove, json).await?;
                }
                session.report.collected.take().map_or(Ok(()), |results| session.json(&results)).map(|()| 0)
            }
            Command::SignOut(Target { args, json }) => {
                let [user] = usage::exactly("sign-out", args)?;
                change_and_print(session, &user, UserChange::EndSessions { only: None }, json).await
            }
            Command::ResetTotp(Target { args, json }) => {
                let [user] = usage::exactly("reset-totp", args)?;
                change_and_print(session, &user, UserChange::SetTotp(None), json).await
            }
            Command::Grant(args) => grant::grant(session, args).await,
            Command::Revoke(subject) => grant::change(session, subject, None).await,
            Command::Grants(args) => grant::list(session, &args).await,
            Command::History(args) => history(session, &args).await,
        }
    }
}

async fn add(session: &mut Session, args: AddArgs) -> Result<u8, Error> {
    let [user] = usage::exactly("add", args.target.args)?;
    let (role, expires) = (args.role.into(), args.expires.as_deref().map(expiry).transpose()?);
    // Validate first, so that no password is entered in vain.
    UserChange::Add { role, password_hash: None }.check(&user).map_err(Failure::from)?;
    if has_user(&report(session).await?, &user) {
        return Err(Failure::from(Rejection::Exists { kind: "User".into(), name: user }).into());
    }
    if args.owner {
        return set_owner(session, &user, args.target.json).await;
    }
    let password_hash = (!args.no_password).then(|| new_password(session, &user)).transpose()?;
    change_with_expiry(session, &user, UserChange::Add { role, password_hash }, expires, args.target.json).await
}

async fn modify(session: &mut Session, args: ModifyArgs) -> Result<u8, Error> {
    let [user] = usage::exactly("modify", args.target.args)?;
    let expires = args.expires.as_deref().map(expiry).transpose()?;
    if args.no_owner {
        return change_and_print(session, &user, UserChange::RevokeOwner, args.target.json).await;
    }
    if args.password || args.owner {
        let found = report(session).await?.users.into_iter().find(|known| known.name == user);
        let is_owner = found.ok_or_else(|| Failure::unknown("User", &user))?.owner;
        if args.owner || (is_owner && expires.flatten().is_none() && matches!(args.role, None | Some(Role::Admin))) {
            return set_owner(session, &user, args.target.json).await;
        }
    }
    let password_hash = args.password.then(|| new_password(session, &user)).transpose()?;
    let change =
        UserChange::Modify { role: args.role.map(Into::into), password_hash, remove_password: args.no_password };
    change_with_expiry(session, &user, change, expires, args.target.json).await
}

async fn change_with_expiry(
    session: &mut Session,
    user: &str,
    what: UserChange,
    expires: Option<Option<Timestamp>>,
    json: bool,
) -> Result<u8, Error> {
    let Some(at) = expires else { return change_and_print(session, user, what, json).await };
    let expiry = if at.is_some() { format!("valid{}", until(at)) } else { "no expiry".into() };
    let done = format!("{what}, {expiry}").trim_start_matches(", ").to_owned();
    session.client.call::<()>(&change_request(user.to_owned(), what, expires)).await?;
    print_change(session, user, &done, json)
}

async fn set_owner(session: &mut Session, user: &str, json: bool) -> Result<u8, Error> {
    let password_hash = hash_password(&read_owner_password(session, user)?)?;
    change_and_print(session, user, UserChange::SetOwner { password_hash }, json).await
}

async fn list(session: &mut Session, args: &ListArgs, only_owners: bool) -> Result<u8, Error> {
    let UserReport { users, tokens, .. } = args.report(session).await?;
    let columns = [
        ("name", "User", FieldKind::Text),
        ("role", "Role", FieldKind::Text),
        ("password", "Password", FieldKind::Bool),
        ("tokens", "Tokens", FieldKind::Number),
        ("ctime", "Created", FieldKind::Timestamp),
        ("mtime", "Modified", FieldKind::Timestamp),
        ("groups", "Groups", FieldKind::Other),
        ("expires", "Expires", FieldKind::Timestamp),
        ("lapse", "Lapse", FieldKind::Text),
    ];
    let rows = users.iter().filter(|user| args.includes(&user.name) && (user.owner || !only_owners)).map(|user| {
        let tokens = tokens.iter().filter(|token| token.user == user.name).count();
        let (ctime, mtime) = (timestamp(user.ctime), timestamp(user.mtime));
        let groups = Some(&user.groups).filter(|groups| !groups.is_empty());
        let (groups, expires, lapse) = (json!(groups), json!(user.expires.map(timestamp)), json!(user.lapse));
        [json!(user.name), json!(user.role), json!(user.password), json!(tokens), ctime, mtime, groups, expires, lapse]
            .map(|value| optional(Some(value).filter(|value| !value.is_null())))
    });
    show_table(session, &args.table, columns, rows, 6)
}

async fn history(session: &mut Session, args: &ListArgs) -> Result<u8, Error> {
    let columns = [
        ("time", "Time", FieldKind::Timestamp),
        ("by", "By", FieldKind::Text),
        ("user", "User", FieldKind::Text),
        ("change", "Change", FieldKind::Text),
    ];
    let users = report(session).await?;
    let events = history::events(session, users).await?.into_iter().filter(|event| args.includes(&event.user));
    let rows = events.map(|it| [timestamp(it.at), it.by.into(), it.user.into(), it.change.into()].map(Cell::value));
    args.show(session, columns, rows)
}

async fn report(session: &Session) -> Result<UserReport, Error> {
    Ok(session.client.ask(requests::Users).await?)
}

fn has_user(report: &UserReport, name: &str) -> bool {
    report.users.iter().any(|user| user.name == name)
}

/// Reads a password and hashes it here, so that it never leaves this process.
fn new_password(session: &mut Session, user: &str) -> Result<Secret, Error> {
    hash_password(&read_password(session, user)?)
}

/// Returns what the cluster stores of a password.
pub fn hash_password(password: &str) -> Result<Secret, Error> {
    let hash: PasswordHash = Argon2::default()
        .hash_password(password.as_bytes())
        .map_err(|error| Error::message(format!("The password can't be hashed: {error}")))?;
    Ok(Secret::new(hash.to_string()))
}

/// Has the master commit a change.
pub(crate) async fn change(session: &Session, user: &str, change: UserChange) -> Result<(), Error> {
    change.check(user).map_err(Failure::from)?;
    Ok(session.client.ask(requests::ChangeUser { user: user.to_owned(), change }).await?)
}

/// Like [`change`], and prints the result.
pub(crate) async fn change_and_print(
    session: &mut Session,
    user: &str,
    what: UserChange,
    json: bool,
) -> Result<u8, Error> {
    let done = what.to_string();
    change(session, user, what).await?;
    print_change(session, user, &done, json)
}

fn print_change(session: &mut Session, user: &str, done: &str, json: bool) -> Result<u8, Error> {
    match json {
        true => session.json(&json!({ "user": user, "change": done }))?,
        false => session.say(format_args!("User '{user}': {done}."))?,
    }
    Ok(0)
}
