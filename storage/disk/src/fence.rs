//! Storage fencing: makes the NFS server reject every owner of a disk except the current one.
//!
//! Each change of a VM's owner gets a higher *fencing token* from the Raft log. Before the VM runs, the broker's
//! `Store` *claims* its files, which sets the token on them. After a failover the node then *settles*: it waits for
//! writes that the server had accepted before the claim.
//!
//! ```text
//!  claim (once per file) ──all acknowledged──► [settle, after a failover] ──► verify + COMMIT ──► run
//!        └── any other result ──► the token is unusable; request a new one from the log
//! ```
//!
//! A disk file is owned by the broker's uid, with the token's gid as its group and mode 0060. Only a client that presents that gid
//! can read or write it, and only the broker can change the group.

use std::future::Future;

use bytes::Bytes;
use cluster_model::ids::Token;
use futures::future::join_all;

use crate::nfs::client::SetAttributes;
use crate::nfs::{Credential, FileHandle, NfsClient, NfsError, Stable, Status};

/// The mode of a disk file. Only its group, which encodes the token, may read and write.
pub const DISK_MODE: u32 = 0o060;

/// Returns the uid for the broker's own data I/O. It differs from the file owner's, because servers may let the owner
/// bypass the group check.
pub const fn data_uid(broker_uid: u32) -> u32 {
    broker_uid ^ 1
}

/// Returns the credential for a claim: the file's owner, as a member of the token's group.
pub const fn claimant(broker_uid: u32, token: Token) -> Credential {
    Credential {
        uid: broker_uid,
        gid: token.gid(),
    }
}

/// Returns the credential for the broker's own data I/O.
pub const fn data_credential(broker_uid: u32, token: Token) -> Credential {
    Credential {
        uid: data_uid(broker_uid),
        gid: token.gid(),
    }
}

/// Creates an empty file that only the holder of `token` can access.
///
/// # Errors
/// If the name exists, or the server refuses or does not answer.
pub async fn create_file(
    client: &NfsClient,
    directory: &FileHandle,
    name: &str,
    broker_uid: u32,
    token: Token,
) -> Result<FileHandle, NfsError> {
    let owner = claimant(broker_uid, token);
    let attributes = SetAttributes {
        mode: Some(DISK_MODE),
        gid: Some(token.gid()),
        size_bytes: None,
    };
    let file = client.create(owner, directory, name, attributes).await?;
    // Linux ignores the group in CREATE, so a file in a setgid directory gets the directory's group.
    if client.getattr(owner, &file).await?.gid != token.gid() {
        match client.setattr(owner, &file, attributes).await {
            // A server that maps ids refuses. Callers check the attributes, and explain that case.
            Err(NfsError::Status { .. }) => {}
            result => result?,
        }
    }
    Ok(file)
}

/// A claim that was not acknowledged. The token is unusable afterwards, so the caller must request a new one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// The server did not execute the claim.
    #[error("cannot claim `{path}` with fencing token {token}: {why}")]
    Refused {
        token: Token,
        path: String,
        why: String,
        /// Whether the server would refuse any other token too.
        for_good: bool,
    },
    /// The server may have executed the claim, or may still do so.
    #[error("the result of claiming `{path}` with fencing token {token} is unknown: {why}")]
    Unknown {
        token: Token,
        path: String,
        why: String,
    },
}

/// A file that has been looked up for a claim or a verification.
#[derive(Clone, Debug)]
pub struct Claimed {
    /// The path, for messages.
    pub path: String,
    pub client: NfsClient,
    pub file: FileHandle,
    /// The file's owner.
    pub broker_uid: u32,
}

/// Sends SETATTR(gid = token) exactly once for each file, concurrently, and waits for all replies.
///
/// # Errors
/// Unless the server acknowledges every file.
pub async fn claim(files: &[Claimed], token: Token) -> Result<(), ClaimError> {
    let claims = files.iter().map(|file| claim_one(file, token));
    // Returning at the first error would leave the other claims in doubt.
    join_all(claims).await.into_iter().collect()
}

async fn claim_one(file: &Claimed, token: Token) -> Result<(), ClaimError> {
    let grant = SetAttributes {
        gid: Some(token.gid()),
        ..SetAttributes::default()
    };
    let answer = file
        .client
        .setattr(claimant(file.broker_uid, token), &file.file, grant)
        .await;
    let path = file.path.clone();
    match answer {
        Ok(()) => Ok(()),
        Err(error @ NfsError::Status { status, .. }) => Err(ClaimError::Refused {
            token,
            path,
            why: format!("{error}; {}", claim_advice(status)),
            // Only errors about the file itself are permanent. A server that is failing over returns IO, SERVERFAULT or
            // STALE for a while, and JUKEBOX requests a retry (RFC 1813, section 2.6).
            for_good: matches!(
                status,
                Status::NFS3ERR_PERM | Status::NFS3ERR_ACCES | Status::NFS3ERR_NOENT
            ),
        }),
        Err(error) if error.is_unknown() => Err(ClaimError::Unknown {
            token,
            path,
            why: error.to_string(),
        }),
        Err(error) => Err(ClaimError::Refused {
            token,
            path,
            why: error.to_string(),
            for_good: false,
        }),
    }
}

fn claim_advice(status: Status) -> &'static str {
    match status {
        Status::NFS3ERR_PERM | Status::NFS3ERR_ACCES => {
            "the file must belong to the broker's uid, and the export must not map uids or groups (no all_squash)"
        }
        Status::NFS3ERR_STALE | Status::NFS3ERR_NOENT => "the file no longer exists",
        Status::NFS3ERR_NOSPC | Status::NFS3ERR_DQUOT => "free space on the volume",
        Status::NFS3ERR_ROFS => "export the volume read-write",
        _ => "see the server's log",
    }
}

/// A failed check of a claimed file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error(
        "`{path}` does not have fencing token {token}: owner {uid}, group {gid:#x}, mode {mode:o}; claim it again with a new token"
    )]
    NotOurs {
        path: String,
        token: Token,
        uid: u32,
        gid: u32,
        mode: u32,
    },
    #[error("cannot verify `{path}`: {source}")]
    Nfs { path: String, source: NfsError },
}

/// Checks that every file belongs to the broker, and has the token's group and [`DISK_MODE`].
pub async fn verify_group(files: &[Claimed], token: Token) -> Result<(), VerifyError> {
    each(files, |file| async move {
        let attributes = file
            .client
            .getattr(claimant(file.broker_uid, token), &file.file)
            .await
            .map_err(|source| VerifyError::Nfs {
                path: file.path.clone(),
                source,
            })?;
        if (attributes.uid, attributes.gid, attributes.mode)
            == (file.broker_uid, token.gid(), DISK_MODE)
        {
            return Ok(());
        }
        Err(VerifyError::NotOurs {
            path: file.path.clone(),
            token,
            uid: attributes.uid,
            gid: attributes.gid,
            mode: attributes.mode,
        })
    })
    .await
}

/// Commits every file under the token. Otherwise the server could lose a dead owner's uncommitted writes after the
/// guest has replayed its file system journal on top of them.
pub async fn commit_whole(files: &[Claimed], token: Token) -> Result<(), VerifyError> {
    each(files, |file| async move {
        let credential = data_credential(file.broker_uid, token);
        match file.client.commit(credential, &file.file).await {
            Ok(_) => Ok(()),
            Err(source) => Err(VerifyError::Nfs {
                path: file.path.clone(),
                source,
            }),
        }
    })
    .await
}

async fn each<'a, F: Future<Output = Result<(), VerifyError>>>(
    files: &'a [Claimed],
    act: impl Fn(&'a Claimed) -> F,
) -> Result<(), VerifyError> {
    join_all(files.iter().map(act)).await.into_iter().collect()
}

/// Writes all of `data`, continuing after short writes.
pub(crate) async fn write_all(
    client: &NfsClient,
    credential: Credential,
    file: &FileHandle,
    mut offset: u64,
    mut data: Bytes,
    stable: Stable,
) -> Result<(), NfsError> {
    while !data.is_empty() {
        let reply = client
            .write(credential, file, offset, &data, stable)
            .await?;
        let count = (reply.count as usize).min(data.len());
        offset += count as u64;
        data = data.slice(count..);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use host_util::testing::PATIENCE;

    use super::*;
    use crate::dialer::Dialer;
    use crate::nfs::mount;
    use crate::nfs::scripted_server::{DISK, ScriptedServer};

    #[test]
    fn data_io_never_uses_the_owner_uid() {
        for uid in [0, 1, 50_000, u32::MAX] {
            assert_ne!(data_uid(uid), uid);
        }
    }

    #[tokio::test]
    async fn unanswered_claim_is_unknown_and_not_resent() {
        let server = ScriptedServer::start(4096, Token(1).gid()).await;
        let client = mount(&server.url(), &Dialer::default(), PATIENCE)
            .await
            .unwrap();
        let anybody = Credential { uid: 1, gid: 1 };
        let file = client.lookup(anybody, client.root(), DISK).await.unwrap();
        let claimed = Claimed {
            path: DISK.into(),
            client: client.clone(),
            file,
            broker_uid: 50_000,
        };
        claim(std::slice::from_ref(&claimed), Token(2))
            .await
            .unwrap();
        verify_group(std::slice::from_ref(&claimed), Token(2))
            .await
            .unwrap();
        let other = verify_group(std::slice::from_ref(&claimed), Token(1)).await;
        assert!(
            matches!(other, Err(VerifyError::NotOurs { .. })),
            "{other:?}"
        );
        server.world().mute_setattr = true;
        let (unknown, ()) = tokio::join!(
            claim(std::slice::from_ref(&claimed), Token(3)),
            server.skip_after(PATIENCE, |world| world.setattrs == 2)
        );
        assert!(
            matches!(unknown, Err(ClaimError::Unknown { .. })),
            "{unknown:?}"
        );
        assert_eq!(server.world().setattrs, 2);
        let refused = claim(&[claimed], Token(4)).await;
        assert!(
            matches!(refused, Err(ClaimError::Refused { .. })),
            "{refused:?}"
        );
        assert_eq!(
            server.world().setattrs,
            2,
            "nothing is sent on a dead connection"
        );
    }
}
