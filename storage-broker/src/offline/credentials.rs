//! The credentials with which a command reads an SMB share or RBD pool without a cluster.

use std::io;
use std::path::PathBuf;

use proto::broker::{Account, account::Secret};
use user_text::{ceph_keyring, file, smb_password};

/// The options that name an account and the file with its secret.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct CredentialFiles {
    /// Account for an SMB share or RBD pool. Optional if the keytab or keyring has only one.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with the account's password, or a mount.cifs credentials file.
    #[arg(long, value_name = "FILE", requires = "user", conflicts_with_all = ["keytab", "keyring"])]
    password_file: Option<PathBuf>,
    /// Keytab for an SMB share.
    #[arg(long, value_name = "FILE", conflicts_with = "keyring")]
    keytab: Option<PathBuf>,
    /// Keyring for an RBD pool.
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,
}

impl CredentialFiles {
    pub(super) fn read(&self) -> io::Result<Account> {
        let text = |path: &PathBuf| file::read(path, file::CONFIG_BYTES_MAX);
        let mut user = self.user.clone().unwrap_or_default();
        let (path, secret) = match (&self.password_file, &self.keytab, &self.keyring) {
            (Some(path), ..) => {
                let secret = text(path).and_then(|text| {
                    let account = smb_password::parse(&text, self.user.as_deref());
                    let (name, password) = account.map_err(io::Error::other)?;
                    user = name;
                    Ok(Secret::Password(password))
                });
                (path, secret)
            }
            (_, Some(path), _) => (path, std::fs::read(path).map(Secret::Keytab)),
            (.., Some(path)) => {
                let keyring = text(path).map(|it| ceph_keyring::normalize(&it));
                (path, keyring.map(Secret::CephKey))
            }
            _ => {
                return Err(io::Error::other(
                    "specify --user and --password-file, or --keytab, or --keyring",
                ));
            }
        };
        let unreadable =
            |error| io::Error::other(format!("cannot read {}: {error}", path.display()));
        Ok(Account {
            user,
            secret: Some(secret.map_err(unreadable)?),
            key: String::new(),
        })
    }
}
