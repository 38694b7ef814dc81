//! `clusterctl backup key`: creates the keys that encrypt backups, and manages the cluster's copies.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{
    BackupKeyAddRequest, BackupKeyListRequest, BackupKeyRemoveRequest, BackupKeyUseRequest,
    BackupKeyView,
};
use vm_backup::BackupKey;

use crate::client::CliError;
use crate::output::{self, Format};
use crate::{Context, backup_directory};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Write a new key to a file. Without a copy of that file, encrypted backups are lost with the cluster.
    #[command(after_help = "\
Example:
  clusterctl backup key create backup.key")]
    Create {
        /// The file to create.
        file: PathBuf,
    },
    /// Store a key in the cluster, to encrypt and restore backups with it.
    #[command(after_help = "\
Example:
  clusterctl backup key add backup.key --volume backups")]
    Add {
        /// The key file.
        file: PathBuf,
        /// Also encrypt all new backups on this volume with the key.
        #[arg(long, value_name = "VOLUME")]
        volume: Option<String>,
    },
    /// Select the stored key that encrypts new backups on a volume.
    #[command(after_help = "\
Examples:
  clusterctl backup key use 5c1e0f7a9b3d2c48 --volume backups
  clusterctl backup key use none --volume backups")]
    Use {
        /// The key's ID, or `none` to turn encryption off.
        id: String,
        /// The volume that receives the backups.
        #[arg(long, value_name = "VOLUME")]
        volume: String,
    },
    /// List the stored keys, and the volumes that use them.
    List,
    /// Remove a key from the cluster. Its backups can then be restored only with the key file.
    Remove {
        /// The key's ID.
        id: String,
    },
}

pub(crate) async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::Create { file } => create(c, &file),
        Command::Add { file, volume } => add(c, &file, volume).await,
        Command::Use { id, volume } => {
            let text = match id.trim() {
                id if id.eq_ignore_ascii_case("none") => {
                    format!("✔ new backups on {volume} are not encrypted")
                }
                id => encrypts(&volume, id),
            };
            let change = c.change();
            let request = BackupKeyUseRequest { change, volume, id };
            let done = c
                .connect()
                .await?
                .backup_keys
                .backup_key_use(request)
                .await?;
            c.print(&done.into_inner(), text)
        }
        Command::List => {
            let mut api = c.connect().await?.backup_keys;
            let reply = api.backup_key_list(BackupKeyListRequest {}).await?;
            print(c, &reply.into_inner().keys)
        }
        Command::Remove { id } => {
            let mut api = c.connect().await?.backup_keys;
            let question =
                "Remove the key? Its backups can then be restored only with the key file.";
            if !output::confirm(c.yes, question)? {
                return Ok(ExitCode::FAILURE);
            }
            let (change, text) = (c.change(), format!("✔ removed the backup key {id}"));
            let done = api
                .backup_key_remove(BackupKeyRemoveRequest { change, id })
                .await?;
            c.print(&done.into_inner(), text)
        }
    }
}

fn encrypts(volume: &str, id: &str) -> String {
    format!("✔ new backups on {volume} are encrypted with the key {id}")
}

/// The file has no final newline, because `qemu-img` would take that for a part of the passphrase.
fn write_key(path: &Path) -> io::Result<BackupKey> {
    let key = BackupKey::generate()?;
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(key.passphrase().as_bytes())?;
    file.sync_all().map(|()| key)
}

fn create(c: &Context, path: &Path) -> Result<ExitCode, CliError> {
    let file = path.display();
    let key = write_key(path);
    let key = key.map_err(|error| CliError::Local(format!("cannot create {file}: {error}")))?;
    let id = key.id();
    let text = format!(
        "✔ wrote the key {id} to {file}; keep a copy outside the cluster and its backups\n  to use it: clusterctl backup key add {file} --volume VOLUME"
    );
    c.print(&serde_json::json!({ "id": id }), text)
}

async fn add(c: &Context, file: &Path, volume: Option<String>) -> Result<ExitCode, CliError> {
    let request = BackupKeyAddRequest {
        change: c.change(),
        backup_key: backup_directory::read_key(file)?.passphrase(),
    };
    let mut api = c.connect().await?.backup_keys;
    let mut key = api.backup_key_add(request).await?.into_inner();
    let Some(volume) = volume else {
        return c.print(&key, format!("✔ added the backup key {}", key.id));
    };
    let request = BackupKeyUseRequest {
        change: c.change_of("use"),
        volume: volume.clone(),
        id: key.id.clone(),
    };
    api.backup_key_use(request).await?;
    let text = encrypts(&volume, &key.id);
    if !key.volumes.contains(&volume) {
        key.volumes.push(volume);
    }
    c.print(&key, text)
}

fn print(c: &Context, keys: &[BackupKeyView]) -> Result<ExitCode, CliError> {
    if c.output == Format::Json || keys.is_empty() {
        return c.print(&keys, "no backup keys");
    }
    let row = |key: &BackupKeyView| {
        vec![
            key.id.clone(),
            output::utc(key.added_at_ms),
            key.volumes.join(", "),
        ]
    };
    output::table_with(
        &["ID", "ADDED", "ENCRYPTS"],
        &["ADDED"],
        keys.iter().map(row).collect(),
    )?;
    Ok(ExitCode::SUCCESS)
}
