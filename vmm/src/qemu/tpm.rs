//! Proxies QEMU's connection to swtpm, and saves the TPM state when it is consistent: after a reply and before the next command.
//!
//! ```text
//!  QEMU ── control channel ──► here ──► swtpm        a descriptor on it is the data channel (swtpm_ioctls(3), CMD_SET_DATAFD),
//!       ── data channel ─────►      ──►   └─ state ─► NVRAM            and swtpm receives a substitute
//! ```
//! The guest receives a reply only after the change is on the volume, so a counter that it has seen never goes back in a failover. If
//! the volume is slower than the guest driver's timeout, the guarantee applies from the guest's next flush.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::consoles::on_runtime;
use crate::disk_server::RequestGate;
use crate::nvram::{Nvram, Part};
use crate::passed_files::receive;

/// Larger than any command or reply. Migrated state arrives in several pieces.
const MESSAGE_BYTES: usize = 8 << 10;
/// The longest delay of a reply for saving; drivers allow a TPM at least 750 ms. After that, the guest's next flush
/// waits instead.
const SAVED_WITHIN: Duration = Duration::from_millis(500);

/// The two sides, and where the state goes.
pub(super) struct Tpm {
    pub qemu: UnixStream,
    pub swtpm: UnixStream,
    pub state: File,
    pub nvram: Arc<Nvram>,
    pub requests: Arc<RequestGate>,
}

fn some(read: io::Result<usize>) -> io::Result<usize> {
    match read? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        count => Ok(count),
    }
}

async fn read(channel: &mut Option<UnixStream>, buffer: &mut [u8]) -> io::Result<usize> {
    match channel {
        Some(channel) => some(channel.read(buffer).await),
        None => std::future::pending().await,
    }
}

impl Tpm {
    /// Forwards messages until QEMU exits. Fails if swtpm exits.
    pub async fn forward(mut self) -> io::Result<()> {
        let [mut order, mut done, mut command, mut answer] =
            [(); 4].map(|()| vec![0; MESSAGE_BYTES]);
        let (mut guest, mut chip) = (None::<UnixStream>, None::<UnixStream>);
        // Whether swtpm is executing a guest command.
        let mut busy = false;
        loop {
            tokio::select! {
                received = receive(&self.qemu, &mut order) => match received {
                    Ok((0, _)) | Err(_) => return Ok(()),
                    Ok((count, None)) => self.swtpm.write_all(&order[..count]).await?,
                    Ok((count, Some(channel))) => {
                        guest = Some(on_runtime(channel.into())?);
                        chip = Some(self.open_data_channel(&order[..count])?);
                    }
                },
                count = self.swtpm.read(&mut done) => {
                    let count = some(count)?;
                    if !busy {
                        self.note_state()?;
                    }
                    // The next read detects a QEMU that has exited.
                    let _ = self.qemu.write_all(&done[..count]).await;
                }
                count = read(&mut guest, &mut command) => match (count, &mut chip) {
                    (Ok(count), Some(chip)) => {
                        busy = true;
                        chip.write_all(&command[..count]).await?;
                    }
                    _ => return Ok(()),
                },
                count = read(&mut chip, &mut answer) => {
                    let count = count?;
                    busy = false;
                    if self.note_state()? {
                        self.saved().await;
                    }
                    if let Some(guest) = &mut guest {
                        let _ = guest.write_all(&answer[..count]).await;
                    }
                }
            }
        }
    }

    fn open_data_channel(&self, order: &[u8]) -> io::Result<UnixStream> {
        let (near, far) = StdStream::pair()?;
        let (socket, beside) = (self.swtpm.as_fd().as_raw_fd(), [far.as_raw_fd()]);
        sendmsg::<()>(
            socket,
            &[IoSlice::new(order)],
            &[ControlMessage::ScmRights(&beside)],
            MsgFlags::MSG_NOSIGNAL,
            None,
        )?;
        on_runtime(near)
    }

    /// Copies swtpm's state to the NVRAM, and returns whether it changed.
    fn note_state(&self) -> io::Result<bool> {
        let length = self.state.metadata()?.len();
        if length > Part::Tpm.bytes_max() as u64 {
            return Err(io::Error::other("the TPM state is too large"));
        }
        let mut state = vec![0; length as usize];
        self.state.read_exact_at(&mut state, 0)?;
        Ok(self.nvram.set(Part::Tpm, &state))
    }

    /// Waits until the state is saved or the guest is paused: QEMU does not migrate a VM with an outstanding TPM reply.
    async fn saved(&self) {
        let mut gate_open = self.requests.watch();
        if !*gate_open.borrow() {
            return;
        }
        let (requests, nvram) = (self.requests.clone(), self.nvram.clone());
        let saving = host_util::spawn(async move {
            let _admitted = requests.admitted().await;
            nvram.save().await
        });
        // The next save repeats and reports a failure.
        tokio::select! {
            _ = tokio::time::timeout(SAVED_WITHIN, saving) => {}
            _ = gate_open.wait_for(|gate_open| !gate_open) => {}
        }
    }
}
