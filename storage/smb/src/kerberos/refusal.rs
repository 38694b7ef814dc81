//! What a KDC's errors mean (RFC 4120 7.5.9).

use session_store::StoreError;
use smb2::auth::kerberos::messages::KrbError;
use smb2::types::status::NtStatus;

use crate::keytab::Principal;
use crate::status;

const CLIENT_EXPIRED: i32 = 1;
const CLIENT_UNKNOWN: i32 = 6;
const SERVER_UNKNOWN: i32 = 7;
const POLICY: i32 = 12;
const ETYPE_UNSUPPORTED: i32 = 14;
const CLIENT_REVOKED: i32 = 18;
const KEY_EXPIRED: i32 = 23;
const PREAUTH_FAILED: i32 = 24;
pub(super) const PREAUTH_REQUIRED: i32 = 25;
pub(super) const SERVICE_UNAVAILABLE: i32 = 29;
const BAD_INTEGRITY: i32 = 31;
const TICKET_EXPIRED: i32 = 32;
const TICKET_NOT_YET_VALID: i32 = 33;
const SKEW: i32 = 37;
const WRONG_REALM: i32 = 68;

pub(super) fn explain(error: &KrbError, principal: &Principal, host: &str) -> StoreError {
    let rejected = |cause| rejected(principal, cause);
    match error.error_code {
        PREAUTH_FAILED | PREAUTH_REQUIRED | BAD_INTEGRITY => outdated_keytab(principal),
        CLIENT_UNKNOWN | WRONG_REALM => {
            rejected("the user is unknown; check the keytab's principal and realm")
        }
        CLIENT_EXPIRED => rejected(status::EXPIRED_ACCOUNT),
        KEY_EXPIRED => rejected(status::EXPIRED_PASSWORD),
        POLICY => rejected(status::RESTRICTED_ACCOUNT),
        CLIENT_REVOKED => rejected(
            revocation(error)
                .unwrap_or("the account is locked, disabled or expired; unlock or enable it"),
        ),
        ETYPE_UNSUPPORTED => rejected(
            "it shares no encryption type with the keytab or the file server; enable AES for both accounts, and \
             export the keytab again",
        ),
        SERVER_UNKNOWN => StoreError::Unavailable(format!(
            "the realm {} has no service `cifs/{host}`; use the name under which the server joined the domain, or \
             register this one",
            principal.realm
        )),
        SKEW | TICKET_EXPIRED | TICKET_NOT_YET_VALID => StoreError::Unavailable(
            "the clock skew between this host and the Kerberos server is too large; synchronize both clocks".into(),
        ),
        code => StoreError::Unavailable(format!(
            "the Kerberos server refused `{principal}` with error {code}; check its log"
        )),
    }
}

pub(super) fn outdated_keytab(principal: &Principal) -> StoreError {
    let cause =
        "the keytab is outdated or wrong; export it again, and update the volume's credentials";
    rejected(principal, cause)
}

fn rejected(principal: &Principal, cause: &str) -> StoreError {
    StoreError::Rejected(format!(
        "the Kerberos server rejected `{principal}`: {cause}"
    ))
}

/// Active Directory adds a status code. Windows and Samba wrap it differently, so it is searched for.
fn revocation(error: &KrbError) -> Option<&'static str> {
    let words = error.e_data.as_ref()?.windows(size_of::<u32>());
    let mut words = words.filter_map(|it| it.try_into().ok());
    words.find_map(|it| status::rejection(NtStatus(u32::from_le_bytes(it))))
}
