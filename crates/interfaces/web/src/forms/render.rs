//! The markup of forms.

use axum::http::StatusCode;
use maud::{Markup, html};

use super::ORIGIN;
use super::choices::{self, Choices};
use super::definition::{Action, Field, Kind, Source};
use super::draft::{Invalid, fill, fill_url};
use crate::actions::granted;
use crate::client::{Error, optional};
use crate::i18n::{t, tf};
use crate::layout::Page;
use crate::security::own_page;
use crate::session::Session;
use crate::values::Values;

/// Renders an action's form with these values and errors.
pub async fn page(session: &Session, action: &Action, mut values: Values, errors: &[Invalid]) -> Result<Page, Error> {
    let names: Vec<String> = values.all("name").into_iter().map(str::to_owned).collect();
    let (mut basic, mut advanced, mut is_unfolded) = (Vec::new(), Vec::new(), false);
    for field in action.fields.iter().filter(|field| granted::offers(session.login.role, action, field)) {
        if matches!(field.kind, Kind::Object(Source::Destinations)) && names.len() > 1 {
            continue;
        }
        let loading = choices::of_field(&session.api, field, &values);
        // An error of the cluster must not be replaced by the failure to list something.
        let loaded = if errors.is_empty() { loading.await } else { Ok(optional(loading).await.unwrap_or_default()) };
        let (mut choices, unlisted) = match loaded {
            Ok(choices) => (choices, None),
            Err(error) if concerns_page(&error) => return Err(error),
            Err(error) => (Choices::new(), Some(error.text)),
        };
        // A value that is no longer offered must not silently become another.
        let value = values.get(field.name);
        if !value.is_empty() && !choices.iter().any(|(choice, _)| choice == value) {
            choices.push((value.into(), value.into()));
        }
        if let Some((first, _)) =
            choices.first().filter(|_| field.if_empty.is_none() && values.get(field.name).is_empty())
        {
            values.set(field.name, first);
        }
        let error = errors.iter().find(|error| error.field == field.name).map(|error| error.text.as_str());
        let error = error.or(unlisted.as_deref()).or_else(|| lack(field, values.get(field.name), &choices));
        // A link must not slip a value past an owner, under a closed "More options".
        let is_set = action.owner() != super::definition::Owner::Needless && values.get(field.name) != field.preset();
        is_unfolded |= field.is_advanced && (error.is_some() || is_set || advised_option(field, errors).is_some());
        if field.is_advanced { &mut advanced } else { &mut basic }.push(input(
            field,
            values.get(field.name),
            &choices,
            error,
        ));
    }
    let subject = match names.as_slice() {
        [] | [_] => names.concat(),
        _ => tf("{} instances", &[&names.len()]),
    };
    let effect = fill(t(action.effect), |key| if key == "name" { subject.clone() } else { values.get(key).to_owned() });
    let preview = super::preview::render(&session.api, action, &values).await;
    let has_place = |error: &Invalid| {
        action.fields.iter().any(|field| field.name == error.field && !matches!(field.kind, Kind::Hidden))
    };
    let body = html! {
        form.card.narrow method="post" action={ "/ui/do/" (action.id) } data-preview {
            h1 { (t(action.label)) @if !subject.is_empty() { span.subject { (subject) } } }
            p.effect.notice[action.is_dangerous].warning[action.is_dangerous] { (effect) }
            @if names.len() > 1 { p { (crate::widgets::tags(&names)) } }
            @for error in errors.iter().filter(|error| !has_place(error)) {
                p.notice.bad role="alert" lang="en" { (error.text) }
            }
            @for field in action.fields {
                @if let Some(option) = advised_option(field, errors) {
                    p.hint { (tf("In this form, {} is “{}”.", &[&option, &t(field.label)])) }
                }
            }
            @if super::lacks_owner_rights(session, action) {
                p { a.button href="/ui/owner" target="_blank" { (t("Sign in again in a new tab")) } }
            }
            (preview)
            input type="hidden" name=(ORIGIN) value=(values.get(ORIGIN));
            (session.csrf_field())
            (super::current::originals(action, &values))
            @for name in &names { input type="hidden" name="name" value=(name); }
            .fields { @for field in basic { (field) } }
            @if !advanced.is_empty() {
                details.more open[is_unfolded] {
                    summary { (t("More options")) } .fields { @for field in advanced { (field) } }
                }
            }
            .buttons {
                button.primary.danger[action.is_dangerous] { (t(action.label)) }
                a.button href=(way_back(action, &values)) { (t("Back")) }
            }
            p.caption { (t("The same on the command line")) }
            (crate::widgets::command(&super::commands(action, &values)))
        }
    };
    Ok(Page::new(t(action.label), body))
}

/// Returns whether the failure to list a field's choices is not about that field.
fn concerns_page(error: &Error) -> bool {
    [
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
        StatusCode::NOT_FOUND,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ]
    .contains(&error.status)
}

/// Says why a field comes without the value that the user expects in it.
fn lack(field: &Field, value: &str, choices: &Choices) -> Option<&'static str> {
    match field.kind {
        // No page repeats a secret.
        Kind::Secret | Kind::SecretLines if !value.is_empty() => Some(t("Type this again.")),
        Kind::Object(_) | Kind::Listed(_) if choices.is_empty() && field.if_empty.is_none() => {
            Some(t("There is nothing to choose from."))
        }
        _ => None,
    }
}

/// Returns the option by which an error advises a field, as the cluster's messages do.
pub(super) fn advised_option<'a>(field: &Field, errors: &'a [Invalid]) -> Option<&'a str> {
    let is_its = |word: &str| {
        field.derived.iter().chain([&field.parameter]).any(|parameter| parameter.option().trim_end_matches('=') == word)
    };
    let mut words = errors.iter().flat_map(|error| error.text.split(|c: char| !c.is_alphanumeric() && c != '-'));
    words.find(|word| !field.label.is_empty() && word.starts_with("--") && is_its(word))
}

fn way_back(action: &Action, values: &Values) -> String {
    if !values.get(ORIGIN).is_empty() {
        return own_page(values.get(ORIGIN)).into();
    }
    // The page after the action may be that of an object that does not exist yet, or of only one of several.
    let is_about_one = values.all("name").len() == 1 && !action.back.replace("{name}", "").contains('{');
    if is_about_one { fill_url(action.back, values) } else { action.back.split("/{").take(1).collect() }
}

/// Renders one field with its label, hint and error.
pub fn input(field: &Field, value: &str, choices: &Choices, error: Option<&str>) -> Markup {
    let (name, id, note) = (field.name, format!("field-{}", field.name), format!("note-{}", field.name));
    let described = (error.is_some() || !field.hint.is_empty()).then_some(&note);
    let (invalid, is_required) = (error.map(|_| "true"), field.if_empty.is_none());
    let value = if matches!(field.kind, Kind::SecretLines) { "" } else { value };
    let if_empty = field.if_empty.map(t);
    let text_input = |kind: &str, mode: Option<&str>, value: &str| {
        // With "off", browsers still fill in the user's own password, which a guest or a target would then get.
        let completion = if kind == "password" { "new-password" } else { "off" };
        html! {
            input #(id) type=(kind) name=(name) value=(value) inputmode=[mode] placeholder=[if_empty]
                required[is_required]
                autocomplete=(completion) autocapitalize="none" spellcheck="false"
                aria-describedby=[described] aria-invalid=[invalid] autofocus[error.is_some()];
        }
    };
    let control = match field.kind {
        // The form has the names of its objects already.
        Kind::Hidden if name == "name" => return Markup::default(),
        Kind::Hidden => return html! { input type="hidden" name=(name) value=(value); },
        Kind::Flag | Kind::Switch(..) => {
            html! { input #(id) type="checkbox" name=(name) checked[!value.is_empty()] aria-describedby=[described]; }
        }
        Kind::Secret => text_input("password", None, ""),
        Kind::Number => text_input("text", Some("numeric"), value),
        Kind::Size => text_input("text", Some("decimal"), value),
        Kind::Key => html! {
            textarea #(id) name=(name) rows="2" required autocapitalize="none" spellcheck="false"
                aria-describedby=[described] aria-invalid=[invalid] autofocus[error.is_some()] { (value) }
            button type="button" data-copy=(id) { (t("Copy")) }
        },
        Kind::Text | Kind::Words | Kind::Repeated | Kind::Duration => text_input("text", None, value),
        Kind::Lines | Kind::SecretLines | Kind::Paragraphs | Kind::Settings => html! {
            textarea #(id) name=(name) rows=(value.lines().count().clamp(3, 16)) placeholder=[if_empty]
                required[is_required] spellcheck="false"
                aria-describedby=[described] aria-invalid=[invalid] autofocus[error.is_some()] { (value) }
        },
        Kind::Choice(_) | Kind::Object(_) | Kind::Listed(_) => html! {
            select #(id) name=(name) required[is_required] aria-describedby=[described] aria-invalid=[invalid]
                autofocus[error.is_some()] {
                @if let Some(label) = if_empty { option value="" { (label) } }
                @for (choice, label) in choices { option value=(choice) selected[choice == value] { (label) } }
            }
        },
    };
    let is_short = matches!(field.kind, Kind::Number | Kind::Size) && error.is_none();
    html! {
        .field.flag[field.kind.is_checkbox()].short[is_short] {
            label for=(id) { (t(field.label)) }
            (control)
            @if let Some(error) = error { p.error #(note) role="alert" { (error) } }
            @if !field.hint.is_empty() { p.hint id=[error.is_none().then_some(&note)] { (t(field.hint)) } }
        }
    }
}
