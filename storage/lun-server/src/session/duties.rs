//! Carries out the [duties](Duty) that the log gives this host, and gives up the files that it no longer uses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_model::LogIndex;
use cluster_model::storage::lun::{Duty, FileStage, HostKey, LunFileId, LunRecord, LunStep};
use host_util::lock::MutexExt;
use tokio::sync::mpsc;

use super::Session;
use crate::error::{Result, ServerError};
use crate::runtime::Safeguard;

/// A file without a client is given up after this time, so that no other host depends on this one for it.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// A large map outlasts the loading of a VM's other disks, and the pause before a failed request is repeated.
const LARGE_MAP_IDLE_AFTER: Duration = Duration::from_secs(300);
/// The pause after a failed duty, and the interval of the search for idle files.
const PAUSE: Duration = Duration::from_secs(1);
/// Guests on a full LUN wait for the segments of a deleted file, so it is unmapped only for this long.
const UNMAP_TIME_WHEN_FULL: Duration = Duration::from_secs(3);
/// The files in one report of a scan. A learner's entries are limited to 32 KiB.
const PAGE_FILES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Duty(Duty),
    /// Deletes a draft whose creator has gone.
    Abandon(LunFileId),
    /// Gives up a file that has no client.
    Release(LunFileId),
    Refill,
    /// Frees the empty segments of a file that this host has held since this entry.
    Trim(LunFileId, LogIndex),
    /// Frees the segments that an interrupted trim has released.
    FinishTrim,
    /// Follows another host's changes to a large file, so that they are not loaded during a migration's downtime.
    Follow(LunFileId),
}

impl Session {
    /// Works until the future is dropped. With `is_read_only`, it leaves unfinished files alone.
    pub(crate) async fn keep(self: Arc<Session>, is_read_only: bool) {
        let mut views = self.views.clone();
        let (finish, mut finished) = mpsc::unbounded_channel();
        let (mut running, mut last_used) = (BTreeMap::new(), HashMap::new());
        loop {
            let view = views.borrow_and_update().clone();
            let mut duties = view.record.duties(self.key, view.is_fenced);
            duties.retain(|duty| !is_read_only || matches!(duty, Duty::Keep | Duty::Scan));
            let jobs = duties.into_iter().map(Job::Duty);
            for job in jobs.chain(self.own_jobs(&view.record, &mut last_used)) {
                running.entry(job).or_insert_with(|| {
                    let (session, finish) = (self.clone(), finish.clone());
                    self.runtime.spawn_guarded(async move {
                        if let Err(error) = session.perform(job).await {
                            tracing::warn!(?job, %error, "work on a LUN failed, and will be repeated");
                            session.runtime.sleep(PAUSE).await;
                        }
                        let _ = finish.send(job);
                    })
                });
            }
            tokio::select! {
                biased;
                Some(job) = finished.recv() => drop(running.remove(&job)),
                Ok(()) = views.changed() => {}
                () = self.pool_shrank.notified() => {}
                () = self.runtime.sleep(PAUSE) => {}
            }
        }
    }

    /// Lists the work that follows from this host's own state, and forgets unused slots.
    fn own_jobs(
        &self,
        record: &LunRecord,
        last_used: &mut HashMap<LunFileId, Instant>,
    ) -> Vec<Job> {
        let (mut jobs, mut slots) = (Vec::new(), self.slots.locked());
        let is_held = |id: &LunFileId| {
            record
                .file(*id)
                .is_some_and(|it| it.holder == Some(self.key))
        };
        let mut held = record
            .files
            .values()
            .filter(|it| it.holder == Some(self.key));
        for file in held.clone() {
            slots.entry(file.id).or_default();
        }
        let now = self.runtime.now();
        slots.retain(|id, slot| {
            let used = last_used.entry(*id).or_insert(now);
            if Arc::strong_count(slot) > 1 {
                *used = now;
            }
            let is_idle = now.duration_since(*used) >= IDLE_AFTER;
            let is_left = Arc::strong_count(slot) == 1 && slot.had_client.load(Ordering::Relaxed);
            match record.file(*id).filter(|_| is_held(id)) {
                Some(file) if file.stage == FileStage::Draft && (is_idle || is_left) => {
                    jobs.push(Job::Abandon(*id))
                }
                Some(file) if file.name().is_some() && slot.has_ended(file.held_since) => {
                    jobs.push(Job::Duty(Duty::Yield(*id)));
                }
                Some(file)
                    if file.name().is_some()
                        && record.may_trim
                        && slot.has_trims(file.held_since) =>
                {
                    jobs.push(Job::Trim(*id, file.held_since));
                }
                Some(file) if file.name().is_some() && is_idle => jobs.push(Job::Release(*id)),
                Some(_) => {}
                None if slot.map.is_large() && record.file(*id).is_some() => {
                    let has_writer = record.file(*id).is_some_and(|it| it.holder.is_some());
                    if has_writer && Arc::strong_count(slot) > 1 {
                        jobs.push(Job::Follow(*id));
                    }
                    return now.duration_since(*used) < LARGE_MAP_IDLE_AFTER;
                }
                None => return !is_idle,
            }
            true
        });
        last_used.retain(|id, _| slots.contains_key(id));
        // Definitions and other private files have no token, and rarely outgrow their first segment.
        let has_disks = held.any(|file| file.name().is_some() && file.token.0 > 0);
        let granted = record.hosts.get(&self.key).map_or(0, |it| it.granted.len());
        if has_disks && !record.free.is_empty() && self.pool.remaining() <= granted as usize / 2 {
            jobs.push(Job::Refill);
        }
        if self.released.try_lock().is_ok_and(|it| !it.is_empty()) {
            jobs.push(Job::FinishTrim);
        }
        jobs
    }

    async fn perform(&self, job: Job) -> Result<()> {
        let record = match job {
            // A file that is given up without a quorum could not be locked again if its client returned.
            Job::Release(_) => self.confirm().await?,
            _ => self.as_member()?,
        };
        let held = |id| record.file(id).filter(|it| it.holder == Some(self.key));
        let step = match job {
            Job::Refill => return self.refill().await.map(drop),
            Job::Trim(file, since) => return self.trim(file, since).await,
            Job::FinishTrim => return self.finish_round().await.map(drop),
            Job::Follow(file) => {
                self.measure(&self.slot(file), file).await?;
                self.runtime.sleep(PAUSE).await;
                return Ok(());
            }
            Job::Duty(Duty::Evict(host)) => return self.evict(host).await,
            Job::Duty(Duty::Scan) => return self.scan().await,
            Job::Duty(Duty::Keep) => LunStep::Keep,
            Job::Duty(Duty::Grow) if record.keeper == Some(self.key) => {
                let (since, wanted) = (record.kept_since, record.common_capacity());
                let mut grown = self.grown.clone().lock_owned().await;
                // A report that seemed to fail may still end the turn, so nothing is written after the first one.
                let segments = self.work(move |content| match *grown {
                    Some((turn, segments)) if turn == since => Ok(segments),
                    _ => Ok(grown.insert((since, content.grow_to(wanted)?)).1),
                });
                let segments = segments.await?;
                self.gate.settled().await;
                LunStep::Grown { since, segments }
            }
            Job::Duty(Duty::Grow) => return Ok(()),
            Job::Duty(Duty::Reclaim(host)) => {
                let pool = record
                    .hosts
                    .get(&host)
                    .map(|it| it.pool.clone())
                    .unwrap_or_default();
                let unused = self.work(move |content| content.unused(&pool)).await?;
                let unused = unused.pages().next().unwrap_or_default();
                LunStep::Reclaimed { host, unused }
            }
            Job::Duty(Duty::Yield(file)) | Job::Release(file) => {
                let Some(since) = held(file).map(|it| it.held_since) else {
                    return Ok(());
                };
                self.may_omit_drain(Safeguard::DrainBeforeUnlock, file);
                self.end_turn(file, since).await;
                LunStep::Unlock { file, since }
            }
            Job::Duty(Duty::Delete(file)) => return self.delete(file).await,
            Job::Abandon(file) => LunStep::Abandon { file },
        };
        self.propose(step).await.map(drop)
    }

    async fn evict(&self, host: HostKey) -> Result<()> {
        if self.uses_keys().await? {
            // If this host has lost its own registration, it renews that first.
            self.preempt_others().await.inspect_err(|error| {
                if matches!(error, ServerError::NotRegistered) {
                    self.gate.close();
                }
            })?;
        }
        // Another host may have preempted the key a moment ago, so its absence does not shorten the wait.
        let record = self.record();
        let is_active = record.may_be_writing(host) || record.may_be_unmapping(host);
        if is_active && !self.runtime.omits(Safeguard::SettleOnEviction) {
            self.settle().await;
        }
        self.propose(LunStep::Evicted { host }).await.map(drop)
    }

    async fn delete(&self, file: LunFileId) -> Result<()> {
        // An earlier attempt may have ended the deletion. The segments could then be in use again.
        let record = self.confirm().await?;
        let Some(known) = record.file(file).filter(|it| it.holder == Some(self.key)) else {
            return Ok(());
        };
        self.may_omit_drain(Safeguard::DrainBeforeDelete, file);
        let state = self.end_turn(file, known.held_since).await;
        let deleted = self.work(move |content| Ok((content.delete(file)?, state)));
        let (segments, mut state) = deleted.await?;
        if !state.is_reported {
            let deadline = self.runtime.now() + UNMAP_TIME_WHEN_FULL;
            state = self.unmap(state, &segments, deadline).await?;
        }
        state.is_reported = !self.runtime.omits(Safeguard::ReportEndsUnmap);
        drop(state);
        let mut pages: Vec<_> = segments.pages().collect();
        self.gate.settled().await;
        let last = pages.pop().unwrap_or_default();
        for (segments, is_last) in pages
            .into_iter()
            .map(|it| (it, false))
            .chain([(last, true)])
        {
            self.propose(LunStep::Deleted {
                file,
                segments,
                is_last,
            })
            .await?;
        }
        Ok(())
    }

    async fn scan(&self) -> Result<()> {
        let record = self.confirm().await?;
        if record.is_scanned || record.keeper != Some(self.key) {
            return Ok(());
        }
        if self.uses_keys().await? {
            self.preempt_others().await?;
        }
        if self.work(|content| content.was_used()).await?
            && !self.runtime.omits(Safeguard::SettleBeforeScan)
        {
            self.settle().await;
        }
        let found = self.work(|content| content.scan()).await?;
        for files in found.files.chunks(PAGE_FILES) {
            let (files, free) = (files.to_vec(), Default::default());
            self.propose(LunStep::Found { files, free }).await?;
        }
        for free in found.free.pages() {
            self.propose(LunStep::Found {
                files: Vec::new(),
                free,
            })
            .await?;
        }
        let (segments, damaged) = (found.segments, found.damaged);
        self.propose(LunStep::Scanned { segments, damaged })
            .await
            .map(drop)
    }
}
