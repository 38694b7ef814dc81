//! The reasons why the directory cannot be used. Only administrators may see them.

use std::io;
use std::time::Duration;

use ldap3::{LdapError, LdapResult};

/// Active Directory's longest diagnostic messages have about this length.
const ANSWER_CHARS_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DirectoryError {
    #[error(
        "write a server as ldaps://HOST[:PORT], or as ldap://HOST[:PORT] for StartTLS, with a host name or an IPv4 address"
    )]
    Url,
    #[error("a global catalog does not know when accounts expire; use port 636 or 389")]
    GlobalCatalog,
    #[error("there is no usable certificate authority; set ca_pem")]
    NoAuthority,
    #[error("{0}")]
    StoredPassword(String),
    #[error("cannot connect: {0}")]
    Connect(#[from] io::Error),
    #[error("no answer within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error(
        "the server does not accept StartTLS; give it a certificate, or use ldaps:// for its TLS port"
    )]
    StartTls,
    #[error(
        "TLS failed: {0}; the server needs a certificate for this host name from an authority in the CA file or, without one, from an authority that the node trusts"
    )]
    Tls(String),
    #[error("the connection failed: {0}")]
    Broken(String),
    #[error("the server's answer is malformed")]
    Malformed,
    #[error("the server refused a request: {answer}")]
    Refused { code: u32, answer: String },
    #[error(
        "the server refused bind_user or its password: {0}. To avoid a lockout, Baton rarely tries again; correct the account, and save the directory settings with its password"
    )]
    ServiceAccount(String),
    #[error("the server refused an anonymous bind: {0}; set bind_user")]
    Anonymous(String),
    #[error("the server names no default naming context; set base_dn")]
    NoBase,
    #[error("base_dn `{0}` does not exist, or bind_user may not read it")]
    UnknownBase(String),
    #[error(
        "cannot read the groups of `{0}`; add bind_user to the Windows Authorization Access Group"
    )]
    HiddenGroups(String),
    #[error("`{0}` is in too many groups, or they are nested too deeply")]
    TooManyGroups(String),
    /// Each server with its failure.
    #[error("{}", .0.join("; "))]
    Servers(Vec<String>),
}

impl From<LdapError> for DirectoryError {
    fn from(error: LdapError) -> DirectoryError {
        DirectoryError::Broken(error.to_string())
    }
}

impl From<LdapResult> for DirectoryError {
    fn from(result: LdapResult) -> DirectoryError {
        DirectoryError::Refused {
            code: result.rc,
            answer: answer(&result),
        }
    }
}

/// Describes a server's result in one bounded line.
pub(super) fn answer(result: &LdapResult) -> String {
    let text: String = result.to_string().chars().take(ANSWER_CHARS_MAX).collect();
    user_text::escape::line(&text.replace('\0', ""))
}

pub(crate) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, DirectoryError>>,
) -> Result<T, DirectoryError> {
    let ended = tokio::time::timeout(limit, work).await;
    ended.unwrap_or(Err(DirectoryError::Timeout(limit)))
}
