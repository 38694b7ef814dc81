//! One connection on the destination: a reader task, a thread that writes guest memory, and a task that replies.
//!
//! The destination's driver starts one such *channel* per admitted connection. Frames pass through [`Intake`] strictly
//! in order, so the newest copy of a page wins. Writing memory may block on page faults, and has its own thread so that
//! heartbeats continue.

use super::intake::{ChannelEvent, Intake};
use crate::error::ReceiveError;
use crate::frame::{Frame, Header, Kind, encode_numbers};
use crate::machine::MemorySink;
use crate::wire::{FrameReader, FrameWriter, WireError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Frames read ahead of the thread that writes memory.
const READ_AHEAD: usize = 2;

/// The capacity of the reply queue. A round needs one reply.
const ANSWERS_MAX: usize = 8;

/// A channel's number, and its event or error.
pub type Report = (u16, Result<ChannelEvent, ReceiveError>);

/// The driver's end of a channel. Dropping it closes the sending direction.
pub struct Channel {
    pub answers: mpsc::Sender<Frame>,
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
    let (frames, mut incoming) = mpsc::channel::<Item>(READ_AHEAD);
    let (give_back, buffers) = mpsc::channel(READ_AHEAD + 1);
    let inbox = intake.acknowledges().filter(|_| has_chunks);
    let delivered = inbox.map(|inbox| inbox.watch_delivered());
    tasks.spawn(answer(writer, outgoing, delivered, heartbeat));
    tasks.spawn(read(reader, frames, buffers));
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
    Channel { answers }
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
    mut writer: FrameWriter,
    mut outgoing: mpsc::Receiver<Frame>,
    mut delivered: Option<watch::Receiver<Vec<u64>>>,
    heartbeat: Duration,
) {
    // Acknowledgements on earlier connections may have been lost.
    let known = delivered.as_mut().filter(|it| !it.borrow().is_empty());
    known.into_iter().for_each(watch::Receiver::mark_changed);
    loop {
        let acknowledgement = async {
            let delivered = delivered.as_mut()?;
            delivered.changed().await.ok()?;
            Some(encode_numbers(
                Kind::ChunkAck,
                &delivered.borrow_and_update(),
            ))
        };
        let mut frame = tokio::select! {
            biased;
            frame = outgoing.recv() => match frame {
                Some(frame) => frame,
                None => return writer.close().await,
            },
            Some(frame) = acknowledgement => frame,
            () = tokio::time::sleep(heartbeat) => Frame::new(Kind::Heartbeat, &[]),
        };
        // The reader detects a lost source.
        if writer.write(&mut frame).await.is_err() {
            return;
        }
    }
}
