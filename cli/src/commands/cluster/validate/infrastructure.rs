//! Runs the host checks of each node, and the fence test of each volume.

use cluster_model::{Capabilities, FenceClass, VolumeKind};
use proto::admin::{
    FindingState, NodeCheckRequest, NodeState, NodeView, VolumeCheckRequest, VolumeView,
};

use super::Plan;
use super::report::{Finding, NodeResult, Report, State, VolumeResult};
use crate::client::{CliError, Connection, exit};

const NODE_FIX: &str = "on that host, check the firewall and run: systemctl status clusterd";

pub(super) async fn check_nodes(plan: &Plan<'_>, connection: &mut Connection, report: &mut Report) {
    for node in &plan.nodes {
        let check = check_node(connection, node);
        let findings = match plan.step(&format!("checking {}", node.name), check).await {
            Ok(findings) => findings,
            Err(error) => vec![Finding::of_error("node", &error, NODE_FIX)],
        };
        let state = report.add_all(&node.name, findings);
        report.nodes.push(NodeResult {
            name: node.name.clone(),
            state,
            role: node.role.clone(),
            qemu: node.qemu.clone(),
            ran_guest: false,
        });
    }
}

async fn check_node(
    connection: &mut Connection,
    node: &NodeView,
) -> Result<Vec<Finding>, CliError> {
    if matches!(node.state(), NodeState::Lost | NodeState::Isolated) {
        let problem = format!("the node is {}", node.state());
        return Ok(vec![Finding::failed("node", problem, NODE_FIX)]);
    }
    let request = NodeCheckRequest {
        node: node.name.clone(),
    };
    let reply = connection.api.node_check(request).await?.into_inner();
    let findings = reply.checks.iter().map(|check| {
        let state = match check.state() {
            FindingState::Ok => State::Ok,
            FindingState::Warning => State::Warning,
            FindingState::Failed | FindingState::Unknown => State::Failed,
        };
        Finding::new(state, &check.name, &check.detail, &check.r#try)
    });
    Ok(findings.collect())
}

/// Tests each fence on a scratch file. The results are not recorded, so failover behaves as before.
pub(super) async fn check_volumes(
    plan: &Plan<'_>,
    connection: &mut Connection,
    report: &mut Report,
) -> Result<(), CliError> {
    for volume in &plan.volumes {
        let mut tested = None;
        let finding = if Capabilities::of(&volume.url, FenceClass::None).checks_tokens {
            let test = connection.api.volume_check(VolumeCheckRequest {
                change: plan.change(),
                name: volume.name.clone(),
                thorough: false,
                dry_run: true,
            });
            match plan
                .step(&format!("testing the fence of {}", volume.name), test)
                .await
            {
                Ok(reply) => evaluate_fence(volume, tested.insert(reply.into_inner())),
                Err(error) if error.exit_code() == exit::DENIED => {
                    return Err(error.about("cannot validate the cluster"));
                }
                Err(error) => Finding::of_error(
                    "fence",
                    &error,
                    "check the storage server or array, and the storage network",
                ),
            }
        } else {
            evaluate_unfenced(volume)
        };
        let state = report.add(&volume.name, finding);
        let latest = tested.as_ref().unwrap_or(volume);
        report.volumes.push(VolumeResult {
            name: volume.name.clone(),
            state,
            fence_class: latest.fence_class.clone(),
            settle_ms: latest.settle_ms,
            fence_test: tested
                .iter()
                .flat_map(|it| it.report.lines())
                .map(str::to_owned)
                .collect(),
        });
    }
    Ok(())
}

fn evaluate_fence(recorded: &VolumeView, tested: &VolumeView) -> Finding {
    let record = format!(
        "record the result: clusterctl volume check {}",
        recorded.name
    );
    if !FenceClass::parse(&tested.fence_class).is_some_and(FenceClass::is_enforced) {
        let failures: Vec<_> = tested
            .report
            .lines()
            .filter_map(|line| line.strip_prefix("FAIL "))
            .collect();
        Finding::failed(
            "fence",
            format!(
                "the server does not fence former owners; these tests failed: {}",
                failures.join("; ")
            ),
            &format!(
                "{}, then {record}",
                fence_remedy(VolumeKind::of(&recorded.url))
            ),
        )
    } else if tested.fence_class != recorded.fence_class || tested.settle_ms > recorded.settle_ms {
        let detail = format!(
            "the test found class {} with a settle time of {} ms, but the cluster uses {} with {} ms",
            tested.fence_class, tested.settle_ms, recorded.fence_class, recorded.settle_ms
        );
        Finding::warning("fence", detail, &record)
    } else {
        Finding::ok("fence", "the server rejects former owners")
    }
}

fn fence_remedy(kind: VolumeKind) -> &'static str {
    match kind {
        VolumeKind::Nfs => "export it with sync and root_squash, without all_squash",
        VolumeKind::Smb => "use a server that lets the account end its sessions from other hosts",
        VolumeKind::Rbd => "let the Ceph key blocklist clients, as `profile rbd` does",
        _ if kind.has_lun_server() => "enable SCSI-3 persistent reservations on the array",
        _ => "use storage that fences",
    }
}

/// Directories and devices have no fence that could be tested.
fn evaluate_unfenced(volume: &VolumeView) -> Finding {
    match (volume.nodes.len(), volume.fence_class.as_str()) {
        (1, _) => Finding::ok("fence", "a volume of one node needs no fence"),
        (_, "time") => Finding::warning(
            "fence",
            "failover relies on the hosts' watchdogs, which cannot be tested without resetting a host",
            "test a failover during a maintenance window",
        ),
        _ => Finding::warning(
            "fence",
            "the storage does not fence former owners, so failover waits until a lost host is known to be off",
            "use NFS, SMB, Ceph or a `lun:` volume, or configure watchdogs or a fence agent",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_fence_fails_and_an_outdated_record_warns() {
        let volume = |(class, settle_ms): (&str, u32)| VolumeView {
            fence_class: class.into(),
            settle_ms,
            ..VolumeView::default()
        };
        for (recorded, tested, state) in [
            (("gid-token", 100), ("gid-token", 100), State::Ok),
            (("gid-token", 100), ("gid-token", 900), State::Warning),
            (("none", 100), ("gid-token", 100), State::Warning),
            (("gid-token", 100), ("none", 100), State::Failed),
            (("none", 100), ("none", 100), State::Failed),
        ] {
            assert_eq!(
                evaluate_fence(&volume(recorded), &volume(tested)).state,
                state
            );
        }
    }

    #[test]
    fn the_remedy_fits_the_kind_of_volume() {
        for (url, word) in [
            ("nfs://a/b", "root_squash"),
            ("smb://a/b", "session"),
            ("rbd://a/b", "blocklist"),
            ("lun:/dev/a", "reservations"),
        ] {
            let volume = VolumeView {
                url: url.into(),
                ..VolumeView::default()
            };
            let finding = format!("{:?}", evaluate_fence(&volume, &volume));
            assert!(finding.contains(word), "{finding}");
        }
    }
}
