//! Takes a test VM around the nodes and back. Nodes that it cannot reach get another test VM.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use cluster_model::{Capabilities, FenceClass};
use proto::admin::vm_spec::Boot;
use proto::admin::{
    Firmware, MigrationView, NodeState, NodeView, OperationView, ValidationStartRequest,
    VmMigrateRequest, VolumeState, VolumeView,
};

use super::guest::{self, Visit};
use super::report::{Finding, GuestResult, MigrationResult, Report, State};
use super::{Plan, analysis, spinner, test_vm};
use crate::client::{CliError, Connection, exit};
use crate::{operations, output};

/// A link is reported as slow below this rate, which is less than half of 1 Gbit/s.
const RATE_BYTES_S_MIN: u64 = 50 << 20;
/// A shorter transfer measures the link too inaccurately for a warning.
const SIGNIFICANT_BYTES: u64 = 128 << 20;

const LOG_FIX: &str =
    "find the cause with `clusterctl events`, and with `journalctl -u clusterd` on the node";
const LINK_FIX: &str = "check that both nodes are up, that their migration ports (default: 7450-7481) are open, and that their MTUs match";

/// A node that can run a test VM, and the volume for a VM that starts there.
#[derive(Clone, Copy)]
struct Host<'p> {
    node: &'p NodeView,
    volume: &'p VolumeView,
}

pub(super) async fn run(
    plan: &Plan<'_>,
    connection: &mut Connection,
    report: &mut Report,
) -> Result<(), CliError> {
    let mut untested = eligible_hosts(plan, connection, report).await?;
    report.add_all("cluster", limitations(plan, &untested));
    while let Some(first) = untested.pop_front() {
        let start = connection
            .operations
            .validation_start(request(plan, first, false));
        let operation = match plan.step("creating the test VM", start).await {
            Ok(reply) => reply.into_inner(),
            Err(error) => {
                report.add(
                    &first.node.name,
                    Finding::of_error("test VM", &error, LOG_FIX),
                );
                continue;
            }
        };
        let heartbeats =
            operations::keep_alive(connection.clone(), &operation, plan.args.cleanup_after);
        let test = async |connection: &mut Connection| {
            let mut tour = Tour {
                plan,
                connection,
                report,
                operation: &operation,
                first,
                at: first.node,
                visit: None,
                has_failed: false,
            };
            tokio::select! {
                _ = tour.run(&mut untested) => {}
                never = heartbeats => match never {},
            }
            let removal = test_vm::remove(tour.connection, &operation, tour.has_failed);
            Ok(plan.step("deleting the test VM", removal).await)
        };
        if let Err(error) =
            operations::run_client_part(plan.c, connection, &operation, test).await?
        {
            let fix = "run the validation again; the cluster deletes the test VM by itself";
            report.add("cluster", Finding::of_error("operation", &error, fix));
            break;
        }
    }
    Ok(())
}

fn reaches(node: &NodeView, volume: &VolumeView) -> bool {
    volume.nodes.is_empty() || volume.nodes.contains(&node.name)
}

fn choose_volume<'p>(plan: &'p Plan<'_>, node: &NodeView) -> Option<&'p VolumeView> {
    let is_allowed = |volume: &&VolumeView| match &plan.args.volume {
        Some(name) => volume.name == *name,
        None => Capabilities::of(&volume.url, FenceClass::None).has_files,
    };
    let volumes = plan
        .volumes
        .iter()
        .filter(is_allowed)
        .filter(|it| reaches(node, it));
    volumes.min_by_key(|volume| {
        let nodes = plan.nodes.iter().filter(|it| reaches(it, volume)).count();
        let is_down = matches!(
            volume.state(),
            VolumeState::ReadOnly | VolumeState::Unreachable
        );
        (
            is_down,
            Reverse(nodes),
            volume.borrowed,
            !FenceClass::parse(&volume.fence_class).is_some_and(FenceClass::is_enforced),
            volume.id,
        )
    })
}

fn request(plan: &Plan<'_>, host: Host<'_>, dry_run: bool) -> ValidationStartRequest {
    let (firmware, memory_mib) = match plan.args.image {
        Some(_) => (plan.args.firmware, 1_024),
        None if host.node.qemu.contains("(kvm") => (Firmware::Bios, 256),
        None => (Firmware::Bios, 64),
    };
    ValidationStartRequest {
        change: plan.change(),
        node: host.node.name.clone(),
        volume: host.volume.name.clone(),
        size_bytes: plan.disk.size_bytes(),
        memory_mib: plan.args.memory.unwrap_or(memory_mib),
        firmware: firmware.into(),
        client_timeout_s: plan.args.cleanup_after,
        dry_run,
    }
}

/// Asks the cluster which nodes can run a test VM, and reports the others.
async fn eligible_hosts<'p>(
    plan: &'p Plan<'_>,
    connection: &mut Connection,
    report: &mut Report,
) -> Result<VecDeque<Host<'p>>, CliError> {
    let mut hosts = VecDeque::new();
    for node in plan.nodes.iter().filter(|node| node.role != "witness") {
        let skipped =
            |fix: &str| Finding::skipped("test VM", format!("the node is {}", node.state()), fix);
        let finding = match (node.state(), choose_volume(plan, node)) {
            (NodeState::Up | NodeState::Suspect, Some(volume)) => {
                let host = Host { node, volume };
                let check = connection
                    .operations
                    .validation_start(request(plan, host, true));
                match plan.step("planning the route", check).await {
                    Ok(_) => {
                        hosts.push_back(host);
                        continue;
                    }
                    Err(error) if is_request_error(&error) => {
                        return Err(error.about("cannot create the test VM"));
                    }
                    Err(error) => Finding::of_error(
                        "test VM",
                        &error,
                        &format!(
                            "correct the problems that this lists: clusterctl node check {}",
                            node.name
                        ),
                    ),
                }
            }
            (NodeState::Up | NodeState::Suspect, None) => Finding::skipped(
                "test VM",
                "the node has no volume for the test VM's disk",
                "add one (clusterctl volume add), or choose another --volume",
            ),
            (
                NodeState::Cordoned
                | NodeState::Draining
                | NodeState::Drained
                | NodeState::Quarantined,
                _,
            ) => skipped(&format!(
                "return it to service: clusterctl uncordon {}",
                node.name
            )),
            _ => skipped("run the validation again when the node is up"),
        };
        report.add(&node.name, finding);
    }
    Ok(hosts)
}

/// Whether the cause is the caller's token or options, and not the cluster.
fn is_request_error(error: &CliError) -> bool {
    error.exit_code() == exit::DENIED
        || matches!(error, CliError::Refused { code, .. } if code == "E-SPEC" || code == "E-LARGE")
}

/// Lists the properties that this run cannot test.
fn limitations(plan: &Plan<'_>, hosts: &VecDeque<Host<'_>>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if hosts.len() < 2 {
        findings.push(Finding::warning(
            "migration",
            "not tested, because fewer than two of the nodes can run the test VM",
            "run the validation with at least two nodes that accept VMs",
        ));
    }
    let vendors: BTreeSet<&str> = hosts.iter().map(|it| it.node.cpu_vendor.as_str()).collect();
    if vendors.len() > 1 {
        findings.push(Finding::warning(
            "cpu vendors",
            format!(
                "VMs cannot migrate between {}, so each vendor is tested separately",
                Vec::from_iter(vendors).join(" and ")
            ),
            "create a separate cluster for each CPU vendor",
        ));
    }
    if plan.args.image.is_some() {
        findings.push(Finding::warning(
            "image",
            "only the VM's state is checked: not whether the image booted, nor its memory, disk, timers, clock or CPU features",
            "also run the validation without --image",
        ));
    }
    findings
}

/// The test VM is unusable. The reason is in the report.
struct Abandoned;

/// The run of one test VM.
struct Tour<'t, 'p> {
    plan: &'p Plan<'p>,
    connection: &'t mut Connection,
    report: &'t mut Report,
    operation: &'t OperationView,
    first: Host<'p>,
    at: &'p NodeView,
    /// The built-in guest's latest reports.
    visit: Option<Visit>,
    has_failed: bool,
}

impl<'p> Tour<'_, 'p> {
    /// Migrates the VM around a ring in both directions, and removes the nodes that it reaches from `untested`.
    async fn run(&mut self, untested: &mut VecDeque<Host<'p>>) -> Result<(), Abandoned> {
        let first = self.first.node;
        let findings = match self.boot().await {
            Ok(()) => self.check_guest(0).await,
            Err(error) => vec![Finding::of_error("test VM", &error, LOG_FIX)],
        };
        if self.record(&first.name, findings) >= State::Skipped {
            return Err(Abandoned);
        }
        let mut route = vec![first];
        for Host { node, .. } in untested.clone() {
            if node.cpu_vendor == first.cpu_vendor && self.migrate(node).await? {
                untested.retain(|it| it.node.id != node.id);
                route.push(node);
            }
        }
        if route.len() > 2 {
            route.push(first);
        }
        for node in route.into_iter().rev() {
            if node.id != self.at.id {
                self.migrate(node).await?;
            }
        }
        Ok(())
    }

    fn record(&mut self, subject: &str, findings: Vec<Finding>) -> State {
        let state = self.report.add_all(subject, findings);
        self.has_failed |= state == State::Failed;
        state
    }

    async fn boot(&mut self) -> Result<(), CliError> {
        let (plan, node, operation) = (self.plan, self.at, self.operation);
        let has_vm =
            |it: &OperationView| it.transfer.as_ref().is_some_and(|it| !it.vm_id.is_empty());
        let upload = operations::send_disks(
            self.connection,
            operation,
            std::slice::from_ref(&plan.disk),
            has_vm,
        );
        plan.limited("uploading the test VM's disk", upload).await?;
        let start = test_vm::start(plan, self.connection, &operation.vm, &node.name);
        let vm = plan
            .step(&format!("starting the test VM on {}", node.name), start)
            .await?;
        let boot = match vm.spec.and_then(|spec| spec.boot) {
            Some(Boot::Disk(boot)) => boot,
            _ => Default::default(),
        };
        self.report.guests.push(GuestResult {
            vm: vm.name,
            operation: operation.id.clone(),
            node: vm.node,
            volume: self.first.volume.name.clone(),
            memory_mib: vm.memory_mib,
            qemu: node.qemu.clone(),
            cpu_model: if vm.qemu_cpu.is_empty() {
                // QEMU's model with every feature that its accelerator supports.
                "max".into()
            } else {
                vm.qemu_cpu
            },
            cpu_added: vm.qemu_cpu_flags,
            cpu_removed: vm.qemu_cpu_removed,
            hardware_revision: boot.hardware_revision(),
            machine_type: boot.machine_type.unwrap_or_default(),
        });
        if plan.args.image.is_some() {
            let _spinner = spinner("letting the image boot");
            tokio::time::sleep(Duration::from_secs(plan.args.boot_wait.into())).await;
        }
        Ok(())
    }

    /// Checks the guest on the node that it has just reached, after a pause of at most `downtime_us`.
    async fn check_guest(&mut self, downtime_us: u64) -> Vec<Finding> {
        let (plan, node, vm) = (self.plan, &self.at.name, &self.operation.vm);
        let before = self.visit.take();
        let check = async {
            test_vm::running_on(self.connection, vm, node).await?;
            for result in &mut self.report.nodes {
                result.ran_guest |= result.name == *node;
            }
            if plan.args.image.is_some() {
                return Ok(vec![Finding::ok("guest", "the VM is running")]);
            }
            let visit = guest::visit(self.connection, vm, before.as_ref()).await?;
            self.visit = Some(visit);
            Ok::<_, CliError>(analysis::evaluate(
                before.as_ref().map(|it| (it, downtime_us)),
                &visit,
            ))
        };
        let findings = plan
            .step(&format!("checking the guest on {node}"), check)
            .await;
        findings.unwrap_or_else(|error| vec![Finding::of_error("guest", &error, LOG_FIX)])
    }

    /// Returns whether the VM has moved.
    async fn migrate(&mut self, to: &'p NodeView) -> Result<bool, Abandoned> {
        let (plan, from, vm) = (self.plan, self.at, &self.operation.vm);
        let subject = format!("{} → {}", from.name, to.name);
        let mut result = MigrationResult {
            from: from.name.clone(),
            to: to.name.clone(),
            ..MigrationResult::default()
        };
        let request = VmMigrateRequest {
            change: plan.change(),
            name: vm.clone(),
            to: to.name.clone(),
            with_storage: !plan
                .nodes
                .iter()
                .all(|it| it.role == "witness" || reaches(it, self.first.volume)),
            ..VmMigrateRequest::default()
        };
        let began = std::time::Instant::now();
        let migration = test_vm::migrate(self.connection, request);
        let (findings, is_usable) =
            match plan.step(&format!("migrating {subject}"), migration).await {
                Ok((view, target_ms)) => {
                    self.at = to;
                    let (before, total_us) = (self.visit, began.elapsed().as_micros() as u64);
                    let mut findings = self
                        .check_guest(if view.measured {
                            view.blackout_us
                        } else {
                            total_us
                        })
                        .await;
                    let is_usable = findings.iter().all(|it| it.state != State::Failed);
                    result.clock = before
                        .zip(self.visit)
                        .map(|(before, after)| analysis::clock_step(&before, &after));
                    findings.extend(measure(&view, target_ms, &mut result));
                    (findings, is_usable)
                }
                Err(error) => {
                    let is_usable = error.exit_code() != exit::TIMED_OUT
                        && plan
                            .step(
                                "resuming the test VM",
                                test_vm::running_on(self.connection, vm, &from.name),
                            )
                            .await
                            .is_ok();
                    let mut findings = vec![Finding::of_error("migration", &error, LINK_FIX)];
                    // An aborted migration may have paused the guest, which must not count against the next one.
                    if is_usable {
                        findings.extend(self.check_guest(began.elapsed().as_micros() as u64).await);
                    }
                    let is_usable =
                        is_usable && findings[1..].iter().all(|it| it.state != State::Failed);
                    (findings, is_usable)
                }
            };
        result.state = self.record(&subject, findings);
        self.report.migrations.push(result);
        is_usable.then_some(self.at.id == to.id).ok_or(Abandoned)
    }
}

/// Copies a migration's measurements to its result, and evaluates them.
fn measure(view: &MigrationView, target_ms: u64, result: &mut MigrationResult) -> Vec<Finding> {
    result.id = Some(view.id.clone());
    // The first round copies all memory. Later ones are too short to fill the link.
    let Some(round) = view.rounds.first().filter(|_| view.measured) else {
        return vec![Finding::skipped(
            "link",
            "the nodes reported no measurements",
            "run the validation again",
        )];
    };
    let rate = round.bytes.saturating_mul(1_000_000) / round.duration_us.max(1);
    result.transport = Some(view.transport().to_string());
    result.sent_bytes = Some(view.sent_bytes);
    result.rate_bytes_s = Some(rate);
    result.downtime_us = Some(view.blackout_us);
    let speed = format!(
        "{} at {}/s",
        output::bytes(round.bytes),
        output::bytes(rate)
    );
    let downtime = format!(
        "{}, with a target of {target_ms} ms",
        output::micros(view.blackout_us)
    );
    vec![
        if round.bytes >= SIGNIFICANT_BYTES && rate < RATE_BYTES_S_MIN {
            Finding::warning(
                "link",
                speed,
                "check the NICs' link speed, and the settings migration_networks and migration_bandwidth_mib_s",
            )
        } else {
            Finding::ok("link", speed)
        },
        if view.blackout_us > target_ms * 1_000 {
            Finding::warning(
                "downtime",
                downtime,
                &format!("find the slow step: clusterctl migration show {}", view.id),
            )
        } else {
            Finding::ok("downtime", downtime)
        },
    ]
}
