//! Publishes the TXT records of DNS-01, by dynamic updates (RFC 2136) or by a program.

use std::time::{Duration, SystemTime};

use hickory_proto::op::{Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, RData, RecordSet, RecordType, TSigner};
use model::certificate::{Challenge, DnsUpdate};
use program::{Limit, Program, SYSTEM_PATH};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::{Error, decode_key};

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(120);
const RECORD_TTL_S: u32 = 60;
/// By how many seconds the name server's clock may differ, as RFC 8945 recommends.
const FUDGE_S: u16 = 300;
const MAX_ALIASES: usize = 8;

/// The absolute name and the text of a record.
type Record = (String, String);

#[derive(Clone, Copy)]
enum Action {
    Add,
    Remove,
}

#[derive(Clone)]
enum Method {
    Update { server: String, signer: TSigner },
    Program(String),
}

#[derive(Clone)]
pub(crate) struct Publisher {
    method: Method,
    /// How long a record takes to reach all name servers.
    wait: Duration,
}

impl Publisher {
    /// Returns `None` for HTTP-01.
    pub fn new(challenge: &Challenge) -> Result<Option<Self>, Error> {
        let (method, wait_s) = match challenge {
            Challenge::Http => return Ok(None),
            Challenge::DnsUpdate(update) => {
                (Method::Update { server: with_port(&update.server)?, signer: signer(update)? }, update.wait_s)
            }
            Challenge::DnsProgram { program, wait_s } => (Method::Program(program.clone()), *wait_s),
        };
        Ok(Some(Self { method, wait: Duration::from_secs(wait_s.into()) }))
    }

    /// Adds the records, runs `work` when they have spread, and removes them, also if this future is dropped.
    pub async fn while_published(
        &self,
        records: Vec<Record>,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let mut published = Published { method: self.method.clone(), records: Vec::new() };
        let outcome = async {
            for record in records {
                // An addition that fails may have happened all the same.
                published.records.push(record.clone());
                self.method.change(Action::Add, &record).await?;
            }
            tokio::time::sleep(self.wait).await;
            work.await
        };
        let outcome = outcome.await;
        while let Some(record) = published.records.last() {
            published.method.remove(record).await;
            published.records.pop();
        }
        outcome
    }
}

/// The records that are yet to be removed.
struct Published {
    method: Method,
    records: Vec<Record>,
}

impl Drop for Published {
    fn drop(&mut self) {
        let (method, records) = (self.method.clone(), std::mem::take(&mut self.records));
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                for record in &records {
                    method.remove(record).await;
                }
            });
        }
    }
}

impl Method {
    /// A record that stays does no harm, and so fails no order.
    async fn remove(&self, record: &Record) {
        if let Err(error) = self.change(Action::Remove, record).await {
            tracing::warn!(name = record.0, %error, "the TXT record of a challenge may have stayed");
        }
    }

    async fn change(&self, action: Action, (name, text): &Record) -> Result<(), Error> {
        match self {
            Self::Update { server, signer } => update(server, signer, action, name, text)
                .await
                .map_err(|why| Error::new(format_args!("the name server {server} did not update {name}: {why}"))),
            // These are the arguments of lego's provider `exec`, so that its scripts work.
            Self::Program(path) => {
                let verb = match action {
                    Action::Add => "present",
                    Action::Remove => "cleanup",
                };
                let program =
                    Program::new(path, Limit::Total(PROGRAM_TIMEOUT)).args([verb, name.as_str(), text.as_str()]);
                let outcome = program.envs([("PATH", SYSTEM_PATH)]).run().await;
                outcome.map(drop).map_err(|why| Error::new(format_args!("'{path} {verb} {name}' failed: {why}")))
            }
        }
    }
}

fn with_port(server: &str) -> Result<String, Error> {
    let url = url::Url::parse(&format!("dns://{server}")).ok().filter(|_| !server.contains(['/', '@', '?', '#']));
    let address = url.and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port().unwrap_or(53))));
    address.ok_or_else(|| Error::at("challenge/dns_update/server", "the name server must be HOST or HOST:PORT"))
}

fn signer(update: &DnsUpdate) -> Result<TSigner, Error> {
    let algorithm = match update.algorithm.as_str() {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => {
            let text = "the algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512";
            return Err(Error::at("challenge/dns_update/algorithm", text));
        }
    };
    let name = Name::from_ascii(&update.key_name).ok().filter(|name| name.num_labels() > 0);
    let name = name.ok_or_else(|| Error::at("challenge/dns_update/key_name", "the key's name must be a DNS name"))?;
    let key = decode_key("challenge/dns_update/secret_key", &update.secret_key.0)?;
    TSigner::new(key, algorithm, name, FUDGE_S).map_err(Error::new)
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The reply's signature is not checked: a forged success only makes the ACME server's validation fail.
async fn update(server: &str, signer: &TSigner, action: Action, name: &str, text: &str) -> Result<(), BoxError> {
    let (name, zone) = locate(server, Name::from_ascii(name)?).await?;
    let mut records = RecordSet::with_ttl(name, RecordType::TXT, RECORD_TTL_S);
    records.add_rdata(RData::TXT(TXT::try_from(text.to_owned())?));
    let mut message = match action {
        Action::Add => update_message::append(records, zone, false, false),
        Action::Remove => update_message::delete_by_rdata(records, zone, false),
    };
    message.finalize(signer, SystemTime::UNIX_EPOCH.elapsed()?.as_secs())?;
    match exchange(server, &message).await?.response_code {
        ResponseCode::NoError => Ok(()),
        code => Err(format!("it answers '{code}'; check the key, what it may update, and the clocks").into()),
    }
}

/// Follows the aliases of a name, and returns the last name with its zone.
async fn locate(server: &str, mut name: Name) -> Result<(Name, Name), BoxError> {
    for _ in 0..MAX_ALIASES {
        let mut question = Message::query();
        question.add_query(Query::query(name.clone(), RecordType::SOA));
        let reply = exchange(server, &question).await?;
        let alias = reply.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == name => Some(target.0.clone()),
            _ => None,
        });
        if let Some(target) = alias {
            name = target;
            continue;
        }
        let zone = reply.all_sections().find(|it| it.record_type() == RecordType::SOA && it.name.zone_of(&name));
        let zone = zone.ok_or_else(|| format!("it has no zone with {name}"))?.name.clone();
        return Ok((name, zone));
    }
    Err("the name has too many aliases".into())
}

async fn exchange(server: &str, message: &Message) -> Result<Message, BoxError> {
    let request = message.to_vec()?;
    let framed = [&u16::try_from(request.len())?.to_be_bytes()[..], &request].concat();
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(&framed).await?;
        let mut reply = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut reply).await?;
        Ok::<_, std::io::Error>(reply)
    };
    let reply = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await.map_err(|_| "it does not answer by TCP")??;
    Ok(Message::from_vec(&reply)?)
}
