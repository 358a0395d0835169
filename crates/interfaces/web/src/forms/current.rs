//! Fills a form with its object's current values, and later tells which of them the user has changed.

use axum::http::StatusCode;
use maud::{Markup, html};
use serde_json::Value;

use super::definition::{Action, Current, Field, Kind};
use super::draft::fill_url;
use crate::client::{Client, Error, text, texts};
use crate::i18n::t;
use crate::values::Values;

/// The hidden field that identifies what the form has read; see [`Action::replaces_all`].
const REVISION: &str = "original-revision";

/// Gives each field that the link to the form has left empty its current value, or else its default.
pub async fn prefill(api: &Client, action: &Action, values: &mut Values) -> Result<(), Error> {
    let document = load(api, action, values).await?;
    values.set(REVISION, if action.replaces_all { revision(&document) } else { String::new() });
    for field in action.fields {
        let shown = select(field, &document);
        if (action.sends_changes_only || action.rereads)
            && !field.current.is_empty()
            && !matches!(field.kind, Kind::Hidden)
        {
            values.set(&original_name(field.name), &shown);
        }
        if values.get(field.name).is_empty() {
            values.set(field.name, shown);
        }
    }
    Ok(())
}

/// Returns the values to submit; see [`Action::rereads`].
pub async fn reread(api: &Client, action: &Action, mut values: Values) -> Result<Values, Error> {
    if !action.rereads {
        return Ok(values);
    }
    let document = load(api, action, &values).await?;
    for field in action.fields.iter().filter(|field| !field.current.is_empty()) {
        let current = select(field, &document);
        if matches!(field.kind, Kind::Hidden) {
            values.set(field.name, current);
        } else if is_unchanged(&values, field.name) {
            values.set(&original_name(field.name), &current);
            values.set(field.name, current);
        }
    }
    Ok(values)
}

/// Fails if the request would undo what somebody else has changed since the form was opened.
pub async fn check_revision(api: &Client, action: &Action, values: &Values) -> Result<(), Error> {
    let read = values.get(REVISION);
    let replaces_all = action.replaces_all && !read.is_empty();
    // A list is sent whole, so it would lack what somebody else has added.
    let is_list = |field: &&Field| matches!(field.kind, Kind::Words | Kind::Repeated | Kind::Lines);
    let lists =
        action.fields.iter().filter(is_list).filter(|field| action.sends_changes_only && !field.sends_difference);
    let edited = lists.filter(|field| !is_unchanged(values, field.name));
    let edited = Vec::from_iter(edited.filter_map(|field| Some((field, original(values, field.name)?))));
    if !replaces_all && edited.is_empty() {
        return Ok(());
    }
    let document = load(api, action, values).await?;
    let are_current = edited.iter().all(|(field, original)| is_same(original, &select(field, &document)));
    if are_current && (!replaces_all || read == revision(&document)) {
        return Ok(());
    }
    let text = t("These settings were changed after you had opened this form. Nothing was saved; open it again.");
    Err(Error::new(StatusCode::CONFLICT, text))
}

fn revision(document: &Value) -> String {
    model::secret::digest(&document.to_string()).to_string()
}

fn select(field: &Field, document: &Value) -> String {
    let is_pointer = field.current.starts_with('/');
    let current = if is_pointer { document.pointer(field.current) } else { document.get(field.current) };
    as_typed(field, current.unwrap_or(&Value::Null))
}

async fn load(api: &Client, action: &Action, values: &Values) -> Result<Value, Error> {
    let keys: Vec<&str> = action.fields.iter().map(|field| field.current).filter(|key| !key.is_empty()).collect();
    match action.current {
        Current::Query if keys.is_empty() => Ok(Value::Null),
        Current::Query => {
            let resource = action.id.split('-').next().unwrap_or_default();
            api.object(resource, values.get("name"), &keys.join(",")).await
        }
        Current::Get(path) => api.get(&fill_url(path, values)).await,
        Current::Load(load) => load(api, values).await,
    }
}

/// Returns what a user would type into the field to get this value.
fn as_typed(field: &Field, value: &Value) -> String {
    match (field.kind, value) {
        (_, Value::Null) => field.preset(),
        (Kind::Flag | Kind::Switch(..), Value::Bool(is_on)) => if *is_on { "on" } else { "" }.into(),
        (Kind::Size, Value::Number(mib)) => (mib.as_f64().unwrap_or_default() / 1024.0).to_string(),
        (Kind::Duration, Value::Number(seconds)) => protocol::op::duration_text(seconds.as_u64().unwrap_or_default()),
        (Kind::Lines, Value::Array(_)) => texts(value).join("\n"),
        (Kind::Paragraphs, Value::Array(lines)) => Vec::from_iter(lines.iter().map(text)).join("\n"),
        (Kind::Settings, Value::Object(settings)) => {
            Vec::from_iter(settings.iter().map(|(key, value)| format!("{key}={}", text(value)))).join("\n")
        }
        _ => text(value),
    }
}

fn original_name(field: &str) -> String {
    format!("original-{field}")
}

/// Returns what a field held when the form was opened; see [`Action::sends_changes_only`].
pub fn original<'a>(values: &'a Values, field: &str) -> Option<&'a str> {
    values.all(&original_name(field)).first().copied()
}

/// Returns whether a field still has its [`original`] value.
pub fn is_unchanged(values: &Values, field: &str) -> bool {
    original(values, field).is_some_and(|original| is_same(original, values.get(field)))
}

/// Browsers change the ends of lines.
fn is_same(one: &str, other: &str) -> bool {
    one.trim().lines().eq(other.trim().lines())
}

/// Returns whether a form that edits an object is still as it was opened.
pub fn is_all_unchanged(action: &Action, values: &Values) -> bool {
    let is_as_opened = |field: &Field| match field.kind {
        Kind::Hidden => true,
        _ if field.current.is_empty() => values.get(field.name) == field.preset(),
        _ => is_unchanged(values, field.name),
    };
    (action.sends_changes_only || action.rereads) && action.fields.iter().all(is_as_opened)
}

/// Returns the lines of a [`Kind::Settings`] that differ from its [`original`], and `KEY=default` for each deleted one.
pub fn changed_settings(values: &Values, field: &str) -> String {
    fn key(line: &str) -> &str {
        line.split('=').next().unwrap_or_default().trim()
    }
    let [old, new] = [original(values, field).unwrap_or_default(), values.get(field)]
        .map(|text| Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())));
    let changed = new.iter().filter(|line| !old.contains(line)).map(|line| (*line).to_owned());
    let deleted = old.iter().filter(|line| new.iter().all(|kept| key(kept) != key(line)));
    Vec::from_iter(changed.chain(deleted.map(|line| format!("{}=default", key(line))))).join("\n")
}

/// Renders the hidden fields that carry the [`original`] values.
pub fn originals(action: &Action, values: &Values) -> Markup {
    html! {
        @if action.replaces_all { input type="hidden" name=(REVISION) value=(values.get(REVISION)); }
        @for field in action.fields {
            @if let Some(value) = original(values, field.name) {
                input type="hidden" name=(original_name(field.name)) value=(value);
            }
        }
    }
}
