//! Opens a migration connection (a *channel*) from the source, for the memory copy and for post-copy.
//!
//! The source sends *Hello* with the migration's secret ticket and its capabilities. The destination answers *Accepted*
//! with the protocol to use, or *Error* with a reason; see [`crate::admission`].

use crate::capabilities::Agreed;
use crate::error::SendError;
use crate::frame::{Hello, Kind, Offer, decode_accepted};
use crate::net::Connector;
use crate::options::{Credentials, SendOptions};
use crate::wire::{FrameReader, FrameWriter, split};

/// Connects a channel and negotiates the protocol. `generation` counts reconnection attempts. The caller sets the
/// timeout.
pub async fn open(
    connector: &dyn Connector,
    channel: u16,
    (credentials, generation): (Credentials, u32),
    options: &SendOptions,
) -> Result<((FrameReader, FrameWriter), Agreed), SendError> {
    let stream = connector
        .connect(channel)
        .await
        .map_err(|source| SendError::Connect { channel, source })?;
    let (mut reader, mut writer) = split(stream, options.setup_timeout);
    let offer = Offer {
        capabilities: options.capabilities,
        required: options.required,
    };
    let hello = Hello {
        generation,
        ..Hello::new(channel, options.channels.max(1), credentials, offer)
    };
    let connection = |source| SendError::Connection { channel, source };
    writer
        .write(&mut hello.encode())
        .await
        .map_err(connection)?;
    let answer = reader
        .expect(Kind::Accepted)
        .await
        .map_err(|error| match error {
            Ok(reason) => SendError::Destination(reason),
            Err(error) => error.at_source(channel),
        })?;
    let protocol = |source| SendError::Protocol { channel, source };
    let agreed = decode_accepted(&answer, offer).map_err(protocol)?;
    reader.set_dead_after(options.dead_after);
    Ok(((reader, writer), agreed))
}
