//! One address can't take all connections of a port.

use std::net::SocketAddr;

use base::limits::{API_CONNECTIONS_PER_ADDRESS, Limit, TLS_HANDSHAKES_PER_ADDRESS};
use rpc::join::join_server_config;
use rpc::{CertResolver, serve_tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::support::{Cluster, anywhere, serve};

async fn connect(from: u8, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, from], 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

/// Returns whether the server accepted the connection, in which case it answers plain HTTP with an error.
async fn is_served(mut stream: TcpStream) -> bool {
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.is_ok() && stream.read_u8().await.is_ok()
}

async fn check(port: SocketAddr, limit: Limit) {
    let mut idle = Vec::new();
    for _ in 0..limit.value {
        idle.push(connect(2, port).await);
    }
    assert!(!is_served(connect(2, port).await).await, "one above {limit}");
    assert!(is_served(connect(3, port).await).await, "another address");
    assert!(is_served(idle.pop().unwrap()).await, "the last one within {limit}");
}

#[tokio::test]
async fn idle_connections_of_one_address_leave_the_api_port_open_to_others() {
    let tls = join_server_config(&Cluster::new().node(1), &CertResolver::default(), &CertResolver::default()).unwrap();
    let listener = rpc::serve::bind(anywhere()).await.unwrap();
    let server = serve_tls(listener, tls, axum::Router::<()>::new()).unwrap();
    check(server.local_addr(), API_CONNECTIONS_PER_ADDRESS).await;
}

#[tokio::test]
async fn idle_connections_of_one_address_leave_the_node_port_open_to_others() {
    let (server, _) = serve(&Cluster::new().node(1)).await;
    check(server.local_addr(), TLS_HANDSHAKES_PER_ADDRESS).await;
}
