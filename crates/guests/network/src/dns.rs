//! The name server of a private network. It answers for the network's names and addresses, and relays other queries
//! without caching them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

pub const PORT: u16 = 53;
/// How long a client may cache a record, in seconds.
const RECORD_TTL: u32 = 30;
/// The same for the absence of a record. It is short, so that a new guest is soon found.
const NEGATIVE_TTL: u32 = 5;
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time the upstream servers are tried in their order again: the first may know names that others don't.
const PREFERENCE_TTL: Duration = Duration::from_secs(10);
/// The longest life of a client's TCP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Queries and connections in progress, for each network. Further ones wait in the sockets' queues.
const MAX_PENDING: usize = 256;
const MAX_DATAGRAM: usize = 4096;

/// The names of a private network, in lower case and without a final dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone {
    pub domain: String,
    /// The address of the name server.
    pub server: Ipv4Addr,
    /// The prefix length of the subnet.
    pub prefix: u8,
    /// The addresses, by names relative to the domain.
    pub hosts: BTreeMap<String, Ipv4Addr>,
    /// Where other queries go. If it is empty, they go to the node's name servers.
    pub upstream: Vec<Ipv4Addr>,
}

impl Zone {
    /// Returns `None` for a name outside the zone, and otherwise its record if it exists.
    fn lookup(&self, query: &Query) -> Option<Option<RData>> {
        let name = query.name().to_ascii().to_ascii_lowercase();
        let name = name.trim_end_matches('.');
        if let Some(reversed) = name.strip_suffix(".in-addr.arpa") {
            let address = reversed.parse::<Ipv4Addr>().ok()?.to_bits().swap_bytes();
            let host = self.hosts.iter().find(|(_, it)| it.to_bits() == address);
            let host = host.and_then(|(host, _)| Name::from_ascii(format!("{host}.{}.", self.domain)).ok());
            let is_ours = (address ^ self.server.to_bits()).leading_zeros() >= self.prefix.into();
            return is_ours.then(|| host.map(|host| RData::PTR(PTR(host))));
        }
        let record = |host: &str| self.hosts.get(host).map(|address| RData::A(A(*address)));
        match name.strip_suffix(&self.domain) {
            Some("") => Some(Some(RData::A(A(self.server)))),
            Some(host) if host.ends_with('.') => Some(record(host.trim_end_matches('.'))),
            // A guest's public name keeps its other records, such as MX.
            _ if name.contains('.') && !query.query_type().is_ip_addr() => None,
            _ => record(name).map(Some),
        }
    }

    /// Returns the SOA record of a negative answer, which says how long that may be cached (RFC 2308). A name outside
    /// the domain counts as a zone of its own, and an address as part of its /24.
    fn start_of_authority(&self, name: &Name) -> Option<Record> {
        let domain = Name::from_ascii(format!("{}.", self.domain)).ok()?;
        let apex = if domain.zone_of(name) {
            domain.clone()
        } else if name.parse_arpa_name().is_ok() {
            name.base_name()
        } else {
            name.clone()
        };
        // The serial number and the three intervals are for secondary servers, of which there are none.
        let soa = SOA::new(domain, Name::root(), 1, 0, 0, 0, NEGATIVE_TTL);
        Some(Record::from_rdata(apex, NEGATIVE_TTL, RData::SOA(soa)))
    }

    /// `preferred` is the index of the upstream server that is asked first: the one after the last that timed out.
    async fn respond(&self, bytes: &[u8], over_tcp: bool, preferred: &AtomicUsize) -> Option<Vec<u8>> {
        let request = Message::from_vec(bytes).ok().filter(|it| it.metadata.message_type == MessageType::Query)?;
        let mut reply = Message::response(request.metadata.id, request.metadata.op_code);
        reply.metadata = Metadata::response_from_request(&request.metadata);
        reply.metadata.recursion_available = true;
        // RFC 6891: a client takes a reply without OPT to mean that the server lacks EDNS, also for relayed queries.
        if let Some(asked) = &request.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_DATAGRAM as u16).set_dnssec_ok(asked.flags().dnssec_ok);
            reply.set_edns(edns);
            if asked.version() > 0 {
                reply.add_queries(request.queries.clone()).metadata.response_code = ResponseCode::BADVERS;
                return reply.to_vec().ok();
            }
        }
        // An update must not be relayed: the site's name server may trust the node's address.
        let ([query], OpCode::Query) = (request.queries.as_slice(), request.metadata.op_code) else {
            reply.metadata.response_code = ResponseCode::NotImp;
            return reply.to_vec().ok();
        };
        let found = self.lookup(query);
        reply.add_query(query.clone()).metadata.authoritative = found.is_some();
        match found {
            Some(Some(data)) if [data.record_type(), RecordType::ANY].contains(&query.query_type()) => {
                reply.add_answer(Record::from_rdata(query.name().clone(), RECORD_TTL, data));
            }
            Some(other_type) => {
                if other_type.is_none() {
                    reply.metadata.response_code = ResponseCode::NXDomain;
                }
                reply.add_authorities(self.start_of_authority(query.name()));
            }
            None => {
                let (servers, first) = (upstream_servers(&self.upstream), preferred.load(Ordering::Relaxed));
                for index in (0..servers.len()).map(|offset| (first + offset) % servers.len()) {
                    match timeout(UPSTREAM_TIMEOUT, relay(bytes, servers[index], over_tcp)).await {
                        Ok(Ok(answer)) if !is_server_error(&answer) => return Some(answer),
                        Ok(_) => {}
                        Err(_) => preferred.store(index + 1, Ordering::Relaxed),
                    }
                }
                reply.metadata.response_code = ResponseCode::ServFail;
            }
        }
        reply.to_vec().ok()
    }
}

fn upstream_servers(named: &[Ipv4Addr]) -> Vec<IpAddr> {
    if !named.is_empty() {
        return named.iter().copied().map(IpAddr::V4).collect();
    }
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    text.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()).collect()
}

/// Relays one query as a zone with this [`Zone::upstream`] would. Any answer proves the path, also an error code.
pub async fn probe_upstream(named: &[Ipv4Addr]) -> io::Result<()> {
    // Servers answer this by themselves (RFC 6303), so the outcome does not depend on their own way out.
    let name = Name::from_ascii("1.0.0.127.in-addr.arpa.").map_err(io::Error::other)?;
    let mut query = Message::new(1, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(name, RecordType::PTR)).metadata.recursion_desired = true;
    let (query, mut errors) = (query.to_vec().map_err(io::Error::other)?, Vec::new());
    for server in upstream_servers(named) {
        let kind = match timeout(UPSTREAM_TIMEOUT, relay(&query, server, false)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.kind(),
            Err(_) => io::ErrorKind::TimedOut,
        };
        errors.push(format!("no answer from UDP port {PORT} of {server} ({kind})"));
    }
    Err(io::Error::other(if errors.is_empty() { "there are none".to_owned() } else { errors.join(", ") }))
}

/// Returns whether a program listens on the DNS port of all addresses, by binding it on an unused loopback address.
pub fn is_port_taken() -> bool {
    static TEST: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let (address, _one_at_a_time) = ((Ipv4Addr::new(127, 205, 0, 1), PORT), TEST.lock());
    let errors = [std::net::UdpSocket::bind(address).err(), std::net::TcpListener::bind(address).err()];
    errors.iter().flatten().any(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Serves a zone on its server's address, which the node must have, until a socket fails.
pub async fn serve(zones: watch::Receiver<Arc<Zone>>) -> io::Result<std::convert::Infallible> {
    let address = (zones.borrow().server, PORT);
    let (udp, tcp) = (Arc::new(UdpSocket::bind(address).await?), TcpListener::bind(address).await?);
    let (mut pending, mut buffer) = (JoinSet::new(), vec![0; MAX_DATAGRAM]);
    let (preferred, mut reset) = (Arc::new(AtomicUsize::new(0)), tokio::time::interval(PREFERENCE_TTL));
    reset.reset();
    loop {
        let preferred = preferred.clone();
        tokio::select! {
            _ = reset.tick() => preferred.store(0, Ordering::Relaxed),
            Some(_) = pending.join_next() => {}
            received = udp.recv_from(&mut buffer), if pending.len() < MAX_PENDING => {
                let (length, client) = received?;
                let (query, udp, zone) = (buffer[..length].to_vec(), udp.clone(), zones.borrow().clone());
                pending.spawn(async move {
                    udp.send_to(&zone.respond(&query, false, &preferred).await?, client).await.ok().map(drop)
                });
            }
            accepted = tcp.accept(), if pending.len() < MAX_PENDING => {
                let connection = serve_connection(accepted?.0, zones.borrow().clone(), preferred);
                pending.spawn(async { timeout(CONNECTION_TIMEOUT, connection).await.ok()? });
            }
        }
    }
}

async fn serve_connection(mut stream: TcpStream, zone: Arc<Zone>, preferred: Arc<AtomicUsize>) -> Option<()> {
    loop {
        let query = read_message(&mut stream).await.ok().filter(|query| query.len() <= MAX_DATAGRAM)?;
        write_message(&mut stream, &zone.respond(&query, true, &preferred).await?).await.ok()?;
    }
}

/// Returns whether an answer's response code says that another server should be asked.
fn is_server_error(answer: &[u8]) -> bool {
    let code = answer.get(3).map(|flags| ResponseCode::from_low(*flags));
    matches!(code, None | Some(ResponseCode::ServFail | ResponseCode::Refused))
}

async fn relay(query: &[u8], server: IpAddr, over_tcp: bool) -> io::Result<Vec<u8>> {
    if over_tcp {
        let mut stream = TcpStream::connect((server, PORT)).await?;
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    // A socket of its own gives each query a random port.
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((server, PORT)).await?;
    socket.send(query).await?;
    let mut answer = Vec::with_capacity(MAX_DATAGRAM);
    socket.recv_buf(&mut answer).await?;
    Ok(answer)
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone() -> Zone {
        let hosts = [("vm1".to_owned(), [10, 9, 0, 2].into()), ("mail.example".into(), [10, 9, 0, 4].into())].into();
        Zone { domain: "a.internal".into(), server: [10, 9, 0, 1].into(), prefix: 24, hosts, upstream: vec![] }
    }

    #[tokio::test]
    async fn a_reply_has_opt_if_the_query_has_and_soa_if_it_is_negative() {
        use ResponseCode::*;
        for (name, kind, edns_version, code, apex) in [
            ("vm1.a.internal.", RecordType::A, None, NoError, None),
            ("vm1.a.internal.", RecordType::A, Some(0), NoError, None),
            ("vm1.a.internal.", RecordType::A, Some(1), BADVERS, None),
            ("vm1.a.internal.", RecordType::AAAA, Some(0), NoError, Some("a.internal.")),
            ("vm2.a.internal.", RecordType::A, None, NXDomain, Some("a.internal.")),
            ("mail.example.", RecordType::AAAA, None, NoError, Some("mail.example.")),
            ("3.0.9.10.in-addr.arpa.", RecordType::PTR, None, NXDomain, Some("0.9.10.in-addr.arpa.")),
        ] {
            let mut request = Message::new(7, MessageType::Query, OpCode::Query);
            request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
            request.edns = edns_version.map(|version| Edns::new().set_version(version).clone());
            let reply = zone().respond(&request.to_vec().unwrap(), false, &AtomicUsize::new(0)).await.unwrap();
            let reply = Message::from_vec(&reply).unwrap();
            assert_eq!(u16::from(reply.metadata.response_code), u16::from(code), "{name}");
            assert_eq!(reply.edns.as_ref().map(Edns::version), edns_version.and(Some(0)), "{name}");
            let soa = reply.authorities.iter().find(|record| record.record_type() == RecordType::SOA);
            assert_eq!(soa.map(|record| record.name.to_ascii()).as_deref(), apex, "{name}");
        }
    }

    #[test]
    fn the_zone_has_its_domain_its_subnet_and_its_guests_names() {
        let zone = zone();
        for (name, expected) in [
            ("VM1.a.internal.", Some("10.9.0.2")),
            ("vm1.", Some("10.9.0.2")),
            ("vm2.a.internal.", Some("")),
            ("2.0.9.10.in-addr.arpa.", Some("vm1.a.internal.")),
            ("3.0.9.10.in-addr.arpa.", Some("")),
            ("2.1.9.10.in-addr.arpa.", None),
            ("vm1.beta.internal.", None),
            ("mail.example.", Some("10.9.0.4")),
            (".", None),
        ] {
            let found = zone.lookup(&Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
            assert_eq!(
                found.map(|it| it.map(|data| data.to_string()).unwrap_or_default()).as_deref(),
                expected,
                "{name}"
            );
        }
        assert_eq!(zone.lookup(&Query::query(Name::from_ascii("mail.example.").unwrap(), RecordType::MX)), None);
    }
}
