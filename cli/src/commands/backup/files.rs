//! `clusterctl backup files` and `backup extract`: file-level restore.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use proto::admin::{
    BackupFileChunk, BackupFileEntry, BackupFilesListRequest, BackupFilesOpenRequest,
    BackupFilesReadRequest, BackupFilesSession,
};
use serde_json::json;
use tonic::Streaming;

use super::backup_name;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::{Context, backup_directory};

#[derive(Debug, clap::Args)]
struct SourceArgs {
    /// The volume that holds the backup. To read another cluster's, give its URL.
    #[arg(long, value_name = "VOLUME")]
    volume: String,
    /// The device or label of the file system. Default: the only one that has the path.
    #[arg(long, value_name = "DEVICE")]
    file_system: Option<String>,
    /// The file with the key of an encrypted backup, if the cluster does not have it.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  clusterctl backup files db-20261224020000123 --volume backups
  clusterctl backup files db-20261224020000123 /etc --volume backups")]
pub(crate) struct ListArgs {
    /// The backup's name.
    backup: String,
    /// The directory, from the root of its file system.
    path: Option<String>,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  clusterctl backup extract db-20261224020000123 /etc/hosts --volume backups --to hosts.old")]
pub(crate) struct ExtractArgs {
    /// The backup's name.
    backup: String,
    /// The file, from the root of its file system.
    path: String,
    #[command(flatten)]
    source: SourceArgs,
    /// The new file or its directory, or `-` for the standard output. No file is overwritten.
    #[arg(long, value_name = "PATH", default_value = ".")]
    to: PathBuf,
}

async fn open(
    c: &Context,
    backup: &str,
    source: &SourceArgs,
) -> Result<(Connection, BackupFilesSession), CliError> {
    let key = source.key_file.as_deref().map(backup_directory::read_key);
    let request = BackupFilesOpenRequest {
        backup: backup.to_owned(),
        from: source.volume.clone(),
        backup_key: key
            .transpose()?
            .map(|it| it.passphrase())
            .unwrap_or_default(),
    };
    let (mut connection, mut has_printed) = (c.connect().await?, false);
    loop {
        // The server waits before it answers that the session is not ready.
        let reply = connection.backup_files.backup_files_open(request.clone());
        let session = reply.await?.into_inner();
        if session.ready {
            return Ok((connection, session));
        }
        if !std::mem::replace(&mut has_printed, true) {
            eprintln!("waiting for the temporary VM that reads the backup");
        }
    }
}

pub(crate) async fn list(c: &Context, args: ListArgs) -> Result<ExitCode, CliError> {
    let backup = backup_name(&args.backup);
    let (mut connection, session) = open(c, backup, &args.source).await?;
    if args.path.is_none() && args.source.file_system.is_none() {
        return print_file_systems(c, session);
    }
    let mut request = BackupFilesListRequest {
        backup: backup.to_owned(),
        session: session.session,
        file_system: args.source.file_system.unwrap_or_default(),
        path: args.path.unwrap_or_default(),
        page: String::new(),
    };
    let mut entries = Vec::new();
    loop {
        let reply = connection.backup_files.backup_files_list(request.clone());
        let reply = reply.await?.into_inner();
        entries.extend(reply.entries);
        (request.file_system, request.page) = (reply.file_system, reply.next_page);
        if request.page.is_empty() {
            break;
        }
    }
    if c.output == Format::Table {
        let rows = entries.into_iter().map(row).collect();
        output::table(&["KIND", "SIZE", "MODIFIED", "NAME"], rows)?;
    } else {
        output::json(&json!({"file_system": request.file_system, "entries": entries}))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print_file_systems(c: &Context, session: BackupFilesSession) -> Result<ExitCode, CliError> {
    if c.output != Format::Table {
        output::json(&json!({"file_systems": session.file_systems}))?;
    } else if session.file_systems.is_empty() {
        eprintln!("the backup's disks have no file system");
    } else {
        let rows = session.file_systems.into_iter();
        let rows =
            rows.map(|it| vec![it.device, it.format, output::bytes(it.size_bytes), it.label]);
        output::table(&["FILE SYSTEM", "FORMAT", "SIZE", "LABEL"], rows.collect())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn row(entry: BackupFileEntry) -> Vec<String> {
    let size = match entry.kind.as_str() {
        "file" => output::bytes(entry.size_bytes),
        _ => "-".into(),
    };
    let modified = UNIX_EPOCH + Duration::from_millis(entry.modified_at_ms);
    let modified = humantime::format_rfc3339_seconds(modified).to_string();
    vec![entry.kind, size, modified, entry.name]
}

pub(crate) async fn extract(c: &Context, args: ExtractArgs) -> Result<ExitCode, CliError> {
    let (backup, to_stdout) = (backup_name(&args.backup), args.to == Path::new("-"));
    let is_directory = args.to.is_dir();
    if !to_stdout && !is_directory {
        refuse_existing(&args.to)?;
    }
    let (mut connection, session) = open(c, backup, &args.source).await?;
    let request = BackupFilesReadRequest {
        backup: backup.to_owned(),
        session: session.session,
        file_system: args.source.file_system.unwrap_or_default(),
        path: args.path,
    };
    let reply = connection.backup_files.backup_files_read(request).await?;
    let mut chunks = reply.into_inner();
    let first = chunks.message().await?.ok_or_else(incomplete)?;
    if to_stdout {
        copy(first, chunks, &mut std::io::stdout()).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let name = Path::new(&first.name).file_name().filter(|_| is_directory);
    let target = name.map_or(args.to.clone(), |name| args.to.join(name));
    refuse_existing(&target)?;
    let size_bytes = first.size_bytes;
    let failed = |error| CliError::local(format!("cannot write {}: {error}", target.display()));
    // The file gets its name only when it is complete.
    let directory = target.parent().unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
    tokio::select! {
        copied = copy(first, chunks, &mut file) => copied?,
        _ = output::termination_signal() => return Err(incomplete()),
    }
    file.as_file().sync_all().map_err(failed)?;
    (file.persist_noclobber(&target)).map_err(|it| failed(it.error))?;
    let target = target.display().to_string();
    let saved = format!("saved {target} ({})", output::bytes(size_bytes));
    c.print(&json!({"file": target, "size_bytes": size_bytes}), saved)
}

fn refuse_existing(file: &Path) -> Result<(), CliError> {
    match file.symlink_metadata() {
        Ok(_) => Err(CliError::local(format!(
            "{} already exists; choose another name with --to",
            file.display()
        ))),
        Err(_) => Ok(()),
    }
}

fn incomplete() -> CliError {
    CliError::local("the download ended before the end of the file")
}

async fn copy(
    first: BackupFileChunk,
    mut rest: Streaming<BackupFileChunk>,
    target: &mut impl Write,
) -> Result<(), CliError> {
    let (size_bytes, mut written, mut next) = (first.size_bytes, 0, Some(first));
    while let Some(chunk) = next {
        target.write_all(&chunk.data)?;
        written += chunk.data.len() as u64;
        next = rest.message().await?;
    }
    target.flush()?;
    if written == size_bytes {
        Ok(())
    } else {
        Err(incomplete())
    }
}
