//! Defines the commands for local users, sessions and identity providers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, Name};
use crate::replicated::state::sign_in::{Directory, Grant, OidcProvider, Session, User};
use crate::replicated::trust::Sha256;

/// A change of the local users, sessions or identity providers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SignInCommand {
    /// Adds a user, or replaces the revision `expects`.
    PutUser {
        name: String,
        expects: Option<LogIndex>,
        user: User,
    },
    RemoveUser {
        name: String,
    },
    OpenSession(NewSession),
    /// Ends sessions, together with those that they continue, and tokens that directory users created. Other IDs are
    /// ignored.
    CloseSessions {
        ids: Vec<String>,
    },
    SetDirectory(Option<Directory>),
    SetOidc(Option<OidcProvider>),
    /// Records the identifiers of the directory's groups that have none yet.
    IdentifyGroups {
        ids: BTreeMap<String, String>,
    },
}

/// A session whose proof of identity the proposer has verified.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewSession {
    pub id: String,
    pub secret_hash: Sha256,
    pub expires_at_ms: u64,
    /// The name under which the person appears in the log.
    pub user: Name,
    /// The hash of the realm and the subject, if the name is to belong to them.
    pub identity: Option<Sha256>,
    pub grant: Grant,
    pub session: Session,
    /// For a local user, the revision that was verified and its successor. Two sign-ins thus cannot use one code.
    pub local_user: Option<(LogIndex, User)>,
    /// The OIDC provider's revision before the proof was verified.
    pub oidc_revision: LogIndex,
}

impl SignInCommand {
    /// Whether the command does no more than sign this token's holder out.
    pub(crate) fn closes_only(&self, token: &str) -> bool {
        matches!(self, SignInCommand::CloseSessions { ids } if *ids == [token])
    }

    pub(super) fn object(&self) -> String {
        match self {
            SignInCommand::PutUser { name, .. } | SignInCommand::RemoveUser { name } => {
                format!("user/{name}")
            }
            // Such a sign-in can change the user's password or second factor.
            SignInCommand::OpenSession(new) if new.local_user.is_some() => {
                format!("user/{}", new.session.subject)
            }
            SignInCommand::OpenSession(new) => format!("token/{}", new.id),
            SignInCommand::CloseSessions { ids } => match ids.as_slice() {
                [id] => format!("token/{id}"),
                _ => String::new(),
            },
            SignInCommand::SetDirectory(_) | SignInCommand::IdentifyGroups { .. } => {
                "sign-in/directory".to_owned()
            }
            SignInCommand::SetOidc(_) => "sign-in/oidc".to_owned(),
        }
    }
}
