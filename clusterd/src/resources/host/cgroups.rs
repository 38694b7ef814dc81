//! Gives each monitor its own control group with limits, in every hierarchy that has a required controller.
//!
//! ```text
//!  v1  <mount>/<clusterd's group>/baton/<data directory>/vm-<folder>
//!  v2  <mount>/<parent of clusterd's group>/baton/<data directory>/vm-<folder>
//! ```
//! In v2, a group that delegates controllers cannot contain processes, so the monitors' groups are siblings of
//! clusterd's (`DelegateSubgroup=` keeps them inside the unit). v1 has no such rule, so they are children, and
//! clusterd's limits apply to them too. The hierarchies are detected at each daemon start. On a host that mounts both
//! versions, each controller is in one of them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use proto::machine_file::Measure;

#[cfg(test)]
mod tests;

/// The minimum allowance in bytes beyond guest memory: for code, buffers, KVM's page tables, and disk and migration
/// I/O.
const MEMORY_BESIDE_MIN: u64 = 512 << 20;
/// A large guest's allowance is its memory divided by this.
const MEMORY_BESIDE_SHARE: u64 = 8;
/// The CPU weight of one vCPU. With 256 vCPUs, it stays below v2's maximum of 10,000.
const WEIGHT_PER_VCPU: u64 = 32;
/// The accounting period for CPU time.
const PERIOD_US: u64 = 100_000;
/// Allows one thread per vCPU and the runtime's 512 blocking threads, with a margin.
const TASKS_MAX: u32 = 2_048;
/// The parent of all Baton's groups.
const FOLDER: &str = "baton";

/// A cgroup controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    Memory,
    Cpu,
    /// Processes and threads.
    Pids,
}

impl Controller {
    const ALL: [Controller; 3] = [Controller::Memory, Controller::Cpu, Controller::Pids];

    /// Returns the kernel's name for the controller.
    pub fn as_str(self) -> &'static str {
        match self {
            Controller::Memory => "memory",
            Controller::Cpu => "cpu",
            Controller::Pids => "pids",
        }
    }

    /// Returns the name of the corresponding confinement measure.
    pub fn measure(self) -> &'static str {
        match self {
            Controller::Memory => "memory-limit",
            Controller::Cpu => "cpu-limit",
            Controller::Pids => "tasks-limit",
        }
    }

    /// Reverses [`Controller::measure`].
    pub fn of_measure(measure: &str) -> Option<Controller> {
        Controller::ALL
            .into_iter()
            .find(|controller| controller.measure() == measure)
    }
}

/// The version of the cgroup interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// A separate hierarchy for each controller.
    V1,
    /// One unified hierarchy.
    V2,
}

/// A mounted hierarchy with controllers that we want.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hierarchy {
    pub version: Version,
    /// The controllers that monitors use in this hierarchy.
    pub controllers: BTreeSet<Controller>,
    /// The group in which `baton` is created.
    pub base: PathBuf,
}

/// A monitor's resource limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Includes the guest's memory.
    pub memory_bytes: u64,
    /// The CPU time that its vCPUs can use in each period, microseconds, scaled by the VM's CPU weight. It sets the group's
    /// weight. A quota would slow down migrations, and stop the vCPUs whenever one had used it up.
    pub cpu_us: u64,
    /// Processes and threads.
    pub tasks: u32,
}

/// Computes a monitor's limits from the size of its guest.
pub fn limits(memory_mib: u64, vcpus: u32) -> Limits {
    let guest = memory_mib.saturating_mul(1 << 20);
    let beside = MEMORY_BESIDE_MIN.max(guest / MEMORY_BESIDE_SHARE);
    Limits {
        memory_bytes: guest.saturating_add(beside),
        cpu_us: u64::from(vcpus) * PERIOD_US,
        tasks: TASKS_MAX,
    }
}

fn cpu_weight(limits: &Limits) -> u64 {
    // v1 accepts no less than 2, and v2 no more than 10,000.
    (limits.cpu_us.saturating_mul(WEIGHT_PER_VCPU) / PERIOD_US).clamp(2, 10_000)
}

/// Returns the control files to write, with their values.
fn settings(
    version: Version,
    controller: Controller,
    limits: &Limits,
) -> Vec<(&'static str, String)> {
    match (version, controller) {
        (Version::V1, Controller::Memory) => {
            vec![("memory.limit_in_bytes", limits.memory_bytes.to_string())]
        }
        (Version::V2, Controller::Memory) => {
            vec![("memory.max", limits.memory_bytes.to_string())]
        }
        (Version::V1, Controller::Cpu) => vec![("cpu.shares", cpu_weight(limits).to_string())],
        (Version::V2, Controller::Cpu) => {
            vec![("cpu.weight", cpu_weight(limits).to_string())]
        }
        (_, Controller::Pids) => vec![("pids.max", limits.tasks.to_string())],
    }
}

/// Describes a limit for `node check`.
fn in_words(controller: Controller, limits: &Limits) -> String {
    match controller {
        Controller::Memory => format!("{} MiB", limits.memory_bytes >> 20),
        Controller::Cpu => format!("CPU weight {}", cpu_weight(limits)),
        Controller::Pids => format!("{} threads", limits.tasks),
    }
}

/// A cgroup mount, as `/proc/self/mountinfo` has it.
struct Mount<'t> {
    version: Version,
    /// The part of the hierarchy that is mounted.
    root: &'t str,
    point: PathBuf,
    /// In v1, these include the controllers.
    options: Vec<&'t str>,
}

fn mount(line: &str) -> Option<Mount<'_>> {
    let (before, after) = line.split_once(" - ")?;
    let mut before = before.split(' ').skip(3);
    let (root, point) = (before.next()?, before.next()?);
    let mut after = after.split(' ');
    let version = match after.next()? {
        "cgroup" => Version::V1,
        "cgroup2" => Version::V2,
        _ => return None,
    };
    Some(Mount {
        version,
        root,
        // The kernel escapes spaces.
        point: PathBuf::from(point.replace("\\040", " ")),
        options: after.nth(1).unwrap_or_default().split(',').collect(),
    })
}

/// Our own group in a hierarchy, from `/proc/self/cgroup`: `number:controllers:path`, with 0 and none for v2.
fn own_group(groups: &str, of: impl Fn(&str, &str) -> bool) -> Option<&str> {
    groups.lines().find_map(|line| {
        let (number, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        of(number, controllers).then_some(path)
    })
}

/// A group's directory under a mount that shows only what is below `root`.
fn directory(mount: &Mount<'_>, group: &str) -> PathBuf {
    let below = group
        .strip_prefix(mount.root.trim_end_matches('/'))
        .unwrap_or_default();
    match below.trim_start_matches('/') {
        // Never follow `..` out of the mount.
        "" => mount.point.clone(),
        below if below.split('/').any(|part| part == "..") => mount.point.clone(),
        below => mount.point.join(below),
    }
}

/// Finds the hierarchies with the controllers that we want. `mounts` is `/proc/self/mountinfo`, `groups`
/// `/proc/self/cgroup`; `offered` reads a v2 group's `cgroup.controllers`.
pub fn hierarchies(
    mounts: &str,
    groups: &str,
    offered: impl Fn(&Path) -> String,
) -> Vec<Hierarchy> {
    let mounts: Vec<Mount<'_>> = mounts.lines().filter_map(mount).collect();
    let mut found: Vec<Hierarchy> = Vec::new();
    let mut wanted = BTreeSet::from(Controller::ALL);
    for mount in mounts.iter().filter(|mount| mount.version == Version::V1) {
        let here: BTreeSet<Controller> = wanted
            .iter()
            .copied()
            .filter(|controller| mount.options.contains(&controller.as_str()))
            .collect();
        let Some(first) = here.first() else { continue };
        let own = own_group(groups, |_, controllers| {
            controllers.split(',').any(|name| name == first.as_str())
        });
        let Some(own) = own else { continue };
        wanted.retain(|controller| !here.contains(controller));
        found.push(Hierarchy {
            version: Version::V1,
            base: directory(mount, own),
            controllers: here,
        });
    }
    let unified = mounts.iter().find(|mount| mount.version == Version::V2);
    if let Some(mount) = unified
        && let Some(own) = own_group(groups, |number, controllers| {
            number == "0" && controllers.is_empty()
        })
    {
        let own = directory(mount, own);
        let base = match own.parent() {
            Some(parent) if own != mount.point => parent.to_owned(),
            _ => own,
        };
        let offered = offered(&base);
        let here: BTreeSet<Controller> = wanted
            .into_iter()
            .filter(|controller| {
                offered
                    .split_whitespace()
                    .any(|name| name == controller.as_str())
            })
            .collect();
        if !here.is_empty() {
            found.push(Hierarchy {
                version: Version::V2,
                controllers: here,
                base,
            });
        }
    }
    found
}

/// The groups of one node's monitors.
#[derive(Clone, Debug)]
pub struct Groups {
    hierarchies: Vec<Hierarchy>,
    /// The node's directory below [`FOLDER`].
    key: String,
}

impl Groups {
    /// Detects this host's hierarchies, for the node with this data directory.
    pub fn of_host(data_dir: &Path) -> Groups {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let found = hierarchies(
            &read("/proc/self/mountinfo"),
            &read("/proc/self/cgroup"),
            |group| std::fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default(),
        );
        Groups::new(found, data_dir)
    }

    pub fn new(hierarchies: Vec<Hierarchy>, data_dir: &Path) -> Groups {
        use std::os::unix::ffi::OsStrExt;
        // Tests and development clusters run several nodes on one host.
        let key = xxhash_rust::xxh3::xxh3_64(data_dir.as_os_str().as_bytes());
        Groups {
            hierarchies,
            key: format!("{key:016x}"),
        }
    }

    fn folder(&self, hierarchy: &Hierarchy) -> PathBuf {
        hierarchy.base.join(FOLDER).join(&self.key)
    }

    fn group(&self, hierarchy: &Hierarchy, name: &str) -> PathBuf {
        self.folder(hierarchy).join(group_name(name))
    }

    /// Creates the groups of the monitor `name` and sets their limits. Returns a measure for every controller, even a
    /// missing one.
    pub fn make(&self, name: &str, limits: &Limits) -> Vec<Measure> {
        let mut measures = Vec::new();
        for controller in Controller::ALL {
            let holder = self
                .hierarchies
                .iter()
                .find(|hierarchy| hierarchy.controllers.contains(&controller));
            let set = match holder {
                None => Err(format!(
                    "this host has no cgroup controller `{}`; boot with it enabled (cgroup_enable={0}), or delegate it to clusterd's unit (Delegate=yes)",
                    controller.as_str()
                )),
                Some(hierarchy) => self
                    .limit(hierarchy, name, controller, limits)
                    .map_err(|error| error.to_string()),
            };
            measures.push(match set {
                Ok(detail) => Measure::applied(controller.measure(), detail),
                Err(why) => Measure::missing(controller.measure(), why),
            });
        }
        measures
    }

    fn limit(
        &self,
        hierarchy: &Hierarchy,
        name: &str,
        controller: Controller,
        limits: &Limits,
    ) -> Result<String, LimitError> {
        let group = self.group(hierarchy, name);
        let failed = |path: &Path, error| LimitError {
            path: path.to_owned(),
            error,
        };
        let folder = self.folder(hierarchy);
        let above = [hierarchy.base.clone(), hierarchy.base.join(FOLDER), folder];
        for (level, path) in above.iter().enumerate() {
            if level > 0 {
                make_directory(path).map_err(|error| failed(path, error))?;
            }
            if hierarchy.version == Version::V2 {
                hand_down(path, &hierarchy.controllers).map_err(|error| failed(path, error))?;
            }
        }
        make_directory(&group).map_err(|error| failed(&group, error))?;
        for (file, value) in settings(hierarchy.version, controller, limits) {
            let file = group.join(file);
            std::fs::write(&file, value).map_err(|error| failed(&file, error))?;
        }
        Ok(format!(
            "{}, set in {}",
            in_words(controller, limits),
            group.display()
        ))
    }

    /// Adds a process to every group of the monitor `name`.
    ///
    /// A failure in one group does not affect the others.
    pub fn join(&self, name: &str, pid: u32) -> Result<(), JoinError> {
        let mut failed = None;
        for hierarchy in &self.hierarchies {
            let group = self.group(hierarchy, name);
            if !group.is_dir() {
                // The group's measure already reports that it could not be created.
                continue;
            }
            if let Err(source) = std::fs::write(group.join("cgroup.procs"), pid.to_string()) {
                failed = Some(JoinError { pid, group, source });
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// Checks in the text of `/proc/<pid>/cgroup` that a process is in the group of the monitor `name`. Returns `None`
    /// if the host lacks the controller.
    pub fn holds(&self, name: &str, controller: Controller, groups: &str) -> Option<bool> {
        let hierarchy = self
            .hierarchies
            .iter()
            .find(|hierarchy| hierarchy.controllers.contains(&controller))?;
        let of = |number: &str, controllers: &str| match hierarchy.version {
            Version::V1 => controllers
                .split(',')
                .any(|name| name == controller.as_str()),
            Version::V2 => number == "0" && controllers.is_empty(),
        };
        let end = format!("/{FOLDER}/{}/{}", self.key, group_name(name));
        Some(own_group(groups, of).is_some_and(|path| path.ends_with(&end)))
    }

    /// Removes the groups of the monitor `name`. Returns `false` while any is in use.
    pub fn remove(&self, name: &str) -> bool {
        let mut gone = true;
        for hierarchy in &self.hierarchies {
            gone &= remove_directory(&self.group(hierarchy, name));
        }
        gone
    }

    /// Removes this node's empty groups, and their parents if those become empty.
    pub fn sweep(&self) {
        for hierarchy in &self.hierarchies {
            let folder = self.folder(hierarchy);
            for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    remove_directory(&entry.path());
                }
            }
            remove_directory(&folder);
            // This fails harmlessly if another node on this host has groups there.
            remove_directory(&hierarchy.base.join(FOLDER));
        }
    }

    /// Describes each controller's location, or why it is unavailable.
    pub fn in_words(&self) -> Vec<(Controller, Result<String, String>)> {
        Controller::ALL
            .into_iter()
            .map(|controller| {
                let holder = self
                    .hierarchies
                    .iter()
                    .find(|hierarchy| hierarchy.controllers.contains(&controller));
                let availability = match holder {
                    None => Err("no cgroup hierarchy on this host has the controller".to_owned()),
                    Some(hierarchy) => may_write(&hierarchy.base).map(|()| {
                        let version = match hierarchy.version {
                            Version::V1 => "v1",
                            Version::V2 => "v2",
                        };
                        format!("cgroup {version}, below {}", hierarchy.base.display())
                    }),
                };
                (controller, availability)
            })
            .collect()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot add process {pid} to the control group {}: {source}", group.display())]
pub struct JoinError {
    pid: u32,
    group: PathBuf,
    source: io::Error,
}

#[derive(Debug, thiserror::Error)]
#[error("{}: {error}{}", path.display(), advice(error))]
struct LimitError {
    path: PathBuf,
    error: io::Error,
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; run clusterd as root, or delegate its cgroup to it (Delegate=yes)"
        }
        io::ErrorKind::ReadOnlyFilesystem => "; mount the cgroup file systems writable",
        io::ErrorKind::ResourceBusy => {
            "; run clusterd in its own subgroup (DelegateSubgroup=daemon)"
        }
        _ => "",
    }
}

fn group_name(folder: &str) -> String {
    format!("vm-{folder}")
}

fn may_write(directory: &Path) -> Result<(), String> {
    nix::unistd::access(directory, nix::unistd::AccessFlags::W_OK)
        .map_err(|error| format!("cannot write to {}: {error}", directory.display()))
}

fn make_directory(path: &Path) -> io::Result<()> {
    match std::fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Returns whether the directory is gone.
fn remove_directory(path: &Path) -> bool {
    match std::fs::remove_dir(path) {
        Ok(()) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Enables controllers for the children of a v2 group.
fn hand_down(group: &Path, controllers: &BTreeSet<Controller>) -> io::Result<()> {
    let file = group.join("cgroup.subtree_control");
    let handed = std::fs::read_to_string(&file).unwrap_or_default();
    let missing: Vec<String> = controllers
        .iter()
        .filter(|controller| {
            !handed
                .split_whitespace()
                .any(|name| name == controller.as_str())
        })
        .map(|controller| format!("+{}", controller.as_str()))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    std::fs::write(&file, missing.join(" "))
}
