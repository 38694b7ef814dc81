//! Runs a server for each SMB share and RBD pool that `clusterd` lists, or is about to add.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use host_util::lock::MutexExt;
use proto::broker as wire;
use proto::broker::lun_message::Message;
use storage_disk::relay::Ticket;
use storage_disk::volume::{SessionUrl, VolumeAddress};
use tonic::Status;

use super::Luns;
use crate::sessions::{Policy, SessionServer};

/// The time for which an unlisted volume stays usable after its last use: longer than any `volume add`.
const UNLISTED_LIFE: Duration = Duration::from_secs(600);

/// The served volumes, by address.
pub(super) type Served = HashMap<String, Entry>;

pub(super) struct Entry {
    server: Arc<SessionServer>,
    pub(super) ticket: Ticket,
    /// The volume's ID, if the log has it.
    pub(super) listed: Option<u64>,
}

impl Luns {
    /// Returns the server of a volume that has been listed or signed in to.
    pub(crate) fn session_server(&self, url: &SessionUrl) -> Result<Arc<SessionServer>, Status> {
        let known = self
            .servers
            .sessions
            .locked()
            .get(&url.to_string())
            .cloned();
        known.ok_or_else(|| Status::unavailable("this node has not attached the volume yet"))
    }

    fn publish(&self, served: &Served) {
        let servers = served
            .iter()
            .map(|(url, it)| (url.clone(), it.server.clone()));
        *self.servers.sessions.locked() = servers.collect();
    }

    /// Serves exactly the listed volumes, and those that have been signed in to recently.
    pub(super) fn list_accounts(
        &self,
        served: &mut Served,
        listed: Vec<(SessionUrl, wire::AttachedLun)>,
    ) {
        served.retain(|address, entry| match entry.listed {
            Some(_) => listed.iter().any(|(url, _)| url.to_string() == *address),
            None => entry.server.idle_time() < UNLISTED_LIFE,
        });
        for (url, volume) in listed {
            let entry = served.entry(url.to_string()).or_insert_with(|| Entry {
                server: Arc::new(SessionServer::new(url, self.origin.clone())),
                ticket: rand::random(),
                listed: Some(volume.id),
            });
            entry.listed = Some(volume.id);
            let key = volume.account.as_ref().map(|it| it.key.clone());
            let (calls, key) = (self.calls.clone(), key.unwrap_or_default());
            let verdicts = move |refusal: Option<&str>| {
                calls.send(Message::SignedIn(wire::SignedIn {
                    volume: volume.id,
                    key: key.clone(),
                    refusal: refusal.map(str::to_owned),
                }));
            };
            // The old secret may be wrong by now, and its refusal would count against the new one.
            let policy = Policy {
                uuid: volume.volume_uuid,
                is_refused: volume.is_refused,
                suspension: volume.suspension,
                verdicts: Some(Arc::new(verdicts)),
            };
            match volume.account {
                Some(account) if account.secret.is_none() => entry.server.forget_account(),
                Some(account) => entry.server.set_account(&account),
                None => {}
            }
            entry.server.set_policy(policy);
        }
        self.publish(served);
    }

    /// Tries an account once. A volume that is not listed can then be probed, adopted and read by its address.
    pub(super) async fn sign_in(
        &self,
        request: wire::SignInRequest,
    ) -> Result<wire::SignInReply, Status> {
        let url = request.url.parse::<VolumeAddress>();
        let url = url.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let url = url
            .into_session()
            .ok_or_else(|| Status::invalid_argument("it has no accounts"))?;
        let server = Arc::new(SessionServer::new(url.clone(), self.origin.clone()));
        server.set_account(&request.account.unwrap_or_default());
        let checked = server.check_account(request.writes).await;
        checked.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let probe = server.probe().await;

        let mut attached = self.attached.lock().await;
        let (address, served) = (url.to_string(), &mut attached.accounts);
        if let Some(listed) = served.get(&address).filter(|it| it.listed.is_some()) {
            if request.writes {
                listed.server.expect_key_of(&server);
            }
        } else {
            let entry = Entry {
                server,
                ticket: served
                    .get(&address)
                    .map_or_else(rand::random, |it| it.ticket),
                listed: None,
            };
            served.insert(address.clone(), entry);
            self.publish(served);
        }
        let ticket = served.get(&address).map(|it| it.ticket);
        let route = self.admit(&attached).await?;
        Ok(wire::SignInReply {
            probe: Some(probe),
            relay: ticket.and_then(route),
        })
    }
}
