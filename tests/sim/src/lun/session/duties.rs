//! Carries out the duties that the log gives a host. Mirrors `session/duties.rs` of `lun-server`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use cluster_model::storage::lun::{
    Duty, FileStage, HostKey, LunFile, LunFileId, LunRecord, LunStep,
};

use super::Session;
use crate::lun::executor::Scope;
use crate::lun::layout::{Change, Turn, Write};
use crate::lun::{Failure, Mutant, Result, SETTLE_MS};

const IDLE_AFTER_MS: u64 = 10_000;
const PAUSE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Duty(Duty),
    Abandon(LunFileId),
    Refill,
}

impl Session {
    /// Works until the scope is cancelled.
    pub(in crate::lun) async fn keep(self: Rc<Session>, scope: Rc<Scope>) {
        let running = Rc::new(RefCell::new(BTreeSet::new()));
        let has_finished = Rc::new(Cell::new(false));
        loop {
            let record = self.record();
            let duties = self.world.duties(&record, self.key).into_iter();
            for job in duties.map(Job::Duty).chain(self.own_jobs(&record)) {
                if !running.borrow_mut().insert(job) {
                    continue;
                }
                let (session, running, has_finished) =
                    (self.clone(), running.clone(), has_finished.clone());
                self.world.executor.spawn(&scope, async move {
                    let has_failed = session.perform(job).await.is_err();
                    session
                        .world
                        .sleep(if has_failed { PAUSE_MS } else { 1 })
                        .await;
                    running.borrow_mut().remove(&job);
                    has_finished.set(true);
                    session.host().changed.notify();
                });
            }
            has_finished.set(false);
            let has_news = || has_finished.get() || self.record().changed > record.changed;
            self.host().changed.within(PAUSE_MS, has_news).await;
        }
    }

    fn held<'r>(&self, record: &'r LunRecord, id: LunFileId) -> Option<&'r LunFile> {
        record.file(id).filter(|it| it.holder == Some(self.key))
    }

    /// Lists the work that follows from this host's own state, and forgets unused slots.
    fn own_jobs(&self, record: &LunRecord) -> Vec<Job> {
        let (mut jobs, mut has_disks, now) = (Vec::new(), false, self.world.now());
        for file in record
            .files
            .values()
            .filter(|it| it.holder == Some(self.key))
        {
            self.slot(file.id);
            has_disks |= file.name().is_some();
        }
        self.slots.borrow_mut().retain(|id, slot| {
            if Rc::strong_count(slot) > 1 {
                slot.last_used.set(now);
            }
            let is_idle = now - slot.last_used.get() >= IDLE_AFTER_MS;
            let is_left = Rc::strong_count(slot) == 1 && slot.had_client.get();
            match self.held(record, *id) {
                Some(file) if file.stage == FileStage::Draft && (is_idle || is_left) => {
                    jobs.push(Job::Abandon(*id))
                }
                Some(file)
                    if file.name().is_some()
                        && (is_idle || slot.ended.get() >= file.held_since) =>
                {
                    jobs.push(Job::Duty(Duty::Yield(*id)));
                }
                Some(_) => {}
                None => return !is_idle,
            }
            true
        });
        if has_disks && self.needs_refill(record) {
            jobs.push(Job::Refill);
        }
        jobs
    }

    async fn perform(self: &Rc<Session>, job: Job) -> Result<()> {
        let record = self.as_member()?;
        let step = match job {
            Job::Refill => return self.refill().await.map(drop),
            Job::Duty(Duty::Evict(host)) => return self.evict(host).await,
            Job::Duty(Duty::Scan) => return self.scan().await,
            Job::Duty(Duty::Delete(file)) => return self.delete(file).await,
            Job::Duty(Duty::Keep) => LunStep::Keep,
            Job::Duty(Duty::Grow) if record.keeper == Some(self.key) => self.grow(&record).await?,
            Job::Duty(Duty::Grow) => return Ok(()),
            Job::Duty(Duty::Reclaim(host)) => {
                let pool = record
                    .hosts
                    .get(&host)
                    .map(|it| it.pool.clone())
                    .unwrap_or_default();
                let unused = match self.world.is(Mutant::ReclaimsWholePool) {
                    true => pool,
                    false => self.unused(&pool).await,
                };
                LunStep::Reclaimed { host, unused }
            }
            Job::Duty(Duty::Yield(file)) => {
                let Some(since) = self.held(&record, file).map(|it| it.held_since) else {
                    return Ok(());
                };
                self.end_turn(file, since, !self.world.is(Mutant::UnlocksWithoutDrain))
                    .await;
                LunStep::Unlock { file, since }
            }
            Job::Abandon(file) => LunStep::Abandon { file },
        };
        self.propose(step).await.map(drop)
    }

    async fn grow(self: &Rc<Session>, record: &LunRecord) -> Result<LunStep> {
        let (since, wanted) = (record.kept_since, record.common_capacity());
        let guard = self.growing.write().await;
        let grown = self.work(async move |session| {
            let _guard = guard;
            if let Some((_, segments)) = session.grown.get().filter(|it| it.0 == since) {
                return Ok(segments);
            }
            session.read().await;
            let first = session.world.layout.borrow().segments;
            let end = wanted.max(first);
            session.gate.pass(Write::Format { first, end }).await?;
            session.grown.set(Some((since, end)));
            Ok(end)
        });
        let segments = grown.await?;
        self.gate.settled().await;
        Ok(LunStep::Grown { since, segments })
    }

    async fn evict(&self, host: HostKey) -> Result<()> {
        let world = &self.world;
        if world.is_fenced && !world.is(Mutant::NoPreempt) {
            self.preempt_others().await.inspect_err(|failure| {
                if *failure == Failure::NotRegistered {
                    self.gate.close();
                }
            })?;
        }
        if self.record().may_be_writing(host) && !world.is(Mutant::NoSettle) {
            world.sleep(SETTLE_MS).await;
        }
        self.propose(LunStep::Evicted { host }).await.map(drop)
    }

    async fn delete(self: &Rc<Session>, file: LunFileId) -> Result<()> {
        let record = self.confirm().await?;
        let Some(&LunFile {
            held_since: since,
            token,
            ..
        }) = self.held(&record, file)
        else {
            return Ok(());
        };
        let guard = self
            .end_turn(file, since, !self.world.is(Mutant::DeletesWithoutDrain))
            .await;
        let deleted = self.work(async move |session| {
            let (_guard, layout) = (guard, &session.world.layout);
            session.read().await;
            session.world.opens(file, since);
            let stored = layout
                .borrow()
                .file(file)
                .map(|it| (it.chain.clone(), it.is_deleted));
            let Some((chain, is_deleted)) = stored else {
                return Ok(session.unused(&(file.head..file.head + 1).into()).await);
            };
            if !is_deleted {
                let turn = Turn { file, since, token };
                session.gate.pass(Write::File(turn, Change::Delete)).await?;
            }
            Ok(chain.into_iter().collect())
        });
        let (segments, is_last) = (deleted.await?, true);
        self.gate.settled().await;
        self.propose(LunStep::Deleted {
            file,
            segments,
            is_last,
        })
        .await
        .map(drop)
    }

    async fn scan(&self) -> Result<()> {
        let (world, record) = (&self.world, self.confirm().await?);
        if record.is_scanned || record.keeper != Some(self.key) {
            return Ok(());
        }
        if world.is_fenced {
            self.preempt_others().await?;
        }
        self.read().await;
        if world.layout.borrow().segments > 0 && !world.is(Mutant::ScansWithoutSettle) {
            world.sleep(SETTLE_MS).await;
        }
        self.read().await;
        let (files, free, segments) = {
            let layout = world.layout.borrow();
            let files = Vec::from_iter(layout.live_files().map(|it| it.found.clone()));
            (
                files,
                layout.unused(&(0..layout.segments).into()),
                layout.segments,
            )
        };
        files
            .iter()
            .for_each(|it| world.opens(it.id, record.kept_since));
        let steps = [
            LunStep::Found {
                files,
                free: Default::default(),
            },
            LunStep::Found {
                files: Vec::new(),
                free,
            },
            LunStep::Scanned {
                segments,
                damaged: 0,
            },
        ];
        for step in steps {
            self.propose(step).await?;
        }
        Ok(())
    }
}
