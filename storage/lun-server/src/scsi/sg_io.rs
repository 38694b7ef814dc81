//! The SG_IO ioctl, which sends one SCSI command and waits for it (`scsi/sg.h`).

use std::ffi::{c_int, c_uint, c_void};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

const SG_IO: libc::Ioctl = 0x2285;
/// After this time the kernel aborts the command, and the call returns once it cannot execute any more.
const TIMEOUT_MS: c_uint = 10_000;

/// The direction of a command's data.
#[derive(Clone, Copy)]
pub(super) enum Transfer {
    Out = -2,
    In = -3,
}

pub(super) struct Completion {
    pub status: u8,
    /// An error of the transport; 0 for none.
    pub host_status: u16,
    pub sense: [u8; 32],
}

/// `struct sg_io_hdr`.
#[repr(C)]
struct Header {
    interface_id: c_int,
    direction: c_int,
    command_length: u8,
    sense_length_max: u8,
    iovec_count: u16,
    data_length: c_uint,
    data: *mut u8,
    command: *const u8,
    sense: *mut u8,
    timeout_ms: c_uint,
    flags: c_uint,
    pack_id: c_int,
    user: *mut c_void,
    status: u8,
    masked_status: u8,
    message_status: u8,
    sense_length: u8,
    host_status: u16,
    driver_status: u16,
    residual: c_int,
    duration_ms: c_uint,
    info: c_uint,
}

pub(super) fn execute(
    device: &File,
    command: &[u8],
    transfer: Transfer,
    data: &mut [u8],
) -> io::Result<Completion> {
    let mut sense = [0; 32];
    let mut header = Header {
        interface_id: b'S'.into(),
        direction: transfer as c_int,
        command_length: command.len() as u8,
        sense_length_max: sense.len() as u8,
        iovec_count: 0,
        data_length: c_uint::try_from(data.len()).map_err(io::Error::other)?,
        data: data.as_mut_ptr(),
        command: command.as_ptr(),
        sense: sense.as_mut_ptr(),
        timeout_ms: TIMEOUT_MS,
        flags: 0,
        pack_id: 0,
        user: std::ptr::null_mut(),
        status: 0,
        masked_status: 0,
        message_status: 0,
        sense_length: 0,
        host_status: 0,
        driver_status: 0,
        residual: 0,
        duration_ms: 0,
        info: 0,
    };
    // SAFETY: `Header` has the kernel's layout. Its three pointers refer to buffers of the stated lengths, which outlive
    // the call, and the kernel does not use them after it has returned.
    if unsafe { libc::ioctl(device.as_raw_fd(), SG_IO, &raw mut header) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Completion {
        status: header.status,
        host_status: header.host_status,
        sense,
    })
}
