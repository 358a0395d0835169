//! The results of boot tests, and their pictures.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use data_encoding::BASE64;
use maud::{Markup, html};
use model::backup::BootVerdict;
use protocol::backups::short_id;
use protocol::boot_test::{BootTestInfo, BootTestPicture, BootTestResult};

use crate::client::{Client, Error, optional};
use crate::i18n::t;
use crate::session::Session;
use crate::values::encode;
use crate::widgets::{Tone, badge, card, duration, facts, link, plain, table, time};

/// Returns nothing below feature level 10.
pub async fn fetch(api: &Client) -> Vec<BootTestInfo> {
    optional(api.get("/2/backups/boot-tests")).await.unwrap_or_default()
}

pub async fn picture(session: Session, Path(name): Path<String>) -> Result<Response, Error> {
    let picture: BootTestPicture =
        session.api.get(&format!("/2/instances/{}/boot-test-picture", encode(&name))).await?;
    let png = BASE64.decode(picture.png.as_bytes());
    let png = png.map_err(|error| Error::new(StatusCode::BAD_GATEWAY, error.to_string()))?;
    Ok(([(CONTENT_TYPE, "image/png")], png).into_response())
}

/// The card of the pages for backups and for standby copies.
pub fn list<'a>(session: &Session, tests: impl IntoIterator<Item = &'a BootTestInfo>) -> Markup {
    let row = |test: &BootTestInfo| {
        let last = test.last.as_ref();
        [
            link("instances", &test.instance),
            verdict(test),
            last.map(|last| time(last.at)).unwrap_or_default(),
            last.map(|last| plain(duration(last.duration_s as f64))).unwrap_or_default(),
            test.due.map(time).unwrap_or_default(),
            html! {
                @if let Some(url) = last.and_then(|last| picture_url(session, test, last)) { a href=(url) { (t("Screen")) } }
            },
        ]
    };
    let headings = [t("Instance"), t("State"), t("Last test"), t("Duration"), t("Next"), ""];
    card(t("Boot tests"), html! {}, table(headings, tests.into_iter().map(row), t("No backup has been booted yet.")))
}

/// The card on an instance's page, if it has a result or a schedule.
pub fn of_instance(session: &Session, tests: &[BootTestInfo], name: &str) -> Markup {
    let Some(test) = tests.iter().find(|test| test.instance == name) else { return Markup::default() };
    let last = test.last.as_ref();
    let of_last = |cell: fn(&BootTestResult) -> Markup| last.map(cell).unwrap_or_default();
    let body = html! {
        (facts([
            (t("State"), html! { (verdict(test)) @if let Some(last) = last { " " span lang="en" { (last.text) } } }),
            (t("Last test"), of_last(|last| time(last.at))),
            (t("Duration"), of_last(|last| plain(duration(last.duration_s as f64)))),
            (t("Backup"), of_last(|last| plain(short_id(&last.backup)))),
            (t("Job"), of_last(|last| last.job.map(|job| link("jobs", &job.to_string())).unwrap_or_default())),
            (t("Next"), test.due.map(time).unwrap_or_default()),
        ]))
        @if let Some(url) = last.and_then(|last| picture_url(session, test, last)) {
            a href=(url) { img.boot-test src=(url) alt=(t("The screen at the end of the test")); }
        }
    };
    card(t("Boot test"), html! {}, body)
}

fn verdict(test: &BootTestInfo) -> Markup {
    let label = match test.last.as_ref().map(|last| last.verdict) {
        Some(BootVerdict::Passed) => (Tone::Good, t("Passed")),
        Some(BootVerdict::Unknown) => (Tone::Off, t("Unknown")),
        Some(BootVerdict::Failed) => (Tone::Bad, t("Failed")),
        None => (Tone::Off, t("Waiting")),
    };
    html! { (badge(label)) @if test.overdue { " " (badge((Tone::Warning, t("Overdue")))) } }
}

/// The time makes a page that refreshes itself load the picture of a new test.
fn picture_url(session: &Session, test: &BootTestInfo, last: &BootTestResult) -> Option<String> {
    (last.has_picture && session.has_console(&test.instance))
        .then(|| format!("/ui/boot-tests/{}?at={}", encode(&test.instance), last.at.0))
}
