//! Carries a VM's screen or serial console over a WebSocket.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::extract::ws::{CloseFrame, Message as Frame, WebSocket, WebSocketUpgrade, close_code};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use cluster_model::Call;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt, stream};
use prost::Message;
use proto::admin::{VmDisksInput, VmDisksOutput};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::endpoint::Endpoint;
use super::serial;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::grpc::Client;

/// The largest message from a browser: pasted text.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Messages that wait for the VM.
const QUEUE: usize = 16;
/// The longest reason in a close frame (RFC 6455, section 5.5).
const REASON_BYTES_MAX: usize = 123;
/// The time allowed for a client to accept the close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between pings, which keep proxies from closing an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// An open call to a VM's screen or serial console.
pub struct Stream {
    pub input: mpsc::Sender<Bytes>,
    pub output: Streaming<Bytes>,
}

impl Stream {
    pub async fn open(client: &Client, path: &str, vm: &str) -> Result<Stream, ApiError> {
        let (input, queue) = mpsc::channel(QUEUE);
        let messages =
            stream::iter([input_message(vm, Vec::new())]).chain(ReceiverStream::new(queue));
        let output = client.open(path, messages.boxed()).await?.into_inner();
        Ok(Stream { input, output })
    }
}

/// Encodes input for either call: `VmConsoleInput` has the same fields.
pub fn input_message(vm: &str, data: Vec<u8>) -> Bytes {
    let name = vm.to_owned();
    VmDisksInput { name, data }.encode_to_vec().into()
}

/// The browser's side of a WebSocket.
pub struct Socket {
    pub sink: mpsc::Sender<Frame>,
    pub frames: SplitStream<WebSocket>,
}

/// The next bytes from the browser, or `None` when it has left.
pub async fn receive(frames: &mut SplitStream<WebSocket>) -> Option<Bytes> {
    loop {
        match frames.next().await?.ok()? {
            Frame::Binary(data) => return Some(data),
            Frame::Text(text) => return Some(text.into()),
            Frame::Close(_) => return None,
            Frame::Ping(_) | Frame::Pong(_) => {}
        }
    }
}

pub async fn upgrade(
    caller: Caller,
    endpoint: &'static Endpoint,
    vm: String,
    mut request: Parts,
) -> Result<Response, ApiError> {
    caller.check_origin(&request)?;
    let serial_vm = match endpoint.call {
        Call::VmConsole => Some(serial::look_up(&caller.client, &vm).await),
        _ => None,
    };
    let opened = match Stream::open(&caller.client, &endpoint.grpc_path, &vm).await {
        Err(error)
            if matches!(
                error.status,
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
            ) =>
        {
            return Err(error);
        }
        // Browsers hide the body of a refused upgrade, so other errors go into the close frame.
        opened => opened,
    };
    let upgrade = WebSocketUpgrade::from_request_parts(&mut request, &()).await;
    let upgrade = upgrade.map_err(|_| ApiError::invalid("this route needs a WebSocket client"))?;
    let upgrade = upgrade
        .protocols(["binary"])
        .max_message_size(MESSAGE_BYTES_MAX);
    Ok(upgrade.max_frame_size(MESSAGE_BYTES_MAX).on_upgrade(move |socket| async move {
        let (sink, frames) = socket.split();
        let (sender, queue) = mpsc::channel(1);
        let mut writer = std::pin::pin!(write(sink, queue));
        let mut socket = Socket { sink: sender, frames };
        let carry = async {
            match serial_vm {
                Some(before) => {
                    serial::follow(&caller.client, &endpoint.grpc_path, &vm, (opened?, before?), &mut socket).await
                }
                None => screen(opened?, &mut socket).await,
            }
        };
        let frame = tokio::select! {
            result = carry => result.map_or_else(|error| refusal(&error), |()| closing(close_code::NORMAL, "")),
            ended = caller.ended() => ended.map_or_else(|| closing(close_code::RESTART, ""), |error| refusal(&error)),
            () = &mut writer => return,
        };
        let close = futures::future::join(socket.sink.send(frame), writer);
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }))
}

/// Sends the queued frames up to the close frame, and pings between them.
async fn write(mut sink: SplitSink<WebSocket, Frame>, mut queue: mpsc::Receiver<Frame>) {
    let mut ping_at = Instant::now() + PING_INTERVAL;
    loop {
        let frame = tokio::select! {
            Some(frame) = queue.recv() => frame,
            () = tokio::time::sleep_until(ping_at) => {
                ping_at = Instant::now() + PING_INTERVAL;
                Frame::Ping(Bytes::new())
            }
        };
        let is_last = matches!(frame, Frame::Close(_));
        if sink.send(frame).await.is_err() || is_last {
            return;
        }
    }
}

async fn screen(mut stream: Stream, socket: &mut Socket) -> Result<(), ApiError> {
    let Socket { sink, frames } = socket;
    let to_vm = async {
        while let Some(data) = receive(frames).await {
            // If the call has ended, its output has the reason.
            let _ = stream.input.send(input_message("", data.into())).await;
        }
    };
    let to_browser = async {
        while let Some(reply) = stream.output.message().await? {
            let data = VmDisksOutput::decode(reply)
                .map_err(ApiError::internal)?
                .data;
            if sink.send(Frame::Binary(data.into())).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        () = to_vm => Ok(()),
        result = to_browser => result,
    }
}

/// Closes with 4000 plus the error's HTTP status.
fn refusal(error: &ApiError) -> Frame {
    closing(4_000 + error.status.as_u16(), &error.message)
}

fn closing(code: u16, reason: &str) -> Frame {
    let end = (0..=reason.len().min(REASON_BYTES_MAX)).rfind(|end| reason.is_char_boundary(*end));
    let reason = reason[..end.unwrap_or(0)].into();
    Frame::Close(Some(CloseFrame { code, reason }))
}
