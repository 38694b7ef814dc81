//! Turns a bidirectional gRPC stream into a byte stream, for protocols such as NBD and VNC.

use std::io;

use futures::{Stream, StreamExt};
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio_util::io::ReaderStream;
use tonic::Status;

/// The buffer size in each direction, and the longest message.
const PIPE_BYTES: usize = 1 << 20;

/// Returns a connection that reads from `incoming`, and a stream of the data written to it. Either side can close it.
pub fn of_stream(
    incoming: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) -> (
    DuplexStream,
    impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) {
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    let (outgoing, mut sink) = tokio::io::split(far);
    host_util::spawn(async move {
        let mut incoming = std::pin::pin!(incoming);
        while let Some(Ok(data)) = incoming.next().await {
            if sink.write_all(&data).await.is_err() {
                return;
            }
        }
        // Signal the end to the reader. An error means that the reader is gone.
        let _ = sink.shutdown().await;
    });
    let outgoing = ReaderStream::with_capacity(outgoing, PIPE_BYTES);
    let outgoing = outgoing.map(|data: io::Result<_>| match data {
        Ok(data) => Ok(data.to_vec()),
        Err(error) => Err(Status::unavailable(error.to_string())),
    });
    (near, outgoing)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn data_and_eof_pass_in_both_directions() {
        let messages = [b"ab".to_vec(), b"c".to_vec()].map(Ok);
        let (mut near, outgoing) = of_stream(futures::stream::iter(messages));
        let mut read = Vec::new();
        near.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"abc");
        near.write_all(b"de").await.unwrap();
        drop(near);
        let outgoing: Vec<_> = outgoing.map(Result::unwrap).collect().await;
        assert_eq!(outgoing.concat(), b"de");
    }
}
