//! Tests whether a client without an account can read a file of the volume.
//!
//! The test uses an anonymous session, which Samba treats as its guest. Naming an account instead could count as a
//! failed sign-in, and a NAS blocks a host after a few of those.

use session_store::Result;
use smb2::msg::session_setup::{SessionSetupRequest, SessionSetupRequestFlags};
use smb2::types::Command;
use smb2::types::flags::{Capabilities, SecurityMode};
use smb2::types::status::NtStatus;

use crate::SmbConfig;
use crate::layout::SharePath;
use crate::link::Link;
use crate::request::{self, Mode, Request};
use crate::sign_in::negotiate;
use crate::tree::connect_to;

/// Unicode, NTLM and anonymous (MS-NLMP 2.2.2.5).
const NTLM_FLAGS: [u8; 4] = 0xA01_u32.to_le_bytes();

/// Fails only if the server cannot be reached. The future must be polled to its end.
pub(crate) async fn can_read(config: &SmbConfig, path: &SharePath) -> Result<bool> {
    let (link, _) = negotiate(config).await?;
    // Some servers refuse by closing the connection.
    Ok(open(&link, config, path).await.unwrap_or(false))
}

async fn open(link: &Link, config: &SmbConfig, path: &SharePath) -> Result<bool> {
    for (security_buffer, expected) in [
        (negotiate_message(), NtStatus::MORE_PROCESSING_REQUIRED),
        (authenticate_message(), NtStatus::SUCCESS),
    ] {
        let body = SessionSetupRequest {
            flags: SessionSetupRequestFlags(0),
            security_mode: SecurityMode::new(SecurityMode::SIGNING_ENABLED),
            capabilities: Capabilities::default(),
            channel: 0,
            previous_session_id: 0,
            security_buffer,
        };
        let request = Request::new(Command::SessionSetup, body);
        let reply = link.send_one(None, request).await?;
        if reply.header.status != expected {
            return Ok(false);
        }
        let mut connection = link.connection.clone();
        connection.set_session_id(reply.header.session_id);
    }
    let share = connect_to(link, format!(r"\\{}\{}", config.host, config.share)).await?;
    if share.header.status != NtStatus::SUCCESS {
        return Ok(false);
    }
    let request = request::create(path, Mode::Read, &[]);
    let opened = link.send_one(share.header.tree_id, request).await?;
    Ok(opened.header.status == NtStatus::SUCCESS)
}

/// MS-NLMP 2.2.1.1, without a domain or a workstation.
fn negotiate_message() -> Vec<u8> {
    [&b"NTLMSSP\0\x01\0\0\0"[..], &NTLM_FLAGS[..], &[0; 16][..]].concat()
}

/// MS-NLMP 2.2.1.3. The LM response is one zero byte, and the five other fields are empty.
fn authenticate_message() -> Vec<u8> {
    let mut message = b"NTLMSSP\0\x03\0\0\0".to_vec();
    // Each field has its length twice, and its offset.
    message.extend([1_u8, 0, 1, 0, 64, 0, 0, 0]);
    message.extend([0_u8, 0, 0, 0, 65, 0, 0, 0].repeat(5));
    message.extend(NTLM_FLAGS);
    message.push(0);
    message
}
