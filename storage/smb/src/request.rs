//! The requests on files. MS-SMB2 2.2 defines the messages, and MS-FSCC 2.3 and 2.4 their payloads.

use bytes::{BufMut, Bytes};
use smb2::msg::close::CloseRequest;
use smb2::msg::create::{CreateDisposition, CreateRequest, ImpersonationLevel, ShareAccess};
use smb2::msg::create_context::{CreateContext, OnDiskId, pack_contexts};
use smb2::msg::flush::FlushRequest;
use smb2::msg::header::Header;
use smb2::msg::ioctl::{IoctlRequest, SMB2_0_IOCTL_IS_FSCTL};
use smb2::msg::query_directory::{
    FileInformationClass, QueryDirectoryFlags, QueryDirectoryRequest,
};
use smb2::msg::query_info::{InfoType, QueryInfoRequest};
use smb2::msg::read::ReadRequest;
use smb2::msg::set_info::SetInfoRequest;
use smb2::msg::write::WriteRequest;
use smb2::pack::{Pack, WriteCursor};
use smb2::types::flags::{FileAccessMask as Access, FileAttributes};
use smb2::types::{Command, FileId, OplockLevel};

use crate::layout::SharePath;

/// The payload that one credit pays for, and that every server accepts.
pub(crate) const CREDIT_BYTES: u32 = 64 << 10;
/// The output of a control request that, with its input, costs one credit.
pub(crate) const OUTPUT_BYTES_MAX: u32 = 48 << 10;

const FSCTL_SET_SPARSE: u32 = 0x0009_00C4;
const FSCTL_SET_ZERO_DATA: u32 = 0x0009_80C8;
const FSCTL_QUERY_ALLOCATED_RANGES: u32 = 0x0009_40CF;

const FILE_BASIC_INFORMATION: u8 = 4;
const FILE_STANDARD_INFORMATION: u8 = 5;
const FILE_RENAME_INFORMATION: u8 = 10;
const FILE_DISPOSITION_INFORMATION: u8 = 13;
const FILE_END_OF_FILE_INFORMATION: u8 = 20;
const FILE_FS_ATTRIBUTE_INFORMATION: u8 = 5;
const FILE_FS_FULL_SIZE_INFORMATION: u8 = 7;

const DIRECTORY_FILE: u32 = 0x1;
const NON_DIRECTORY_FILE: u32 = 0x40;
const DELETE_ON_CLOSE: u32 = 0x1000;

/// The purpose of an open, which decides its access and what it lets others do.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// Reads a file's attributes.
    Stat,
    /// Reads a file, and hinders nobody.
    Read,
    /// Renames or deletes a file that others may be reading.
    Move,
    /// Deletes a file unless it is open.
    Sweep,
    /// Writes a file, and lets others only read.
    Exclusive,
    /// The same, and creates the file if it is missing.
    ExclusiveOrNew,
    /// Writes a file, creates it if it is missing, and hinders nobody.
    Shared,
    /// Creates a file that exists while it is open.
    Marker,
    List,
    MakeDirectory,
    FlushDirectory,
}

pub(crate) struct Request {
    pub(crate) command: Command,
    pub(crate) body: Box<dyn Pack>,
    pub(crate) credits: u16,
}

impl Request {
    pub(crate) fn new(command: Command, body: impl Pack + 'static) -> Request {
        Request {
            command,
            body: Box::new(body),
            credits: 1,
        }
    }

    fn carrying(self, bytes: u32) -> Request {
        let credits = bytes.div_ceil(CREDIT_BYTES).max(1) as u16;
        Request { credits, ..self }
    }
}

/// Opens a file without a lease, an oplock or a durable handle, any of which could outlive an eviction.
pub(crate) fn create(path: &SharePath, mode: Mode, contexts: &[CreateContext]) -> Request {
    use CreateDisposition::{FileCreate, FileOpen, FileOpenIf};
    const READ: u32 = Access::FILE_READ_DATA;
    const DELETE: u32 = Access::DELETE;
    const OWN: u32 = READ | Access::FILE_WRITE_DATA | Access::FILE_WRITE_ATTRIBUTES | DELETE;
    const READERS: u32 = ShareAccess::FILE_SHARE_READ;
    const ALL: u32 = READERS | ShareAccess::FILE_SHARE_WRITE | ShareAccess::FILE_SHARE_DELETE;
    const FILE: u32 = NON_DIRECTORY_FILE;
    let (access, sharing, create_disposition, create_options) = match mode {
        Mode::Stat => (0, ALL, FileOpen, FILE),
        Mode::Read => (READ, ALL, FileOpen, FILE),
        Mode::Move => (DELETE, ALL, FileOpen, FILE),
        Mode::Sweep => (DELETE, 0, FileOpen, FILE | DELETE_ON_CLOSE),
        Mode::Exclusive => (OWN, READERS, FileOpen, FILE),
        Mode::ExclusiveOrNew => (OWN, READERS, FileOpenIf, FILE),
        Mode::Shared => (Access::FILE_WRITE_DATA, ALL, FileOpenIf, FILE),
        Mode::Marker => (DELETE, READERS, FileCreate, FILE | DELETE_ON_CLOSE),
        Mode::List => (READ, ALL, FileOpen, DIRECTORY_FILE),
        Mode::MakeDirectory => (0, ALL, FileOpenIf, DIRECTORY_FILE),
        Mode::FlushDirectory => (Access::FILE_WRITE_DATA, ALL, FileOpen, DIRECTORY_FILE),
    };
    let body = CreateRequest {
        requested_oplock_level: OplockLevel::None,
        impersonation_level: ImpersonationLevel::Impersonation,
        desired_access: Access::new(access | Access::FILE_READ_ATTRIBUTES),
        file_attributes: FileAttributes::NORMAL,
        share_access: ShareAccess(sharing),
        create_disposition,
        create_options,
        name: path.to_wire(),
        create_contexts: pack_contexts(&[&[OnDiskId::request()], contexts].concat()),
    };
    Request::new(Command::Create, body)
}

pub(crate) fn close(file_id: FileId) -> Request {
    Request::new(Command::Close, CloseRequest { flags: 0, file_id })
}

pub(crate) fn flush(file_id: FileId) -> Request {
    Request::new(Command::Flush, FlushRequest { file_id })
}

pub(crate) fn read(file_id: FileId, offset: u64, length: u32) -> Request {
    let body = ReadRequest {
        padding: 0,
        flags: 0,
        length,
        offset,
        file_id,
        minimum_count: 0,
        channel: 0,
        remaining_bytes: 0,
        read_channel_info: Vec::new(),
    };
    Request::new(Command::Read, body).carrying(length)
}

pub(crate) fn write(file_id: FileId, offset: u64, data: Bytes) -> Request {
    let length = data.len() as u32;
    let body = Write {
        file_id,
        offset,
        data,
    };
    Request::new(Command::Write, body).carrying(length)
}

/// The library's own request would need a copy of the data.
struct Write {
    file_id: FileId,
    offset: u64,
    data: Bytes,
}

impl Pack for Write {
    fn pack(&self, cursor: &mut WriteCursor) {
        const FIXED_BYTES: u16 = 48;
        cursor.write_u16_le(WriteRequest::STRUCTURE_SIZE);
        cursor.write_u16_le(Header::SIZE as u16 + FIXED_BYTES);
        cursor.write_u32_le(self.data.len() as u32);
        cursor.write_u64_le(self.offset);
        cursor.write_u64_le(self.file_id.persistent);
        cursor.write_u64_le(self.file_id.volatile);
        // No RDMA channel, and no flags.
        cursor.write_zeros(16);
        cursor.write_bytes(&self.data);
    }
}

pub(crate) fn list(file_id: FileId, pattern: &str) -> Request {
    let body = QueryDirectoryRequest {
        file_information_class: FileInformationClass::FileDirectoryInformation,
        flags: QueryDirectoryFlags(0),
        file_index: 0,
        file_id,
        output_buffer_length: CREDIT_BYTES,
        file_name: pattern.into(),
    };
    Request::new(Command::QueryDirectory, body)
}

pub(crate) fn query_size(file_id: FileId) -> Request {
    query(file_id, InfoType::File, FILE_STANDARD_INFORMATION)
}

pub(crate) fn query_space(file_id: FileId) -> Request {
    query(file_id, InfoType::Filesystem, FILE_FS_FULL_SIZE_INFORMATION)
}

pub(crate) fn query_file_system(file_id: FileId) -> Request {
    query(file_id, InfoType::Filesystem, FILE_FS_ATTRIBUTE_INFORMATION)
}

pub(crate) fn set_size(file_id: FileId, size_bytes: u64) -> Request {
    let buffer = size_bytes.to_le_bytes().into();
    set(file_id, FILE_END_OF_FILE_INFORMATION, buffer)
}

pub(crate) fn set_creation_time(file_id: FileId, time: u64) -> Request {
    // Zeroes leave the other times and the attributes unchanged.
    let buffer = [time, 0, 0, 0, 0].map(u64::to_le_bytes).concat();
    set(file_id, FILE_BASIC_INFORMATION, buffer)
}

pub(crate) fn set_delete_on_close(file_id: FileId, deletes: bool) -> Request {
    set(file_id, FILE_DISPOSITION_INFORMATION, vec![deletes.into()])
}

pub(crate) fn rename(file_id: FileId, to: &SharePath, replaces: bool) -> Request {
    /// Windows refuses a shorter buffer.
    const BUFFER_BYTES_MIN: usize = 24;
    let name = to.to_wire();
    let name: Vec<_> = name.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut buffer = [replaces.into(), 0].map(u64::to_le_bytes).concat();
    buffer.put_u32_le(name.len() as u32);
    buffer.extend(name);
    buffer.resize(buffer.len().max(BUFFER_BYTES_MIN), 0);
    set(file_id, FILE_RENAME_INFORMATION, buffer)
}

pub(crate) fn set_sparse(file_id: FileId) -> Request {
    control(file_id, FSCTL_SET_SPARSE, vec![1], 0)
}

pub(crate) fn zero(file_id: FileId, start: u64, end: u64) -> Request {
    let input = [start, end].map(u64::to_le_bytes).concat();
    control(file_id, FSCTL_SET_ZERO_DATA, input, 0)
}

pub(crate) fn query_ranges(file_id: FileId, offset: u64, length: u64) -> Request {
    let input = [offset, length].map(u64::to_le_bytes).concat();
    control(
        file_id,
        FSCTL_QUERY_ALLOCATED_RANGES,
        input,
        OUTPUT_BYTES_MAX,
    )
}

pub(crate) fn control(file_id: FileId, code: u32, input: Vec<u8>, output_bytes: u32) -> Request {
    let body = IoctlRequest {
        ctl_code: code,
        file_id,
        max_input_response: 0,
        max_output_response: output_bytes,
        flags: SMB2_0_IOCTL_IS_FSCTL,
        input_data: input,
    };
    Request::new(Command::Ioctl, body)
}

fn query(file_id: FileId, info_type: InfoType, file_info_class: u8) -> Request {
    /// More than any of these classes needs.
    const OUTPUT_BYTES: u32 = 64;
    let body = QueryInfoRequest {
        info_type,
        file_info_class,
        output_buffer_length: OUTPUT_BYTES,
        additional_information: 0,
        flags: 0,
        file_id,
        input_buffer: Vec::new(),
    };
    Request::new(Command::QueryInfo, body)
}

fn set(file_id: FileId, file_info_class: u8, buffer: Vec<u8>) -> Request {
    let body = SetInfoRequest {
        info_type: InfoType::File,
        file_info_class,
        additional_information: 0,
        file_id,
        buffer,
    };
    Request::new(Command::SetInfo, body)
}
