//! A mock SCSI array with persistent reservations, for unmodified storage brokers. It needs a C compiler, but not root.
//!
//! ```text
//!  storage-broker ──► initiator.c ──── Unix socket ────► target.rs ──► reservations.rs
//!  on one host        fakes /dev/mock and its sysfs      in the test's process
//! ```
//!
//! Each host sees each LUN as a multipath device with two paths and sectors of 512 bytes. Linux LIO in `tests/san` is the
//! reference for its behavior.

mod reservations;
mod target;

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use self::reservations::{Failure, Nexus};
use self::target::{Link, Lun, Node, Target};
use crate::host;

const PATHS: usize = 2;
const SECTOR_BYTES: u64 = 512;
/// The major number that `initiator.c` gives to the devices.
const MAJOR: u32 = 4000;

/// A running array. A LUN's device is `/dev/mock/LUN` on every host, and also `/dev/mock/HOST/LUN`.
pub struct Array {
    target: Arc<Target>,
    hosts: Vec<String>,
    /// The sysfs files with the states of each host's paths.
    path_states: Vec<Vec<PathBuf>>,
    directory: TempDir,
}

/// The numbers of one host's writes, including zeroing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// Waiting on the host's paths.
    pub queued: u64,
    pub accepted: u64,
    /// Answered with RESERVATION CONFLICT.
    pub rejected: u64,
}

impl Array {
    /// Starts an array whose blank LUNs have these names and sizes in bytes.
    pub fn start(hosts: &[&str], luns: &[(&str, u64)]) -> Array {
        let directory = tempfile::Builder::new().prefix("array-").tempdir();
        let mut array = Array {
            target: Arc::default(),
            hosts: hosts.iter().map(ToString::to_string).collect(),
            path_states: vec![Vec::new(); hosts.len()],
            directory: directory.expect("a temporary directory"),
        };
        (array.target).with(|it| it.hosts.resize_with(hosts.len(), Default::default));
        for (name, size_bytes) in luns {
            array.add_lun(name, *size_bytes).expect("the LUN's files");
        }
        let source = array.file("initiator.c");
        fs::write(&source, include_str!("array/initiator.c")).expect("the initiator's source");
        host::run(
            Command::new("cc")
                .args(["-shared", "-fPIC", "-o"])
                .args([array.file("initiator.so"), source])
                .args(["-ldl", "-pthread"]),
        );
        array.listen();
        array
    }

    /// Returns the environment that makes a storage broker run on `host`.
    pub fn environment(&self, host: &str) -> [(&'static str, PathBuf); 2] {
        [
            ("LD_PRELOAD", self.file("initiator.so")),
            ("MOCK_ARRAY_HOST", self.file(host)),
        ]
    }

    /// Returns a directory with the programs in `original`, whose storage broker runs on `host`.
    pub fn programs(&self, host: &str, original: &Path) -> io::Result<PathBuf> {
        let directory = self.file(host).join("bin");
        fs::create_dir(&directory)?;
        for name in ["clusterd", "vmm"] {
            symlink(original.join(name), directory.join(name))?;
        }
        let variables = self.environment(host);
        let variables = variables.map(|(name, path)| format!("{name}='{}'", path.display()));
        let (variables, original) = (variables.join(" "), original.display());
        let script = format!("#!/bin/sh\n{variables} exec '{original}/storage-broker' \"$@\"\n");
        let wrapper = directory.join("storage-broker");
        fs::write(&wrapper, script)?;
        fs::set_permissions(wrapper, Permissions::from_mode(0o755))?;
        Ok(directory)
    }

    /// Hangs the host's paths at its next write at or beyond an offset. The host sees no error: its I/O queues, and its
    /// reservation commands time out.
    pub fn hang_at_write(&self, host: &str, offset_min: u64) {
        self.set_link(host, Link::HangsAtWrite { offset_min }, "running");
    }

    /// Hangs the host's paths at once, and marks them as offline.
    pub fn cut(&self, host: &str) {
        self.set_link(host, Link::Hung, "offline");
    }

    /// Restores the host's paths. The queued commands meet the reservation as it is now.
    pub fn release(&self, host: &str) {
        self.set_link(host, Link::Up, "running");
    }

    /// Refuses the host's writes with RESERVATION CONFLICT, although it stays registered.
    pub fn refuse_writes(&self, host: &str) {
        self.set_link(host, Link::RefusesWrites, "running");
    }

    /// Fails the host's next `io_setup`, as at `fs.aio-max-nr`. Returns a file that exists until then.
    pub fn refuse_aio(&self, host: &str) -> PathBuf {
        let marker = self.file(host).join("refuse-aio");
        fs::write(&marker, "").expect("the host's directory");
        marker
    }

    /// Exchanges the contents of the first two LUNs, as when an administrator reuses a LUN number.
    pub fn swap_luns(&self) {
        self.target.with(|state| {
            let (first, others) = state.luns.split_at_mut(1);
            std::mem::swap(&mut first[0].file, &mut others[0].file);
        });
    }

    /// Makes the host log in again, which keeps its registrations.
    pub fn reconnect(&self, host: &str) {
        self.raise_attention(self.index_of(host), Failure::NEXUS_LOST);
    }

    /// Gives each of the host's paths a new session ID. Its registrations stay with the former sessions, so it must
    /// register again. As on LIO, preempting them later, as after a restart of its broker, locks the new sessions out.
    pub fn new_login(&self, host: &str) {
        let host = self.index_of(host);
        self.target.with(|state| {
            for lun in &mut state.luns {
                (0..PATHS).for_each(|path| lun.reservations.new_login(Nexus { host, path }));
            }
        });
    }

    /// Takes all but the host's first path offline, until [`Array::restore_all_paths`].
    pub fn keep_one_path(&self, host: &str) {
        (self.target).with(|it| it.hosts[self.index_of(host)].has_one_path = true);
        self.release(host);
    }

    pub fn restore_all_paths(&self, host: &str) {
        (self.target).with(|it| it.hosts[self.index_of(host)].has_one_path = false);
        self.release(host);
    }

    /// Sends the commands for the host's second paths to this LUN, while sysfs still shows the former identifiers.
    pub fn remap_second_paths(&self, host: &str, lun: &str) {
        let (host, lun) = (self.index_of(host), self.lun_index(lun));
        self.target.with(|state| {
            for node in state.nodes.values_mut() {
                if (node.host, node.path) == (host, Some(1)) {
                    node.lun = lun;
                }
            }
        });
    }

    /// Makes a LUN accept registrations, but no reservation.
    pub fn refuse_reservations(&self, lun: &str) {
        let lun = self.lun_index(lun);
        (self.target).with(|it| it.luns[lun].reservations.refuses_reserve = true);
    }

    /// Enlarges a LUN, and rescans it on one host.
    pub fn grow(&self, host: &str, lun: &str, size_bytes: u64) -> io::Result<()> {
        let index = self.lun_index(lun);
        self.target.with(|state| {
            state.luns[index].size_bytes = size_bytes;
            state.luns[index].file.set_len(size_bytes)
        })?;
        let node = self.file(host).join("dev/mock").join(lun);
        File::options().write(true).open(node)?.set_len(size_bytes)
    }

    /// Lists the key of each of a LUN's registrations.
    pub fn keys(&self, lun: &str) -> Vec<u64> {
        let lun = self.lun_index(lun);
        (self.target).with(|it| it.luns[lun].reservations.listed().collect())
    }

    /// Restarts the array, which keeps only the persistent reservations.
    pub fn restart(&self) {
        (self.target).with(|it| it.luns.iter_mut().for_each(|it| it.reservations.restart()));
        (0..self.hosts.len()).for_each(|host| self.raise_attention(host, Failure::POWERED_ON));
    }

    /// Delays writes after the array has accepted them, so that they can land after a preempt.
    pub fn set_write_delay(&self, delay: Duration) {
        self.target.with(|it| it.write_delay = delay);
    }

    /// Returns the file that was created for a LUN's data.
    pub fn contents(&self, lun: &str) -> PathBuf {
        self.file(&format!("{lun}.data"))
    }

    pub fn writes(&self, host: &str) -> Writes {
        self.target.with(|it| it.hosts[self.index_of(host)].writes)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn index_of(&self, host: &str) -> usize {
        let found = self.hosts.iter().position(|it| it == host);
        found.expect("a host of the array")
    }

    fn lun_index(&self, name: &str) -> usize {
        let found = (self.target).with(|it| it.luns.iter().position(|lun| lun.name == name));
        found.expect("a LUN of the array")
    }

    fn set_link(&self, host: &str, link: Link, path_state: &str) {
        let (host, new) = (self.index_of(host), self.file("state.new"));
        self.target.with(|state| {
            state.hosts[host].link = link;
            for (at, file) in self.path_states[host].iter().enumerate() {
                let is_removed = state.hosts[host].has_one_path && !at.is_multiple_of(PATHS);
                let path_state = if is_removed { "offline" } else { path_state };
                let replaced = fs::write(&new, path_state).and_then(|()| fs::rename(&new, file));
                replaced.expect("a path's state");
            }
        });
    }

    fn raise_attention(&self, host: usize, attention: Failure) {
        self.target.with(|state| {
            for lun in &mut state.luns {
                let attentions = (0..PATHS).map(|path| (Nexus { host, path }, attention));
                lun.reservations.attentions.extend(attentions);
            }
        });
    }

    fn listen(&self) {
        let listener = UnixListener::bind(self.file("target.sock")).expect("the array's socket");
        let target = self.target.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if target.with(|it| it.is_stopped) {
                    return;
                }
                let target = target.clone();
                // An error means that the broker has exited.
                std::thread::spawn(move || target.serve(stream));
            }
        });
    }

    fn add_lun(&mut self, name: &str, size_bytes: u64) -> io::Result<()> {
        let file = File::create_new(self.contents(name))?;
        file.set_len(size_bytes)?;
        let lun = self.target.with(|state| {
            state.luns.push(Lun {
                name: name.to_owned(),
                file,
                size_bytes,
                reservations: Default::default(),
            });
            state.luns.len() - 1
        });
        (0..self.hosts.len()).try_for_each(|host| self.attach(host, lun, name, size_bytes))
    }

    /// Creates a LUN's device nodes and sysfs entries on one host.
    fn attach(&mut self, host: usize, lun: usize, name: &str, size_bytes: u64) -> io::Result<()> {
        let root = self.file(&self.hosts[host]);
        let add_node = |name: &str, path| {
            let node = root.join("dev").join(name);
            write(&node, "")?;
            let file = File::options().write(true).open(node)?;
            file.set_len(size_bytes)?;
            file.set_permissions(Permissions::from_mode(0o1600))?;
            let minor = file.metadata()?.ino() as u32;
            (self.target).with(|it| it.nodes.insert(minor, Node { host, lun, path }));
            io::Result::Ok(minor)
        };
        let minor = add_node(&format!("mock/{name}"), None)?;
        let aliases = root.join("dev/mock").join(&self.hosts[host]);
        fs::create_dir_all(&aliases)?;
        symlink(format!("../{name}"), aliases.join(name))?;

        let sysfs = root.join(format!("sys/dev/block/{MAJOR}:{minor}"));
        let id = format!("{:x}", identifier(lun));
        write(&sysfs.join("dm/uuid"), &format!("mpath-3{id}"))?;
        let sectors = size_bytes / SECTOR_BYTES;
        write(&sysfs.join("size"), &sectors.to_string())?;
        for path in 0..PATHS {
            let disk = format!("mock-{name}-{path}");
            add_node(&disk, Some(path))?;
            let device = sysfs.join("slaves").join(disk).join("device");
            fs::create_dir_all(device.join("scsi_disk"))?;
            write(&device.join("wwid"), &format!("naa.{id}"))?;
            write(&device.join("state"), "running")?;
            self.path_states[host].push(device.join("state"));
        }
        Ok(())
    }
}

impl Drop for Array {
    fn drop(&mut self) {
        self.target.with(|it| it.is_stopped = true);
        // This wakes the listener, if it has started.
        let _ = UnixStream::connect(self.file("target.sock"));
    }
}

/// Returns a LUN's NAA identifier.
fn identifier(lun: usize) -> u128 {
    (0x600_1405 << 100) | lun as u128
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, text)
}
