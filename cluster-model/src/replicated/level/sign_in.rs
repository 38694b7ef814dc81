//! The levels of users, sessions and identity providers.

use super::table::levels;
use crate::feature_levels::*;
use crate::replicated::command::{NewSession, SignInCommand};
use crate::replicated::state::sign_in::{
    Directory, Grant, GroupGrant, OidcProvider, PasswordHash, Realm, Session, Totp, User,
};

levels! {
    enum SignInCommand {
        PutUser { name, expects, user } = SIGN_IN,
        RemoveUser { name } = SIGN_IN,
        OpenSession(new) = SIGN_IN,
        CloseSessions { ids } = SIGN_IN,
        SetDirectory(directory) = SIGN_IN,
        SetOidc(provider) = SIGN_IN,
        IdentifyGroups { ids } = SAFE_DEFAULTS,
    }
    struct NewSession = SIGN_IN { id, secret_hash, expires_at_ms, user, identity, grant, session, local_user, oidc_revision }
    struct Session = SIGN_IN { realm, subject, person, parent, handover_hash, is_handed_over }
    enum Realm { Local = SIGN_IN, Directory = SIGN_IN, Oidc = SIGN_IN, Token = SIGN_IN, Socket = SIGN_IN }
    struct Grant = SIGN_IN { role, tags }
    struct GroupGrant = SIGN_IN { group, grant }
    struct User = SIGN_IN { grant, disabled, require_totp, password, totp }
    struct PasswordHash = SIGN_IN { memory_kib, passes, salt, verifier }
    struct Totp = SIGN_IN { sealed_secret, last_step, recovery_codes }
    struct Directory = SIGN_IN {
        servers, ca_pem, base_dn, bind_user, bind_password, user_attribute, groups, group_ids = SAFE_DEFAULTS,
    }
    struct OidcProvider = SIGN_IN {
        issuer, client_id, client_secret, ca_pem, label, scopes, user_claim, groups_claim, groups,
    }
}
