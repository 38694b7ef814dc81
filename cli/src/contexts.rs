//! Stores contexts: named clusters with their addresses and access tokens.
//!
//! The file is `$XDG_CONFIG_HOME/clusterctl/config.toml` (default: under `~/.config`), readable only by its owner.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use proto::token::{AccessToken, Secret};
use serde::{Deserialize, Serialize};

use crate::client::{self, CliError, Endpoint, LOCAL_SOCKET, Server};
use crate::private_file;

/// Enough for over a thousand contexts.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
const NAME_BYTES_MAX: usize = 63;

/// A cluster's addresses and access token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// A comma-separated list.
    pub servers: String,
    /// Optional for a Unix socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Secret>,
}

/// The contents of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The default context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Entry>,
}

impl Entry {
    pub fn of(endpoint: &Endpoint) -> Entry {
        Entry {
            servers: endpoint.servers.clone(),
            token: endpoint
                .token
                .as_ref()
                .map(|token| Secret::from_text(&token.line())),
        }
    }

    /// Parses the stored token.
    pub fn access(&self) -> Result<Option<AccessToken>, CliError> {
        self.token
            .as_ref()
            .map(|line| client::token(line.expose()))
            .transpose()
    }
}

/// Locates the configuration file. Fails without a home directory.
pub fn path() -> Result<PathBuf, CliError> {
    let of = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    of("XDG_CONFIG_HOME")
        .or_else(|| of("HOME").map(|home| home.join(".config")))
        .map(|folder| folder.join("clusterctl/config.toml"))
        .ok_or_else(|| {
            CliError::Local(
                "cannot locate the contexts file: neither XDG_CONFIG_HOME nor HOME is set; try: --server and CLUSTERCTL_TOKEN"
                    .into(),
            )
        })
}

/// Validates a context name.
pub fn check_name(name: &str) -> Result<(), CliError> {
    let good = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if good {
        return Ok(());
    }
    Err(CliError::Local(format!(
        "invalid context name `{name}`: use at most {NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"
    )))
}

impl Contexts {
    /// Reads the file, and treats a missing one as empty. Fails if other users can access it.
    pub fn load(path: &Path) -> Result<Contexts, CliError> {
        let text = private_file::read(path, FILE_BYTES_MAX).map_err(CliError::local)?;
        text.map_or_else(|| Ok(Contexts::default()), |text| parse(path, &text))
    }

    /// Replaces the file atomically.
    pub fn save(&self, path: &Path) -> Result<(), CliError> {
        let text = toml::to_string_pretty(self).map_err(CliError::local)?;
        let write = || {
            if let Some(folder) = path.parent() {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(folder)?;
            }
            private_file::write(path, text.as_bytes())
        };
        write().map_err(|error: std::io::Error| {
            CliError::Local(format!("cannot write {}: {error}", path.display()))
        })
    }

    pub fn get(&self, name: &str) -> Result<&Entry, CliError> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = if known.is_empty() {
                "there are none".to_owned()
            } else {
                format!("the contexts are: {}", known.join(", "))
            };
            CliError::Refused {
                code: "E-NOTFOUND".into(),
                message: format!(
                    "there is no context {name}; {known}\n  try: clusterctl context add {name} HOST:PORT"
                ),
            }
        })
    }

    /// Adds or replaces a context, and makes it the current one if there is none.
    pub fn put(&mut self, name: &str, entry: Entry) {
        self.contexts.insert(name.to_owned(), entry);
        let lives = self
            .current
            .as_ref()
            .is_some_and(|current| self.contexts.contains_key(current));
        if !lives {
            self.current = Some(name.to_owned());
        }
    }

    /// Removes a context. If it was current, no context is current afterwards.
    pub fn remove(&mut self, name: &str) -> Option<Entry> {
        if self.current.as_deref() == Some(name) {
            self.current = None;
        }
        self.contexts.remove(name)
    }
}

/// Reports only the line of an error, because the parser's message may quote a token.
fn parse(path: &Path, text: &str) -> Result<Contexts, CliError> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().map_or("", |span| {
            text.get(..span.start.min(text.len())).unwrap_or("")
        });
        CliError::Local(format!(
            "cannot read {}: line {} is invalid; correct it, or remove the file and add the contexts again",
            path.display(),
            before.matches('\n').count() + 1
        ))
    })
}

/// The connection options from the command line or the environment.
#[derive(Clone, Debug, Default)]
pub struct ConnectionOptions {
    /// `--server`, else `CLUSTERCTL_SERVER`.
    pub server: Option<String>,
    /// `--token` or `--token-file`, else `CLUSTERCTL_TOKEN`.
    pub token: Option<AccessToken>,
    /// `--context`, else `CLUSTERCTL_CONTEXT`.
    pub context: Option<String>,
}

impl ConnectionOptions {
    /// Resolves the servers and the token. The precedence is: options, the named context, the current context, the
    /// local socket.
    ///
    /// An explicit network server gets the context's token. That is safe for a server of another cluster, because the
    /// token is sent only after TLS has verified the cluster's root certificate.
    pub fn endpoint(
        &self,
        contexts: impl FnOnce() -> Result<Contexts, CliError>,
    ) -> Result<Endpoint, CliError> {
        if let (Some(servers), None) = (&self.server, &self.context) {
            let current_token = || {
                let contexts = (!servers.contains('/')).then(contexts)?.ok()?;
                contexts
                    .get(contexts.current.as_ref()?)
                    .ok()?
                    .access()
                    .ok()?
            };
            return Ok(Endpoint {
                servers: servers.clone(),
                token: self.token.clone().or_else(current_token),
            });
        }
        let contexts = contexts()?;
        let Some(name) = self.context.as_ref().or(contexts.current.as_ref()) else {
            return Ok(Endpoint {
                servers: LOCAL_SOCKET.to_owned(),
                token: self.token.clone(),
            });
        };
        let entry = contexts.get(name)?;
        let token = match &self.token {
            Some(token) => Some(token.clone()),
            None => entry.access()?,
        };
        Ok(Endpoint {
            servers: self.server.clone().unwrap_or_else(|| entry.servers.clone()),
            token,
        })
    }

    /// Returns the given or default Unix socket, and refuses a network server. A node that is not in a cluster yet
    /// accepts requests only on its socket.
    pub fn socket(&self) -> Result<Endpoint, CliError> {
        let path = self.server.as_deref().unwrap_or(LOCAL_SOCKET);
        match Server::parse(path)? {
            Server::Socket(path) => Ok(Endpoint::socket(path)),
            Server::Network(address) => Err(CliError::Local(format!(
                "a node that is in no cluster accepts this command only on its own socket, not at {address}; run it on that node, with sudo (with another data directory, add --server DIR/clusterd.sock)"
            ))),
        }
    }
}

#[cfg(test)]
mod tests;
