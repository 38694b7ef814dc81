//! Decides which connections the destination admits. One task owns this state.
//!
//! A connection must present the migration's ticket in its first frame, within the handshake timeout. The ticket opens each channel
//! once, starting with channel 0, and once more each time the source reconnects. Other connections get a reason and are closed,
//! without affecting the admitted ones.
//!
//! The destination runs this during the memory copy and again for post-copy. The *ticket* is a secret that both
//! monitors get from their daemons. A *channel* is one of a migration's parallel connections, and a *generation* is one
//! set of them.

use crate::capabilities::{Agreed, Capabilities};
use crate::disks::{DiskStream, DiskStreams};
use crate::error::{FrameError, ReceiveError};
use crate::frame::{Disks, Hello, Kind, accepted, encode_error};
use crate::net::{Acceptor, BoxStream};
use crate::options::{Credentials, ReceiveOptions};
use crate::wire::{FrameReader, FrameWriter, split};
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

/// The limit of concurrent handshakes. One more aborts the oldest: a real source opens at most 16 channels and needs
/// only milliseconds. Rejecting the newest instead would let 64 idle connections block the port until they time out.
const HANDSHAKES_MAX: usize = 64;

/// Consecutive `accept` failures after which the listener counts as broken. A shortage of descriptors may be brief.
const ACCEPT_FAILURES_MAX: u32 = 20;

/// The delay after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The time allowed for a peer to read its acceptance or rejection.
const REFUSAL_MAX: Duration = Duration::from_millis(500);

/// A connection that presented the ticket.
pub struct Admitted {
    pub channel: u16,
    pub channels: u16,
    /// Grows each time the source reconnects.
    pub generation: u32,
    /// The same for each channel.
    pub agreed: Agreed,
    pub reader: FrameReader,
    pub writer: FrameWriter,
}

/// The first frame of a connection.
enum Opening {
    /// Opens a channel for memory and device state.
    Machine(Hello),
    /// Opens the storage migration connection.
    Disks(Disks),
}

type Handshake = (Result<Opening, FrameError>, FrameReader, FrameWriter);

/// Accepts connections, and sends the valid ones to `admitted` until its receiver is dropped.
pub async fn run(
    acceptor: Arc<dyn Acceptor>,
    credentials: Credentials,
    options: ReceiveOptions,
    disks: Option<DiskStreams>,
    admitted: mpsc::Sender<Result<Admitted, ReceiveError>>,
) {
    let mut handshakes: JoinSet<Option<Handshake>> = JoinSet::new();
    // Oldest first. Finished handshakes are removed when the next connection arrives.
    let mut under_way: VecDeque<AbortHandle> = VecDeque::new();
    let mut refusals: JoinSet<()> = JoinSet::new();
    let mut opened = OpenChannels::default();
    let mut failures = 0;
    loop {
        tokio::select! {
            () = admitted.closed() => return,
            accepted = acceptor.accept() => match accepted {
                Ok(securing) => {
                    failures = 0;
                    under_way.retain(|handshake| !handshake.is_finished());
                    if under_way.len() == HANDSHAKES_MAX && let Some(oldest) = under_way.pop_front() {
                        oldest.abort();
                    }
                    under_way.push_back(handshakes.spawn(read_opening(securing, options.handshake_timeout)));
                }
                Err(error) => {
                    failures += 1;
                    tracing::warn!(%error, "could not accept a migration connection");
                    if failures == ACCEPT_FAILURES_MAX {
                        let _ = admitted.send(Err(ReceiveError::Accept(error))).await;
                        return;
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(done) = handshakes.join_next() => {
                let Ok(Some((opening, reader, writer))) = done else { continue };
                let hello = match opening {
                    Ok(Opening::Machine(hello)) => Ok(hello),
                    Ok(Opening::Disks(opening)) => {
                        match disks.as_ref().filter(|_| credentials_match(&opening.credentials, &credentials)) {
                            Some(streams) => {
                                let sizes = opening.sizes;
                                let stream = DiskStream { sizes, reader, writer };
                                // If the disk receiver is busy or gone, the connection is dropped.
                                let _ = streams.try_send(stream);
                            }
                            None if refusals.len() < HANDSHAKES_MAX => {
                                refusals.spawn(refuse(NOT_EXPECTED.into(), reader, writer));
                            }
                            None => {}
                        }
                        continue;
                    }
                    Err(error) => Err(error),
                };
                match hello.map_err(AdmitError::Protocol)
                    .and_then(|hello| {
                        let agreed = admit(&hello, &credentials, options.capabilities, &mut opened)?;
                        Ok((hello, agreed))
                    })
                {
                    Ok((hello, agreed)) => {
                        let Some(pair) = send_accepted(agreed, reader, writer, &options).await else { continue };
                        let (reader, writer) = pair;
                        let Hello { channel, channels, generation, .. } = hello;
                        let connection = Admitted { channel, channels, generation, agreed, reader, writer };
                        if admitted.send(Ok(connection)).await.is_err() {
                            return;
                        }
                    }
                    Err(reason) => {
                        tracing::warn!(%reason, "rejected a migration connection");
                        if refusals.len() < HANDSHAKES_MAX {
                            refusals.spawn(refuse(reason.to_string(), reader, writer));
                        }
                    }
                }
            }
            Some(_) = refusals.join_next() => {}
        }
    }
}

async fn read_opening(
    securing: BoxFuture<'static, io::Result<BoxStream>>,
    bound: Duration,
) -> Option<Handshake> {
    let shaken = timeout(bound, async {
        let (mut reader, writer) = split(securing.await.ok()?, bound);
        let opening = match reader.expect_one_of(&[Kind::Hello, Kind::Disks]).await {
            Ok((Kind::Disks, payload)) => Disks::decode(&payload).map(Opening::Disks),
            Ok((_, payload)) => Hello::decode(&payload).map(Opening::Machine),
            Err(Err(crate::wire::WireError::Frame(error))) => Err(error),
            // The peer disconnected, timed out or sent *Error*, and needs no reply.
            Err(_) => return None,
        };
        Some((opening, reader, writer))
    });
    shaken.await.ok().flatten()
}

/// The one message for all invalid credentials, so that guessing reveals nothing.
const NOT_EXPECTED: &str = "the ticket does not match an expected migration";

#[derive(Debug, PartialEq, thiserror::Error)]
enum AdmitError {
    #[error("{NOT_EXPECTED}")]
    WrongCredentials,
    #[error(transparent)]
    Protocol(#[from] FrameError),
    #[error("channel 0 must connect first")]
    ControlChannelFirst,
    #[error("the number of channels differs from the one announced")]
    ChannelCount,
    #[error("the version or capabilities differ from those of channel 0")]
    DifferentProtocol,
    #[error("the connection belongs to another connection attempt of this migration")]
    OtherAttempt,
    #[error("the ticket has already been used")]
    TicketUsed,
}

fn credentials_match(presented: &Credentials, expected: &Credentials) -> bool {
    presented.ticket.matches(&expected.ticket) && presented.migration_id == expected.migration_id
}

/// The parameters that channel 0 has set for the other channels.
#[derive(Debug, Default)]
struct OpenChannels {
    generation: u32,
    /// Whether each channel is open. Empty until channel 0 connects.
    taken: Vec<bool>,
    agreed: Agreed,
}

/// Validates a *Hello*, marks its channel as open, and returns the negotiated protocol.
fn admit(
    hello: &Hello,
    expected: &Credentials,
    ours: Capabilities,
    opened: &mut OpenChannels,
) -> Result<Agreed, AdmitError> {
    if !credentials_match(&hello.credentials, expected) {
        return Err(AdmitError::WrongCredentials);
    }
    let agreed = hello.agree(ours)?;
    if opened.taken.is_empty() {
        if hello.channel != 0 {
            return Err(AdmitError::ControlChannelFirst);
        }
        opened.taken = vec![false; usize::from(hello.channels)];
        (opened.agreed, opened.generation) = (agreed, hello.generation);
    }
    if opened.taken.len() != usize::from(hello.channels) {
        return Err(AdmitError::ChannelCount);
    }
    if opened.agreed != agreed {
        return Err(AdmitError::DifferentProtocol);
    }
    if hello.generation > opened.generation
        && hello.channel == 0
        && agreed.capabilities.has(Capabilities::REJOIN)
    {
        // The source is reconnecting, so its old connections are dead even if this side has not noticed.
        opened.taken.fill(false);
        opened.generation = hello.generation;
    }
    if hello.generation != opened.generation {
        return Err(AdmitError::OtherAttempt);
    }
    match opened.taken.get_mut(usize::from(hello.channel)) {
        Some(slot) if !*slot => {
            *slot = true;
            Ok(agreed)
        }
        _ => Err(AdmitError::TicketUsed),
    }
}

/// Sends *Accepted*. Returns `None` if the source is gone, which the engine's own timeout detects.
async fn send_accepted(
    agreed: Agreed,
    mut reader: FrameReader,
    mut writer: FrameWriter,
    options: &ReceiveOptions,
) -> Option<(FrameReader, FrameWriter)> {
    let answer = timeout(REFUSAL_MAX, writer.write(&mut accepted(agreed))).await;
    answer.ok()?.ok()?;
    reader.set_dead_after(options.dead_after);
    Some((reader, writer))
}

async fn refuse(reason: String, mut reader: FrameReader, mut writer: FrameWriter) {
    let refusal = async {
        if writer.write(&mut encode_error(&reason)).await.is_ok() {
            writer.close().await;
            // Closing with unread data would reset the connection before the peer reads the reason.
            reader.drain().await;
        }
    };
    let _ = timeout(REFUSAL_MAX, refusal).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Offer;
    use crate::options::Ticket;

    const EXPECTED: Credentials = Credentials {
        migration_id: 7,
        ticket: Ticket([5; 32]),
    };

    const VERSION_1: Agreed = Agreed {
        version: 1,
        capabilities: Capabilities::NONE,
    };

    #[test]
    fn ticket_opens_each_channel_once_in_order() {
        let hello = |channel, channels, credentials| {
            Hello::new(channel, channels, credentials, Offer::default())
        };
        let mut opened = OpenChannels::default();
        let mut admit = |hello: Hello| {
            admit(&hello, &EXPECTED, Capabilities::NONE, &mut opened).map_err(|_| ())
        };
        let mut wrong = EXPECTED;
        wrong.ticket.0[31] ^= 1;
        assert_eq!(admit(hello(0, 2, wrong)), Err(()), "wrong ticket");
        let other = Credentials {
            migration_id: 8,
            ..EXPECTED
        };
        assert_eq!(admit(hello(0, 2, other)), Err(()), "another migration");
        assert_eq!(admit(hello(1, 2, EXPECTED)), Err(()), "data before control");
        assert_eq!(admit(hello(0, 2, EXPECTED)), Ok(VERSION_1));
        assert_eq!(
            admit(hello(0, 2, EXPECTED)),
            Err(()),
            "the control channel again"
        );
        assert_eq!(
            admit(hello(1, 3, EXPECTED)),
            Err(()),
            "another number of channels"
        );
        assert_eq!(admit(hello(1, 2, EXPECTED)), Ok(VERSION_1));
        assert_eq!(
            admit(hello(1, 2, EXPECTED)),
            Err(()),
            "a data channel again"
        );
    }

    #[test]
    fn reconnect_invalidates_older_generations() {
        for (can, again) in [(Capabilities::REJOIN, true), (Capabilities::NONE, false)] {
            let offer = Offer {
                capabilities: can,
                required: Capabilities::NONE,
            };
            let mut opened = OpenChannels::default();
            let mut admits = |channel, generation| {
                let hello = Hello {
                    generation,
                    ..Hello::new(channel, 2, EXPECTED, offer)
                };
                admit(&hello, &EXPECTED, Capabilities::OURS, &mut opened).is_ok()
            };
            assert!(admits(0, 0));
            assert!(!admits(1, 1), "data before control");
            // Channel 1 of generation 0 never connected.
            assert_eq!(admits(0, 2), again);
            assert_eq!(admits(1, 2), again);
            assert!(!admits(0, 2) && !admits(0, 1));
            assert_eq!(admits(1, 0), !again, "late, from before");
        }
    }

    #[test]
    fn unsupported_version_is_rejected() {
        let hello = Hello {
            version_min: 8,
            version_max: 9,
            ..Hello::new(0, 1, EXPECTED, Offer::default())
        };
        let refused = admit(
            &hello,
            &EXPECTED,
            Capabilities::NONE,
            &mut OpenChannels::default(),
        );
        let reason = refused.unwrap_err().to_string();
        assert!(reason.contains("8 to 9"), "{reason}");
    }

    #[test]
    fn all_channels_share_common_capabilities() {
        let ours = Capabilities(0b0110);
        let hello = |channel, bits, required| {
            let offer = Offer {
                capabilities: Capabilities(bits),
                required: Capabilities(required),
            };
            Hello::new(channel, 2, EXPECTED, offer)
        };
        let agreed = |bits| Agreed {
            version: 1,
            capabilities: Capabilities(bits),
        };
        for (offered, required, both) in [
            (0, 0, 0),
            (0b0110, 0b0110, 0b0110),
            (0b0011, 0b0010, 0b0010),
            // Unknown bits.
            (u32::MAX, 0, 0b0110),
        ] {
            let mut opened = OpenChannels::default();
            let admitted = admit(&hello(0, offered, required), &EXPECTED, ours, &mut opened);
            assert_eq!(admitted, Ok(agreed(both)), "{offered:b}");
            let other = admit(&hello(1, offered ^ 0b0110, 0), &EXPECTED, ours, &mut opened);
            assert!(other.unwrap_err().to_string().contains("channel 0"));
            let same = admit(&hello(1, offered, required), &EXPECTED, ours, &mut opened);
            assert_eq!(same, Ok(agreed(both)));
        }
        let mut opened = OpenChannels::default();
        let refused = admit(&hello(0, 0b1111, 0b1010), &EXPECTED, ours, &mut opened);
        let reason = refused.unwrap_err().to_string();
        assert!(
            reason.contains("requires capabilities 1,3") && reason.contains("lacks 3"),
            "{reason}"
        );
        assert!(opened.taken.is_empty(), "it opened nothing");
    }
}
