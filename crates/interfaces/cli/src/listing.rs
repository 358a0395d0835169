//! The `list`, `list-fields` and `info` commands.

use std::collections::HashMap;

use clap::Args;
use jiff::tz::TimeZone;
use protocol::Failure;
use protocol::filter::{self, Filter};
use protocol::wire::{Cell, CellState, Field, FieldKind, Query, Resource, Table, Tree, requests};
use query::fields;
use query::format::{TableOptions, cell, table, tree, unknown_fields};
use serde_json::{Map, Value};

use crate::error::{EXIT_UNKNOWN_FIELD, Error};
use crate::options::{ListOptions, TableArgs};
use crate::session::Session;

/// Arguments of `list`.
#[derive(Args)]
pub(crate) struct ListArgs {
    /// Only these objects, in this order; or a filter expression
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub options: ListOptions,
}

/// Arguments of `list-fields`.
#[derive(Args)]
pub(crate) struct ListFieldsArgs {
    /// Only these fields
    #[arg(value_name = "FIELD")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub options: TableArgs,
}

/// Arguments of an `info` that shows [`details`].
#[derive(Args)]
pub(crate) struct InfoArgs {
    /// Only these
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The columns that `-o` asks for.
pub(crate) fn columns(what: Resource, output: Option<&str>) -> Vec<String> {
    let divide = |text: &str| {
        text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect::<Vec<_>>()
    };
    let usual = || fields::defaults(what).iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    match output {
        None => usual(),
        Some(more) if more.starts_with('+') => usual().into_iter().chain(divide(&more[1..])).collect(),
        Some(names) => divide(names),
    }
}

/// Names that were given to a list; none: all objects.
pub(crate) fn names(names: Vec<String>) -> Option<Vec<String>> {
    (!names.is_empty()).then_some(names)
}

/// Asks for a table.
pub(crate) async fn query(
    session: &Session,
    what: Resource,
    fields: Vec<String>,
    names: Option<Vec<String>>,
) -> Result<Table, Error> {
    Ok(session.client.ask(requests::Query(Query { what, fields, names })).await?)
}

/// Parses the arguments as a filter if `-F` is given or they cannot be a name.
fn condition(given: &[String], forced: bool) -> Result<Option<Filter>, Error> {
    let is_condition = |text: &String| forced || text.contains(['=', '!', '<', '>', '(', '"', '\'', ' ']);
    match given {
        [text] if is_condition(text) => {
            let read = filter::parse(text).map_err(|why| Error::message(format!("Filter '{text}': {why}")))?;
            Ok(Some(read))
        }
        [] | [_] if forced => Err(Error::message("-F needs a filter expression, as in -F 'role == \"M\"'")),
        _ if forced => Err(Error::message("Only one filter expression can be given; enclose it in quotes")),
        _ => Ok(None),
    }
}

/// Queries the named objects, or those that match the filter given instead of names.
pub(crate) async fn query_filtered(
    session: &Session,
    what: Resource,
    mut fields: Vec<String>,
    given: Vec<String>,
    forced: bool,
) -> Result<Table, Error> {
    let Some(mut condition) = condition(&given, forced)? else {
        return query(session, what, fields, names(given)).await;
    };
    let shown = fields.len();
    for field in condition.fields() {
        if fields::definition(what, field).is_none() {
            return Err(Error::message(format!(
                "Unknown field '{field}' in the filter{}",
                fields::suggestion(what, field)
            )));
        }
        fields.push(field.to_owned());
    }
    let mut table = query(session, what, fields, None).await?;
    condition.resolve_names(what, &table);
    let names: Vec<String> = table.fields.iter().map(|field| field.name.clone()).collect();
    table.data.retain(|row| {
        condition.holds(&|name| {
            let cell = row.get(names.iter().position(|known| known == name)?)?;
            (cell.state() == CellState::Normal).then(|| cell.1.clone())
        })
    });
    table.fields.truncate(shown);
    table.data.iter_mut().for_each(|row| row.truncate(shown));
    Ok(table)
}

/// Returns the names of the objects whose `field` equals or contains one of `wanted`.
pub(crate) async fn having(
    session: &Session,
    what: Resource,
    field: &str,
    wanted: &[String],
) -> Result<Vec<String>, Error> {
    let table = query(session, what, vec!["name".into(), field.into()], None).await?;
    let is_wanted = |value: &Value| wanted.iter().any(|it| value == it);
    let has = |Cell(_, value): &Cell| value.as_array().map_or(is_wanted(value), |all| all.iter().any(is_wanted));
    let rows = table.data.iter().filter(|row| row.get(1).is_some_and(has));
    Ok(rows.filter_map(|row| text(row.first())).map(str::to_owned).collect())
}

/// Checks that the given objects exist and returns their names; all names if none are given.
pub(crate) async fn existing(session: &Session, what: Resource, given: Vec<String>) -> Result<Vec<String>, Error> {
    let table = query(session, what, vec!["name".into()], names(given)).await?;
    Ok(table.data.iter().filter_map(|row| text(row.first())).map(str::to_owned).collect())
}

/// Lists objects. Exit code 14 if a column is unknown.
pub(crate) async fn list(
    session: &mut Session,
    what: Resource,
    given: Vec<String>,
    options: &ListOptions,
) -> Result<u8, Error> {
    let columns = columns(what, options.output.as_deref());
    let table = query_filtered(session, what, columns, given, options.filter).await?;
    let code = show(session, &table, options)?;
    for name in unknown_fields(&table) {
        let hint = fields::suggestion(what, name);
        if !hint.is_empty() {
            session.warn(format_args!("There is no field '{name}'{hint}"));
        }
    }
    Ok(code)
}

/// Prints a table according to the options.
pub(crate) fn show(session: &mut Session, asked: &Table, options: &ListOptions) -> Result<u8, Error> {
    let unknown = unknown_fields(asked).join(", ");
    if !unknown.is_empty() {
        session.warn(format_args!("Warning: Queried for unknown fields {unknown}"));
    }
    if options.table.json {
        session.json(&objects(asked))?;
    } else {
        // Loading the time zone is slow, and most lists show no times.
        let has_times = asked.fields.iter().any(|field| field.kind == FieldKind::Timestamp);
        let zone = if has_times { session.zone() } else { TimeZone::UTC };
        let options = TableOptions {
            headers: !options.table.no_headers,
            separator: options.table.separator.clone(),
            units: options.units(),
            verbose: options.verbose,
            zone,
        };
        // The cells are escaped already, and scripts choose a control character as the separator.
        session.print_raw(&table(asked, &options))?;
    }
    Ok(if unknown.is_empty() { 0 } else { EXIT_UNKNOWN_FIELD })
}

/// Converts a table to a list of JSON objects, with null for missing values.
pub(crate) fn objects(table: &Table) -> Value {
    let object = |row: &Vec<Cell>| {
        let values = table.fields.iter().zip(row);
        values.map(|(field, cell)| (field.name.clone(), cell.1.clone())).collect::<Map<_, _>>()
    };
    table.data.iter().map(object).collect()
}

/// Lists the columns of a kind of object; needs no daemon.
pub(crate) fn list_fields(
    session: &mut Session,
    what: Resource,
    wanted: &[String],
    options: &TableArgs,
) -> Result<u8, Error> {
    let all: Vec<Field> = match wanted {
        [] => fields::all(what),
        names => names.iter().map(|name| fields::column(what, name)).collect(),
    };
    let column = |title: &str| Field {
        name: title.to_ascii_lowercase(),
        title: title.into(),
        kind: FieldKind::Text,
        doc: String::new(),
    };
    let unknown = all.iter().any(|field| field.kind == FieldKind::Unknown);
    let rows = all.into_iter().map(|field| {
        let kind = fields::kind_word(field.kind);
        vec![Cell::value(field.name), Cell::value(kind), Cell::value(field.title), Cell::value(field.doc)]
    });
    let table = Table { fields: ["Name", "Type", "Title", "Description"].map(column).into(), data: rows.collect() };
    show(session, &table, &ListOptions { table: options.clone(), ..ListOptions::default() })?;
    Ok(if unknown { EXIT_UNKNOWN_FIELD } else { 0 })
}

/// Shows nested information.
pub(crate) fn info(session: &mut Session, shown: &Tree, json: bool) -> Result<u8, Error> {
    if json {
        session.json(&plain(shown))?;
    } else {
        session.print(&tree(shown))?;
    }
    Ok(0)
}

/// Prints a list of objects as JSON. A tree has only the texts of the screen, so each object gets the typed values of
/// its row, which has the same name as the tree's first entry.
pub(crate) fn info_with_values(session: &mut Session, shown: &Tree, values: &Table) -> Result<u8, Error> {
    let (Tree::List(shown), Value::Array(rows)) = (shown, objects(values)) else { return info(session, shown, true) };
    let rows: HashMap<&str, &Value> = rows.iter().filter_map(|row| Some((row["name"].as_str()?, row))).collect();
    let with_values = |object: &Tree| {
        let mut json = plain(object);
        if let Tree::Map(entries) = object
            && let Some((_, Tree::Text(name))) = entries.first()
        {
            json["values"] = serde_json::json!(rows.get(name.as_str()));
        }
        json
    };
    session.json(&Vec::from_iter(shown.iter().map(with_values))).map(|()| 0)
}

/// Shows every field of the named objects.
pub(crate) async fn details(session: &mut Session, what: Resource, args: InfoArgs) -> Result<u8, Error> {
    let found = query(session, what, fields::whole(what, true), names(args.names)).await?;
    if args.json {
        return session.json(&objects(&found)).map(|()| 0);
    }
    let options = TableOptions { headers: false, separator: None, units: None, verbose: false, zone: session.zone() };
    let object = |row: &Vec<Cell>| {
        let entry = |(field, value): (&Field, _)| (field.name.clone(), Tree::Text(cell(value, field, &options)));
        let mut entries = Vec::from_iter(found.fields.iter().zip(row).map(entry));
        entries.sort_by_key(|(field, _)| field != "name");
        Tree::Map(entries)
    };
    info(session, &Tree::List(found.data.iter().map(object).collect()), false)
}

/// Keeps the objects that are named, if any are. Fails for a name that none has.
pub(crate) fn keep_named<T>(
    kind: &str,
    all: &mut Vec<T>,
    names: &[String],
    name_of: impl Fn(&T) -> &String,
) -> Result<(), Failure> {
    if let Some(unknown) = names.iter().find(|name| !all.iter().any(|object| name_of(object) == *name)) {
        return Err(Failure::unknown(kind, unknown));
    }
    all.retain(|object| names.is_empty() || names.contains(name_of(object)));
    Ok(())
}

/// Converts a tree to plain JSON objects, arrays and strings.
pub(crate) fn plain(tree: &Tree) -> Value {
    match tree {
        Tree::Text(text) => Value::String(text.clone()),
        Tree::List(items) => items.iter().map(plain).collect(),
        Tree::Map(entries) => Value::Object(entries.iter().map(|(key, value)| (key.clone(), plain(value))).collect()),
    }
}

/// The text of a cell; `None` where it has no value.
pub(crate) fn text(cell: Option<&Cell>) -> Option<&str> {
    cell.filter(|cell| cell.state() == CellState::Normal).and_then(|cell| cell.1.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_chosen_or_added() {
        let usual = columns(Resource::Job, None);
        assert_eq!(usual, ["id", "status", "summary"]);
        assert_eq!(columns(Resource::Job, Some("id,user")), ["id", "user"]);
        assert_eq!(columns(Resource::Job, Some("+user,priority")), ["id", "status", "summary", "user", "priority"]);
    }
}
