//! A host, and the part of its broker that keeps it registered. Mirrors `server/membership.rs` of `lun-server`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use cluster_model::Incarnation;
use cluster_model::storage::lun::{HostKey, LunRecord, LunStep};

use super::executor::{Executor, Scope, Signal};
use super::log::node_of;
use super::session::Session;
use super::{Failure, Mutant, Result, SETTLE_MS, World};

const CHECK_INTERVAL_MS: u64 = 500;
const CHECKS_PER_READ: u32 = 20;
const SESSION_TIMEOUT_MS: u64 = 8_000;

pub(super) struct Host {
    pub(super) incarnation: Cell<Incarnation>,
    /// The tasks of this boot.
    pub(super) boot: RefCell<Rc<Scope>>,
    /// The tasks of the broker's process.
    pub(super) process: RefCell<Rc<Scope>>,
    /// Each command in the kernel has a reference.
    device: Rc<()>,
    /// The session under which the broker serves requests.
    pub(super) session: RefCell<Option<Rc<Session>>>,
    view: RefCell<Arc<LunRecord>>,
    /// The end of a partition from the log.
    pub(super) cut_until: Cell<u64>,
    /// Signaled when the log has a new entry.
    pub(super) behind: Signal,
    /// Signaled when the view, the session or its gate changes.
    pub(super) changed: Signal,
}

impl Host {
    pub(super) fn new(executor: &Rc<Executor>) -> Host {
        Host {
            incarnation: Cell::new(Incarnation(1)),
            boot: RefCell::default(),
            process: RefCell::default(),
            device: Rc::default(),
            session: RefCell::default(),
            view: RefCell::default(),
            cut_until: Cell::default(),
            behind: Signal::new(executor),
            changed: Signal::new(executor),
        }
    }

    pub(super) fn kernel(&self) -> (Rc<Scope>, Rc<()>) {
        (self.boot.borrow().clone(), self.device.clone())
    }

    pub(super) fn view(&self) -> Arc<LunRecord> {
        self.view.borrow().clone()
    }

    pub(super) fn learn(&self, record: Arc<LunRecord>) {
        if record.changed > self.view().changed {
            self.view.replace(record);
            self.changed.notify();
        }
    }

    /// Waits for a session that can serve a request.
    pub(super) async fn ready(&self) -> Result<Rc<Session>> {
        let usable = || {
            let (session, view) = (self.session.borrow().clone()?, self.view());
            let is_formatted = view.is_scanned && view.segments > 0;
            (is_formatted && session.gate.is_open() && view.is_member(session.key))
                .then_some(session)
        };
        self.changed
            .within(SESSION_TIMEOUT_MS, || usable().is_some())
            .await;
        usable().ok_or(Failure::Unavailable)
    }
}

/// The state that outlives one attempt to join.
#[derive(Default)]
struct Attachment {
    is_open: bool,
    session: Option<Rc<Session>>,
    /// The paths on which the key was registered.
    paths: Vec<usize>,
}

impl World {
    pub(super) fn start_broker(self: &Rc<World>, host: usize) {
        let process = self.hosts[host].boot.borrow().child();
        self.executor.spawn(&process, self.clone().follow(host));
        self.executor.spawn(&process, self.clone().keep(host));
        self.hosts[host].process.replace(process);
    }

    pub(super) fn kill_broker(&self, host: usize) {
        self.executor.cancel(&self.hosts[host].process.borrow());
        self.hosts[host].session.take();
    }

    async fn keep(self: Rc<World>, id: usize) {
        let (host, mut attachment) = (&self.hosts[id], Attachment::default());
        loop {
            let Ok(session) = self.join(id, &mut attachment).await else {
                self.sleep(CHECK_INTERVAL_MS).await;
                continue;
            };
            self.trace(format_args!("host {id} opens its gate as {}", session.key));
            host.session.replace(Some(session.clone()));
            host.changed.notify();
            self.stay(&session, attachment.paths.clone()).await;
            session.gate.close();
            host.session.take();
        }
    }

    async fn join(self: &Rc<World>, id: usize, attachment: &mut Attachment) -> Result<Rc<Session>> {
        let host = &self.hosts[id];
        if let Some(session) = &attachment.session
            && !self.is(Mutant::NoDrainBeforeRegister)
        {
            session.gate.drain().await;
            session.gate.settled().await;
        }
        let is_in_use = !attachment.is_open && Rc::strong_count(&host.device) > 1;
        if is_in_use && !self.is(Mutant::NoExclusiveOpen) {
            return Err(Failure::Unavailable);
        }
        attachment.is_open = true;
        self.queue(id).await;
        let registered = self.read_keys(id).await?;
        self.confirm(id).await?;
        let view = host.view();
        if view.is_taken_over(&registered) {
            self.trace(format_args!(
                "host {id} knows none of the keys {registered:?}"
            ));
            return Err(Failure::Unavailable);
        }
        let session = match &attachment.session {
            Some(session) if view.is_member(session.key) => session.clone(),
            _ => {
                let key = HostKey(self.next_number().into());
                let session = Rc::new(Session::new(self, id, key));
                attachment.session = Some(session.clone());
                session.propose(view.join_step(node_of(id))).await?;
                session
            }
        };
        attachment.paths = self.paths(id);
        if self.is_fenced {
            self.register(id, session.key).await?;
            if !self.is(Mutant::NoConfirmAfterRegister)
                && !session.preempt_others().await?
                && view.is_scanned
            {
                self.sleep(SETTLE_MS).await;
            }
        }
        session.gate.open();
        Ok(session)
    }

    /// Works under the session until the host has to register again.
    async fn stay(&self, session: &Rc<Session>, paths: Vec<usize>) {
        let host = &self.hosts[session.host];
        let scope = host.process.borrow().child();
        self.executor
            .spawn(&scope, session.clone().keep(scope.clone()));
        self.executor
            .spawn(&scope, session.clone().watch_paths(paths));
        let is_over = || !host.view().is_member(session.key) || !session.gate.is_open();
        host.changed.until(is_over).await;
        self.executor.cancel(&scope);
    }
}

impl Session {
    /// Reports the size of the device, and closes the gate when a path needs a registration.
    async fn watch_paths(self: Rc<Session>, mut registered: Vec<usize>) {
        let (world, host) = (&self.world, self.host);
        for count in 1u32.. {
            let paths = self.gate.paths();
            registered.retain(|path| paths.contains(path));
            world.queue(host).await;
            let reads_keys = world.is_fenced && count.is_multiple_of(CHECKS_PER_READ);
            let is_gone = reads_keys
                && world
                    .read_keys(host)
                    .await
                    .is_ok_and(|it| !it.contains(&self.key));
            let segments = world.array.borrow().capacity;
            if (is_gone || paths != registered) && world.confirm(host).await.is_ok() {
                return self.gate.close();
            }
            if self.record().hosts.get(&self.key).map(|it| it.capacity) != Some(segments) {
                let _ = self.propose(LunStep::Capacity { segments }).await;
            }
            world.sleep(CHECK_INTERVAL_MS).await;
        }
    }
}
