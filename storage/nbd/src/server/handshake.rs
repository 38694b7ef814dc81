//! The server side of the NBD handshake (`doc/proto.md`, "Handshake", "Option types").

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{Export, ServeError};
use crate::wire::{
    ALLOCATION, Fields, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, PREFERRED_BYTES, export, handshake,
    info, magic, option, reply,
};

/// The timeout for the whole handshake, which has only a few messages.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit on one option's data: a name and some metadata queries.
const OPTION_BYTES_MAX: usize = 4 * NAME_BYTES_MAX;

/// The context's number in the replies to BLOCK_STATUS.
pub(super) const ALLOCATION_ID: u32 = 1;

/// The TLS state of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    /// The caller is responsible for protecting the stream.
    External,
    /// The client must start TLS before anything else.
    TlsRequired,
    /// TLS is established.
    Done,
}

/// The outcome of option negotiation.
#[derive(Debug)]
pub(super) enum Negotiated {
    /// An export: requests follow.
    Export(Session),
    /// TLS follows, then options again.
    Tls,
    /// The client aborted.
    Nothing,
}

/// The negotiated parameters for the transmission phase.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) export: Export,
    /// Whether replies are structured.
    pub(super) structured: bool,
    /// Whether BLOCK_STATUS is allowed.
    pub(super) allocation: bool,
}

/// The client's handshake flags.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    no_zeroes: bool,
}

/// Sends the greeting and reads the client's flags.
pub(super) async fn greet<S>(stream: &mut S) -> Result<Client, ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let ours = handshake::FIXED_NEWSTYLE | handshake::NO_ZEROES;
    let mut greeting = BytesMut::new();
    greeting.put_u64(magic::GREETING);
    greeting.put_u64(magic::OPTION);
    greeting.put_u16(ours);
    stream.write_all(&greeting).await?;
    stream.flush().await?;
    let theirs = stream.read_u32().await?;
    if theirs & !u32::from(ours) != 0 {
        return Err(ServeError::Protocol("unknown handshake flags"));
    }
    Ok(Client {
        no_zeroes: theirs & u32::from(handshake::NO_ZEROES) != 0,
    })
}

/// Answers options until one ends the negotiation.
pub(super) async fn negotiate<S>(
    stream: &mut S,
    client: Client,
    exports: &[Export],
    security: Security,
) -> Result<Negotiated, ServeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut structured = false;
    // A metadata context is valid only for the export for which it was selected.
    let mut allocation_of: Option<String> = None;
    loop {
        let (number, data) = read_option(stream).await?;
        let mut replies = Replies::to(number);
        let mut chosen = None;
        match number {
            option::ABORT => {
                // The client may have closed the stream already.
                let _ = replies.ack().send(stream).await;
                return Ok(Negotiated::Nothing);
            }
            option::STARTTLS if security == Security::TlsRequired && data.is_empty() => {
                replies.ack().send(stream).await?;
                return Ok(Negotiated::Tls);
            }
            option::EXPORT_NAME => {
                let name = String::from_utf8_lossy(&data).into_owned();
                let found = find(exports, &name).filter(|_| security != Security::TlsRequired);
                let Some(export) = found else {
                    return Err(ServeError::NoExport(name));
                };
                let mut answer = BytesMut::new();
                answer.put_u64(export.disk.size_bytes());
                answer.put_u16(flags(export, structured));
                answer.put_bytes(0, if client.no_zeroes { 0 } else { 124 });
                stream.write_all(&answer).await?;
                stream.flush().await?;
                chosen = Some((export, name));
            }
            _ if security == Security::TlsRequired => {
                let why = "this server requires TLS (nbds://, tls-creds)";
                replies.refuse(reply::TLS_REQUIRED, why);
            }
            option::LIST if data.is_empty() => {
                for export in exports {
                    replies.add(reply::SERVER, |data| put_text(data, &export.name));
                }
                replies.ack();
            }
            option::INFO | option::GO => match parse_name(&data) {
                None => replies.refuse(reply::INVALID, "the option is malformed"),
                Some(name) => match find(exports, name) {
                    None => replies.refuse(reply::UNKNOWN, "no such export"),
                    Some(export) => {
                        replies.describe(export, structured).ack();
                        chosen = (number == option::GO).then(|| (export, name.to_owned()));
                    }
                },
            },
            option::STRUCTURED_REPLY if data.is_empty() => {
                structured = true;
                replies.ack();
            }
            option::LIST_META_CONTEXT | option::SET_META_CONTEXT => {
                let list = number == option::LIST_META_CONTEXT;
                if !list {
                    allocation_of = None;
                }
                match parse_contexts(&data, list) {
                    Some((name, _)) if find(exports, name).is_none() => {
                        replies.refuse(reply::UNKNOWN, "no such export");
                    }
                    Some((name, wanted)) if structured => {
                        if wanted {
                            replies.add(reply::META_CONTEXT, |data| {
                                data.put_u32(if list { 0 } else { ALLOCATION_ID });
                                data.put_slice(ALLOCATION.as_bytes());
                            });
                        }
                        if wanted && !list {
                            allocation_of = Some(name.to_owned());
                        }
                        replies.ack();
                    }
                    _ => {
                        let why = "the option is malformed, or structured replies were not negotiated first";
                        replies.refuse(reply::INVALID, why);
                    }
                }
            }
            option::STARTTLS | option::LIST | option::STRUCTURED_REPLY => {
                replies.refuse(reply::INVALID, "the option is not valid at this stage");
            }
            _ => replies.refuse(reply::UNSUPPORTED, "unsupported option"),
        }
        if number != option::EXPORT_NAME {
            replies.send(stream).await?;
        }
        if let Some((export, name)) = chosen {
            return Ok(Negotiated::Export(Session {
                export: export.clone(),
                structured,
                allocation: allocation_of.as_ref() == Some(&name),
            }));
        }
    }
}

async fn read_option<S: AsyncRead + Unpin>(stream: &mut S) -> Result<(u32, Vec<u8>), ServeError> {
    if stream.read_u64().await? != magic::OPTION {
        return Err(ServeError::Protocol("invalid option magic"));
    }
    let number = stream.read_u32().await?;
    let length = stream.read_u32().await? as usize;
    if length > OPTION_BYTES_MAX {
        return Err(ServeError::Protocol("an option is too long"));
    }
    let mut data = vec![0; length];
    stream.read_exact(&mut data).await?;
    Ok((number, data))
}

/// An empty name means the only export.
fn find<'a>(exports: &'a [Export], name: &str) -> Option<&'a Export> {
    match exports {
        [only] if name.is_empty() => Some(only),
        _ => exports.iter().find(|export| export.name == name),
    }
}

/// Parses the name in INFO and GO. The list of requests is ignored, because all information is always sent.
fn parse_name(data: &[u8]) -> Option<&str> {
    let mut fields = Fields(data);
    let name = fields.text()?;
    let count = fields.u16()?;
    (fields.0.len() == 2 * usize::from(count)).then_some(name)
}

/// Returns the export's name, and whether a query selects `base:allocation`. In a listing, no query or the bare
/// namespace selects it too.
fn parse_contexts(data: &[u8], list: bool) -> Option<(&str, bool)> {
    let mut fields = Fields(data);
    let name = fields.text()?;
    let count = fields.u32()?;
    let mut wanted = list && count == 0;
    for _ in 0..count {
        // The loop is bounded, because each query consumes at least four bytes.
        let query = fields.text()?;
        wanted |= query == ALLOCATION || (list && query == "base:");
    }
    fields.0.is_empty().then_some((name, wanted))
}

fn flags(export: &Export, structured: bool) -> u16 {
    let mut flags = export::HAS_FLAGS | export::FLUSH | export::FUA | export::MULTI_CONN;
    if export.read_only {
        flags |= export::READ_ONLY;
    } else {
        flags |= export::TRIM | export::WRITE_ZEROES;
    }
    if structured {
        // A READ is answered with one chunk anyway.
        flags |= export::DONT_FRAGMENT;
    }
    flags
}

fn put_text(data: &mut BytesMut, text: &str) {
    data.put_u32(text.len() as u32);
    data.put_slice(text.as_bytes());
}

/// The replies to one option.
struct Replies {
    number: u32,
    bytes: BytesMut,
}

impl Replies {
    fn to(number: u32) -> Replies {
        Replies {
            number,
            bytes: BytesMut::new(),
        }
    }

    fn add(&mut self, kind: u32, fill: impl FnOnce(&mut BytesMut)) -> &mut Replies {
        let mut data = BytesMut::new();
        fill(&mut data);
        self.bytes.put_u64(magic::OPTION_REPLY);
        self.bytes.put_u32(self.number);
        self.bytes.put_u32(kind);
        self.bytes.put_u32(data.len() as u32);
        self.bytes.put_slice(&data);
        self
    }

    fn ack(&mut self) -> &mut Replies {
        self.add(reply::ACK, |_| ())
    }

    fn refuse(&mut self, error: u32, why: &str) {
        self.add(error, |data| data.put_slice(why.as_bytes()));
    }

    fn describe(&mut self, export: &Export, structured: bool) -> &mut Replies {
        self.add(reply::INFO, |data| {
            data.put_u16(info::EXPORT);
            data.put_u64(export.disk.size_bytes());
            data.put_u16(flags(export, structured));
        });
        self.add(reply::INFO, |data| {
            data.put_u16(info::BLOCK_SIZE);
            data.put_u32(1);
            data.put_u32(PREFERRED_BYTES);
            data.put_u32(PAYLOAD_BYTES_MAX);
        })
    }

    async fn send<S: AsyncWrite + Unpin>(&self, stream: &mut S) -> Result<(), ServeError> {
        stream.write_all(&self.bytes).await?;
        stream.flush().await?;
        Ok(())
    }
}
