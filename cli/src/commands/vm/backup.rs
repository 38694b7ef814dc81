//! `clusterctl vm backup` and `vm restore`: a machine's disks in files of whoever asks.
//!
//! ```text
//!  web-1-20261223004100.json         what the machine is, its disks' files, and by which snapshot the next one knows what changed
//!  web-1-20261223004100-disk0.qcow2  all that was there
//!  web-1-20261224004100-disk0.qcow2  what was written since, based on the one before
//! ```
//! Two snapshots are taken: one notes from now on where something is written, and stays until the next backup; the other
//! holds the moment that is copied, and goes when it has been.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use imago::file::File;
use imago::format::gate::DenyImplicitOpenGate;
use imago::qcow2::Qcow2;
use imago::{
    FormatAccess, FormatCreateBuilder, FormatDriverBuilder, Storage, StorageCreateOptions,
};
use indicatif::{ProgressBar, ProgressStyle};
use proto::admin::{SnapshotAction, VmBackupPart, VmBackupRequest, VmSpec, VmView};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::{clone, create, find, snapshot};
use crate::Context;
use crate::client::{CliError, Connection};
use crate::output::{self, Format};
use crate::upload;

/// `vm backup`.
#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// The machine.
    vm: String,
    /// The folder here that backups go to; the last one of the machine there is what this one is based on.
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// Copy everything, and base it on nothing.
    #[arg(long)]
    full: bool,
}

/// `vm restore`.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// The backup: its .json, with the disks' files beside it.
    backup: PathBuf,
    /// What the new machine is to be called. Left out: as it was.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The volume for its disks. Left out: those that they were on.
    #[arg(long, value_name = "VOLUME")]
    volume: Option<String>,
    /// Only record it.
    #[arg(long)]
    no_start: bool,
}

/// A disk of which nothing more comes is asked for again so often...
const TRIES_MAX: u32 = 60;
/// ...with this pause.
const TRY_PAUSE: Duration = Duration::from_millis(500);

/// The version of a backup's description.
const VERSION: u32 = 1;

/// A backup's description.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Manifest {
    version: u32,
    vm: String,
    taken_at: String,
    /// Whether the guest's file systems were frozen; absent if no freeze was attempted or recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quiesced: Option<bool>,
    /// The snapshot that notes what is written since.
    changes: String,
    /// What the machine is.
    spec: VmSpec,
    disks: Vec<BackedUp>,
}

/// A disk of a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct BackedUp {
    /// Its file, beside the description.
    file: String,
    size_bytes: u64,
    /// Where the disk lay: a disk that has moved is another one.
    from: String,
    /// How much was copied.
    copied_bytes: u64,
    /// The file that has the rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    based_on: Option<String>,
}

impl BackedUp {
    /// Whether its file is there, and all that it is based on.
    fn is_whole(&self, folder: &Path) -> bool {
        if !folder.join(&self.file).is_file() {
            return false;
        }
        let Some(base) = &self.based_on else {
            return true;
        };
        let stem = base.rsplit_once("-disk").map_or("", |(stem, _)| stem);
        // Each is older than the one before, so this ends.
        let older = stem < self.file.as_str();
        let manifest = Manifest::read(&folder.join(format!("{stem}.json")));
        let disks = manifest.map(|manifest| manifest.disks).unwrap_or_default();
        let base = disks.iter().find(|disk| disk.file == *base);
        older && base.is_some_and(|base| base.is_whole(folder))
    }
}

impl Manifest {
    fn read(path: &Path) -> Result<Manifest, CliError> {
        let failed =
            |why: String| CliError::Local(format!("{} is no backup: {why}", path.display()));
        let text = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
        let manifest: Manifest =
            serde_json::from_slice(&text).map_err(|error| failed(error.to_string()))?;
        // Files beside it, and no others of this host.
        let is_beside = |file: &String| Path::new(file).file_name() == Some(file.as_ref());
        let files = |disk: &BackedUp| {
            let mut files = std::iter::once(&disk.file).chain(&disk.based_on);
            files.all(is_beside)
        };
        match manifest.version {
            VERSION if !manifest.disks.iter().all(files) => {
                Err(failed("it names files that do not lie beside it".into()))
            }
            VERSION => Ok(manifest),
            other => Err(failed(format!(
                "it is of version {other}, and this reads {VERSION}"
            ))),
        }
    }

    /// The newest one of a machine in a folder.
    fn last(folder: &Path, vm: &str) -> Option<Manifest> {
        let entries = std::fs::read_dir(folder).ok()?.flatten();
        let of_vm = |name: &str| {
            let stamp = name
                .strip_prefix(vm)?
                .strip_prefix('-')?
                .strip_suffix(".json")?;
            let is_stamp = !stamp.is_empty() && stamp.bytes().all(|byte| byte.is_ascii_digit());
            is_stamp.then(|| name.to_owned())
        };
        let names = entries.filter_map(|entry| of_vm(entry.file_name().to_str()?));
        Manifest::read(&folder.join(names.max()?)).ok()
    }

    /// Whether what was written since it is noted, for the disks that the machine has now.
    fn is_base_of(&self, vm: &VmView, folder: &Path) -> bool {
        let notes = vm
            .snapshots
            .iter()
            .any(|known| known.name == self.changes && known.changes_only && known.taken);
        let same = self.disks.len() == vm.disks.len()
            && self
                .disks
                .iter()
                .zip(&vm.disks)
                .all(|(old, now)| old.from == place(now) && old.size_bytes == now.size_bytes);
        notes && same && self.disks.iter().all(|disk| disk.is_whole(folder))
    }
}

fn place(disk: &proto::admin::LeaseView) -> String {
    format!("{}:{}", disk.volume, disk.path)
}

/// Does it.
///
/// # Errors
/// What the node refused, or the file system here.
pub async fn run(c: &Context, args: BackupArgs) -> Result<ExitCode, CliError> {
    let began = Instant::now();
    std::fs::create_dir_all(&args.to)?;
    let mut connection = c.connect().await?;
    let vm = find(&mut connection, &args.vm).await?;
    if vm.disks.is_empty() {
        return Err(CliError::Local(format!("{} has no disks", vm.name)));
    }
    let last = Manifest::last(&args.to, &vm.name);
    let base = last
        .as_ref()
        .filter(|last| !args.full && last.is_base_of(&vm, &args.to));
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let taken_at = output::utc(now.map_or(0, |now| now.as_millis() as u64));
    let digits: String = taken_at.chars().filter(char::is_ascii_digit).collect();
    // Two at once are two.
    let stamp = format!("{digits}{:03}", rand::random_range(0..1_000));
    let (changes, moment) = (format!("changes-{stamp}"), format!("backup-{stamp}"));
    let copying = async {
        // The notes begin first: what is written between the two is copied once more, and nothing is missed.
        snapshot::take(c, &mut connection, &vm.name, &changes, true).await?;
        let taken = snapshot::take_temporary(c, &mut connection, &vm.name, &moment).await?;
        let copy = Copy {
            folder: &args.to,
            vm: &vm,
            stamp: &stamp,
            moment: &moment,
            base,
        };
        let disks = copy.disks(&mut connection).await;
        disks.map(|disks| (disks, taken.quiesced))
    };
    let copied = tokio::select! {
        biased;
        copied = copying => copied,
        told = output::told_to_end() => {
            told.and(Err(CliError::Interrupted("the backup is given up".into())))
        }
    };
    let outcome = copied.and_then(|(disks, quiesced)| {
        let manifest = Manifest {
            version: VERSION,
            vm: vm.name.clone(),
            taken_at,
            quiesced,
            changes: changes.clone(),
            spec: vm.spec.clone().unwrap_or_default(),
            disks,
        };
        write_whole(&args.to, &format!("{}-{stamp}.json", vm.name), &manifest)?;
        Ok(manifest)
    });
    // What is of no use any more: the moment, and of the notes the old ones, or the new ones if nothing came of it.
    let notes = match &outcome {
        Ok(_) => last.as_ref().map(|last| last.changes.as_str()),
        Err(_) => Some(changes.as_str()),
    };
    if outcome.is_err() {
        remove_parts(&args.to, &format!("{}-{stamp}", vm.name));
    }
    let known = find(&mut connection, &vm.name).await.map(|vm| vm.snapshots);
    let known = known.unwrap_or_default();
    for name in notes.into_iter().chain([moment.as_str()]) {
        if known
            .iter()
            .any(|known| known.name == name && (known.changes_only || name == moment))
        {
            let action = SnapshotAction::Delete;
            snapshot::ask(c, &mut connection, &vm.name, action, name).await?;
        }
    }
    let manifest = outcome?;
    match c.output {
        Format::Json => output::json(&manifest)?,
        Format::Table => {
            let copied = manifest.disks.iter().map(|disk| disk.copied_bytes).sum();
            let what = match base {
                Some(base) => format!("what changed since {}", base.taken_at),
                None => "everything".to_owned(),
            };
            output::text(format!(
                "✔ {} backed up: {what}, {} in {}{}; {}",
                vm.name,
                output::bytes(copied),
                output::millis(began.elapsed().as_millis() as u64),
                snapshot::consistency(manifest.quiesced),
                args.to.join(format!("{}-{stamp}.json", vm.name)).display()
            ))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes a file that is there whole or not at all.
fn write_whole(folder: &Path, name: &str, manifest: &Manifest) -> Result<(), CliError> {
    let (new, path) = (folder.join(format!(".{name}.new")), folder.join(name));
    std::fs::write(&new, serde_json::to_vec_pretty(manifest)?)?;
    std::fs::File::open(&new)?.sync_all()?;
    std::fs::rename(&new, path)?;
    std::fs::File::open(folder)?.sync_all()?;
    Ok(())
}

fn remove_parts(folder: &Path, beginning: &str) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name
            .to_str()
            .is_some_and(|name| name.starts_with(beginning))
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// One backup.
struct Copy<'a> {
    folder: &'a Path,
    vm: &'a VmView,
    stamp: &'a str,
    /// The snapshot that is copied.
    moment: &'a str,
    base: Option<&'a Manifest>,
}

impl Copy<'_> {
    async fn disks(&self, connection: &mut Connection) -> Result<Vec<BackedUp>, CliError> {
        let mut copied = Vec::new();
        for (number, disk) in self.vm.disks.iter().enumerate() {
            let based_on = self.base.and_then(|base| base.disks.get(number));
            let based_on = based_on.map(|disk| disk.file.clone());
            let file = format!("{}-{}-disk{number}.qcow2", self.vm.name, self.stamp);
            let (send, parts) = mpsc::channel(16);
            let target = Target {
                path: self.folder.join(&file),
                size_bytes: disk.size_bytes,
                based_on: based_on.clone(),
            };
            let writing = tokio::task::spawn_blocking(move || target.write(parts));
            let read = self.disk(connection, number, disk.size_bytes, send).await;
            let written = writing.await.map_err(std::io::Error::other)?;
            // Where the file cannot be written its reader hears of that alone.
            let copied_bytes = written.map_err(|error| {
                CliError::Local(format!(
                    "cannot write {}: {error}",
                    self.folder.join(&file).display()
                ))
            })?;
            read?;
            copied.push(BackedUp {
                file,
                size_bytes: disk.size_bytes,
                from: place(disk),
                copied_bytes,
                based_on,
            });
        }
        Ok(copied)
    }

    /// Reads a disk to its end, from another node where the one that was asked is gone.
    async fn disk(
        &self,
        connection: &mut Connection,
        number: usize,
        size_bytes: u64,
        to: mpsc::Sender<VmBackupPart>,
    ) -> Result<(), CliError> {
        let bar = match output::interactive() {
            true => ProgressBar::new(size_bytes),
            false => ProgressBar::hidden(),
        };
        bar.set_style(
            ProgressStyle::with_template("{prefix}  {bar:20}  {percent:>3}%  {wide_msg}")
                .unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        bar.set_prefix(format!("{} disk {number}", self.vm.name));
        let since = self
            .base
            .map_or_else(String::new, |base| base.changes.clone());
        let mut request = VmBackupRequest {
            name: self.vm.name.clone(),
            snapshot: self.moment.to_owned(),
            since,
            disk: number as u32,
            offset: 0,
        };
        let began = Instant::now();
        let (mut copied_bytes, mut tries) = (0, 0);
        loop {
            let from = request.offset;
            let outcome = async {
                let parts = connection.api.vm_backup(request.clone()).await?;
                let mut parts = parts.into_inner();
                while let Some(part) = parts.message().await? {
                    if part.end {
                        return Ok(true);
                    }
                    request.offset = part.offset + u64::from(part.length);
                    copied_bytes += part.data.len() as u64;
                    bar.set_position(request.offset);
                    let ms = (began.elapsed().as_millis() as u64).max(1);
                    bar.set_message(format!("{}/s", output::bytes(copied_bytes * 1_000 / ms)));
                    if to.send(part).await.is_err() {
                        // It says itself why it takes no more.
                        return Ok(true);
                    }
                }
                Ok::<_, CliError>(false)
            };
            let outcome = outcome.await;
            tries = if request.offset > from { 0 } else { tries + 1 };
            match outcome {
                Err(error) if error.is_about_the_connection() && tries < TRIES_MAX => {
                    connection.open_again().await?;
                }
                // Whoever read it does so no more: its machine has moved, or it died.
                Ok(false) if tries < TRIES_MAX => tokio::time::sleep(TRY_PAUSE).await,
                Ok(false) => {
                    return Err(CliError::Local(format!(
                        "disk {number} of {} is read no further than {}",
                        self.vm.name,
                        output::bytes(request.offset)
                    )));
                }
                outcome => {
                    bar.finish_and_clear();
                    return outcome.map(drop);
                }
            }
        }
    }
}

/// A disk's file here.
struct Target {
    path: PathBuf,
    size_bytes: u64,
    based_on: Option<String>,
}

impl Target {
    /// Writes what comes; answers how much of it there was.
    fn write(self, mut parts: mpsc::Receiver<VmBackupPart>) -> std::io::Result<u64> {
        let options = StorageCreateOptions::new().filename(&self.path);
        let mut new = Qcow2::<File>::create_builder(File::create_open(options)?);
        let has_base = self.based_on.is_some();
        if let Some(base) = self.based_on {
            new = new.backing(base, "qcow2".into());
        }
        // Whole clusters are written: nothing is ever looked up in what it is based on.
        let image = new
            .size(self.size_bytes)
            .create_open(DenyImplicitOpenGate::default(), |file| {
                Ok(Qcow2::<File>::builder(file).backing(None).write(true))
            })?;
        let image = FormatAccess::new(image);
        let mut copied_bytes = 0;
        while let Some(part) = parts.blocking_recv() {
            if !part.data.is_empty() {
                image.write(&part.data[..], part.offset)?;
                copied_bytes += part.data.len() as u64;
            } else if has_base {
                image.write_zeroes(part.offset, part.length.into())?;
            }
        }
        image.flush()?;
        drop(image);
        std::fs::File::open(&self.path)?.sync_all()?;
        Ok(copied_bytes)
    }
}

/// Makes a machine from a backup.
///
/// # Errors
/// When it is none, or what the node refused.
pub async fn restore(c: &Context, args: RestoreArgs) -> Result<ExitCode, CliError> {
    let path = args.backup.canonicalize()?;
    let manifest = Manifest::read(&path)?;
    let folder = path.parent().unwrap_or(Path::new("/"));
    let name = args.name.unwrap_or_else(|| manifest.vm.clone());
    super::require_name(&name, "give one with --name")?;
    let mut spec = manifest.spec.clone();
    if name != manifest.vm {
        // The machine that it was may still be there.
        create::for_another(&mut spec);
    }
    let mut connection = c.connect().await?;
    if find(&mut connection, &name).await.is_ok() {
        return Err(CliError::Local(format!(
            "there is a machine {name}; give the new one another name: --name"
        )));
    }
    let files = manifest.disks.iter().enumerate().map(|(number, disk)| {
        let was_on = spec.disks.get(number).map(|disk| &disk.volume);
        let volume = args.volume.as_ref().or(was_on);
        (folder.join(&disk.file), volume.cloned().unwrap_or_default())
    });
    let disks = upload::disks(c, &mut connection, &name, files).await?;
    clone::take_disks(&mut spec, &disks);
    super::devices::keep_revision(&mut spec);
    clone::make(c, &mut connection, (&name, spec, !args.no_start), &disks).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(offset: u64, length: u32, value: u8) -> VmBackupPart {
        let data = match value {
            0 => Vec::new(),
            value => vec![value; length as usize],
        };
        VmBackupPart {
            offset,
            length,
            data,
            end: false,
        }
    }

    fn written(path: &Path, based_on: Option<&str>, parts: Vec<VmBackupPart>) {
        let target = Target {
            path: path.to_owned(),
            size_bytes: 4 << 20,
            based_on: based_on.map(str::to_owned),
        };
        let (send, receive) = mpsc::channel(parts.len());
        for part in parts {
            send.try_send(part).unwrap();
        }
        drop(send);
        target.write(receive).unwrap();
    }

    #[test]
    fn a_backup_of_what_changed_reads_as_a_whole_with_the_one_that_it_is_based_on() {
        let folder = tempfile::tempdir().unwrap();
        let (first, second) = (folder.path().join("a.qcow2"), folder.path().join("b.qcow2"));
        written(
            &first,
            None,
            vec![part(0, 1 << 20, 7), part(2 << 20, 1 << 20, 8)],
        );
        let block = 64 << 10;
        let changed = vec![part(u64::from(block), block, 9), part(2 << 20, block, 0)];
        written(&second, Some("a.qcow2"), changed);
        let gate = imago::PermissiveImplicitOpenGate::default();
        let image = Qcow2::<File>::builder_path(&second).open(gate).unwrap();
        let image = FormatAccess::new(image);
        let at = |offset: u64| {
            let mut byte = [0];
            image.read(&mut byte[..], offset).unwrap();
            byte[0]
        };
        let block = u64::from(block);
        let places = [0, block, 2 * block, 1 << 20, 2 << 20, (2 << 20) + block];
        assert_eq!(places.map(at), [7, 9, 7, 0, 0, 8]);
    }

    #[test]
    fn the_last_backup_is_a_base_only_where_its_notes_are_of_the_disks_that_there_are() {
        let folder = tempfile::tempdir().unwrap();
        let disk = BackedUp {
            file: "db-1-20261223-disk0.qcow2".into(),
            size_bytes: 512,
            from: "vol:db.raw".into(),
            copied_bytes: 0,
            based_on: None,
        };
        let manifest = |stamp: &str| Manifest {
            version: VERSION,
            vm: "db-1".into(),
            taken_at: stamp.into(),
            quiesced: None,
            changes: format!("changes-{stamp}"),
            spec: VmSpec::default(),
            disks: vec![disk.clone()],
        };
        for (name, stamp) in [("db-1-1", "1"), ("db-1-2", "2"), ("db-1-x-3", "3")] {
            write_whole(folder.path(), &format!("{name}.json"), &manifest(stamp)).unwrap();
        }
        std::fs::write(folder.path().join(&disk.file), "").unwrap();
        let last = Manifest::last(folder.path(), "db-1").unwrap();
        assert_eq!(last.taken_at, "2");
        assert_eq!(Manifest::last(folder.path(), "db"), None);
        let mut vm = VmView {
            disks: vec![proto::admin::LeaseView {
                volume: "vol".into(),
                path: "db.raw".into(),
                size_bytes: 512,
                ..Default::default()
            }],
            snapshots: vec![proto::admin::SnapshotView {
                name: "changes-2".into(),
                taken: true,
                changes_only: true,
                ..Default::default()
            }],
            ..VmView::default()
        };
        assert!(last.is_base_of(&vm, folder.path()));
        vm.disks[0].path = "db.m9.raw".into();
        assert!(!last.is_base_of(&vm, folder.path()), "it has moved");
    }
}
