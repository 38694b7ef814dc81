//! Asks the server whether a credential may still write a file, without changing the file.

use nfs3_types::nfs3::{self, Nfs3Option, stable_how};
use nfs3_types::xdr_codec::{Opaque, Pack};

use super::{Attributes, FileHandle, GETATTR, NfsClient, NfsError, Result, WRITE, finish};
use crate::nfs::connection::{Credential, Procedure};
use crate::xdr::{Decoder, XdrError};

impl NfsClient {
    /// Sends an empty WRITE, which only the permission check can fail (RFC 1813, section 3.3.7), and returns the file's
    /// attributes after it. It has no timeout, and never closes the connection.
    pub(crate) async fn write_nothing(
        &self,
        credential: Credential,
        file: &FileHandle,
    ) -> Result<Attributes> {
        let write = nfs3::WRITE3args {
            file: file.wire(),
            offset: 0,
            count: 0,
            stable: stable_how::UNSTABLE,
            data: Opaque::borrowed(&[]),
        };
        let written: nfs3::WRITE3resok = self
            .probe(WRITE, credential, &write, |reply| reply.fixed())
            .await?;
        if let Nfs3Option::Some(attributes) = written.file_wcc.after {
            return Ok(attributes.into());
        }
        let getattr = nfs3::GETATTR3args {
            object: file.wire(),
        };
        let decode = |reply: &mut Decoder| reply.fixed::<nfs3::fattr3>().map(Attributes::from);
        self.probe(GETATTR, credential, &getattr, decode).await
    }

    async fn probe<T>(
        &self,
        (procedure, number): (&'static str, Procedure),
        credential: Credential,
        arguments: &impl Pack,
        decode: impl FnOnce(&mut Decoder) -> std::result::Result<T, XdrError>,
    ) -> Result<T> {
        let slot = self.connection.probe_slot();
        let started = slot.and_then(|slot| self.begin(slot, number, credential, arguments));
        let started = started.map_err(|source| NfsError::Call { procedure, source })?;
        finish(procedure, started.await, decode)
    }
}
