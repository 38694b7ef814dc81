//! `clusterctl volume show`, and the rows of `volume list`.

use std::process::ExitCode;

use cluster_model::VolumeKind;
use proto::admin::{VmView, VolumeListRequest, VolumeView};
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
    facts.push(("VMs".into(), users.join(", ")));
    facts.extend(volume.report.lines().map(|it| ("note".into(), it.into())));
    let known = facts.iter().filter(|(_, value)| !value.is_empty());
    let lines = known.map(|(label, value)| format!("{label:13}{}", escape::line(value)));
    lines.collect::<Vec<_>>().join("\n")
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
