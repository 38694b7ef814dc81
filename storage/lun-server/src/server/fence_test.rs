//! Tests the fence of a LUN that is in use.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::storage::lun::{HostKey, LunStep, Standing};
use storage_disk::lun::wire::Failure;

use super::Shared;
use crate::certify::{Certificate, unregister_on_failure};
use crate::content::Format;
use crate::error::{Result, ServerError};
use crate::session::Session;

/// The longest wait for a session, and for another host to evict this one.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time that other hosts need to join a new LUN.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    pub(super) async fn certify(
        self: Arc<Shared>,
        may_evict: bool,
    ) -> std::result::Result<Certificate, Failure> {
        let session = self.ready(TIMEOUT).await?;
        let (view, key, array) = (session.view(), session.key, session.gate.array.clone());
        let checked = self.runtime.blocking(move || {
            let mut certificate = Certificate::passed();
            match array.registrations()? {
                _ if !view.is_fenced => drop(certificate.check_support(&*array)?),
                Some(now) if now.is_reserved && now.keys.contains(&key) => {
                    certificate.check_reservation(&*array, key)?
                }
                // The host is about to register again, which says nothing about the array.
                _ => return Err(ServerError::NotRegistered),
            }
            Ok(certificate)
        });
        let mut certificate = checked.await?;
        let view = session.view();
        let mut files = view.record.files.values();
        let obstacle = if !certificate.is_fenced {
            return Ok(certificate);
        } else if !may_evict {
            "this is a routine check"
        } else if self.format == Format::Whole {
            "the device has no space for a test"
        } else if files.any(|file| file.holder == Some(key) && file.token.0 > 0) {
            "it would pause the VMs of this node; run the check on a drained node"
        } else if !self.has_peer(key).await {
            "no other node has joined the LUN; when one has, run: clusterctl volume check"
        } else {
            // The test must run to its end even if the caller gives up.
            let tested = host_util::spawn(self.test_eviction(session, certificate)).await;
            return Ok(tested.map_err(|error| ServerError::Io(error.into()))??);
        };
        certificate.is_fenced = view.is_fenced;
        certificate.note("skip", &format!("evicting this host, because {obstacle}"));
        Ok(certificate)
    }

    /// Whether another host is a member, or becomes one soon.
    async fn has_peer(&self, key: HostKey) -> bool {
        let mut views = self.ledger.views();
        let joined = views.wait_for(|view| {
            let mut others = view.record.hosts.iter().filter(|(other, _)| **other != key);
            others.any(|(other, host)| view.record.is_member(*other) && host.capacity > 0)
        });
        tokio::time::timeout(PEER_TIMEOUT, joined).await.is_ok()
    }

    async fn test_eviction(
        self: Arc<Shared>,
        session: Arc<Session>,
        mut certificate: Certificate,
    ) -> Result<Certificate> {
        let (_joining, key) = (self.joining.lock().await, session.key);
        session.gate.drain().await;
        if !session.view().is_fenced {
            let array = session.gate.array.clone();
            let registered = self.runtime.blocking(move || {
                unregister_on_failure(&*array, || {
                    certificate.check_registration(&*array, key)?;
                    Ok(certificate)
                })
            });
            certificate = registered.await?;
            if !certificate.is_fenced {
                return Ok(certificate);
            }
        }
        self.ledger.propose(key, LunStep::Leave).await?;
        let mut views = self.ledger.views();
        let evicted = views.wait_for(|view| {
            let host = view.record.hosts.get(&key);
            host.is_none_or(|host| host.standing == Standing::Evicted)
        });
        if tokio::time::timeout(TIMEOUT + session.view().settle, evicted)
            .await
            .is_err()
        {
            return Err(ServerError::NotPreempted);
        }
        let array = session.gate.array.clone();
        self.runtime
            .blocking(move || certificate.check_refusals(&*array).map(|()| certificate))
            .await
    }
}
