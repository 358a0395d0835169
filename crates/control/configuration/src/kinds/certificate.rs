//! The settings of ACME.

use std::collections::BTreeSet;

use model::certificate::{AcmeSettings, Challenge, ExternalAccount};
use protocol::config::Fault;
use protocol::wire::Request;
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, single};
use crate::edit::{Edit, fault, typed};
use crate::keys::Key;
use crate::values::{merged, without};

pub(super) const CERTIFICATE: Kind = Kind {
    name: "certificate",
    noun: "the certificate",
    is_single: true,
    define_keys: || {
        vec![
            Key::of::<String>("directory", "The URL of the ACME server's directory; 'none' removes the certificate."),
            Key::of::<bool>("accept_terms", "Whether you accept that server's terms of service."),
            Key::of::<String>("email", "The address that the server may write to."),
            Key::of::<String>("ca", "The certificates with which the server is verified, in PEM."),
            Key::of::<String>("domain", "The domain of the cluster and of each server whose name has none."),
            Key::of::<BTreeSet<String>>("names", "The names to certify instead of the cluster's and its servers'."),
            Key::of::<Challenge>("challenge", "How the cluster proves that a name is its own."),
            Key::of::<ExternalAccount>("external_account", "The credential for a new account."),
        ]
    },
    optional: "directory email ca domain external_account",
    root_only: "challenge external_account",
    secrets: "challenge/dns_update/secret_key external_account/secret_key",
    export: |state| single(state.acme.as_ref().map_or_else(|| json!({}), |acme| json!(acme.settings))),
    normalise,
    operations: change,
    ..DEFAULTS
};

fn normalise(Given { given, .. }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    if !new["directory"].is_null() {
        *new = merged(&json!({"names": [], "challenge": Challenge::Http}), new);
    } else if without(given, "directory") == json!({}) {
        *new = json!({});
    } else {
        return Err(fault("directory", "The other keys need it"));
    }
    Ok(())
}

fn change(edit: &mut Edit<'_>) -> Result<(), Fault> {
    if edit.new["directory"].is_null() {
        edit.request(Request::RemoveCertificate);
        return Ok(());
    }
    let mut settings: Box<AcmeSettings> = typed("", &edit.new)?;
    settings.check().map_err(|(place, why)| fault(place, why))?;
    // An empty key keeps the stored one, so the file's reference need not be resolved.
    if let Challenge::DnsUpdate(update) = &mut settings.challenge
        && !edit.changes("challenge")
    {
        update.secret_key.0.clear();
    }
    if let Some(account) = &mut settings.external_account
        && !(edit.changes("external_account") || edit.changes("directory"))
    {
        account.secret_key.0.clear();
    }
    edit.request(Request::SetCertificate(settings));
    Ok(())
}
