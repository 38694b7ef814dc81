//! One host: a network namespace, and new control groups that contain all its processes.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clusterd::resources::host::cgroups::{Controller, Hierarchy, Version, hierarchies};
use host_util::testing::wait_until_blocking;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::chaos::network::{Namespace, Network};

/// The daemon's group inside the host's. The daemon puts its monitors below or beside it.
const DAEMON_GROUP: &str = "daemon";

pub struct Host {
    pub namespace: Namespace,
    cpu: Group,
    memory: Group,
}

impl Host {
    pub fn create(name: &str, address: IpAddr) -> anyhow::Result<Host> {
        let namespace = Namespace::make(name, address)?;
        namespace.join(Network::Storage)?;
        namespace.add_guest_bridge()?;
        Ok(Host {
            namespace,
            cpu: Group::create(name, Controller::Cpu)?,
            memory: Group::create(name, Controller::Memory)?,
        })
    }

    /// Returns the command prefix that runs a program on this host.
    pub fn prefix(&self) -> Vec<String> {
        let script = r#"echo $$ >"$1" && echo $$ >"$2" && shift 2 && exec "$@""#;
        let mut prefix = Vec::from(["sh", "-c", script, "sh"].map(String::from));
        for group in [&self.cpu, &self.memory] {
            prefix.push(format!(
                "{}/{DAEMON_GROUP}/cgroup.procs",
                group.path.display()
            ));
        }
        prefix.extend(self.namespace.prefix());
        prefix
    }

    /// Lists the processes whose name begins with `program`.
    pub fn processes(&self, program: &str) -> Vec<Pid> {
        let mut processes = self.cpu.processes();
        processes.retain(|pid| is_named(*pid, program));
        processes
    }

    /// Sets or removes a quota, in percent of one CPU.
    pub fn limit_cpu(&self, percent: Option<u32>) -> anyhow::Result<()> {
        // The default period is 100 ms.
        let quota_us = percent.map(|it| u64::from(it) * 1_000);
        self.cpu.limit("cpu.cfs_quota_us", "cpu.max", quota_us)
    }

    /// Leaves the host 1 MiB of free memory, or removes that limit.
    pub fn limit_memory(&self, is_limited: bool) -> anyhow::Result<()> {
        let usage = self.memory.file("memory.usage_in_bytes", "memory.current");
        let used_bytes: u64 = fs::read_to_string(usage)?.trim().parse()?;
        let bytes = is_limited.then_some(used_bytes + (1 << 20));
        self.memory
            .limit("memory.limit_in_bytes", "memory.max", bytes)
    }
}

/// Dropping a group kills its processes and removes it.
struct Group {
    path: PathBuf,
    version: Version,
}

impl Group {
    fn create(host: &str, controller: Controller) -> anyhow::Result<Group> {
        let offered = |group: &Path| read(group.join("cgroup.subtree_control"));
        let all = hierarchies(
            &read("/proc/self/mountinfo"),
            &read("/proc/self/cgroup"),
            offered,
        );
        let found = all
            .into_iter()
            .find(|it| it.controllers.contains(&controller));
        let Hierarchy { base, version, .. } = found.with_context(|| {
            format!(
                "the cgroup controller `{}` is not enabled",
                controller.as_str()
            )
        })?;
        let path = base.join(format!("baton-test-{}-{host}", std::process::id()));
        fs::create_dir_all(path.join(DAEMON_GROUP)).with_context(|| path.display().to_string())?;
        Ok(Group { path, version })
    }

    fn file(&self, v1: &str, v2: &str) -> PathBuf {
        self.path
            .join(if self.version == Version::V1 { v1 } else { v2 })
    }

    fn limit(&self, v1: &str, v2: &str, value: Option<u64>) -> anyhow::Result<()> {
        let text = match (value, self.version) {
            (Some(value), _) => value.to_string(),
            (None, Version::V1) => "-1".into(),
            (None, Version::V2) => "max".into(),
        };
        let file = self.file(v1, v2);
        fs::write(&file, text).with_context(|| file.display().to_string())
    }

    fn processes(&self) -> Vec<Pid> {
        let groups = tree(&self.path).into_iter();
        groups
            .flat_map(|group| read_pids(group.join("cgroup.procs")))
            .collect()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let removed = wait_until_blocking("the removal of a control group", || {
            signal(&self.processes(), Signal::SIGKILL);
            tree(&self.path).into_iter().try_for_each(fs::remove_dir)?;
            Ok(Some(()))
        });
        if let Err(error) = removed {
            eprintln!("{}: {error:#}", self.path.display());
        }
    }
}

/// Lists a directory and those below it, children first.
fn tree(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return Vec::new();
    };
    let below = entries.flatten().flat_map(|entry| tree(&entry.path()));
    below.chain([path.to_owned()]).collect()
}

/// A process or group may vanish at any time, and then reads as empty.
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn read_pids(path: impl AsRef<Path>) -> Vec<Pid> {
    let text = read(path);
    let numbers = text
        .split_whitespace()
        .filter_map(|it| it.parse::<i32>().ok());
    // A process in another PID namespace is listed as 0.
    numbers.filter(|pid| *pid > 0).map(Pid::from_raw).collect()
}

fn is_named(pid: Pid, program: &str) -> bool {
    read(format!("/proc/{pid}/comm")).starts_with(program)
}

pub fn signal(processes: &[Pid], signal: Signal) {
    for pid in processes {
        // The process may have exited already.
        let _ = kill(*pid, signal);
    }
}

/// Suspends or resumes processes.
pub fn suspend(processes: &[Pid], is_suspended: bool) {
    signal(
        processes,
        if is_suspended {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        },
    );
}
