//! The certificate from ACME. Each kind of challenge has a form.

use model::certificate::{AcmeSettings, Challenge};
use protocol::op::OpId;
use protocol::operation::Operation::{Job, Request};
use protocol::wire::RequestId;
use serde_json::{Value, json};

use super::alerts::{CA, name_ca_file};
use crate::forms::definition::Kind::{Choice, Duration};
use crate::forms::definition::{ACTION, Action, Current, Field, bound};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::parameter;
use crate::values::Values;

const ON_CERTIFICATE: Action = Action { arguments: "{options}", back: "/ui/cluster/certificate", ..ACTION };
const SET: Action = Action {
    operation: Request(RequestId::SetCertificate),
    current: Current::Load(|api, _| {
        Box::pin(async move { Ok(api.get::<Value>("/2/certificate").await?["settings"].clone()) })
    }),
    replaces_all: true,
    finish: keep_account_key,
    ..ON_CERTIFICATE
};

const DIRECTORY: Field = bound!("directory", "ACME directory", AcmeSettings.directory)
    .option("--directory")
    .current("directory")
    .hint("The URL that your certificate authority publishes.");
const TERMS: Field = bound!("terms", "I accept its terms of service", AcmeSettings.accept_terms)
    .option("--accept-terms")
    .current("accept_terms");
const DOMAIN: Field = bound!("domain", "Domain", AcmeSettings.domain)
    .option("--domain")
    .current("domain")
    .hint("It is added to the names of the cluster and its servers that have none.")
    .optional("None");
const NAMES: Field = bound!("names", "Names", AcmeSettings.names)
    .option("--names")
    .current("names")
    .optional("Those of the cluster and its servers")
    .advanced();
const EMAIL: Field = bound!("email", "E-mail address", AcmeSettings.email)
    .option("--email")
    .current("email")
    .optional("None")
    .advanced();
const SERVER_CA: Field = CA.sets(parameter!(AcmeSettings.ca)).current("ca");
const ACCOUNT_ID: Field = bound!("account_id", "Key ID of an external account", AcmeSettings.external_account?.key_id)
    .option("--account-id")
    .current("/external_account/key_id")
    .optional("None")
    .advanced();
const ACCOUNT_KEY: Field = bound!("account_file", "Key of that account", AcmeSettings.external_account?.secret_key)
    .option("--account-key-file")
    .optional("Unchanged")
    .advanced();

const DNS_SERVER: Field = bound!("server", "Name server", AcmeSettings.challenge.variant(Challenge::DnsUpdate).server)
    .option("--dns-server")
    .current("/challenge/dns_update/server");
const KEY_NAME: Field =
    bound!("key_name", "Name of the TSIG key", AcmeSettings.challenge.variant(Challenge::DnsUpdate).key_name)
        .option("--dns-key-name")
        .current("/challenge/dns_update/key_name");
const KEY: Field = bound!("key_file", "TSIG key", AcmeSettings.challenge.variant(Challenge::DnsUpdate).secret_key)
    .option("--dns-key-file")
    .optional("Unchanged");
const ALGORITHMS: &[(&str, &str)] =
    &[("hmac-sha256", "SHA-256"), ("hmac-sha384", "SHA-384"), ("hmac-sha512", "SHA-512")];
const ALGORITHM: Field = bound!(
    "algorithm",
    "Algorithm",
    Choice(ALGORITHMS),
    AcmeSettings.challenge.variant(Challenge::DnsUpdate).algorithm
)
.option("--dns-algorithm")
.current("/challenge/dns_update/algorithm");
const UPDATE_WAIT: Field = bound!(
    "wait",
    "Time until all name servers have a record",
    Duration,
    AcmeSettings.challenge.variant(Challenge::DnsUpdate).wait_s
)
.option("--dns-wait")
.current("/challenge/dns_update/wait_s")
.default("1m")
.advanced();

const PROGRAM: Field = bound!("program", "Program", AcmeSettings.challenge.variant(Challenge::DnsProgram { program }))
    .option("--dns-program")
    .current("/challenge/dns_program/program")
    .hint("An absolute path, the same on all servers.");
const PROGRAM_WAIT: Field = UPDATE_WAIT
    .sets(parameter!(AcmeSettings.challenge.variant(Challenge::DnsProgram { wait_s })))
    .option("--dns-wait")
    .current("/challenge/dns_program/wait_s");

/// The key goes with its ID, and an empty one keeps the stored key.
fn keep_account_key(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    if values.get(ACCOUNT_KEY.name).is_empty() && !values.get(ACCOUNT_ID.name).trim().is_empty() {
        draft.set(ACCOUNT_KEY.parameter, json!(""));
    }
    name_ca_file(values, draft)
}

fn keep_keys(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    if values.get(KEY.name).is_empty() {
        draft.set(KEY.parameter, json!(""));
    }
    keep_account_key(values, draft)
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "certificate-dns",
        label: "Order by DNS",
        effect: "Orders a certificate, and renews it from now on. The cluster proves its names by updating your name server.",
        fields: &[
            DIRECTORY,
            DOMAIN,
            DNS_SERVER,
            KEY_NAME,
            KEY,
            ALGORITHM,
            TERMS,
            NAMES,
            EMAIL,
            UPDATE_WAIT,
            SERVER_CA,
            ACCOUNT_ID,
            ACCOUNT_KEY,
        ],
        finish: keep_keys,
        ..SET
    },
    Action {
        id: "certificate-program",
        label: "Order by a DNS program",
        effect: "Orders a certificate, and renews it from now on. A program of yours publishes the records that prove the names.",
        fields: &[DIRECTORY, DOMAIN, PROGRAM, TERMS, NAMES, EMAIL, PROGRAM_WAIT, SERVER_CA, ACCOUNT_ID, ACCOUNT_KEY],
        ..SET
    },
    Action {
        id: "certificate-http",
        label: "Order by HTTP",
        effect: "Orders a certificate, and renews it from now on. The certificate authority must reach port 80 of each name.",
        fields: &[DIRECTORY, DOMAIN, TERMS, NAMES, EMAIL, SERVER_CA, ACCOUNT_ID, ACCOUNT_KEY],
        ..SET
    },
    Action {
        id: "certificate-renew",
        label: "Renew now",
        effect: "Orders a new certificate, with a new key.",
        operation: Job(OpId::CertificateRenew),
        ..ON_CERTIFICATE
    },
    Action {
        id: "certificate-remove",
        label: "Remove",
        effect: "Deletes the certificate and its settings. Browsers will warn again unless they trust the cluster's CA.",
        is_dangerous: true,
        operation: Request(RequestId::RemoveCertificate),
        ..ON_CERTIFICATE
    },
];
