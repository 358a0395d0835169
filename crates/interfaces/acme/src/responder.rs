//! The web server for HTTP-01. Its port is open only during an order.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Answers;

pub const HTTP_PORT: u16 = 80;
const PATH: &str = "/.well-known/acme-challenge/";
/// How long the port stays open if no master closes it.
const OPEN_DURATION: Duration = Duration::from_secs(600);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_CONNECTIONS: usize = 64;

/// Owns the task that has the port.
#[derive(Default)]
pub struct Responder(Mutex<JoinSet<()>>);

impl Responder {
    /// Serves these answers in place of the earlier ones. Without any, it closes the port.
    pub async fn serve(&self, address: SocketAddr, answers: Answers) -> io::Result<()> {
        let mut task = self.0.lock().await;
        task.shutdown().await;
        if !answers.is_empty() {
            let serving = accept(TcpListener::bind(address).await?, Arc::new(answers));
            task.spawn(async { _ = timeout(OPEN_DURATION, serving).await });
        }
        Ok(())
    }
}

async fn accept(listener: TcpListener, answers: Arc<Answers>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let answers = Arc::clone(&answers);
        let service = service_fn(move |request| std::future::ready(Ok::<_, Infallible>(respond(&answers, &request))));
        let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        connections.spawn(timeout(CONNECTION_TIMEOUT, connection));
    }
}

fn respond(answers: &Answers, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    let answer = request.uri().path().strip_prefix(PATH).and_then(|token| answers.get(token));
    let mut response = Response::new(Full::new(Bytes::from(answer.cloned().unwrap_or_default())));
    if answer.is_none() {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }
    response
}
