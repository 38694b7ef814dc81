//! Sends one mail through the cluster's SMTP server.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_model::replicated::state::{Mail, MailSecurity};
use lettre::Message;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{
    AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters,
};
use lettre::transport::smtp::commands::{Data, Mail as MailFrom, Rcpt};
use lettre::transport::smtp::extension::{ClientId, MailBodyParameter, MailParameter};

use crate::clients::secrets;
use crate::member::NodeHandle;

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

/// The recipients of one delivery. The header always names all configured ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipients<'a> {
    /// Nothing is sent unless the server accepts everyone.
    All,
    /// Those of these whom the server accepts. One closed mailbox must not keep an alert from the others.
    AnyOf(&'a [String]),
}

/// The recipients that the server has deferred or refused.
pub(crate) type Refusals = BTreeMap<String, SendError>;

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

impl SendError {
    fn of_server(mail: &Mail, cause: &str, is_permanent: bool) -> SendError {
        let mut cause = user_text::escape::line(cause);
        cause.truncate(cause.floor_char_boundary(REPLY_BYTES_MAX));
        SendError::Server {
            server: server_name(mail),
            cause,
            is_permanent,
        }
    }

    fn of_smtp(mail: &Mail, error: &smtp::Error) -> SendError {
        SendError::of_server(mail, &error.to_string(), error.is_permanent())
    }

    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, SendError::Server { is_permanent, .. } if *is_permanent)
    }
}

pub(crate) async fn send(
    node: &NodeHandle,
    mail: &Mail,
    letter: &Letter,
    recipients: Recipients<'_>,
) -> Result<Refusals, SendError> {
    let password = secrets::open(node, mail.password.as_ref()).await;
    let password = password.map_err(|_| SendError::Password)?;
    let cluster = (node.state().cluster.as_ref()).map(|it| it.name.to_string());
    let message = compose(mail, &cluster.unwrap_or_default(), letter)?;
    let hello = client_id(&node.config().advertise);
    let delivery = async {
        let connection = connect(mail, &hello, password).await;
        let mut connection = connection.map_err(|it| SendError::of_smtp(mail, &it))?;
        let sent = transfer(&mut connection, mail, &message, recipients).await;
        connection.abort().await;
        sent
    };
    let sent = tokio::time::timeout(TIMEOUT, Box::pin(delivery)).await;
    sent.map_err(|_| SendError::TimedOut {
        server: server_name(mail),
    })?
}

async fn connect(
    mail: &Mail,
    hello: &ClientId,
    password: String,
) -> Result<AsyncSmtpConnection, smtp::Error> {
    let parameters = || tls_parameters(&mail.host, &mail.ca_pem);
    let (tls, starttls) = match mail.security {
        MailSecurity::Tls => (Some(parameters()?), None),
        MailSecurity::StartTls => (None, Some(parameters()?)),
        MailSecurity::None => (None, None),
    };
    let server = (mail.host.clone(), mail.port);
    let mut connection =
        AsyncSmtpConnection::connect_tokio1(server, None, hello, tls, None).await?;
    if let Some(parameters) = starttls {
        connection.starttls(parameters, hello).await?;
    }
    if !mail.user.is_empty() {
        let credentials = Credentials::new(mail.user.clone(), password);
        connection.auth(DEFAULT_MECHANISMS, &credentials).await?;
    }
    Ok(connection)
}

/// Runs one mail transaction. lettre's own does not tell which recipients the server has refused.
async fn transfer(
    connection: &mut AsyncSmtpConnection,
    mail: &Mail,
    message: &Message,
    recipients: Recipients<'_>,
) -> Result<Refusals, SendError> {
    let failed = |error: smtp::Error| SendError::of_smtp(mail, &error);
    let text = message.formatted();
    // Everything but an international address is encoded as ASCII.
    let options = if text.is_ascii() {
        Vec::new()
    } else {
        vec![
            MailParameter::SmtpUtfEight,
            MailParameter::Body(MailBodyParameter::EightBitMime),
        ]
    };
    let sender = MailFrom::new(Some(mailbox(&mail.sender)?.email), options);
    connection.command(sender).await.map_err(failed)?;
    let wanted = match recipients {
        Recipients::All => mail.recipients.as_slice(),
        Recipients::AnyOf(wanted) => wanted,
    };
    let mut refusals = Refusals::new();
    for recipient in wanted {
        let command = Rcpt::new(mailbox(recipient)?.email, Vec::new());
        if let Err(error) = connection.command(command).await {
            let cause = format!("{recipient}: {error}");
            let refusal = SendError::of_server(mail, &cause, error.is_permanent());
            if recipients == Recipients::All || error.status().is_none() {
                return Err(refusal);
            }
            refusals.insert(recipient.clone(), refusal);
        }
    }
    if refusals.len() < wanted.len() {
        let is_ready = connection
            .command(Data)
            .await
            .map_err(failed)?
            .has_code(354);
        if !is_ready
            || !connection
                .message(&text)
                .await
                .map_err(failed)?
                .has_code(250)
        {
            return Err(SendError::of_server(
                mail,
                "unexpected reply to DATA",
                false,
            ));
        }
    }
    Ok(refusals)
}

fn server_name(mail: &Mail) -> String {
    format!("{} port {}", mail.host, mail.port)
}

fn mailbox(text: &str) -> Result<Mailbox, SendError> {
    (text.parse::<Mailbox>()).map_err(|it| SendError::Message(it.to_string()))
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
