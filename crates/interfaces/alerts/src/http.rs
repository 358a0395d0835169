//! Webhooks and heartbeats: one HTTP/1.1 request on a connection of its own. Redirects are not followed.

use http_client::header::{AUTHORIZATION, CONNECTION};
use http_client::{Client, Method, RequestBuilder, StatusCode};
use hyper::Uri;
use model::alert::Format;
use percent_encoding::percent_decode_str;
use url::{Position, Url};

use crate::tls::Roots;
use crate::{DELIVERY_TIMEOUT, Error, Form, formats};

/// The statuses by which a server objects to the size or content of a body.
const REFUSALS: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY];

pub(crate) struct Endpoint {
    /// Without the login.
    url: Url,
    authorization: Option<String>,
    roots: Roots,
}

impl Endpoint {
    pub fn new(url: &str, ca: Option<&str>) -> Result<Self, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::new(format!("the URL is invalid ({why})"));
        if !url.starts_with("https://") && !url.starts_with("http://") {
            return Err(Error::new("the URL must begin with https:// or http://"));
        }
        // The parser would silently drop some of them.
        if url.contains(char::is_control) {
            return Err(invalid(&"control character"));
        }
        let mut url = Url::parse(url).map_err(|error| invalid(&error))?;
        url[Position::BeforePath..Position::AfterQuery].parse::<Uri>().map_err(|error| invalid(&error))?;
        let (roots, authorization) = (Roots::new(ca, url.scheme() == "https")?, take_login(&mut url));
        if authorization.is_some() && url.scheme() != "https" {
            return Err(Error::new("the login in the URL would be sent in clear text; use https://"));
        }
        Ok(Self { url, authorization, roots })
    }

    /// The scheme, host and port.
    pub fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    pub async fn probe(&self) -> Result<(), Error> {
        let hop = http_client::first_hop(&self.url).map_err(Error::new)?;
        tokio::net::TcpStream::connect(&hop).await.map(drop).map_err(|error| Error::new(format!("{hop}: {error}")))
    }

    pub async fn get(&self) -> Result<(), Error> {
        self.request(Method::GET, |request| request).await
    }

    /// Returns the chat that the URL of a Telegram bot names.
    pub fn chat_id(&self) -> Option<String> {
        self.url.query_pairs().find(|(key, value)| key == "chat_id" && !value.is_empty()).map(|(_, id)| id.into())
    }

    pub async fn post(&self, format: Option<Format>, form: Form) -> Result<(), Error> {
        self.request(Method::POST, |request| formats::encode(request, format, self.chat_id(), form)).await
    }

    /// Sends a request, and reads no further than the head of the response.
    async fn request(&self, method: Method, fill: impl FnOnce(RequestBuilder) -> RequestBuilder) -> Result<(), Error> {
        let roots = if self.url.scheme() == "https" { self.roots.load().await } else { Vec::new() };
        let client = Client::new(&self.url, roots, DELIVERY_TIMEOUT).map_err(Error::new)?;
        let mut request = fill(client.request(method, &self.url)).header(CONNECTION, "close");
        if let Some(login) = &self.authorization {
            request = request.header(AUTHORIZATION, login);
        }
        let status = client.send(request).await.map_err(Error::new)?.status();
        if status.is_success() {
            return Ok(());
        }
        Err(Error { is_refusal: REFUSALS.contains(&status), ..Error::new(format!("the server answered {status}")) })
    }
}

/// Turns the login of a URL into the value of a header. The library would omit a password that is not UTF-8.
fn take_login(url: &mut Url) -> Option<String> {
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    url.set_password(None).and(url.set_username("")).ok()?;
    let decoded: Vec<u8> = percent_decode_str(&login).collect();
    (login != ":").then(|| format!("Basic {}", data_encoding::BASE64.encode(&decoded)))
}
