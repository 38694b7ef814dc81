//! Reads the credentials of an SMB share or RBD pool. No option takes a secret, because other users can see arguments.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cluster_model::VolumeKind;
use proto::admin::StorageCredentials;

use crate::client::CliError;
use crate::prompt;

/// The variable that may hold a password.
const PASSWORD: &str = "BATON_STORAGE_PASSWORD";
/// The cluster's own limit. It also stops the reading of a wrong, large file.
const FILE_BYTES_MAX: u64 = 16 << 10;

#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Credentials (SMB and RBD)")]
pub(crate) struct CredentialArgs {
    /// The account: `name`, `DOMAIN\name` or `name@REALM`, or a Ceph client. Optional if the file
    /// names only one.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Sign in to an SMB share (NTLMv2) with this password or mount.cifs credentials file; `-` reads
    /// standard input. Default: `BATON_STORAGE_PASSWORD`, then a prompt.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["keytab", "keyring"])]
    password_file: Option<PathBuf>,
    /// Sign in to an SMB share with Kerberos, using this keytab.
    #[arg(long, value_name = "FILE", conflicts_with = "keyring")]
    keytab: Option<PathBuf>,
    /// Sign in to Ceph with the key in this file, which is a keyring or only the key.
    #[arg(long, value_name = "FILE")]
    keyring: Option<PathBuf>,
}

impl CredentialArgs {
    /// Returns `None` if no option is given. The server checks whether the credentials suit `url`.
    pub(crate) fn read(&self, url: &str) -> Result<Option<StorageCredentials>, CliError> {
        let mut credentials = StorageCredentials {
            user: self.user.clone().unwrap_or_default(),
            ..Default::default()
        };
        if let Some(path) = &self.keytab {
            credentials.keytab = BASE64_STANDARD.encode(read(path)?);
        } else if let Some(path) = &self.keyring {
            credentials.keyring = read_text(path)?;
        } else if let Some(path) = &self.password_file {
            (credentials.user, credentials.password) = read_account(path, self.user.as_deref())?;
        } else if self.user.is_none() {
            return Ok(None);
        } else if VolumeKind::of(&user_text::volume::url(url)) == VolumeKind::Smb {
            credentials.password = std::env::var(PASSWORD).or_else(|_| {
                let alternatives =
                    "--password-file FILE, or BATON_STORAGE_PASSWORD in the environment";
                prompt::password("password (not shown)", alternatives)
            })?;
        }
        Ok(Some(credentials))
    }
}

/// Returns the user and the password. Omitting `--user` is a usage error, unless the file supplies it.
fn read_account(path: &Path, user: Option<&str>) -> Result<(String, String), CliError> {
    let account = read_text(path).and_then(|text| {
        user_text::smb_password::parse(&text, user)
            .map_err(|error| CliError::Local(format!("cannot use {}: {error}", path.display())))
    });
    match account {
        Err(CliError::Local(message)) if user.is_none() => Err(CliError::Refused {
            code: "E-USAGE".into(),
            message,
        }),
        other => other,
    }
}

fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    let failed = |why: &dyn std::fmt::Display| {
        CliError::Local(format!("cannot read {}: {why}", path.display()))
    };
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(|error| failed(&error))?)
    };
    let mut bytes = Vec::new();
    let length = input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    match length.map_err(|error| failed(&error))? as u64 {
        0 => Err(failed(&"it is empty")),
        1..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err(failed(&format!(
            "it is larger than {} KiB",
            FILE_BYTES_MAX >> 10
        ))),
    }
}

fn read_text(path: &Path) -> Result<String, CliError> {
    user_text::file::decode(&read(path)?)
        .map_err(|error| CliError::Local(format!("cannot read {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::exit;

    #[test]
    fn a_bare_password_without_a_user_is_a_usage_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, user, expected) in [
            ("secret", None, Some(exit::MISUSED)),
            ("secret", Some("ann"), None),
            ("username=ann\npassword=secret", None, None),
            ("two\nlines", Some("ann"), Some(exit::FAILED)),
        ] {
            std::fs::write(file.path(), text).unwrap();
            let error = read_account(file.path(), user).err();
            assert_eq!(error.map(|it| it.exit_code()), expected, "{text}");
        }
    }
}
