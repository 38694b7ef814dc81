//! Refuses each part of a compound, in each way that servers continue afterwards.

use std::sync::Mutex;

use host_util::lock::MutexExt;
use smb2::msg::header::Header;
use smb2::pack::WriteCursor;
use smb2::types::Command;

use super::*;
use crate::layout::SharePath;
use crate::request::Mode;

/// The fate of the requests after the refused one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rest {
    Fails(NtStatus),
    Runs,
    RunsButReportsFailure,
}

const RESTS: [Rest; 4] = [
    Rest::Fails(NtStatus::INTERNAL_ERROR),
    Rest::Fails(NtStatus::INVALID_PARAMETER),
    Rest::Runs,
    Rest::RunsButReportsFailure,
];

/// A server with one file, which it opens exclusively.
#[derive(Debug)]
struct Server {
    refused: Command,
    rest: Rest,
    fails_alone: bool,
    /// The value of every byte of the open handle's ID.
    handle: Option<u8>,
    executed: Vec<Command>,
    messages: u8,
}

impl Server {
    fn refusing(refused: Command, rest: Rest) -> Mutex<Server> {
        Mutex::new(Server {
            refused,
            rest,
            fails_alone: false,
            handle: None,
            executed: Vec::new(),
            messages: 0,
        })
    }

    fn execute(&mut self, request: &Request, is_compound: bool) -> NtStatus {
        let mut body = WriteCursor::new();
        request.body.pack(&mut body);
        let names = |id: u8| body.as_bytes().windows(16).any(|it| it == [id; 16]);
        match (request.command, self.handle) {
            (Command::Create, Some(_)) => return NtStatus::SHARING_VIOLATION,
            (Command::Create, None) => self.handle = Some(self.messages),
            (_, None) => return NtStatus::FILE_CLOSED,
            (_, Some(id)) if !is_compound && !names(id) => return NtStatus::FILE_CLOSED,
            (Command::Close, _) => self.handle = None,
            _ => {}
        }
        self.executed.push(request.command);
        NtStatus::SUCCESS
    }

    fn answer(&mut self, requests: &[Request]) -> Vec<Frame> {
        self.messages += 1;
        let (is_compound, mut rest, mut replies) = (requests.len() > 1, Rest::Runs, Vec::new());
        for request in requests {
            let mut header = Header::new_request(request.command);
            header.status = match rest {
                _ if request.command == self.refused && (is_compound || self.fails_alone) => {
                    rest = self.rest;
                    NtStatus::INTERNAL_ERROR
                }
                Rest::Fails(status) => status,
                Rest::Runs => self.execute(request, is_compound),
                Rest::RunsButReportsFailure => {
                    self.execute(request, is_compound);
                    NtStatus::INTERNAL_ERROR
                }
            };
            // The structure size and the file ID of a reply to an open (MS-SMB2 2.2.14). No other body is read.
            let mut body = vec![0; 88];
            body[0] = 89;
            body[64..80].fill(self.messages);
            replies.push(Frame {
                header,
                body,
                raw: Vec::new(),
            });
        }
        replies
    }
}

#[async_trait]
impl Channel for Mutex<Server> {
    async fn exchange(&self, requests: &[Request]) -> Result<Vec<Frame>> {
        Ok(self.locked().answer(requests))
    }

    async fn ensure_closed(&self, file_id: FileId) {
        self.locked().answer(&[request::close(file_id)]);
    }
}

fn create() -> Request {
    request::create(&SharePath::default().child("a"), Mode::Exclusive, &[])
}

fn statuses(replies: Result<Vec<Frame>>) -> Vec<NtStatus> {
    replies.unwrap().iter().map(|it| it.header.status).collect()
}

#[tokio::test]
async fn a_refused_visit_succeeds_and_leaves_no_handle() {
    for refused in [Command::Create, Command::Read, Command::Close] {
        for rest in RESTS {
            let server = Server::refusing(refused, rest);
            let replies = visit(&server, create(), &[Step::read(0, 32)]).await;
            assert_eq!(statuses(replies), [NtStatus::SUCCESS; 2], "{server:?}");
            assert_eq!(server.locked().handle, None, "{refused:?}, {rest:?}");
        }
    }
}

#[tokio::test]
async fn a_refused_open_repeats_only_what_failed() {
    let steps = [
        Step::new(request::set_sparse),
        Step::read(0, 32),
        Step::new(request::flush),
    ];
    for refused in [Command::Create, Command::Ioctl, Command::Read] {
        for rest in RESTS {
            let server = Server::refusing(refused, rest);
            let replies = open(&server, create(), &steps).await;
            let server = server.into_inner().unwrap();
            assert_eq!(statuses(replies), [NtStatus::SUCCESS; 4], "{server:?}");
            assert!(server.handle.is_some(), "{server:?}");
            if rest != Rest::RunsButReportsFailure {
                assert_eq!(server.executed.len(), 4, "{server:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_part_that_also_fails_alone_is_reported_and_leaves_no_handle() {
    for refused in [Command::Create, Command::Read] {
        let server = Server::refusing(refused, RESTS[0]);
        server.locked().fails_alone = true;
        let replies = visit(&server, create(), &[Step::read(0, 32)]).await;
        assert_eq!(statuses(replies).pop(), Some(NtStatus::INTERNAL_ERROR));
        assert_eq!(server.locked().handle, None);
    }
}

#[tokio::test]
async fn an_accepted_compound_takes_one_message() {
    let (server, steps) = (
        Server::refusing(Command::Echo, Rest::Runs),
        [Step::read(0, 32)],
    );
    visit(&server, create(), &steps).await.unwrap();
    open(&server, create(), &steps).await.unwrap();
    assert_eq!(server.locked().messages, 2);
}
