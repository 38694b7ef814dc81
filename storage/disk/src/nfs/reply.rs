//! Decodes the header of an RPC reply (RFC 5531, section 9).

use std::sync::Arc;

use nfs3_types::rpc;

use crate::xdr::{Decoder, XdrError};

/// The largest verifier in a reply (RFC 5531: 400 bytes).
const VERIFIER_BYTES_MAX: u32 = 400;

/// The credential does not suffice (RFC 5531, section 9).
const AUTH_TOOWEAK: u32 = 5;

/// An invalid reply, or one that leaves the call's outcome unknown. The connection must be closed.
pub(super) struct Malformed(pub(super) Arc<str>);

impl From<XdrError> for Malformed {
    fn from(error: XdrError) -> Self {
        Malformed(format!("cannot decode a reply: {error}").into())
    }
}

/// The reason for which the RPC layer rejected a call without executing it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Denial {
    #[error("the program is not available (PROG_UNAVAIL)")]
    Program,
    #[error("the program version is not supported (PROG_MISMATCH)")]
    ProgramVersion,
    #[error("the procedure is not supported (PROC_UNAVAIL)")]
    Procedure,
    #[error("the arguments could not be decoded (GARBAGE_ARGS)")]
    Arguments,
    #[error("the RPC version is not supported (RPC_MISMATCH)")]
    RpcVersion,
    #[error(
        "the export's security requirements are not met (AUTH_TOOWEAK): usually it requires a source port \
         below 1024, so run clusterd as root or allow other ports (`insecure`; nfs-ganesha: \
         `PrivilegedPort = false`); `--tls-ca` helps only if the export is restricted to TLS"
    )]
    TooWeak,
    #[error(
        "the credential was rejected (AUTH_ERROR {0}); check that the export allows sec=sys from this address, and ports above 1023 (`insecure`)"
    )]
    Credential(u32),
}

/// Reads an RPC reply's header up to its results. The inner error means that the call was not executed.
pub(super) fn reply_header(decoder: &mut Decoder) -> Result<Result<(), Denial>, Malformed> {
    if decoder.u32()? != rpc::msg_type::REPLY as u32 {
        return Err(Malformed(
            "the server sent a call instead of a reply".into(),
        ));
    }
    match decoder.u32()? {
        // MSG_ACCEPTED
        0 => {
            let _flavor = decoder.u32()?;
            let _verifier = decoder.opaque(VERIFIER_BYTES_MAX)?;
            match decoder.u32()? {
                0 => Ok(Ok(())),
                1 => Ok(Err(Denial::Program)),
                2 => Ok(Err(Denial::ProgramVersion)),
                3 => Ok(Err(Denial::Procedure)),
                4 => Ok(Err(Denial::Arguments)),
                // After SYSTEM_ERR the call may have been partly executed, so this is not a denial.
                5 => Err(Malformed(
                    "the server reported an internal error (SYSTEM_ERR)".into(),
                )),
                _ => Err(XdrError::BadValue.into()),
            }
        }
        // MSG_DENIED
        1 => match decoder.u32()? {
            0 => Ok(Err(Denial::RpcVersion)),
            1 => match decoder.u32()? {
                AUTH_TOOWEAK => Ok(Err(Denial::TooWeak)),
                status => Ok(Err(Denial::Credential(status))),
            },
            _ => Err(XdrError::BadValue.into()),
        },
        _ => Err(XdrError::BadValue.into()),
    }
}
