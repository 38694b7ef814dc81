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

/// The longest reply to an option that makes sense: a name and a text for people.
const REPLY_BYTES_MAX: u32 = 4 * NAME_BYTES_MAX as u32;

/// The largest smallest block that a server may ask for ("Size constraints").
const BLOCK_BYTES_MAX: u32 = 1 << 16;

/// What the server said of the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeted {
    pub(super) size_bytes: u64,
    pub(super) flags: u16,
    /// Offsets and lengths are multiples of it.
    pub(super) block_bytes: u32,
    pub(super) payload_bytes_max: u32,
    pub(super) structured: bool,
    /// The number of the context `base:allocation`, where the server has it.
    pub(super) allocation_id: Option<u32>,
}

/// Greets the server, and enters the export.
pub(super) async fn open<S>(stream: &mut S, name: &str) -> Result<Greeted, ConnectError>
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

    let mut greeted = Greeted {
        size_bytes: 0,
        flags: 0,
        block_bytes: 1,
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        structured: false,
        allocation_id: None,
    };
    ask(stream, option::STRUCTURED_REPLY, &[]).await?;
    greeted.structured = matches!(next(stream, option::STRUCTURED_REPLY).await?, Answer::Done);
    if greeted.structured {
        let mut data = text(name);
        data.put_u32(1);
        data.put_slice(&text(ALLOCATION));
        ask(stream, option::SET_META_CONTEXT, &data).await?;
        loop {
            match next(stream, option::SET_META_CONTEXT).await? {
                Answer::Told(reply::META_CONTEXT, data) => {
                    let mut fields = Fields(&data);
                    let id = fields.u32();
                    if fields.0 == ALLOCATION.as_bytes() {
                        greeted.allocation_id = id;
                    }
                }
                Answer::Told(..) => {}
                Answer::Done => break,
                Answer::Refused(..) => {
                    greeted.allocation_id = None;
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
            Answer::Told(reply::INFO, data) => {
                described |= greeted
                    .take(&data)
                    .ok_or(ConnectError::Protocol("invalid export description"))?;
            }
            Answer::Told(..) => {}
            Answer::Done if described => return Ok(greeted),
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

impl Greeted {
    /// Takes up one piece of information; true when it is the export's size. `None` for nonsense.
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
    /// The last one, and a good one.
    Done,
    /// Something on the way there.
    Told(u32, Bytes),
    /// The last one: its error, and its words.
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
        kind => Answer::Told(kind, data),
    })
}

/// Text of the other side, for people: no control characters, and no more than a few lines.
pub(super) fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text)
        .chars()
        .filter(|character| !character.is_control())
        .take(500)
        .collect()
}
