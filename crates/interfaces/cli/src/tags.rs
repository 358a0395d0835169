//! `add-tags`, `remove-tags` and `list-tags`, which most tools have.

use std::collections::BTreeSet;

use clap::Args;
use model::limits::INPUT_FILE_SIZE;
use protocol::Opcode;
use protocol::op::replies::FoundTag;
use protocol::op::{TagKind, Tags, TagsSearch};
use protocol::wire::Resource;
use serde_json::{Value, json};

use crate::error::{Error, invalid_input};
use crate::instances::{Instances, Tagged};
use crate::options::JobOptions;
use crate::session::Session;
use crate::{follow, listing, usage};

#[derive(Args)]
pub(crate) struct ChangeArgs {
    /// Name of the object (omitted for the cluster), followed by the tags. A tag may contain letters, digits and _
    /// . + * / : @ -
    #[arg(value_name = "OBJECT TAG")]
    args: Vec<String>,
    /// Also read tags from this file, one per line; - reads standard input
    #[arg(long, value_name = "FILE")]
    from: Option<String>,
    #[command(flatten)]
    job: JobOptions,
}

#[derive(Args)]
pub(crate) struct InstanceArgs {
    #[command(flatten)]
    change: ChangeArgs,
    #[command(flatten)]
    tagged: Tagged,
}

#[derive(Args)]
pub(crate) struct ListArgs {
    /// Name of the object (omitted for the cluster)
    #[arg(value_name = "OBJECT", display_order = usage::ONCE)]
    args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct InstanceListArgs {
    #[command(flatten)]
    instances: Instances,
    /// Print JSON
    // Declared here, because the one that every command gets would print the jobs in place of several results.
    #[arg(id = "json", long = "json")]
    _json: bool,
}

#[derive(Args)]
pub(crate) struct SearchArgs {
    /// A regular expression that matches anywhere in a tag. Example: ^owner:
    #[arg(value_name = "PATTERN", display_order = usage::ONCE)]
    args: Vec<String>,
    #[command(flatten)]
    job: JobOptions,
}

/// What is done to the tags of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Add them.
    Add,
    /// Remove them.
    Remove,
}

impl Change {
    fn opcode(self, op: Tags) -> Opcode {
        if self == Self::Add { Opcode::TagsSet(op) } else { Opcode::TagsDel(op) }
    }
}

pub(crate) async fn change(session: &mut Session, kind: TagKind, what: Change, args: ChangeArgs) -> Result<u8, Error> {
    let mut words = args.args.into_iter();
    let name = if kind == TagKind::Cluster { None } else { Some(words.next()) };
    let name = match name {
        Some(None) => return Err(Error::message("The name of the object is missing; it comes before the tags")),
        name => name.flatten(),
    };
    let tags = given(session, what, words.collect(), args.from.as_deref())?;
    follow::run(session, what.opcode(Tags { kind, name, tags }), &args.job).await
}

pub(crate) async fn change_instances(session: &mut Session, what: Change, args: InstanceArgs) -> Result<u8, Error> {
    let InstanceArgs { change: args, tagged: Tagged { tag } } = args;
    if tag.is_empty() {
        return change(session, TagKind::Instance, what, args).await;
    }
    let instances = Instances { names: Vec::new(), tag };
    let names = instances.given(session).await?;
    if let [first, _, ..] = &args.args[..]
        && names.contains(first)
    {
        let text = format!("'{first}' is an instance, and --tag has chosen those already. Give only the tags");
        return Err(invalid_input(text).into());
    }
    let tags = given(session, what, args.args.into_iter().collect(), args.from.as_deref())?;
    let work = async |session: &mut Session, name: String| {
        let op = Tags { kind: TagKind::Instance, name: Some(name), tags: tags.clone() };
        follow::run(session, what.opcode(op), &args.job).await
    };
    instances.each_of(session, names, work).await
}

/// Returns the tags of the command line, and those in its file.
fn given(
    session: &mut Session,
    what: Change,
    mut tags: BTreeSet<String>,
    file: Option<&str>,
) -> Result<BTreeSet<String>, Error> {
    if let Some(file) = file {
        for (tag, line) in read(session, file)?.lines().map(str::trim).zip(1..).filter(|(tag, _)| !tag.is_empty()) {
            model::tags::check(tag).map_err(|why| invalid_input(format!("'{file}', line {line}: {why}")))?;
            tags.insert(tag.to_owned());
        }
    }
    if tags.is_empty() {
        let done = if what == Change::Add { "added" } else { "removed" };
        return Err(Error::message(format!("No tags to be {done}")));
    }
    Ok(tags)
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(session: &mut Session, file: &str) -> Result<String, Error> {
    let text = match (file, session.input.take()) {
        ("-", Some(input)) => INPUT_FILE_SIZE.read_to_string(input),
        (file, input) => {
            session.input = input;
            std::fs::File::open(file).and_then(|file| INPUT_FILE_SIZE.read_to_string(file))
        }
    };
    text.map_err(|error| Error::message(format!("'{file}' can't be read: {error}")))
}

pub(crate) async fn list(session: &mut Session, kind: TagKind, args: ListArgs) -> Result<u8, Error> {
    let what = match kind {
        TagKind::Cluster => Resource::Cluster,
        TagKind::NodeGroup => Resource::Group,
        TagKind::Node => Resource::Node,
        TagKind::Instance => Resource::Instance,
        TagKind::Network => Resource::Network,
    };
    let names = match kind {
        TagKind::Cluster => {
            usage::none("list-tags", &args.args)?;
            None
        }
        _ => {
            let [name] = usage::exactly("list-tags", args.args)?;
            Some(vec![name])
        }
    };
    print(session, what, names).await
}

pub(crate) async fn list_instances(session: &mut Session, args: InstanceListArgs) -> Result<u8, Error> {
    let work = async |session: &mut Session, name: String| print(session, Resource::Instance, Some(vec![name])).await;
    args.instances.each(session, "list-tags", work).await
}

async fn print(session: &mut Session, what: Resource, names: Option<Vec<String>>) -> Result<u8, Error> {
    let table = listing::query(session, what, vec!["tags".into()], names).await?;
    let cells = table.data.iter().flatten().filter_map(|cell| cell.1.as_array());
    let tags = Vec::from_iter(cells.flatten().filter_map(Value::as_str));
    session.result(&tags, &tags)?;
    Ok(0)
}

pub(crate) async fn search(session: &mut Session, args: SearchArgs) -> Result<u8, Error> {
    let [pattern] = usage::exactly("search-tags", args.args)?;
    let found = follow::quietly(session, TagsSearch { pattern }, &args.job).await?;
    let Some(found) = found else { return Ok(0) };
    let objects = Vec::from_iter(found.iter().map(|FoundTag(path, tag)| json!({ "path": path, "tag": tag })));
    session.result(&objects, found.iter().map(|FoundTag(path, tag)| format!("{path} {tag}")))?;
    Ok(u8::from(found.is_empty()))
}
