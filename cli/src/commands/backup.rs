//! `clusterctl backup`: lists, verifies, prunes and deletes VM backups on a volume or in a local directory.

pub(crate) mod delete;
pub(crate) mod files;
pub(crate) mod key;
mod progress;
pub(crate) mod schedule;
pub(crate) mod trash;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use proto::admin::{
    OperationView, Retention, VmBackupListRequest, VmBackupPruneRequest, VmBackupVerifyRequest,
    VmBackupView,
};
use vm_backup::{BackupError, Listing, Verdict};

use crate::backup_directory::{self, Lock};
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::{Context, operations, span};

/// `backup`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List VM backups.
    #[command(after_help = "\
Examples:
  clusterctl backup list --volume backups
  clusterctl backup list db --dir /srv/backups")]
    List {
        /// List only this VM's backups.
        vm: Option<String>,
        /// Where the backups are.
        #[command(flatten)]
        place: LocationArgs,
    },
    /// Read a backup and its bases, and check their lengths and checksums.
    #[command(after_help = "\
Example:
  clusterctl backup verify db-20261224020000123 --volume backups")]
    Verify {
        /// The backup's name.
        backup: String,
        /// Where the backups are.
        #[command(flatten)]
        place: LocationArgs,
    },
    /// Remove a VM's expired backups, except those that others are based on.
    #[command(after_help = "\
Example:
  clusterctl backup prune db --volume backups --keep-daily 7 --keep-weekly 4 --dry-run")]
    Prune {
        /// The VM's name in the backups.
        vm: String,
        /// Where the backups are.
        #[command(flatten)]
        place: LocationArgs,
        /// What to keep.
        #[command(flatten)]
        keep: RetentionArgs,
        /// Show what would be removed.
        #[arg(long)]
        dry_run: bool,
    },
    /// Back VMs up regularly.
    #[command(subcommand)]
    Schedule(schedule::Command),
}

/// Where the backups are.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct LocationArgs {
    /// The volume that holds the backups. To read another cluster's, give its URL.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// The directory on this host that holds the backups.
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

/// What to keep. A backup stays if any rule keeps it.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub struct RetentionArgs {
    /// Keep the newest N backups.
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the newest backup of each of the last N days that have one (UTC).
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the newest backup of each of the last N weeks that have one.
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the newest backup of each of the last N months that have one.
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
}

impl RetentionArgs {
    fn retention(self) -> Result<Retention, CliError> {
        self.over(Retention::default())
    }

    /// Omitted rules keep their values from `before`.
    fn over(self, before: Retention) -> Result<Retention, CliError> {
        let retention = Retention {
            last: self.keep_last.unwrap_or(before.last),
            daily: self.keep_daily.unwrap_or(before.daily),
            weekly: self.keep_weekly.unwrap_or(before.weekly),
            monthly: self.keep_monthly.unwrap_or(before.monthly),
        };
        if retention == Retention::default() {
            Err(CliError::local(
                "keep at least one backup, for example with --keep-last 1",
            ))
        } else {
            Ok(retention)
        }
    }
}

pub async fn run(c: &Context, command: Command) -> Result<ExitCode, CliError> {
    match command {
        Command::List { vm, place } => list(c, vm.as_deref(), &place).await,
        Command::Verify { backup, place } => verify(c, &backup, place).await,
        Command::Prune {
            vm,
            place,
            keep,
            dry_run,
        } => {
            if vm.is_empty() || vm.contains('/') {
                return Err(CliError::Local(format!("`{vm}` is not the name of a VM")));
            }
            prune(c, vm, place, keep.retention()?, dry_run).await
        }
        Command::Schedule(command) => schedule::run(c, command).await,
    }
}

async fn list(c: &Context, vm: Option<&str>, place: &LocationArgs) -> Result<ExitCode, CliError> {
    if let Some(directory) = &place.dir {
        print(c, &list_directory(directory, vm).await?)?;
        return Ok(ExitCode::SUCCESS);
    }
    let (mut connection, vm) = (c.connect().await?, vm.unwrap_or_default());
    let backups = list_volume(
        &mut connection,
        place.volume.as_deref(),
        vm.to_owned(),
        None,
    )
    .await?;
    print(c, &backups)?;
    if c.output == Format::Table {
        let open = progress::open_backups(&mut connection).await;
        for backup in open.iter().filter(|it| vm.is_empty() || it.vm == vm) {
            let status = progress::status(backup);
            eprintln!("note: the operation to {} is {status}", backup.description);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Also lists the subdirectories in which a volume keeps each VM's backups.
async fn list_directory(directory: &Path, vm: Option<&str>) -> Result<Vec<VmBackupView>, CliError> {
    let repository = backup_directory::open_existing(directory)?;
    let mut backups = views(&repository.list(vm).await?, &[]);
    if backups.is_empty() {
        for directory in backup_directory::of_each_vm(directory) {
            backups.extend(views(
                &backup_directory::open(&directory).list(vm).await?,
                &[],
            ));
        }
    }
    Ok(backups)
}

pub(super) async fn list_volume(
    connection: &mut Connection,
    volume: Option<&str>,
    vm: String,
    retention: Option<Retention>,
) -> Result<Vec<VmBackupView>, CliError> {
    let request = VmBackupListRequest {
        from: volume.unwrap_or_default().to_owned(),
        vm,
        retention,
        ..VmBackupListRequest::default()
    };
    list_pages(connection, request).await
}

async fn list_pages(
    connection: &mut Connection,
    mut request: VmBackupListRequest,
) -> Result<Vec<VmBackupView>, CliError> {
    let mut backups = Vec::new();
    loop {
        let reply = connection
            .operations
            .vm_backup_list(request.clone())
            .await?
            .into_inner();
        backups.extend(reply.backups);
        if reply.next_page <= request.page {
            return Ok(backups);
        }
        request.page = reply.next_page;
    }
}

fn views(listing: &Listing, verdicts: &[Verdict]) -> Vec<VmBackupView> {
    let readable = listing
        .backups
        .iter()
        .enumerate()
        .map(|(index, backup)| VmBackupView {
            name: backup.name.clone(),
            vm: backup.vm.clone(),
            vm_uuid: backup.spec["uuid"].as_str().unwrap_or_default().to_owned(),
            taken_at_ms: backup.taken_at_ms(),
            full: backup.is_full(),
            file_bytes: backup.file_bytes(),
            quiesced: backup.quiesced,
            schedule: backup.schedule.clone().unwrap_or_default(),
            problem: listing.problem(backup).unwrap_or_default(),
            verdict: verdicts.get(index).map_or("", |it| it.as_str()).to_owned(),
            manifest_json: String::new(),
            excluded_disks: backup.excluded_disks(),
            trashed: None,
            key_id: backup.key_id().unwrap_or_default().to_owned(),
            warning: backup
                .warning(span::now_ms())
                .unwrap_or_default()
                .to_owned(),
        });
    let unreadable = listing.unreadable.iter().map(|(name, error)| VmBackupView {
        name: name.clone(),
        problem: error.to_string(),
        ..VmBackupView::default()
    });
    readable.chain(unreadable).collect()
}

fn row(backup: &VmBackupView) -> Vec<String> {
    let note = match (backup.problem.as_str(), backup.verdict.as_str()) {
        ("", "needed") => "keep as a base".to_owned(),
        ("", verdict) => verdict.to_owned(),
        (problem, "") => format!("DAMAGED: {problem}"),
        (problem, "needed") => format!("keep as a base; DAMAGED: {problem}"),
        (problem, verdict) => format!("{verdict}; DAMAGED: {problem}"),
    };
    if backup.vm.is_empty() {
        // The manifest is unreadable.
        let unknown = std::iter::repeat_n(String::new(), 6);
        return [backup.name.clone()]
            .into_iter()
            .chain(unknown)
            .chain([note])
            .collect();
    }
    let excluded = backup
        .excluded_disks
        .iter()
        .map(|disk| format!("without disk {disk}"));
    let notes: Vec<String> = [note]
        .into_iter()
        .filter(|it| !it.is_empty())
        .chain(excluded)
        .collect();
    let quiesced = backup
        .quiesced
        .map_or("", |it| if it { "yes" } else { "no" });
    vec![
        backup.name.clone(),
        output::utc(backup.taken_at_ms),
        if backup.full { "full" } else { "incremental" }.to_owned(),
        output::bytes(backup.file_bytes),
        quiesced.to_owned(),
        backup.schedule.clone(),
        backup.key_id.clone(),
        notes.join("; "),
    ]
}

fn print(c: &Context, backups: &[VmBackupView]) -> Result<(), CliError> {
    if c.output == Format::Table {
        for backup in backups.iter().filter(|it| !it.warning.is_empty()) {
            eprintln!("warning: {}: {}", backup.name, backup.warning);
        }
    }
    match c.output {
        Format::Json => output::json(&backups)?,
        Format::Table if backups.is_empty() => output::text("no backups")?,
        Format::Table => output::table_with(
            &[
                "NAME", "TAKEN", "TYPE", "SIZE", "QUIESCED", "SCHEDULE", "KEY", "NOTE",
            ],
            &["SCHEDULE", "QUIESCED", "KEY", "TAKEN"],
            backups.iter().map(row).collect(),
        )?,
    }
    Ok(())
}

/// A backup's name, which may be given as the path of its manifest.
fn backup_name(text: &str) -> &str {
    let file = text.rsplit('/').next().unwrap_or(text);
    file.strip_suffix(".json").unwrap_or(file)
}

fn not_found(backup: &str) -> CliError {
    let name = backup.to_owned();
    let error = BackupError::NotFound { name };
    CliError::Refused {
        code: error.code().into(),
        message: error.to_string(),
    }
}

async fn verify(c: &Context, backup: &str, place: LocationArgs) -> Result<ExitCode, CliError> {
    let backup = backup_name(backup);
    let Some(directory) = place.dir else {
        let mut connection = c.connect().await?;
        let request = VmBackupVerifyRequest {
            change: c.change(),
            from: place.volume.unwrap_or_default(),
            backup: backup.to_owned(),
        };
        let started = connection
            .operations
            .vm_backup_verify(request)
            .await?
            .into_inner();
        return operations::conclude(c, &mut connection, started).await;
    };
    let vm = vm_backup::split_name(backup).map_or("", |(vm, _)| vm);
    let repository = backup_directory::open_existing(&backup_directory::of_vm(&directory, vm))?;
    let manifest = repository
        .manifest(backup)
        .await
        .map_err(|error| match error {
            BackupError::NotFound { .. } => not_found(backup),
            error => error.into(),
        })?;
    let sizes = manifest.disks.iter().map(|disk| disk.size_bytes);
    let mut result = OperationView {
        kind: "verify".into(),
        description: format!("verify {backup}"),
        backup: backup.to_owned(),
        vm: manifest.vm.clone(),
        total_bytes: sizes.fold(0, u64::saturating_add),
        ..OperationView::default()
    };
    let bar = operations::progress_bar(&result);
    let summary = repository
        .verify(&manifest, |bytes| bar.set_position(bytes))
        .await?;
    drop(bar);
    (result.state, result.summary) = ("succeeded".into(), summary.into());
    result.done_bytes = result.total_bytes;
    c.print(&result, operations::succeeded(&result))
}

async fn prune(
    c: &Context,
    vm: String,
    place: LocationArgs,
    retention: Retention,
    dry_run: bool,
) -> Result<ExitCode, CliError> {
    let mut local = None;
    let backups = match &place.dir {
        None => {
            list_volume(
                &mut c.connect().await?,
                place.volume.as_deref(),
                vm.clone(),
                Some(retention),
            )
            .await?
        }
        Some(directory) => {
            let repository = backup_directory::open_existing(directory)?;
            let lock = (!dry_run).then(|| Lock::take(directory, &vm)).transpose()?;
            let listing = repository.list(Some(&vm)).await?;
            let Retention {
                last,
                daily,
                weekly,
                monthly,
            } = retention;
            let retention = vm_backup::Retention {
                last,
                daily,
                weekly,
                monthly,
            };
            let verdicts = listing.judge_at(span::now_ms(), retention, |_| true);
            let backups = views(&listing, &verdicts);
            local = Some((repository, listing, verdicts, lock));
            backups
        }
    };
    if backups.is_empty() {
        return Err(CliError::Refused {
            code: "E-NOTFOUND".into(),
            message: format!("there are no backups of {vm} there"),
        });
    }
    if dry_run || c.output == Format::Table {
        print(c, &backups)?;
    }
    let expired = backups
        .iter()
        .filter(|it| it.verdict == Verdict::Remove.as_str());
    let expired = output::counted(expired.count() as u64, "expired backup");
    let removes = backups
        .iter()
        .any(|it| it.verdict == Verdict::Remove.as_str());
    if dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    if removes && !output::confirm(c.yes, &format!("Remove {expired} of {vm}?"))? {
        return Ok(ExitCode::FAILURE);
    }
    if let Some((repository, listing, verdicts, _lock)) = local {
        repository.prune(&vm, &listing, &verdicts).await?;
        return c.print(&backups, format!("✔ removed {expired}"));
    }
    let mut connection = c.connect().await?;
    let request = VmBackupPruneRequest {
        change: c.change(),
        volume: place.volume.unwrap_or_default(),
        vm,
        retention: Some(retention),
    };
    let started = connection
        .operations
        .vm_backup_prune(request)
        .await?
        .into_inner();
    let ended = operations::wait(&mut connection, started, operations::timeout(c)).await?;
    c.print(&backups, format!("✔ {}", ended.summary))
}
