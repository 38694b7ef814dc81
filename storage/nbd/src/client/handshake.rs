//! The client side of the NBD handshake (`doc/proto.md`, "Handshake", "Option types").

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::ConnectError;
use crate::frame::read_payload;
use crate::wire::{
    ALLOCATION, Fields, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, export, handshake, info, magic, option,
    reply,
};

/// The limit on an option reply, which holds a name and a description.
const REPLY_BYTES_MAX: u32 = 4 * NAME_BYTES_MAX as u32;

/// The limit on a server's minimum block size ("Size constraints").
const BLOCK_BYTES_MAX: u32 = 1 << 16;

/// The negotiated properties of the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExportInfo {
    pub(super) size_bytes: u64,
    pub(super) flags: u16,
    /// The required alignment of offsets and lengths.
    pub(super) block_bytes: u32,
    pub(super) payload_bytes_max: u32,
    pub(super) structured: bool,
    /// The ID of the `base:allocation` context, if the server supports it.
    pub(super) allocation_id: Option<u32>,
}

/// Performs the handshake and selects the export.
pub(super) async fn open<S>(stream: &mut S, name: &str) -> Result<ExportInfo, ConnectError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if name.len() > NAME_BYTES_MAX {
        return Err(ConnectError::Protocol("the export's name is too long"));
    }
    if stream.read_u64().await? != magic::GREETING {
        return Err(ConnectError::Protocol("invalid greeting"));
    }
    if stream.read_u64().await? != magic::OPTION {
        return Err(ConnectError::Protocol(
            "fixed newstyle negotiation is not supported",
        ));
    }
    let theirs = stream.read_u16().await?;
    if theirs & handshake::FIXED_NEWSTYLE == 0 {
        return Err(ConnectError::Protocol(
            "fixed newstyle negotiation is not supported",
        ));
    }
    let ours = theirs & (handshake::FIXED_NEWSTYLE | handshake::NO_ZEROES);
    stream.write_all(&u32::from(ours).to_be_bytes()).await?;

    let mut negotiated = ExportInfo {
        size_bytes: 0,
        flags: 0,
        block_bytes: 1,
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        structured: false,
        allocation_id: None,
    };
    ask(stream, option::STRUCTURED_REPLY, &[]).await?;
    negotiated.structured = matches!(next(stream, option::STRUCTURED_REPLY).await?, Answer::Done);
    if negotiated.structured {
        let mut data = text(name);
        data.put_u32(1);
        data.put_slice(&text(ALLOCATION));
        ask(stream, option::SET_META_CONTEXT, &data).await?;
        loop {
            match next(stream, option::SET_META_CONTEXT).await? {
                Answer::Item(reply::META_CONTEXT, data) => {
                    let mut fields = Fields(&data);
                    let id = fields.u32();
                    if fields.0 == ALLOCATION.as_bytes() {
                        negotiated.allocation_id = id;
                    }
                }
                Answer::Item(..) => {}
                Answer::Done => break,
                Answer::Refused(..) => {
                    negotiated.allocation_id = None;
                    break;
                }
            }
        }
    }
    let mut data = text(name);
    data.put_u16(1);
    data.put_u16(info::BLOCK_SIZE);
    ask(stream, option::GO, &data).await?;
    let mut described = false;
    loop {
        match next(stream, option::GO).await? {
            Answer::Item(reply::INFO, data) => {
                described |= negotiated
                    .take(&data)
                    .ok_or(ConnectError::Protocol("invalid export description"))?;
            }
            Answer::Item(..) => {}
            Answer::Done if described => return Ok(negotiated),
            Answer::Done => return Err(ConnectError::Protocol("the export size is missing")),
            Answer::Refused(error, why) => {
                return Err(ConnectError::Refused {
                    export: name.to_owned(),
                    why: match (error, why.is_empty()) {
                        (reply::UNSUPPORTED, _) => {
                            "the server is too old (no NBD_OPT_GO)".to_owned()
                        }
                        (reply::UNKNOWN, true) => "no such export".to_owned(),
                        (reply::TLS_REQUIRED, true) => "the server requires TLS".to_owned(),
                        (_, true) => format!("error {}", error - reply::ERROR),
                        (_, false) => why,
                    },
                });
            }
        }
    }
}

impl ExportInfo {
    /// Applies one NBD_REP_INFO item. Returns whether it held the export's size, or `None` if it is invalid.
    fn take(&mut self, data: &[u8]) -> Option<bool> {
        let mut fields = Fields(data);
        match fields.u16()? {
            info::EXPORT => {
                self.size_bytes = fields.u64()?;
                self.flags = fields.u16()?;
                (self.flags & export::HAS_FLAGS != 0).then_some(true)
            }
            info::BLOCK_SIZE => {
                let (smallest, _, largest) = (fields.u32()?, fields.u32()?, fields.u32()?);
                self.block_bytes = smallest;
                self.payload_bytes_max = largest.min(PAYLOAD_BYTES_MAX);
                let sound = smallest.is_power_of_two()
                    && smallest <= BLOCK_BYTES_MAX
                    && largest >= smallest;
                sound.then_some(false)
            }
            _ => Some(false),
        }
    }
}

fn text(text: &str) -> BytesMut {
    let mut data = BytesMut::new();
    data.put_u32(text.len() as u32);
    data.put_slice(text.as_bytes());
    data
}

async fn ask<S: AsyncWrite + Unpin>(stream: &mut S, number: u32, data: &[u8]) -> io::Result<()> {
    let mut message = BytesMut::new();
    message.put_u64(magic::OPTION);
    message.put_u32(number);
    message.put_u32(data.len() as u32);
    message.put_slice(data);
    stream.write_all(&message).await?;
    stream.flush().await
}

/// One reply to an option.
enum Answer {
    /// The final acknowledgement.
    Done,
    /// An intermediate reply: its type and data.
    Item(u32, Bytes),
    /// A final error: its code and message.
    Refused(u32, String),
}

async fn next<S: AsyncRead + Unpin>(stream: &mut S, number: u32) -> Result<Answer, ConnectError> {
    if stream.read_u64().await? != magic::OPTION_REPLY || stream.read_u32().await? != number {
        return Err(ConnectError::Protocol("unexpected reply to an option"));
    }
    let kind = stream.read_u32().await?;
    let length = stream.read_u32().await?;
    if length > REPLY_BYTES_MAX {
        return Err(ConnectError::Protocol("the reply is too long"));
    }
    let data = read_payload(stream, length).await?;
    Ok(match kind {
        reply::ACK => Answer::Done,
        kind if kind >= reply::ERROR => Answer::Refused(kind, printable(&data)),
        kind => Answer::Item(kind, data),
    })
}

/// Makes the peer's text safe to display, by removing control characters and truncating it.
pub(super) fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text)
        .chars()
        .filter(|character| !character.is_control())
        .take(500)
        .collect()
}
