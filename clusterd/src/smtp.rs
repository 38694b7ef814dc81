//! Sends one mail through the cluster's SMTP server.

use std::time::Duration;

use cluster_model::replicated::state::{Mail, MailSecurity};
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{self, AsyncSmtpTransport};
use lettre::{AsyncTransport, Message, Tokio1Executor};

use crate::member::NodeHandle;
use crate::secrets;

/// The limit on a whole delivery, from the name lookup to the server's last reply.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// Bounds the part of an error that the server chooses.
const REPLY_BYTES_MAX: usize = 240;

/// The text of a mail. The cluster's name is added to the subject.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Letter {
    pub(crate) subject: String,
    pub(crate) body: String,
}

/// The recipients that the server must accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipients {
    All,
    /// One closed mailbox must not keep an alert from the others.
    Any,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("no reachable node has the key to the stored password; enter it again")]
    Password,
    #[error("cannot compose the mail: {0}")]
    Message(String),
    #[error("{server} did not answer within {} s; check its port and encryption", TIMEOUT.as_secs())]
    TimedOut { server: String },
    #[error("{server}: {cause}")]
    Server {
        server: String,
        cause: String,
        /// Whether the server has refused the mail for good.
        is_permanent: bool,
    },
}

pub(crate) async fn send(
    node: &NodeHandle,
    mail: &Mail,
    letter: &Letter,
    recipients: Recipients,
) -> Result<(), SendError> {
    let password = secrets::open(node, mail.password.as_ref()).await;
    let password = password.map_err(|_| SendError::Password)?;
    let cluster = (node.state().cluster.as_ref()).map(|it| it.name.to_string());
    let message = compose(mail, &cluster.unwrap_or_default(), letter)?;
    let server = format!("{} port {}", mail.host, mail.port);
    let failed = |error: smtp::Error| {
        let mut cause = user_text::escape::line(&error.to_string());
        cause.truncate(cause.floor_char_boundary(REPLY_BYTES_MAX));
        SendError::Server {
            server: server.clone(),
            cause,
            is_permanent: error.is_permanent(),
        }
    };
    let parameters = || tls_parameters(&mail.host, &mail.ca_pem).map_err(failed);
    let tls = match mail.security {
        MailSecurity::StartTls => Tls::Required(parameters()?),
        MailSecurity::Tls => Tls::Wrapper(parameters()?),
        MailSecurity::None => Tls::None,
    };
    let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&mail.host)
        .port(mail.port)
        .tls(tls)
        .hello_name(client_id(&node.config().advertise))
        .allow_partial_recipients(recipients == Recipients::Any);
    if !mail.user.is_empty() {
        builder = builder.credentials(Credentials::new(mail.user.clone(), password));
    }
    let transport = builder.build::<Tokio1Executor>();
    match tokio::time::timeout(TIMEOUT, transport.send(message)).await {
        Ok(sent) => sent.map(drop).map_err(failed),
        Err(_) => Err(SendError::TimedOut { server }),
    }
}

/// Trusts only `ca_pem`, or the system's authorities if it is empty.
pub(crate) fn tls_parameters(host: &str, ca_pem: &str) -> Result<TlsParameters, smtp::Error> {
    let builder = TlsParameters::builder(host.to_owned());
    if ca_pem.is_empty() {
        return builder.build();
    }
    builder
        .certificate_store(CertificateStore::None)
        .add_root_certificate(Certificate::from_pem(ca_pem.as_bytes())?)
        .build()
}

/// Derives the name for EHLO from the node's `host:port`.
fn client_id(address: &str) -> ClientId {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']);
    (host.parse().map(ClientId::Ipv4))
        .or_else(|_| host.parse().map(ClientId::Ipv6))
        .unwrap_or_else(|_| ClientId::Domain(host.to_owned()))
}

fn compose(mail: &Mail, cluster: &str, letter: &Letter) -> Result<Message, SendError> {
    let mailbox =
        |text: &str| (text.parse::<Mailbox>()).map_err(|it| SendError::Message(it.to_string()));
    let sender = mailbox(&mail.sender)?;
    let id = format!("<{}@{}>", uuid::Uuid::new_v4(), sender.email.domain());
    // RFC 3834: no automatic replies.
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut builder = Message::builder()
        .from(sender)
        .subject(format!("[{cluster}] {}", letter.subject))
        .message_id(Some(id))
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .header(ContentType::TEXT_PLAIN);
    for recipient in &mail.recipients {
        builder = builder.to(mailbox(recipient)?);
    }
    (builder.body(letter.body.clone())).map_err(|it| SendError::Message(it.to_string()))
}
