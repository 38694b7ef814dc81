//! Handles the start of a connection: either a TLS probe and handshake, or ordinary calls.

use bytes::{Buf, BytesMut};
use nfs3_types::{mount as mount3, nfs3};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Shared;
use super::rpc::{self, Auth, Call, Message};
use super::wire::{CloseReason, GATHER_BYTES, STALL_TIMEOUT};
use storage_disk::tls::Stream;
use storage_disk::tls::starttls::QUESTION_BYTES;

/// A connection that is ready for calls.
pub(super) struct Established {
    pub(super) stream: Stream,
    /// The bytes of calls that were already read; empty with TLS.
    pub(super) received: BytesMut,
}

/// Reads the first bytes of a connection, and starts TLS if they are a probe. Returns `None` if the client
/// disconnected.
pub(super) async fn establish(
    mut stream: TcpStream,
    shared: &Shared,
) -> Result<Option<Established>, CloseReason> {
    let mut received = BytesMut::new();
    let Some(tls) = &shared.tls else {
        return Ok(Some(Established {
            stream: stream.into(),
            received,
        }));
    };
    // Wait only for enough bytes to recognize a probe. The connection's reader handles any other call.
    while received.len() < QUESTION_BYTES {
        received.reserve(GATHER_BYTES);
        let read = if received.is_empty() {
            stream.read_buf(&mut received).await
        } else {
            timeout(STALL_TIMEOUT, stream.read_buf(&mut received))
                .await
                .map_err(|_| CloseReason::Stalled)?
        };
        if read? == 0 {
            return Ok(None);
        }
        if !may_be_probe(&received) {
            break;
        }
    }
    let Some(xid) = probe_xid(&received) else {
        return Ok(Some(Established {
            stream: stream.into(),
            received,
        }));
    };
    // Plaintext after the probe could be mistaken for protected data, or for a handshake that a third party started.
    if received.len() > QUESTION_BYTES {
        return Err(CloseReason::Unencrypted);
    }
    let secured = async {
        stream.write_all(&rpc::finish(rpc::start_tls(xid))).await?;
        tls.accept(stream).await
    };
    let stream = timeout(tls.handshake_timeout, secured)
        .await
        .map_err(|_| CloseReason::Stalled)?
        .map_err(CloseReason::Handshake)?;
    Ok(Some(Established {
        stream,
        received: BytesMut::new(),
    }))
}

/// Whether the bytes so far match the record mark of a probe.
fn may_be_probe(received: &[u8]) -> bool {
    let mark = ((QUESTION_BYTES as u32 - 4) | 1 << 31).to_be_bytes();
    received.iter().zip(mark).all(|(byte, mark)| *byte == mark)
}

/// Returns the xid if the bytes start with a TLS probe for NFS or MOUNT.
fn probe_xid(received: &BytesMut) -> Option<u32> {
    if received.len() < QUESTION_BYTES || !may_be_probe(received) {
        return None;
    }
    let mut record = received.clone().split_to(QUESTION_BYTES);
    record.advance(4);
    match rpc::decode(record.freeze()) {
        Ok(Message::Call(Call {
            xid,
            program: nfs3::PROGRAM | mount3::PROGRAM,
            version: nfs3::VERSION,
            procedure: 0,
            from: Auth::Tls,
            ..
        })) => Some(xid),
        _ => None,
    }
}

// One pattern serves for both programs.
const _: () = assert!(nfs3::VERSION == mount3::VERSION);
