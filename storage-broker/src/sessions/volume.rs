//! Probes, adopts and certifies a share or pool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::FenceClass;
use cluster_model::replicated::settings::SETTLE_MS_MIN;
use host_util::lock::MutexExt;
use proto::broker as wire;
use session_store::{NewFile, Result, Session, Space, StoreError};
use storage_disk::volume::{IDENTITY_FILE, Identity, SessionUrl};
use tonic::Status;

use super::pool::{Purpose, identity};
use super::{SessionServer, certify};
use crate::flush_test;

/// The broker's callers ask for many more, but each takeover costs two sign-ins, and on Ceph a blocklist entry.
const SWAPS_PER_TAKEOVER: u32 = 20;

/// Every node probes every second, but Ceph updates its statistics only this often.
const POOL_SPACE_LIFE: Duration = Duration::from_secs(5);
/// Shorter than the time after which `clusterd` counts a probe as failed.
const POOL_SPACE_TIMEOUT: Duration = Duration::from_secs(1);

fn refused(error: StoreError) -> Status {
    Status::failed_precondition(error.to_string())
}

impl SessionServer {
    /// Signs in once, and checks that the account can write.
    pub(crate) async fn check_account(&self, writes: bool) -> Result<()> {
        let session = self.shared.pool.session(Purpose::Metadata).await?.session;
        if writes {
            session
                .create(NewFile::Private)
                .await?
                .write(0, "test".into())
                .await
        } else {
            Ok(())
        }
    }

    /// Ceph's statistics come from its manager, whose failure must not make the pool look unreachable.
    async fn space(&self, session: &dyn Session) -> Result<Space> {
        let known = self.space.locked().clone();
        let space = match (known, &self.url) {
            (Some((at, space)), SessionUrl::Rbd(_)) if at.elapsed() < POOL_SPACE_LIFE => {
                return Ok(space);
            }
            (known, SessionUrl::Rbd(_)) => {
                let asked = tokio::time::timeout(POOL_SPACE_TIMEOUT, session.space()).await;
                let asked = asked.ok().and_then(Result::ok);
                asked.or(known.map(|(_, space)| space)).unwrap_or_default()
            }
            (_, SessionUrl::Smb(_)) => return session.space().await,
        };
        *self.space.locked() = Some((Instant::now(), space.clone()));
        Ok(space)
    }

    pub(crate) async fn probe(&self) -> wire::VolumeProbe {
        let look = async || {
            let session = self.shared.pool.session(Purpose::Metadata).await?.session;
            futures::try_join!(self.space(&*session), identity(&*session))
        };
        let found = match look().await {
            // An idle session shows its end only when it is used.
            Err(StoreError::Lost(_)) => look().await,
            found => found,
        };
        match found {
            Ok((space, identity)) => {
                let identity = identity.map(|it| (it.cluster_id, it.volume_uuid));
                let (owner_cluster_id, volume_uuid) = identity.unwrap_or_default();
                wire::VolumeProbe {
                    reachable: true,
                    // Adding a volume tests a write, whose error is more precise.
                    writable: self.shared.pool.is_writable() || !self.shared.pool.is_recorded(),
                    owner_cluster_id,
                    volume_uuid,
                    size_bytes: space.size_bytes,
                    free_bytes: space.free_bytes,
                    url: self.url.to_string(),
                    ..Default::default()
                }
            }
            Err(error) => wire::VolumeProbe {
                error: error.to_string(),
                ..Default::default()
            },
        }
    }

    pub(crate) async fn test_risks(&self, tests_flushes: bool) -> Result<wire::VolumeRisks> {
        // Ceph acknowledges only durable writes, so a pool has no flush to test.
        let SessionUrl::Smb(url) = &self.url else {
            return Ok(wire::VolumeRisks::default());
        };
        let session = self.shared.pool.sign_in(false).await?.session;
        Ok(wire::VolumeRisks {
            ignores_flushes: tests_flushes && flush_test::of_share(&*session).await?,
            lacks_encryption: url.encrypts.is_none() && !session.is_encrypted(),
            is_public: session.is_public(IDENTITY_FILE).await?,
        })
    }

    /// Gives the volume an identity unless it has one, and tests its fence.
    pub(crate) async fn adopt(
        self: Arc<Self>,
        wanted: Identity,
        swaps: u32,
    ) -> std::result::Result<wire::AdoptVolumeReply, Status> {
        let pool = self.shared.pool.clone();
        let session = pool.sign_in(true).await.map_err(refused)?.session;
        let found = claim_identity(&*session, &wanted).await.map_err(refused)?;
        if found.cluster_id != wanted.cluster_id {
            return Err(Status::failed_precondition(format!(
                "{} belongs to another cluster",
                self.url
            )));
        }
        let mut lines = session.describe().await.map_err(refused)?;
        let takeovers = swaps.div_ceil(SWAPS_PER_TAKEOVER).max(1);
        // In a separate task, the test removes its scratch disk even if the caller disconnects.
        let test = host_util::spawn(async move { certify::run(&pool, takeovers).await });
        let checks = test.await.map_err(|it| Status::internal(it.to_string()))?;
        let checks = checks.map_err(|error| {
            Status::unavailable(format!("the fence test could not finish: {error}"))
        })?;
        let class = match self.url {
            _ if !checks.iter().all(|(is_ok, _)| *is_ok) => FenceClass::None,
            SessionUrl::Smb(_) => FenceClass::SmbSession,
            SessionUrl::Rbd(_) => FenceClass::RbdBlocklist,
        };
        let verdict = |is_ok| if is_ok { "ok  " } else { "FAIL" };
        lines.extend(
            checks
                .into_iter()
                .map(|(it, what)| format!("{} {what}", verdict(it))),
        );
        Ok(wire::AdoptVolumeReply {
            fence_class: class.as_str().into(),
            // The lock itself proves that the former holder's writes have ended.
            settle_ms: SETTLE_MS_MIN,
            report: lines.join("\n") + "\n",
            volume_uuid: found.volume_uuid,
        })
    }
}

/// Returns the volume's identity, which is `wanted` unless it has another.
async fn claim_identity(session: &dyn Session, wanted: &Identity) -> Result<Identity> {
    if let Some(found) = identity(session).await? {
        return Ok(found);
    }
    let (draft, content) = (session.create(NewFile::Private).await?, wanted.to_json());
    let size_bytes = content.len() as u64;
    draft.write(0, content.into()).await?;
    match draft.publish(IDENTITY_FILE, size_bytes, false).await {
        Err(StoreError::Exists) => identity(session).await?.ok_or_else(|| {
            StoreError::Invalid(format!("its {IDENTITY_FILE} is empty; delete that file"))
        }),
        published => published.map(|()| wanted.clone()),
    }
}
