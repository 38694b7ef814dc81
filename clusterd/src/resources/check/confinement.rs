//! Checks which confinement this host supports, and compares each monitor's reported confinement with the kernel's
//! view.

use proto::machine_file::Measure;
use proto::monitor as wire;

use super::Finding;
use crate::base::option_types::UidRange;
use crate::resources::host::cgroups::{Controller, Groups};
use crate::resources::host::process;

/// The confinement that this host supports.
#[derive(Clone, Debug)]
pub struct Possible {
    pub is_root: bool,
    /// The uids for monitors.
    pub uids: UidRange,
    /// Other users and containers with uids in that range.
    pub uids_of: Vec<String>,
    /// Whether monitors can have PID namespaces.
    pub namespace: Result<(), String>,
    /// The location of each cgroup controller, or the reason that it is unavailable.
    pub limits: Vec<(Controller, Result<String, String>)>,
}

/// Reports missing support as warnings, because VMs run without it.
pub(super) fn possible(possible: &Possible) -> Vec<Finding> {
    let named = |measure: &str| format!("confine: {measure}");
    let as_root = "run clusterd as root; monitors drop the privileges that they do not need";
    let uid = if possible.is_root && !possible.uids_of.is_empty() {
        Finding::warning(
            named("uid"),
            format!("{} overlaps {}", possible.uids, possible.uids_of.join(", ")),
            "give monitors an unused uid range: change monitor-uids in clusterd.toml, or the other range in /etc/subuid",
        )
    } else if possible.is_root {
        Finding::ok(named("uid"), format!("one per VM, from {}", possible.uids))
    } else {
        Finding::warning(
            named("uid"),
            "clusterd does not run as root: all monitors share its user, so a compromised one could stop the others",
            as_root,
        )
    };
    let namespace = match &possible.namespace {
        Ok(()) => Finding::ok(named("processes"), "one PID namespace per monitor"),
        Err(why) => Finding::warning(named("processes"), why.as_str(), as_root),
    };
    let limits = possible.limits.iter().map(|(controller, place)| {
        let name = named(controller.measure());
        match place {
            Ok(place) => Finding::ok(name, place.as_str()),
            Err(why) => Finding::warning(
                name,
                why.as_str(),
                format!(
                    "run clusterd as root, from the packaged systemd unit (Delegate=yes), on a host with the cgroup controller `{}`",
                    controller.as_str()
                ),
            ),
        }
    });
    [uid, namespace].into_iter().chain(limits).collect()
}

/// The kernel's view of a monitor's process.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// `/proc/<pid>/status`.
    pub status: String,
    /// `/proc/<pid>/task/*/status`.
    pub threads: Vec<String>,
    /// `/proc/<pid>/cgroup`.
    pub groups: String,
    /// The monitor's QEMU and swtpm.
    pub children: Vec<Seen>,
}

impl Seen {
    /// Reads the process's entries in `/proc`.
    pub fn of(pid: u32) -> Seen {
        let read = |path: std::path::PathBuf| std::fs::read_to_string(path).unwrap_or_default();
        let folder = std::path::PathBuf::from(format!("/proc/{pid}"));
        let threads = std::fs::read_dir(folder.join("task"));
        Seen {
            status: read(folder.join("status")),
            threads: threads
                .into_iter()
                .flatten()
                .flatten()
                .map(|thread| read(thread.path().join("status")))
                .filter(|status| !status.is_empty())
                .collect(),
            groups: read(folder.join("cgroup")),
            children: process::children(pid).into_iter().map(Seen::of).collect(),
        }
    }
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| {
        let (field, value) = line.split_once(':')?;
        (field == name).then_some(value.trim())
    })
}

/// Returns the kernel's evidence against a measure that the monitor reports as applied.
fn contradiction(measure: &str, folder: &str, groups: &Groups, seen: &Seen) -> Option<String> {
    // A process can rename itself, so a claim about one child is checked against all.
    if let Some((_, measure)) = measure.split_once(": ") {
        return seen
            .children
            .iter()
            .find_map(|child| contradiction(measure, folder, groups, child));
    }
    let status = |name: &str| field(&seen.status, name);
    match measure {
        // The real, effective, saved and file system uids.
        "uid" => status("Uid")?
            .split_whitespace()
            .any(|uid| uid == "0")
            .then(|| "its process is still root".to_owned()),
        "capabilities" => ["CapPrm", "CapEff", "CapAmb"]
            .into_iter()
            .filter_map(|set| Some((set, status(set)?)))
            .find(|(_, held)| held.bytes().any(|digit| digit != b'0'))
            .map(|(set, held)| format!("its process has {set} {held}")),
        "no-new-privileges" => {
            (status("NoNewPrivs")? != "1").then(|| "its process may gain privileges".to_owned())
        }
        "processes" => (status("NSpid")?.split_whitespace().count() < 2)
            .then(|| "its process is in this host's PID namespace".to_owned()),
        "seccomp" => {
            let bare: Vec<&str> = seen
                .threads
                .iter()
                .filter(|thread| field(thread, "Seccomp").is_some_and(|mode| mode != "2"))
                .filter_map(|thread| field(thread, "Name"))
                .collect();
            (!bare.is_empty())
                .then(|| format!("threads without a seccomp filter: {}", bare.join(", ")))
        }
        _ if seen.groups.is_empty() => None,
        _ => {
            let controller = Controller::of_measure(measure)?;
            let mut all = std::iter::once(seen)
                .chain(&seen.children)
                .filter(|one| !one.groups.is_empty());
            all.any(|one| groups.holds(folder, controller, &one.groups) == Some(false))
                .then(|| "its process is not in its control group".to_owned())
        }
    }
}

/// Verifies a monitor's reported measures against the kernel's view. `folder` is the name of the monitor's directory.
pub fn measures(
    reported: &[wire::Measure],
    folder: &str,
    groups: &Groups,
    seen: &Seen,
) -> Vec<Measure> {
    if reported.is_empty() {
        return vec![Measure::missing(
            "confinement",
            "this monitor is from a release without confinement; migrate or restart its VM",
        )];
    }
    let mut measures: Vec<Measure> = Vec::new();
    for measure in reported {
        // The daemon and the monitor may both report a measure.
        if let Some(known) = measures.iter_mut().find(|known| known.name == measure.name) {
            if known.applied && !measure.applied {
                known.applied = false;
                known.detail = measure.detail.clone();
            }
            continue;
        }
        let against = measure
            .applied
            .then(|| contradiction(&measure.name, folder, groups, seen))
            .flatten();
        measures.push(match against {
            None => Measure {
                name: measure.name.clone(),
                applied: measure.applied,
                detail: measure.detail.clone(),
            },
            Some(why) => Measure::missing(
                &measure.name,
                format!("{why}; expected: {}", measure.detail),
            ),
        });
    }
    measures
}

/// Summarizes the confinement of all monitors.
pub(super) fn monitors<'m>(of_each: impl Iterator<Item = &'m [Measure]>) -> Finding {
    let name = "monitors";
    let (mut all, mut lacking) = (0, 0);
    let mut missing: Vec<&str> = Vec::new();
    for measures in of_each {
        all += 1;
        let lacks = measures.iter().filter(|measure| !measure.applied);
        lacking += u32::from(lacks.clone().next().is_some());
        missing.extend(lacks.map(|measure| measure.name.as_str()));
    }
    missing.sort_unstable();
    missing.dedup();
    match (all, lacking) {
        (0, _) => Finding::ok(name, "none running"),
        (all, 0) => Finding::ok(name, format!("{all} running, all fully confined")),
        (all, lacking) => Finding::warning(
            name,
            format!(
                "{lacking} of {all} are not fully confined: {}",
                missing.join(", ")
            ),
            "see each monitor's results for the cause; after you fix the host, restart or migrate the VM to apply the change",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::State;
    use super::*;
    use std::path::Path;

    const CONFINED: &str = "Name:\tvmm\nUid:\t805306369\t805306369\t805306369\t805306369\nNSpid:\t4711\t1\nCapPrm:\t0000000000000000\nCapEff:\t0000000000000000\nNoNewPrivs:\t1\nSeccomp:\t2\n";
    const ROOT: &str = "Name:\tvmm\nUid:\t0\t0\t0\t0\nNSpid:\t4711\nCapPrm:\t000001ffffffffff\nCapEff:\t000001ffffffffff\nNoNewPrivs:\t0\nSeccomp:\t0\n";

    fn reported_measure(name: &str, applied: bool) -> wire::Measure {
        wire::Measure {
            name: name.into(),
            applied,
            detail: "as told".into(),
        }
    }

    fn seen(status: &str) -> Seen {
        Seen {
            status: status.into(),
            threads: vec![status.into(), CONFINED.into()],
            groups: "4:memory:/elsewhere".into(),
            children: Default::default(),
        }
    }

    #[test]
    fn kernel_view_overrides_monitor_report() {
        let groups = Groups::new(Vec::new(), Path::new("/d"));
        let names = [
            "uid",
            "capabilities",
            "no-new-privileges",
            "processes",
            "seccomp",
        ];
        let all: Vec<wire::Measure> = names
            .iter()
            .map(|name| reported_measure(name, true))
            .collect();
        for (status, applied) in [(CONFINED, true), (ROOT, false), ("", true)] {
            let measures = measures(&all, "vm-1", &groups, &seen(status));
            for measure in &measures[..4] {
                assert_eq!(measure.applied, applied, "{measure:?}");
            }
            assert_eq!(measures.len(), names.len());
        }
        let bare = measures(&all, "vm-1", &groups, &seen(ROOT));
        assert!(bare[4].detail.contains("seccomp filter: vmm"), "{bare:?}");
    }

    #[test]
    fn measure_needs_all_reports_to_agree() {
        let groups = Groups::new(Vec::new(), Path::new("/d"));
        let twice = [
            reported_measure("uid", true),
            reported_measure("uid", false),
            reported_measure("mounts", true),
        ];
        let measures_of =
            |reported: &[wire::Measure]| measures(reported, "vm-1", &groups, &seen(CONFINED));
        let found = measures_of(&twice);
        assert_eq!(found.len(), 2);
        assert!(!found[0].applied && found[1].applied);
        let silent = measures_of(&[]);
        assert!(!silent[0].applied, "{silent:?}");
        let all = [found, silent];
        let summary = monitors(all.iter().map(Vec::as_slice));
        assert_eq!(summary.state, State::Warning);
        assert!(summary.detail.contains("2 of 2"), "{summary:?}");
        assert_eq!(monitors(std::iter::empty()).state, State::Ok);
    }

    #[test]
    fn missing_host_support_only_warns() {
        let nothing = Possible {
            is_root: false,
            uids: crate::base::option_types::MONITOR_UIDS,
            uids_of: Vec::new(),
            namespace: Err("EPERM".into()),
            limits: vec![(Controller::Memory, Err("read-only".into()))],
        };
        let findings = possible(&nothing);
        assert_eq!(findings.len(), 3);
        for finding in findings {
            assert_eq!(finding.state, State::Warning, "{finding:?}");
            assert!(!finding.advice.is_empty());
        }
    }
}
