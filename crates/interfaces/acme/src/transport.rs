//! Lets `instant-acme` use our HTTP client, with its CAs and its proxy.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use url::Url;

use crate::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest reply is the chain, which goes into the replicated state.
const MAX_REPLY_SIZE: usize = 64 << 10;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Transport(Arc<http_client::Client>);

impl Transport {
    pub async fn new(directory: &Url, ca: Option<&str>) -> Result<Self, Error> {
        let roots = match ca {
            Some(pem) => http_client::parse_roots(pem).map_err(|why| Error::at("ca", why))?,
            None => fsutil::blocking(http_client::system_roots).await,
        };
        Ok(Self(Arc::new(http_client::Client::new(directory, roots, CONNECT_TIMEOUT).map_err(Error::new)?)))
    }

    async fn exchange(&self, request: http::Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string())?;
        if url.scheme() != "https" {
            return Err("it names a URL without https://".into());
        }
        let body = body.collect().await?.to_bytes();
        let request = self.0.request(head.method, &url).headers(head.headers).body(body).timeout(REQUEST_TIMEOUT);
        let (mut response, mut body) = (self.0.send(request).await?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(http_client::Error::from)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_REPLY_SIZE {
                return Err(format!("its reply exceeds {MAX_REPLY_SIZE} bytes").into());
            }
        }
        let mut reply = http::Response::new(Full::new(Bytes::from(body)));
        *reply.status_mut() = response.status();
        reply.headers_mut().clone_from(response.headers());
        Ok(reply.into())
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let (transport, host) = (self.clone(), request.uri().host().unwrap_or_default().to_owned());
        Box::pin(async move {
            let outcome = transport.exchange(request).await;
            outcome.map_err(|error| instant_acme::Error::Other(format!("the ACME server {host}: {error}").into()))
        })
    }
}
