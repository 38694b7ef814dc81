//! Writes the passes that paired clusters send to their replicas here. Everything in them is untrusted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_model::replica::{IncomingPass, PassPosition, ReplicaId, ReplicaStep};
use cluster_model::{ClusterState, LogIndex, Token, Vm, VmId};
use host_util::failpoint;
use host_util::lock::MutexExt;
use proto::broker::DiskPiece;
use proto::peer as wire;
use storage_disk::snapshot::BLOCK_BYTES;

use super::checksums::{READ_TIME_MAX, SliceReader};
use super::{ReplicaError, blocks, claim, report};
use crate::member::Member;
use crate::resources::host::broker::{NextWrite, PresentPart, Writer};
use crate::tasks::operations::uid_of;

/// The interval between the positions that the log records. An interrupted pass resumes at the last one.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between measurements of the space that the points take.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// The replicas that this daemon has written.
#[derive(Default)]
pub(crate) struct Receiver(Mutex<BTreeMap<VmId, Arc<tokio::sync::Mutex<Session>>>>);

#[derive(Default)]
struct Session {
    /// The token that this daemon has claimed, unless the outcome of a write under it is unknown.
    token: Option<Token>,
    /// The entry that began the pass, its position, and the time of its checkpoint.
    progress: Option<(LogIndex, PassPosition, Instant)>,
    /// The space that the points take, including the writes since its measurement.
    used: Option<(u64, Instant)>,
}

/// A request of one cluster for one pass.
struct Call {
    member: Arc<Member>,
    cluster: String,
    key: wire::PassKey,
}

impl Call {
    fn pass<'s>(&self, state: &'s ClusterState) -> Result<(&'s Vm, IncomingPass), ReplicaError> {
        let found = state.replica_with(&self.cluster, ReplicaId(self.key.replica));
        let (vm, replica) = found.ok_or(ReplicaError::Superseded)?;
        let is_meant = |it: &IncomingPass| (it.id.0, it.since.0) == (self.key.pass, self.key.since);
        let pass = replica.receiving.pass.filter(is_meant);
        let pass = pass.filter(|_| state.replica_node(vm) == Some(self.member.me.node));
        Ok((vm, pass.ok_or(ReplicaError::Superseded)?))
    }

    /// Whether the pass has ended, so that a repeated last part needs nothing.
    fn is_complete(&self) -> bool {
        let state = self.member.state();
        let found = state.replica_with(&self.cluster, ReplicaId(self.key.replica));
        found.is_some_and(|(_, it)| it.receiving.base.is_some_and(|it| it.0 == self.key.pass))
    }

    /// Claims the files unless the session has done so, and returns their token.
    async fn claim(&self, session: &mut Session) -> Result<Token, ReplicaError> {
        let state = self.member.state();
        let vm = self.pass(&state)?.0;
        if let Some(why) = state.receiving_wait(vm) {
            return Err(ReplicaError::Waits(cluster_model::worded(&why)));
        }
        let is_writer = vm
            .replica
            .as_ref()
            .is_some_and(|it| it.receiving.writer.is_some());
        match session
            .token
            .filter(|it| *it == vm.ownership.token && is_writer)
        {
            Some(token) => Ok(token),
            None => Ok(*session
                .token
                .insert(claim::claim(&self.member, vm.id).await?)),
        }
    }

    async fn sum(
        &self,
        session: &mut Session,
        from: PassPosition,
    ) -> Result<wire::SumBlocksReply, ReplicaError> {
        // A former writer's late block would make a checksum wrong.
        self.claim(session).await?;
        let (state, broker) = (self.member.state(), &self.member.host.broker);
        let vm = self.pass(&state)?.0;
        if !from.offset.is_multiple_of(BLOCK_BYTES) {
            return Err(ReplicaError::Invalid("an offset is not aligned"));
        }
        let part = PresentPart {
            number: from.disk as usize,
            range: from.offset..u64::MAX,
            since: None,
        };
        let read = broker
            .read_present(&state, vm, uid_of(&self.member), part)
            .await?;
        let next = read.next;
        let listed = host_util::spawn_blocking(move || blocks::sums(&read)).await?;
        Ok(wire::SumBlocksReply {
            blocks: listed.iter().map(|it| it.0).collect(),
            sums: listed.iter().flat_map(|it| it.1).collect(),
            next,
        })
    }

    /// Reads without a claim, because a former writer's late block is one that the sender skips.
    async fn digest(
        &self,
        request: wire::DigestSliceRequest,
    ) -> Result<wire::DigestSliceReply, ReplicaError> {
        let state = self.member.state();
        let found = state.replica_with(&self.cluster, ReplicaId(self.key.replica));
        let (vm, replica) = found.ok_or(ReplicaError::Superseded)?;
        if !self.is_complete() || state.replica_node(vm) != Some(self.member.me.node) {
            return Err(ReplicaError::Superseded);
        }
        if !request.start.is_multiple_of(BLOCK_BYTES) {
            return Err(ReplicaError::Invalid("an offset is not aligned"));
        }
        let reader = SliceReader {
            member: &self.member,
            state: &state,
            vm,
            disk: request.disk as usize,
            time: Duration::from_millis(request.time_ms.into()).min(READ_TIME_MAX),
            is_requested: replica.verification.is_requested(),
        };
        let sums = reader.sums(request.start..request.end).await?;
        // The end of a fill replaces the files that were read.
        let now = self.member.state();
        if now.vms.get(&vm.id).is_none_or(|it| it.disks != vm.disks) {
            return Err(ReplicaError::Superseded);
        }
        Ok(wire::DigestSliceReply {
            end: sums.end,
            digest: sums.digest(sums.end, &request.skipped),
        })
    }

    /// Ends the pass if another program has written to one of these disks since the last one.
    async fn check_stamps(&self, disks: Range<usize>, next: NextWrite) -> Result<(), ReplicaError> {
        let (state, broker) = (self.member.state(), &self.member.host.broker);
        let vm = self.pass(&state)?.0;
        for disk in vm.disks.get(disks).unwrap_or_default() {
            if let Some(base) = broker.altered_base(&state, vm, disk, next).await? {
                report(&self.member, vm.id, ReplicaStep::Altered { base }).await?;
                return Err(ReplicaError::Superseded);
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        session: &mut Session,
        part: wire::WritePassRequest,
    ) -> Result<(), ReplicaError> {
        let token = self.claim(session).await?;
        let state = self.member.state();
        let (vm, pass) = self.pass(&state)?;
        let own = session.progress.filter(|it| it.0 == pass.since);
        let (since, reached, mut logged) =
            own.unwrap_or((pass.since, pass.checkpoint, Instant::now()));
        let reached = reached.max(pass.checkpoint);
        if blocks::from_wire(part.from) > reached {
            return Err(ReplicaError::Waits(
                "it has restarted, and lacks the previous blocks".into(),
            ));
        }
        let written = |position, is_exact| ReplicaStep::Written {
            token,
            since,
            position,
            is_exact,
        };
        // The log must know this before the disks have a block of another instant.
        if pass.is_exact && !part.is_exact {
            report(&self.member, vm.id, written(reached, false)).await?;
        }
        let sizes: Vec<u64> = vm.disks.iter().map(|it| it.size_bytes).collect();
        let disks =
            host_util::spawn_blocking(move || blocks::decode(part.pieces, &sizes)).await??;
        if disks.iter().any(|it| !it.is_empty()) {
            self.check_space(session, &state, vm, &disks).await?;
            session.token = None;
            self.write_disks(vm.id, token, disks).await?;
            session.token = Some(token);
        }
        failpoint::reach("replica.after_write").await?;
        let position = reached.max(blocks::from_wire(part.to));
        let is_last = position.disk as usize >= vm.disks.len();
        if is_last {
            self.check_stamps(0..vm.disks.len(), NextWrite::NextPass)
                .await?;
        }
        if is_last || logged.elapsed() >= CHECKPOINT_INTERVAL {
            report(&self.member, vm.id, written(position, part.is_exact)).await?;
            logged = Instant::now();
        }
        session.progress = Some((since, position, logged));
        Ok(())
    }

    /// When space runs out, the points stay and new data is refused.
    async fn check_space(
        &self,
        session: &mut Session,
        state: &ClusterState,
        vm: &Vm,
        disks: &[Vec<DiskPiece>],
    ) -> Result<(), ReplicaError> {
        let host = &self.member.host;
        vm.disks
            .iter()
            .try_for_each(|it| host.check_space(state, it.volume, false))?;
        let limit_bytes = vm.replica.as_ref().map_or(0, |it| it.retention.space_bytes);
        if limit_bytes == 0 || vm.snapshots.is_empty() {
            return Ok(());
        }
        let is_current =
            |it: &(u64, Instant)| it.0 <= limit_bytes && it.1.elapsed() < MEASURE_INTERVAL;
        let (mut used_bytes, measured) = session
            .used
            .filter(is_current)
            .unwrap_or((0, Instant::now()));
        if !session.used.as_ref().is_some_and(is_current) {
            for snapshot in vm.snapshots.iter().filter(|it| it.is_made()) {
                used_bytes += host.broker.measure(state, vm.id, snapshot).await?;
            }
        }
        if used_bytes > limit_bytes {
            let (vm, used_mib) = (vm.name.to_string(), used_bytes.div_ceil(1 << 20));
            return Err(ReplicaError::OverLimit { vm, used_mib });
        }
        used_bytes += disks
            .iter()
            .flatten()
            .map(|it| u64::from(it.length))
            .sum::<u64>();
        session.used = Some((used_bytes, measured));
        Ok(())
    }

    async fn write_disks(
        &self,
        id: VmId,
        token: Token,
        disks: Vec<Vec<DiskPiece>>,
    ) -> Result<(), ReplicaError> {
        let member = &self.member;
        claim::create_snapshot_files(member, id, token).await?;
        for (number, pieces) in disks.into_iter().enumerate().filter(|it| !it.1.is_empty()) {
            self.check_stamps(number..number + 1, NextWrite::Now)
                .await?;
            let (state, broker) = (member.state(), &member.host.broker);
            let vm = self.pass(&state)?.0;
            if vm.ownership.token != token || !vm.snapshots_made() {
                return Err(ReplicaError::Superseded);
            }
            let writer = Writer {
                uid: uid_of(member),
                deadline_ns: member.lease.view().deadline_ns,
                lease_id: rand::random(),
            };
            let write = broker.write_blocks(&state, vm, (writer, token), number, pieces);
            broker.renewing(&member.lease, writer, write).await?;
        }
        Ok(())
    }
}

impl Receiver {
    /// Finds the session of a request. Its work runs in a task of its own, so that a lost connection abandons no write.
    async fn enter(
        &self,
        member: Arc<Member>,
        cluster: String,
        key: Option<wire::PassKey>,
    ) -> Result<(Call, tokio::sync::OwnedMutexGuard<Session>), ReplicaError> {
        let key = key.unwrap_or_default();
        // Another node may have begun the pass.
        let _ = member
            .log
            .raft
            .wait_applied(key.since, CHECKPOINT_INTERVAL)
            .await;
        let state = member.state();
        let found = state.replica_with(&cluster, ReplicaId(key.replica));
        let vm = found.ok_or(ReplicaError::Superseded)?.0.id;
        let session = {
            let mut sessions = self.0.locked();
            if !sessions.contains_key(&vm) {
                sessions.retain(|id, _| state.vms.contains_key(id));
            }
            sessions.entry(vm).or_default().clone()
        };
        Ok((
            Call {
                member,
                cluster,
                key,
            },
            session.lock_owned().await,
        ))
    }

    pub(crate) async fn sum(
        &self,
        member: Arc<Member>,
        cluster: String,
        request: wire::SumBlocksRequest,
    ) -> Result<wire::SumBlocksReply, tonic::Status> {
        let (call, mut session) = self.enter(member, cluster, request.key).await?;
        let work = async move {
            call.sum(&mut session, blocks::from_wire(request.from))
                .await
        };
        Ok(host_util::spawn(work).await.map_err(ReplicaError::from)??)
    }

    pub(crate) async fn digest(
        &self,
        member: Arc<Member>,
        cluster: String,
        request: wire::DigestSliceRequest,
    ) -> Result<wire::DigestSliceReply, tonic::Status> {
        let (call, _session) = self.enter(member, cluster, request.key).await?;
        Ok(call.digest(request).await?)
    }

    pub(crate) async fn write(
        &self,
        member: Arc<Member>,
        cluster: String,
        part: wire::WritePassRequest,
    ) -> Result<(), tonic::Status> {
        let (call, mut session) = self.enter(member, cluster, part.key).await?;
        if call.is_complete() {
            return Ok(());
        }
        let work = async move { call.write(&mut session, part).await };
        Ok(host_util::spawn(work).await.map_err(ReplicaError::from)??)
    }
}
