//! API calls that share volumes between clusters.

use cluster_model::remote::{RemoteCommand, VolumeOwner};
use cluster_model::{FenceClass, Outcome, Volume, VolumeId};
use proto::admin::{Done, VolumeAddSharedRequest, VolumeShareRequest, VolumeView};
use proto::broker::ProbeVolumeRequest;
use storage_disk::volume::{SessionUrl, VolumeAddress};
use tonic::Status;

use super::{RemotesService, peer_named, refused};
use crate::api::admin::error::invalid;
use crate::api::admin::service::{name, node_named, parse_change, volume_named};
use crate::api::admin::storage::servers;
use crate::api::admin::storage::volume_security::Security;
use crate::api::admin::storage::volumes::{broker_failed, check_probe};
use crate::api::admin::{Principal, views};

impl RemotesService {
    pub(super) async fn volume_share(
        &self,
        principal: &Principal,
        request: VolumeShareRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let volume = volume_named(&state, &request.volume)?;
        let cluster = match peer_named(&state, &request.remote) {
            Ok(peer) => peer.identity.id.clone(),
            Err(_) if request.unshare && request.force => request.remote.clone(),
            Err(unknown) => return Err(unknown),
        };
        if request.unshare && !request.force {
            let status = self.status_of(&state, &cluster).await;
            let status = status
                .map_err(|why| refused(format!("{why}; if it is permanently gone, add --force")))?;
            if status.borrowed.contains(&volume.uuid) {
                return Err(refused(format!(
                    "{} still uses {}; remove it there first: clusterctl volume remove",
                    request.remote, volume.name
                )));
            }
        }
        let command = RemoteCommand::Lend {
            volume: volume.id,
            cluster,
            is_lent: !request.unshare,
        };
        let (index, _) = self.admin.propose(&change, command.into()).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(super) async fn volume_add_shared(
        &self,
        principal: &Principal,
        request: VolumeAddSharedRequest,
    ) -> Result<VolumeView, Status> {
        let (remote, request) = (request.remote, request.volume.unwrap_or_default());
        let change = parse_change(principal, request.change)?;
        let state = self.admin.cluster_state()?;
        let cluster = peer_named(&state, &remote)?.identity.id.clone();
        let nodes = request
            .nodes
            .iter()
            .map(|node| Ok(node_named(&state, node)?.id));
        let nodes = nodes.collect::<Result<_, Status>>()?;
        let lent = self
            .status_of(&state, &cluster)
            .await
            .map_err(refused)?
            .lent;
        let settle = |authority: &str| {
            Security::settle(user_text::volume::url(&request.url), authority)
                .map(|it| it.at_level(state.level))
        };
        // The owner's CA is the default. A URL with `tls=off` contradicts it, and is used as it is.
        let without_options = |url: &str| url.split('?').next().unwrap_or(url).to_owned();
        let inherited = lent
            .iter()
            .filter(|it| {
                request.tls_ca.is_empty()
                    && without_options(&it.url) == without_options(&request.url)
            })
            .find_map(|it| settle(it.tls_ca.as_deref()?).ok());
        let security = inherited.map_or_else(|| settle(&request.tls_ca), Ok);
        let security = security.map_err(|error| invalid(error.to_string()))?;
        servers::check(&state, &security.url, &request.served_by)?;
        let not_shared = || {
            refused(format!(
                "{remote} does not share {} with this cluster; run there: clusterctl volume share VOLUME --with NAME",
                security.url
            ))
        };
        let broker_uid = lent.first().ok_or_else(not_shared)?.broker_uid;
        let account = self
            .admin
            .try_credentials(&state, &security.url, request.credentials.clone())
            .await?;
        let probe = ProbeVolumeRequest {
            url: security.url.clone(),
            cluster_id: cluster.clone(),
            broker_uid,
            tls_ca: security.authority.clone().unwrap_or_default(),
            ask_tls: false,
            root_in_clear: request.mount_in_clear,
        };
        let probe = self.admin.backend.broker()?.probe_volume(probe).await;
        let probe = probe.map_err(|error| broker_failed(&error))?;
        let shared = lent.iter().find(|it| it.uuid == probe.volume_uuid);
        // A remote must not be able to claim a volume of this cluster, or of a third one.
        let has_owner_uid = account.is_some() || probe.owner_uid == broker_uid;
        let shared = shared.filter(|_| probe.owner_cluster_id == cluster && has_owner_uid);
        if probe.reachable && shared.is_none() {
            return Err(not_shared());
        }
        check_probe(&security.url, &cluster, broker_uid, &probe)?;
        let shared = shared.ok_or_else(not_shared)?;
        if shared.tls_ca.is_some() && security.asks() && !security.is_off() {
            return Err(refused(format!(
                "{remote} uses TLS for this volume; add --tls-ca FILE, or append ?tls=off to the URL"
            )));
        }
        let session = security
            .url
            .parse::<VolumeAddress>()
            .ok()
            .and_then(VolumeAddress::into_session);
        let fence = match (shared.fence, session) {
            (FenceClass::GidToken, Some(SessionUrl::Smb(_))) => FenceClass::SmbSession,
            (FenceClass::GidToken, Some(SessionUrl::Rbd(_))) => FenceClass::RbdBlocklist,
            (fence, _) => fence,
        };
        let mut volume = Volume {
            id: VolumeId::default(),
            name: name(&request.name)?,
            url: if request.mount_in_clear {
                probe.url
            } else {
                security.url
            },
            uuid: shared.uuid.clone(),
            fence,
            settle_ms: shared.settle_ms,
            nodes,
            size_bytes: probe.size_bytes,
            tls_ca: security.authority,
            redirected: Default::default(),
            has_protected_cache: false,
            compresses: false,
            risks: None,
        };
        if !request.dry_run {
            let command = RemoteCommand::Borrow {
                volume: volume.clone(),
                owner: VolumeOwner {
                    cluster,
                    broker_uid,
                },
            };
            if let (_, Outcome::Volume(id)) = self.admin.propose(&change, command.into()).await? {
                volume.id = id;
                if let Some(account) = &account {
                    self.admin.record_account(&change, id, account).await?;
                }
                self.admin
                    .record_servers(&change, id, &request.served_by)
                    .await?;
                self.admin
                    .record_cache(&change, id, request.protected_cache)
                    .await?;
            }
        }
        let view = VolumeView {
            free_bytes: probe.free_bytes,
            ..views::volume(&self.admin.state(), &volume)
        };
        Ok(self.admin.with_new_key(view).await)
    }
}
