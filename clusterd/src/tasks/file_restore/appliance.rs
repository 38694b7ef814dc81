//! Starts the disposable VM, and lists and reads files in it. One file system is mounted at a time.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::process::Command;
use tokio::task::JoinSet;
use vm_backup::DiskReader;

use super::Error;
use super::backup_disk::BackupDisk;
use super::guestfish::{Guestfish, Reply};
use super::path::{self, GuestPath};

/// libguestfs keeps its appliance here, in a directory for each user. Unlike `/tmp`, it is not in memory.
const CACHE: &str = "/var/tmp";
const DIRECTORY_PREFIX: &str = "baton-files-";
const MEMORY_MIB: &str = "768";
/// The first start also builds the appliance, and the CPU may be emulated.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// A mount replays the file system's journal.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// Each file system costs several commands, and the guest decides how many there are.
const FILE_SYSTEMS_MAX: usize = 256;
/// The longest label of NTFS and Btrfs.
const LABEL_BYTES_MAX: usize = 256;
const PAGE_ENTRIES: usize = 500;
/// Half of the largest reply that libguestfs guarantees.
const CHUNK_BYTES: u64 = 1 << 20;

/// The conditions under which a node runs the appliance.
#[derive(Clone, Copy)]
pub(crate) struct Host {
    pub(crate) uid: Option<u32>,
    pub(crate) has_kvm: bool,
}

#[derive(Clone)]
pub(crate) struct FileSystem {
    pub(crate) device: String,
    pub(crate) format: String,
    pub(crate) label: String,
    pub(crate) size_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    Directory,
    Link,
    Other,
    #[default]
    Unreadable,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) size_bytes: u64,
    pub(crate) modified_at_ms: u64,
}

/// A path that exists in a file system.
#[derive(Clone)]
pub(crate) struct File {
    pub(crate) device: String,
    pub(crate) path: GuestPath,
    pub(crate) size_bytes: u64,
}

pub(crate) struct Appliance {
    guestfish: Guestfish,
    pub(super) file_systems: Vec<FileSystem>,
    mounted: Option<String>,
    _servers: JoinSet<()>,
}

impl Appliance {
    pub(super) async fn start(host: Host, disks: Vec<DiskReader>) -> Result<Appliance, Error> {
        let failed = |error: std::io::Error| Error::Appliance(format!("{CACHE}: {error}"));
        let _ = host_util::spawn_blocking(remove_abandoned_directories).await;
        // The directory is removed after the start, so that a crash cannot leave the overlays' data behind.
        let directory = (tempfile::Builder::new().prefix(DIRECTORY_PREFIX))
            .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
            .tempdir_in(CACHE)
            .map_err(failed)?;
        let (mut servers, mut addresses) = (JoinSet::new(), Vec::new());
        for (number, disk) in disks.into_iter().enumerate() {
            let socket = directory.path().join(format!("disk{number}"));
            servers.spawn(serve(UnixListener::bind(&socket).map_err(failed)?, disk));
            chown(&socket, host.uid, None).map_err(failed)?;
            addresses.push(format!("server:unix:{}", socket.display()));
        }
        chown(directory.path(), host.uid, None).map_err(failed)?;
        let mut guestfish = Guestfish::spawn(command(host, directory.path()))?;
        for address in &addresses {
            let options = ["", "readonly:true", "format:raw", "protocol:nbd", address];
            let options = options.map(str::as_bytes);
            let added = guestfish.run("add-drive", &options, COMMAND_TIMEOUT).await;
            added?.map_err(Error::Appliance)?;
        }
        let started = guestfish.run("run", &[], START_TIMEOUT).await?;
        started.map_err(Error::Appliance)?;
        drop(directory);
        let mut appliance = Appliance {
            guestfish,
            file_systems: Vec::new(),
            mounted: None,
            _servers: servers,
        };
        appliance.find_file_systems().await?;
        Ok(appliance)
    }

    /// Runs a command. A damaged file system can crash the appliance's kernel, which is an error and no mere failure.
    async fn run(&mut self, name: &'static str, arguments: &[&[u8]]) -> Result<Reply, Error> {
        let reply = self.guestfish.run(name, arguments, COMMAND_TIMEOUT).await?;
        if let Err(reason) = &reply {
            let answer = self.guestfish.run("ping-daemon", &[], COMMAND_TIMEOUT);
            (answer.await?).map_err(|_| Error::Appliance(reason.clone()))?;
        }
        Ok(reply)
    }

    async fn find_file_systems(&mut self) -> Result<(), Error> {
        let listed = self.run("list-filesystems", &[]).await?;
        let listed = listed.map_err(Error::Appliance)?;
        let listed = String::from_utf8_lossy(&listed);
        for line in listed.lines().take(FILE_SYSTEMS_MAX) {
            let Some((device, format)) = line.rsplit_once(": ").filter(|it| it.1 != "swap") else {
                continue;
            };
            let argument = [device.as_bytes()];
            let label = self.run("vfs-label", &argument).await?.unwrap_or_default();
            let size = self.run("blockdev-getsize64", &argument).await?;
            let size = String::from_utf8(size.unwrap_or_default()).unwrap_or_default();
            self.file_systems.push(FileSystem {
                device: path::encode(device.as_bytes()),
                format: path::encode(format.as_bytes()),
                label: parse_label(&label),
                size_bytes: size.trim().parse().unwrap_or_default(),
            });
        }
        Ok(())
    }

    async fn mount(&mut self, device: &str) -> Result<(), Error> {
        if self.mounted.as_deref() == Some(device) {
            return Ok(());
        }
        if self.mounted.take().is_some() {
            (self.run("umount-all", &[]).await?).map_err(Error::Appliance)?;
        }
        let mounted = self.run("mount-ro", &[&path::decode(device), b"/"]).await?;
        mounted.map_err(|reason| Error::Mount {
            device: device.to_owned(),
            reason,
        })?;
        self.mounted = Some(device.to_owned());
        Ok(())
    }

    /// Finds a path in the file system with that device or label or, without one, in the only one that has it.
    pub(crate) async fn find(
        &mut self,
        file_system: &str,
        path: &GuestPath,
        kind: Kind,
    ) -> Result<File, Error> {
        let is_candidate = |it: &&FileSystem| match file_system {
            "" => it.format != "unknown",
            name => it.device == name || it.label == name,
        };
        let candidates = self.file_systems.iter().filter(is_candidate);
        let devices: Vec<_> = candidates.map(|it| it.device.clone()).collect();
        let (mut found, mut failure) = (Vec::new(), None);
        for device in &devices {
            match self.stat(device, path).await {
                Ok(entry) => found.extend(entry.map(|entry| (device.clone(), entry))),
                Err(error @ (Error::Mount { .. } | Error::Unreadable { .. })) => {
                    failure = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        let text = path.to_string();
        match (&found[..], failure) {
            ([(device, entry)], _) if entry.kind == kind => Ok(File {
                device: device.clone(),
                path: path.clone(),
                size_bytes: entry.size_bytes,
            }),
            ([_], _) => Err(Error::WrongKind {
                path: text,
                expected: match kind {
                    Kind::Directory => "directory",
                    _ => "regular file",
                },
            }),
            ([], Some(failure)) => Err(failure),
            ([], None) if devices.is_empty() => Err(Error::NoFileSystem(match file_system {
                "" => "of a known format".into(),
                name => user_text::escape::line(name),
            })),
            ([], None) => Err(Error::NoFile {
                path: text,
                place: devices.join(", "),
            }),
            (several, _) => {
                let devices: Vec<_> = several.iter().map(|(device, _)| &**device).collect();
                Err(Error::Ambiguous(devices.join(", ")))
            }
        }
    }

    /// Follows symbolic links. The appliance resolves them under the mount point, so they cannot leave it.
    async fn stat(&mut self, device: &str, path: &GuestPath) -> Result<Option<Entry>, Error> {
        const ABSENT: [&str; 2] = ["No such file or directory", "Not a directory"];
        self.mount(device).await?;
        match self.run("statns", &[&path.bytes()]).await? {
            Ok(status) => Ok(Some(parse_status(&status))),
            Err(reason) if ABSENT.iter().any(|it| reason.ends_with(it)) => Ok(None),
            Err(reason) => Err(unreadable(path, reason)),
        }
    }

    /// Lists the entries after the name `after`, and returns whether more follow.
    pub(crate) async fn list(
        &mut self,
        directory: &File,
        after: &str,
    ) -> Result<(Vec<Entry>, bool), Error> {
        self.mount(&directory.device).await?;
        let listed = self.run("ls0", &[&directory.path.bytes(), b"-"]).await?;
        let listed = listed.map_err(|reason| unreadable(&directory.path, reason))?;
        let names = first_names(&listed, &path::decode(after));
        let mut entries = Vec::new();
        for name in names.iter().take(PAGE_ENTRIES) {
            let status = match directory.path.clone().join(name.to_vec()) {
                Ok(path) => self.run("lstatns", &[&path.bytes()]).await?.ok(),
                Err(_) => None,
            };
            entries.push(Entry {
                name: path::encode(name),
                ..status.as_deref().map(parse_status).unwrap_or_default()
            });
        }
        Ok((entries, names.len() > PAGE_ENTRIES))
    }

    /// Reads the next chunk of a file. Unlike `download`, `pread` never takes a path for one of the appliance's devices.
    pub(crate) async fn read(&mut self, file: &File, offset: u64) -> Result<Vec<u8>, Error> {
        self.mount(&file.device).await?;
        let length = CHUNK_BYTES.min(file.size_bytes - offset);
        let (path, count, start) = (file.path.bytes(), length.to_string(), offset.to_string());
        let arguments = [&path[..], count.as_bytes(), start.as_bytes()];
        let data = self.run("pread", &arguments).await?;
        let data = data.map_err(|reason| unreadable(&file.path, reason))?;
        match data.len() as u64 {
            read if read > length || (read == 0 && length > 0) => {
                Err(unreadable(&file.path, "its size is wrong".into()))
            }
            _ => Ok(data),
        }
    }
}

fn unreadable(path: &GuestPath, reason: String) -> Error {
    let path = path.to_string();
    Error::Unreadable { path, reason }
}

/// Removes the directories of daemons that died while an appliance was starting.
fn remove_abandoned_directories() {
    for entry in std::fs::read_dir(CACHE).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|it| it.modified()).ok();
        let age = modified.and_then(|it| it.elapsed().ok());
        let is_ours = (entry.file_name().to_string_lossy()).starts_with(DIRECTORY_PREFIX);
        if is_ours && age > Some(2 * START_TIMEOUT) {
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

fn command(host: Host, directory: &Path) -> Command {
    let mut command = Command::new("guestfish");
    command.arg("--no-progress-bars").env_clear();
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.envs(["HOME", "TMPDIR", "XDG_RUNTIME_DIR"].map(|name| (name, directory)));
    command.current_dir("/").envs([
        ("LIBGUESTFS_BACKEND", "direct"),
        ("LIBGUESTFS_CACHEDIR", CACHE),
        ("LIBGUESTFS_MEMSIZE", MEMORY_MIB),
    ]);
    if !host.has_kvm {
        command.env("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg");
    }
    if let Some(uid) = host.uid {
        let kvm_group = std::fs::metadata("/dev/kvm").map(|device| device.gid());
        let group = kvm_group.ok().filter(|gid| host.has_kvm && *gid != 0);
        command.uid(uid).gid(group.unwrap_or(uid));
    }
    command
}

/// Serves a disk to `qemu-img`, which creates the overlay, and then to QEMU.
async fn serve(listener: UnixListener, disk: DiskReader) {
    let exports = [nbd::Export {
        name: String::new(),
        disk: Arc::new(BackupDisk::new(disk)),
        read_only: true,
    }];
    while let Ok((stream, _)) = listener.accept().await {
        if let Err(error) = nbd::serve_child(stream, &exports).await {
            tracing::debug!(%error, "the appliance's connection to a backup has ended");
        }
    }
}

/// Parses the output of `vfs-label`, whose length the guest decides.
fn parse_label(output: &[u8]) -> String {
    path::encode(output[..output.len().min(LABEL_BYTES_MAX)].trim_ascii_end())
}

/// Returns a page of the names in the output of `ls0`, and one more if there is another page. The guest decides how
/// many names there are, so no others are kept.
fn first_names<'o>(output: &'o [u8], after: &[u8]) -> BTreeSet<&'o [u8]> {
    let mut names = BTreeSet::new();
    for name in output.split(|byte| *byte == 0).filter(|it| *it > after) {
        names.insert(name);
        if names.len() > PAGE_ENTRIES + 1 {
            names.pop_last();
        }
    }
    names
}

/// Parses the `name: number` lines of `statns`.
fn parse_status(output: &[u8]) -> Entry {
    let output = String::from_utf8_lossy(output);
    let field = |name: &str| {
        let mut fields = output.lines().filter_map(|line| line.split_once(": "));
        let value = fields.find(|(field, _)| *field == name);
        value.and_then(|(_, value)| value.parse::<u64>().ok())
    };
    Entry {
        name: String::new(),
        kind: match field("st_mode").map(|mode| mode as u32 & libc::S_IFMT) {
            Some(libc::S_IFREG) => Kind::File,
            Some(libc::S_IFDIR) => Kind::Directory,
            Some(libc::S_IFLNK) => Kind::Link,
            Some(_) => Kind::Other,
            None => Kind::Unreadable,
        },
        size_bytes: field("st_size").unwrap_or_default(),
        // RFC 3339 ends with the year 9999.
        modified_at_ms: (field("st_mtime_sec").filter(|seconds| *seconds < 253_402_300_800))
            .map_or(0, |seconds| seconds * 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_bounded() {
        assert_eq!(parse_label(b"root\n"), "root");
        assert_eq!(parse_label(&[b'x'; 5_000]), "x".repeat(LABEL_BYTES_MAX));
    }

    #[test]
    fn a_large_directory_yields_one_page_of_names() {
        let names: Vec<String> = (0..2_000).rev().map(|it| format!("{it:04}")).collect();
        let output = names.join("\0") + "\0";
        let page = first_names(output.as_bytes(), b"0009");
        let expected: Vec<String> = (10..=10 + PAGE_ENTRIES)
            .map(|it| format!("{it:04}"))
            .collect();
        assert!(page.into_iter().eq(expected.iter().map(String::as_bytes)));
        assert_eq!(first_names(output.as_bytes(), b"1997").len(), 2);
    }
}
