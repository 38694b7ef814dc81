//! The `Mail` gRPC service, which configures and tests alerts by mail.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::replicated::state::{Mail as StoredMail, MailSecurity};
use cluster_model::{ClusterState, Command};
use lettre::message::Mailbox;
use proto::admin::mail_client::MailClient;
use proto::admin::mail_server::{Mail, MailServer};
use proto::admin::{
    MailGetRequest, MailSetRequest, MailSettings, MailTestReply, MailTestRequest, MailView,
};
use rustls::pki_types::DnsName;
use tokio::sync::Semaphore;
use tonic::{Code, Request, Status};

use super::access::providers::{self, text};
use super::error::{invalid, rejected, status};
use super::pipeline::{Update, grpc_service};
use super::service::parse_change;
use super::{AdminService, BackendError, NodeBackend, Principal};
use crate::clients::smtp::{self, Letter, Recipients};
use crate::member::NodeHandle;

/// Use a mailing list for more.
const RECIPIENTS_MAX: usize = 32;
/// The longest address of RFC 5321, and a name.
const ADDRESS_BYTES_MAX: usize = 384;
/// Leaves the leader the time to report its own timeout.
const FORWARD_TIMEOUT: Duration = smtp::TIMEOUT.saturating_add(Duration::from_secs(4));
/// The name and the default port of each kind of encryption.
const SECURITIES: [(MailSecurity, &str, u16); 3] = [
    (MailSecurity::StartTls, "starttls", 587),
    (MailSecurity::Tls, "tls", 465),
    (MailSecurity::None, "none", 25),
];

pub(super) fn service(node: &NodeHandle) -> MailServer<MailService> {
    MailServer::new(MailService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
        tests: Semaphore::new(1),
    })
}

pub(super) struct MailService {
    admin: AdminService,
    node: NodeHandle,
    /// Test mails are sent one at a time.
    tests: Semaphore,
}

grpc_service! {
    impl Mail for MailService via admin;
    unary {
        mail_get(MailGetRequest) -> MailView;
        mail_set(MailSetRequest) -> MailView;
        mail_test(MailTestRequest) -> MailTestReply;
    }
}

impl MailService {
    async fn mail_get(&self, _: &Principal, _: MailGetRequest) -> Result<MailView, Status> {
        Ok(view(&*self.admin.cluster_state()?))
    }

    async fn mail_set(
        &self,
        principal: &Principal,
        request: MailSetRequest,
    ) -> Result<MailView, Status> {
        let update = Update::of(request.change.as_ref());
        let change = parse_change(principal, request.change)?;
        let state = self.admin.state_for_update(&change).await?;
        if self.admin.answered(&change)?.is_some() {
            let stored = state.mail.as_ref().and_then(|it| it.password.as_ref());
            providers::check_repeated(&self.node, request.password.as_deref(), stored).await?;
            return Ok(view(&state));
        }
        let mut stored = view(&state).mail;
        // A standard port belongs to its kind of encryption.
        if let Some(stored) = &mut stored
            && (SECURITIES.iter())
                .any(|it| it.1 == stored.security && u32::from(it.2) == stored.port)
        {
            stored.port = 0;
        }
        // A request with only the secret changes that, and does not remove the settings.
        let unchanged = request.password.is_some().then(MailSettings::default);
        let written = request.mail.or(unchanged);
        let mail = written.map(|it| parse(&update.apply(it, stored)?));
        let mut mail = mail.transpose()?;
        // Nothing is sealed for a command that the cluster's level refuses.
        (state.may_write(&Command::SetMail { mail: None })).map_err(|it| rejected(&state, &it))?;
        if let Some(new) = &mut mail {
            let stored = state.mail.as_deref().filter(|it| is_same_account(it, new));
            let stored = stored.map(|it| it.password.clone());
            new.password = match (new.user.is_empty(), request.password.as_deref()) {
                (true, None | Some("")) => None,
                (true, Some(_)) => return Err(invalid("password: it needs a user")),
                (false, Some("")) => return Err(invalid("password: the password is empty")),
                (false, Some(password)) => providers::seal(&self.node, "password", password)?,
                (false, None) => stored.ok_or_else(|| {
                    invalid("password: enter the user's password; a stored one is not used with another server, user or CA")
                })?,
            };
        }
        let mail = mail.map(Box::new);
        self.admin
            .propose(&change, Command::SetMail { mail })
            .await?;
        Ok(view(&self.admin.state()))
    }

    async fn mail_test(
        &self,
        principal: &Principal,
        request: MailTestRequest,
    ) -> Result<MailTestReply, Status> {
        let member = self.node.member().ok_or(BackendError::NoCluster)?;
        let state = member.state();
        let mail = (state.mail.as_deref()).ok_or_else(|| {
            status(
                Code::NotFound,
                "E-NOTFOUND",
                "the cluster has no mail settings",
            )
        })?;
        let failed = |message: String| status(Code::FailedPrecondition, "E-MAIL", message);
        // A learner sends no alerts, and has no key to the password.
        if !(state.nodes.get(&member.me.node)).is_some_and(|it| it.role.may_lead()) {
            let leader = member.log.raft.leader();
            let channel = leader.and_then(|it| self.node.node_channel(it).ok());
            let no_leader = || BackendError::NoQuorum("the leader does not answer".to_owned());
            let mut client = MailClient::new(channel.ok_or_else(no_leader)?);
            let mut request = Request::new(request);
            principal.forward_credentials(request.metadata_mut());
            let reply = tokio::time::timeout(FORWARD_TIMEOUT, client.mail_test(request)).await;
            return Ok(reply.map_err(|_| no_leader())??.into_inner());
        }
        let _permit = (self.tests.try_acquire())
            .map_err(|_| failed("another test mail is being sent".to_owned()))?;
        let node = self.node.name().to_string();
        let letter = Letter {
            subject: "Test mail".to_owned(),
            body: format!("Node {node} sent this test. Alerts go to the same recipients.\n"),
        };
        let sent = smtp::send(&self.node, mail, &letter, Recipients::All).await;
        sent.map_err(|error| failed(format!("{node} cannot send mail: {error}")))?;
        Ok(MailTestReply {
            node,
            recipients: mail.recipients.clone(),
        })
    }
}

/// Whether a password that was entered for `old` may be sent with `new`.
fn is_same_account(old: &StoredMail, new: &StoredMail) -> bool {
    (&old.host, old.port, old.security) == (&new.host, new.port, new.security)
        && (&old.ca_pem, &old.user) == (&new.ca_pem, &new.user)
}

fn parse(settings: &MailSettings) -> Result<StoredMail, Status> {
    let host = text("host", &settings.host)?.to_ascii_lowercase();
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.parse::<IpAddr>().is_err() && DnsName::try_from(host).is_err() {
        return Err(invalid(
            "host: give a DNS name or an IP address, without a port",
        ));
    }
    let wanted = settings.security.trim().to_ascii_lowercase();
    let (security, _, default_port) = (SECURITIES.into_iter())
        .find(|(_, name, _)| wanted.is_empty() || *name == wanted)
        .ok_or_else(|| invalid("security: use starttls, tls or none"))?;
    let port = match settings.port {
        0 => default_port,
        port => u16::try_from(port).map_err(|_| invalid("port: use 1 to 65535"))?,
    };
    let ca_pem = providers::certificates(&settings.ca_pem)?;
    if !ca_pem.is_empty() && smtp::tls_parameters(host, &ca_pem).is_err() {
        return Err(invalid("ca_pem: a certificate is not valid"));
    }
    let user = text("user", &settings.user)?;
    if !user.is_empty() && security == MailSecurity::None {
        return Err(invalid(
            "user: a password is sent only with starttls or tls",
        ));
    }
    if !(1..=RECIPIENTS_MAX).contains(&settings.recipients.len()) {
        return Err(invalid(format!(
            "recipients: give 1 to {RECIPIENTS_MAX} addresses"
        )));
    }
    let recipients = settings.recipients.iter();
    let recipients = recipients.map(|it| address("recipients", it));
    Ok(StoredMail {
        host: host.to_owned(),
        port,
        security,
        ca_pem,
        user,
        password: None,
        sender: address("sender", &settings.sender)?,
        recipients: recipients.collect::<Result<_, Status>>()?,
    })
}

fn address(field: &str, value: &str) -> Result<String, Status> {
    let value = text(field, value)?;
    if value.len() > ADDRESS_BYTES_MAX || value.parse::<Mailbox>().is_err() {
        let message = format!("{field}: `{value}` is not an address like ann@example.com");
        return Err(invalid(message));
    }
    Ok(value)
}

fn view(state: &ClusterState) -> MailView {
    let settings = |mail: &StoredMail| MailSettings {
        host: mail.host.clone(),
        port: mail.port.into(),
        security: (SECURITIES.iter().find(|it| it.0 == mail.security))
            .map_or_else(String::new, |it| it.1.to_owned()),
        ca_pem: mail.ca_pem.clone(),
        user: mail.user.clone(),
        sender: mail.sender.clone(),
        recipients: mail.recipients.clone(),
    };
    MailView {
        mail: state.mail.as_deref().map(settings),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> MailSettings {
        MailSettings {
            host: " Mail.Example.com ".into(),
            user: "baton".into(),
            sender: "Baton <baton@example.com>".into(),
            recipients: vec!["ann@example.com".into()],
            ..MailSettings::default()
        }
    }

    #[test]
    fn the_default_is_starttls_on_the_submission_port() {
        let mail = parse(&settings()).unwrap();
        let server = (mail.host.as_str(), mail.port, mail.security);
        assert_eq!(server, ("mail.example.com", 587, MailSecurity::StartTls));
    }

    #[test]
    fn an_error_names_its_field() {
        let check = |field: &str, change: fn(&mut MailSettings)| {
            let mut settings = settings();
            change(&mut settings);
            let error = parse(&settings).unwrap_err();
            assert!(error.message().starts_with(field), "{error}");
        };
        check("host", |it| it.host = String::new());
        check("host", |it| it.host = "mail.example.com:25".into());
        check("port", |it| it.port = 65_536);
        check("security", |it| it.security = "ssl3".into());
        check("user", |it| it.security = "none".into());
        check("ca_pem", |it| it.ca_pem = "text".into());
        check("sender", |it| {
            it.sender = "a@example.com\r\nBcc: b@example.com".into()
        });
        check("recipients", |it| it.recipients = vec!["ann".into()]);
        check("recipients", |it| it.recipients.clear());
    }
}
