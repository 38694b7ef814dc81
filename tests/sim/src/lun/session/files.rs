//! Executes the requests of clients. Mirrors `session/files.rs` of `lun-server`.

use std::rc::Rc;

use cluster_model::Token;
use cluster_model::storage::lun::{Access, LunFileId, LunStep};

use super::locks::PATIENCE_MS;
use super::{Session, Slot, Target};
use crate::lun::layout::{Change, Turn, Write};
use crate::lun::{Failure, Result};

const IO_PATIENCE_MS: u64 = 2_000;
/// The size of a file, which keeps the LUN from filling up for good.
const FILE_SEGMENTS_MAX: usize = 5;

#[derive(Clone, Debug)]
pub(in crate::lun) enum Request {
    Create(Token),
    Publish(Target, String),
    Remove(Target),
    Claim(Target),
    Write {
        target: Target,
        sequence: Option<u32>,
        /// Whether the write needs a new segment.
        extends: bool,
    },
}

impl Session {
    /// Executes a request, and returns its file. Calls `keep` with each slot that it uses.
    pub(in crate::lun) async fn execute(
        &self,
        request: Request,
        keep: impl Fn(&Rc<Slot>),
    ) -> Result<LunFileId> {
        let slot = |id| {
            let slot = self.slot(id);
            keep(&slot);
            slot.had_client.set(true);
            slot
        };
        match request {
            Request::Create(token) => {
                let file = self.reserve(token).await?;
                let _guard = slot(file).lock.write().await;
                let turn = self.turn(Target { file, token }).ok_or(Failure::NotFound)?;
                self.read().await;
                self.gate.pass(Write::File(turn, Change::Create)).await?;
                Ok(file)
            }
            Request::Publish(target @ Target { file, .. }, name) => {
                let (_guard, turn) = self.hold(&slot(file), target, PATIENCE_MS).await?;
                self.gate
                    .pass(Write::File(turn, Change::Name(name.clone())))
                    .await?;
                let step = LunStep::Publish {
                    file,
                    name: name.clone(),
                    replace: false,
                };
                let record = self.propose(step).await?;
                record
                    .file_named(&name)
                    .map(|it| it.id)
                    .ok_or(Failure::NotFound)
            }
            Request::Remove(Target { file, token }) => {
                let record = self.propose(LunStep::Remove { file, token }).await?;
                match record.access(self.key, file, token) {
                    Access::Refused { .. } => Err(Failure::Refused),
                    _ => Ok(file),
                }
            }
            Request::Claim(target @ Target { file, token }) => {
                if self.turn(target).is_none() {
                    self.propose(LunStep::Lock { file, token }).await?;
                }
                self.hold(&slot(file), target, PATIENCE_MS)
                    .await
                    .map(|_| file)
            }
            Request::Write {
                target,
                sequence,
                extends,
            } => {
                let slot = slot(target.file);
                loop {
                    let (guard, turn) = self.hold(&slot, target, IO_PATIENCE_MS).await?;
                    let written = self.write(&slot, turn, sequence, extends).await;
                    drop(guard);
                    if written != Err(Failure::Full) || !self.refill().await? {
                        return written.map(|()| target.file);
                    }
                }
            }
        }
    }

    async fn reserve(&self, token: Token) -> Result<LunFileId> {
        let nonce = self.world.next_number().into();
        let record = self.propose(LunStep::Create { nonce, token }).await?;
        let mut ids = record.files.values().map(|file| file.id);
        ids.find(|id| id.nonce == nonce).ok_or(Failure::Full)
    }

    async fn write(
        &self,
        slot: &Slot,
        turn: Turn,
        sequence: Option<u32>,
        extends: bool,
    ) -> Result<()> {
        let length = self
            .world
            .layout
            .borrow()
            .file(turn.file)
            .map_or(0, |it| it.chain.len());
        if extends && length < FILE_SEGMENTS_MAX {
            let _tail = slot.tail.write().await;
            let next = slot
                .unlinked
                .get()
                .or_else(|| self.pool.borrow_mut().pop_first());
            slot.unlinked.set(next);
            let next = next.ok_or(Failure::Full)?;
            self.read().await;
            self.gate
                .pass(Write::File(turn, Change::Link(next)))
                .await?;
            slot.unlinked.set(None);
        }
        self.gate
            .pass(Write::File(turn, Change::Data { sequence }))
            .await
    }
}
