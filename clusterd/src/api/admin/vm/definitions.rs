//! API calls that change a VM's definition or request a power action.

use cluster_model::replicated::level::{BLANK_TEST_DISKS, DAILY_VERBS};
use cluster_model::{
    Boot, ClusterState, Command, DiskSpec, LogIndex, PowerAction, Vm, VmChange, VmSpec,
};
use proto::admin as wire;
use proto::admin::{VmReply, VmSetRequest, VmWishRequest};
use tonic::Status;

use super::{mac_addresses, printable, san, spec, test_guest, validation};
use crate::api::admin::access::{teams, user_data};
use crate::api::admin::error::{invalid, redefinition_rejected};
use crate::api::admin::network::security;
use crate::api::admin::pipeline::Update;
use crate::api::admin::principal::Principal;
use crate::api::admin::service::{AdminService, name, parse_change, vm_named};
use crate::api::admin::{consent, views};

impl AdminService {
    pub(in crate::api::admin) async fn vm_set(
        &self,
        principal: &Principal,
        request: VmSetRequest,
    ) -> Result<VmReply, Status> {
        let update = Update::of(request.change.as_ref());
        let asked = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let rename = Some(request.rename.as_str()).filter(|name| !name.is_empty());
        if self.answered(&asked)?.is_some() {
            let vm = vm_named(principal, &state, rename.unwrap_or(&request.name))?;
            let written = super::passwords::cloud_init_of(request.spec.as_ref());
            self.check_repeated_password(&asked, vm.name.as_str(), written)?;
            return self.vm_reply(vm.id).await;
        }
        let vm = vm_named(principal, &state, &request.name)?;
        super::revision::check(vm, request.if_defined)?;
        let mut change = spec::change(&request.vm.unwrap_or_default());
        let is_plain = request.spec.is_none() && rename.is_none() && !request.dry_run;
        if is_plain && (change.accept_disks || state.level < DAILY_VERBS) {
            let changed = change.of(&vm.spec);
            teams::check(&state, principal.who(), Some(&vm.spec), &changed)?;
            self.fits_some_node(changed.memory_mib)?;
            if change.accept_disks && self.acquire_disks(&asked, &state, vm).await? {
                // The other cluster may have added or removed disks, which the administrator has not seen yet.
                change.accept_disks = false;
            }
            let command = Command::ChangeVm { vm: vm.id, change };
            self.admit(&asked, std::slice::from_ref(&command)).await?;
            self.propose(&asked, command).await?;
            return self.vm_reply(vm.id).await;
        }
        if change.accept_disks {
            return Err(invalid(
                "--accept-disks cannot be combined with other changes",
            ));
        }
        // A client may have copied `defined` from the ETag, which was the same number in earlier releases.
        let is_current = request.if_defined.is_some() || request.defined == super::revision::of(vm);
        let expects = if request.spec.is_some() && !is_current {
            LogIndex(request.defined)
        } else {
            vm.defined
        };
        let name = rename.map_or(Ok(vm.name.clone()), name)?;
        request.spec.iter().try_for_each(spec::check_bounds)?;
        let current = vm.wanted();
        let stored = spec::of(&state, &current.spec, &current.disks);
        let written = request
            .spec
            .map(|it| super::update::apply(&update, it, &stored));
        let written = written.transpose()?;
        // The log refuses an outdated request, which may omit a disk only because it is new.
        if let Some(written) = &written
            && !request.detach_disks
            && (request.dry_run || expects == vm.defined)
        {
            consent::keep_disks(vm.name.as_str(), &stored.disks, &written.disks)?;
        }
        let (mut spec, disks) = self.wanted(principal, (&state, vm), written, &change)?;
        self.await_names(&disks).await;
        let state = self
            .state_for_redefinition((&state, vm), (&spec, &disks))
            .await;
        self.adapt_to_monitor((&state, vm), &mut spec, &disks)
            .await?;
        let disks = state.in_hotplug_order(vm, &spec, disks);
        let command = Command::DefineVm {
            vm: vm.id,
            expects,
            name: name.clone(),
            spec: spec.clone(),
            disks: disks.clone(),
        };
        principal.may_use(&state, &command)?;
        if request.dry_run {
            let would =
                state.redefinition(LogIndex(state.applied.0 + 1), vm.id, &name, (&spec, &disks));
            let would = would.map_err(|why| redefinition_rejected(&state, &why))?;
            return Ok(VmReply {
                vm: Some(views::vm(&state, &Default::default(), &would)),
            });
        }
        self.admit_definition(&asked, &command).await?;
        self.propose(&asked, command).await?;
        self.prepared_reply(vm.id).await
    }

    /// Builds a VM's complete new definition, and validates the additions like those of a new VM.
    pub(in crate::api::admin) fn wanted(
        &self,
        principal: &Principal,
        (state, vm): (&ClusterState, &Vm),
        written: Option<wire::VmSpec>,
        change: &VmChange,
    ) -> Result<(VmSpec, Vec<DiskSpec>), Status> {
        let before = vm.wanted();
        let mut written = written.unwrap_or_else(|| spec::of(state, &before.spec, &before.disks));
        if written.os_defaults.is_some() {
            return Err(invalid(format!(
                "os_defaults is for new VMs, and would replace the hardware of {0}; start from: clusterctl vm show {0} -o yaml",
                vm.name
            )));
        }
        user_data::refuse_hidden(&mut written)?;
        spec::keep_cloud_init_identity(&mut written, &before.spec);
        let stored = before.spec.boot.pc().and_then(|pc| pc.cloud_init.as_ref());
        validation::check_cloud_init(&written, stored.map_or("", |it| &it.user_data))?;
        // A NIC keeps its slot by its MAC address, while the list may be stale after NICs were added or removed.
        written.nic_slots.clear();
        mac_addresses::assign(state, &mut written);
        san::complete(&mut written, Some(&before.spec));
        spec::generate_cloud_init(&mut written)?;
        let needs_blank_disks = test_guest::needs_blank_disks(&written);
        let written = spec::with_revision(written, state, before.spec.boot.pc());
        let (spec, mut disks) = spec::parse(written)?;
        let mut spec = change.of(&spec);
        let was_test_guest = matches!(before.spec.boot, Boot::SelfCheck { .. });
        // Clients of earlier releases clear the permission in every request.
        spec.overwrite_disks |= before.spec.overwrite_disks && was_test_guest && needs_blank_disks;
        spec.overwrite_disks &= state.level >= BLANK_TEST_DISKS;
        spec::check_revision(&spec, &disks)?;
        for disk in &mut disks {
            self.measure(disk)?;
        }
        if let Some(warning) = super::disk_origins::warning(state, vm, &disks) {
            principal.warning.get_or_init(|| warning);
        }
        let new = state.new_disks(vm.id, &disks);
        printable::check(&spec, &new, Some(&before.spec))?;
        self.check_spec(principal, (&spec, &new), Some(&before.spec))?;
        security::accept(state, principal.who(), Some(&before.spec), &mut spec)?;
        // Existing disks were not validated. If one is removed before this applies, it must not be recreated from its
        // unchecked source.
        for disk in disks.iter_mut().filter(|disk| !new.contains(disk)) {
            disk.source = cluster_model::DiskSource::Existing;
        }
        if needs_blank_disks {
            test_guest::require_blank(state, if was_test_guest { &new } else { &disks })?;
        }
        let is_new = |nic: &&cluster_model::NicSpec| {
            before.spec.nics.iter().all(|had| had.bridge != nic.bridge)
        };
        self.has_bridges(spec.nics.iter().filter(is_new))?;
        if spec.boot != before.spec.boot {
            self.check_cpu_flags(&spec)?;
        }
        if spec.boot != before.spec.boot && vm.has_guest_state() {
            self.has_qemu(&spec)?;
        }
        if spec.memory_mib != before.spec.memory_mib
            || spec.compute().max_memory_mib != before.spec.compute().max_memory_mib
        {
            self.check_address_width(&spec)?;
        }
        if vm.desired == cluster_model::Desired::Stopped {
            state.copy_unfillable_disks(&mut disks);
        }
        Ok((spec, disks))
    }

    pub(in crate::api::admin) async fn vm_wish(
        &self,
        principal: &Principal,
        request: VmWishRequest,
    ) -> Result<VmReply, Status> {
        let action = match request.wish() {
            wire::Wish::Pause => PowerAction::Pause,
            wire::Wish::Resume => PowerAction::Resume,
            wire::Wish::Reset => PowerAction::Reset,
            wire::Wish::Shutdown => PowerAction::Shutdown,
            wire::Wish::Reboot => PowerAction::Reboot,
            wire::Wish::Unknown => {
                return Err(invalid(
                    "`wish`: expected pause, resume, reset, shutdown or reboot",
                ));
            }
        };
        let change = parse_change(principal, request.change)?;
        let state = self.cluster_state()?;
        let vm = vm_named(principal, &state, &request.name)?;
        let soft = self.backend.soft_of(&[vm.id]).await;
        let monitor = vm
            .ownership
            .owner
            .and_then(|owner| soft.monitor(owner, vm.id));
        if monitor.is_some_and(|monitor| monitor.wishes.is_none()) {
            return Err(invalid(format!(
                "the monitor of {0} is from an older release; migrate the VM to replace it: clusterctl migrate {0}",
                vm.name
            )));
        }
        self.propose(
            &change,
            Command::Wish {
                vm: vm.id,
                wish: action,
            },
        )
        .await?;
        self.vm_reply(vm.id).await
    }
}
