//! Chooses a directory server that works, and signs in to it as the service account.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cluster_model::replicated::state::sign_in::Directory;
use rustls::ClientConfig;
use tokio::sync::Mutex;

use super::connection::{Bind, Connection};
use super::error::DirectoryError;
use super::people::{self, Person};
use super::server::{Server, tls_config};
use super::tree::{self, Domain, Tree, dns_name};
use crate::clients::secrets;
use crate::member::NodeHandle;

/// The pause after a refusal of the service account. Lockout policies usually forget a failure after at most 30 minutes.
const REFUSAL_PAUSE: Duration = Duration::from_secs(35 * 60);
/// The host's authorities can change while the daemon runs.
const TLS_CONFIG_AGE_MAX: Duration = Duration::from_secs(60);

/// The client of the stored settings.
static CURRENT: Mutex<Option<Arc<Client>>> = Mutex::const_new(None);

pub(crate) struct Client {
    pub(crate) settings: Arc<Directory>,
    password: String,
    tls: Mutex<Option<(Instant, Arc<ClientConfig>)>>,
    /// The position of the server to try first.
    preferred: AtomicUsize,
    /// The last refusal of the service account. Each of its binds holds the lock, so parallel ones fail only once.
    refusal: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Client {
    pub(crate) fn new(settings: Arc<Directory>, password: String) -> Client {
        Client {
            settings,
            password,
            tls: Mutex::default(),
            preferred: AtomicUsize::new(0),
            refusal: Arc::default(),
        }
    }

    /// Returns the client of the cluster's directory. Changing the settings, or entering the password again, replaces it.
    pub(crate) async fn current(node: &NodeHandle) -> Result<Option<Arc<Client>>, DirectoryError> {
        let mut current = CURRENT.lock().await;
        let stored = node.state().sign_in.directory.clone();
        let Some(settings) = stored else {
            *current = None;
            return Ok(None);
        };
        current.take_if(|it| it.settings != settings);
        if current.is_none() {
            let password = secrets::open(node, settings.bind_password.as_ref()).await;
            let password = password.map_err(|it| DirectoryError::StoredPassword(it.to_string()))?;
            *current = Some(Arc::new(Client::new(settings, password)));
        }
        Ok((*current).clone())
    }

    /// Runs `work` on one server after another, until it succeeds.
    pub(crate) async fn on_any_server<T, W>(
        &self,
        work: impl Fn(Tree) -> W,
    ) -> Result<T, DirectoryError>
    where
        W: Future<Output = Result<T, DirectoryError>>,
    {
        let (servers, mut failures) = (&self.settings.servers, Vec::new());
        let first = self.preferred.load(Ordering::Relaxed);
        for step in 0..servers.len() {
            let position = (first + step) % servers.len();
            let url = &servers[position];
            let attempt = async { work(self.open(url).await?).await };
            match attempt.await {
                Ok(value) => {
                    self.preferred.store(position, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error @ DirectoryError::ServiceAccount(_)) => return Err(error),
                Err(error) => failures.push(format!("{url}: {error}")),
            }
            // If this caller runs out of time, the next one continues here.
            self.preferred.store(position + 1, Ordering::Relaxed);
        }
        Err(DirectoryError::Servers(failures))
    }

    pub(crate) async fn open(&self, url: &str) -> Result<Tree, DirectoryError> {
        let (server, tls) = (Server::parse(url)?, self.tls().await?);
        let connection = Connection::open(&server, tls).await?;
        Tree::open(self.bind_service(connection).await?, &self.settings).await
    }

    /// Ends the pause after a refusal, so that the service account is tried once more.
    pub(crate) async fn forget_refusal(&self) {
        *self.refusal.lock().await = None;
    }

    /// Compares permanent identifiers, because an account has many names.
    pub(crate) async fn is_service_account(
        &self,
        tree: &Tree,
        account: &Person,
    ) -> Result<bool, DirectoryError> {
        if self.settings.bind_user.is_empty() {
            return Ok(false);
        }
        let name = self.bind_name(&tree.connection).await?;
        let subject = people::subject_of_bind_name(tree, &name).await?;
        Ok(subject.as_ref() == Some(&account.subject))
    }

    async fn bind_service(&self, connection: Connection) -> Result<Connection, DirectoryError> {
        if self.settings.bind_user.is_empty() {
            return match connection.bind_anonymously().await? {
                Bind::Accepted | Bind::MustChangePassword => Ok(connection),
                Bind::Refused(answer) => Err(DirectoryError::Anonymous(answer)),
            };
        }
        let (name, password) = (self.bind_name(&connection).await?, self.password.clone());
        let mut refusal = self.refusal.clone().lock_owned().await;
        if let Some((at, answer)) = &*refusal
            && at.elapsed() < REFUSAL_PAUSE
        {
            return Err(DirectoryError::ServiceAccount(answer.clone()));
        }
        // The task records a refusal even if the caller hangs up.
        let bind = host_util::spawn(async move {
            let verdict = connection.bind(&name, &password).await?;
            match verdict {
                // The server decides whether such an account may still search.
                Bind::Accepted | Bind::MustChangePassword => Ok(connection),
                Bind::Refused(answer) => {
                    *refusal = Some((Instant::now(), answer.clone()));
                    Err(DirectoryError::ServiceAccount(answer))
                }
            }
        });
        bind.await
            .map_err(|it| DirectoryError::Broken(it.to_string()))?
    }

    /// Adds the domain to a bare name, which Active Directory would not find.
    async fn bind_name(&self, connection: &Connection) -> Result<String, DirectoryError> {
        let name = &self.settings.bind_user;
        if name.contains(['=', '@', '\\']) {
            return Ok(name.clone());
        }
        Ok(match Domain::of(&tree::root(connection).await?) {
            Some(domain) => format!("{name}@{}", dns_name(&domain.dn)),
            None => name.clone(),
        })
    }

    async fn tls(&self) -> Result<Arc<ClientConfig>, DirectoryError> {
        let mut cached = self.tls.lock().await;
        if let Some((at, config)) = &*cached
            && at.elapsed() < TLS_CONFIG_AGE_MAX
        {
            return Ok(config.clone());
        }
        let settings = self.settings.clone();
        let config = host_util::spawn_blocking(move || tls_config(&settings.ca_pem)).await;
        let config = config.map_err(|it| DirectoryError::Broken(it.to_string()))??;
        *cached = Some((Instant::now(), config.clone()));
        Ok(config)
    }
}
