//! The authorization code flow of OpenID Connect, with PKCE, and the refresh by which a user is confirmed again.

mod id_token;

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use http_client::{Client, Method, RequestBuilder, StatusCode, header};
use model::Secret;
use model::directory::Directory;
use model::limits::{DIRECTORY_REPLY_SIZE, DIRECTORY_TOKEN_SIZE};
use model::secret::Ciphertext;
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use serde::Deserialize;
use serde_json::Value;
use url::{Url, form_urlencoded};

use self::id_token::Expected;
use crate::{Error, Identity, quoted, tls};

/// The time for one request, from connecting to the end of the reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for a refresh. The provider may have replaced the token already, and only its answer has the new one.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(60);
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

/// A provider's public keys.
pub struct Keys(Value);

/// An answer of the token endpoint.
pub struct Tokens(Value);

impl Tokens {
    /// Returns the token with which the provider can be asked again, if the cluster can store it.
    pub fn refresh_token(&self) -> Option<Secret> {
        // What looks encrypted would be stored as it is, and later decrypted and sent to the provider.
        let is_usable = |token: &&str| {
            (1..=DIRECTORY_TOKEN_SIZE.value).contains(&token.len()) && Ciphertext::parse(token).is_none()
        };
        self.0["refresh_token"].as_str().filter(is_usable).map(|token| Secret::new(token.to_owned()))
    }
}

/// Reads an answer of the token endpoint.
fn tokens(status: StatusCode, reply: Value, is_refresh: bool) -> Result<Tokens, Error> {
    // Anyone can present a wrong code, so it is no failure of the provider. A refused refresh ends sessions, so that
    // needs the provider's own word, and not that of a proxy or a rate limit.
    let is_verdict = !is_refresh || (reply["error"].is_string() && status != StatusCode::TOO_MANY_REQUESTS);
    match reply["error"].as_str() {
        None if status == StatusCode::OK => Ok(Tokens(reply)),
        Some("invalid_client" | "unauthorized_client") => {
            Err(Error::Unavailable("the provider refuses the client ID or the client secret".into()))
        }
        error if status.is_client_error() && is_verdict => Err(Error::Refused(format!(
            "the provider refuses the {} ({})",
            if is_refresh { "refresh token" } else { "code" },
            quoted(error.unwrap_or(status.as_str()))
        ))),
        _ => Err(Error::Unavailable(format!("the provider's token endpoint answers with status {status}"))),
    }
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
        timeout: Duration,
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
        let outcome = tokio::time::timeout(timeout, exchange).await;
        outcome.unwrap_or_else(|_| Err("the provider does not answer".into())).map_err(failed)
    }

    async fn get(&self, endpoint: &str, access_token: Option<&str>) -> Result<Value, Error> {
        let authorize = |request: RequestBuilder| match access_token {
            Some(token) => request.bearer_auth(token),
            None => request,
        };
        match self.exchange(Method::GET, endpoint, REQUEST_TIMEOUT, authorize).await? {
            (StatusCode::OK, document @ Value::Object(_)) => Ok(document),
            (status, _) => Err(Error::Unavailable(format!("{}: no JSON document, status {status}", quoted(endpoint)))),
        }
    }

    /// Returns the URL to which the browser goes. It returns to `redirect_uri` with `state` and a code.
    pub fn authorization_url(&self, redirect_uri: &str, state: &str, verifier: &str) -> Result<String, Error> {
        // Some providers send the groups only for a scope of that name, and others refuse a scope that they lack.
        // `offline_access` asks for a refresh token. It comes without `prompt=consent`, for which Entra ID would ask an
        // administrator at every sign-in.
        let optional = ["email", "offline_access", id_token::groups_claim(self.directory)];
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

    async fn request_tokens(&self, grant: &[(&str, &str)], timeout: Duration) -> Result<(StatusCode, Value), Error> {
        let (client_id, secret) = (self.directory.account.as_str(), self.directory.secret.0.as_str());
        let offers = |method: &str| self.metadata.token_endpoint_auth_methods_supported.iter().any(|it| it == method);
        let is_posted = offers("client_secret_post") && !offers("client_secret_basic");
        let mut form = grant.to_vec();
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
        self.exchange(Method::POST, &self.metadata.token_endpoint, timeout, complete).await
    }

    async fn redeem(&self, redirect_uri: &str, code: &str, verifier: &str) -> Result<Tokens, Error> {
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", verifier),
        ];
        let (status, reply) = self.request_tokens(&grant, REQUEST_TIMEOUT).await?;
        tokens(status, reply, false)
    }

    pub async fn keys(&self) -> Result<Keys, Error> {
        self.get(&self.metadata.jwks_uri, None).await.map(Keys)
    }

    /// Tries what needs no user: the keys, and the client secret with a code that can't be valid.
    pub async fn check(&self) -> Result<(), Error> {
        https(&self.metadata.authorization_endpoint)?;
        self.keys().await?;
        match self.redeem(TRIAL_REDIRECT_URI, "trial", &hashed("trial")).await {
            Ok(_) | Err(Error::Refused(_) | Error::WrongPassword) => Ok(()),
            Err(unavailable) => Err(unavailable),
        }
    }

    /// Redeems the code with which the browser has returned. Returns the user, and the refresh token if there is one.
    pub async fn sign_in(
        &self,
        redirect_uri: &str,
        code: &str,
        verifier: &str,
    ) -> Result<(Identity, Option<Secret>), Error> {
        let tokens = self.redeem(redirect_uri, code, verifier).await?;
        let claims = self.claims(&tokens, &self.keys().await?, Some(&nonce(verifier)))?;
        Ok((self.identity(&tokens, &claims).await?, tokens.refresh_token()))
    }

    /// Redeems the refresh token of the user with this ID. [`Error::Refused`] means that the token is no longer valid.
    /// If the answer has a new one, only that may be valid from now on.
    pub async fn refresh(&self, id: &str, token: &Secret) -> Result<Tokens, Error> {
        self.subject(id)?;
        let grant = [("grant_type", "refresh_token"), ("refresh_token", token.0.as_str())];
        let (status, reply) = self.request_tokens(&grant, REFRESH_TIMEOUT).await?;
        tokens(status, reply, true)
    }

    /// Returns what the answer to [`Self::refresh`] says of that user.
    pub async fn refreshed(&self, id: &str, tokens: &Tokens, keys: &Keys) -> Result<Identity, Error> {
        let subject = self.subject(id)?;
        // The standard allows an answer without an ID token. The userinfo endpoint then has the groups.
        let claims = match tokens.0["id_token"].is_null() {
            true => serde_json::json!({ "sub": subject }),
            false => self.claims(tokens, keys, None)?,
        };
        if claims["sub"] != subject {
            return Err(Error::Refused("the provider's ID token is about another user".into()));
        }
        self.identity(tokens, &claims).await
    }

    /// Fails for a user of the issuer that the directory had before, whose token this one must not get.
    fn subject<'b>(&self, id: &'b str) -> Result<&'b str, Error> {
        let subject = id.strip_prefix(self.metadata.issuer.as_str()).and_then(|rest| rest.strip_prefix(' '));
        subject.ok_or_else(|| Error::Refused("the user is from another provider".into()))
    }

    fn claims(&self, tokens: &Tokens, keys: &Keys, nonce: Option<&str>) -> Result<Value, Error> {
        let expected = Expected { issuer: &self.metadata.issuer, client_id: &self.directory.account, nonce };
        id_token::verify(tokens.0["id_token"].as_str().unwrap_or_default(), &keys.0, &expected)
    }

    async fn identity(&self, tokens: &Tokens, claims: &Value) -> Result<Identity, Error> {
        let wanted = [id_token::groups_claim(self.directory), id_token::name_claim(self.directory)];
        let is_complete = wanted.iter().all(|name| !id_token::claim(claims, name).is_null());
        let userinfo = match (&self.metadata.userinfo_endpoint, tokens.0["access_token"].as_str()) {
            (Some(endpoint), Some(token)) if !is_complete => self.get(endpoint, Some(token)).await?,
            _ => Value::Null,
        };
        id_token::identity(self.directory, &self.metadata.issuer, claims, &userinfo)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_providers_own_refusal_ends_a_refresh_token() {
        for (status, reply, is_refused) in [
            (StatusCode::BAD_REQUEST, json!({"error": "invalid_grant"}), true),
            (StatusCode::FORBIDDEN, json!({"error": "access_denied"}), true),
            (StatusCode::UNAUTHORIZED, json!({"error": "invalid_client"}), false),
            (StatusCode::TOO_MANY_REQUESTS, json!({"error": "too_many_requests"}), false),
            (StatusCode::NOT_FOUND, Value::Null, false),
            (StatusCode::SERVICE_UNAVAILABLE, json!({"error": "server_error"}), false),
        ] {
            let error = tokens(status, reply, true).err().unwrap();
            assert_eq!(matches!(error, Error::Refused(_)), is_refused, "{status}");
        }
    }

    #[test]
    fn a_refresh_token_is_bounded_and_does_not_look_encrypted() {
        let encrypted = Ciphertext { key: model::Uuid::from_u128(1), was_exposed: false, data: "AAAA" }.to_string();
        let is_kept = |token: String| Tokens(json!({ "refresh_token": token })).refresh_token().is_some();
        let (longest, too_long) = ("a".repeat(DIRECTORY_TOKEN_SIZE.value), "a".repeat(DIRECTORY_TOKEN_SIZE.value + 1));
        assert_eq!([longest, too_long, String::new(), encrypted].map(is_kept), [true, false, false, false]);
    }
}
