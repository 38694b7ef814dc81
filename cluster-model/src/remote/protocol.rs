//! Decides what a cluster asks of its peers, how it answers them, and what it records of both.
//!
//! The requesting cluster sends each of [`requests`], and proposes the [`outcome`]. The responding cluster proposes the
//! [`effect`] of a request, and then sends the [`answer`] that follows from its log. Any request may be lost, repeated
//! or delayed.
//!
//! A VM's move is an *export* in the source's log and an *import* in the destination's. Only the source's log decides
//! whether it commits or aborts, so the VM never runs in both clusters. The destination keeps a *receipt* of the
//! decision.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClusterIdentity, Decision, ExportState, Load, MoveKey, Offer, PeerNode, Placement, Prepared,
    Receipt, RemoteCommand, ReplicaRequest, Request, Response, Share, SharedVolume, Status,
    recovery,
};
use crate::feature_levels::COMPARED_RECORDS;
use crate::ids::{LogIndex, MigrationId, NodeId, VolumeId};
use crate::replicated::apply::remotes::printable;
use crate::replicated::command::Command;
use crate::replicated::rejection::Rejection;
use crate::replicated::settings::AdmissionPolicy;
use crate::replicated::state::{ClusterState, Migration, MigrationState};
use crate::scheduling::admission;
use crate::scheduling::fleet::Observed;
use crate::text::worded;

/// Marks a destination's refusal of an abort after an administrator has let both clusters keep the VM.
const HAS_COPY: &str = "it has the VM as";

/// A request that is due.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The peer to ask.
    pub cluster: String,
    /// The migration in this cluster that it concerns.
    pub migration: Option<MigrationId>,
    pub request: Request,
}

/// Returns the leader's due requests, which it repeats until their outcomes change the state.
pub fn requests(state: &ClusterState) -> Vec<Outgoing> {
    let remotes = &state.remotes;
    let mut due = Vec::new();
    let mut ask = |cluster: &str, migration, request| {
        if remotes.peer(cluster).is_some() {
            due.push(Outgoing {
                cluster: cluster.to_owned(),
                migration,
                request,
            });
        }
    };
    for peer in remotes.peers.values().filter(|peer| peer.must_ask) {
        let exports = remotes.exports.values().filter(|export| {
            export.target.cluster == peer.identity.id
                && matches!(export.state, ExportState::Committed { .. })
        });
        let (epoch, committed) = (remotes.epoch, exports.map(|it| it.key).collect());
        ask(
            &peer.identity.id,
            None,
            Request::Recovered { epoch, committed },
        );
    }
    let mut free_slots: BTreeMap<NodeId, u32> = BTreeMap::new();
    for (id, export) in &remotes.exports {
        let (cluster, key) = (export.target.cluster.as_str(), export.key);
        if let Some(decision) = decision(state, cluster, key) {
            ask(cluster, Some(*id), Request::Decided { key, decision });
        } else if let Some(queued) = state.migrations.get(id)
            && queued.state == MigrationState::Queued
        {
            let slots = free_slots.entry(queued.from);
            let slots = slots.or_insert_with(|| slots_of(state, queued.from));
            if *slots > 0
                && let Ok(offer) = state.offer(queued.vm, key, &export.target, &queued.options)
            {
                *slots -= 1;
                ask(cluster, Some(*id), Request::Offer(Box::new(offer)));
            }
        }
    }
    for (id, import) in &remotes.imports {
        if let Some(MigrationState::Aborted { reason, .. }) =
            state.migrations.get(id).map(|known| &known.state)
        {
            let (key, reason) = (import.key, worded(reason));
            ask(&import.cluster, Some(*id), Request::Abort { key, reason });
        }
    }
    due
}

fn slots_of(state: &ClusterState, node: NodeId) -> u32 {
    let leaving = |known: &&Migration| known.is_active() && known.from == node;
    let active = state.migrations.values().filter(leaving).count();
    let max = state.migrations_max(node, true);
    max.saturating_sub(u32::try_from(active).unwrap_or(max))
}

/// Returns the command that records a peer's response or a transport error.
pub fn outcome(
    state: &ClusterState,
    asked: &Outgoing,
    response: Result<Response, String>,
) -> Option<Command> {
    let (cluster, label) = (asked.cluster.clone(), state.remotes.label(&asked.cluster));
    let Some(migration) = asked.migration else {
        return match (&asked.request, response.ok()?) {
            (Request::Recovered { epoch, .. }, Response::Received(received)) => {
                Some(recovery::confirmation(state, cluster, *epoch, received))
            }
            (Request::Status, Response::Status(status)) => {
                let identity = status.identity;
                let known = &state.remotes.peer(&cluster)?.1.identity;
                let is_news = identity.id == cluster && identity != *known;
                is_news.then(|| RemoteCommand::Update { identity }.into())
            }
            _ => None,
        };
    };
    // Keep the first obstacle, because the text of a connection error changes from one attempt to the next.
    let stall = |why: String, replaces: bool| {
        let known = state.remotes.obstacle(migration);
        let is_news = known.is_none_or(|known| replaces && known != why);
        (is_news && state.remotes.is_unfinished(migration))
            .then(|| RemoteCommand::Stall { migration, why }.into())
    };
    let abort = |reason| Some(Command::AbortMigration { migration, reason });
    match (&asked.request, response) {
        (Request::Offer(_), Ok(Response::Prepared(prepared))) => {
            let reserve = RemoteCommand::Reserve {
                migration,
                prepared,
            };
            Some(reserve.into())
        }
        (Request::Offer(_), Ok(Response::Busy(_))) => None,
        (Request::Offer(_), Ok(Response::Refused(why))) => abort(format!("{label} refused: {why}")),
        (Request::Offer(_), Err(why)) => abort(why),
        (Request::Decided { .. }, Ok(Response::Acknowledged)) => Some(end_export(state, migration)),
        // The destination has the only copy.
        (Request::Decided { .. }, Ok(Response::Refused(why)))
            if why.starts_with(HAS_COPY) && !has_vm_of(state, migration) =>
        {
            Some(end_export(state, migration))
        }
        (Request::Decided { .. }, Ok(Response::Discarded)) => {
            Some(RemoteCommand::TakeBack { migration }.into())
        }
        (
            Request::Decided {
                decision: Decision::Aborted(_),
                ..
            },
            Ok(Response::Refused(why)),
        ) if why.starts_with(HAS_COPY) => stall(
            format!(
                "both clusters have the VM ({label}: {why}). {}On one of them, stop it and run `clusterctl vm forget`",
                state.level_advice()
            ),
            true,
        ),
        (Request::Decided { .. }, Ok(Response::Unknown)) => stall(
            format!("{label} has no record of the VM, and may have been restored from a backup"),
            true,
        ),
        (
            Request::Commit { key, .. } | Request::Abort { key, .. },
            Ok(Response::Decision(decision)),
        ) => {
            let import = state.remotes.imports.get(&migration)?;
            if decision == Decision::Unknown && import.is_recovered {
                let why = format!(
                    "this cluster was restored from a backup, and {label} no longer knows how the move ended"
                );
                return stall(why, true);
            }
            let decide = RemoteCommand::Decide {
                cluster,
                key: *key,
                decision,
            };
            Some(decide.into())
        }
        (_, Err(why) | Ok(Response::Busy(why) | Response::Refused(why))) => stall(why, false),
        (_, Ok(_)) => stall(format!("{label} sent an unexpected response"), false),
    }
}

fn has_vm_of(state: &ClusterState, migration: MigrationId) -> bool {
    let known = state.migrations.get(&migration);
    known.is_none_or(|known| state.vms.contains_key(&known.vm))
}

/// Below level 4, `Forget` deletes the disks even of an export that a recovery has revived. `Resolve` keeps them.
fn end_export(state: &ClusterState, migration: MigrationId) -> Command {
    let export = state.remotes.exports.get(&migration);
    let is_revived =
        export.is_some_and(|it| state.remotes.is_recovered(it) && it.record().is_some());
    if is_revived && state.level < COMPARED_RECORDS {
        RemoteCommand::Resolve {
            migration,
            keep: false,
            force: false,
        }
    } else {
        RemoteCommand::Forget { migration }
    }
    .into()
}

/// Returns the command that a peer's request requires, if any. `ticket` is 32 random bytes in hex.
///
/// # Errors
/// The response, if the request is refused.
pub fn effect(
    state: &ClusterState,
    cluster: &str,
    request: &Request,
    ticket: &str,
) -> Result<Option<Command>, Response> {
    let remotes = &state.remotes;
    let Some((_, peer)) = remotes.peer(cluster) else {
        return Err(Response::Refused("the clusters are not paired".into()));
    };
    let open = |key: &MoveKey| {
        let export = remotes.export(cluster, *key);
        export.filter(|export| export.state == ExportState::Open)
    };
    let cluster = cluster.to_owned();
    Ok(match request {
        Request::Status | Request::Check(_) => None,
        Request::Offer(offer) if remotes.import(&cluster, offer.key).is_some() => None,
        Request::Offer(offer) => {
            let (prepare, _) = place(state, &cluster, offer, ticket)?;
            Some(prepare)
        }
        Request::Decided { key, decision } => {
            let is_prepared = remotes.import(&cluster, *key).is_some();
            // Record even an unknown move's abort, so that a delayed offer is refused.
            let is_new = matches!(decision, Decision::Aborted(_)) && peer.receipt(*key).is_none();
            let (key, decision) = (*key, decision.clone());
            let decide = RemoteCommand::Decide {
                cluster,
                key,
                decision,
            };
            (is_prepared || is_new).then(|| decide.into())
        }
        Request::Recovered { epoch, committed } => {
            let abandon = RemoteCommand::Abandon {
                cluster,
                epoch: *epoch,
                committed: committed.clone(),
            };
            Some(abandon.into())
        }
        Request::Commit { key, token } => open(key).map(|_| {
            let (key, token) = (*key, *token);
            let commit = RemoteCommand::Commit {
                cluster: cluster.clone(),
                key,
                token,
            };
            commit.into()
        }),
        Request::Abort { key, reason } => open(key).map(|_| Command::AbortMigration {
            migration: key.migration,
            reason: format!("{}: {}", remotes.label(&cluster), printable(reason)),
        }),
        Request::Replica(_) => None,
        Request::Copied { key, bytes } => open(key).map(|_| {
            let (migration, bytes) = (key.migration, *bytes);
            RemoteCommand::Copied { migration, bytes }.into()
        }),
        Request::Report { key, summary } => {
            let known = state.migration_to(&cluster, *key);
            let unreported = known.filter(|known| !known.is_open() && known.summary.is_none());
            unreported.map(|known| Command::ReportMigration {
                migration: known.id,
                summary: (**summary).clone(),
            })
        }
    })
}

/// Returns the response to a request. The state must be no older than the request, and must include its effect.
pub fn answer(state: &ClusterState, cluster: &str, request: &Request) -> Response {
    let Some((_, peer)) = state.remotes.peer(cluster) else {
        return Response::Refused("the clusters are not paired".into());
    };
    match request {
        Request::Status => match status(state, cluster) {
            Some(status) => Response::Status(Box::new(status)),
            None => Response::Busy("the cluster is not initialized".into()),
        },
        Request::Check(offer) => match place(state, cluster, offer, &"0".repeat(64)) {
            Ok((_, placement)) => Response::Placement(placement),
            Err(refusal) => refusal,
        },
        Request::Offer(offer) => match prepared(state, cluster, offer.key) {
            Some(prepared) => Response::Prepared(prepared),
            None => Response::Refused("its part of this move has already failed".into()),
        },
        Request::Decided { key, decision } => match (decision, peer.receipt(*key)) {
            _ if state.remotes.import(cluster, *key).is_some() => {
                Response::Refused("the decision does not match the prepared move".into())
            }
            (
                Decision::Aborted(_),
                Some(Receipt {
                    arrived: Some((uuid, token)),
                    ..
                }),
            ) => {
                let mut vms = state.received_from(cluster).filter(|vm| vm.uuid() == *uuid);
                match vms.find(|vm| {
                    state
                        .remotes
                        .origins
                        .get(&vm.id)
                        .is_some_and(|it| it.token == *token)
                }) {
                    Some(vm) => Response::Refused(format!("{HAS_COPY} {}", vm.name)),
                    None => Response::Acknowledged,
                }
            }
            (Decision::Committed(_), None) => Response::Unknown,
            (Decision::Committed(_), Some(receipt)) if receipt.arrived.is_none() => {
                Response::Discarded
            }
            _ => Response::Acknowledged,
        },
        Request::Recovered { .. } => Response::Received(recovery::received(state, cluster)),
        Request::Commit { key, .. } | Request::Abort { key, .. } => {
            match decision(state, cluster, *key) {
                Some(decision) => Response::Decision(decision),
                None => Response::Busy("the source has not decided yet".into()),
            }
        }
        Request::Copied { .. } | Request::Report { .. } => Response::Acknowledged,
        Request::Replica(_) => Response::Refused("this request concerns no move".into()),
    }
}

/// Returns the response to a request whose effect was rejected.
pub fn refusal(state: &ClusterState, rejection: &Rejection) -> Response {
    let why = rejection.in_words(state);
    match rejection {
        Rejection::RemoteBusy { .. } | Rejection::TooManyMigrations { .. } => Response::Busy(why),
        _ => Response::Refused(why),
    }
}

/// Returns the source's decision. Until it has asked the peer, a recovered source reports only commits, because its
/// lost entries may contain more.
fn decision(state: &ClusterState, cluster: &str, key: MoveKey) -> Option<Decision> {
    let must_ask = state.remotes.peer(cluster)?.1.must_ask;
    match state.remotes.export(cluster, key).map(|it| &it.state) {
        Some(ExportState::Committed { token, .. }) => Some(Decision::Committed(*token)),
        Some(ExportState::Open) => None,
        _ if must_ask => None,
        Some(ExportState::Aborted) => {
            let reason = match state.migrations.get(&key.migration).map(|it| &it.state) {
                Some(MigrationState::Aborted { reason, .. }) => worded(reason),
                _ => String::new(),
            };
            Some(Decision::Aborted(reason))
        }
        None => Some(Decision::Unknown),
    }
}

fn prepared(state: &ClusterState, cluster: &str, key: MoveKey) -> Option<Prepared> {
    let (id, import) = state.remotes.import(cluster, key)?;
    let migration = state.migrations.get(&id)?;
    let MigrationState::Active { ticket, .. } = &migration.state else {
        return None;
    };
    let node = state.nodes.get(&migration.to)?;
    Some(Prepared {
        expects: import.expects,
        reserved: import.reserved,
        ticket: ticket.clone(),
        node: node.name.clone(),
        address: node.address.clone(),
        copied: import.copied.clone(),
    })
}

/// Returns the data that the VM of a request would add to each volume. The caller checks that it fits.
pub fn arriving_bytes(
    state: &ClusterState,
    cluster: &str,
    request: &Request,
) -> BTreeMap<VolumeId, u64> {
    let mut volumes = BTreeMap::<VolumeId, u64>::new();
    let offer = match request {
        Request::Offer(offer) if state.remotes.import(cluster, offer.key).is_some() => {
            return volumes;
        }
        Request::Offer(offer)
        | Request::Check(offer)
        | Request::Replica(ReplicaRequest::Check(offer)) => offer,
        _ => return volumes,
    };
    let (index, (stored, _)) = (LogIndex(state.applied.0 + 1), for_the_log(offer));
    // The answer reports an offer that is unacceptable for another reason.
    let Ok(arrival) = state.plan_arrival(index, cluster, &stored, None) else {
        return volumes;
    };
    for file in arrival.vm.files() {
        if let Some(source) = arrival.sources.get(&file.id) {
            let used_bytes = offer.used_bytes.get(source).copied().unwrap_or(0);
            let total = volumes.entry(file.volume).or_default();
            *total = total.saturating_add(used_bytes.min(file.size_bytes));
        }
    }
    volumes
}

/// Returns an offer as the log stores it, and whether it named a witness file.
fn for_the_log(offer: &Offer) -> (Offer, bool) {
    let mut offer = offer.clone();
    offer.used_bytes.clear();
    // A monitor writes to the witness file, but a remote may only read host files. Removing the path before the
    // proposal also protects clusters at levels whose `apply` is frozen.
    let mut had_witness = false;
    for spec in std::iter::once(&mut offer.spec).chain(&mut offer.pending) {
        had_witness |= spec.witness.take().is_some();
    }
    (offer, had_witness)
}

/// Chooses the node for an offered VM, and applies admission control.
fn place(
    state: &ClusterState,
    cluster: &str,
    offer: &Offer,
    ticket: &str,
) -> Result<(Command, Placement), Response> {
    let index = LogIndex(state.applied.0 + 1);
    let (offer, had_witness) = for_the_log(offer);
    let arrival = state.plan_arrival(index, cluster, &offer, None);
    let mut arrival = arrival.map_err(|rejection| refusal(state, &rejection))?;
    if had_witness {
        let warning =
            "the VM loses its `witness` setting, because a remote may not write host files";
        arrival.warnings.push(warning.to_owned());
    }
    let prepare: Command = RemoteCommand::Prepare {
        cluster: cluster.to_owned(),
        offer: Box::new(offer.clone()),
        node: arrival.node,
        ticket: ticket.to_owned(),
    }
    .into();
    if offer.is_live
        && admission::reviews_changes(state)
        && let Some(problem) = loses_reserve(state, &prepare)
    {
        if offer.target.keeps_reserve || state.settings.admission_policy == AdmissionPolicy::Enforce
        {
            return Err(Response::Refused(problem));
        }
        arrival.warnings.push(problem);
    }
    let disks = arrival.vm.disks.iter();
    let copied = disks.filter(|disk| arrival.sources.contains_key(&disk.id));
    let placement = Placement {
        node: state
            .node(arrival.node)
            .map_err(|it| refusal(state, &it))?
            .name
            .clone(),
        copied_bytes: copied.map(|disk| disk.size_bytes).sum(),
        has_backup_schedule: state.has_backup_schedule(&arrival.vm),
        mappings: arrival.mappings,
        warnings: arrival.warnings,
    };
    Ok((prepare, placement))
}

/// Reviews failover capacity as if this VM and all other incoming VMs had arrived.
fn loses_reserve(state: &ClusterState, prepare: &Command) -> Option<String> {
    let mut after = state.clone();
    after.suppose(prepare).ok()?;
    let commits = after.remotes.imports.values().map(|import| {
        let decide = RemoteCommand::Decide {
            cluster: import.cluster.clone(),
            key: import.key,
            decision: Decision::Committed(import.reserved),
        };
        decide.into()
    });
    let commands: Vec<Command> = std::iter::once(prepare.clone()).chain(commits).collect();
    admission::review(state, &Observed::default(), &commands)
}

/// Returns the identity with which peers reach and authenticate this cluster.
pub fn own_identity(state: &ClusterState) -> Option<ClusterIdentity> {
    let cluster = state.cluster.as_ref()?;
    let roots = state.trust.authority.iter().flat_map(|it| &it.roots);
    let nodes = state.nodes.values().map(|node| PeerNode {
        address: node.address.clone(),
        key: node.key,
        is_voter: node.role.may_lead(),
    });
    Some(ClusterIdentity {
        id: cluster.id.clone(),
        name: cluster.name.clone(),
        roots: roots.map(|root| root.certificate_pem.clone()).collect(),
        nodes: nodes.collect(),
    })
}

/// Returns this cluster's load, counting all free memory as spare.
pub fn own_load(state: &ClusterState) -> Load {
    let (settings, mut load) = (&state.settings, Load::default());
    for node in state.nodes.values() {
        let (memory_mib, vcpus) = state.committed(node.id);
        load.vms += u32::try_from(state.owned_by(node.id).count()).unwrap_or_default();
        load.used_memory_mib += memory_mib;
        load.used_vcpus += vcpus;
        if state.accepts_vms(node) {
            load.nodes += 1;
            load.memory_mib += state.memory_limit_mib(node);
            load.vcpus += u64::from(node.facts.cpus) * u64::from(settings.cpu_overcommit);
            load.spare_memory_mib += state.memory_free_mib(node);
        }
    }
    load
}

fn status(state: &ClusterState, cluster: &str) -> Option<Status> {
    let allowance = state.remotes.peer(cluster)?.1.allowance.clone();
    let used_mib: u64 = (state.received_from(cluster).map(|vm| vm.spec.memory_mib)).sum();
    let allowed_mib = if allowance.volumes.is_empty() {
        0
    } else {
        allowance.memory_mib.unwrap_or(u64::MAX)
    };
    let mut load = own_load(state);
    load.spare_memory_mib = (load.spare_memory_mib).min(allowed_mib.saturating_sub(used_mib));
    let (mut lent, mut borrowed) = (Vec::new(), BTreeSet::new());
    for (id, share) in &state.remotes.shares {
        match (share, state.volumes.get(id)) {
            (Share::Lent(to), Some(volume)) if to.contains(cluster) => lent.push(SharedVolume {
                name: volume.name.clone(),
                uuid: volume.uuid.clone(),
                broker_uid: state.volume_owner(*id).broker_uid,
                fence: if volume.fence.stores_tokens() {
                    crate::FenceClass::GidToken
                } else {
                    volume.fence
                },
                settle_ms: volume.settle_ms,
                url: volume.url.clone(),
                tls_ca: volume.tls_ca.clone(),
            }),
            (Share::Borrowed(owner), Some(volume)) if owner.cluster == cluster => {
                borrowed.insert(volume.uuid.clone());
            }
            _ => {}
        }
    }
    let disputed = state.disputed_vms().filter(|(_, _, to)| *to == cluster);
    Some(Status {
        disputed: disputed.map(|(vm, ..)| vm.uuid()).collect(),
        identity: own_identity(state)?,
        level: state.level,
        load,
        allowance,
        lent,
        borrowed,
    })
}
