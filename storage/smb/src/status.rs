//! What the server's status codes mean. MS-ERREF 2.3.1 lists them.

use host_util::file_fault::FileFault;
use session_store::StoreError;
use smb2::types::Command;
use smb2::types::status::NtStatus;

const INVALID_HANDLE: NtStatus = NtStatus(0xC000_0008);
const NONEXISTENT_SECTOR: NtStatus = NtStatus(0xC000_0015);
const DISK_CORRUPT_ERROR: NtStatus = NtStatus(0xC000_0032);
const DATA_ERROR: NtStatus = NtStatus(0xC000_003E);
const CRC_ERROR: NtStatus = NtStatus(0xC000_003F);
const QUOTA_EXCEEDED: NtStatus = NtStatus(0xC000_0044);
const NO_SUCH_USER: NtStatus = NtStatus(0xC000_0064);
const WRONG_PASSWORD: NtStatus = NtStatus(0xC000_006A);
const DEVICE_DATA_ERROR: NtStatus = NtStatus(0xC000_009C);
const MEDIA_WRITE_PROTECTED: NtStatus = NtStatus(0xC000_00A2);
const FILE_FORCED_CLOSED: NtStatus = NtStatus(0xC000_00B6);
const FILE_CORRUPT_ERROR: NtStatus = NtStatus(0xC000_0102);
const NAME_TOO_LONG: NtStatus = NtStatus(0xC000_0106);
const LOGON_TYPE_NOT_GRANTED: NtStatus = NtStatus(0xC000_015B);
const MFT_TOO_FRAGMENTED: NtStatus = NtStatus(0xC000_0304);
const NTLM_BLOCKED: NtStatus = NtStatus(0xC000_0418);
const DATA_CHECKSUM_ERROR: NtStatus = NtStatus(0xC000_0470);
const DISK_QUOTA_EXCEEDED: NtStatus = NtStatus(0xC000_0802);
const FILE_TOO_LARGE: NtStatus = NtStatus(0xC000_0904);
const VIRUS_INFECTED: NtStatus = NtStatus(0xC000_0906);
const VIRUS_DELETED: NtStatus = NtStatus(0xC000_0907);

pub(crate) const READ_ONLY: &str =
    "the SMB share is read-only for this account; allow it to write the share";
pub(crate) const LOCKED_ACCOUNT: &str =
    "the account is locked after too many bad attempts; correct the credentials, then unlock it";
pub(crate) const DISABLED_ACCOUNT: &str = "the account is disabled; enable it";
pub(crate) const EXPIRED_ACCOUNT: &str = "the account has expired; extend it";
pub(crate) const EXPIRED_PASSWORD: &str =
    "the password has expired; set a new one, and update the volume's credentials";
pub(crate) const RESTRICTED_ACCOUNT: &str =
    "a policy forbids this sign-in; check the account's logon hours, workstations and rights";
pub(crate) const DENIED_ACCESS: &str =
    "access is denied; check that the account may sign in from the network";

/// Whether a refused sign-in may count towards a lockout. It takes the message, because the cluster's log has no more.
///
/// Servers count wrong secrets. The refusals here are about the account's state, and can end at any time.
pub fn may_lock_account(refusal: &str) -> bool {
    let harmless = [
        DISABLED_ACCOUNT,
        EXPIRED_ACCOUNT,
        RESTRICTED_ACCOUNT,
        DENIED_ACCESS,
    ];
    !harmless.iter().any(|cause| refusal.contains(cause))
}

/// Whether the server no longer knows the session or the share.
pub(crate) fn ends_session(status: NtStatus) -> bool {
    matches!(
        status,
        NtStatus::USER_SESSION_DELETED
            | NtStatus::NETWORK_SESSION_EXPIRED
            | NtStatus::NETWORK_NAME_DELETED
    )
}

/// Whether the server has closed a file behind the client's back.
pub(crate) fn ends_handle(status: NtStatus) -> bool {
    matches!(
        status,
        NtStatus::FILE_CLOSED | INVALID_HANDLE | FILE_FORCED_CLOSED
    )
}

/// Whether the server or its file system lacks an optional operation.
pub(crate) fn is_unsupported(status: NtStatus) -> bool {
    matches!(
        status,
        NtStatus::NOT_SUPPORTED | NtStatus::NOT_IMPLEMENTED | NtStatus::INVALID_DEVICE_REQUEST
    )
}

/// Classifies the statuses that no retry cures, and that are not about space, names or permissions.
fn fault(status: NtStatus) -> Option<FileFault> {
    match status {
        NtStatus::FILE_SYSTEM_LIMITATION | MFT_TOO_FRAGMENTED | FILE_TOO_LARGE => {
            Some(FileFault::Limit)
        }
        FILE_CORRUPT_ERROR | DISK_CORRUPT_ERROR | DATA_CHECKSUM_ERROR | DATA_ERROR | CRC_ERROR
        | DEVICE_DATA_ERROR | NONEXISTENT_SECTOR => Some(FileFault::Damaged),
        VIRUS_INFECTED | VIRUS_DELETED => Some(FileFault::Blocked),
        _ => is_unsupported(status).then_some(FileFault::Limit),
    }
}

/// Translates the failure of a request on the file at `path`.
pub(crate) fn file_error(
    command: Command,
    status: NtStatus,
    path: &str,
    is_share_writable: bool,
) -> StoreError {
    if let Some(fault) = fault(status) {
        let text = format!("the SMB server failed a request for `{path}` with {status}: {fault}");
        return match (fault, command) {
            // A new size is refused for good. A guest's request waits instead, so that a storage move can complete it.
            (FileFault::Limit, Command::SetInfo) => StoreError::Invalid(text),
            _ => StoreError::Unavailable(text),
        };
    }
    let read_only = || StoreError::ReadOnly(READ_ONLY.into());
    match status {
        NtStatus::OBJECT_NAME_NOT_FOUND
        | NtStatus::OBJECT_PATH_NOT_FOUND
        | NtStatus::NO_SUCH_FILE
        | NtStatus::DELETE_PENDING => StoreError::NotFound,
        NtStatus::OBJECT_NAME_COLLISION => StoreError::Exists,
        NtStatus::SHARING_VIOLATION | NtStatus::FILE_LOCK_CONFLICT | FILE_FORCED_CLOSED => {
            StoreError::Locked(format!(
                "another host or program has `{path}` open; `smbstatus` or `Get-SmbOpenFile` on the server names it"
            ))
        }
        NtStatus::DISK_FULL | QUOTA_EXCEEDED | DISK_QUOTA_EXCEEDED => StoreError::Full(
            "the SMB share is full, or the account has used up its quota; free space or raise the quota".into(),
        ),
        MEDIA_WRITE_PROTECTED => read_only(),
        NtStatus::ACCESS_DENIED if !is_share_writable => read_only(),
        NtStatus::ACCESS_DENIED | NtStatus::CANNOT_DELETE => StoreError::Unavailable(format!(
            "the account has no permission for `{path}`; allow it to modify the volume's directory and files, and \
             check that the share is not guest-only"
        )),
        NtStatus::PATH_NOT_COVERED => StoreError::Invalid(format!(
            "`{path}` is behind a DFS referral, which Baton does not follow; use the share that it points to"
        )),
        NtStatus::OBJECT_NAME_INVALID | NAME_TOO_LONG => {
            StoreError::Invalid(format!("the SMB server does not allow the name `{path}`"))
        }
        NtStatus::FILE_IS_A_DIRECTORY => StoreError::Invalid(format!("`{path}` is a directory")),
        NtStatus::NOT_A_DIRECTORY => StoreError::Invalid(format!("`{path}` is not a directory")),
        NtStatus::INVALID_PARAMETER => StoreError::Invalid(format!(
            "the SMB server does not support this size or offset in `{path}` ({status})"
        )),
        _ => StoreError::Unavailable(format!(
            "the SMB server failed a request for `{path}` with {status}; check its log"
        )),
    }
}

/// Returns the cause and the remedy if a sign-in failed because of the account.
pub(crate) fn rejection(status: NtStatus) -> Option<&'static str> {
    Some(match status {
        NtStatus::LOGON_FAILURE | WRONG_PASSWORD | NO_SUCH_USER => {
            "the password is wrong or the user is unknown"
        }
        NtStatus::ACCOUNT_LOCKED_OUT => LOCKED_ACCOUNT,
        NtStatus::ACCOUNT_DISABLED => DISABLED_ACCOUNT,
        NtStatus::ACCOUNT_EXPIRED => EXPIRED_ACCOUNT,
        NtStatus::PASSWORD_EXPIRED | NtStatus::PASSWORD_MUST_CHANGE => EXPIRED_PASSWORD,
        NtStatus::ACCOUNT_RESTRICTION
        | NtStatus::INVALID_LOGON_HOURS
        | NtStatus::INVALID_WORKSTATION
        | LOGON_TYPE_NOT_GRANTED => RESTRICTED_ACCOUNT,
        NTLM_BLOCKED => "the server does not accept NTLM passwords; use a keytab",
        _ => return None,
    })
}

/// Describes a reply that breaks the protocol.
pub(crate) fn malformed(cause: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable(format!("the SMB server sent a malformed reply: {cause}"))
}

/// Turns [`StoreError::NotFound`] into `None`.
pub(crate) fn found<T>(result: session_store::Result<T>) -> session_store::Result<Option<T>> {
    match result {
        Err(StoreError::NotFound) => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_and_names_a_fault_that_no_retry_cures() {
        for (status, expected) in [
            (NtStatus::FILE_SYSTEM_LIMITATION, Some(FileFault::Limit)),
            (FILE_TOO_LARGE, Some(FileFault::Limit)),
            (NtStatus::NOT_SUPPORTED, Some(FileFault::Limit)),
            (FILE_CORRUPT_ERROR, Some(FileFault::Damaged)),
            (DATA_CHECKSUM_ERROR, Some(FileFault::Damaged)),
            (VIRUS_INFECTED, Some(FileFault::Blocked)),
            (NtStatus::INSUFFICIENT_RESOURCES, None),
            (NtStatus::INTERNAL_ERROR, None),
        ] {
            let error = file_error(Command::Write, status, "a", true);
            assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
            assert_eq!(FileFault::named_in(&error.to_string()), expected, "{error}");
        }
    }

    #[test]
    fn a_size_beyond_a_limit_is_not_retried() {
        for status in [NtStatus::FILE_SYSTEM_LIMITATION, FILE_TOO_LARGE] {
            let error = file_error(Command::SetInfo, status, "a", true);
            assert!(matches!(error, StoreError::Invalid(_)), "{error}");
        }
    }
}
