//! API calls that create, start, stop, delete and migrate VMs, and attach to their consoles.

use cluster_model::migration::support::ignored_options;
use cluster_model::replicated::level::IN_PLACE_MOVES;
use cluster_model::replicated::level::{GUEST_TIMEOUTS, IDENTITY};
use cluster_model::scheduling::forecast::{Forecast, Work};
use cluster_model::scheduling::moves::{GroupMove, group_move};
use cluster_model::scheduling::placement::on_networks;
use cluster_model::storage::migration::StorageMove;
use cluster_model::{
    Boot, ClusterState, Command, Desired, DiskSource, DiskSpec, Leftover, Liveness, MigrationCause,
    MigrationId, MigrationOptions, NicSpec, Node, NodeId, NodeRole, Outcome, PlacementError, VmId,
    VmSpec, VmUuid, Why,
};
use proto::admin::{
    Check, Done, VmConsoleInput, VmConsoleOutput, VmCreateRequest, VmDeleteRequest, VmListReply,
    VmListRequest, VmMigrateReply, VmMigrateRequest, VmReply, VmStartRequest, VmStopRequest,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::error::{invalid, rejected, status};
use super::principal::Principal;
use super::service::{
    AdminService, Answers, ChangeRequest, asked, name, node_named, vm_named, volume_named,
};
use super::{mac_addresses, page, spec, test_guest, views};

/// Typed input that waits for a console at most.
const CONSOLE_QUEUE: usize = 256;

/// The nodes that run machines, and have said what they have.
fn hosts(state: &ClusterState) -> impl Iterator<Item = &Node> {
    state
        .nodes
        .values()
        .filter(|node| node.role != NodeRole::Witness && node.liveness != Liveness::Joining)
}

/// A request to start or stop a VM.
enum Desire {
    Start {
        on: Option<NodeId>,
        skip_admission: bool,
    },
    Stop {
        forced: bool,
    },
}

impl AdminService {
    pub(super) async fn vm_create(
        &self,
        principal: &Principal,
        request: VmCreateRequest,
    ) -> Result<VmReply, Status> {
        let principal = &principal
            .clone()
            .with_content(&mac_addresses::without_generated(&request));
        let change = asked(principal, request.change)?;
        if let Some((_, Outcome::Vm(id))) = self.answered(&change)? {
            return self.vm_reply(id).await;
        }
        let vm_name = name(&request.name)?;
        let spec = request.spec.ok_or_else(|| invalid("`spec` is missing"))?;
        let (spec, disks) = self.new_vm(principal, &vm_name, spec, request.start)?;
        let desired = if request.start {
            Desired::Running
        } else {
            Desired::Stopped
        };
        let command = Command::CreateVm {
            name: vm_name,
            spec,
            disks,
            desired,
        };
        if request.start {
            self.admit(&change, std::slice::from_ref(&command)).await?;
        }
        let (_, outcome) = self.propose(&change, command).await?;
        match outcome {
            Outcome::Vm(id) => self.vm_reply(id).await,
            other => Err(status(
                Code::Internal,
                "E-INTERNAL",
                format!("creating a VM returned {other:?}"),
            )),
        }
    }

    /// Completes the specification of a new VM with defaults, and checks that the caller may create it.
    pub(super) fn new_vm(
        &self,
        principal: &Principal,
        _name: &cluster_model::Name,
        mut spec: proto::admin::VmSpec,
        start: bool,
    ) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
        let state = self.cluster_state()?;
        proto::os_profile::apply(&mut spec).map_err(|error| invalid(error.to_string()))?;
        mac_addresses::assign(&state, &mut spec);
        spec::generate_cloud_init(&mut spec)?;
        let needs_blank_disks = test_guest::needs_blank_disks(&spec);
        let (mut spec, mut disks) = spec::parse(spec::with_revision(spec, &state, None))?;
        if state.level >= IDENTITY {
            spec.uuid
                .get_or_insert_with(|| VmUuid(uuid::Uuid::new_v4().as_u128()));
        }
        spec::check_revision(&spec, &disks)?;
        for disk in &mut disks {
            self.measure(disk)?;
        }
        self.may_have(principal, (&spec, &disks), None)?;
        if needs_blank_disks {
            test_guest::require_blank(&state, &disks)?;
        }
        if start {
            self.could_start(&spec)?;
        }
        Ok((spec, disks))
    }

    /// Whether who asks may have a machine be so, with these new disks, and whether it can be. Files of the hosts that it named
    /// `before` were looked at then.
    pub(super) fn may_have(
        &self,
        principal: &Principal,
        (spec, disks): (&VmSpec, &[DiskSpec]),
        before: Option<&VmSpec>,
    ) -> Result<(), Status> {
        super::printable::check(spec, disks, before)?;
        // Others are the cluster's own, which the log knows.
        let mut images = disks
            .iter()
            .filter_map(DiskSpec::image)
            .filter(|path| path.starts_with('/'));
        let known = before.map(kernels).unwrap_or_default();
        let new = kernels(spec)
            .into_iter()
            .filter(|path| !known.contains(path));
        let witness = spec
            .witness
            .clone()
            .filter(|_| before.is_none_or(|it| it.witness != spec.witness));
        principal.may_create(
            &self.state(),
            before,
            (
                &VmSpec {
                    witness,
                    ..spec.clone()
                },
                disks,
            ),
            new.chain(images.clone()),
        )?;
        self.fits_some_node(self.state().new_footprint_mib(spec))?;
        match images.find(|path| !std::path::Path::new(path).is_file()) {
            None => Ok(()),
            Some(path) => Err(status(
                Code::NotFound,
                "E-IMAGE",
                format!(
                    "there is no image {path} on this node ({}); specify a raw or qcow2 file that exists on every node, or import one: clusterctl image import",
                    self.backend.name()
                ),
            )),
        }
    }

    /// Refuses a machine that no node's hypervisor can run: it would wait for ever.
    pub(super) fn has_qemu(&self, spec: &VmSpec) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let Some(pc) = spec.boot.pc() else {
            if hosts(&state).next().is_some() && !hosts(&state).any(|node| node.facts.kvm) {
                let why = "no node has /dev/kvm, which the built-in VMM needs; a VM that boots from a disk (--image) runs on QEMU without it";
                return Err(status(Code::FailedPrecondition, "E-KVM", why));
            }
            return Ok(());
        };
        let offers = hosts(&state)
            .filter(|node| !state.lacks_kvm(node))
            .map(|node| (node, cluster_model::scheduling::qemu::offers(node, pc)));
        match offers.min_by_key(|(node, offer)| (offer.is_err(), node.facts.qemu.is_none())) {
            Some((node, Err(why))) => Err(status(
                Code::FailedPrecondition,
                "E-QEMU",
                format!("no node can run this VM; on {}: {why}", node.name),
            )),
            Some((_, Ok(_))) | None => Ok(()),
        }
    }

    /// A kept file that becomes a disk has the size that it has, and so has a device; any other disk needs one.
    pub(super) fn measure(&self, disk: &mut DiskSpec) -> Result<(), Status> {
        let state = self.cluster_state()?;
        if disk.source != DiskSource::Existing {
            let volume = state.volume_named(&disk.volume);
            return match volume.filter(|volume| disk.size_bytes == 0 && !volume.is_device()) {
                None => Ok(()),
                Some(volume) => Err(invalid(format!(
                    "the disk on {0} needs a size, such as --disk {0}:40GiB (only device volumes have a size of their own)",
                    volume.name
                ))),
            };
        }
        let volume = state.volume_named(&disk.volume);
        let known =
            volume.and_then(|volume| state.leftovers.get(&Leftover::key(volume.id, &disk.path)));
        if let Some(known) = known {
            disk.size_bytes = known.size_bytes;
        } else if disk.size_bytes == 0 && !volume.is_some_and(|volume| volume.is_device()) {
            if let Some(volume) = volume
                && state.disk_user(volume.id, &disk.path).is_none()
                && state.image_at(volume.id, &disk.path).is_none()
            {
                let problem = format!(
                    "{} was not found among the kept files of {1}; see: clusterctl volume files {1}",
                    user_text::escape::line(&disk.path),
                    volume.name
                );
                let field = "disks".to_owned();
                return Err(rejected(
                    &state,
                    &cluster_model::Rejection::BadSpec { field, problem },
                ));
            }
            // The log checks sizes first. With a valid one, it names the missing volume or the file's user.
            disk.size_bytes = 1 << 20;
        }
        Ok(())
    }

    /// Refuses to start what this node, which stands for all of them here, has not got: a start would fail three times
    /// and then hold the machine.
    pub(super) fn could_start(&self, spec: &VmSpec) -> Result<(), Status> {
        let here = self.backend.name();
        if let Some(path) = kernels(spec)
            .into_iter()
            .find(|path| !std::path::Path::new(path).is_file())
        {
            let what = format!(
                "there is no {path} on this node ({here}); the kernel and initramfs must have the same path on every node. Use --no-start to create the VM anyway"
            );
            return Err(status(Code::NotFound, "E-KERNEL", what));
        }
        self.check_cpu_flags(spec)?;
        self.has_qemu(spec)?;
        self.has_bridges(spec.nics.iter())
    }

    pub(super) fn has_bridges<'n>(
        &self,
        nics: impl Iterator<Item = &'n NicSpec>,
    ) -> Result<(), Status> {
        let (state, here) = (self.cluster_state()?, self.backend.name());
        let me = node_named(&state, &here).ok();
        // A witness runs no VMs, so its bridges say nothing about the hosts'.
        if me.is_some_and(|node| node.role == NodeRole::Witness) {
            return Ok(());
        }
        let me = me.map(|node| node.id).unwrap_or_default();
        for nic in nics {
            let (bridge, _) = state.port_of(nic, me);
            if !self.backend.has_bridge(bridge) {
                let what = format!(
                    "there is no bridge {bridge} on this node ({here}); create it on every node, or define a network for it: clusterctl network add. `vm create --no-start` skips this check"
                );
                return Err(status(Code::NotFound, "E-BRIDGE", what));
            }
        }
        Ok(())
    }

    /// Refuses a machine that is larger than every node: it could never run. One that only waits for room
    /// is let in.
    pub(super) fn fits_some_node(&self, memory_mib: u64) -> Result<(), Status> {
        let state = self.cluster_state()?;
        let largest = hosts(&state).max_by_key(|node| node.facts.memory_mib);
        match largest {
            Some(node) if node.facts.memory_mib < memory_mib => Err(status(
                Code::ResourceExhausted,
                "E-ROOM",
                format!(
                    "no node has capacity for {} MiB of memory: the largest, {}, offers {} MiB (QEMU overhead counts too); reduce the memory, or add a node: clusterctl node add",
                    memory_mib, node.name, node.facts.memory_mib
                ),
            )),
            _ => Ok(()),
        }
    }

    pub(super) async fn vm_reply(&self, id: VmId) -> Result<VmReply, Status> {
        let soft = self.backend.soft_of(&[id]).await;
        let state = self.state();
        Ok(VmReply {
            vm: state
                .vms
                .get(&id)
                .map(|vm| views::single_vm(&state, &soft, vm)),
        })
    }

    pub(super) async fn vm_list(
        &self,
        principal: &Principal,
        request: VmListRequest,
    ) -> Result<VmListReply, Status> {
        let state = self.cluster_state()?;
        let (vms, next_page) = match request.name.as_str() {
            "" => {
                let seen = state.vms.values().filter(|vm| principal.sees(vm));
                page::cut(
                    request.page,
                    page::OBJECTS_MAX,
                    seen.map(|vm| (vm.id.0, vm)),
                )?
            }
            text => (vec![vm_named(principal, &state, text)?], String::new()),
        };
        let soft = self
            .backend
            .soft_of(&vms.iter().map(|vm| vm.id).collect::<Vec<_>>())
            .await;
        let views = vms.into_iter().map(|vm| match request.name.is_empty() {
            true => views::vm(&state, &soft, vm),
            false => views::single_vm(&state, &soft, vm),
        });
        Ok(VmListReply {
            vms: views.collect(),
            next_page,
        })
    }

    pub(super) async fn vm_start(
        &self,
        principal: &Principal,
        request: VmStartRequest,
    ) -> Result<VmReply, Status> {
        let change = asked(principal, request.change)?;
        let on = match request.node.as_str() {
            "" => None,
            text => Some(node_named(&*self.cluster_state()?, text)?.id),
        };
        if request.skip_admission
            && principal.who().role() < Some(cluster_model::access::Role::Admin)
        {
            return Err(super::error::status(
                tonic::Code::PermissionDenied,
                "E-DENIED",
                "only an admin may skip admission control",
            ));
        }
        self.desire(
            change,
            &request.name,
            Desire::Start {
                on,
                skip_admission: request.skip_admission,
            },
        )
        .await
    }

    pub(super) async fn vm_stop(
        &self,
        principal: &Principal,
        request: VmStopRequest,
    ) -> Result<VmReply, Status> {
        // The monitor stops the processors, then drains and flushes the disks; forced, it does not wait
        // for them: the way out where the storage does not answer.
        let change = asked(principal, request.change)?;
        let state = self.cluster_state()?;
        if let Some(timeout_s) = request.timeout_s
            && !request.force
            && state.level >= GUEST_TIMEOUTS
            && self.answered(&change)?.is_none()
        {
            let vm = vm_named(principal, &state, &request.name)?.id;
            self.propose(&change, Command::StopVm { vm, timeout_s })
                .await?;
            return self.vm_reply(vm).await;
        }
        self.desire(
            change,
            &request.name,
            Desire::Stop {
                forced: request.force,
            },
        )
        .await
    }

    async fn desire(
        &self,
        change: ChangeRequest<'_>,
        text: &str,
        desire: Desire,
    ) -> Result<VmReply, Status> {
        let (desired, forced, on, skip_admission) = match desire {
            Desire::Start { on, skip_admission } => (Desired::Running, false, on, skip_admission),
            Desire::Stop { forced } => (Desired::Stopped, forced, None, false),
        };
        if self.answered(&change)?.is_some() {
            let state = self.cluster_state()?;
            return match vm_named(change.principal, &state, text) {
                Ok(vm) => self.vm_reply(vm.id).await,
                // It did as it was told then, and is gone since.
                Err(_) => Ok(VmReply::default()),
            };
        }
        let state = self.cluster_state()?;
        let vm = vm_named(change.principal, &state, text)?;
        if desired == Desired::Running && !vm.goes_on() {
            self.has_qemu(&vm.wanted().spec)?;
        }
        let is_new_start = desired == Desired::Running && vm.desired == Desired::Stopped;
        let vm = vm.id;
        let command = Command::SetDesired {
            vm,
            desired,
            forced,
            on,
        };
        drop(state);
        if is_new_start && !skip_admission {
            self.admit(&change, std::slice::from_ref(&command)).await?;
        }
        self.propose(&change, command).await?;
        if skip_admission && self.state().scheduling.requested.contains(&vm) {
            let admit = Command::Scheduling(cluster_model::SchedulingCommand::Admit { vm });
            self.propose_part(&change, "admit", admit).await?;
        }
        self.vm_reply(vm).await
    }

    pub(super) async fn vm_delete(
        &self,
        principal: &Principal,
        request: VmDeleteRequest,
    ) -> Result<Done, Status> {
        let change = asked(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?.clone();
        let runs = vm.desired == Desired::Running && vm.held.is_none();
        if runs || vm.ownership.owner.is_some() {
            return Err(status(
                Code::FailedPrecondition,
                "E-RUNNING",
                format!(
                    "{} is not stopped; stop it first: clusterctl vm stop {}",
                    vm.name, vm.name
                ),
            ));
        }
        // Its files are deleted by whoever reaches their volumes, when they can be reached.
        let command = Command::DeleteVm {
            vm: vm.id,
            keep_disks: request.keep_disks,
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn vm_migrate(
        &self,
        principal: &Principal,
        request: VmMigrateRequest,
    ) -> Result<VmMigrateReply, Status> {
        let change = asked(principal, request.change.clone())?;
        if let Some((_, Outcome::Migration(id))) = self.answered(&change)? {
            return Ok(VmMigrateReply {
                migration: self.migration_view(id).await,
                ..VmMigrateReply::default()
            });
        }
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?.clone();
        let from = vm
            .ownership
            .owner
            .ok_or_else(|| rejected(&state, &cluster_model::Rejection::NotRunning { vm: vm.id }))?;
        let mut storage = match request.to_volume.as_str() {
            "" => request.with_storage.then(StorageMove::default),
            text => Some(StorageMove {
                volume: Some(volume_named(&state, text)?.id),
                in_place: false,
            }),
        };
        let named = match request.to.as_str() {
            "" => None,
            text => Some(node_named(&state, text)?.id),
        };
        // A named destination needs no leader: without one, only the prediction is less exact.
        let observed = match named {
            None => self.backend.observed().await?,
            Some(_) => self.backend.soft_of(&[vm.id]).await.observed(),
        };
        let (moved, along) = (vm.clone(), storage.clone());
        let (group, observed) = self
            .plan(move |state| {
                (
                    group_move(state, &observed, &moved, named, along.as_ref()),
                    observed,
                )
            })
            .await?;
        let (to, why) = destination(&state, &vm, named, &group)?;
        if let Some(storage) = storage
            .as_mut()
            .filter(|_| to == from && state.level >= IN_PLACE_MOVES)
        {
            // The monitor of an older release needs a second one, which receives its memory.
            let soft = self.backend.soft_of(&[vm.id]).await;
            storage.in_place = soft.monitor(from, vm.id).is_some_and(|it| it.copies_disks);
        }
        let in_place = storage.as_ref().is_some_and(|storage| storage.in_place);
        // A refusal of the VM itself is left to the preflight, which lists every check.
        let followers = match group {
            _ if in_place => Ok(Vec::new()),
            Ok(group) => Ok(group.followers),
            Err(mut error) if state.is_in_affinity_group(&vm) => error
                .considered
                .pop()
                .map_or(Ok(Vec::new()), |(_, rejection)| Err(rejection)),
            Err(_) => Ok(Vec::new()),
        };
        let preflight = state
            .may_migrate(vm.id, from, to, storage.as_ref())
            .and_then(|()| on_networks(&state, &[to, from]));
        let sends = self.sends(&vm, (from, to)).await.filter(|_| !in_place);
        let preflight = preflight.and(sends.clone().unwrap_or(Ok(())));
        let options = MigrationOptions {
            channels: request.channels.min(16),
            bandwidth_max_bytes_s: request.bandwidth_max_bytes_s,
            downtime_max_ms: request.downtime_max_ms.min(60_000),
            hot_guest: spec::hot_guest(request.hot_guest),
            transport: spec::transport(request.transport),
            storage,
        };
        let storage = options.storage.as_ref();
        let forecast = Forecast::of(&state);
        let mut work = Work::of(&state, &observed, &vm, to, storage);
        work.limit_bytes_s = options.bandwidth_max_bytes_s;
        let mut reply = VmMigrateReply {
            migration: None,
            checks: checks(&state, &vm, (from, to), storage, sends),
            predicted_ms: forecast.migration_ms(&state, from, &work),
            predicted_blackout_ms: u64::from(options.in_force(&vm, &state).blackout_max_ms()),
            predicted_from: forecast.basis(),
            warnings: ignored_options(&state, &vm, to, &options),
        };
        reply
            .warnings
            .extend(self.nic_warnings(&state, &vm, to).await);
        for (option, asked, used) in [
            ("channels", request.channels, options.channels),
            (
                "downtime-max-ms",
                request.downtime_max_ms,
                options.downtime_max_ms,
            ),
        ] {
            if asked != used {
                reply.warnings.push(format!(
                    "{option} {asked} is above the limit of {used}, which applies instead"
                ));
            }
        }
        match &followers {
            Ok(followers) if followers.is_empty() => {}
            Ok(followers) => {
                let names: Vec<String> = followers.iter().map(|vm| state.vm_label(*vm)).collect();
                reply.warnings.push(format!(
                    "its affinity group migrates too: {}",
                    names.join(", ")
                ));
            }
            Err(rejection) => reply.checks.push(Check {
                name: "affinity group".into(),
                passed: false,
                detail: rejection.in_words(&state),
            }),
        }
        if request.dry_run {
            return Ok(reply);
        }
        let followers = preflight
            .and(followers)
            .map_err(|rejection| match rejection {
                cluster_model::Rejection::SameNode { .. } if !request.to_volume.is_empty() => {
                    let (name, volume) = (&vm.name, &request.to_volume);
                    let what = format!("the disks of {name} are already on {volume}");
                    status(Code::InvalidArgument, "E-SAMENODE", what)
                }
                other => rejected(&state, &other),
            })?;
        let queue = |vm, why| Command::QueueMigration {
            vm,
            to,
            options: options.clone(),
            cause: MigrationCause::Asked,
            why,
        };
        let mut commands = vec![queue(vm.id, why)];
        for follower in &followers {
            principal.may_touch(state.vms.get(follower))?;
            state
                .may_migrate(*follower, from, to, storage)
                .map_err(|rejection| rejected(&state, &rejection))?;
            commands.push(queue(
                *follower,
                Why::rule(format!("affinity: it follows {}", vm.name)),
            ));
        }
        drop(state);
        self.admit(&change, &commands).await?;
        let (_, outcome) = self.propose(&change, commands.remove(0)).await?;
        for (follower, command) in followers.iter().zip(commands) {
            self.propose_part(&change, &follower.to_string(), command)
                .await?;
        }
        if let Outcome::Migration(id) = outcome {
            reply.migration = self.migration_view(id).await;
        }
        Ok(reply)
    }

    /// Whether a machine's QEMU would send it, as its monitor last said; nothing of a machine that has none.
    pub(super) async fn sends(
        &self,
        vm: &cluster_model::Vm,
        (from, to): (NodeId, NodeId),
    ) -> Option<Result<(), cluster_model::Rejection>> {
        vm.pc()?;
        let soft = self.backend.soft_of(&[vm.id]).await;
        let blocked = soft
            .monitor(from, vm.id)
            .map(|monitor| monitor.move_blocked.clone());
        Some(match blocked.filter(|why| !why.is_empty()) {
            None => Ok(()),
            Some(why) => Err(cluster_model::Rejection::Hypervisor {
                vm: vm.id,
                node: to,
                why,
            }),
        })
    }

    pub(super) async fn vm_console(
        &self,
        principal: &Principal,
        mut input: Streaming<VmConsoleInput>,
    ) -> Result<Answers<VmConsoleOutput>, Status> {
        let first = input
            .message()
            .await?
            .ok_or_else(|| invalid("the first console message must name the VM"))?;
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &first.name)?;
        if vm.ownership.owner.is_none() {
            return Err(rejected(
                &state,
                &cluster_model::Rejection::NotRunning { vm: vm.id },
            ));
        }
        let (typed, queue) = mpsc::channel(CONSOLE_QUEUE);
        let output = self.backend.console(principal, vm.id, queue).await?;
        let forward = async move {
            if !first.data.is_empty() && typed.send(first.data).await.is_err() {
                return;
            }
            while let Ok(Some(message)) = input.message().await {
                if typed.send(message.data).await.is_err() {
                    return;
                }
            }
        };
        self.spawn_while_authorized(principal, Some(vm.id), forward);
        Ok(self.while_authorized(
            principal,
            Some(vm.id),
            Box::pin(ReceiverStream::new(output)),
        ))
    }
}

/// The named node or the planner's choice, and why.
fn destination(
    state: &ClusterState,
    vm: &cluster_model::Vm,
    named: Option<NodeId>,
    group: &Result<GroupMove, PlacementError>,
) -> Result<(NodeId, Why), Status> {
    match (named, group) {
        (Some(node), _) => Ok((node, Why::rule("requested by name"))),
        (None, Ok(group)) => Ok((group.choice.node, group.why.clone())),
        (None, Err(error)) => Err(status(
            Code::FailedPrecondition,
            "E-NOPLACE",
            format!(
                "no other node can run {}: {}",
                vm.name,
                error.reasons(state)
            ),
        )),
    }
}

/// The files of the hosts that a machine boots.
fn kernels(spec: &VmSpec) -> Vec<&str> {
    match &spec.boot {
        Boot::SelfCheck { .. } | Boot::Disk(_) => Vec::new(),
        Boot::Linux { kernel, initrd, .. } => std::iter::once(kernel)
            .chain(initrd)
            .map(String::as_str)
            .collect(),
    }
}

/// All that has to be so for a move, as it is shown.
fn checks(
    state: &cluster_model::ClusterState,
    vm: &cluster_model::Vm,
    (from, to): (NodeId, NodeId),
    storage: Option<&StorageMove>,
    sends: Option<Result<(), cluster_model::Rejection>>,
) -> Vec<Check> {
    let (Some(source), Some(destination)) = (state.nodes.get(&from), state.nodes.get(&to)) else {
        return Vec::new();
    };
    let open = state.open_migration(vm.id).map_or(Ok(()), |migration| {
        Err(cluster_model::Rejection::AlreadyMigrating {
            vm: vm.id,
            migration: migration.id,
        })
    });
    let vm = state.along(vm, destination, storage, MigrationId(0));
    let preflight =
        cluster_model::scheduling::placement::preflight(state, &vm, source, destination);
    std::iter::once(("not migrating", open))
        .chain(
            preflight
                .filter(|(name, _)| cluster_model::scheduling::placement::applies(name, storage)),
        )
        .chain(sends.map(|sends| ("not blocked", sends)))
        .chain(std::iter::once((
            "networks",
            on_networks(state, &[to, from]),
        )))
        .map(|(name, result)| Check {
            name: name.to_owned(),
            passed: result.is_ok(),
            detail: result
                .err()
                .map(|rejection| rejection.in_words(state))
                .unwrap_or_default(),
        })
        .collect()
}
