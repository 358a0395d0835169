//! The settings of ACME.

use std::collections::BTreeSet;

use model::acme::{Challenge, ExternalAccount};
use protocol::config::Fault;
use protocol::wire::Request;
use serde_json::{Value, json};

use super::{DEFAULTS, Given, Kind, single};
use crate::edit::{fault, typed};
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
    secrets: "challenge/dns_update/secret_key external_account/secret_key",
    export: |state| single(state.acme.as_ref().map_or_else(|| json!({}), |acme| json!(acme.settings))),
    normalise,
    operations: |edit| {
        if edit.new["directory"].is_null() {
            edit.request(Request::RemoveCertificate);
        } else {
            let settings = typed("", &edit.new)?;
            edit.request(Request::SetCertificate(settings));
        }
        Ok(())
    },
    ..DEFAULTS
};

fn normalise(Given { given, .. }: &Given<'_>, new: &mut Value) -> Result<(), Fault> {
    if !new["directory"].is_null() {
        *new = merged(&json!({"names": [], "challenge": Challenge::Http}), new);
        if new["accept_terms"] != true {
            return Err(fault(
                "accept_terms",
                "It has to be true: an account needs your consent to the terms of service",
            ));
        }
    } else if without(given, "directory") == json!({}) {
        *new = json!({});
    } else {
        return Err(fault("directory", "The other keys need it"));
    }
    Ok(())
}
