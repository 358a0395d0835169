//! The serial and the graphical console. `assets/console.js` connects them.

use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use serde::Deserialize;

use crate::Site;
use crate::client::{Error, text};
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{command, heading};

/// The kind of console, as in the paths of both the page and the API.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Console {
    Serial,
    Screen,
}

impl Console {
    fn name(self) -> &'static str {
        if self == Console::Serial { "serial" } else { "screen" }
    }

    /// The file that the script loads first, in the libraries' directory.
    fn library(self) -> &'static str {
        if self == Console::Serial { "xterm/xterm.mjs" } else { "novnc/core/rfb.js" }
    }
}

pub async fn show(
    session: Session,
    State(site): State<Arc<Site>>,
    Path((name, console)): Path<(String, Console)>,
) -> Result<Page, Error> {
    if !session.has_console(&name) {
        return Err(Error::new(StatusCode::FORBIDDEN, t("You have no right to this console.")));
    }
    let node = text(&session.api.object("instance", &name, "pnode").await?["pnode"]);
    let instance = format!("/ui/instances/{}", encode(&name));
    if !tokio::fs::try_exists(site.libraries.join(console.library())).await.unwrap_or(false) {
        let body = html! { .card.narrow {
            h1 { (t("Consoles are not installed")) }
            p {
                (t("This node lacks xterm.js and noVNC, which come with the Debian package. They belong in this directory:"))
            }
            (command(&site.libraries.to_string_lossy()))
            p { (t("The serial console also works on the command line:")) }
            (command(&format!("cardume instance console {name}")))
        } };
        return Ok(Page { status: StatusCode::NOT_IMPLEMENTED, ..Page::new(t("Console"), body) });
    }
    let tab = |kind: Console, label| {
        html! {
            a.button href={ (instance) "/" (kind.name()) } aria-current=[(kind == console).then_some("page")] {
                (label)
            }
        }
    };
    let state = html! {
        span #console-state .badge.off role="status" data-connected=(t("Connected"))
            data-connecting=(t("Connecting…")) { (t("Connecting…")) }
    };
    let buttons = html! {
        @if console == Console::Screen {
            button #paste-open aria-expanded="false" aria-controls="paste" { (t("Paste")) }
            button #ctrl-alt-del { "Ctrl+Alt+Del" }
        }
        span.tabs { (tab(Console::Serial, t("Serial"))) (tab(Console::Screen, t("Screen"))) }
        a.button #leave href=(instance) { (t("Back")) }
    };
    let body = html! {
        (heading(&name, state, buttons))
        p #console-reason .notice.warning lang="en" hidden {}
        p #console-lost .notice.warning role="alert" hidden {
            (t("Keys may have been lost, so no more are sent. Press Ctrl+C to discard the line, or check it and continue."))
            " " button { (t("Continue")) }
        }
        @if console == Console::Screen { (paste()) }
        #console data-kind=(console.name()) data-node=(node) {}
        p.hint { (t("Ctrl+] moves the keyboard's focus out of the console.")) }
    };
    Ok(Page { is_console: true, ..Page::new(&name, body) })
}

/// The panel for `assets/paste.js`. It is no form, so that its text is neither sent nor saved.
fn paste() -> Markup {
    html! { #paste .card hidden {
        .fields {
            .field {
                label for="paste-text" { (t("Text to type")) }
                textarea #paste-text name="text" rows="2" autocomplete="off" autocapitalize="off" spellcheck="false" {}
            }
            .field.short {
                label for="paste-layout" { (t("The guest's keyboard layout")) }
                select #paste-layout name="layout" {}
            }
        }
        .buttons {
            button #paste-start .primary { (t("Type it")) }
            button #paste-stop hidden { (t("Stop typing")) }
            span #paste-status role="status"
                data-missing=(t("This layout has no key for {}. Nothing was typed."))
                data-long=(t("The text has more than {} characters. Nothing was typed."))
                data-absent=(t("The screen is not connected. Nothing was typed."))
                data-progress=(t("Typing: {} of {}"))
                data-stopped=(t("The typing ended after {} of {} characters. Check what has arrived."))
                data-done=(t("{} characters were sent.")) {}
        }
    } }
}

pub async fn socket(
    session: Session,
    Path((name, console)): Path<(String, Console)>,
    request: Request,
) -> Result<Response, Error> {
    session.api.forward(&format!("/2/instances/{}/{}", encode(&name), console.name()), request).await
}
