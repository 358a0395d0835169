//! One order, from its challenges to a checked certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use instant_acme::{AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy};
use model::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PublicKeyData as _};
use x509_parser::extensions::GeneralName;

use crate::dns::Publisher;
use crate::{Error, detail};

/// Timeout for the server to validate the challenges, and again to issue the certificate.
const POLL_TIMEOUT: Duration = Duration::from_secs(180);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(POLL_TIMEOUT);

/// The key authorisation of each token of HTTP-01.
pub type Answers = BTreeMap<String, String>;

/// A certificate that has the ordered names and this key.
pub struct Issued {
    /// In PEM.
    pub chain: String,
    /// In PEM.
    pub key: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// An account that the server knows.
pub struct Account {
    pub(crate) inner: instant_acme::Account,
    pub(crate) publisher: Option<Publisher>,
}

impl Account {
    /// Obtains a certificate with a new key. For HTTP-01, `serve` gets the answers, and returns when they are served.
    pub async fn order<F>(&self, names: &BTreeSet<String>, serve: impl FnOnce(Answers) -> F) -> Result<Issued, Error>
    where
        F: Future<Output = ()>,
    {
        let identifiers = Vec::from_iter(names.iter().cloned().map(Identifier::Dns));
        let mut order = self.inner.new_order(&NewOrder::new(&identifiers)).await?;
        let kind = if self.publisher.is_some() { ChallengeType::Dns01 } else { ChallengeType::Http01 };
        let (mut answers, mut records) = (Answers::new(), Vec::new());
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let name = authorization.identifier().to_string();
            // A program gets the name as an argument.
            if !names.contains(&name) {
                return Err(Error::new(format_args!("the ACME server asks to prove '{name}', which was not ordered")));
            }
            let challenge = authorization.challenge(kind.clone());
            let challenge = challenge
                .ok_or_else(|| Error::new(format_args!("the ACME server does not offer this challenge for {name}")))?;
            let proof = challenge.key_authorization();
            answers.insert(challenge.token.clone(), proof.as_str().to_owned());
            records.push((format!("_acme-challenge.{}.", name.trim_start_matches("*.")), proof.dns_value()));
        }
        if let Some(publisher) = &self.publisher {
            publisher.while_published(records, validate(&mut order, kind)).await?;
        } else {
            serve(answers).await;
            validate(&mut order, kind).await?;
        }
        let issued = finalize(&mut order, names).await?;
        // Otherwise the server would skip the challenges for weeks, and an order could succeed with settings that can't
        // renew the certificate.
        if let Err(error) = deactivate(&mut order).await {
            tracing::info!(%error, "the ACME server keeps its authorisations");
        }
        Ok(issued)
    }
}

async fn validate(order: &mut Order, kind: ChallengeType) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(kind.clone())
        {
            challenge.set_ready().await?;
        }
    }
    let outcome = order.poll_ready(&POLLING).await;
    if matches!(outcome, Ok(OrderStatus::Ready)) {
        return Ok(());
    }
    // Only an authorisation says which name has failed, and why.
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else { break };
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            let (name, why) = (state.identifier(), detail(problem));
            return Err(Error::new(format_args!("the ACME server could not validate {name}: {why}")));
        }
    }
    outcome?;
    Err(Error::new("the ACME server has rejected the order without a reason"))
}

async fn finalize(order: &mut Order, names: &BTreeSet<String>) -> Result<Issued, Error> {
    let (key, request) = signing_request(names).map_err(Error::new)?;
    order.finalize_csr(&request).await?;
    read(order.poll_certificate(&POLLING).await?, &key, names)
}

fn signing_request(names: &BTreeSet<String>) -> Result<(KeyPair, Vec<u8>), rcgen::Error> {
    let mut parameters = CertificateParams::new(Vec::from_iter(names.iter().cloned()))?;
    parameters.distinguished_name = DistinguishedName::new();
    let key = KeyPair::generate()?;
    let request = parameters.serialize_request(&key)?.der().to_vec();
    Ok((key, request))
}

/// Refuses a certificate that the servers could not present for all names.
pub(crate) fn read(chain: String, key: &KeyPair, names: &BTreeSet<String>) -> Result<Issued, Error> {
    let unreadable = || Error::new("the ACME server has sent something that is not a certificate");
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).map_err(|_| unreadable())?;
    let leaf = pem.parse_x509().map_err(|_| unreadable())?;
    if *leaf.public_key().subject_public_key.data != *key.der_bytes() {
        return Err(Error::new("the ACME server has certified another key"));
    }
    let listed = leaf.subject_alternative_name().ok().flatten().map_or(&[][..], |it| &it.value.general_names);
    let has =
        |name: &str| listed.iter().any(|it| matches!(it, GeneralName::DNSName(it) if it.eq_ignore_ascii_case(name)));
    if let Some(name) = names.iter().find(|name| !has(name)) {
        return Err(Error::new(format_args!("the certificate from the ACME server lacks the name {name}")));
    }
    let [not_before, not_after] = [leaf.validity().not_before, leaf.validity().not_after]
        .map(|time| Timestamp(0).plus_seconds(time.timestamp().try_into().unwrap_or(0)));
    Ok(Issued { chain, key: key.serialize_pem(), not_before, not_after })
}

async fn deactivate(order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        authorization.deactivate().await?;
    }
    Ok(())
}
