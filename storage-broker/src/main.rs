//! The `storage-broker` command: runs the broker daemon or the embedded NFS server, exports a disk, or fetches cluster backups.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use storage_broker::daemon;
use storage_broker::export::{self, STRANGER_UID};
use storage_broker::offline::{self, OfflineVolume};
use storage_disk::dialer::Dialer;
use storage_disk::store::{Store, VolumeRef};
use storage_disk::volume::DiskPath;
use tokio::signal::unix::{SignalKind, signal};
use user_text::escape;

/// glibc returns large blocks to the kernel at once, so bulk data would fault in fresh pages for every message.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// With the value `json`, the log has one JSON object per line.
const LOG_FORMAT: &str = "BATON_LOG_FORMAT";

/// Manage the volumes, disks and storage fencing of a Baton node.
#[derive(Debug, Parser)]
#[command(name = "storage-broker")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the storage broker daemon for `clusterd` on this node.
    Serve(daemon::ServeArgs),
    /// Serve a directory over NFSv3, for clusters without a storage server of their own.
    ServeNfs(nfs_server::Config),
    /// Export a stopped VM's disk to NBD clients such as `qemu-img` and `nbdcopy`.
    Export(export::ExportArgs),
    /// List or download the cluster backups on a volume, without a running node.
    Backups(BackupsArgs),
    /// Verify the layout of a shared LUN and list its files, without changing it.
    ///
    /// Exits with 1 if a record is damaged. While a cluster writes to the LUN, a file that is being deleted can look
    /// damaged.
    CheckLun {
        /// Path of the device, or its `lun:` address.
        device: String,
    },
}

#[derive(Debug, clap::Args)]
struct BackupsArgs {
    /// Address of the volume, as given to `clusterctl volume add`: `nfs://HOST/EXPORT`, `smb://SERVER/SHARE`, `rbd:POOL`,
    /// `lun:DEVICE` or `dir:PATH`.
    url: String,
    /// Certificate authority that signs the storage server's certificate (PEM).
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Download this backup.
    #[arg(long, value_name = "NAME")]
    get: Option<DiskPath>,
    /// Write the backup to this new file [default: the backup's name, in the current directory].
    #[arg(long, value_name = "FILE", requires = "get")]
    to: Option<PathBuf>,
    #[command(flatten)]
    credentials: storage_broker::offline::CredentialFiles,
}

async fn backups(args: BackupsArgs) -> anyhow::Result<()> {
    let authority = match &args.tls_ca {
        Some(path) => proto::ca_file::read_as_pem(path)?,
        None => String::new(),
    };
    let store = Store::new(Dialer::default());
    let url = user_text::volume::url(&args.url);
    let url = match url.parse() {
        Ok(storage_disk::volume::VolumeAddress::Session(url)) => url.with_defaults().to_string(),
        _ => url,
    };
    let volume = VolumeRef::parse(&url, &authority, "unknown", STRANGER_UID)?;
    let offline = OfflineVolume::open_with(volume, &args.credentials).await?;
    anyhow::ensure!(
        offline.has_cluster,
        "this volume belongs to no cluster: check its address"
    );
    let volume = offline.volume.clone();
    let Some(name) = args.get else {
        for kept in store.backups(&volume).await? {
            println!("{}  {} bytes", kept.name, kept.size_bytes);
        }
        return Ok(());
    };
    let to = args.to.unwrap_or_else(|| name.as_str().into());
    store.read_backup(&volume, &name, &to).await?;
    println!(
        "Downloaded {name}. To restore it, run this on a host whose node belongs to no cluster: clusterctl cluster backup restore {}",
        to.display()
    );
    Ok(())
}

fn main() -> ExitCode {
    host_util::core_dump::rule_out();
    let log = tracing_subscriber::fmt()
        .with_env_filter(
            // The SMB library logs every sign-in, and an eviction as an error. The broker reports what matters.
            tracing_subscriber::EnvFilter::try_from_default_env()
                .unwrap_or_else(|_| "info,smb2=off".into()),
        )
        .with_ansi(std::io::stderr().is_terminal())
        // Reporting a failed write would panic on a full disk.
        .log_internal_errors(false)
        .with_writer(std::io::stderr);
    if std::env::var(LOG_FORMAT).is_ok_and(|format| format == "json") {
        log.json().init();
    } else {
        log.fmt_fields(escape::LogFields).init();
    }
    let ended = tokio::runtime::Runtime::new()
        .map_err(Into::into)
        .and_then(|runtime| {
            let ended = runtime.block_on(run(parse_arguments().command));
            // A call to a Ceph cluster that does not answer never returns.
            runtime.shutdown_timeout(std::time::Duration::from_secs(5));
            ended
        });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Each error's message already includes its cause.
            eprintln!("storage-broker: {}", escape::lines(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}

fn parse_arguments() -> Cli {
    let command = Cli::command().version(build_version::version!());
    Cli::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}

async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Serve(args) => {
            let stop = stop_signal()?;
            Ok(daemon::serve(args, stop).await?)
        }
        Command::Export(args) => {
            let stop = stop_signal()?;
            Ok(export::export(args, |address| println!("{address}"), stop).await?)
        }
        Command::ServeNfs(config) => nfs_server::run(config).await,
        Command::Backups(args) => backups(args).await,
        Command::CheckLun { device } => {
            let report = offline::check_lun(&device).await?;
            print!("{}", report.text);
            anyhow::ensure!(
                report.is_intact,
                "the LUN is damaged; restore the affected disks from a backup. Its other files can still be used"
            );
            Ok(())
        }
    }
}

/// Resolves at SIGTERM or SIGINT.
fn stop_signal() -> anyhow::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
