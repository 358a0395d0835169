//! Plain HTTP on the API's port.

use rpc::join::join_server_config;
use rpc::{CertResolver, serve_tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Cluster, anywhere};

#[tokio::test]
async fn a_browser_is_redirected_and_a_program_is_refused() {
    let tls = join_server_config(&Cluster::new().node(1), &CertResolver::default(), &CertResolver::default()).unwrap();
    let listener = rpc::serve::bind(anywhere()).await.unwrap();
    let server = serve_tls(listener, tls, axum::Router::<()>::new()).unwrap();
    for (head, expected) in [
        ("GET /ui/?a=b HTTP/1.1\r\nHost: cluster01:5080", "location: https://cluster01:5080/ui/?a=b\r\n"),
        ("GET /2/info HTTP/1.1\r\nHost: cluster01:5080\r\nAuthorization: Bearer x", "400 Bad Request"),
        ("POST /2/session HTTP/1.1\r\nHost: cluster01:5080", "400 Bad Request"),
        ("GET / HTTP/1.0", "400 Bad Request"),
    ] {
        let mut stream = TcpStream::connect(server.local_addr()).await.unwrap();
        stream.write_all(format!("{head}\r\n\r\n").as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(expected), "{head}: {answer}");
    }
}
