//! Sends an open together with the requests that use it, and repeats them in parts if the server refuses that.
//!
//! A server may fail a request that has to wait unless it is the last of its compound (MS-SMB2 3.3.5.2.7). The earlier
//! requests have then taken effect, and the later ones may have. The futures here must be polled to their end.

#[cfg(test)]
mod tests;

use async_trait::async_trait;
use session_store::Result;
use smb2::Frame;
use smb2::msg::create::CreateResponse;
use smb2::types::FileId;
use smb2::types::status::NtStatus;

use crate::link::decode;
use crate::request::{self, Request};

/// In a compound request, the file of the preceding request.
const SAME_FILE: FileId = FileId::SENTINEL;

/// A session's connection to a share.
#[async_trait]
pub(crate) trait Channel: Sync {
    /// Sends one message, and returns a reply for each request. An error ends the session, which closes its files.
    async fn exchange(&self, requests: &[Request]) -> Result<Vec<Frame>>;

    /// Closes a file that may already be closed.
    async fn ensure_closed(&self, file_id: FileId);
}

/// A request on a file that is not open yet. It must be repeatable, and independent of the other steps.
pub(crate) struct Step(Box<dyn Fn(FileId) -> Request + Send + Sync>);

impl Step {
    pub(crate) fn new(request: impl Fn(FileId) -> Request + Send + Sync + 'static) -> Step {
        Step(Box::new(request))
    }

    pub(crate) fn read(offset: u64, length: u32) -> Step {
        Step::new(move |file| request::read(file, offset, length))
    }

    fn request(&self, file: FileId) -> Request {
        (self.0)(file)
    }
}

/// Returns the reply to `create` and, if that has succeeded, one for each step. The file stays open.
pub(crate) async fn open(
    channel: &dyn Channel,
    create: Request,
    steps: &[Step],
) -> Result<Vec<Frame>> {
    let requests = chain(create, steps);
    let mut replies = channel.exchange(&requests).await?;
    if steps.is_empty() || !replies.iter().any(is_refused) {
        return Ok(replies);
    }
    if is_refused(&replies[0]) {
        return in_parts(channel, &requests[0], steps).await;
    }
    // A second open would conflict with the first, and closing the first could delete the file or give up a lock.
    if let Some(file) = opened(&replies[0]) {
        for (step, reply) in steps.iter().zip(&mut replies[1..]) {
            if reply.header.status.is_error() {
                *reply = channel.exchange(&[step.request(file)]).await?.remove(0);
            }
        }
    }
    Ok(replies)
}

/// Like [`open`], but closes the file.
pub(crate) async fn visit(
    channel: &dyn Channel,
    create: Request,
    steps: &[Step],
) -> Result<Vec<Frame>> {
    let mut requests = chain(create, steps);
    requests.push(request::close(SAME_FILE));
    let mut replies = channel.exchange(&requests).await?;
    // Some servers fail the rest of a compound after an error, such as a read at the end of the file. Others report
    // a close that took effect as failed, so the handle is of no further use either way.
    if replies.pop().is_some_and(|it| it.header.status.is_error()) {
        close(channel, &replies[0]).await;
    }
    if replies.iter().any(is_refused) {
        replies = in_parts(channel, &requests[0], steps).await?;
        close(channel, &replies[0]).await;
    }
    Ok(replies)
}

fn chain(create: Request, steps: &[Step]) -> Vec<Request> {
    let mut requests = vec![create];
    requests.extend(steps.iter().map(|it| it.request(SAME_FILE)));
    requests
}

async fn in_parts(channel: &dyn Channel, create: &Request, steps: &[Step]) -> Result<Vec<Frame>> {
    let mut replies = channel.exchange(std::slice::from_ref(create)).await?;
    if let Some(file) = opened(&replies[0]) {
        for step in steps {
            replies.extend(channel.exchange(&[step.request(file)]).await?);
        }
    }
    Ok(replies)
}

async fn close(channel: &dyn Channel, open_reply: &Frame) {
    if let Some(file) = opened(open_reply) {
        channel.ensure_closed(file).await;
    }
}

fn is_refused(reply: &Frame) -> bool {
    reply.header.status == NtStatus::INTERNAL_ERROR
}

fn opened(reply: &Frame) -> Option<FileId> {
    if reply.header.status != NtStatus::SUCCESS {
        return None;
    }
    Some(decode::<CreateResponse>(reply).ok()?.file_id)
}
