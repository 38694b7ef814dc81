//! Preserves the kvmclock of a guest that arrives paused.
//!
//! QEMU gives a received clock value to KVM only when it starts the VM. When it saves a VM, it reads KVM's clock unless it has paused
//! that VM itself (`kvmclock_pre_save` in hw/i386/kvm/clock.c). A QEMU that never started its VM therefore saves a clock near zero,
//! and the guest later hangs for as long as it had been up. Hyper-V's reference time derives from the same clock.
//!
//! Starting and pausing the VM once *latches* the clock. QMP's `cont` and `stop` would let the guest execute between them. QEMU's GDB
//! stub instead handles all bytes of one read under the global lock, which a vCPU needs to wake up. If "continue" and "interrupt"
//! arrive together, the devices start and stop, and the guest executes nothing.

use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_model::replicated::state::QemuVersion;
use migration_core::HostError;
use serde_json::json;

use crate::permit::RunPermit;
use crate::qemu_process::qmp::{Qmp, QmpError};

/// The packet `c` with its checksum, then the interrupt byte, in GDB's remote protocol.
const CONTINUE_AND_INTERRUPT: &[u8] = b"$c#63\x03";
/// The name of the stub's descriptor and character device in QEMU.
const STUB: &str = "clock-latch";
/// From this version on, the disks of a VM that arrives paused stay inactive, and a queued write would abort QEMU.
const INACTIVE_DISKS_FROM: QemuVersion = QemuVersion(10, 0);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks whether QEMU would save the guest's clock correctly.
#[derive(Debug, Default)]
pub(super) struct ClockLatch {
    /// QEMU has loaded the VM and has not started it yet.
    needed: AtomicBool,
    /// The stub has been asked to start and pause the VM, which happens only once.
    triggered: AtomicBool,
    /// QEMU still runs the stub.
    open: AtomicBool,
    /// Stays open, because QEMU may discard the input of a closed connection.
    stub: OnceLock<UnixStream>,
}

impl ClockLatch {
    /// Creates a connection for the GDB stub of a QEMU that has loaded a paused KVM guest. After an error, the clock stays unlatched until the
    /// guest resumes.
    pub(super) fn prepare(&self, qmp: &Qmp, version: QemuVersion) -> Result<(), HostError> {
        self.needed.store(true, Ordering::SeqCst);
        let ask = |command, arguments| qmp.ask(command, arguments, COMMAND_TIMEOUT);
        // Older versions get the command too, because distributions backport it.
        let activated = ask("blockdev-set-active", json!({ "active": true }));
        if version >= INACTIVE_DISKS_FROM {
            activated?;
        }
        let (near, far) = UnixStream::pair()?;
        qmp.lend(STUB, far.as_fd(), COMMAND_TIMEOUT)?;
        let address = json!({ "type": "fd", "data": { "str": STUB } });
        let backend = json!({ "type": "socket", "data": { "server": false, "addr": address } });
        ask("chardev-add", json!({ "id": STUB, "backend": backend }))?;
        self.stub.get_or_init(|| near);
        Ok(())
    }

    /// Latches the clock if that was prepared. Does not block. It takes a permit because opening the stub flushes the disks, and
    /// devices process the requests that the guest had queued.
    pub(super) fn trigger(&self, qmp: &Qmp, _: &RunPermit) -> Result<(), HostError> {
        if let Some(mut stub) = self.stub.get()
            && !self.triggered.swap(true, Ordering::SeqCst)
            && self.is_needed()
        {
            self.open.store(true, Ordering::SeqCst);
            stub.write_all(CONTINUE_AND_INTERRUPT)?;
            gdbserver(qmp, &format!("chardev:{STUB}"))?;
        }
        Ok(())
    }

    /// Closes the stub, so that it cannot interrupt a running guest. Returns whether it was open.
    pub(super) fn close(&self, qmp: &Qmp) -> bool {
        let was_open = self.open.swap(false, Ordering::SeqCst);
        if was_open && let Err(error) = gdbserver(qmp, "none") {
            tracing::warn!(%error, "cannot close QEMU's GDB stub");
        }
        was_open
    }

    /// Records that QEMU has started the VM. Returns whether the latch caused that.
    pub(super) fn note_start(&self, qmp: &Qmp) -> bool {
        self.needed.store(false, Ordering::SeqCst);
        self.close(qmp)
    }

    /// Whether saving the VM now would reset its clock.
    pub(super) fn is_needed(&self) -> bool {
        self.needed.load(Ordering::SeqCst)
    }
}

fn gdbserver(qmp: &Qmp, device: &str) -> Result<(), QmpError> {
    let line = json!({ "command-line": format!("gdbserver {device}") });
    qmp.give("human-monitor-command", line).map(drop)
}
