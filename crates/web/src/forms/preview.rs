//! The part of a form that says what will be lost. The API writes it, as it does for the command line.

use maud::{Markup, html};
use protocol::preview::{CONFIRMED, Preview};
use serde_json::{Value, json};

use super::definition::Action;
use super::draft::{Draft, fill_url};
use crate::client::Client;
use crate::values::Values;

/// Renders the preview for each of the form's objects, with the hidden fields that confirm it.
pub async fn render(api: &Client, action: &Action, values: &Values) -> Markup {
    let (method, path) = action.request.split_once(' ').unwrap_or_default();
    let mut replies = Vec::new();
    for one in super::each(values) {
        let url = format!("{}?preview=1", fill_url(path, &one));
        let reply = api.send::<Option<Preview>>(method, &url, &Draft::new(action, &one).body).await;
        replies.push((field_name(&one), reply));
    }
    html! {
        @for (field, reply) in replies {
            @match reply {
                Ok(Some(Preview { lines, objects })) => {
                    ul.preview lang="en" { @for line in lines { li { (line) } } }
                    input type="hidden" name=(field) value=(Vec::from_iter(objects).join(","));
                }
                // The cluster's upgrade is not finished.
                Ok(None) => {}
                // Nothing was shown, so nothing is confirmed.
                Err(error) => {
                    p.notice.bad lang="en" { (error.text) }
                    input type="hidden" name=(field) value="";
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
