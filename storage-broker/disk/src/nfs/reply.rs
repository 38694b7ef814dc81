//! Decodes the header of an RPC reply (RFC 5531, section 9).

use std::sync::Arc;

use nfs3_types::rpc;

use super::xdr::{Decoder, XdrError};

/// The largest verifier in a reply (RFC 5531: 400 bytes).
const VERIFIER_BYTES_MAX: u32 = 400;

/// The credential does not suffice (RFC 5531, section 9).
const AUTH_TOOWEAK: u32 = 5;

/// Not an RPC reply, or one that leaves open what the server did: the connection is given up.
pub(super) struct Malformed(pub(super) Arc<str>);

impl From<XdrError> for Malformed {
    fn from(error: XdrError) -> Self {
        Malformed(format!("cannot decode a reply: {error}").into())
    }
}

/// Reads an RPC reply's header up to its results. The inner error is a refusal: not executed.
pub(super) fn reply_header(decoder: &mut Decoder) -> Result<Result<(), String>, Malformed> {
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
                1 => Ok(Err("the program is not available (PROG_UNAVAIL)".into())),
                2 => Ok(Err("the program version is not supported (PROG_MISMATCH)".into())),
                3 => Ok(Err("the procedure is not supported (PROC_UNAVAIL)".into())),
                4 => Ok(Err("the arguments could not be decoded (GARBAGE_ARGS)".into())),
                // SYSTEM_ERR says nothing on how far it came, so it is no refusal.
                5 => Err(Malformed(
                    "the server reported an internal error (SYSTEM_ERR)".into(),
                )),
                _ => Err(XdrError::BadValue.into()),
            }
        }
        // MSG_DENIED
        1 => match decoder.u32()? {
            0 => Ok(Err("the RPC version is not supported (RPC_MISMATCH)".into())),
            1 => match decoder.u32()? {
                AUTH_TOOWEAK => Ok(Err(
                    "the export's security requirements are not met (AUTH_TOOWEAK): usually it requires a source port \
                     below 1024, so run clusterd as root or allow other ports (`insecure`; nfs-ganesha: \
                     `PrivilegedPort = false`); `--tls-ca` helps only if the export is restricted to TLS"
                        .into(),
                )),
                status => Ok(Err(format!(
                "the credential was rejected (AUTH_ERROR {status}); check that the export allows sec=sys from this address, and ports above 1023 (`insecure`)"
                ))),
            },
            _ => Err(XdrError::BadValue.into()),
        },
        _ => Err(XdrError::BadValue.into()),
    }
}
