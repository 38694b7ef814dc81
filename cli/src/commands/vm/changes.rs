//! Lists the differences between two VM configurations, and when each takes effect.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proto::admin::vm_spec::Boot;
use proto::admin::{VmSpec, VmView};
use serde::Serialize;
use serde_json::Value;

use super::devices::{describe_disk, describe_nic};
use crate::output;

/// Longer values, such as cloud-init data, are shown only by their size.
const SHOWN_MAX: usize = 60;

const SLOT_OF: &str = "slot of ";

/// One difference between two configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// A field, as `vm show -o yaml` calls it; or a disk or a network interface.
    pub what: String,
    pub from: Option<String>,
    pub to: Option<String>,
    /// Whether the change is pending until the VM's next start.
    pub at_next_start: bool,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |value: &String| {
            let is_device = self.what.starts_with("nic ") || self.what.starts_with("disk ");
            let is_long = value.len() > SHOWN_MAX && !is_device;
            if is_long || value.contains(char::is_control) {
                format!("({} bytes)", value.len())
            } else {
                value.clone()
            }
        };
        let [from, to] = [&self.from, &self.to].map(|it| it.as_ref().map_or("none".into(), shown));
        write!(f, "{}: {from} → {to}", self.what)
    }
}

/// Returns the specification including its pending changes.
pub(crate) fn desired_spec(vm: &VmView) -> VmSpec {
    vm.next.clone().or(vm.spec.clone()).unwrap_or_default()
}

fn fields(spec: &VmSpec) -> BTreeMap<String, String> {
    fn flatten(name: &str, value: &Value, into: &mut BTreeMap<String, String>) {
        let word = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        let words = match value {
            Value::Object(inner) => {
                return inner
                    .iter()
                    .for_each(|(name, value)| flatten(name, value, into));
            }
            Value::Null => String::new(),
            Value::Array(all) => all.iter().map(word).collect::<Vec<_>>().join(", "),
            one => word(one),
        };
        into.extend((!words.is_empty()).then(|| (name.to_owned(), words)));
    }
    let disks = spec.disks.iter().map(|disk| {
        (
            format!("disk {}:{}", disk.volume, disk.path),
            describe_disk(disk),
        )
    });
    let nics = spec
        .nics
        .iter()
        .map(|nic| (format!("nic {}", nic.mac), describe_nic(nic)));
    let first = spec
        .disks
        .first()
        .map(|disk| ("first disk".to_owned(), disk.path.clone()));
    let slots = spec.disks.iter().filter_map(|disk| {
        Some((
            format!("{SLOT_OF}{}:{}", disk.volume, disk.path),
            disk.slot?.to_string(),
        ))
    });
    let san = spec.san.iter().flat_map(super::san::fields);
    let mut fields = disks
        .chain(nics)
        .chain(first)
        .chain(slots)
        .chain(san)
        .collect();
    let rest = VmSpec {
        disks: Vec::new(),
        nics: Vec::new(),
        nic_slots: Vec::new(),
        san: None,
        ..spec.clone()
    };
    flatten("", &serde_json::json!(rest), &mut fields);
    fields
}

/// Lists the differences, all marked as pending.
pub fn between(before: &VmSpec, after: &VmSpec) -> Vec<Change> {
    let (before, after) = (fields(before), fields(after));
    let all: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changes = all.into_iter().map(|what| Change {
        what: what.clone(),
        from: before.get(what).cloned(),
        to: after.get(what).cloned(),
        at_next_start: true,
    });
    // A disk that is added or removed has a row of its own.
    let is_implied = |change: &Change| {
        change.what.starts_with(SLOT_OF) && (change.from.is_none() || change.to.is_none())
    };
    changes
        .filter(|change| change.from != change.to && !is_implied(change))
        .collect()
}

/// The changes of a request that returned `after`, with their status in `latest`. Other changes in `latest` are not the request's.
pub fn as_of(before: &VmView, after: &VmView, latest: &VmView) -> Vec<Change> {
    let now = latest.spec.as_ref().map(fields).unwrap_or_default();
    let mut changes = between(&desired_spec(before), &desired_spec(after));
    for change in &mut changes {
        change.at_next_start = now.get(&change.what) != change.to.as_ref()
            && !latest.hotplugging.contains(&change.what);
    }
    if before.balloon_mib != after.balloon_mib {
        let left =
            |vm: &VmView| (vm.balloon_mib != 0).then(|| format!("leaves {} MiB", vm.balloon_mib));
        changes.push(Change {
            what: "balloon".into(),
            from: left(before),
            to: left(after),
            at_next_start: false,
        });
    }
    changes
}

/// Formats the changes as a table, followed by the steps that remain.
pub(crate) fn describe(vm: &VmView, changes: &[Change], is_plan: bool) -> String {
    if changes.is_empty() {
        return format!("{} needs no changes", vm.name);
    }
    let is_unfinished = |change: &Change| !is_plan && vm.hotplugging.contains(&change.what);
    let row = |change: &Change| {
        vec![
            if change.at_next_start {
                "next start"
            } else if is_unfinished(change) {
                "in progress"
            } else {
                "now"
            }
            .to_owned(),
            change.to_string(),
        ]
    };
    let mut words = output::table_string(&["WHEN", "CHANGE"], changes.iter().map(row).collect());
    if changes.iter().any(Change::detaches) {
        words.push_str(
            "\nRemoving a disk does not delete its file; see: clusterctl volume files VOLUME",
        );
    }
    if changes
        .iter()
        .any(|it| is_unfinished(it) && it.from.is_some())
    {
        words.push_str("\nThe removal finishes when the guest releases the device, or at the next start; see: clusterctl vm show");
    }
    if !vm.node.is_empty() && changes.iter().any(|change| change.at_next_start) {
        let boot = vm.spec.as_ref().and_then(|it| it.boot.as_ref());
        let can_reboot = matches!(boot, Some(Boot::Disk(_)));
        let reboot = if can_reboot { "`vm reboot`, or " } else { "" };
        words += &format!(
            "\nTo apply pending changes, run {reboot}`vm stop` and `vm start`. A reboot inside the guest, a migration or a failover does not apply them."
        );
    }
    words
}

impl Change {
    /// Whether the change removes a disk.
    pub fn detaches(&self) -> bool {
        self.what.starts_with("disk ") && self.to.is_none()
    }
}

#[cfg(test)]
mod tests {
    use proto::admin::DiskSpec;

    use super::*;

    #[test]
    fn a_long_device_is_shown_in_full() {
        let options = "option, ".repeat(10);
        for what in ["nic 52:54:00:00:00:01", "disk a:boot.raw"] {
            let change = Change {
                what: what.into(),
                from: None,
                to: Some(options.clone()),
                at_next_start: false,
            };
            assert!(change.to_string().contains(&options));
        }
    }

    fn vm(disks: &[(&str, &str)]) -> VmView {
        let disks = disks.iter().map(|(volume, path)| DiskSpec {
            volume: (*volume).into(),
            path: (*path).into(),
            ..DiskSpec::default()
        });
        let spec = VmSpec {
            disks: disks.collect(),
            ..VmSpec::default()
        };
        VmView {
            spec: Some(spec),
            ..VmView::default()
        }
    }

    #[test]
    fn a_reboot_is_advised_only_for_a_vm_that_can_reboot() {
        let change = [Change {
            what: "memory_mib".into(),
            from: Some("64".into()),
            to: Some("128".into()),
            at_next_start: true,
        }];
        let mut vm = vm(&[]);
        vm.node = "n1".into();
        assert!(describe(&vm, &change, false).contains("run `vm stop` and"));
        vm.spec.as_mut().unwrap().boot = Some(Boot::Disk(Default::default()));
        assert!(describe(&vm, &change, false).contains("run `vm reboot`, or"));
    }

    #[test]
    fn concurrent_storage_move_is_not_listed() {
        let before = vm(&[("a", "boot.raw")]);
        let after = vm(&[("a", "boot.raw"), ("a", "data.raw")]);
        let latest = vm(&[("b", "boot.m7.raw"), ("a", "data.raw")]);
        let changes = as_of(&before, &after, &latest);
        let listed: Vec<_> = (changes.iter())
            .map(|change| (change.what.as_str(), change.at_next_start))
            .collect();
        assert_eq!(listed, [("disk a:data.raw", false)]);
    }
}
