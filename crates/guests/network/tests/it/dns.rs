//! Relaying queries to other name servers.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::sync::Arc;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use network::dns::{Zone, probe_upstream, serve};
use tokio::net::UdpSocket;

#[test]
fn failing_name_servers_are_skipped_and_a_silent_one_is_not_asked_first_again() {
    crate::in_namespace(|net| async move {
        network::link::set_up(&net, "lo").await?;
        let [server, silent, bad, good] = [1, 2, 3, 4].map(|host| Ipv4Addr::new(127, 0, 0, host));
        let zone = Zone {
            domain: "a.internal".into(),
            server,
            prefix: 24,
            hosts: [].into(),
            upstream: vec![silent, bad, good],
        };
        let asked = RefCell::new(Vec::new());
        let upstream = async |address: Ipv4Addr| {
            let code = if address == good { ResponseCode::NXDomain } else { ResponseCode::Refused };
            let socket = UdpSocket::bind((address, 53)).await.unwrap();
            let reply = Message::error_msg(7, OpCode::Query, code).to_vec().unwrap();
            while let Ok((_, client)) = socket.recv_from(&mut [0; 512]).await {
                asked.borrow_mut().push(address);
                if address != silent {
                    socket.send_to(&reply, client).await.unwrap();
                }
            }
        };
        let ask = async || {
            let (socket, mut reply) = (UdpSocket::bind((server, 0)).await.unwrap(), Vec::with_capacity(512));
            let mut query = Message::new(7, MessageType::Query, OpCode::Query);
            query.add_query(Query::query(Name::from_ascii("outside.test.").unwrap(), RecordType::A));
            socket.send_to(&query.to_vec().unwrap(), (server, 53)).await.unwrap();
            socket.recv_buf(&mut reply).await.unwrap();
            Message::from_vec(&reply).unwrap().metadata.response_code
        };
        let zones = tokio::sync::watch::channel(Arc::new(zone)).1;
        let servers = async { tokio::join!(serve(zones), upstream(silent), upstream(bad), upstream(good)) };
        tokio::select! {
            biased;
            ended = servers => panic!("{ended:?}"),
            codes = async { [ask().await, ask().await] } => assert_eq!(codes, [ResponseCode::NXDomain; 2]),
        }
        assert_eq!(asked.take(), [silent, bad, good, bad, good]);
        Ok(())
    });
}

#[test]
fn any_answer_of_any_upstream_server_passes_the_probe() {
    crate::in_namespace(|net| async move {
        network::link::set_up(&net, "lo").await?;
        let [closed, refusing] = [2, 3].map(|host| Ipv4Addr::new(127, 0, 0, host));
        let error = probe_upstream(&[closed]).await.unwrap_err();
        assert_eq!(error.to_string(), "no answer from UDP port 53 of 127.0.0.2 (connection refused)");

        let (socket, servers) = (UdpSocket::bind((refusing, 53)).await.unwrap(), [closed, refusing]);
        let refusal = async {
            let mut query = [0; 512];
            let (length, client) = socket.recv_from(&mut query).await.unwrap();
            let id = Message::from_vec(&query[..length]).unwrap().metadata.id;
            let reply = Message::error_msg(id, OpCode::Query, ResponseCode::Refused).to_vec().unwrap();
            socket.send_to(&reply, client).await.unwrap();
        };
        let (outcome, ()) = tokio::join!(probe_upstream(&servers), refusal);
        outcome.unwrap();
        Ok(())
    });
}
