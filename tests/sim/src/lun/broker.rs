//! A host, and the process in which it runs the real server.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use cluster_model::Incarnation;
use cluster_model::storage::lun::{HostKey, LunFileId, LunRecord};
use lun_layout::Segment;
use lun_server::{Format, LunServer, View};
use tokio::sync::watch;

use super::World;
use super::device::SimulatedDevice;
use super::executor::{Executor, Scope, Signal};
use super::layout::IDENTITY;
use super::log::SimulatedLedger;
use super::runtime::RUNTIMES;

pub(super) struct Host {
    pub(super) incarnation: Cell<Incarnation>,
    /// The tasks of this boot.
    pub(super) boot: RefCell<Rc<Scope>>,
    process: RefCell<Rc<Process>>,
    /// Each command in the kernel has a reference.
    device: Rc<()>,
    pub(super) views: watch::Sender<View>,
    /// The end of a partition from the log.
    pub(super) cut_until: Cell<u64>,
    /// Signaled when the log has a new entry.
    pub(super) behind: Signal,
}

/// One run of a host's broker.
#[derive(Default)]
pub(super) struct Process {
    pub(super) scope: Rc<Scope>,
    pub(super) server: RefCell<Option<LunServer>>,
    /// The key with which the server has last tried to join.
    pub(super) key: Cell<Option<HostKey>>,
    /// The paths that worked when the server last looked.
    pub(super) watched: RefCell<Vec<usize>>,
    file_mutexes: RefCell<BTreeMap<LunFileId, Rc<FileMutex>>>,
}

/// Stands for the mutex of a file's writer.
pub(super) struct FileMutex {
    pub(super) is_locked: Cell<bool>,
    pub(super) unlocked: Signal,
}

impl Host {
    pub(super) fn new(executor: &Rc<Executor>, view: View) -> Host {
        Host {
            incarnation: Cell::new(Incarnation(1)),
            boot: RefCell::default(),
            process: RefCell::default(),
            device: Rc::default(),
            views: watch::Sender::new(view),
            cut_until: Cell::default(),
            behind: Signal::new(executor),
        }
    }

    pub(super) fn process(&self) -> Rc<Process> {
        self.process.borrow().clone()
    }

    pub(super) fn kernel(&self) -> (Rc<Scope>, Rc<()>) {
        (self.boot.borrow().clone(), self.device.clone())
    }

    pub(super) fn has_commands(&self) -> bool {
        Rc::strong_count(&self.device) > 1
    }

    pub(super) fn view(&self) -> Arc<LunRecord> {
        self.views.borrow().record.clone()
    }

    /// Returns the key under which the server works, and the segments in its pool.
    pub(super) fn pool(&self) -> Option<(HostKey, Vec<Segment>)> {
        self.process().server.borrow().as_ref()?.pool()
    }
}

impl Process {
    pub(super) fn file_mutex(&self, file: LunFileId, executor: &Rc<Executor>) -> Rc<FileMutex> {
        let new = || FileMutex {
            is_locked: Cell::new(false),
            unlocked: Signal::new(executor),
        };
        let mut mutexes = self.file_mutexes.borrow_mut();
        mutexes.entry(file).or_insert_with(|| new().into()).clone()
    }
}

impl World {
    pub(super) fn start_broker(self: &Rc<World>, host: usize) {
        let process = Rc::new(Process {
            scope: self.hosts[host].boot.borrow().child(),
            ..Process::default()
        });
        self.hosts[host].process.replace(process.clone());
        self.executor
            .spawn(&process.scope, self.clone().follow(host));
        process.server.replace(Some(LunServer::start_on(
            &RUNTIMES[host],
            Arc::new(SimulatedDevice { host }),
            Format::Layout(IDENTITY),
            Arc::new(SimulatedLedger { host }),
        )));
    }

    pub(super) fn kill_broker(&self, host: usize) {
        let process = self.hosts[host].process();
        self.executor.cancel(&process.scope);
        process.server.take();
    }
}
