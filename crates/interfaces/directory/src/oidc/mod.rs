//! The authorization code flow of OpenID Connect, with PKCE.

mod id_token;

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use http_client::{Client, Method, RequestBuilder, StatusCode, header};
use model::directory::Directory;
use model::limits::DIRECTORY_REPLY_SIZE;
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use serde_json::Value;
use url::{Url, form_urlencoded};

use self::id_token::Expected;
use crate::{Error, Identity, quoted, tls};

/// The time for one request, from connecting to the end of the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Where a browser returns to. No provider has this one registered.
const TRIAL_REDIRECT_URI: &str = "https://cardume.invalid/";

/// The provider's discovery document.
#[derive(Default, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

pub struct Provider<'a> {
    directory: &'a Directory,
    roots: Vec<CertificateDer<'static>>,
    metadata: Metadata,
}

fn https(endpoint: &str) -> Result<Url, Error> {
    let url = Url::parse(endpoint).ok().filter(|url| url.scheme() == "https");
    url.ok_or_else(|| Error::Unavailable(format!("the provider names an endpoint without TLS: {}", quoted(endpoint))))
}

fn hashed(text: &str) -> String {
    BASE64URL_NOPAD.encode(digest(&SHA256, text.as_bytes()).as_ref())
}

/// Derived, so that the client has only one secret to keep.
fn nonce(verifier: &str) -> String {
    hashed(&format!("nonce {verifier}"))
}

impl<'a> Provider<'a> {
    /// Reads the discovery document. `directory` has its secret decrypted.
    pub async fn discover(directory: &'a Directory) -> Result<Self, Error> {
        let issuer = directory.urls.first().map_or("", |url| url.trim_end_matches('/'));
        let mut provider = Self { directory, roots: tls::roots(directory).await?, metadata: Metadata::default() };
        let document = provider.get(&format!("{issuer}/.well-known/openid-configuration"), None).await?;
        provider.metadata = Metadata::deserialize(document).map_err(|error| {
            Error::Unavailable(format!("the provider's discovery document is unusable: {}", quoted(error)))
        })?;
        if provider.metadata.issuer.trim_end_matches('/') != issuer {
            let text = format!("the provider calls itself {}. Give that as the URL", quoted(&provider.metadata.issuer));
            return Err(Error::Unavailable(text));
        }
        Ok(provider)
    }

    /// Returns the status and the JSON of a reply; `null` if it is none.
    async fn exchange(
        &self,
        method: Method,
        endpoint: &str,
        complete: impl FnOnce(RequestBuilder) -> RequestBuilder,
    ) -> Result<(StatusCode, Value), Error> {
        let url = https(endpoint)?;
        let failed = |why: String| Error::Unavailable(format!("{}: {}", quoted(&url), quoted(why)));
        let client =
            Client::new(&url, self.roots.clone(), REQUEST_TIMEOUT).map_err(|error| failed(error.to_string()))?;
        let request = complete(client.request(method, &url).header(header::ACCEPT, "application/json"));
        let exchange = async {
            let mut response = client.send(request).await.map_err(|error| error.to_string())?;
            let mut body = Vec::new();
            while let Some(chunk) =
                response.chunk().await.map_err(|error| http_client::Error::from(error).to_string())?
            {
                body.extend_from_slice(&chunk);
                DIRECTORY_REPLY_SIZE.check(body.len()).map_err(|limit| format!("the reply {limit}"))?;
            }
            Ok::<_, String>((response.status(), serde_json::from_slice::<Value>(&body).unwrap_or_default()))
        };
        let outcome = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        outcome.unwrap_or_else(|_| Err("the provider does not answer".into())).map_err(failed)
    }

    async fn get(&self, endpoint: &str, access_token: Option<&str>) -> Result<Value, Error> {
        let authorize = |request: RequestBuilder| match access_token {
            Some(token) => request.bearer_auth(token),
            None => request,
        };
        match self.exchange(Method::GET, endpoint, authorize).await? {
            (StatusCode::OK, document @ Value::Object(_)) => Ok(document),
            (status, _) => Err(Error::Unavailable(format!("{}: no JSON document, status {status}", quoted(endpoint)))),
        }
    }

    /// Returns the URL to which the browser goes. It returns to `redirect_uri` with `state` and a code.
    pub fn authorization_url(&self, redirect_uri: &str, state: &str, verifier: &str) -> Result<String, Error> {
        // Some providers send the groups only for a scope of that name, and others refuse a scope that they lack.
        let optional = ["email", id_token::groups_claim(self.directory)];
        let offered = optional.into_iter().filter(|scope| self.metadata.scopes_supported.iter().any(|it| it == scope));
        let scopes = Vec::from_iter(["openid", "profile"].into_iter().chain(offered));
        let mut url = https(&self.metadata.authorization_endpoint)?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", self.directory.account.as_str()),
            ("redirect_uri", redirect_uri),
            ("scope", scopes.join(" ").as_str()),
            ("state", state),
            ("nonce", nonce(verifier).as_str()),
            ("code_challenge", hashed(verifier).as_str()),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }

    async fn request_tokens(&self, redirect_uri: &str, code: &str, verifier: &str) -> Result<Value, Error> {
        let (client_id, secret) = (self.directory.account.as_str(), self.directory.secret.0.as_str());
        let offers = |method: &str| self.metadata.token_endpoint_auth_methods_supported.iter().any(|it| it == method);
        let is_posted = offers("client_secret_post") && !offers("client_secret_basic");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", verifier),
        ];
        if is_posted {
            form.extend([("client_id", client_id), ("client_secret", secret)]);
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let complete = |request: RequestBuilder| {
            let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(body);
            // RFC 6749, section 2.3.1.
            let encode = |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            if is_posted { request } else { request.basic_auth(encode(client_id), Some(encode(secret))) }
        };
        let (status, reply) = self.exchange(Method::POST, &self.metadata.token_endpoint, complete).await?;
        match reply["error"].as_str() {
            None if status == StatusCode::OK => Ok(reply),
            Some("invalid_client" | "unauthorized_client") => {
                Err(Error::Unavailable("the provider refuses the client ID or the client secret".into()))
            }
            // Anyone can present a wrong code, so it is no failure of the provider.
            error if status.is_client_error() => Err(Error::Refused(format!(
                "the provider refuses the code ({})",
                quoted(error.unwrap_or(status.as_str()))
            ))),
            _ => Err(Error::Unavailable(format!("the provider's token endpoint answers with status {status}"))),
        }
    }

    /// Tries what needs no user: the keys, and the client secret with a code that can't be valid.
    pub async fn check(&self) -> Result<(), Error> {
        https(&self.metadata.authorization_endpoint)?;
        self.get(&self.metadata.jwks_uri, None).await?;
        match self.request_tokens(TRIAL_REDIRECT_URI, "trial", &hashed("trial")).await {
            Ok(_) | Err(Error::Refused(_) | Error::WrongPassword) => Ok(()),
            Err(unavailable) => Err(unavailable),
        }
    }

    /// Redeems the code with which the browser has returned.
    pub async fn sign_in(&self, redirect_uri: &str, code: &str, verifier: &str) -> Result<Identity, Error> {
        let tokens = self.request_tokens(redirect_uri, code, verifier).await?;
        let keys = self.get(&self.metadata.jwks_uri, None).await?;
        let (issuer, nonce) = (self.metadata.issuer.as_str(), nonce(verifier));
        let expected = Expected { issuer, client_id: &self.directory.account, nonce: &nonce };
        let claims = id_token::verify(tokens["id_token"].as_str().unwrap_or_default(), &keys, &expected)?;
        let wanted = [id_token::groups_claim(self.directory), id_token::name_claim(self.directory)];
        let is_complete = wanted.iter().all(|name| !id_token::claim(&claims, name).is_null());
        let userinfo = match (&self.metadata.userinfo_endpoint, tokens["access_token"].as_str()) {
            (Some(endpoint), Some(token)) if !is_complete => self.get(endpoint, Some(token)).await?,
            _ => Value::Null,
        };
        id_token::identity(self.directory, issuer, &claims, &userinfo)
    }
}
