//! `cardume user grant`, `revoke` and `grants`: rights on single instances.

use clap::{ArgGroup, Args, ValueEnum};
use model::grant::{GrantChange, GrantTarget, Permissions};
use model::user::UserRole;
use protocol::wire::{Cell, CellState, FieldKind, requests};
use serde_json::json;

use super::ListArgs;
use crate::error::Error;
use crate::session::Session;
use crate::usage;

pub(crate) const GRANT_HELP: &str = "\
A grant adds to the user's cluster role, and replaces an earlier grant on the same instance or tag. A user with the cluster
role 'none' sees only the granted instances. No grant allows tags, clones, restores, renaming, NICs or the firewall.

EXAMPLES
  cardume user add --role none ana
  cardume user grant --role operate --console --instance web1 ana
  cardume user grant --role admin --tag class-b teacher
  cardume token create --role none alice ci
  cardume user grant --role operate --tag staging --token ci alice";

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    /// See the instance, and its jobs, events and metrics
    Read,
    /// Also start, stop, move and freeze it, and take snapshots
    Operate,
    /// Also open its console, resize, roll back and remove it
    Admin,
}

#[derive(Args)]
#[command(group(ArgGroup::new("on").required(true).args(["instance", "tag"])))]
pub(crate) struct Subject {
    /// Name of the user
    #[arg(value_name = "USER", display_order = usage::ONCE)]
    args: Vec<String>,
    /// This instance, also after it is renamed
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    /// Every instance, for as long as it has this tag
    #[arg(long)]
    tag: Option<String>,
    /// For this API token of the user; it never has more rights than the user
    #[arg(long, value_name = "NAME")]
    token: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct GrantArgs {
    /// The role on the instances
    #[arg(long, value_enum)]
    role: Role,
    /// Also allow the serial console and the screen
    #[arg(long)]
    console: bool,
    #[command(flatten)]
    subject: Subject,
}

pub(crate) async fn grant(session: &mut Session, args: GrantArgs) -> Result<u8, Error> {
    let role = match args.role {
        Role::Read => UserRole::Read,
        Role::Operate => UserRole::Operate,
        Role::Admin => UserRole::Admin,
    };
    change(session, args.subject, Some(Permissions::new(role, args.console))).await
}

/// Without `permissions`, revokes the grant.
pub(crate) async fn change(
    session: &mut Session,
    subject: Subject,
    permissions: Option<Permissions>,
) -> Result<u8, Error> {
    let [user] = usage::exactly(if permissions.is_some() { "grant" } else { "revoke" }, subject.args)?;
    let target = match subject.instance {
        Some(name) => GrantTarget::Instance(name),
        None => GrantTarget::Tag(subject.tag.unwrap_or_default()),
    };
    let grant = GrantChange { token: subject.token, target, permissions, expires: None };
    let done = grant.to_string();
    session.client.ask(requests::ChangeGrant { user: user.clone(), grant: grant.clone() }).await?;
    if subject.json {
        session.json(&json!({ "user": user, "change": done }))?;
    } else {
        session.say(format_args!("User '{user}': {done}."))?;
    }
    // The change is made, so a failure to add the note is no error.
    if grant.token.is_none()
        && let Ok(report) = session.client.ask(requests::Users).await
        && let Some(found) = report.users.iter().find(|found| found.name == user && found.role > UserRole::None)
    {
        session.warn(format_args!(
            "Note: '{user}' also has the role '{}' on all instances; 'cardume user modify --role none {user}' leaves \
             only the grants.",
            found.role
        ));
    }
    Ok(0)
}

pub(crate) async fn list(session: &mut Session, args: &ListArgs) -> Result<u8, Error> {
    let columns = [
        ("user", "User", FieldKind::Text),
        ("token", "Token", FieldKind::Text),
        ("instance", "Instance", FieldKind::Text),
        ("tag", "Tag", FieldKind::Text),
        ("role", "Role", FieldKind::Text),
        ("console", "Console", FieldKind::Bool),
    ];
    let optional = |text: Option<String>| text.map_or(Cell::empty(CellState::Unavailable), Cell::value);
    let grants = args.report(session).await?.grants.into_iter().filter(|grant| args.includes(&grant.user));
    let rows = grants.map(|grant| {
        let (instance, tag) = match grant.target {
            GrantTarget::Instance(name) => (Some(name), None),
            GrantTarget::Tag(tag) => (None, Some(tag)),
        };
        let Permissions { role, console } = grant.permissions;
        [
            Cell::value(grant.user),
            optional(grant.token),
            optional(instance),
            optional(tag),
            Cell::value(role.to_string()),
            Cell::value(console),
        ]
    });
    args.show(session, columns, rows)
}
