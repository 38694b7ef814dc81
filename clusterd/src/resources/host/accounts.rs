//! Decrypts the accounts of SMB shares and RBD pools for the broker, and exchanges the keys to them and to the sign-in
//! secrets with the other nodes.

use std::io;
use std::time::Duration;

use cluster_model::replicated::state::{Account, SignInMethod};
use cluster_model::{ClusterState, NodeId, NodeRole, VolumeId};
use futures::future::select_ok;
use proto::broker::{self as wire, account::Secret};
use proto::peer::AccountKeyRequest;
use proto::peer::peer_client::PeerClient;
use storage_disk::volume::{SessionUrl, VolumeAddress};

use crate::base::log::Log;
use crate::resources::certificates::CertificateStore;
use crate::resources::net::Dialer;

const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts to get a key. The first attempts can precede the other nodes' copy of the entry.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);

/// Describes an account for the broker. It has no secret if this node lacks the key.
pub(crate) fn open(cert_store: &CertificateStore, account: &Account) -> wire::Account {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    wire::Account {
        user: account.user.clone(),
        key: account.key.clone(),
        secret: cert_store
            .open_account(account)
            .map(|it| match account.method {
                SignInMethod::Password => Secret::Password(text(it)),
                SignInMethod::Keytab => Secret::Keytab(it),
                SignInMethod::CephKey => Secret::CephKey(text(it)),
            }),
    }
}

/// Whether the state has an account under this key.
pub(crate) fn is_used(state: &ClusterState, key: &str) -> bool {
    let of_volumes = state.accounts.values().map(|it| &it.account);
    let of_volumes = of_volumes.chain(state.operations.secrets());
    (of_volumes.chain(cluster_secrets(state))).any(|it| it.key == key)
}

/// Lists the secrets of the identity providers and of the SMTP server.
fn cluster_secrets(state: &ClusterState) -> impl Iterator<Item = &Account> {
    let of_mail = state.mail.iter().flat_map(|it| &it.password);
    state.sign_in.secrets().chain(of_mail)
}

/// Returns the cluster's secrets that a node needs. Any voter may become the leader, which verifies sign-ins and sends mail.
pub(crate) fn for_sign_in(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Account> {
    let may_lead = state.nodes.get(&node).is_some_and(|it| it.role.may_lead());
    cluster_secrets(state).filter(move |_| may_lead)
}

/// Returns the backup keys that a node needs. Any node but a witness may run a backup or a restore.
pub(crate) fn for_backups(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Account> {
    let role = state.nodes.get(&node).map(|it| it.role);
    let is_user = role.is_some_and(|role| role != NodeRole::Witness);
    state.operations.secrets().filter(move |_| is_user)
}

/// Returns a volume's account if the node needs it.
pub(crate) fn for_node(state: &ClusterState, node: NodeId, volume: VolumeId) -> Option<&Account> {
    let is_user = state.nodes.get(&node)?.role != NodeRole::Witness
        && state.volumes.get(&volume)?.reaches(node);
    Some(&state.accounts.get(&volume).filter(|_| is_user)?.account)
}

/// Returns the account for another cluster's share or pool: that of a volume on the same server, which is the only one
/// that may see it. Returns `None` for an address that needs no account.
pub(crate) fn for_address(
    state: &ClusterState,
    cert_store: &CertificateStore,
    url: &str,
) -> io::Result<Option<wire::Account>> {
    let server = |url: &str| {
        Some(match url.parse::<VolumeAddress>().ok()?.into_session()? {
            SessionUrl::Smb(url) => (Some((url.host.to_lowercase(), url.port)), url.kdcs),
            SessionUrl::Rbd(url) => (None, url.monitors),
        })
    };
    let Some(wanted) = server(url) else {
        return Ok(None);
    };
    let volumes = state.volumes.values();
    let beside = volumes.filter(|it| server(&it.url).as_ref() == Some(&wanted));
    let records = beside.filter_map(|it| state.accounts.get(&it.id));
    let mut accounts = records
        .filter(|it| it.refusal.is_none())
        .map(|it| open(cert_store, &it.account));
    accounts.find(|it| it.secret.is_some()).map(Some).ok_or_else(|| {
        io::Error::other(format!(
            "this cluster has no account for {url}; first add a volume on the same server, such as another directory of the share, with an account that can read both"
        ))
    })
}

/// Gets the keys that this node lacks, until the task is dropped.
pub(crate) async fn fetch_keys(me: NodeId, log: Log, cert_store: CertificateStore, dialer: Dialer) {
    let (mut states, mut pause) = (log.raft.state(), RETRY_PAUSE);
    loop {
        let state = states.borrow_and_update().clone();
        let needed = state.accounts.keys();
        let needed = needed.filter_map(|id| Some((Some(*id), for_node(&state, me, *id)?)));
        let needed = needed.chain(for_sign_in(&state, me).map(|it| (None, it)));
        let needed = needed.chain(for_backups(&state, me).map(|it| (None, it)));
        let missing: Vec<_> = needed
            .filter(|(_, it)| cert_store.account_key(it).is_none())
            .collect();
        let mut is_complete = true;
        for (volume, account) in missing {
            is_complete &= fetch_key(&state, volume, (&cert_store, &dialer), account).await;
        }
        if is_complete {
            pause = RETRY_PAUSE;
            if states.changed().await.is_err() {
                return;
            }
        } else {
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Asks the nodes for the key to a volume's account or to a sign-in secret, and returns whether it is saved.
pub(crate) async fn fetch_key(
    state: &ClusterState,
    volume: Option<VolumeId>,
    (cert_store, dialer): (&CertificateStore, &Dialer),
    account: &Account,
) -> bool {
    let nodes = state.nodes.values();
    let asks: Vec<_> = nodes
        .map(|it| Box::pin(ask(dialer, &it.address, volume, account)))
        .collect();
    let key = if asks.is_empty() {
        None
    } else {
        select_ok(asks).await.ok().map(|(key, _)| key)
    };
    let kept = key.map(|key| cert_store.keep_account_key(key, |it| is_used(state, it)));
    if let Some(Err(error)) = &kept {
        tracing::warn!(%error, "cannot save the key to a stored secret");
    }
    matches!(kept, Some(Ok(())))
}

async fn ask(
    dialer: &Dialer,
    address: &str,
    volume: Option<VolumeId>,
    account: &Account,
) -> Result<[u8; 32], ()> {
    let mut client = PeerClient::new(dialer.channel(address).map_err(drop)?);
    let asked = client.account_key(AccountKeyRequest {
        volume: volume.map_or(0, |it| it.0),
        key: account.key.clone(),
    });
    let reply = tokio::time::timeout(ASK_TIMEOUT, asked).await;
    let reply = reply.map_err(drop)?.map_err(drop)?;
    CertificateStore::parse_account_key(account, &reply.get_ref().key).ok_or(())
}
