//! The certificate from ACME.

use maud::html;
use protocol::certificate::CertificateReport;

use crate::client::Error;
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{facts, heading, plain, time};

pub async fn show(session: Session) -> Result<Page, Error> {
    let report: CertificateReport = session.api.get("/2/certificate").await?;
    let action = |id| button(&session, id, &[]);
    let buttons = html! {
        (action("certificate-dns")) (action("certificate-program")) (action("certificate-http"))
        @if report.directory.is_some() { (action("certificate-renew")) (action("certificate-remove")) }
    };
    let names = report.certificate.as_ref().map_or(&report.wanted_names, |certificate| &certificate.names);
    let expiry = report.certificate.as_ref().map_or_else(|| plain(t("Not issued yet")), |it| time(it.expires));
    let body = html! {
        (heading(t("Certificate"), html! {}, buttons))
        @if let Some(failure) = &report.failure {
            p.notice.bad { (t("The last order has failed:")) " " span lang="en" { (failure.text) } }
        }
        .card {
            @if let (Some(directory), Some(challenge)) = (&report.directory, &report.challenge) {
                (facts([
                    (t("Names"), plain(Vec::from_iter(names.iter().map(String::as_str)).join(", "))),
                    (t("Expires"), expiry),
                    (t("Next order"), report.next_order.map(time).unwrap_or_default()),
                    (t("ACME directory"), plain(directory)),
                    (t("Challenge"), plain(challenge)),
                ]))
            } @else {
                p.empty { (t("The cluster orders no certificate from a certificate authority.")) }
            }
        }
    };
    Ok(Page::new(t("Certificate"), body).live(10))
}
