//! Keeps a serial console connected while its VM moves between nodes, without losing or repeating input.

use std::time::Duration;

use axum::extract::ws::Message as Frame;
use axum::http::StatusCode;
use prost::Message;
use proto::admin::{VmConsoleOutput, VmListReply, VmListRequest, VmView};
use proto::typeahead::{Attachment, Typeahead, fresh};
use tokio::time::Instant;

use super::sockets::{Socket, Stream, input_message, receive};
use crate::error::ApiError;
use crate::grpc::Client;

/// The pause between attempts to find the VM.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The longest interruption of the console by a migration or failover.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that outlives one call.
#[derive(Default)]
struct Terminal {
    input: Typeahead,
    /// The bytes of the current monitor's output that the browser has received.
    shown: u64,
}

pub async fn follow(
    client: &Client,
    path: &str,
    name: &str,
    (mut stream, before): (Stream, VmView),
    socket: &mut Socket,
) -> Result<(), ApiError> {
    let after = look_up(client, name).await?;
    let mut seen = Attachment { before, after };
    let mut terminal = Terminal::default();
    while terminal.relay(&mut stream, socket).await? {
        let (new_stream, now) = reconnect(client, path, name, seen.after.id).await?;
        if !now.shares_monitor_with(&seen) {
            terminal.shown = 0;
        }
        terminal.input.reconnect(now.shares_boot_with(&seen));
        (stream, seen) = (new_stream, now);
    }
    Ok(())
}

impl Terminal {
    /// Copies both ways. Returns true when the call has ended, and false when the browser has left.
    async fn relay(&mut self, stream: &mut Stream, socket: &mut Socket) -> Result<bool, ApiError> {
        let mut next = None;
        loop {
            next = next.or_else(|| self.input.take_next());
            tokio::select! {
                reply = stream.output.message() => {
                    let Ok(Some(reply)) = reply else { return Ok(true) };
                    let output = VmConsoleOutput::decode(reply).map_err(ApiError::internal)?;
                    self.input.acknowledge(&output);
                    let data = fresh(&mut self.shown, &output).to_vec();
                    if !data.is_empty() && socket.sink.send(Frame::Binary(data.into())).await.is_err() {
                        return Ok(false);
                    }
                }
                // A call that takes no more input may still have output and acknowledgements to deliver.
                Ok(room) = stream.input.reserve(), if next.is_some() => {
                    room.send(input_message("", next.take().unwrap_or_default()));
                }
                typed = receive(&mut socket.frames) => match typed {
                    Some(data) => drop(self.input.push(&data)),
                    None => return Ok(false),
                },
            }
        }
    }
}

async fn reconnect(
    client: &Client,
    path: &str,
    name: &str,
    id: u64,
) -> Result<(Stream, Attachment), ApiError> {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    let is_final = |error: &ApiError| {
        matches!(
            error.status,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
        )
    };
    loop {
        // Also keeps a call that ends at once from spinning.
        tokio::time::sleep(RETRY_PAUSE).await;
        let found = match look_up(client, name).await {
            Ok(vm) if vm.id != id => Err(ApiError::not_found("the VM was deleted or renamed")),
            Ok(vm) if vm.desired == "stopped" && vm.node.is_empty() => {
                return Err(ApiError::new(
                    StatusCode::CONFLICT,
                    "E-STOPPED",
                    format!("{name} is stopped"),
                ));
            }
            Ok(before) => match Stream::open(client, path, name).await {
                Ok(stream) => look_up(client, name)
                    .await
                    .map(|after| (stream, Attachment { before, after })),
                Err(error) => Err(error),
            },
            Err(error) => Err(error),
        };
        match found {
            Err(error) if !is_final(&error) && Instant::now() < deadline => {}
            found => return found,
        }
    }
}

pub async fn look_up(client: &Client, name: &str) -> Result<VmView, ApiError> {
    let request = VmListRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    // A guest can outlive the quorum, and its console is most needed then.
    let client = Client {
        stale_ok: true,
        ..client.clone()
    };
    let reply: VmListReply = client
        .unary("/baton.admin.v1.Admin/VmList", request)
        .await?;
    let vm = reply.vms.into_iter().next();
    vm.ok_or_else(|| ApiError::not_found("the VM no longer exists"))
}
