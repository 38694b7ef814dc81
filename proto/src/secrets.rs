//! Keeps the secrets in messages out of debug output.

use std::fmt;

use crate::{admin, broker, peer};

macro_rules! hide {
    ($($message:ty),+) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(concat!(stringify!($message), "(secret)"))
            }
        }
    )+};
}

hide!(
    admin::StorageCredentials,
    admin::BackupKeyAddRequest,
    admin::VmRestoreRequest,
    admin::CloudInitOptions,
    admin::SignInRequest,
    admin::PasswordProof,
    admin::OidcProof,
    admin::SignInReply,
    admin::BackupFilesOpenRequest,
    admin::UserAddRequest,
    admin::UserSetRequest,
    admin::DirectorySetRequest,
    admin::OidcSetRequest,
    admin::MailSetRequest,
    broker::Account,
    broker::account::Secret,
    peer::AccountKeyReply
);
