//! The errors of `clusterctl`, with their codes, hints and exit codes.

use tonic::{Code, Status};

use super::LOCAL_SOCKET;
use super::tls_error::{TlsError, find_tls_error, innermost};

/// The exit codes.
pub mod exit {
    /// Refused or failed.
    pub const FAILED: u8 = 1;
    /// Invalid usage; the cluster was not changed.
    pub const MISUSED: u8 = 2;
    pub const NOT_FOUND: u8 = 3;
    /// Authentication failed, or permission was denied.
    pub const DENIED: u8 = 4;
    /// Partial success.
    pub const IN_PART: u8 = 5;
    /// No connection or no quorum.
    pub const NO_QUORUM: u8 = 6;
    /// The wait timed out; the work continues.
    pub const TIMED_OUT: u8 = 7;
    /// Ctrl-C ended the wait; the work continues.
    pub const INTERRUPTED: u8 = 130;
}

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The connection could not be established.
    #[error(
        "error E-CONNECT: cannot connect to {server}: {cause}\n  try: {}",
        advice(server, cause)
    )]
    Connect { server: String, cause: String },
    /// A network server was selected without an access token.
    #[error(
        "error E-TOKEN: {0} requires an access token, and none was given\n  try: clusterctl login {0}   (with a user name and password)\n       clusterctl context add NAME {0} --token-file FILE   (or --token BT1.…; without either, it prompts)\n       CLUSTERCTL_TOKEN=BT1.… in the environment; on the node itself: sudo clusterctl -s {LOCAL_SOCKET} …"
    )]
    NoToken(String),
    /// The token is malformed. The message never includes it.
    #[error("error E-TOKEN: {0}")]
    BadToken(String),
    /// The server's certificate does not belong to the cluster that issued the token.
    #[error(
        "error E-TRUST: the server at {server} is not part of the cluster that issued the token: {why}\n  the token was not sent; the address may belong to another cluster, or the connection may be intercepted\n  try: compare the fingerprint: clusterctl context show (here) and clusterctl cluster ca show (on a node);\n       after `cluster ca rotate --root` ask an administrator for a new token, or run clusterctl login --ca-sha256 HEX"
    )]
    Trust { server: String, why: String },
    /// An established connection broke.
    #[error(
        "error E-CONNECT: the node stopped answering: {0}\n  a requested change may or may not have been applied; see: clusterctl status\n  try: another node with --server HOST:PORT, or several: --server HOST:PORT,HOST:PORT"
    )]
    Broken(String),
    /// The server speaks another protocol.
    #[error(
        "error E-CONNECT: the server is not the API of a clusterd ({0}); the default API port is 7440"
    )]
    Stranger(String),
    #[error(
        "error E-ADDRESS: `{0}` is neither host:port nor the path of a socket; use 10.0.0.11:7440, [fd00::11]:7440 or a comma-separated list"
    )]
    Address(String),
    /// The node refused, or failed.
    #[error("error {code}: {message}")]
    Refused {
        /// A stable code, such as E-CPU.
        code: String,
        /// The operation, the cause and the next step.
        message: String,
    },
    /// A client-side failure.
    #[error("error: {0}")]
    Local(String),
    /// A signal ended the command. The text describes the work that continues or was cancelled.
    #[error("interrupted: {0}")]
    Interrupted(String),
    /// The reader of standard output closed the pipe.
    #[error("standard output is closed")]
    OutputClosed,
}

impl CliError {
    /// Reports an expired wait. The work continues in the cluster.
    pub fn timed_out(message: String) -> CliError {
        CliError::Refused {
            code: "E-TIMEOUT".into(),
            message,
        }
    }

    pub fn local(error: impl std::fmt::Display) -> CliError {
        CliError::Local(error.to_string())
    }

    /// Reports a server that may not receive a password.
    pub(crate) fn untrusted(problem: &str) -> CliError {
        CliError::Refused {
            code: "E-TRUST".into(),
            message: format!(
                "{problem}; it did not receive the password\n  try: on a node, run clusterctl cluster ca show, and pass that root with --ca-sha256 HEX"
            ),
        }
    }

    /// Whether this is a refusal with that code.
    pub(crate) fn has_code(&self, wanted: &str) -> bool {
        matches!(self, CliError::Refused { code, .. } if code == wanted)
    }

    /// Puts `context` before the message of a refusal or a local error. The code stays.
    pub(crate) fn about(mut self, context: &str) -> CliError {
        if let CliError::Refused { message, .. } | CliError::Local(message) = &mut self {
            *message = format!("{context}: {message}");
        }
        self
    }

    /// Reports a Unix socket that is missing or inaccessible.
    pub(super) fn socket(path: &str, error: &std::io::Error) -> CliError {
        CliError::Connect {
            server: path.to_owned(),
            cause: error.to_string(),
        }
    }

    /// Returns the exit code, which does not depend on the output format.
    pub fn exit_code(&self) -> u8 {
        match self {
            CliError::OutputClosed => 0,
            CliError::Interrupted(_) => exit::INTERRUPTED,
            CliError::Connect { .. } | CliError::Broken(_) => exit::NO_QUORUM,
            CliError::NoToken(_) | CliError::BadToken(_) | CliError::Trust { .. } => exit::DENIED,
            CliError::Address(_) => exit::MISUSED,
            CliError::Refused { code, .. } => match code.as_str() {
                "E-NOTFOUND" => exit::NOT_FOUND,
                "E-TOKEN" | "E-DENIED" | "E-SIGNIN" | "E-THROTTLED" | "E-TRUST" => exit::DENIED,
                "E-NOQUORUM" | "E-NOREPORTS" => exit::NO_QUORUM,
                "E-TIMEOUT" | "E-LEAVING" => exit::TIMED_OUT,
                "E-CONFIRM" | "E-NAME" | "E-USAGE" => exit::MISUSED,
                _ => exit::FAILED,
            },
            CliError::Stranger(_) | CliError::Local(_) => exit::FAILED,
        }
    }

    /// Splits the error into its stable code, message and advice.
    pub fn json(&self) -> serde_json::Value {
        let text = self.to_string();
        let text = text.strip_prefix("error").unwrap_or(&text).trim_start();
        let (code, said) = match text.split_once(": ") {
            Some((code, said)) if code.starts_with("E-") => (code, said),
            _ => ("E-LOCAL", text.trim_start_matches([':', ' '])),
        };
        let mut parts = said.split("\n  try: ");
        let message = parts.next().unwrap_or_default();
        let advice: Vec<&str> = parts.flat_map(str::lines).map(str::trim).collect();
        serde_json::json!({ "error": { "code": code, "message": message, "try": advice } })
    }

    /// Whether another node may still answer.
    pub(crate) fn is_connection_error(&self) -> bool {
        matches!(self, CliError::Connect { .. } | CliError::Broken(_))
    }
}

impl From<vm_backup::BackupError> for CliError {
    fn from(error: vm_backup::BackupError) -> CliError {
        let code = match error.code() {
            "E-DAMAGED" => "E-DAMAGED",
            _ => return CliError::local(error),
        };
        CliError::Refused {
            code: code.into(),
            message: error.to_string(),
        }
    }
}

impl From<vm_backup::KeyError> for CliError {
    fn from(error: vm_backup::KeyError) -> CliError {
        CliError::Refused {
            code: error.code().into(),
            message: error.to_string(),
        }
    }
}

impl From<Status> for CliError {
    fn from(status: Status) -> CliError {
        let code = status
            .metadata()
            .get("baton-code")
            .and_then(|code| code.to_str().ok());
        if code.is_none() {
            // Without a code, the status may come from the transport instead of clusterd.
            if status.message().contains("grpc-status header missing") {
                return CliError::Stranger("it speaks HTTP without gRPC".into());
            }
            if let Some(source) = std::error::Error::source(&status) {
                return transport_error(source);
            }
        }
        let code = code.unwrap_or(default_code(status.code())).to_owned();
        let mut message = status.message().to_owned();
        // A message that names a command already contains advice, as does a denial with a second clause.
        let has_advice =
            message.contains("clusterctl") || (code == "E-DENIED" && message.contains("; "));
        if let Some(advice) = advice_on(&code).filter(|_| !has_advice) {
            message.push_str("\n  try: ");
            message.push_str(advice);
        }
        CliError::Refused { code, message }
    }
}

/// Classifies a broken connection, or a reconnect that reached a different server.
fn transport_error(source: &(dyn std::error::Error + 'static)) -> CliError {
    match find_tls_error(source) {
        Some(TlsError::Untrusted(why)) => CliError::Trust {
            server: "the node's address".into(),
            why: why.clone(),
        },
        Some(TlsError::WrongProtocol(why)) => CliError::Stranger((*why).to_owned()),
        Some(TlsError::Network(error)) => CliError::Broken(error.to_string()),
        None => {
            let cause = innermost(source);
            if cause.contains("frame with invalid size") || cause.contains("PROTOCOL") {
                CliError::Stranger("it does not speak HTTP/2".into())
            } else {
                CliError::Broken(cause)
            }
        }
    }
}

/// Suggests the next step after a failed connection.
fn advice(server: &str, cause: &str) -> &'static str {
    if !server.starts_with('/') {
        return "another node with --server HOST:PORT (or CLUSTERCTL_SERVER); on the node: systemctl status clusterd\n       to try Baton on this host: clusterctl dev up";
    }
    if cause.contains("ermission denied") {
        return "sudo: only root and clusterd's own user may open a node's socket\n       with an access token from anywhere: clusterctl context add NAME HOST:PORT";
    }
    "on a node: systemctl status clusterd; from elsewhere: clusterctl context add NAME HOST:PORT (or --server)\n       to try Baton on this host: clusterctl dev up"
}

/// Suggests the next step for a refusal that has no advice of its own.
fn advice_on(code: &str) -> Option<&'static str> {
    match code {
        "E-TOKEN" => Some(
            "ask an administrator for a new token (clusterctl token create USER --role ROLE), then: clusterctl context add NAME HOST:PORT",
        ),
        "E-DENIED" => Some(
            "ask an administrator for more access, or for a token that allows it: clusterctl token create USER --role ROLE",
        ),
        _ => None,
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> CliError {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return CliError::OutputClosed;
        }
        CliError::local(error)
    }
}

impl From<serde_json::Error> for CliError {
    fn from(error: serde_json::Error) -> CliError {
        if error.io_error_kind() == Some(std::io::ErrorKind::BrokenPipe) {
            return CliError::OutputClosed;
        }
        CliError::local(error)
    }
}

fn default_code(code: Code) -> &'static str {
    match code {
        Code::NotFound => "E-NOTFOUND",
        // The latter is gRPC's refusal of an oversized message.
        Code::InvalidArgument | Code::OutOfRange => "E-INVALID",
        Code::AlreadyExists => "E-EXISTS",
        Code::FailedPrecondition => "E-REFUSED",
        Code::Unavailable => "E-NOQUORUM",
        Code::DeadlineExceeded => "E-TIMEOUT",
        Code::Unauthenticated => "E-TOKEN",
        Code::PermissionDenied => "E-DENIED",
        Code::Unimplemented => "E-VERSION",
        _ => "E-INTERNAL",
    }
}
