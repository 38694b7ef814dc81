//! Executes the requests of clients.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_model::Token;
use cluster_model::storage::lun::{Access, LunFile, LunFileId, LunRecord, LunStep};
use lun_layout::{Buffer, Device, LunError, MapCheck, Reader};
use storage_disk::lun::wire::{Answer, DATA_BYTES_MAX, Failure, FileInfo, Request, Target};

use super::{Session, Slot};
use crate::content::{Content, HeldFile};
use crate::error::ServerError;
use crate::runtime::Safeguard;

/// A disk repeats its requests, and shows the reason for the delay meanwhile.
const IO_PATIENCE: Duration = Duration::from_secs(2);

type Result<T> = std::result::Result<T, Failure>;

impl Session {
    /// Executes a request, and leaves the data of a read in `data`. Calls `keep` with each file that it uses, which
    /// this host then does not give up as idle.
    pub(crate) async fn execute(
        &self,
        request: Request,
        data: &mut Option<Buffer>,
        keep: impl Fn(LunFileId, &Arc<Slot>),
    ) -> Result<Answer> {
        let slot = |id| {
            let slot = self.slot(id);
            keep(id, &slot);
            slot.had_client.store(true, Ordering::Relaxed);
            slot
        };
        let written = data.take();
        match request {
            Request::Lookup { name } => return self.list(|it| it == name, true).await,
            Request::List { prefix } => {
                return self.list(|it| it.starts_with(&prefix), false).await;
            }
            Request::Measure(id) => {
                let reached = host_util::failpoint::reach("lun.before_measure").await;
                reached.map_err(|error| Failure::Unavailable(error.to_string()))?;
                return Ok(Answer::Bytes(self.measure(&slot(id), id).await?));
            }
            Request::Create {
                size_bytes,
                token,
                is_scattered,
            } => {
                let target = self.reserve(token).await?;
                let state = self.lock_draft(&slot(target.file), target).await;
                let state = state.ok_or(Failure::NotFound)?;
                let created = self.work(move |content| {
                    let _state = state;
                    content.create(target.file, token, size_bytes, is_scattered)
                });
                created.await?;
                let name = String::new();
                return Ok(Answer::Files(vec![FileInfo {
                    target,
                    name,
                    size_bytes,
                }]));
            }
            Request::Publish {
                target,
                name,
                size_bytes,
                replace,
            } => {
                self.publish(&slot(target.file), target, (name, size_bytes), replace)
                    .await?;
            }
            Request::Remove(Target { file, token }) => {
                let record = self.propose(LunStep::Remove { file, token }).await?;
                if let Access::Refused { token } = record.access(self.key, file, token) {
                    return Err(Failure::Refused(token));
                }
            }
            Request::Claim(target @ Target { file, token }) => {
                if !matches!(
                    self.record().access(self.key, file, token),
                    Access::Held { .. }
                ) {
                    self.propose(LunStep::Lock { file, token }).await?;
                }
                self.may_omit_drain(Safeguard::DrainBeforeRekey, file);
                self.hold(&slot(file), target, None).await?;
            }
            Request::Grow { target, size_bytes } => {
                let file = self.hold(&slot(target.file), target, None).await?;
                self.work(move |_| Ok(file.thin()?.grow(size_bytes)?))
                    .await?;
            }
            Request::Read {
                target,
                offset,
                length,
                is_guest,
            } => {
                let (slot, range) = (slot(target.file), (offset, length as usize));
                if is_guest
                    && let Some(read) = self.read_queued(&slot, target, range, written).await
                {
                    *data = Some(read?);
                } else {
                    *data = Some(self.read_data(slot, target, range, is_guest).await?);
                }
            }
            Request::NextData {
                target,
                offset,
                is_guest,
            } => {
                let slot = slot(target.file);
                self.check(target).await?;
                let range = match self.if_held(&slot, target).await.as_deref() {
                    Some(HeldFile::Thin(writer)) if is_guest => Some(writer.next_data(offset)),
                    _ => None,
                };
                let range = match range {
                    Some(range) => range,
                    None if matches!(self.content, Content::Whole(_)) => {
                        let gate = self.gate.clone();
                        Some(offset..self.work(move |_| Ok(gate.size_bytes()?)).await?)
                    }
                    None => {
                        let next = move |reader: &Reader| reader.next_known_data(offset);
                        self.ask_map(&slot, target.file, MapCheck::HeadAndTail, next)
                            .await?
                    }
                };
                return Ok(Answer::Range(range.map(|range| (range.start, range.end))));
            }
            Request::Write { target, offset } => {
                let data = written.unwrap_or_else(|| Buffer::zeroed(0));
                self.write(&slot(target.file), target, offset, data).await?;
            }
            Request::Zero {
                target,
                offset,
                length,
            } => {
                let file = self
                    .hold(&slot(target.file), target, Some(IO_PATIENCE))
                    .await?;
                self.work(move |_| file.zero(offset, length)).await?;
            }
            // Every answered write has its entries on the array already, whichever host wrote it.
            Request::Flush(target) => {
                self.check(target).await?;
                let gate = self.gate.clone();
                self.work(move |_| Ok(gate.flush()?)).await?;
            }
            Request::Probe { target, .. } => self.probe(&slot(target.file), target).await?,
            Request::WriteHeartbeat(place) => self.write_heartbeat(&place, written).await?,
            Request::ReadHeartbeat(place) => *data = Some(self.read_heartbeat(&place).await?),
            _ => {
                return Err(Failure::Invalid(
                    "this storage broker does not know the request".into(),
                ));
            }
        }
        Ok(Answer::Done)
    }

    /// Lists the named files. Unless `is_strict`, one with a damaged record has the size 0.
    async fn list(&self, matches: impl Fn(&str) -> bool, is_strict: bool) -> Result<Answer> {
        let record = self.confirm().await?;
        let info = |file: &LunFile| {
            Some(FileInfo {
                target: Target {
                    file: file.id,
                    token: file.token,
                },
                name: file.name().filter(|name| matches(name))?.into(),
                size_bytes: 0,
            })
        };
        let files: Vec<FileInfo> = record.files.values().filter_map(info).collect();
        let sized = self.work(move |content| {
            let mut sized = Vec::new();
            for file in files {
                match content.size_bytes(file.target.file) {
                    // It has been deleted since.
                    Err(ServerError::Layout(LunError::NotFound)) => {}
                    Err(ServerError::Layout(LunError::Damaged(_))) if !is_strict => {
                        sized.push(file)
                    }
                    size_bytes => sized.push(FileInfo {
                        size_bytes: size_bytes?,
                        ..file
                    }),
                }
            }
            Ok(sized)
        });
        Ok(Answer::Files(sized.await?))
    }

    /// Records a draft in the log.
    async fn reserve(&self, token: Token) -> Result<Target> {
        let nonce = self.runtime.random();
        let record = self.propose(LunStep::Create { nonce, token }).await?;
        match record.files.values().find(|file| file.id.nonce == nonce) {
            Some(draft) => Ok(Target {
                file: draft.id,
                token,
            }),
            None if record.files.len() >= LunRecord::FILES_MAX => Err(Failure::Invalid(format!(
                "the LUN has reached the limit of {} files",
                LunRecord::FILES_MAX
            ))),
            None => Err(Failure::Full),
        }
    }

    /// Names the file on the LUN first, so that a scan finds every file that the log has ever listed.
    async fn publish(
        &self,
        slot: &Arc<Slot>,
        target: Target,
        (name, size_bytes): (String, u64),
        replace: bool,
    ) -> Result<()> {
        let is_taken = |record: &LunRecord| {
            record
                .file_named(&name)
                .is_some_and(|it| it.id != target.file)
        };
        if !replace && is_taken(&self.record()) {
            return Err(Failure::Exists);
        }
        let (held, new_name) = (self.hold(slot, target, None).await?, name.clone());
        let finished =
            self.work(move |_| Ok(held.thin()?.finish(new_name, size_bytes)?).map(|()| held));
        let _held = finished.await?;
        let step = LunStep::Publish {
            file: target.file,
            name: name.clone(),
            replace,
        };
        match self.propose(step).await? {
            record if is_taken(&record) && !replace => Err(Failure::Exists),
            record
                if record
                    .file_named(&name)
                    .is_none_or(|it| it.id != target.file) =>
            {
                Err(Failure::NotFound)
            }
            _ => Ok(()),
        }
    }

    async fn write(
        &self,
        slot: &Arc<Slot>,
        target: Target,
        offset: u64,
        mut data: Buffer,
    ) -> Result<()> {
        loop {
            let (file, remaining) = (
                self.hold(slot, target, Some(IO_PATIENCE)).await?,
                self.pool.remaining(),
            );
            let (file, unwritten) = match self.write_queued(file, offset, data).await {
                ControlFlow::Break(written) => return Ok(written?),
                ControlFlow::Continue(request) => request,
            };
            let _thread = slot.write_threads.0.acquire().await;
            let written;
            (written, data) = self
                .work(move |_| Ok((file.write_at(&unwritten, offset), unwritten)))
                .await?;
            if self.pool.remaining() < remaining {
                self.pool_shrank.notify_one();
            }
            match written {
                Err(ServerError::Layout(LunError::Full)) if self.refill().await? => {}
                written => return Ok(written?),
            }
        }
    }

    async fn read_data(
        &self,
        slot: Arc<Slot>,
        target: Target,
        (offset, length): (u64, usize),
        is_guest: bool,
    ) -> Result<Buffer> {
        if length > DATA_BYTES_MAX {
            return Err(Failure::Invalid("the read is too long".into()));
        }
        self.check(target).await?;
        if is_guest
            && let Some(file) = self.if_held(&slot, target).await
            && file.thin().is_ok()
        {
            let read = self.work(move |_| {
                let mut data = Buffer::zeroed(length);
                file.thin()?.read_at(&mut data, offset)?;
                Ok(data)
            });
            return Ok(read.await?);
        }
        // The guest's next write would otherwise take the map away, and this read would load a second one.
        let _state = match self.content {
            Content::Layout(_) if is_guest => Some(slot.state.read().await),
            _ => None,
        };
        Ok(self
            .read_unheld(&slot, target.file, (offset, length))
            .await?)
    }
}
