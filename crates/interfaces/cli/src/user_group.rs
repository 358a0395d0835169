//! `cardume user-group`: groups of users, which share a role and grants.

use clap::{Args, Parser};
use model::grant::GrantChange;
use protocol::user_groups::{AddUserGroup, GroupGrantInfo, ModifyUserGroup, RemoveUserGroup, UserGroupInfo};
use protocol::wire::{Cell, FieldKind, requests};
use serde_json::json;

use crate::error::Error;
use crate::listing;
use crate::options::TableArgs;
use crate::session::Session;
use crate::user::grant::{On, Terms};
use crate::user::{show_table, until};

const ADD_HELP: &str = "\
A member has the highest of the own role and those of the groups, and the grants of all of them. Only root and owners
change a group with the role admin. 'cardume directory test NAME USER' shows how a directory's groups are spelled.

EXAMPLES
  cardume user-group add --role operate --member alice,bob operators
  cardume user-group add --role admin --directory-group 'school:IT Staff' it
  cardume user-group add --directory-group school:3b class-3b
  cardume user-group grant --role operate --console --tag class-3b --expires 2027-07-01 class-3b";

#[derive(Parser)]
pub(crate) enum Command {
    /// Add a group of users
    #[command(after_help = ADD_HELP)]
    Add(AddUserGroup),
    /// List the groups
    List {
        /// Only these groups
        #[arg(value_name = "GROUP")]
        names: Vec<String>,
        #[command(flatten)]
        table: TableArgs,
    },
    /// Show the members and grants of groups
    Info {
        /// Only these groups
        #[arg(value_name = "GROUP")]
        names: Vec<String>,
    },
    /// Change a group's role or members
    Modify(ModifyUserGroup),
    /// Remove a group. Its members stay, and lose what it has given them
    Remove(RemoveUserGroup),
    /// Give a group a role on one instance, or on those with a tag
    Grant {
        #[command(flatten)]
        terms: Terms,
        #[command(flatten)]
        subject: Subject,
    },
    /// Revoke a group's grant, and close the consoles that rely on it
    Revoke(Subject),
}

#[derive(Args)]
pub(crate) struct Subject {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    #[command(flatten)]
    on: On,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (name, done) = match self {
            Command::List { names, table } => return list(session, &names, &table).await,
            Command::Info { names } => {
                let groups = groups(session, &names).await?;
                return session.result(&groups, groups.iter().flat_map(describe)).map(|()| 0);
            }
            Command::Add(request) => {
                session.client.ask(request.clone()).await?;
                (request.name, "added".to_owned())
            }
            Command::Modify(request) => {
                session.client.ask(request.clone()).await?;
                (request.name, "changed".to_owned())
            }
            Command::Remove(request) => {
                session.client.ask(request.clone()).await?;
                (request.name, "removed".to_owned())
            }
            Command::Grant { terms, subject } => {
                change(session, subject.name, subject.on.change(None, Some(terms))?).await?
            }
            Command::Revoke(subject) => change(session, subject.name, subject.on.change(None, None)?).await?,
        };
        session.result(&json!({ "group": name, "change": done }), [format!("User group '{name}': {done}.")]).map(|()| 0)
    }
}

/// Returns the group's name, and what was done.
async fn change(session: &mut Session, name: String, grant: GrantChange<String>) -> Result<(String, String), Error> {
    let done = format!("{grant}{}", until(grant.expires));
    session.client.ask(requests::ChangeGroupGrant { name: name.clone(), grant }).await?;
    Ok((name, done))
}

async fn groups(session: &mut Session, names: &[String]) -> Result<Vec<UserGroupInfo>, Error> {
    let mut groups = session.client.ask(requests::UserGroups).await?;
    listing::keep_named("User group", &mut groups, names, |group| &group.name)?;
    Ok(groups)
}

async fn list(session: &mut Session, names: &[String], table: &TableArgs) -> Result<u8, Error> {
    let columns = [
        ("name", "Group", FieldKind::Text),
        ("role", "Role", FieldKind::Text),
        ("members", "Members", FieldKind::Number),
        ("grants", "Grants", FieldKind::Number),
        ("directory_groups", "DirectoryGroups", FieldKind::Other),
    ];
    let rows = groups(session, names).await?.into_iter().map(|group| {
        let (members, grants) = (group.members.len() + group.directory_members.len(), group.grants.len());
        [json!(group.name), json!(group.role), json!(members), json!(grants), json!(group.directory_groups)]
            .map(Cell::value)
    });
    show_table(session, table, columns, rows, columns.len())
}

fn describe(group: &UserGroupInfo) -> Vec<String> {
    let mut lines = vec![format!("User group '{}'", group.name), format!("  Role: {}", group.role)];
    lines.extend(listed("Members", &group.members));
    lines.extend(group.directory_groups.iter().map(|mapped| format!("  Directory group: {mapped}")));
    lines.extend(listed("Known members from directories", &group.directory_members));
    lines.extend(group.grants.iter().map(describe_grant));
    lines
}

pub(crate) fn listed(title: &str, names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("  {title}: {}", names.join(", ")))
}

pub(crate) fn describe_grant(grant: &GroupGrantInfo) -> String {
    let expired = if grant.expired { " (expired)" } else { "" };
    format!("  Grant: {} on {}{}{expired}", grant.permissions, grant.target, until(grant.expires))
}
