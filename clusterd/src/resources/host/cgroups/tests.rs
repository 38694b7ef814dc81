//! Tests the detection of cgroup layouts, and the limits that are written.

use super::*;

const HYBRID_MOUNTS: &str = "\
31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct
35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
39 31 0:36 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids
40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw";

const HYBRID_GROUPS: &str = "\
9:name=systemd:/system.slice/clusterd.service
8:pids:/
4:memory:/system.slice/clusterd.service
1:cpu,cpuacct:/system.slice
0::/system.slice/clusterd.service";

fn none(_: &Path) -> String {
    String::new()
}

fn found(mounts: &str, groups: &str, offered: &str) -> Vec<(Version, Vec<&'static str>, String)> {
    hierarchies(mounts, groups, |_| offered.to_owned())
        .into_iter()
        .map(|hierarchy| {
            let controllers = hierarchy.controllers.iter();
            (
                hierarchy.version,
                controllers.map(|controller| controller.as_str()).collect(),
                hierarchy.base.display().to_string(),
            )
        })
        .collect()
}

#[test]
fn v1_groups_are_children_of_ours() {
    let expected = vec![
        (
            Version::V1,
            vec!["cpu"],
            "/sys/fs/cgroup/cpu,cpuacct/system.slice".to_owned(),
        ),
        (
            Version::V1,
            vec!["memory"],
            "/sys/fs/cgroup/memory/system.slice/clusterd.service".to_owned(),
        ),
        (Version::V1, vec!["pids"], "/sys/fs/cgroup/pids".to_owned()),
    ];
    assert_eq!(found(HYBRID_MOUNTS, HYBRID_GROUPS, ""), expected);
}

#[test]
fn v2_groups_are_siblings_of_ours() {
    let mounts = "30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate";
    for (own, base) in [
        (
            "0::/system.slice/clusterd.service/daemon",
            "/sys/fs/cgroup/system.slice/clusterd.service",
        ),
        (
            "0::/system.slice/clusterd.service",
            "/sys/fs/cgroup/system.slice",
        ),
        // A container that sees its own group as the root.
        ("0::/", "/sys/fs/cgroup"),
    ] {
        assert_eq!(
            found(mounts, own, "cpuset cpu io memory pids\n"),
            [(Version::V2, vec!["memory", "cpu", "pids"], base.to_owned())],
            "{own}"
        );
    }
    assert!(found(mounts, "0::/", "io").is_empty());
}

#[test]
fn v2_provides_controllers_that_v1_lacks() {
    let mounts = "35 31 0:32 / /c/memory rw - cgroup cgroup rw,memory\n41 31 0:38 / /c/unified rw - cgroup2 cgroup2 rw";
    let groups = "4:memory:/a\n0::/b";
    let expected = vec![
        (Version::V1, vec!["memory"], "/c/memory/a".to_owned()),
        (Version::V2, vec!["cpu"], "/c/unified".to_owned()),
    ];
    assert_eq!(found(mounts, groups, "cpu memory"), expected);
}

#[test]
fn groups_stay_within_a_partial_mount() {
    let mounts = "35 31 0:32 /docker/x /c/memory ro - cgroup cgroup rw,memory";
    for (own, base) in [
        ("4:memory:/docker/x/inner", "/c/memory/inner"),
        ("4:memory:/docker/x", "/c/memory"),
        ("4:memory:/elsewhere", "/c/memory"),
        ("4:memory:/docker/x/../y", "/c/memory"),
    ] {
        assert_eq!(
            found(mounts, own, ""),
            [(Version::V1, vec!["memory"], base.to_owned())],
            "{own}"
        );
    }
    assert!(hierarchies("", "", none).is_empty());
    assert!(hierarchies("no - line", "no line", none).is_empty());
}

#[test]
fn memory_limit_exceeds_guest_memory() {
    let small = limits(64, 1);
    assert_eq!(small.memory_bytes, (64 + 512) << 20);
    assert_eq!(cpu_weight(&limits(64, 256)), 256 * cpu_weight(&small));
    assert_eq!(small.tasks, 2_048);
    assert_eq!(limits(16 << 10, 8).memory_bytes, (16 + 2) << 30);
    assert_eq!(limits(u64::MAX, u32::MAX).memory_bytes, u64::MAX);
}

fn in_folder(version: Version, base: &Path) -> Groups {
    let hierarchy = Hierarchy {
        version,
        controllers: BTreeSet::from([Controller::Memory, Controller::Cpu]),
        base: base.to_owned(),
    };
    Groups::new(vec![hierarchy], Path::new("/var/lib/baton"))
}

#[test]
fn each_version_has_its_own_files() {
    for (version, expected) in [
        (
            Version::V1,
            vec![
                ("memory.limit_in_bytes", "603979776"),
                ("cpu.shares", "64"),
                ("cgroup.procs", "77"),
            ],
        ),
        (
            Version::V2,
            vec![
                ("memory.max", "603979776"),
                ("cpu.weight", "64"),
                ("cgroup.procs", "77"),
                ("../cgroup.subtree_control", "+memory +cpu"),
                ("../../cgroup.subtree_control", "+memory +cpu"),
                ("../../../cgroup.subtree_control", "+memory +cpu"),
            ],
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let groups = in_folder(version, folder.path());
        let measures = groups.make("vm-1-t-2", &limits(64, 2));
        let applied: Vec<(&str, bool)> = measures
            .iter()
            .map(|measure| (measure.name.as_str(), measure.applied))
            .collect();
        assert_eq!(
            applied,
            [
                ("memory-limit", true),
                ("cpu-limit", true),
                ("tasks-limit", false)
            ],
            "{measures:?}"
        );
        groups.join("vm-1-t-2", 77).unwrap();
        let group = groups.group(&groups.hierarchies[0], "vm-1-t-2");
        assert!(!group.join("cpu.max").exists() && !group.join("cpu.cfs_quota_us").exists());
        for (file, value) in expected {
            let written = std::fs::read_to_string(group.join(file)).unwrap();
            assert_eq!(written, value, "{file}");
        }
    }
}

#[test]
fn failed_group_is_only_a_missing_measure() {
    let groups = in_folder(Version::V1, Path::new("/nowhere/at/all"));
    let measures = groups.make("vm-1-t-2", &limits(64, 2));
    assert!(measures.iter().all(|measure| !measure.applied));
    assert!(measures[0].detail.contains("/nowhere"), "{measures:?}");
    groups.join("vm-1-t-2", 77).unwrap();
    assert!(groups.remove("vm-1-t-2"));
}

#[test]
fn sweep_removes_empty_parents() {
    let folder = tempfile::tempdir().unwrap();
    let groups = in_folder(Version::V1, folder.path());
    for name in ["a", "b"] {
        let group = groups.group(&groups.hierarchies[0], name);
        std::fs::create_dir_all(group).unwrap();
    }
    assert!(groups.remove("a"));
    groups.sweep();
    assert!(std::fs::read_dir(folder.path()).unwrap().next().is_none());
}

#[test]
fn membership_is_read_from_proc() {
    let groups = in_folder(Version::V1, Path::new("/c/memory"));
    let line = format!("4:memory:/own/baton/{}/vm-a\n1:cpu:/", groups.key);
    assert_eq!(groups.holds("a", Controller::Memory, &line), Some(true));
    assert_eq!(groups.holds("b", Controller::Memory, &line), Some(false));
    assert_eq!(groups.holds("a", Controller::Cpu, &line), Some(false));
    assert_eq!(groups.holds("a", Controller::Pids, &line), None);
}
