//! Authenticates callers, and authorizes API calls and the proposals of other nodes.
//!
//! The certificate, token and audit records are part of the replicated state, and are re-exported here.

mod authorization;
mod call;
mod images;
mod ports;
mod proposals;
mod team_tags;
mod teams;
mod workflows;

pub use authorization::{
    Bearer, CallerIdentity, Denied, Needs, TokenRefusal, authorise, authorise_new,
};
pub use call::Call;
pub use images::{is_private_image, private_image_name};
pub use ports::PortRefusal;
pub use proposals::{
    ASKED, MemberStatus, OWN_ENTRY_BYTES_MAX, OWN_REQUEST_BYTES_MAX, ProposalDenied,
};
pub use teams::TeamRefusal;

pub use crate::replicated::audit::{
    ACTIVITY_REPORTS_MAX, AUDIT_MAX, Activity, ActivityReport, AuditContext, AuditRecord,
    FieldChange,
};
pub use crate::replicated::trust::{
    ACCESS_TOKENS_MAX, AccessToken, Authority, HashError, Issuing, JOIN_TOKENS_MAX, JoinToken,
    JoinedAs, PEM_BYTES_MAX, Role, Root, SEALED_KEY_BYTES_MAX, Sha256, TAGS_MAX,
    TOKEN_ID_BYTES_MAX, TRUSTED_CLUSTERS_MAX, Trust, TrustRefusal, TrustedCluster,
};

#[cfg(test)]
pub(crate) use proposals::tests::commands::every_command;
