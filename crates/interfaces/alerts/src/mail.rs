//! Mail by SMTP.

use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT};
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Tokio1Executor};
use model::Uuid;
use model::alert::{Mail, MailTls};
use url::Url;

use crate::tls::{Roots, host_of};
use crate::{Error, Form, shortened};

/// The replies by which a server may object to the size or content of a mail (RFC 5321, 4.2.3).
const REFUSALS: [u16; 3] = [550, 552, 554];

pub(crate) struct Mailer {
    to: Address,
    from: Address,
    server: Url,
    port: u16,
    tls: MailTls,
    login: Option<Credentials>,
    roots: Roots,
}

impl Mailer {
    pub fn new(mail: &Mail) -> Result<Self, Error> {
        let address = |text: &str, setting| {
            let parsed = text.parse::<Address>().ok().filter(|_| !text.contains(char::is_control));
            parsed.ok_or_else(|| Error::new(format!("'{text:.100}' is not one mail address")).at(setting))
        };
        let is_plain = mail.server.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
        let server = Url::parse(&format!("smtp://{}", mail.server)).ok().filter(|it| is_plain && it.has_host());
        let server = server
            .ok_or_else(|| Error::new("the SMTP server must be written as HOST or HOST:PORT").at("mail/server"))?;
        let login = match (&mail.user, &mail.password) {
            (None, None) => None,
            _ if mail.tls == MailTls::None => {
                return Err(Error::new("without TLS the login would be sent in clear text").at("mail/tls"));
            }
            (Some(user), Some(password)) => Some(Credentials::new(user.clone(), password.0.clone())),
            (user, _) => {
                let missing = if user.is_none() { "mail/user" } else { "mail/password" };
                return Err(Error::new("a login needs both a user and a password").at(missing));
            }
        };
        Ok(Self {
            to: address(&mail.to, "mail/to")?,
            from: address(mail.from.as_ref().unwrap_or(&mail.to), "mail/from")?,
            port: server.port().unwrap_or(match mail.tls {
                MailTls::Starttls => SUBMISSION_PORT,
                MailTls::Implicit => SUBMISSIONS_PORT,
                MailTls::None => SMTP_PORT,
            }),
            server,
            tls: mail.tls,
            login,
            roots: Roots::new(mail.ca.as_deref(), mail.tls != MailTls::None)?,
        })
    }

    pub fn destination(&self) -> String {
        format!("{} via {}:{}", self.to, self.server.host_str().unwrap_or_default(), self.port)
    }

    pub async fn send(&self, Form { message, text_size }: Form) -> Result<(), Error> {
        let mail = lettre::Message::builder()
            .from(Mailbox::new(Some("Cardume".into()), self.from.clone()))
            .to(self.to.clone().into())
            .subject(&message.subject)
            .message_id(Some(format!("<{}@{}>", Uuid::new_v4(), self.from.domain())))
            // RFC 3834: no automatic replies.
            .raw_header(HeaderValue::new(HeaderName::new_from_ascii_str("Auto-Submitted"), "auto-generated".into()))
            .header(MIME_VERSION_1_0)
            .header(ContentType::TEXT_PLAIN)
            .body(shortened(&message.text, text_size))
            .map_err(Error::new)?;
        let tls = match self.tls {
            MailTls::Starttls => Tls::Required(self.tls_parameters().await?),
            MailTls::Implicit => Tls::Wrapper(self.tls_parameters().await?),
            MailTls::None => Tls::None,
        };
        let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host_of(&self.server))
            .port(self.port)
            .tls(tls)
            .hello_name(hello_name(message.sender, self.from.domain()));
        if let Some(login) = &self.login {
            transport = transport.credentials(login.clone());
        }
        transport.build::<Tokio1Executor>().send(mail).await.map(drop).map_err(|error| Error {
            is_refusal: error.status().is_some_and(|code| REFUSALS.contains(&code.into())),
            ..Error::new(error)
        })
    }

    pub async fn probe(&self) -> Result<(), Error> {
        tokio::net::TcpStream::connect((host_of(&self.server), self.port)).await.map(drop).map_err(Error::new)
    }

    async fn tls_parameters(&self) -> Result<TlsParameters, Error> {
        let mut builder =
            TlsParameters::builder(host_of(&self.server).into()).certificate_store(CertificateStore::None);
        for root in self.roots.load().await {
            builder = builder.add_root_certificate(Certificate::from_der(root.to_vec()).map_err(Error::new)?);
        }
        builder.build().map_err(Error::new)
    }
}

/// EHLO takes a fully qualified name or an address literal (RFC 5321, 4.1.4). The connection's own address is not
/// known yet, and Google's relay closes the connection after the loopback address. So a short name gets the domain of
/// the sender's address, unless that is a literal or can't be sent before SMTPUTF8 is agreed.
fn hello_name(node: String, domain: &str) -> ClientId {
    let is_plain = domain.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    ClientId::Domain(if node.contains('.') {
        node
    } else {
        format!("{node}.{}", if is_plain { domain } else { "localdomain" })
    })
}
