//! Starts a node: first its services, and then, once it is in a cluster, the member's tasks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_model::NodeId;
use futures::FutureExt;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::identity::{StoredIdentity, claim_folder, incarnation, read_identity, write_identity};
use super::serve::serve;
use super::{reserve, rollback_detection};
use crate::api::peer_service;
use crate::base::clock::Clock;
use crate::base::config::Config;
use crate::base::faults;
use crate::base::identity::Identity;
use crate::base::log::Log;
use crate::member::deferred_service::DeferredService;
use crate::member::{Measurements, Member, NodeError, NodeHandle, Shared};
use crate::raft;
use crate::resources::backup::{self, Backups};
use crate::resources::certificates::CertificateStore;
use crate::resources::host::broker::Broker;
use crate::resources::host::confine::Confiner;
use crate::resources::host::images::{self, ImageImports};
use crate::resources::host::monitors::Monitors;
use crate::resources::host::reserved_ports::ReservedPorts;
use crate::resources::host::san::San;
use crate::resources::host::watchdog::{self, Watchdog};
use crate::resources::host::{
    Host, accounts, leftovers, logs, luns, storage_paths, trash, volumes,
};
use crate::resources::lease::leader::{self, Leader};
use crate::resources::lease::report::Reporter;
use crate::resources::lease::{heartbeat, revocation, storage, thread};
use crate::resources::net::{Dialer, TlsListener};
use crate::resources::node_lease::Lease;
use crate::resources::trust;
use crate::tasks::{agent, controllers, event_logger, fault_monitor};

/// The longest that heartbeats wait for the monitors of an earlier daemon to answer.
const DISCOVERY_WAIT: Duration = Duration::from_millis(500);

/// A running node.
#[derive(Debug)]
pub struct Node {
    pub(super) handle: NodeHandle,
    pub(super) serving: tokio::task::JoinHandle<()>,
    pub(super) stop_serving: CancellationToken,
    _lock: std::fs::File,
}

impl Node {
    /// Starts a node's services, and resumes its membership if it has one. `more` can add services to those for peers.
    pub async fn start(
        config: Config,
        more: impl FnOnce(&NodeHandle, Routes) -> Routes,
    ) -> Result<Node, NodeError> {
        let data_dir = config.data_dir.clone();
        let lock = claim_folder(&data_dir)?;
        // This must precede all writes.
        reserve::release_if_needed(&data_dir);
        let identity = read_identity(&data_dir)?;
        let cert_store = CertificateStore::open(&data_dir)?;
        cert_store.request_names(&config.tls_names);
        let listener =
            TcpListener::bind(config.listen)
                .await
                .map_err(|source| NodeError::Listen {
                    address: config.listen.to_string(),
                    source,
                })?;
        let handle = NodeHandle {
            shared: Arc::new(Shared {
                dialer: Dialer::new(config.source_address(), cert_store.clone()),
                tls_listener: TlsListener::new(cert_store.clone()),
                cert_store,
                clock: Clock::default(),
                faults: Default::default(),
                fence_probes: Default::default(),
                member: watch::channel(None).0,
                raft_service: DeferredService::default(),
                initialization: tokio::sync::Mutex::default(),
                removed: CancellationToken::new(),
                started: CancellationToken::new(),
                tasks: Mutex::default(),
                activities: Default::default(),
                sign_in_links: Default::default(),
                oidc: Default::default(),
                config: Arc::new(config),
            }),
        };
        let config = &handle.shared.config;
        let routes = Routes::new(peer_service::service(handle.clone()))
            .add_service(handle.shared.raft_service.clone());
        let routes = more(&handle, routes);
        // A join request during startup waits until the node knows whether it is a member.
        let starting = handle.clone();
        let _one = starting.shared.initialization.lock().await;
        let stop_serving = CancellationToken::new();
        let socket = config.admin_socket();
        let local = proto::unix::listen(&socket)
            .await
            .map_err(|source| NodeError::Listen {
                address: socket.display().to_string(),
                source,
            })?;
        let serving = serve(&handle, listener, local, routes, &stop_serving);
        let node = Node {
            handle,
            serving,
            stop_serving,
            _lock: lock,
        };
        if let Some(address) = node.handle.shared.config.metrics_listen {
            let served = crate::api::metrics::serve(address, node.handle.clone()).await?;
            node.handle.spawn(served);
        }
        node.handle.spawn(fault_monitor::run(node.handle.clone()));
        node.handle
            .spawn(crate::api::mail::run(node.handle.clone()));
        if let Some(webhook) = node.handle.shared.config.alert_webhook.clone() {
            let notifier = crate::api::webhook::run(node.handle.clone(), webhook);
            node.handle.spawn(notifier);
        }
        if let Some(identity) = identity {
            node.handle.become_member(identity).await?;
        } else {
            let (name, directory) = (&node.handle.config().name, data_dir.display());
            tracing::info!(
                "this node is not in a cluster yet; waiting for init or join. If this host was a member, {directory} has lost the cluster state; to join again, run this on a member: clusterctl node remove {name} (if it is still listed), then clusterctl node add {name}"
            );
        }
        node.handle.shared.started.cancel();
        Ok(node)
    }

    /// Waits until the node is removed from its cluster. Call [`Node::forget`] next.
    pub async fn removed(&self) {
        self.handle.shared.removed.cancelled().await;
    }

    /// Waits until the Raft log has stopped, as it does on a full or failed disk.
    pub async fn broken(&self) {
        let mut members = self.handle.shared.member.subscribe();
        let member = match members.wait_for(Option::is_some).await {
            Ok(member) => member.clone(),
            Err(_) => return,
        };
        let Some(member) = member else { return };
        let mut state = member.log.raft.state();
        drop(member);
        while state.changed().await.is_ok() {}
    }

    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }
}

impl NodeHandle {
    pub(super) fn identity(&self, node: NodeId) -> StoredIdentity {
        StoredIdentity {
            node,
            name: self.shared.config.name.clone(),
            has_log: false,
        }
    }

    /// Opens the log, reconnects to the monitors and starts the member's tasks.
    pub(super) async fn become_member(
        &self,
        mut stored: StoredIdentity,
    ) -> Result<Arc<Member>, NodeError> {
        let shared = &self.shared;
        let config = &shared.config;
        let data_dir = &config.data_dir;
        let failed = |source| NodeError::DataDir {
            path: data_dir.clone(),
            source,
        };
        write_identity(data_dir, &stored).map_err(failed)?;
        let mut options = raft::Options::new(stored.node, data_dir.join("raft"));
        options.create = !stored.has_log;
        let broker = Broker::new(config.broker.clone(), data_dir, config.storage_source());
        broker.end_if_reconfigured().await;
        let confiner = Confiner::of_host(config.monitor_uids, data_dir);
        if stored.has_log {
            rollback_detection::check(data_dir)?;
        }
        let monitors = Monitors::new(config.vmm.clone(), data_dir, confiner).map_err(failed)?;
        let (found, has_watchdog) = (monitors.clone(), config.watchdog.is_some());
        let discovery = async move { found.discover(has_watchdog).await }
            .boxed()
            .shared();
        let (raft, _) = tokio::join!(
            raft::start_cluster(options, Arc::new(shared.dialer.clone())),
            tokio::time::timeout(DISCOVERY_WAIT, discovery.clone())
        );
        let raft = raft?;
        if !stored.has_log {
            stored.has_log = true;
            write_identity(data_dir, &stored).map_err(failed)?;
        }
        rollback_detection::accept(data_dir).map_err(failed)?;
        shared.raft_service.set(raft.service());
        let (clock, dialer) = (shared.clock.clone(), shared.dialer.clone());
        let member = Arc::new(Member {
            me: Identity {
                node: stored.node,
                incarnation: incarnation(),
                config: config.clone(),
            },
            log: Log::new(raft, config.name.clone(), clock.clone()),
            host: Host {
                clock,
                broker,
                monitors,
                retries: Default::default(),
                volumes_down: Arc::new(watch::channel(Default::default()).0),
                volume_probes: Arc::new(watch::channel(Default::default()).0),
                off_networks: Arc::default(),
                images: ImageImports::default(),
                watchdog: Watchdog::new(config.watchdog.as_deref(), data_dir)?,
            },
            lease: Lease::default(),
            leader: Leader::default(),
            dialer,
            keeper: shared.cert_store.clone(),
            measured: Measurements::default(),
        });
        tracing::info!(node = %stored.node, name = %config.name, address = config.advertise, "this node is a member");
        self.begin(&member);
        shared.member.send_replace(Some(member.clone()));
        discovery.await;
        self.begin_with_monitors(&member);
        Ok(member)
    }

    /// Starts the tasks that leases and storage depend on, each with only the resources that it uses.
    fn begin(&self, member: &Arc<Member>) {
        let Member {
            me,
            log,
            host,
            lease,
            leader,
            dialer,
            keeper: cert_store,
            measured: _,
        } = (**member).clone();
        let clock = host.clock.clone();
        let node = self.clone();
        self.spawn(crate::resources::lease::announcement::repeat(
            me.clone(),
            log.clone(),
            cert_store.clone(),
            dialer.clone(),
        ));
        self.spawn(trust::keep_current(
            trust::RenewalContext {
                node: me.node,
                log: log.clone(),
                keeper: cert_store,
                clock: clock.clone(),
                dialer: dialer.clone(),
            },
            self.shared.tls_listener.clone(),
            move || {
                let node = node.clone();
                async move { node.reports_of(&Default::default()).await.ok() }
            },
        ));
        self.spawn(heartbeat::register(me.clone(), log.clone(), lease.clone()));
        self.spawn(crate::resources::lease::removal::watch(
            me.clone(),
            log.clone(),
            lease.clone(),
            clock.clone(),
            dialer.clone(),
            self.shared.removed.clone(),
        ));
        let renewal = heartbeat::Renewal {
            me: me.clone(),
            log: log.clone(),
            lease: lease.clone(),
            host: host.clone(),
            leader: leader.clone(),
            dialer: dialer.clone(),
            removed: self.shared.removed.clone(),
        };
        let histories = crate::resources::lease::cpu_histories::CpuHistories::default();
        self.spawn(crate::tasks::load::sharing::run(
            member.clone(),
            histories.clone(),
        ));
        let (reported, mut reporter) = (member.clone(), Reporter::recording(histories));
        let (sampled, pressure) = watch::channel(Arc::default());
        self.spawn(crate::resources::host::pressure::sample(
            host.monitors.clone(),
            sampled,
        ));
        let (uplinks_seen, uplinks) = watch::channel(Default::default());
        self.spawn(crate::resources::host::uplinks::watch(
            me.node,
            me.config.clone(),
            log.clone(),
            uplinks_seen,
        ));
        self.spawn(thread::run(storage::write_heartbeats(
            me.node,
            log.clone(),
            host.clone(),
            uplinks.clone(),
        )));
        let (echoes_seen, echoes) = watch::channel(Default::default());
        self.spawn(crate::resources::host::uplinks::exchange_echoes(
            me.node,
            me.config.clone(),
            log.clone(),
            echoes_seen,
        ));
        let (names_seen, names) = watch::channel(crate::resources::host::names::read());
        self.spawn(crate::resources::host::names::refresh(names_seen));
        self.spawn(controllers::ceph_reports::run(member.clone()));
        let own_faults = self.faults().clone();
        let digest = log.raft.digest();
        let memory_total_mib = crate::base::config::host_memory_mib();
        self.spawn(thread::run(heartbeat::renew(renewal, move || {
            let seen = crate::resources::lease::report::Seen {
                pressure: pressure.borrow().clone(),
                acknowledged_digest: reported.lease.acknowledged_digest(),
                ..reported.seen()
            };
            let mut report = reporter.report(seen);
            let probes = reported.host.volume_probes.borrow();
            report.volumes_reached = Some(probes.keys().copied().collect());
            drop(probes);
            report.links = reported.dialer.paths().report();
            report.uplinks = uplinks.borrow().clone();
            report.unwritable = reported.host.broker.unwritable.borrow().clone();
            report.echoes = echoes.borrow().clone();
            report.host = names.borrow().clone();
            report.memory_total_mib = memory_total_mib;
            report.state_digest = Some(*digest.borrow()).filter(|it| it.index > 0);
            report.processes = reported.host.processes();
            report.failing_parts = faults::by_subject(own_faults.failing_parts());
            let expiring = own_faults.expiring_certificates(reported.host.clock.wall_ms());
            report.expiring_certificates = faults::by_subject(expiring);
            serde_json::to_vec(&report).unwrap_or_default()
        })));
        self.spawn(crate::resources::host::bridges::report(
            me.node,
            me.config.clone(),
            log.clone(),
        ));
        self.spawn(controllers::optimizer(
            log.clone(),
            leader.clone(),
            clock.clone(),
        ));
        self.spawn(leader::declare_lost(
            log.clone(),
            leader.clone(),
            clock.clone(),
        ));
        self.spawn(crate::resources::lease::isolation::watch(
            me.node,
            log.clone(),
            leader.clone(),
            host.clone(),
            dialer.clone(),
        ));
        self.spawn(storage::allow(log.clone(), host.clone(), lease.clone()));
        self.spawn(revocation::run(me.node, log.clone(), host.broker.clone()));
        self.spawn(controllers::planners(
            log.clone(),
            leader.clone(),
            clock.clone(),
        ));
        self.spawn(controllers::fences(log.clone(), host.broker.clone()));
        self.spawn(controllers::fencing(log.clone(), me.config.clone()));
        self.spawn(controllers::membership(log.clone(), leader, clock));
        self.spawn(controllers::noout(member.clone()));
        self.spawn(controllers::time_zones(log.clone()));
        self.spawn(volumes::watch(me.node, log.clone(), host.clone()));
        self.spawn(luns::keep(
            me.node,
            me.incarnation,
            log.clone(),
            host.broker.clone(),
            member.keeper.clone(),
        ));
        self.spawn(accounts::fetch_keys(
            me.node,
            log.clone(),
            member.keeper.clone(),
            dialer.clone(),
        ));
        self.spawn(storage_paths::keep(
            me.node,
            me.config.clone(),
            log.clone(),
            host.clone(),
            dialer.clone(),
        ));
    }

    /// Starts the remaining tasks. Some of them take a VM that the table lacks for one without a monitor.
    fn begin_with_monitors(&self, member: &Arc<Member>) {
        let Member {
            me,
            log,
            host,
            lease,
            dialer,
            measured,
            ..
        } = (**member).clone();
        host.monitors.provide(ReservedPorts::new(
            me.config.storage_source(),
            log.raft.state(),
        ));
        let san = San::new(me.config.fabrics.clone(), &me.config.data_dir);
        self.spawn(san.clone().delete_unneeded_ports(me.node, log.clone()));
        self.spawn(crate::resources::lease::disarm::follow(
            me.clone(),
            log.clone(),
            host.clone(),
            lease.clone(),
        ));
        self.spawn(watchdog::keep(
            me.node,
            log.clone(),
            host.clone(),
            lease.clone(),
        ));
        self.spawn(leftovers::delete(me.node, log.clone(), host.clone()));
        self.spawn(trash::age(me.node, log.clone()));
        self.spawn(trash::reclaim(me.node, log.clone(), host.clone()));
        self.spawn(trash::fence(me.node, log.clone(), host.clone()));
        self.spawn(images::give_up_stranded(
            me.node,
            log.clone(),
            host.images.clone(),
        ));
        self.spawn(backup::keep(
            Backups::of(&me.config.data_dir),
            log.clone(),
            host.clock.clone(),
        ));
        self.spawn(backup::on_volume::keep(
            Backups::of(&me.config.data_dir),
            log.clone(),
            host.broker.clone(),
            host.clock.clone(),
        ));
        self.spawn(event_logger::write(log.clone()));
        self.spawn(self.shared.activities.clone().report(log.clone()));
        self.spawn(crate::base::telemetry::trace_workflows(
            log.clone(),
            host.clock.clone(),
        ));
        self.spawn(reserve::keep(me.config.data_dir.clone()));
        self.spawn(rollback_detection::count(
            me.config.data_dir.clone(),
            log.clone(),
        ));
        self.spawn(logs::keep_short(me.config.data_dir.clone()));
        let supervised = member.clone();
        let can_resume = move || can_resume_disks(&supervised);
        self.spawn((host.broker.clone()).supervise(self.faults().clone(), can_resume));
        self.spawn(crate::resources::host::port_security::run(
            log.clone(),
            host.monitors.clone(),
            self.faults().clone(),
        ));
        self.spawn(crate::resources::host::tap_repair::run(
            me.clone(),
            log.clone(),
            host.monitors.clone(),
            self.faults().clone(),
        ));
        self.spawn(agent::run(
            agent::AgentContext {
                me,
                log,
                host,
                lease,
                dialer,
                measured,
            },
            san,
        ));
    }
}

/// Whether the guests would survive a restart of the broker now. Their disks need a quorum and a new sign-in, and a
/// broker with I/O queued for a LUN cannot exit.
fn can_resume_disks(member: &Member) -> bool {
    let (state, host) = (member.state(), &member.host);
    let mut brokered = (state.volumes.values())
        .filter(|it| it.reaches(member.me.node) && it.kind().needs_broker());
    member.lease.is_valid(host.clock.boottime_ns())
        && brokered.all(|volume| {
            host.volume_probes.borrow().contains_key(&volume.id)
                && !host.volumes_down.borrow().contains(&volume.id)
                && (state.accounts.get(&volume.id)).is_none_or(|it| it.refusal.is_none())
        })
}
