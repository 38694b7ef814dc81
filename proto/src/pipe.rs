//! Turns a bidirectional gRPC stream into a byte stream, for protocols such as NBD and VNC.

use std::io;

use futures::{Stream, StreamExt};
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio_util::io::ReaderStream;
use tonic::Status;

/// On their way in each direction at most; and the longest message.
const PIPE_BYTES: usize = 1 << 20;

/// A connection that reads what `comes`, and what is written to it. It is closed when either side is.
pub fn of_stream(
    comes: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) -> (
    DuplexStream,
    impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) {
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    let (answers, mut sink) = tokio::io::split(far);
    tokio::spawn(async move {
        let mut comes = std::pin::pin!(comes);
        while let Some(Ok(data)) = comes.next().await {
            if sink.write_all(&data).await.is_err() {
                return;
            }
        }
        // Whoever reads hears of the end; an error means that it has gone.
        let _ = sink.shutdown().await;
    });
    let answers = ReaderStream::with_capacity(answers, PIPE_BYTES);
    let answers = answers.map(|data: io::Result<_>| match data {
        Ok(data) => Ok(data.to_vec()),
        Err(error) => Err(Status::unavailable(error.to_string())),
    });
    (near, answers)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn what_is_sent_in_messages_is_read_in_one_and_the_end_is_heard_on_both_sides() {
        let messages = [b"ab".to_vec(), b"c".to_vec()].map(Ok);
        let (mut near, answers) = of_stream(futures::stream::iter(messages));
        let mut read = Vec::new();
        near.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"abc");
        near.write_all(b"de").await.unwrap();
        drop(near);
        let answers: Vec<_> = answers.map(Result::unwrap).collect().await;
        assert_eq!(answers.concat(), b"de");
    }
}
