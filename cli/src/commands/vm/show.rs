//! Formats a VM for `vm show`.

use proto::admin::vm_spec::Boot;
use proto::admin::{LeaseState, VmSpec, VmState, VmView};

use super::changes;
use super::devices::describe_nic;
use crate::output;

/// Names the kind of guest that a VM runs.
pub(super) fn guest_kind(spec: &VmSpec) -> String {
    match &spec.boot {
        Some(Boot::SelfCheck(_)) => {
            "the self-checking test guest, which overwrites its first disk".to_owned()
        }
        Some(Boot::Linux(_)) => "a directly booted Linux kernel".to_owned(),
        Some(Boot::Disk(pc)) => {
            format!("an operating system, booted by {} firmware", pc.firmware())
        }
        None => "a guest that this release of clusterctl does not know".to_owned(),
    }
}

pub(super) fn describe(vm: &VmView) -> String {
    let mut lines = vec![
        format!(
            "{}  {}{}",
            vm.name,
            vm.state(),
            if vm.node.is_empty() {
                String::new()
            } else {
                format!(" on {}", vm.node)
            }
        ),
        format!(
            "size         {}, {} MiB",
            output::counted(vm.vcpus, "vCPU"),
            vm.memory_mib
        ),
        format!(
            "ownership    token t{} since entry {} ({}), should be {}",
            vm.token, vm.since_index, vm.cause, vm.desired
        ),
    ];
    lines.extend((vm.spec.iter()).map(|spec| format!("guest        {}", guest_kind(spec))));
    let tags = vm.spec.as_ref().map_or(&[][..], |spec| &spec.tags);
    if !tags.is_empty() {
        lines.push(format!("tags         {}", tags.join(", ")));
    }
    if let Some(policy) = vm.spec.as_ref().and_then(|spec| spec.scheduling.as_ref()) {
        lines.push(format!(
            "scheduling   {}",
            super::scheduling::describe(policy)
        ));
    }
    if vm.spec.as_ref().is_some_and(|spec| spec.protected()) {
        lines.push("protected    from deletion".to_owned());
    }
    let notes = vm.spec.as_ref().map_or("", |spec| spec.notes());
    for (number, line) in notes.trim_end().lines().enumerate() {
        let label = if number == 0 { "notes" } else { "" };
        lines.push(format!("{label:13}{line}"));
    }
    if !vm.held.is_empty() {
        lines.push(format!("held         {}", vm.held));
    }
    if vm.state() == VmState::Waiting {
        lines.push(format!(
            "waiting      for the reason, see: clusterctl why vm/{}",
            vm.name
        ));
    }
    if !vm.memory_on.is_empty() {
        lines.push(format!(
            "post-copy    part of its memory is still on {}",
            vm.memory_on
        ));
    }
    if let Some(cluster) = &vm.replica_of {
        lines.push(format!("replica of   a VM in {cluster}"));
    }
    if let Some(cause) = &vm.impaired {
        lines.push(format!("impaired     {cause}"));
    }
    if !vm.storage_says.is_empty() {
        lines.push(format!("storage      {}", vm.storage_says));
    }
    for state in [&vm.preparing, &vm.unprepared] {
        if !state.is_empty() {
            lines.push(format!("disk files   {state}"));
        }
    }
    let from_images = super::image_disks::describe(vm).into_iter();
    lines.extend(from_images.map(|line| format!("image        {line}")));
    if !vm.retrying.is_empty() {
        lines.push(format!("retrying     {}", vm.retrying));
    }
    if !vm.could_not.is_empty() {
        lines.push(format!("failed       {}", vm.could_not));
    }
    lines.extend(
        vm.warnings
            .iter()
            .map(|text| format!("warning      {text}")),
    );
    lines.extend(hardware(vm));
    let specs = serde_json::json!([vm.spec, vm.next]).to_string();
    if specs.contains(proto::HIDDEN_TEXT) {
        lines.push(format!("user data    {}", proto::HIDDEN_TEXT));
    }
    if let (Some(now), Some(next)) = (&vm.spec, &vm.next) {
        let pending = changes::between(now, next).into_iter();
        lines.extend(pending.map(|change| {
            if vm.hotplugging.contains(&change.what) {
                format!("hot-plugging {change}")
            } else {
                format!("next start   {change}")
            }
        }));
    }
    if !vm.hotplug_failure.is_empty() {
        lines.push(format!("not added    {}", vm.hotplug_failure));
    }
    if !vm.resumes_from.is_empty() {
        lines.push(format!(
            "resumes      from the memory of snapshot {} at the next start",
            vm.resumes_from
        ));
    }
    let shown = vm.snapshots.iter().filter(|known| !known.changes_only);
    let snapshots: Vec<&str> = shown.map(|known| known.name.as_str()).collect();
    if !snapshots.is_empty() {
        lines.push(format!("snapshots    {}", snapshots.join(", ")));
    }
    if !vm.reverts_to.is_empty() {
        lines.push(format!(
            "reverts      to snapshot {} at the next start",
            vm.reverts_to
        ));
    }
    if let Some(migration) = &vm.migration {
        lines.push(format!(
            "migration    {} → {}: {} {}",
            migration.from,
            migration.to,
            migration.state(),
            migration.stage
        ));
    }
    if let Some(guest) = &vm.guest {
        lines.push(format!(
            "test guest   {} steps, {} memory and {} disk checks, {} errors{}, flushed block {}, longest gap {}",
            guest.steps,
            guest.memory_checks,
            guest.disk_checks,
            guest.errors,
            if guest.error.is_empty() { String::new() } else { format!(" ({})", guest.error) },
            guest.flushed,
            output::micros(guest.longest_gap_us),
        ));
    }
    lines.push(format!("placement    clusterctl why vm/{}", vm.name));
    let lines = lines.iter().map(|line| user_text::escape::line(line));
    lines.collect::<Vec<_>>().join("\n")
}

fn hardware(vm: &VmView) -> Vec<String> {
    let Some(spec) = &vm.spec else {
        return Vec::new();
    };
    let mut lines = Vec::from_iter(spec.uuid.iter().map(|uuid| format!("uuid         {uuid}")));
    if let Some(Boot::Disk(pc)) = &spec.boot {
        lines.extend(
            pc.smbios_serial
                .iter()
                .map(|serial| format!("serial       {serial}")),
        );
        let mut has = vec![pc.os().to_string(), pc.firmware().to_string()];
        has.extend(pc.firmware_image.iter().chain(&pc.machine_type).cloned());
        let more = [
            (!vm.qemu_cpu.is_empty(), &*vm.qemu_cpu),
            (pc.tpm, "TPM 2.0"),
            (pc.local_time, "local time"),
        ];
        has.extend(
            more.iter()
                .filter(|(has, _)| *has)
                .map(|(_, what)| (*what).to_owned()),
        );
        has.extend(pc.vsock.then(|| format!("vsock {}", vm.id)));
        has.extend((vm.balloon_mib != 0).then(|| format!("balloon target {} MiB", vm.balloon_mib)));
        lines.push(format!("on QEMU      {}", has.join(", ")));
        let mut details = vec![format!("revision {}", pc.hardware_revision.unwrap_or(1))];
        details.extend(pc.flash_kib.map(|kib| format!("{kib} KiB flash")));
        details.extend((vm.phys_bits != 0).then(|| format!("{} address bits", vm.phys_bits)));
        let is_host = spec.cpu_model() == proto::admin::CpuModel::Host;
        details.extend(is_host.then(|| "host CPU".to_owned()));
        details.extend((pc.network_boot.iter()).map(|place| format!("network boot {place}")));
        details.extend(pc.nested().then(|| "nested virtualization".to_owned()));
        details.extend(
            pc.cpu_flags
                .iter()
                .map(|flags| format!("CPU flags {flags}")),
        );
        lines.push(format!("hardware     {}", details.join(", ")));
        let added = vm.qemu_cpu_flags.iter().map(|flag| format!(" +{flag}"));
        let removed = vm.qemu_cpu_removed.iter().map(|flag| format!(" -{flag}"));
        let features: String = added.chain(removed).collect();
        if !features.is_empty() {
            let cpu = format!("{}{features}", vm.qemu_cpu);
            lines.push(format!("guest cpu    {}", output::hanging(&cpu, 13)));
        }
        lines.extend((pc.compute.iter()).flat_map(|it| super::compute::lines(it, spec.vcpus)));
        let agent = pc
            .agent_timeout_s
            .map(|seconds| format!(", agent {seconds} s"));
        lines.push(format!(
            "timeouts     shutdown {} s, freeze {} s{}",
            vm.shutdown_timeout_s,
            vm.freeze_timeout_s,
            agent.unwrap_or_default()
        ));
        lines.extend(
            pc.cdroms
                .iter()
                .map(|image| format!("cd           {image}")),
        );
    }
    for (number, (disk, known)) in vm.disks.iter().zip(&spec.disks).enumerate() {
        let mut size = output::bytes(disk.size_bytes);
        if disk.grows_to > disk.size_bytes {
            size = format!("{size}, resize to {} pending", output::bytes(disk.grows_to));
        }
        let serial = (known.serial.clone()).or(known.slot.map(|slot| format!("disk-{slot}")));
        let slot = known.slot.filter(|slot| *slot as usize != number);
        let slot = slot
            .map(|slot| format!(", slot {slot}"))
            .unwrap_or_default();
        lines.push(
            format!(
                "disk {number}       {}:{} {size} ({}), {}{}{}{slot}",
                disk.volume,
                disk.path,
                match disk.state() {
                    // For a VM, "held" means that its restart is blocked.
                    LeaseState::Held => "active",
                    other => other.word(),
                },
                known.bus(),
                serial
                    .map(|serial| format!(", serial {serial}"))
                    .unwrap_or_default(),
                if known.read_only() { ", read-only" } else { "" }
            ) + &super::device_options::describe_limits(known.limits),
        );
    }
    lines.extend((spec.san.iter()).flat_map(|san| super::san::lines(san, vm.wwpn_set())));
    let nics = spec.nics.iter().enumerate();
    lines.extend(
        nics.map(|(number, nic)| format!("nic {number}        {} {}", nic.mac, describe_nic(nic))),
    );
    lines.extend(vm.agent.then(|| {
        if vm.addresses.is_empty() {
            "agent        running, reports no address".to_owned()
        } else {
            format!("addresses    {}", vm.addresses.join(", "))
        }
    }));
    lines
}

#[cfg(test)]
mod tests {
    use proto::admin::{DiskSpec, LeaseView};

    use super::*;

    #[test]
    fn a_disk_shows_its_lease_and_pending_resize() {
        let vm = |grows_to| VmView {
            disks: vec![LeaseView {
                size_bytes: 1 << 30,
                grows_to,
                state: LeaseState::Held.into(),
                ..LeaseView::default()
            }],
            spec: Some(VmSpec {
                disks: vec![DiskSpec::default()],
                ..VmSpec::default()
            }),
            ..VmView::default()
        };
        assert!(describe(&vm(2 << 30)).contains("1 GiB, resize to 2 GiB pending"));
        assert!(describe(&vm(0)).contains("1 GiB (active)"));
    }

    #[test]
    fn tags_are_shown_only_if_present() {
        let vm = |tags: &[&str]| VmView {
            name: "web-1".into(),
            spec: Some(VmSpec {
                tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
                ..VmSpec::default()
            }),
            ..VmView::default()
        };
        let shown = describe(&vm(&["db", "web"]));
        assert!(shown.contains("\ntags         db, web\n"), "{shown}");
        for none in [vm(&[]), VmView::default()] {
            assert!(!describe(&none).contains("tags"), "{none:?}");
        }
    }
}
