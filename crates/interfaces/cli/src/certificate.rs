//! `cardume certificate`: a certificate that browsers trust, ordered and renewed by ACME.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Parser};
use model::Secret;
use model::certificate::{AcmeSettings, Challenge, DEFAULT_ALGORITHM, DEFAULT_WAIT_S, DnsUpdate, ExternalAccount};
use model::limits::TEXT_SIZE;
use protocol::Opcode;
use protocol::certificate::CertificateReport;
use protocol::format::date_time;
use protocol::op::Nothing;
use protocol::wire::requests;

use crate::error::Error;
use crate::options::JobOptions;
use crate::session::Session;
use crate::{confirm, follow, options};

const SET_HELP: &str = "\
It replaces all settings. Without --dns-server or --dns-program, the ACME server must reach port 80 of each name.
Clients that use these names then get the new certificate, and no longer one of the cluster's CA.

EXAMPLES
  cardume certificate set --directory https://ca.example.com/directory --accept-terms --domain example.com
  cardume certificate set --directory https://ca.example.com/directory --accept-terms --domain example.com \\
      --dns-server ns1.example.com --dns-key-name cardume --dns-key-file /root/tsig.key";

#[derive(Parser)]
pub(crate) enum Command {
    /// Order a certificate by ACME now, and renew it from now on
    #[command(after_help = SET_HELP)]
    Set(Box<SetArgs>),
    /// Show the certificate, its settings and its next renewal
    #[command(visible_alias = "list")]
    Info {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Order a new certificate, with a new key, now
    Renew(JobOptions),
    /// Stop using ACME, and delete the certificate
    Remove {
        /// Don't ask for confirmation
        #[arg(short, long)]
        force: bool,
    },
}

#[derive(Args)]
#[command(group(ArgGroup::new("dns")))]
pub(crate) struct SetArgs {
    /// The directory of the ACME server
    #[arg(long, value_name = "URL")]
    directory: String,
    /// Accept that server's terms of service
    #[arg(long)]
    accept_terms: bool,
    /// The domain of the cluster and of each server whose name has none
    #[arg(long, conflicts_with = "names")]
    domain: Option<String>,
    /// Certify these names, separated by commas (default: those of the cluster and its servers)
    #[arg(long, value_delimiter = ',')]
    names: Vec<String>,
    /// The address that the ACME server may write to
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Verify the ACME server with the CA certificates in this PEM file instead of the system's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Use DNS-01, by dynamic updates of this name server
    #[arg(long, value_name = "HOST[:PORT]", group = "dns", requires = "dns_key_name")]
    dns_server: Option<String>,
    /// The name of its TSIG key
    #[arg(long, value_name = "NAME", requires = "dns_server")]
    dns_key_name: Option<String>,
    /// A file with that key in Base64 (default: the stored key)
    #[arg(long, value_name = "FILE", requires = "dns_server")]
    dns_key_file: Option<PathBuf>,
    /// The key's algorithm: hmac-sha256 (the default), hmac-sha384 or hmac-sha512
    #[arg(long, value_name = "NAME", requires = "dns_server")]
    dns_algorithm: Option<String>,
    /// Use DNS-01, by this program, which must be on every master candidate
    #[arg(long, value_name = "PROGRAM", group = "dns")]
    dns_program: Option<String>,
    /// How long a record takes to reach all name servers: seconds, or 5m (default: 1m)
    #[arg(long, value_name = "DURATION", requires = "dns")]
    dns_wait: Option<String>,
    /// The key ID of an external account, if the ACME server requires one
    #[arg(long, value_name = "ID")]
    account_id: Option<String>,
    /// A file with that account's key in Base64 (default: the stored key)
    #[arg(long, value_name = "FILE", requires = "account_id")]
    account_key_file: Option<PathBuf>,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Set(args) => {
                let job = session.client.ask(requests::SetCertificate(Box::new(args.settings()?))).await?;
                follow::result(&follow::follow(session, job, false).await?)?;
            }
            Command::Info { json } => {
                let report = session.client.ask(requests::Certificate).await?;
                if json { session.json(&report) } else { describe(session, &report) }?;
            }
            Command::Renew(job) => return follow::run(session, Opcode::CertificateRenew(Nothing {}), &job).await,
            Command::Remove { force } => {
                let question = "Browsers will warn again unless they trust the cluster's CA. Remove the certificate?";
                confirm::confirm(session, force, question, "--force")?;
                session.client.ask(requests::RemoveCertificate).await?;
                session.say("The certificate and its settings were removed.")?;
            }
        }
        Ok(0)
    }
}

impl SetArgs {
    fn settings(self) -> Result<AcmeSettings, Error> {
        let wait_s = self.dns_wait.as_deref().map(options::duration).transpose()?;
        let wait_s = wait_s.map_or(DEFAULT_WAIT_S, |seconds| seconds.try_into().unwrap_or(u32::MAX));
        let challenge = match (self.dns_server, self.dns_program) {
            (Some(server), _) => Challenge::DnsUpdate(DnsUpdate {
                server,
                key_name: self.dns_key_name.unwrap_or_default(),
                secret_key: read_key(self.dns_key_file.as_deref())?,
                algorithm: self.dns_algorithm.unwrap_or_else(|| DEFAULT_ALGORITHM.into()),
                wait_s,
            }),
            (None, Some(program)) => Challenge::DnsProgram { program, wait_s },
            (None, None) => Challenge::Http,
        };
        let secret_key = read_key(self.account_key_file.as_deref())?;
        Ok(AcmeSettings {
            directory: self.directory,
            accept_terms: self.accept_terms,
            email: self.email,
            ca: self.ca_file.as_deref().map(read).transpose()?,
            domain: self.domain,
            names: self.names.into_iter().collect(),
            challenge,
            external_account: self.account_id.map(|key_id| ExternalAccount { key_id, secret_key }),
        })
    }
}

fn read(path: &Path) -> Result<String, Error> {
    let read = File::open(path).and_then(|file| TEXT_SIZE.read_to_string(file));
    read.map_err(|error| Error::message(format!("Cannot read '{}': {error}. Nothing was changed", path.display())))
}

/// Without a file the key is empty, which keeps the stored one.
fn read_key(path: Option<&Path>) -> Result<Secret, Error> {
    let Some(path) = path else { return Ok(Secret::default()) };
    match read(path)?.trim() {
        "" => Err(Error::message(format!("'{}' is empty. Nothing was changed", path.display()))),
        key => Ok(Secret(key.into())),
    }
}

fn describe(session: &mut Session, report: &CertificateReport) -> Result<(), Error> {
    let (Some(directory), Some(challenge)) = (&report.directory, &report.challenge) else {
        return session.say("The cluster orders no certificate by ACME. See 'cardume certificate set --help'.");
    };
    let zone = session.zone();
    let means = match report.settings.as_ref().map(|settings| &settings.challenge) {
        None | Some(Challenge::Http) => String::new(),
        Some(Challenge::DnsUpdate(update)) => format!(", by {}", update.server),
        Some(Challenge::DnsProgram { program, .. }) => format!(", by {program}"),
    };
    let mut lines = vec![format!("Directory: {directory}"), format!("Challenge: {challenge}{means}")];
    let names = report.certificate.as_ref().map_or(&report.wanted_names, |certificate| &certificate.names);
    lines.push(format!("Names: {}", Vec::from_iter(names.iter().map(String::as_str)).join(", ")));
    lines.push(match &report.certificate {
        Some(certificate) => format!("Expires: {}", date_time(certificate.expires, &zone)),
        None => "No certificate has been issued yet.".into(),
    });
    lines.extend(report.failure.iter().map(|it| format!("Failed at {}: {}", date_time(it.at, &zone), it.text)));
    lines.extend(report.next_order.map(|at| format!("Next order: {}", date_time(at, &zone))));
    session.say(lines.join("\n"))
}
