//! Connects to a node: with TLS and an access token over the network, or without either on its Unix socket.

mod credentials;
mod error;
mod quorum;
mod root_probe;
mod sign_in;
mod tls;
mod tls_error;

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use proto::admin::accounts_client::AccountsClient;
use proto::admin::admin_client::AdminClient;
use proto::admin::backup_files_client::BackupFilesClient;
use proto::admin::backup_keys_client::BackupKeysClient;
use proto::admin::fills_client::FillsClient;
use proto::admin::history_client::HistoryClient;
use proto::admin::mail_client::MailClient;
use proto::admin::operations_client::OperationsClient;
use proto::admin::quotas_client::QuotasClient;
use proto::admin::remotes_client::RemotesClient;
use proto::admin::replicas_client::ReplicasClient;
use proto::admin::sessions_client::SessionsClient;
use proto::admin::templates_client::TemplatesClient;
use proto::admin::{Change, VersionRequest};
use proto::token::AccessToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

pub(crate) use credentials::join_token;
pub use credentials::{Bearer, TOKEN_BYTES_MAX, token, token_file};
pub use error::{CliError, exit};
pub use quorum::{QuorumChannel, ask as ask_confirmed, unconfirmed_since};
pub(crate) use quorum::{accept_unconfirmed, take_warnings, warn};
pub(crate) use root_probe::presented_root;
pub(crate) use sign_in::SignInClient;

/// The socket of the node on this host, as its package sets it up.
pub const LOCAL_SOCKET: &str = "/var/lib/baton/clusterd.sock";
/// The time limit for reaching a node after the connection breaks.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// The head start of each server over the next one, so that a dead host costs no connect timeout.
const HEAD_START: Duration = Duration::from_millis(250);
/// The size limit of a reply. A list of 100,000 VMs fits.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The generated client, which sends the access token with every call.
pub type Api = AdminClient<InterceptedService<QuorumChannel, Bearer>>;

/// A cluster's addresses, and the credentials for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A comma-separated list of `host:port` addresses or absolute socket paths.
    pub servers: String,
    /// Optional on a Unix socket, where any user who can open the socket is an administrator.
    pub token: Option<AccessToken>,
}

impl Endpoint {
    /// The Unix socket at an absolute path, without a token.
    pub fn socket(path: impl Into<String>) -> Endpoint {
        Endpoint {
            servers: path.into(),
            token: None,
        }
    }
}

/// The address of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Server {
    Socket(String),
    /// `host:port`.
    Network(String),
}

impl Server {
    /// Parses `host:port` or an absolute path.
    pub fn parse(text: &str) -> Result<Server, CliError> {
        if text.starts_with('/') {
            return Ok(Server::Socket(text.to_owned()));
        }
        proto::address::host_port(text)
            .map(|_| Server::Network(text.to_owned()))
            .ok_or_else(|| CliError::Address(text.to_owned()))
    }

    /// Parses a comma-separated list.
    pub fn parse_all(text: &str) -> Result<Vec<Server>, CliError> {
        text.split(',').map(str::trim).map(Server::parse).collect()
    }
}

/// A connection to one node, which answers for the whole cluster.
pub type Connection = Client;

/// The admin client of one node.
#[derive(Clone)]
pub struct Client {
    pub api: Api,
    /// The API for operations, VM backups and schedules.
    pub operations: OperationsClient<InterceptedService<QuorumChannel, Bearer>>,
    /// Pairing, and moves between clusters.
    pub remotes: RemotesClient<InterceptedService<QuorumChannel, Bearer>>,
    /// Replicas in paired clusters.
    pub replicas: ReplicasClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) history: HistoryClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) mail: MailClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) quotas: QuotasClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) fills: FillsClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) backup_files: BackupFilesClient<InterceptedService<QuorumChannel, Bearer>>,
    pub(crate) backup_keys: BackupKeysClient<InterceptedService<QuorumChannel, Bearer>>,
    /// Images from VMs and URLs, and the descriptions and schedules of snapshots.
    pub(crate) templates: TemplatesClient<InterceptedService<QuorumChannel, Bearer>>,
    /// Local users and sign-in settings.
    pub(crate) accounts: AccountsClient<InterceptedService<QuorumChannel, Bearer>>,
    /// Sign-in links for the web console.
    pub sessions: SessionsClient<InterceptedService<QuorumChannel, Bearer>>,
    endpoint: Endpoint,
}

impl Client {
    /// Connects to the endpoint's server; of several, to the first that is ready.
    pub async fn open(endpoint: &Endpoint) -> Result<Client, CliError> {
        let bearer = Bearer::of(endpoint.token.as_ref())?;
        let servers = Server::parse_all(&endpoint.servers)?;
        let several = servers.len() > 1;
        let client = |channel: Channel| Client {
            operations: OperationsClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            )
            .max_decoding_message_size(MESSAGE_BYTES_MAX),
            remotes: RemotesClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            )
            .max_decoding_message_size(MESSAGE_BYTES_MAX),
            replicas: ReplicasClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            )
            .max_decoding_message_size(MESSAGE_BYTES_MAX),
            history: HistoryClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            mail: MailClient::with_interceptor(QuorumChannel(channel.clone()), bearer.clone()),
            fills: FillsClient::with_interceptor(QuorumChannel(channel.clone()), bearer.clone()),
            quotas: QuotasClient::with_interceptor(QuorumChannel(channel.clone()), bearer.clone()),
            backup_files: BackupFilesClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            backup_keys: BackupKeysClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            templates: TemplatesClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            accounts: AccountsClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            sessions: SessionsClient::with_interceptor(
                QuorumChannel(channel.clone()),
                bearer.clone(),
            ),
            api: AdminClient::with_interceptor(QuorumChannel(channel), bearer.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
            endpoint: endpoint.clone(),
        };
        let bearer = &bearer;
        let mut attempts = FuturesUnordered::new();
        for (server, position) in servers.into_iter().zip(0u32..) {
            attempts.push(async move {
                if position > 0 {
                    tokio::time::sleep(HEAD_START * position).await;
                }
                let channel = channel(&server, endpoint.token.as_ref()).await?;
                let ready = !several || is_ready(channel.clone(), bearer.clone()).await;
                Ok::<_, CliError>((channel, ready))
            });
        }
        let (mut fallback, mut errors) = (None, Vec::new());
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok((channel, true)) => return Ok(client(channel)),
                Ok((channel, false)) => fallback = fallback.or(Some(channel)),
                Err(error) => errors.push(error),
            }
        }
        // Without a quorum, any node can still report its last known state.
        if let Some(channel) = fallback {
            return Ok(client(channel));
        }
        // A wrong certificate or a missing token is more informative than a host that is down.
        let first_error = errors.into_iter().min_by_key(CliError::is_connection_error);
        Err(match first_error {
            Some(CliError::Connect { cause, .. }) if several => CliError::Connect {
                server: endpoint.servers.clone(),
                cause,
            },
            Some(error) => error,
            None => CliError::Address(endpoint.servers.clone()),
        })
    }

    /// Reconnects to the first node that responds. Retries connection errors until `RECONNECT_TIMEOUT` expires.
    pub async fn open_again(&mut self) -> Result<(), CliError> {
        let deadline = tokio::time::Instant::now() + RECONNECT_TIMEOUT;
        loop {
            match Client::open(&self.endpoint).await {
                Ok(client) => {
                    *self = client;
                    return Ok(());
                }
                Err(error)
                    if !error.is_connection_error() || tokio::time::Instant::now() > deadline =>
                {
                    return Err(error);
                }
                Err(_) => tokio::time::sleep(RECONNECT_INTERVAL).await,
            }
        }
    }
}

/// Whether the node has caught up and reaches a quorum. Other refusals are left to the real call.
async fn is_ready(channel: Channel, bearer: Bearer) -> bool {
    let mut probe = tonic::Request::new(VersionRequest {});
    probe.metadata_mut().insert(proto::confirm::PROBE, 1.into());
    match AdminClient::with_interceptor(channel, bearer)
        .version(probe)
        .await
    {
        Ok(reply) => !reply.metadata().contains_key(proto::confirm::HEARD),
        Err(status) => {
            status.code() != tonic::Code::Unavailable
                && !CliError::from(status).is_connection_error()
        }
    }
}

async fn channel(server: &Server, token: Option<&AccessToken>) -> Result<Channel, CliError> {
    match server {
        Server::Socket(path) => socket_channel(path).await,
        Server::Network(address) => {
            let token = token.ok_or_else(|| CliError::NoToken(address.clone()))?;
            tls::channel(address, token).await
        }
    }
}

async fn socket_channel(path: &str) -> Result<Channel, CliError> {
    // The channel is lazy, so connect once to report a missing server now.
    tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| CliError::socket(path, &error))?;
    Ok(proto::unix::channel(path))
}

/// Builds the metadata of a changing request. The ID defaults to a random one, and the actor is the local user.
pub fn change(request_id: Option<String>, reason: &str) -> Change {
    let user = std::env::var("USER")
        .or_else(|_| std::env::var("LOGNAME"))
        .unwrap_or_else(|_| "admin".into());
    Change {
        request_id: request_id.unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
        reason: reason.to_owned(),
        actor: user,
        clear: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
