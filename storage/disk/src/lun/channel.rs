//! The transport between a broker and one client: TLS, loopback TCP or a Unix socket.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixStream;

use tokio_util::either::Either;

use super::buffers::SharedBuffers;
use super::{handover, wire};
use crate::socket::{Socket, socket_pair};
use crate::tls::{ReadHalf, Stream, WriteHalf};

/// The receiving half of a channel.
pub type Input = Either<ReadHalf, tokio::io::ReadHalf<Socket>>;

/// One end of a connection that is ready for frames.
#[non_exhaustive]
pub struct Channel {
    pub input: Input,
    pub output: Either<WriteHalf, tokio::io::WriteHalf<Socket>>,
    pub buffers: SharedBuffers,
}

impl Channel {
    /// Continues with `protocol` in the broker, after the relay's handshake. The caller must apply a timeout.
    pub async fn accept(stream: Stream, protocol: u16) -> io::Result<Channel> {
        if protocol != wire::UNIX {
            return Ok(wire::transport(stream, protocol).into());
        }
        let (near, far) = socket_pair()?;
        let memory = SharedBuffers::create_file()?;
        let buffers = SharedBuffers::map(&memory)?;
        handover::give(stream, vec![far.into(), memory.into()]).await?;
        Channel::on_socket(near, buffers)
    }

    /// Continues with [`wire::UNIX`] in the client. The caller must apply a timeout.
    pub(crate) async fn upgrade(stream: Stream) -> io::Result<Channel> {
        let [socket, memory] = handover::take::<2>(stream).await?;
        Channel::on_socket(socket.into(), SharedBuffers::map(&File::from(memory))?)
    }

    fn on_socket(socket: UnixStream, buffers: SharedBuffers) -> io::Result<Channel> {
        let (input, output) = tokio::io::split(Socket::new(socket)?);
        Ok(Channel {
            input: Either::Right(input),
            output: Either::Right(output),
            buffers,
        })
    }
}

impl From<Stream> for Channel {
    fn from(stream: Stream) -> Channel {
        let (input, output) = stream.into_split();
        Channel {
            input: Either::Left(input),
            output: Either::Left(output),
            buffers: SharedBuffers::default(),
        }
    }
}
