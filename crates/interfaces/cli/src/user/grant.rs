//! `cardume user grant`, `revoke` and `grants`: rights on single instances.

use clap::{ArgGroup, Args, ValueEnum};
use model::grant::{GrantChange, GrantTarget, Permissions};
use model::user::UserRole;
use protocol::wire::{Cell, FieldKind, requests, timestamp};
use serde_json::json;

use super::{ListArgs, expiry, optional, show_table, until};
use crate::error::Error;
use crate::session::Session;
use crate::usage;

pub(crate) const GRANT_HELP: &str = "\
A grant adds to the user's cluster role, and replaces an earlier grant on the same instance or tag. A user with the cluster
role 'none' sees only the granted instances. No grant allows tags, clones, restores, renaming, NICs or the firewall.

EXAMPLES
  cardume user add --role none ana
  cardume user grant --role operate --console --instance web1 ana
  cardume user grant --role admin --tag class-b --expires 2027-07-01 teacher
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

/// The instances to which a grant applies.
#[derive(Args)]
#[command(group(ArgGroup::new("on").required(true).args(["instance", "tag"])))]
pub(crate) struct On {
    /// This instance, also after it is renamed
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    /// Every instance, for as long as it has this tag
    #[arg(long)]
    tag: Option<String>,
}

/// What a grant allows, and for how long.
#[derive(Args)]
pub(crate) struct Terms {
    /// The role on the instances
    #[arg(long, value_enum)]
    role: Role,
    /// Also allow the serial console and the screen
    #[arg(long)]
    console: bool,
    /// End the grant at the end of a day (UTC), at an RFC 3339 time, or after a duration such as 90d
    #[arg(long, value_name = "WHEN")]
    expires: Option<String>,
}

impl On {
    /// Without `terms`, the change revokes the grant.
    pub(crate) fn change(self, token: Option<String>, terms: Option<Terms>) -> Result<GrantChange<String>, Error> {
        let target = match self.instance {
            Some(name) => GrantTarget::Instance(name),
            None => GrantTarget::Tag(self.tag.unwrap_or_default()),
        };
        let Some(Terms { role, console, expires }) = terms else {
            return Ok(GrantChange { token, target, permissions: None, expires: None });
        };
        let role = match role {
            Role::Read => UserRole::Read,
            Role::Operate => UserRole::Operate,
            Role::Admin => UserRole::Admin,
        };
        let expires = expiry(expires.as_deref().unwrap_or("never"))?;
        Ok(GrantChange { token, target, permissions: Some(Permissions::new(role, console)), expires })
    }
}

#[derive(Args)]
pub(crate) struct Subject {
    /// Name of the user
    #[arg(value_name = "USER", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    on: On,
    /// For this API token of the user; it never has more rights than the user
    #[arg(long, value_name = "NAME")]
    token: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    terms: Terms,
    #[command(flatten)]
    subject: Subject,
}

pub(crate) async fn grant(session: &mut Session, args: GrantArgs) -> Result<u8, Error> {
    change(session, args.subject, Some(args.terms)).await
}

/// Without `terms`, revokes the grant.
pub(crate) async fn change(session: &mut Session, subject: Subject, terms: Option<Terms>) -> Result<u8, Error> {
    let [user] = usage::exactly(if terms.is_some() { "grant" } else { "revoke" }, subject.args)?;
    let grant = subject.on.change(subject.token, terms)?;
    let done = format!("{grant}{}", until(grant.expires));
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
        && found.own_role.is_none()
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
        ("expires", "Expires", FieldKind::Timestamp),
        ("expired", "Expired", FieldKind::Bool),
    ];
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
            optional(grant.expires.map(timestamp)),
            optional(grant.expires.map(|_| grant.expired)),
        ]
    });
    show_table(session, &args.table, columns, rows, 6)
}
