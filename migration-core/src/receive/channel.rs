//! One connection on the destination: a reader task and a task that replies, both on the channel's own thread.
//!
//! The destination's driver starts one such *channel* per admitted connection. Frames pass through [`Intake`] strictly
//! in order, so the newest copy of a page wins. The reader passes a hypervisor's chunks on itself. Writing guest memory
//! may block on page faults, and has a second thread so that heartbeats continue.

use super::intake::{ChannelEvent, Intake};
use crate::error::ReceiveError;
use crate::frame::{Frame, Header, Kind, RoundMark, encode_numbers};
use crate::machine::MemorySink;
use crate::relay;
use crate::stream::inbox::Inbox;
use crate::wire::{FrameReader, FrameWriter, WireError};
use bytes::BytesMut;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Frames read ahead of the thread that writes memory.
const READ_AHEAD: usize = 2;

/// The capacity of the reply queue. A connection carries at most two *Ready* frames and a closing one.
const ANSWERS_MAX: usize = 8;

/// A channel's number, and its event or error.
pub type Report = (u16, Result<ChannelEvent, ReceiveError>);

/// The driver's end of a channel. Dropping it closes the sending direction.
pub struct Channel {
    pub answers: mpsc::Sender<Frame>,
    /// The latest mark to acknowledge. It implies all earlier ones, so a slow writer may skip those, but never the last.
    pub acknowledged: watch::Sender<RoundMark>,
}

/// Starts the tasks of an admitted channel.
pub fn start<S: MemorySink + ?Sized>(
    channel: u16,
    (halves, has_chunks): ((FrameReader, FrameWriter), bool),
    mut intake: Intake<S>,
    reports: mpsc::Sender<Report>,
    heartbeat: Duration,
    tasks: &mut JoinSet<()>,
) -> Channel {
    let (reader, writer) = halves;
    let (answers, outgoing) = mpsc::channel(ANSWERS_MAX);
    let (acknowledged, marks) = watch::channel(RoundMark::default());
    let opened = Channel {
        answers,
        acknowledged,
    };
    let (thread, inbox) = (
        relay::thread(channel),
        intake.inbox().filter(|_| has_chunks),
    );
    tasks.spawn_on(
        answer(channel, writer, outgoing, marks, inbox.cloned(), heartbeat),
        &thread,
    );
    if inbox.is_some() {
        tasks.spawn_on(relay_chunks(channel, reader, intake, reports), &thread);
        return opened;
    }
    let (frames, mut incoming) = mpsc::channel::<Item>(READ_AHEAD);
    let (give_back, buffers) = mpsc::channel(READ_AHEAD + 1);
    tasks.spawn_on(read(reader, frames, buffers), &thread);
    tasks.spawn_blocking(move || {
        while let Some(item) = incoming.blocking_recv() {
            let report = match item {
                Ok((header, buffer)) => {
                    let taken = intake.take(&header, &buffer[..header.length as usize]);
                    let _ = give_back.try_send(buffer);
                    taken
                }
                Err(_) if intake.is_finished() => return,
                Err(error) => Err(error.at_destination(channel)),
            };
            let Some(report) = report.transpose() else {
                continue;
            };
            let over = report.is_err();
            if reports.blocking_send((channel, report)).is_err() || over {
                return;
            }
        }
    });
    opened
}

/// Reads and handles the frames of a hypervisor's stream, none of which blocks.
async fn relay_chunks<S: MemorySink + ?Sized>(
    channel: u16,
    mut reader: FrameReader,
    mut intake: Intake<S>,
    reports: mpsc::Sender<Report>,
) {
    let mut buffer = BytesMut::new();
    loop {
        let taken = match reader.next_shared(&mut buffer).await {
            Ok((header, payload)) => intake.take_shared(&header, &payload),
            Err(_) if intake.is_finished() => return,
            Err(error) => {
                let _ = (reports.send((channel, Err(error.at_destination(channel))))).await;
                return;
            }
        };
        let Some(report) = taken.transpose() else {
            // The lane's writer runs next, while the chunk is in the CPU's cache.
            tokio::task::yield_now().await;
            continue;
        };
        let over = report.is_err();
        if reports.send((channel, report)).await.is_err() || over {
            // A close with unread data could destroy the error reply to the source.
            return reader.drain().await;
        }
    }
}

type Item = Result<(Header, Vec<u8>), WireError>;

async fn read(
    mut reader: FrameReader,
    frames: mpsc::Sender<Item>,
    mut buffers: mpsc::Receiver<Vec<u8>>,
) {
    loop {
        let mut buffer = buffers.try_recv().unwrap_or_default();
        let item = reader
            .next(&mut buffer)
            .await
            .map(|header| (header, buffer));
        let over = item.is_err();
        if frames.send(item).await.is_err() {
            // The thread has failed. Keep reading, because a close with unread data could destroy the error reply to
            // the source. The driver aborts this task when the attempt ends.
            return reader.drain().await;
        }
        if over {
            return;
        }
    }
}

async fn answer(
    channel: u16,
    mut writer: FrameWriter,
    mut outgoing: mpsc::Receiver<Frame>,
    mut marks: watch::Receiver<RoundMark>,
    inbox: Option<Arc<Inbox>>,
    heartbeat: Duration,
) {
    if let Some(inbox) = &inbox {
        inbox.acknowledge_again(channel);
    }
    loop {
        let acknowledgement = async {
            let counts = inbox.as_ref()?.next_acknowledgement(channel).await;
            Some(encode_numbers(Kind::ChunkAck, &counts))
        };
        let mut frame = tokio::select! {
            biased;
            frame = outgoing.recv() => match frame {
                Some(frame) => frame,
                None => return writer.close().await,
            },
            Ok(()) = marks.changed() => marks.borrow_and_update().encode(Kind::RoundAck),
            Some(frame) = acknowledgement => frame,
            () = tokio::time::sleep(heartbeat) => Frame::new(Kind::Heartbeat, &[]),
        };
        // The reader detects a lost source.
        if writer.write(&mut frame).await.is_err() {
            return;
        }
    }
}
