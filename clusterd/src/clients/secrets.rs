//! Decrypts the stored secrets for the directory, the OIDC provider and the mail server.

use std::time::Duration;

use cluster_model::replicated::state::Account;

use crate::member::NodeHandle;
use crate::resources::host::accounts;

/// The pause before each attempt to get a key.
const FETCH_PAUSES_MS: [u64; 3] = [0, 300, 1_500];

#[derive(Debug, thiserror::Error)]
#[error(
    "no reachable node has the key to the stored {field}, as after a restore on new hosts; enter that secret again in the sign-in settings"
)]
pub(crate) struct MissingKey {
    field: String,
}

/// Decrypts a stored secret, and gets its key from another node if necessary. An absent secret is empty.
pub(crate) async fn open(
    node: &NodeHandle,
    secret: Option<&Account>,
) -> Result<String, MissingKey> {
    let Some(secret) = secret else {
        return Ok(String::new());
    };
    let cert_store = &node.shared.cert_store;
    // The node that has just stored a secret gives its key away only after it has applied the entry too.
    for pause_ms in FETCH_PAUSES_MS {
        if cert_store.account_key(secret).is_some() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        accounts::fetch_key(&node.state(), None, (cert_store, node.dialer()), secret).await;
    }
    let bytes = cert_store.open_account(secret).ok_or_else(|| MissingKey {
        field: secret.user.clone(),
    })?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
