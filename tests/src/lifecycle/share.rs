//! An SMB share as a volume, on a Samba server of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use test_servers::samba::{self, Samba};

/// The file in a cluster's folder that has the current password.
const PASSWORD_FILE: &str = "share.password";

/// A running server.
pub struct Share {
    pub server: Samba,
    password_file: PathBuf,
    password_changes: u64,
}

impl Share {
    /// Starts the server for the cluster in `folder`.
    pub fn start(folder: &Path) -> anyhow::Result<Share> {
        let password_file = folder.join(PASSWORD_FILE);
        fs::write(&password_file, samba::PASSWORD)?;
        Ok(Share {
            server: Samba::start(),
            password_file,
            password_changes: 0,
        })
    }

    /// The options that pass the current credentials to `clusterctl`.
    pub fn credentials(&self) -> String {
        format!("--user {} --password-file {PASSWORD_FILE}", samba::USER)
    }

    /// Changes the password on the server, which rejects the old one from then on.
    pub fn change_password(&mut self) -> anyhow::Result<()> {
        self.password_changes += 1;
        let password = format!("{}-{}", samba::PASSWORD, self.password_changes);
        self.server.set_password(&password);
        Ok(fs::write(&self.password_file, password)?)
    }

    /// Copies the server's log and files to `folder`, because they are deleted with the server.
    pub fn save(&self, folder: &Path) -> anyhow::Result<()> {
        fs::write(folder.join("samba.log"), self.server.log())?;
        let mut copy = Command::new("cp");
        copy.arg("--archive").arg(self.server.path());
        let output = copy.arg(folder.join("share")).output()?;
        ensure!(output.status.success(), "cannot copy the share: {output:?}");
        Ok(())
    }
}
