//! Decides which connections the destination admits. One task owns this state.
//!
//! A connection must present the migration's ticket in its first frame, within the handshake timeout. The ticket opens each channel
//! once, starting with channel 0, and once more each time the source reconnects. Other connections get a reason and are closed,
//! without affecting the admitted ones.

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

/// Handshakes at a time. One more ends the oldest: a source is through within milliseconds, who still has not
/// said who he is after 64 others came hardly will. Refusing the newest instead would let 64 silent
/// connections shut the door for as long as a handshake may take. A migration opens at most 16 channels.
const HANDSHAKES_MAX: usize = 64;

/// Failures of `accept` in a row before the port counts as broken (it may be short of descriptors for a moment).
const ACCEPT_FAILURES_MAX: u32 = 20;

/// The pause after one.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long someone who is turned away may take to read why.
const REFUSAL_MAX: Duration = Duration::from_millis(500);

/// A connection that showed the ticket.
pub struct Admitted {
    pub channel: u16,
    pub channels: u16,
    /// How often the source's connections have broken before.
    pub life: u32,
    /// The same for each channel.
    pub agreed: Agreed,
    pub reader: FrameReader,
    pub writer: FrameWriter,
}

/// How somebody introduces himself.
enum Opening {
    /// With a channel for the machine.
    Machine(Hello),
    /// With a connection for disks that come along.
    Disks(Disks),
}

type Introduced = (Result<Opening, FrameError>, FrameReader, FrameWriter);

/// Keeps the door until the engine has gone; sends it whoever is admitted.
pub async fn keep(
    acceptor: Arc<dyn Acceptor>,
    credentials: Credentials,
    options: ReceiveOptions,
    disks: Option<DiskStreams>,
    admitted: mpsc::Sender<Result<Admitted, ReceiveError>>,
) {
    let mut handshakes: JoinSet<Option<Introduced>> = JoinSet::new();
    // Oldest first; those that are over are let go of when the next one comes.
    let mut under_way: VecDeque<AbortHandle> = VecDeque::new();
    let mut refusals: JoinSet<()> = JoinSet::new();
    let mut opened = Opened::default();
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
                    under_way.push_back(handshakes.spawn(introduce(securing, options.handshake_timeout)));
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
                        match disks.as_ref().filter(|_| is_due(&opening.credentials, &credentials)) {
                            Some(streams) => {
                                let sizes = opening.sizes;
                                let stream = DiskStream { sizes, reader, writer };
                                // Whoever takes them has room for the next one, or has gone.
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
                match hello.map_err(|error| error.to_string())
                    .and_then(|hello| {
                        let agreed = admit(&hello, &credentials, options.capabilities, &mut opened)?;
                        Ok((hello, agreed))
                    })
                {
                    Ok((hello, agreed)) => {
                        let Some(pair) = welcome(agreed, reader, writer, &options).await else { continue };
                        let (reader, writer) = pair;
                        let Hello { channel, channels, life, .. } = hello;
                        let guest = Admitted { channel, channels, life, agreed, reader, writer };
                        if admitted.send(Ok(guest)).await.is_err() {
                            return;
                        }
                    }
                    Err(reason) => {
                        tracing::warn!(%reason, "rejected a migration connection");
                        if refusals.len() < HANDSHAKES_MAX {
                            refusals.spawn(refuse(reason, reader, writer));
                        }
                    }
                }
            }
            Some(_) = refusals.join_next() => {}
        }
    }
}

async fn introduce(
    securing: BoxFuture<'static, io::Result<BoxStream>>,
    bound: Duration,
) -> Option<Introduced> {
    let shaken = timeout(bound, async {
        let (mut reader, writer) = split(securing.await.ok()?, bound);
        let opening = match reader.expect_one_of(&[Kind::Hello, Kind::Disks]).await {
            Ok((Kind::Disks, payload)) => Disks::decode(&payload).map(Opening::Disks),
            Ok((_, payload)) => Hello::decode(&payload).map(Opening::Machine),
            Err(Err(crate::wire::WireError::Frame(error))) => Err(error),
            // Gone, or silent, or came to say that it gives up: no one to answer.
            Err(_) => return None,
        };
        Some((opening, reader, writer))
    });
    shaken.await.ok().flatten()
}

/// One answer for every reason, so that a guesser learns nothing.
const NOT_EXPECTED: &str = "the ticket does not match an expected migration";

fn is_due(shown: &Credentials, due: &Credentials) -> bool {
    shown.ticket.matches(&due.ticket) && shown.migration_id == due.migration_id
}

/// What the first channel of the source has fixed for the others.
#[derive(Debug, Default)]
struct Opened {
    /// Of the source's connections.
    life: u32,
    /// For each channel whether it is open; empty before the first.
    taken: Vec<bool>,
    agreed: Agreed,
}

/// Whether this introduction opens a channel; what both sides speak on it, or why not.
fn admit(
    hello: &Hello,
    due: &Credentials,
    ours: Capabilities,
    opened: &mut Opened,
) -> Result<Agreed, String> {
    if !is_due(&hello.credentials, due) {
        return Err(NOT_EXPECTED.into());
    }
    let agreed = hello.agree(ours).map_err(|error| error.to_string())?;
    if opened.taken.is_empty() {
        if hello.channel != 0 {
            return Err("channel 0 must connect first".into());
        }
        opened.taken = vec![false; usize::from(hello.channels)];
        (opened.agreed, opened.life) = (agreed, hello.life);
    }
    if opened.taken.len() != usize::from(hello.channels) {
        return Err("the number of channels differs from the one announced".into());
    }
    if opened.agreed != agreed {
        return Err("the version or capabilities differ from those of channel 0".into());
    }
    if hello.life > opened.life
        && hello.channel == 0
        && agreed.capabilities.has(Capabilities::REJOIN)
    {
        // It comes back: its old connections are gone, whether that was noticed here or not.
        opened.taken.fill(false);
        opened.life = hello.life;
    }
    if hello.life != opened.life {
        return Err(
            "the connection belongs to another connection attempt of this migration".into(),
        );
    }
    match opened.taken.get_mut(usize::from(hello.channel)) {
        Some(slot) if !*slot => {
            *slot = true;
            Ok(agreed)
        }
        _ => Err("the ticket has already been used".into()),
    }
}

/// Answers; `None` when the source is gone, which the engine notices by its own bound.
async fn welcome(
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
    let told = async {
        if writer.write(&mut encode_error(&reason)).await.is_ok() {
            writer.close().await;
            // Closing with bytes unread would take the reason away from under the peer.
            reader.drain().await;
        }
    };
    let _ = timeout(REFUSAL_MAX, told).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Offer;
    use crate::options::Ticket;

    const DUE: Credentials = Credentials {
        migration_id: 7,
        ticket: Ticket([5; 32]),
    };

    const VERSION_1: Agreed = Agreed {
        version: 1,
        capabilities: Capabilities::NONE,
    };

    #[test]
    fn a_ticket_opens_each_channel_once_and_channel_0_first() {
        let hello = |channel, channels, credentials| {
            Hello::new(channel, channels, credentials, Offer::default())
        };
        let mut opened = Opened::default();
        let mut admit =
            |hello: Hello| admit(&hello, &DUE, Capabilities::NONE, &mut opened).map_err(|_| ());
        let mut wrong = DUE;
        wrong.ticket.0[31] ^= 1;
        assert_eq!(admit(hello(0, 2, wrong)), Err(()), "wrong ticket");
        let other = Credentials {
            migration_id: 8,
            ..DUE
        };
        assert_eq!(admit(hello(0, 2, other)), Err(()), "another migration");
        assert_eq!(admit(hello(1, 2, DUE)), Err(()), "data before control");
        assert_eq!(admit(hello(0, 2, DUE)), Ok(VERSION_1));
        assert_eq!(
            admit(hello(0, 2, DUE)),
            Err(()),
            "the control channel again"
        );
        assert_eq!(
            admit(hello(1, 3, DUE)),
            Err(()),
            "another number of channels"
        );
        assert_eq!(admit(hello(1, 2, DUE)), Ok(VERSION_1));
        assert_eq!(admit(hello(1, 2, DUE)), Err(()), "a data channel again");
    }

    #[test]
    fn a_source_that_comes_back_opens_its_channels_again_and_its_old_connections_nothing() {
        for (can, again) in [(Capabilities::REJOIN, true), (Capabilities::NONE, false)] {
            let offer = Offer {
                capabilities: can,
                required: Capabilities::NONE,
            };
            let mut opened = Opened::default();
            let mut admits = |channel, life| {
                let hello = Hello {
                    life,
                    ..Hello::new(channel, 2, DUE, offer)
                };
                admit(&hello, &DUE, Capabilities::OURS, &mut opened).is_ok()
            };
            assert!(admits(0, 0));
            assert!(!admits(1, 1), "data before control");
            // The second channel of the first life never came.
            assert_eq!(admits(0, 2), again);
            assert_eq!(admits(1, 2), again);
            assert!(!admits(0, 2) && !admits(0, 1));
            assert_eq!(admits(1, 0), !again, "late, from before");
        }
    }

    #[test]
    fn a_version_that_is_not_spoken_here_is_refused_and_named() {
        let hello = Hello {
            version_min: 8,
            version_max: 9,
            ..Hello::new(0, 1, DUE, Offer::default())
        };
        let refused = admit(&hello, &DUE, Capabilities::NONE, &mut Opened::default());
        let reason = refused.unwrap_err();
        assert!(reason.contains("8 to 9"), "{reason}");
    }

    #[test]
    fn what_both_can_do_is_agreed_and_one_migration_agrees_on_one_thing() {
        let ours = Capabilities(0b0110);
        let hello = |channel, bits, required| {
            let offer = Offer {
                capabilities: Capabilities(bits),
                required: Capabilities(required),
            };
            Hello::new(channel, 2, DUE, offer)
        };
        let agreed = |bits| Agreed {
            version: 1,
            capabilities: Capabilities(bits),
        };
        for (offered, required, both) in [
            (0, 0, 0),
            (0b0110, 0b0110, 0b0110),
            (0b0011, 0b0010, 0b0010),
            // Bits that nobody here knows.
            (u32::MAX, 0, 0b0110),
        ] {
            let mut opened = Opened::default();
            let admitted = admit(&hello(0, offered, required), &DUE, ours, &mut opened);
            assert_eq!(admitted, Ok(agreed(both)), "{offered:b}");
            let other = admit(&hello(1, offered ^ 0b0110, 0), &DUE, ours, &mut opened);
            assert!(other.unwrap_err().contains("channel 0"));
            let same = admit(&hello(1, offered, required), &DUE, ours, &mut opened);
            assert_eq!(same, Ok(agreed(both)));
        }
        let mut opened = Opened::default();
        let refused = admit(&hello(0, 0b1111, 0b1010), &DUE, ours, &mut opened);
        let reason = refused.unwrap_err();
        assert!(
            reason.contains("requires capabilities 1,3") && reason.contains("lacks 3"),
            "{reason}"
        );
        assert!(opened.taken.is_empty(), "it opened nothing");
    }
}
