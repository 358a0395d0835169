//! The certificate that is ordered by ACME, in the daemon's API.

use std::collections::BTreeSet;

use model::Timestamp;
use model::certificate::{AcmeSettings, OrderFailure};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings and their result. Has no secrets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateReport {
    /// The URL of the ACME server; absent if the cluster orders no certificate.
    pub directory: Option<String>,
    /// `HTTP-01` or `DNS-01`.
    pub challenge: Option<String>,
    /// Only for root and owners. Its secrets are empty.
    pub settings: Option<AcmeSettings>,
    /// The names for the next order.
    pub wanted_names: BTreeSet<String>,
    /// What the servers present.
    pub certificate: Option<CertificateInfo>,
    /// Present if the last order has failed.
    pub failure: Option<OrderFailure>,
    /// When the master orders the next one.
    pub next_order: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateInfo {
    pub names: BTreeSet<String>,
    pub obtained: Timestamp,
    pub expires: Timestamp,
}
