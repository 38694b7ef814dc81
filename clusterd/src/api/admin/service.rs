//! The `Admin` gRPC service, and the functions with which handlers look up objects and propose changes.

mod consistency;
mod streams;

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use cluster_model::replicated::level::SAFE_DEFAULTS;
use cluster_model::scheduling::admission;
use cluster_model::{
    AdmissionPolicy, ClusterState, Command, ConditionalCommand, Envelope, LogIndex, Node, Object,
    Observed, Outcome, Reply, RequestId, Volume, access,
};
use futures::Stream;
use proto::admin::admin_server::Admin;
use proto::admin::*;
use tokio::sync::Semaphore;
use tonic::Status;

pub(super) use self::streams::EXPIRY_CHECK;
use super::backend::Backend;
pub(super) use super::error::name;
use super::error::{invalid, not_found, redefinition_rejected, rejected};
use super::pipeline::grpc_service;
use super::principal::Principal;
use super::views;

/// The longest id that a client may choose for a request, bytes.
const REQUEST_ID_BYTES_MAX: usize = 128;
/// The longest name of an actor, bytes.
const ACTOR_BYTES_MAX: usize = 128;

/// Concurrent quorum reads for unknown tokens. Anyone who reaches the port can cause one.
const TOKEN_CHECKS_MAX: usize = 4;

/// Planners that run for API calls at once. Each may copy the state.
const PLANNERS_MAX: usize = 2;

/// A stream of answers.
pub type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The admin API of one node.
#[derive(Clone)]
pub struct AdminService {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) token_checks: Arc<Semaphore>,
    planners: Arc<Semaphore>,
    /// Callers who may not drain take turns to ask Ceph, so that they cannot crowd out a drain's questions.
    pub(super) viewers_turn: Arc<Semaphore>,
}

impl AdminService {
    pub fn new(backend: Arc<dyn Backend>) -> AdminService {
        AdminService {
            backend,
            token_checks: Arc::new(Semaphore::new(TOKEN_CHECKS_MAX)),
            planners: Arc::new(Semaphore::new(PLANNERS_MAX)),
            viewers_turn: Arc::new(Semaphore::new(1)),
        }
    }

    /// The replicated state as applied here.
    pub(super) fn state(&self) -> Arc<ClusterState> {
        self.backend.state().borrow().clone()
    }

    /// The replicated state, refusing where there is no cluster yet.
    pub(super) fn cluster_state(&self) -> Result<Arc<ClusterState>, Status> {
        let state = self.state();
        if state.cluster.is_some() {
            Ok(state)
        } else {
            Err(super::BackendError::NoCluster.into())
        }
    }

    /// Runs a planner on the current state, off the async runtime. Anyone with a token can ask for one, so few run at once.
    pub(super) async fn plan<T: Send + 'static>(
        &self,
        planner: impl FnOnce(&ClusterState) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.planners.clone().acquire_owned().await;
        let state = self.cluster_state()?;
        let planning = host_util::spawn_blocking(move || {
            let _permit = permit;
            planner(&state)
        });
        planning
            .await
            .map_err(|error| Status::internal(error.to_string()))
    }

    /// Applies admission control to the commands of a request: refuses them, or adds a warning to the reply.
    pub(super) async fn admit(
        &self,
        change: &ChangeRequest<'_>,
        commands: &[Command],
    ) -> Result<(), Status> {
        if !admission::reviews_changes(&self.state()) || self.answered(change)?.is_some() {
            return Ok(());
        }
        let commands = commands.to_vec();
        let observed = self.with_hosted_storage(Observed::default()).await;
        let Some(problem) = self
            .plan(move |state| admission::review(state, &observed, &commands))
            .await?
        else {
            return Ok(());
        };
        if self.state().settings.admission_policy == AdmissionPolicy::Enforce {
            let message = format!(
                "{problem}, and admission_policy is enforce; add or restore capacity, or stop VMs; see: clusterctl ha status"
            );
            return Err(super::error::status(
                tonic::Code::ResourceExhausted,
                "E-ADMISSION",
                message,
            ));
        }
        change
            .principal
            .warning
            .get_or_init(|| format!("{problem}; see: clusterctl ha status"));
        Ok(())
    }

    /// Returns the log's earlier answer if this request is a retry. Handlers then skip their checks, because the state
    /// may have changed.
    pub(super) fn answered(
        &self,
        change: &ChangeRequest<'_>,
    ) -> Result<Option<(LogIndex, Outcome)>, Status> {
        let state = self.state();
        let request = RequestId(change.request.clone());
        let known = state.answer_to(&request, &change.actor, change.principal.content());
        known
            .map(Reply::into_result)
            .transpose()
            .map_err(|rejection| rejected(&state, &rejection))
    }

    /// Returns the command to propose for a creation that must not replace anything. Below the level of conditional
    /// commands, this node checks the precondition, so two concurrent creations may both succeed.
    pub(super) fn creation(
        &self,
        change: &ChangeRequest<'_>,
        command: ConditionalCommand,
    ) -> Result<Command, Status> {
        let (state, conditional) = (self.state(), Command::from(command.clone()));
        if state.level >= conditional.level() {
            return Ok(conditional);
        }
        if self.answered(change)?.is_none() {
            let checked = state.check_precondition(&command);
            checked.map_err(|rejection| rejected(&state, &rejection))?;
        }
        Ok(command.unconditional())
    }

    /// Proposes a command under the id that the client chose.
    pub(super) async fn propose(
        &self,
        change: &ChangeRequest<'_>,
        command: Command,
    ) -> Result<(LogIndex, Outcome), Status> {
        let demands = cluster_model::storage::space::demands(&self.state(), &command);
        Box::pin(self.check_space(change, demands, false)).await?;
        self.propose_as(&change.request, change, command).await
    }

    /// Proposes one of several commands of one request, each under an id of its own.
    pub(super) async fn propose_part(
        &self,
        change: &ChangeRequest<'_>,
        part: &str,
        command: Command,
    ) -> Result<(LogIndex, Outcome), Status> {
        self.propose_as(&format!("{}/{part}", change.request), change, command)
            .await
    }

    async fn propose_as(
        &self,
        request: &str,
        change: &ChangeRequest<'_>,
        command: Command,
    ) -> Result<(LogIndex, Outcome), Status> {
        let state = self.state();
        state
            .may_write(&command)
            .map_err(|rejection| rejected(&state, &rejection))?;
        change.principal.may_use(&state, &command)?;
        let to_status = match command {
            Command::DefineVm { .. } => redefinition_rejected,
            _ => rejected,
        };
        let mut asked = change.principal.record(&change.reason);
        // A creation has its own precondition, with a clearer error.
        let is_update = !matches!(command, Command::Conditional(_));
        asked.expects = (change.based_on.get())
            .filter(|read| is_update && read.level >= SAFE_DEFAULTS)
            .map(|read| read.revision_of(&command));
        let envelope = Envelope {
            request: RequestId(request.to_owned()),
            actor: change.actor.clone(),
            at_ms: self.backend.wall_ms(),
            asked: Some(asked),
            command,
        };
        let envelope = match self.learner_of_hook(change.principal, &state) {
            Some(learner) => super::host_shutdown::as_own(&state, learner, envelope)?,
            None => envelope,
        };
        self.backend
            .propose(envelope.sanitized(), change.principal.credential())
            .await?
            .into_result()
            .map_err(|rejection| to_status(&self.state(), &rejection))
    }
}

/// The validated metadata of a request that changes the state, with its caller.
pub(super) struct ChangeRequest<'a> {
    pub(super) principal: &'a Principal,
    pub(super) request: String,
    pub(super) actor: String,
    pub(super) reason: String,
    /// The state with which an update was completed; see [`AdminService::state_for_update`].
    pub(super) based_on: OnceLock<Arc<ClusterState>>,
}

/// Validates the metadata that every change carries.
pub(super) fn parse_change(
    principal: &Principal,
    change: Option<Change>,
) -> Result<ChangeRequest<'_>, Status> {
    let change = change.ok_or_else(|| {
        invalid("the request has no `change` field; use a clusterctl of this version")
    })?;
    let fits =
        |text: &str, max: usize| text.len() <= max && !text.contains(user_text::escape::is_control);
    if change.request_id.is_empty() || !fits(&change.request_id, REQUEST_ID_BYTES_MAX) {
        return Err(invalid(format!(
            "the request ID (--request-id, Idempotency-Key) must have 1 to {REQUEST_ID_BYTES_MAX} printable characters"
        )));
    }
    if !fits(&change.actor, ACTOR_BYTES_MAX) || !super::vm::printable::is_reason(&change.reason) {
        return Err(invalid(
            "actor and reason must be printable, and at most 128 and 1,024 bytes long",
        ));
    }
    Ok(ChangeRequest {
        principal,
        request: request_id(&change),
        // An authenticated name overrides the one in the request.
        actor: principal.name(&change.actor),
        reason: change.reason,
        based_on: OnceLock::new(),
    })
}

/// The ID under which the log remembers a user's request.
pub(super) fn request_id(change: &Change) -> String {
    format!("{}/{}", access::ASKED, change.request_id)
}

pub(super) fn node_named<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Node, Status> {
    let name = name(text.strip_prefix("node/").unwrap_or(text))?;
    state
        .node_named(&name)
        .ok_or_else(|| not_found(state, "node", name.as_str()))
}

/// Looks up an object of any kind. The request's target is not resolved again.
pub(super) fn object_named(
    principal: &Principal,
    state: &ClusterState,
    text: &str,
) -> Result<Object, Status> {
    principal
        .resolved(text)
        .map_or_else(|| views::parse_object(state, text), Ok)
}

/// Looks up a VM, and checks that the caller may access it.
///
/// The request's target is found by its ID, so a VM that has taken its name meanwhile never gets the request.
pub(super) fn vm_named<'s>(
    principal: &Principal,
    state: &'s ClusterState,
    text: &str,
) -> Result<&'s cluster_model::Vm, Status> {
    let name = text.strip_prefix("vm/").unwrap_or(text);
    let vm = match principal.resolved(text) {
        Some(Object::Vm(id)) => state.vms.get(&id),
        _ => views::vm_named(state, name),
    };
    principal.may_touch(vm)?;
    vm.ok_or_else(|| not_found(state, "vm", name))
}

pub(super) fn volume_named<'s>(state: &'s ClusterState, text: &str) -> Result<&'s Volume, Status> {
    let name = name(text.strip_prefix("volume/").unwrap_or(text))?;
    state
        .volume_named(&name)
        .ok_or_else(|| not_found(state, "volume", name.as_str()))
}

/// Looks up a migration, and checks that the caller may access its VM.
pub(super) fn migration_named<'s>(
    principal: &Principal,
    state: &'s ClusterState,
    text: &str,
) -> Result<&'s cluster_model::Migration, Status> {
    let text = text.strip_prefix("migration/").unwrap_or(text);
    let migration = views::parse_migration(state, text);
    principal.may_touch(migration.and_then(|migration| state.vms.get(&migration.vm)))?;
    migration.ok_or_else(|| not_found(state, "migration", text))
}

grpc_service! {
    impl Admin for AdminService;
    unary {
        version(VersionRequest) -> VersionReply;
        cluster_init(ClusterInitRequest) -> ClusterInitReply;
        cluster_status(ClusterStatusRequest) -> ClusterStatusReply;
        settings_get(SettingsGetRequest) -> SettingsReply;
        settings_set(SettingsSetRequest) -> SettingsReply;
        node_list(NodeListRequest) -> NodeListReply;
        node_add(NodeAddRequest) -> NodeAddReply;
        node_join(NodeJoinRequest) -> NodeJoinReply;
        join_token_list(JoinTokenListRequest) -> JoinTokenListReply;
        join_token_revoke(JoinTokenRevokeRequest) -> Done;
        node_check(NodeCheckRequest) -> NodeCheckReply;
        node_confirm_off(NodeConfirmOffRequest) -> Done;
        node_remove(NodeRemoveRequest) -> Done;
        node_rename(NodeRenameRequest) -> Done;
        node_drain(NodeDrainRequest) -> DrainPlan;
        node_drain_status(NodeDrainStatusRequest) -> DrainStatus;
        node_cordon(NodeCordonRequest) -> Done;
        node_uncordon(NodeUncordonRequest) -> NodeUncordonReply;
        vm_create(VmCreateRequest) -> VmReply;
        vm_list(VmListRequest) -> VmListReply;
        vm_set(VmSetRequest) -> VmReply;
        vm_start(VmStartRequest) -> VmReply;
        vm_stop(VmStopRequest) -> VmReply;
        vm_delete(VmDeleteRequest) -> Done;
        vm_migrate(VmMigrateRequest) -> VmMigrateReply;
        vm_snapshot(VmSnapshotRequest) -> VmReply;
        vm_resize(VmResizeRequest) -> VmReply;
        vm_prepare(VmPrepareRequest) -> VmReply;
        vm_export(VmExportRequest) -> VmReply;
        vm_wish(VmWishRequest) -> VmReply;
        network_set(NetworkSetRequest) -> Done;
        network_list(NetworkListRequest) -> NetworkListReply;
        volume_add(VolumeAddRequest) -> VolumeView;
        volume_list(VolumeListRequest) -> VolumeListReply;
        volume_check(VolumeCheckRequest) -> VolumeView;
        volume_set(VolumeSetRequest) -> VolumeView;
        volume_remove(VolumeRemoveRequest) -> Done;
        volume_files(VolumeFilesRequest) -> VolumeFilesReply;
        volume_file_leave(VolumeFileLeaveRequest) -> Done;
        trash_list(TrashListRequest) -> TrashListReply;
        trash_restore(TrashRestoreRequest) -> Done;
        trash_empty(TrashEmptyRequest) -> Done;
        lease_list(LeaseListRequest) -> LeaseListReply;
        image_list(ImageListRequest) -> ImageListReply;
        image_delete(ImageDeleteRequest) -> Done;
        migration_list(MigrationListRequest) -> MigrationListReply;
        migration_cancel(MigrationCancelRequest) -> MigrationView;
        migration_limit(MigrationLimitRequest) -> MigrationView;
        why(WhyRequest) -> WhyReply;
        balance_run(BalanceRunRequest) -> BalancePlan;
        balance_status(BalanceStatusRequest) -> BalancePlan;
        rule_set(RuleSetRequest) -> Done;
        rule_list(RuleListRequest) -> RuleListReply;
        node_label(NodeLabelRequest) -> Done;
        cpu_report(CpuReportRequest) -> CpuReportReply;
        ha_status(HaStatusRequest) -> HaStatusReply;
        ha_simulate(HaSimulateRequest) -> HaSimulateReply;
        ha_disarm(HaDisarmRequest) -> Done;
        ha_arm(HaArmRequest) -> Done;
        cluster_shutdown(ClusterShutdownRequest) -> Done;
        cluster_resume(ClusterResumeRequest) -> Done;
        alert_silence(AlertSilenceRequest) -> Done;
        capacity(CapacityRequest) -> CapacityReply;
        plan_export(PlanExportRequest) -> PlanExportReply;
        token_create(TokenCreateRequest) -> TokenCreateReply;
        token_list(TokenListRequest) -> TokenListReply;
        token_revoke(TokenRevokeRequest) -> Done;
        audit_list(AuditListRequest) -> AuditListReply;
        ca_show(CaShowRequest) -> CaShowReply;
        ca_rotate(CaRotateRequest) -> CaRotateReply;
        upgrade_status(UpgradeStatusRequest) -> UpgradeStatusReply;
        upgrade_finalize(UpgradeFinalizeRequest) -> UpgradeStatusReply;
        backup_create(BackupCreateRequest) -> BackupView;
        backup_list(BackupListRequest) -> BackupListReply;
        backup_read(BackupReadRequest) -> BackupReadReply;
        backup_verify(BackupVerifyRequest) -> BackupVerifyReply;
        backup_restore(BackupRestoreRequest) -> BackupVerifyReply;
        trust_add(TrustAddRequest) -> Done;
        trust_list(TrustListRequest) -> TrustListReply;
        trust_remove(TrustRemoveRequest) -> Done;
    }
    server_streams {
        vm_backup(VmBackupRequest) -> VmBackupStream<VmBackupPart>;
        image_verify(ImageVerifyRequest) -> ImageVerifyStream<ImageProgress>;
        migration_watch(MigrationWatchRequest) -> MigrationWatchStream<MigrationView>;
        events(EventsRequest) -> EventsStream<EventView>;
    }
    bidirectional {
        vm_console(VmConsoleInput) -> VmConsoleStream<VmConsoleOutput>;
        vm_disks(VmDisksInput) -> VmDisksStream<VmDisksOutput>;
        vm_screen(VmDisksInput) -> VmScreenStream<VmDisksOutput>;
        image_put(ImagePart) -> ImagePutStream<ImageProgress>;
    }
}
