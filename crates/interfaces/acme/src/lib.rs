//! Orders a certificate from an ACME server (RFC 8555), with `instant-acme`.
//!
//! A [`Client`] is made from settings whose secrets are decrypted. It meets DNS-01 challenges itself. For HTTP-01, its
//! caller has the servers run a [`Responder`].

mod dns;
mod order;
mod responder;
#[cfg(test)]
mod tests;
mod transport;

use data_encoding::BASE64URL_NOPAD;
use instant_acme::{AccountBuilder, ExternalAccountKey, NewAccount};
use model::certificate::AcmeSettings;
use url::Url;

use self::dns::Publisher;
pub use self::order::{Account, Answers, Issued};
pub use self::responder::{HTTP_PORT, Responder};
use self::transport::Transport;

/// The length to which a message is cut. It may quote a server.
const MAX_MESSAGE_CHARACTERS: usize = 1000;

/// Why settings are refused, or an order has failed.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    /// The path of the setting that is wrong.
    pub setting: Option<&'static str>,
}

impl Error {
    fn new(text: impl std::fmt::Display) -> Self {
        let text = text.to_string();
        Self { text: base::text::escaped(&text, &[]).chars().take(MAX_MESSAGE_CHARACTERS).collect(), setting: None }
    }

    fn at(setting: &'static str, text: impl std::fmt::Display) -> Self {
        Self { setting: Some(setting), ..Self::new(text) }
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::new(format_args!("the ACME server says: {}", detail(&problem))),
            instant_acme::Error::Json(_) => Self::new("the server's reply is not ACME; check the URL of the directory"),
            other => Self::new(other),
        }
    }
}

fn detail(problem: &instant_acme::Problem) -> String {
    let parts = problem.subproblems.iter().map(ToString::to_string);
    let summary = problem.detail.clone().or_else(|| problem.r#type.clone());
    Vec::from_iter(summary.into_iter().chain(parts)).join("; ")
}

/// Checked settings.
pub struct Client {
    directory: Url,
    transport: Transport,
    contacts: Vec<String>,
    external_account: Option<ExternalAccountKey>,
    /// `None` for HTTP-01.
    publisher: Option<Publisher>,
}

impl Client {
    /// Checks the settings, and contacts nobody.
    pub async fn new(settings: &AcmeSettings) -> Result<Self, Error> {
        settings.check().map_err(|(setting, why)| Error::at(setting, why))?;
        let directory = Url::parse(&settings.directory)
            .map_err(|why| Error::at("directory", format!("the directory is no URL: {why}")))?;
        let external_account = match &settings.external_account {
            Some(account) => {
                let key = decode_key("external_account/secret_key", &account.secret_key.0)?;
                Some(ExternalAccountKey::new(account.key_id.clone(), &key))
            }
            None => None,
        };
        let publisher = Publisher::new(&settings.challenge)?;
        let transport = Transport::new(&directory, settings.ca.as_deref()).await?;
        let contacts = Vec::from_iter(settings.email.iter().map(|address| format!("mailto:{address}")));
        Ok(Self { directory, transport, contacts, external_account, publisher })
    }

    /// Creates an account, and returns the credentials for [`Self::sign_in`].
    pub async fn register(&self) -> Result<String, Error> {
        let new = NewAccount { contact: &self.contacts(), terms_of_service_agreed: true, only_return_existing: false };
        let (_, credentials) =
            self.builder().create(&new, self.directory.to_string(), self.external_account.as_ref()).await?;
        serde_json::to_string(&credentials).map_err(Error::new)
    }

    /// Opens an account, and gives it the e-mail address of the settings. Returns `None` if the server does not know it,
    /// as after the reinstallation of a private CA.
    pub async fn sign_in(&self, credentials: &str) -> Result<Option<Account>, Error> {
        // The parser's error could quote the key.
        let credentials = serde_json::from_str(credentials).map_err(|_| Error::new("the account can't be read"))?;
        let account = self.builder().from_credentials(credentials).await?;
        match account.update_contacts(&self.contacts()).await {
            Ok(()) => Ok(Some(Account { inner: account, publisher: self.publisher.clone() })),
            Err(instant_acme::Error::Api(problem)) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn builder(&self) -> AccountBuilder {
        instant_acme::Account::builder_with_http(Box::new(self.transport.clone()))
    }

    fn contacts(&self) -> Vec<&str> {
        self.contacts.iter().map(String::as_str).collect()
    }
}

const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Reads both alphabets of Base64, with or without padding: name servers print one, and CAs the other.
fn decode_key(setting: &'static str, text: &str) -> Result<Vec<u8>, Error> {
    let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = BASE64URL_NOPAD.decode(text.as_bytes()).ok().filter(|key| !key.is_empty());
    key.ok_or_else(|| Error::at(setting, "the key is missing, or is not in Base64"))
}
