//! The users of the LUN: guests that move between hosts, merges and trims beside them, and short-lived files.

use std::cell::Cell;
use std::rc::Rc;

use cluster_model::Token;
use cluster_model::storage::lun::LunFileId;
use lun_layout::{Buffer, SEGMENT_BYTES};
use lun_server::LunServer;
use storage_disk::lun::wire::{Answer, Failure, Reply, Request, Target};

use super::executor::Scope;
use super::layout::{Origin, PAGE_BYTES};
use super::log::node_of;
use super::{Goal, HOSTS, Invariant, Mutant, World};

pub(super) const VMS: usize = 2;
const CALL_TIMEOUT_MS: u64 = 10_000;
/// The wait for a reply after the route has changed.
const REROUTE_TIMEOUT_MS: u64 = 2_000;
const RETRY_PAUSE_MS: u64 = 250;
/// The short-lived files that may exist at a time.
const SPARE_FILES_MAX: usize = 2;
/// The size of a file, which keeps the LUN from filling up for good.
const FILE_SEGMENTS: u64 = 5;

/// A connection to one process of a host's broker.
struct Connection {
    host: usize,
    process: Rc<Scope>,
    /// `None` if the host is off.
    server: Option<lun_server::Connection>,
}

/// A VM's record in the log.
struct Vm {
    file: LunFileId,
    token: Cell<Token>,
}

impl Vm {
    fn target(&self, token: Token) -> Target {
        Target {
            file: self.file,
            token,
        }
    }
}

/// One copy of a VM.
struct Guest {
    token: Cell<Token>,
    /// The host whose broker performs the guest's I/O.
    route: Cell<usize>,
    is_paused: Cell<bool>,
    /// Whether a write is unanswered or in doubt.
    is_writing: Cell<bool>,
}

/// Describes a request that is not a guest's.
fn unordered(target: Target) -> Origin {
    let sequence = None;
    Origin { target, sequence }
}

impl World {
    /// Creates the VMs' disks, and starts all clients.
    pub(super) async fn start_clients(self: &Rc<World>) {
        for number in 0..VMS {
            let token = self.next_token();
            let Some(file) = self.create(format!("vm-{number}"), token).await else {
                return self.violate(Invariant::Progress, "a disk cannot be created".into());
            };
            let vm = Rc::new(Vm {
                file,
                token: Cell::new(token),
            });
            self.spawn(self.clone().control(vm.clone()));
            self.spawn(self.clone().trim(vm.clone()));
            self.spawn(self.clone().merge(vm));
        }
        self.spawn(self.clone().churn());
        self.spawn(self.clone().churn());
    }

    fn next_token(&self) -> Token {
        Token(self.next_number())
    }

    fn connect(&self, host: usize) -> Rc<Connection> {
        let process = self.hosts[host].process();
        let server = process.server.borrow().as_ref().map(LunServer::connect);
        Rc::new(Connection {
            host,
            process: process.scope.clone(),
            server,
        })
    }

    /// Writes one page, or enough to need a new segment. The latter stands for several requests of the largest size.
    async fn write(
        self: &Rc<World>,
        connection: &Rc<Connection>,
        origin: Origin,
        extends: bool,
    ) -> Reply {
        let mut target = origin.target;
        let segments = self.layout.borrow().chains.get(&target.file).map(Vec::len);
        let (offset, length) = match segments.map(|it| it as u64) {
            Some(segments) if extends && segments < FILE_SEGMENTS => {
                ((segments - 1) * SEGMENT_BYTES, SEGMENT_BYTES as usize)
            }
            _ => (0, 0),
        };
        if self.is(Mutant::CoordinatorIgnoresToken)
            && let Some(file) = self.hosts[connection.host].view().file(target.file)
        {
            target.token = file.token;
        }
        let (request, data) = (
            Request::Write { target, offset },
            Buffer::zeroed(length + PAGE_BYTES),
        );
        self.send(connection, request, Some(data), Some(origin))
            .await
    }

    async fn call(self: &Rc<World>, connection: &Rc<Connection>, request: Request) -> Reply {
        let origin = match request {
            Request::Claim(target)
            | Request::Publish { target, .. }
            | Request::Zero { target, .. } => Some(unordered(target)),
            _ => None,
        };
        self.send(connection, request, None, origin).await
    }

    /// Returns [`Failure::Lost`] if the connection has ended, and the broker may still execute the request.
    async fn send(
        self: &Rc<World>,
        connection: &Rc<Connection>,
        request: Request,
        mut data: Option<Buffer>,
        origin: Option<Origin>,
    ) -> Reply {
        if connection.process.is_cancelled() {
            return Err(Failure::Unavailable("the broker is not running".into()));
        }
        let (world, shared, task) = (self.clone(), connection.clone(), connection.process.child());
        let is_delayed = self.chance(self.weather.get().stalls);
        let reply = self.executor.start(&task, async move {
            world
                .pause(if is_delayed { 100..6_000 } else { 0..3 })
                .await;
            let server = shared.server.as_ref().expect("the broker is running");
            let executed = server.execute(request, &mut data);
            let reply = world.on_behalf(origin, executed).await;
            if let Err(failure @ (Failure::Damaged(_) | Failure::Invalid(_))) = &reply {
                world.violate(Invariant::FilesPersist, format!("{origin:?}: {failure}"));
            }
            reply
        });
        let is_rerouted = self.chance(self.weather.get().reroutes);
        let deadline = self.now()
            + if is_rerouted {
                REROUTE_TIMEOUT_MS
            } else {
                CALL_TIMEOUT_MS
            };
        while self.now() < deadline && !connection.process.is_cancelled() {
            if let Some(reply) = reply.within(RETRY_PAUSE_MS).await {
                return reply;
            }
        }
        // The broker drops the request if it learns that the connection has ended.
        if self.chance(300) {
            self.executor.cancel(&task);
        }
        Err(Failure::Lost(String::new()))
    }

    async fn claim(self: &Rc<World>, host: usize, target: Target) -> bool {
        let is_claimed = self
            .call(&self.connect(host), Request::Claim(target))
            .await
            .is_ok();
        if is_claimed {
            self.claimed(target);
        }
        is_claimed
    }

    /// Migrates the VM and fails it over, for as long as there are faults.
    async fn control(self: Rc<World>, vm: Rc<Vm>) {
        let mut guest = self.start_guest(&vm, self.any_host(), None);
        loop {
            self.pause(500..5_000).await;
            let host = self.any_host();
            match self.pick(0..5) {
                _ if !self.weather.get().is_faulty => {}
                0 => guest.route.set(host),
                1 | 2 => guest = self.start_guest(&vm, host, None),
                _ => guest = self.migrate(&vm, guest, host).await,
            }
        }
    }

    /// Starts a copy under a token that is already claimed, or else under a new one.
    fn start_guest(
        self: &Rc<World>,
        vm: &Rc<Vm>,
        host: usize,
        claimed: Option<Token>,
    ) -> Rc<Guest> {
        vm.token.set(claimed.unwrap_or_else(|| self.next_token()));
        let guest = Rc::new(Guest {
            token: vm.token.clone(),
            route: Cell::new(host),
            is_paused: Cell::new(false),
            is_writing: Cell::new(false),
        });
        self.spawn(
            self.clone()
                .run(vm.clone(), guest.clone(), claimed.is_some()),
        );
        guest
    }

    /// Returns the copy that runs after a cutover or an abort.
    async fn migrate(self: &Rc<World>, vm: &Rc<Vm>, source: Rc<Guest>, host: usize) -> Rc<Guest> {
        source.is_paused.set(true);
        self.pause(20..200).await;
        if source.is_writing.get() {
            source.is_paused.set(false);
            return source;
        }
        let (world, target) = (self.clone(), vm.target(self.next_token()));
        let claim = self.executor.start(
            &self.outside,
            async move { world.claim(host, target).await },
        );
        let patience_ms = if self.chance(700) {
            5_000
        } else {
            self.pick(1..50)
        };
        if claim.within(patience_ms).await == Some(true) && vm.token.get() < target.token {
            self.reach(Goal::Cutover);
            return self.start_guest(vm, host, Some(target.token));
        }
        self.reach(Goal::Abort);
        self.start_guest(vm, source.route.get(), None)
    }

    /// Writes until the guest is refused and no longer the owner. Mirrors `disk/brokered.rs` of `storage-disk`.
    async fn run(self: Rc<World>, vm: Rc<Vm>, guest: Rc<Guest>, mut is_claimed: bool) {
        let mut connection = self.connect(guest.route.get());
        let mut sequence = self.next_number();
        loop {
            let target = vm.target(guest.token.get());
            if !self.is_on(guest.route.get()) {
                guest.route.set(self.any_host());
            }
            let is_owner = || vm.token.get() == target.token;
            if !is_owner() && (!is_claimed || guest.is_paused.get()) {
                return;
            }
            if !is_claimed {
                is_claimed = self.claim(guest.route.get(), target).await;
                sequence = self.next_number();
            }
            if !is_claimed || guest.is_paused.get() {
                self.sleep(RETRY_PAUSE_MS).await;
                continue;
            }
            if connection.host != guest.route.get() || connection.process.is_cancelled() {
                connection = self.connect(guest.route.get());
            }
            guest.is_writing.set(true);
            let origin = Origin {
                target,
                sequence: Some(sequence),
            };
            match self.write(&connection, origin, self.chance(20)).await {
                Ok(_) => {
                    self.written(vm.file, sequence);
                    guest.is_writing.set(false);
                    sequence = self.next_number();
                    self.pause(1..400).await;
                }
                Err(Failure::Lost(_)) if self.is(Mutant::ResendsWithoutRekey) => {}
                Err(Failure::Lost(_) | Failure::Refused(_) | Failure::NotFound) => {
                    if is_owner() {
                        self.reach(Goal::Rekey);
                        vm.token.set(self.next_token());
                        guest.token.set(vm.token.get());
                    }
                    is_claimed = false;
                }
                Err(_) => self.sleep(RETRY_PAUSE_MS).await,
            }
        }
    }

    /// Writes beside the guest under its token, from any host.
    async fn merge(self: Rc<World>, vm: Rc<Vm>) {
        loop {
            self.pause(500..6_000).await;
            let (connection, target) = (self.connect(self.any_host()), vm.target(vm.token.get()));
            for _ in 0..3 * u32::from(self.weather.get().is_faulty) {
                match self.write(&connection, unordered(target), false).await {
                    Ok(_) => self.reach(Goal::Merge),
                    Err(_) => break,
                }
            }
        }
    }

    /// Extends a disk on the host that holds it, and discards all of it but the beginning.
    async fn trim(self: Rc<World>, vm: Rc<Vm>) {
        loop {
            self.pause(1_000..8_000).await;
            let record = self.record();
            let holder = record.file(vm.file).and_then(|it| it.holder);
            let node = holder
                .and_then(|key| record.hosts.get(&key))
                .map(|it| it.node);
            let host = (0..HOSTS).find(|it| Some(node_of(*it)) == node);
            let Some(host) = host.filter(|_| self.weather.get().is_faulty) else {
                continue;
            };
            let (connection, target) = (self.connect(host), vm.target(vm.token.get()));
            let _ = self.write(&connection, unordered(target), true).await;
            let discard = Request::Zero {
                target,
                offset: SEGMENT_BYTES,
                length: (FILE_SEGMENTS - 1) * SEGMENT_BYTES,
            };
            let _ = self.call(&connection, discard).await;
        }
    }

    /// Creates, fills and publishes a file.
    async fn create(self: &Rc<World>, name: String, token: Token) -> Option<LunFileId> {
        let connection = self.connect(self.any_host());
        let size_bytes = FILE_SEGMENTS * SEGMENT_BYTES;
        let create = Request::Create {
            size_bytes,
            token,
            is_scattered: false,
        };
        let Answer::Files(files) = self.call(&connection, create).await.ok()? else {
            return None;
        };
        let target = files.first()?.target;
        for _ in 0..self.pick(0..3) {
            self.write(&connection, unordered(target), true)
                .await
                .ok()?;
        }
        let publish = Request::Publish {
            target,
            name,
            size_bytes,
            replace: false,
        };
        self.call(&connection, publish).await.ok()?;
        Some(target.file)
    }

    /// Creates and deletes files, for as long as there are faults.
    async fn churn(self: Rc<World>) {
        loop {
            self.pause(100..1_500).await;
            if !self.weather.get().is_faulty {
                continue;
            }
            let record = self.record();
            let files = record.files.values();
            let spare = Vec::from_iter(
                files.filter(|it| it.name().is_some_and(|name| name.starts_with("spare"))),
            );
            if spare.len() < SPARE_FILES_MAX {
                let token = self.next_token();
                self.create(format!("spare-{}", token.0), token).await;
                continue;
            }
            let file = spare[self.pick(0..spare.len() as u64) as usize];
            let (world, target) = (
                self.clone(),
                Target {
                    file: file.id,
                    token: file.token,
                },
            );
            // A client that knows nothing of the deletion writes meanwhile.
            self.spawn(async move {
                let connection = world.connect(world.any_host());
                let _ = world.write(&connection, unordered(target), true).await;
            });
            self.pause(1..100).await;
            self.removes(target.file);
            let _ = self
                .call(&self.connect(self.any_host()), Request::Remove(target))
                .await;
        }
    }
}
