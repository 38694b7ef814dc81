//! Words replicas and their plans for a terminal.

use proto::admin::{ReplicaPlan, ReplicaPlanned, ReplicaPoint, ReplicaView};

use crate::commands::backup::schedule::times::interval;
use crate::output;

pub(super) fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h {:02} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Lists each VM with its `headline`, mappings and warnings, or with its problem.
pub(super) fn plan(plan: &ReplicaPlan, headline: impl Fn(&ReplicaPlanned) -> String) -> String {
    let mut lines = Vec::new();
    for vm in &plan.vms {
        if !vm.problem.is_empty() {
            lines.push(format!("✘ {}: {}", vm.vm, output::hanging(&vm.problem, 2)));
            continue;
        }
        lines.push(headline(vm));
        lines.extend(vm.mappings.iter().map(|it| format!("  {it}")));
        lines.extend(vm.dropped_points.iter().map(|it| format!("  deletes {it}")));
        lines.extend(vm.warnings.iter().map(|it| format!("  warning: {it}")));
    }
    lines.join("\n")
}

/// Names a plan's point, and the age of its data.
pub(super) fn point(plan: &ReplicaPlanned) -> String {
    let name = plan.point.as_ref().map_or("", |it| &it.name);
    format!("{name}, whose data is {} old", age(plan.point_age_s))
}

fn state(replica: &ReplicaView) -> String {
    match replica.state.as_str() {
        "copying" => format!("copying ({}%)", replica.done_permille / 10),
        other => other.to_owned(),
    }
}

pub(super) fn newest(replica: &ReplicaView) -> String {
    (replica.newest_point_age_s).map_or("none".to_owned(), |it| format!("{} ago", age(it)))
}

fn ago(at_ms: u64) -> String {
    let age_s = crate::span::now_ms().saturating_sub(at_ms) / 1_000;
    format!("{} ago", age(age_s))
}

fn verified(replica: &ReplicaView) -> String {
    match replica.verified_at_ms {
        _ if replica.verifying => "in progress".to_owned(),
        0 => "never".to_owned(),
        at_ms => ago(at_ms),
    }
}

/// Describes a mismatch, and the next step.
pub(super) fn mismatch(replica: &ReplicaView) -> String {
    let ReplicaView { vm, remote, .. } = replica;
    let next = if replica.repairing {
        "the next point repairs that".to_owned()
    } else {
        format!(
            "a newer point has repaired that; check the storage, and run: clusterctl replica verify {vm}"
        )
    };
    let found = ago(replica.mismatch_at_ms);
    format!(
        "✘ {vm} did not match its copy in {remote} {found}, so earlier points are suspect;\n  {next}"
    )
}

fn every(replica: &ReplicaView) -> String {
    interval(replica.sending.unwrap_or_default().every_s())
}

pub(super) fn list(replicas: &[ReplicaView]) -> String {
    let row = |it: &ReplicaView| {
        vec![
            it.vm.clone(),
            it.role.clone(),
            it.remote.clone(),
            state(it),
            newest(it),
            every(it),
            verified(it),
        ]
    };
    let header = [
        "VM",
        "ROLE",
        "REMOTE",
        "STATE",
        "NEWEST POINT",
        "EVERY",
        "VERIFIED",
    ];
    let mut lines = vec![output::table_string(
        &header,
        replicas.iter().map(row).collect(),
    )];
    let stalled = replicas.iter().filter(|it| !it.problem.is_empty());
    lines.extend(stalled.map(|it| format!("✘ {}: {}", it.vm, output::hanging(&it.problem, 2))));
    lines.extend(
        replicas
            .iter()
            .filter(|it| it.mismatch_at_ms > 0)
            .map(mismatch),
    );
    lines.join("\n")
}

pub(super) fn show(replica: &ReplicaView) -> String {
    let (sending, retention) = (
        replica.sending.unwrap_or_default(),
        replica.retention.unwrap_or_default(),
    );
    let limit = |bytes: u64, unit: &str| match bytes {
        0 => "no limit".to_owned(),
        bytes => format!("{}{unit}", output::bytes(bytes)),
    };
    let yes = |is_set: bool| if is_set { "yes" } else { "no" }.to_owned();
    let fields = [
        ("vm", replica.vm.clone()),
        ("role", replica.role.clone()),
        ("remote", replica.remote.clone()),
        ("state", state(replica)),
        ("problem", output::hanging(&replica.problem, 14)),
        ("newest point", newest(replica)),
        ("every", every(replica)),
        ("verified", verified(replica)),
        (
            "verify every",
            sending.verify_every_s.map(interval).unwrap_or_default(),
        ),
        ("quiesce", yes(sending.quiesce())),
        ("bandwidth", limit(sending.bandwidth_max_bytes_s(), "/s")),
        ("allow stop", yes(sending.allow_stop())),
        (
            "keep",
            format!(
                "{}, one every {}",
                retention.keep(),
                interval(retention.keep_every_s())
            ),
        ),
        ("space", limit(retention.space_bytes(), "")),
    ];
    let set = fields.iter().filter(|(_, value)| !value.is_empty());
    let mut lines: Vec<String> = set
        .map(|(name, value)| format!("{name:<14}{value}"))
        .collect();
    lines.extend((replica.mismatch_at_ms > 0).then(|| mismatch(replica)));
    let now_ms = crate::span::now_ms();
    let row = |it: &ReplicaPoint| {
        let age = age(now_ms.saturating_sub(it.at_ms) / 1_000);
        vec![
            it.name.clone(),
            age,
            if it.suspect {
                format!("{}, suspect", it.kind)
            } else {
                it.kind.clone()
            },
            it.quiesced.map_or("-".into(), yes),
        ]
    };
    if !replica.points.is_empty() {
        let rows = replica.points.iter().map(row).collect();
        lines.push(format!(
            "\n{}",
            output::table_string(&["POINT", "AGE", "KIND", "QUIESCED"], rows)
        ));
    }
    lines.join("\n")
}
