//! `clusterctl volume show`, and the rows of `volume list`.

use std::process::ExitCode;

use cluster_model::VolumeKind;
use proto::admin::{StorageServer, VmView, VolumeListRequest, VolumeView};
use user_text::escape;

use crate::Context;
use crate::client::CliError;
use crate::commands::vm;
use crate::output;

pub(super) const COLUMNS: [&str; 11] = [
    "NAME", "STATE", "FENCE", "TLS", "SETTLE", "SIZE", "FREE", "TRASH", "LEASES", "NODES", "URL",
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The volume's name.
    name: String,
}

pub(crate) async fn run(c: &Context, Args { name }: Args) -> Result<ExitCode, CliError> {
    let mut connection = c.connect().await?;
    let reply = connection.api.volume_list(VolumeListRequest {}).await?;
    let volumes = reply.into_inner().volumes;
    let volume = volumes.iter().find(|it| it.name == name);
    let volume = volume.ok_or_else(|| CliError::Refused {
        code: "E-NOTFOUND".into(),
        message: format!("there is no volume {name}; try: clusterctl volume list"),
    })?;
    let vms = vm::list(&mut connection, "").await?;
    c.print(volume, describe(volume, &vms))
}

/// Describes a volume, and names those of `vms` that have a disk on it.
fn describe(volume: &VolumeView, vms: &[VmView]) -> String {
    let has_disk = |vm: &&VmView| vm.disks.iter().any(|disk| disk.volume == volume.name);
    let users: Vec<&str> = vms.iter().filter(has_disk).map(|vm| &*vm.name).collect();
    let labels = COLUMNS.into_iter().map(str::to_lowercase);
    let mut facts: Vec<(String, String)> = labels.zip(row(volume)).collect();
    facts.push(("uuid".into(), volume.uuid.clone()));
    facts.extend(storage_facts(volume));
    facts.push(("VMs".into(), users.join(", ")));
    facts.extend(volume.report.lines().map(|it| ("note".into(), it.into())));
    let known = facts.iter().filter(|(_, value)| !value.is_empty());
    let lines = known.map(|(label, value)| format!("{label:13}{}", escape::line(value)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Labels the nodes that serve a volume, Ceph's state, and the limits of its key.
pub(super) fn storage_facts(volume: &VolumeView) -> Vec<(String, String)> {
    let mut facts: Vec<(String, String)> = Vec::new();
    for server in &volume.served_by {
        facts.push(("served by".into(), with_daemons(&server.node, server)));
    }
    if let Some(ceph) = &volume.ceph {
        let mut add = |label: &str, value: String| facts.push((label.into(), value));
        if !ceph.health.is_empty() {
            add("health", ceph.health.clone());
        }
        for check in &ceph.health_checks {
            add("check", check.clone());
        }
        let (clean, all) = (ceph.clean_placement_groups, ceph.placement_groups);
        if clean < all {
            add(
                "recovery",
                format!("{clean} of {all} placement groups are clean"),
            );
        }
        if ceph.copies > 0 {
            add(
                "copies",
                format!("{}, of which I/O needs {}", ceph.copies, ceph.copies_min),
            );
        }
        if !ceph.warning.is_empty() {
            add("warning", ceph.warning.clone());
        }
    }
    if !volume.key_limits.is_empty() {
        let limits = volume.key_limits.join("; ");
        let note =
            format!("with this key, Baton cannot: {limits}; see docs/how-to/ceph.md#capabilities");
        facts.push(("note".into(), note));
    }
    facts
}

/// Formats a node's or volume's name with the Ceph daemons: `n1 (mon.a, osd.0 down; noout)`.
pub(crate) fn with_daemons(name: &str, server: &StorageServer) -> String {
    if server.daemons.is_empty() {
        return name.to_owned();
    }
    let daemons = server.daemons.iter().map(|it| {
        let is_down = server.daemons_down.contains(it);
        format!("{it}{}", if is_down { " down" } else { "" })
    });
    let noout = if server.noout { "; noout" } else { "" };
    format!("{name} ({}{noout})", daemons.collect::<Vec<_>>().join(", "))
}

pub(super) fn yes_or_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

/// Formats the nodes with access, including redirected ones: `all (n1 through n3)`.
fn nodes(volume: &VolumeView) -> String {
    let all = if volume.nodes.is_empty() {
        "all".to_owned()
    } else {
        volume.nodes.join(",")
    };
    let redirected = volume.redirected.iter();
    let redirected: Vec<String> = redirected
        .map(|redirect| format!("{} through {}", redirect.node, redirect.through))
        .collect();
    if redirected.is_empty() {
        return all;
    }
    format!("{all} ({})", redirected.join(", "))
}

pub(super) fn row(volume: &VolumeView) -> Vec<String> {
    let kind = VolumeKind::of(&volume.url);
    vec![
        volume.name.clone(),
        volume.state().to_string(),
        volume.fence_class.clone(),
        if kind == VolumeKind::Nfs {
            yes_or_no(volume.tls).into()
        } else {
            String::new()
        },
        format!("{} ms", volume.settle_ms),
        output::bytes(volume.size_bytes),
        if volume.free_bytes > 0 || (kind.needs_broker() && !kind.is_device()) {
            output::bytes(volume.free_bytes)
        } else {
            String::new()
        },
        output::bytes(volume.trash_bytes),
        volume.leases.to_string(),
        match volume.shared_with.join(", ") {
            others if others.is_empty() => nodes(volume),
            owner if volume.borrowed => format!("{} (shared by {owner})", nodes(volume)),
            others => format!("{} (shared with {others})", nodes(volume)),
        },
        volume.url.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use proto::admin::LeaseView;

    use super::*;

    #[test]
    fn a_pool_is_shown_with_its_daemons_and_the_limits_of_its_key() {
        let server = StorageServer {
            node: "n1".into(),
            daemons: vec!["mon.a".into(), "osd.0".into()],
            daemons_down: vec!["osd.0".into()],
            noout: true,
            ..StorageServer::default()
        };
        let volume = VolumeView {
            served_by: vec![server],
            ceph: Some(proto::admin::CephStatus {
                health_checks: vec!["1 osds\x1b down".into()],
                warning: "too few copies".into(),
                ..Default::default()
            }),
            key_limits: vec!["locate the managers".into()],
            ..VolumeView::default()
        };
        let text = describe(&volume, &[]);
        assert!(!text.contains('\x1b'));
        for part in [
            "check        1 osds",
            "warning      too few copies",
            "served by    n1 (mon.a, osd.0 down; noout)",
            "Baton cannot: locate the managers",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_volume_is_shown_with_its_vms() {
        let vm = |name: &str, volume: &str| VmView {
            name: name.into(),
            disks: vec![LeaseView {
                volume: volume.into(),
                ..LeaseView::default()
            }],
            ..VmView::default()
        };
        let volume = VolumeView {
            name: "vol-a".into(),
            url: "dir:/srv/vm".into(),
            nodes: vec!["n1".into()],
            ..VolumeView::default()
        };
        let text = describe(&volume, &[vm("web", "vol-a"), vm("db", "vol-b")]);
        let end = "nodes        n1\nurl          dir:/srv/vm\nVMs          web";
        assert!(text.ends_with(end) && !text.contains("tls"), "{text}");
    }
}
