//! Drives rustls's unbuffered interface, for either end of a connection. This file does no I/O.

use std::io;
use std::ops::Range;

use bytes::BytesMut;
use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::kernel::KernelConnection;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{CommonState, ConnectionTrafficSecrets, ExtractedSecrets};
use tokio::io::ReadBuf;

/// The most plaintext in a record (RFC 8446, section 5.1).
pub const RECORD_BYTES: usize = 16 << 10;
/// A record's header, content type and authentication tag.
const RECORD_OVERHEAD_BYTES: usize = 5 + 1 + 16;
/// Room for the key updates and alerts that rustls may put before the data.
const CONTROL_BYTES: usize = 256;

/// A TLS connection's state.
pub enum Session {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// The action to take once all received records are processed.
#[derive(Clone, Copy)]
pub enum Intent<'a> {
    Receive,
    Send(&'a [u8]),
    Close,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// More can be done without input.
    Again,
    /// The intent was carried out, or the handshake needs more records.
    Done,
    /// The peer has closed its sending direction.
    PeerClosed,
    /// Both directions are closed.
    Closed,
}

/// Encrypted data that waits for the socket.
#[derive(Default)]
pub struct Output {
    /// Only grows, so that it is not cleared for each write.
    bytes: Vec<u8>,
    unsent: Range<usize>,
}

impl Output {
    pub fn unsent(&self) -> &[u8] {
        &self.bytes[self.unsent.clone()]
    }

    pub fn consume(&mut self, bytes: usize) {
        self.unsent.start += bytes;
        if self.unsent.is_empty() {
            self.unsent = 0..0;
        }
    }

    /// Appends what `write` puts into at least `room` bytes.
    fn append<E>(
        &mut self,
        room: usize,
        write: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        let end = self.unsent.end;
        if self.bytes.len() < end + room {
            self.bytes.resize(end + room, 0);
        }
        self.unsent.end += write(&mut self.bytes[end..])?;
        Ok(())
    }
}

/// The destinations of a step's results.
pub struct Sinks<'a, 'b> {
    pub output: &'a mut Output,
    /// Takes decrypted data first.
    pub reader: Option<&'a mut ReadBuf<'b>>,
    /// Takes the decrypted data that does not fit there.
    pub surplus: &'a mut BytesMut,
}

impl Sinks<'_, '_> {
    fn deliver(&mut self, mut data: &[u8]) {
        if let Some(reader) = self.reader.as_mut().filter(|_| self.surplus.is_empty()) {
            let (fits, rest) = data.split_at(data.len().min(reader.remaining()));
            reader.put_slice(fits);
            data = rest;
        }
        self.surplus.extend_from_slice(data);
    }
}

impl Session {
    pub fn state(&self) -> &CommonState {
        match self {
            Session::Client(client) => client,
            Session::Server(server) => server,
        }
    }

    /// Takes one step. Also returns how many bytes of `records` are used up, even after an error.
    pub fn step(
        &mut self,
        records: &mut [u8],
        intent: Intent<'_>,
        sinks: &mut Sinks<'_, '_>,
    ) -> (usize, io::Result<Step>) {
        match self {
            Session::Client(client) => act(client.process_tls_records(records), intent, sinks),
            Session::Server(server) => act(server.process_tls_records(records), intent, sinks),
        }
    }

    /// Gives up the keys, so that the kernel can protect the records.
    pub fn into_keys(self) -> io::Result<(ExtractedSecrets, KeySchedule)> {
        let keys = match self {
            Session::Client(client) => (client.dangerous_into_kernel_connection())
                .map(|(keys, schedule)| (keys, KeySchedule::Client(schedule))),
            Session::Server(server) => (server.dangerous_into_kernel_connection())
                .map(|(keys, schedule)| (keys, KeySchedule::Server(schedule))),
        };
        keys.map_err(invalid)
    }
}

fn act<Side>(
    status: UnbufferedStatus<'_, '_, Side>,
    intent: Intent<'_>,
    sinks: &mut Sinks<'_, '_>,
) -> (usize, io::Result<Step>) {
    let UnbufferedStatus { mut discard, state } = status;
    let step = state.map_err(invalid).and_then(|state| match state {
        ConnectionState::ReadTraffic(mut traffic) => {
            while let Some(record) = traffic.next_record() {
                let record = record.map_err(invalid)?;
                discard += record.discard;
                sinks.deliver(record.payload);
            }
            Ok(Step::Again)
        }
        ConnectionState::EncodeTlsData(mut message) => {
            let mut encoded = sinks.output.append(0, |room| message.encode(room));
            if let Err(EncodeError::InsufficientSize(needed)) = encoded {
                encoded = (sinks.output).append(needed.required_size, |room| message.encode(room));
            }
            encoded.map(|()| Step::Again).map_err(invalid)
        }
        ConnectionState::TransmitTlsData(transmission) => {
            transmission.done();
            Ok(Step::Again)
        }
        ConnectionState::WriteTraffic(mut traffic) => {
            let written = match intent {
                Intent::Receive => Ok(()),
                Intent::Send(data) => {
                    let overhead = data.len().div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES;
                    let room = CONTROL_BYTES + data.len() + overhead;
                    (sinks.output).append(room, |room| traffic.encrypt(data, room))
                }
                Intent::Close => {
                    (sinks.output).append(CONTROL_BYTES, |room| traffic.queue_close_notify(room))
                }
            };
            written.map(|()| Step::Done).map_err(invalid)
        }
        ConnectionState::BlockedHandshake => Ok(Step::Done),
        ConnectionState::PeerClosed => Ok(Step::PeerClosed),
        ConnectionState::Closed => Ok(Step::Closed),
        _ => Err(invalid("early data is not allowed")),
    });
    (discard, step)
}

/// Derives the next keys of a connection whose records the kernel protects.
pub enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

/// A record's sequence number, and the key from that record on.
pub type Key = (u64, ConnectionTrafficSecrets);

impl KeySchedule {
    pub(crate) fn next_sending_key(&mut self) -> io::Result<Key> {
        match self {
            KeySchedule::Client(client) => client.update_tx_secret().map_err(invalid),
            KeySchedule::Server(server) => server.update_tx_secret().map_err(invalid),
        }
    }

    pub(crate) fn next_receiving_key(&mut self) -> io::Result<Key> {
        match self {
            KeySchedule::Client(client) => client.update_rx_secret().map_err(invalid),
            KeySchedule::Server(server) => server.update_rx_secret().map_err(invalid),
        }
    }
}

pub fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

pub fn truncated() -> io::Error {
    let why = "the peer closed the connection without ending the TLS session";
    io::Error::new(io::ErrorKind::UnexpectedEof, why)
}
