//! API calls that create, list, start, stop and delete VMs. The submodules have the other calls for VMs.

pub(super) mod compute;
mod console;
pub(super) mod definitions;
mod device_options;
pub(super) mod disk_origins;
pub(super) mod exports;
pub(super) mod mac_addresses;
mod migrate;
pub(super) mod migrations;
pub(super) mod passwords;
mod preparation;
pub(super) mod printable;
pub(super) mod revision;
pub(super) mod san;
pub(super) mod scheduling_policy;
mod snapshot_deletions;
pub(super) mod snapshots;
pub(super) mod spec;
pub(super) mod test_guest;
pub(super) mod update;
pub(super) mod validation;

use cluster_model::replicated::level::{BLANK_TEST_DISKS, GUEST_TIMEOUTS, IDENTITY, TRASH};
use cluster_model::scheduling::health::impairment;
use cluster_model::storage::trash::Deletion;
use cluster_model::{
    Command, Desired, DiskSpec, NodeId, Outcome, TrashCommand, Vm, VmId, VmSpec, VmUuid,
};
use proto::admin::{
    Done, VmCreateRequest, VmDeleteRequest, VmListReply, VmListRequest, VmReply, VmStartRequest,
    VmStopRequest,
};
use tonic::{Code, Status};

use super::access::user_data;
use super::error::{invalid, rejected, status};
use super::node_backend::observed_health;
use super::principal::Principal;
use super::service::{AdminService, ChangeRequest, name, node_named, parse_change, vm_named};
use super::{page, views};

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
        request.spec.iter().try_for_each(spec::check_bounds)?;
        if let Some(reply) = self.forward_recovery(principal, &request).await? {
            return Ok(reply);
        }
        let principal = &principal
            .clone()
            .with_content(&mac_addresses::without_generated(&request));
        let change = parse_change(principal, request.change)?;
        if let Some((_, Outcome::Vm(id))) = self.answered(&change)? {
            let written = passwords::cloud_init_of(request.spec.as_ref());
            self.check_repeated_password(&change, &request.name, written)?;
            return self.prepared_reply(id).await;
        }
        let vm_name = name(&request.name)?;
        let spec = request.spec.ok_or_else(|| invalid("`spec` is missing"))?;
        let (spec, disks) = self.new_vm(principal, &vm_name, spec, request.start)?;
        self.await_names(&disks).await;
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
        principal.may_use(&self.state(), &command)?;
        if request.start {
            self.admit(&change, std::slice::from_ref(&command)).await?;
        }
        let command = self.with_stored_snapshots(&change, command).await?;
        let is_recovered = matches!(command, Command::Volume { .. });
        let (_, outcome) = self.propose(&change, command).await?;
        if is_recovered {
            self.wait_for_comparisons().await;
        }
        match outcome {
            Outcome::Vm(id) => self.prepared_reply(id).await,
            other => Err(status(
                Code::Internal,
                "E-INTERNAL",
                format!("creating a VM returned {other:?}"),
            )),
        }
    }

    /// Validates the specification of a new VM, completes it with defaults, and checks that the caller may create it.
    pub(super) fn new_vm(
        &self,
        principal: &Principal,
        _name: &cluster_model::Name,
        spec: proto::admin::VmSpec,
        start: bool,
    ) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
        validation::check_input(&spec)?;
        let (spec, mut disks) = self.accepted_vm(principal, spec, start)?;
        if !start {
            self.state().copy_unfillable_disks(&mut disks);
        }
        Ok((spec, disks))
    }

    /// Like [`AdminService::new_vm`], for a specification whose text is validated or is that of an existing VM.
    pub(super) fn accepted_vm(
        &self,
        principal: &Principal,
        mut spec: proto::admin::VmSpec,
        start: bool,
    ) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
        let state = self.cluster_state()?;
        spec::check_bounds(&spec)?;
        user_data::refuse_hidden(&mut spec)?;
        proto::os_profile::apply(&mut spec).map_err(|error| invalid(error.to_string()))?;
        mac_addresses::assign(&state, &mut spec);
        san::complete(&mut spec, None);
        spec::generate_cloud_init(&mut spec)?;
        // A recovered VM has a UUID and brings its own disks. Its start checks their contents.
        let is_recovered = spec.uuid.is_some() && state.level >= BLANK_TEST_DISKS;
        let needs_blank_disks = test_guest::needs_blank_disks(&spec) && !is_recovered;
        let (mut spec, mut disks) = spec::parse(spec::with_revision(spec, &state, None))?;
        spec.overwrite_disks &= state.level >= BLANK_TEST_DISKS;
        if state.level >= IDENTITY {
            spec.uuid
                .get_or_insert_with(|| VmUuid(uuid::Uuid::new_v4().as_u128()));
        }
        spec::check_revision(&spec, &disks)?;
        for disk in &mut disks {
            self.measure(disk)?;
        }
        self.check_spec(principal, (&spec, &disks), None)?;
        super::network::security::accept(&state, principal.who(), None, &mut spec)?;
        if needs_blank_disks {
            test_guest::require_blank(&state, &disks)?;
        }
        if start {
            self.check_startable(&spec)?;
        }
        Ok((spec, disks))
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
        let tags = super::principal::tags(&request.tags)?;
        let uuid = (!request.uuid.is_empty()).then(|| request.uuid.parse::<VmUuid>());
        let uuid = uuid
            .transpose()
            .map_err(|error| invalid(format!("uuid: {error}")))?;
        let is_selected =
            |vm: &&Vm| tags.is_subset(&vm.spec.tags) && uuid.is_none_or(|it| it == vm.uuid());
        let (vms, next_page) = match request.name.as_str() {
            "" => {
                let seen = state.vms.records().filter(|vm| principal.sees(vm));
                let seen = seen.filter(is_selected);
                page::cut(
                    request.page,
                    page::OBJECTS_MAX,
                    seen.map(|vm| (vm.id.0, vm)),
                )?
            }
            text => {
                let named = Some(vm_named(principal, &state, text)?).filter(is_selected);
                (Vec::from_iter(named), String::new())
            }
        };
        let soft = self
            .backend
            .soft_of(&vms.iter().map(|vm| vm.id).collect::<Vec<_>>())
            .await;
        let observed = match self.backend.node() {
            Ok(node) if soft.unknown.is_none() => observed_health(&node).await,
            _ => None,
        };
        let views = vms.into_iter().map(|vm| {
            let mut view = if request.name.is_empty() {
                views::vm(&state, &soft, vm)
            } else {
                views::single_vm(&state, &soft, vm)
            };
            view.impaired = observed.as_ref().and_then(|it| impairment(&state, it, vm));
            view
        });
        let mut vms: Vec<_> = views.collect();
        if state.hides_user_data_from(principal.who()) {
            vms.iter_mut().for_each(user_data::hide_in_vm);
        }
        Ok(VmListReply { vms, next_page })
    }

    pub(super) async fn vm_start(
        &self,
        principal: &Principal,
        request: VmStartRequest,
    ) -> Result<VmReply, Status> {
        let change = parse_change(principal, request.change)?;
        let on = match request.node.as_str() {
            "" => None,
            text => Some(node_named(&*self.cluster_state()?, text)?.id),
        };
        if request.skip_admission
            && (principal.who().role() < Some(cluster_model::access::Role::Admin)
                || self.state().restricts(principal.who()))
        {
            return Err(super::error::status(
                tonic::Code::PermissionDenied,
                "E-DENIED",
                "only an admin without tags may skip admission control",
            ));
        }
        self.check_not_shut_down(principal)?;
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
        // The monitor stops the vCPUs, and then drains and flushes the disks. A forced stop skips that wait, which is
        // the remedy for hung storage.
        let change = parse_change(principal, request.change)?;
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
                // The original request succeeded, and the VM has since been deleted.
                Err(_) => Ok(VmReply::default()),
            };
        }
        let state = self.cluster_state()?;
        let vm = vm_named(change.principal, &state, text)?;
        if desired == Desired::Running && !vm.has_guest_state() {
            self.has_qemu(&vm.wanted().spec)?;
            validation::check_huge_pages(&state, &vm.wanted().spec, on)?;
        }
        let is_new_start = desired == Desired::Running && vm.desired == Desired::Stopped;
        let vm = vm.id;
        let command = Command::SetDesired {
            vm,
            desired,
            forced,
            on,
        };
        // A learner's own start is exempt from admission control without a second entry.
        let is_own = self.learner_of_hook(change.principal, &state).is_some();
        drop(state);
        if is_new_start && !skip_admission {
            self.admit(&change, std::slice::from_ref(&command)).await?;
        }
        self.propose(&change, command).await?;
        if skip_admission && !is_own && self.state().scheduling.requested.contains(&vm) {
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
        let change = parse_change(principal, request.change)?;
        if let Some((index, _)) = self.answered(&change)? {
            return Ok(Done { log_index: index.0 });
        }
        if request.purge && request.keep_disks {
            return Err(invalid("`purge` and `keep_disks` cannot be combined"));
        }
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?.clone();
        revision::check(&vm, request.if_defined)?;
        // This comes first, so that nobody is advised to stop a VM that cannot be deleted.
        vm.check_unprotected()
            .map_err(|rejection| rejected(&state, &rejection))?;
        require_stopped(&vm)?;
        self.check_sole_owner(&state, &vm).await?;
        if !request.purge && !request.keep_disks {
            let deletion = Deletion::of_vm(&state, &vm);
            self.check_deletion(principal, vm.name.as_str(), deletion)
                .await?;
        }
        // A node deletes the files later, once it reaches their volumes.
        let command = match request.purge && state.level >= TRASH {
            _ if request.if_defined.is_some() => {
                Command::from(cluster_model::ConditionalCommand::DeleteVm {
                    vm: vm.id,
                    expects: vm.defined,
                    keep_disks: request.keep_disks,
                    purge: request.purge,
                })
            }
            true => Command::Trash(TrashCommand::PurgeVm { vm: vm.id }),
            false => Command::DeleteVm {
                vm: vm.id,
                keep_disks: request.keep_disks,
            },
        };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }
}

/// Refuses to remove a VM that runs or is about to start.
pub(super) fn require_stopped(vm: &Vm) -> Result<(), Status> {
    let runs = vm.desired == Desired::Running && !vm.is_held();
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
    Ok(())
}
