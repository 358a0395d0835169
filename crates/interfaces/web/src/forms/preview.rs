//! The part of a form that says what will be lost. The API writes it, as it does for the command line.

use maud::{Markup, html};
use model::secret::digest;
use protocol::preview::{CONFIRMED, Preview};
use serde_json::{Value, json};

use super::definition::Action;
use super::draft::{Draft, Invalid};
use crate::client::{Client, Error};
use crate::i18n::t;
use crate::values::Values;

/// The hidden field with the [`fingerprint`] of the input whose warnings or preview the form has shown.
pub const WARNED: &str = "warned";
/// The hidden field with a digest of the preview that the form has shown.
const SHOWN: &str = "shown";

type Reply = Result<Preview, Error>;

/// Asks for the preview of one object's request. The API refuses that for a request that is no job, and does nothing.
async fn ask(api: &Client, action: &Action, one: &Values) -> Reply {
    let (method, url) = action.request(one);
    let url = format!("{url}{}preview=1", if url.contains('?') { '&' } else { '?' });
    api.send(method, &url, &Draft::new(action, one).body).await
}

async fn ask_each(api: &Client, action: &Action, values: &Values) -> Vec<(String, Reply)> {
    let mut replies = Vec::new();
    for one in super::each(values) {
        replies.push((field_name(&one), ask(api, action, &one).await));
    }
    replies
}

/// Identifies a form's input. A secret could be guessed from it, so it has only whether one is given: a form that is
/// shown again has lost its secrets, and the request without them may deserve another warning.
fn fingerprint(action: &Action, values: &Values) -> String {
    let typed = Vec::from_iter(action.fields.iter().map(|field| match values.get(field.name) {
        secret if field.kind.is_secret() => json!(secret.is_empty()),
        // Browsers change the ends of lines.
        text => json!(Vec::from_iter(text.trim().lines())),
    }));
    digest(&json!([values.all("name"), typed]).to_string()).to_string()
}

fn digest_of(replies: &[(String, Reply)]) -> String {
    let previews = Vec::from_iter(replies.iter().map(|(_, reply)| reply.as_ref().ok()));
    digest(&json!(previews).to_string()).to_string()
}

/// Returns the messages with which a form is shown once more, because the user has not yet read what this very request
/// would destroy, or cost in protection.
pub async fn review(api: &Client, action: &Action, values: &mut Values) -> Vec<Invalid> {
    let input = fingerprint(action, values);
    // The cluster may need long for another preview.
    if values.get(WARNED) == input || action.has_preview && values.get(SHOWN).is_empty() {
        return Vec::new();
    }
    let replies = ask_each(api, action, values).await;
    let mut texts = Vec::new();
    if !action.has_preview {
        // Whatever is wrong with the request, its submission will say so.
        texts.extend(replies.into_iter().filter_map(|(_, reply)| reply.ok()).flat_map(|preview| preview.warnings));
        texts.dedup();
    } else if digest_of(&replies) != values.get(SHOWN) {
        texts.push(t("With what you have entered, this is what will happen.").into());
    }
    if !texts.is_empty() {
        texts.push(t("Nothing was changed yet. To go on all the same, submit the form again.").into());
        values.set(WARNED, input);
    }
    texts.into_iter().map(|text| Invalid { field: "", text }).collect()
}

/// Renders the preview for each of the form's objects, with the hidden fields that confirm what was shown.
pub async fn render(api: &Client, action: &Action, values: &Values) -> Markup {
    let hidden = |name: &str, value: &str| html! { input type="hidden" name=(name) value=(value); };
    if !action.has_preview {
        return html! { @if !values.get(WARNED).is_empty() { (hidden(WARNED, values.get(WARNED))) } };
    }
    let replies = ask_each(api, action, values).await;
    html! {
        (hidden(WARNED, &fingerprint(action, values)))
        (hidden(SHOWN, &digest_of(&replies)))
        @for (field, reply) in replies {
            @match reply {
                Ok(Preview { lines, objects, warnings }) => {
                    ul.preview lang="en" { @for line in lines.iter().chain(&warnings) { li { (line) } } }
                    (hidden(&field, &Vec::from_iter(objects).join(",")))
                }
                // Nothing was shown, so nothing is confirmed.
                Err(error) => {
                    p.notice.bad lang="en" { (error.text) }
                    (hidden(&field, ""))
                }
            }
        }
    }
}

/// Limits the request for one object to what its form has shown.
pub fn confirm(body: &mut Value, values: &Values) {
    if let Some(objects) = values.all(&field_name(values)).first() {
        body[CONFIRMED] = json!(Vec::from_iter(objects.split_terminator(',')));
    }
}

fn field_name(values: &Values) -> String {
    format!("{CONFIRMED}-{}", values.get("name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_that_was_read_does_not_cover_the_same_form_without_its_password() {
        let of =
            |form: &str| fingerprint(crate::actions::find("instance-create").unwrap(), &Values::parse(form.as_bytes()));
        assert_eq!(of("password=one"), of("password=two"));
        assert_ne!(of("password=one"), of("password="));
    }
}
