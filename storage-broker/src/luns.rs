//! Runs a server for each LUN, share and pool that `clusterd` lists, and gives the monitors of this host a route to it.

mod accounts;
mod adoption;
mod ledger;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_model::storage::lun::{LunDifference, LunRecord};
use cluster_model::{FenceClass, NodeId};
use host_util::lock::MutexExt;
use lun_layout::Identity;
use lun_server::{Format, HostDevice, LunServer, Use, View};
use proto::broker as wire;
use proto::broker::lun_message::Message;
use proto::broker::luns_server::{self, LunsServer};
use storage_disk::dialer::Dialer;
use storage_disk::relay::Ticket;
use storage_disk::volume::{LunUrl, VolumeAddress};
use tokio::sync::{Mutex, mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

use self::ledger::{Calls, RemoteLedger};
use crate::relay::{LunServers, Relay};
use crate::sessions::Origin;

/// Enough for the records of several LUNs with the most files.
const UPDATE_BYTES_MAX: usize = 256 << 20;

pub(crate) struct Luns {
    pub(crate) servers: LunServers,
    /// The directory for lock files.
    directory: PathBuf,
    local: Relay,
    attached: Mutex<Volumes>,
    calls: Arc<Calls>,
    origin: Origin,
}

#[derive(Default)]
struct Volumes {
    luns: BTreeMap<u64, Attached>,
    accounts: accounts::Served,
}

struct Attached {
    source: Source,
    ticket: Ticket,
    view: watch::Sender<View>,
}

/// The facts whose change needs a new server.
#[derive(Clone, PartialEq)]
struct Source {
    url: LunUrl,
    format: Format,
    node: NodeId,
}

fn format(url: &LunUrl, cluster: &str, volume: &str) -> Result<Format, Status> {
    match (
        url.is_whole,
        Uuid::parse_str(cluster),
        Uuid::parse_str(volume),
    ) {
        (true, ..) => Ok(Format::Whole),
        (false, Ok(cluster), Ok(volume)) => Ok(Format::Layout(Identity { volume, cluster })),
        _ => Err(Status::invalid_argument(
            "the IDs of a LUN and its cluster must be UUIDs",
        )),
    }
}

/// Returns a LUN's record after an update. An error makes the daemon attach again, and send the whole record.
fn record(
    lun: &wire::AttachedLun,
    known: Option<Arc<LunRecord>>,
) -> Result<Arc<LunRecord>, Status> {
    let invalid = |error: serde_json::Error| Status::invalid_argument(error.to_string());
    match known {
        Some(known) if lun.record.is_empty() => Ok(known),
        Some(known) if lun.is_difference => {
            let difference: LunDifference = serde_json::from_slice(&lun.record).map_err(invalid)?;
            let record = difference.apply_to(&known).map(Arc::new);
            record.ok_or_else(|| Status::aborted("an update of a LUN's record is missing"))
        }
        _ => serde_json::from_slice(&lun.record).map_err(invalid),
    }
}

impl Luns {
    pub(crate) fn new(directory: PathBuf, source: Option<IpAddr>) -> Luns {
        let servers = LunServers::default();
        // Cloned hosts share a machine ID, and the nodes of a development cluster a host name too.
        let host = ["/etc/machine-id", "/proc/sys/kernel/hostname"].map(std::fs::read_to_string);
        let place = format!("{:?}", (host.map(Result::ok), &directory, source));
        let host_id = hex::encode(&proto::tls::sha256(place.as_bytes())[..16]);
        Luns {
            origin: Origin { source, host_id },
            local: Relay::with_luns(Dialer::default(), servers.clone()),
            servers,
            directory,
            attached: Mutex::default(),
            calls: Arc::default(),
        }
    }

    fn device(&self, url: LunUrl, format: Format) -> HostDevice {
        let name = match format {
            Format::Layout(identity) => format!("lun-{}.lock", identity.volume),
            Format::Whole => "device.lock".into(),
        };
        let lock = self.directory.join(name);
        HostDevice {
            url,
            usage: Use::Write { lock },
        }
    }

    /// Applies an update, and returns the routes to the servers.
    async fn update(
        &self,
        stream: u64,
        update: wire::LunUpdate,
    ) -> Result<wire::LunRoutes, Status> {
        let mut volumes = self.attached.lock().await;
        let Volumes {
            luns: attached,
            accounts,
        } = &mut *volumes;
        if !self.calls.is_current(stream) {
            return Err(Status::aborted("a newer daemon has attached the LUNs"));
        }
        let (mut wanted, mut listed) = (BTreeMap::new(), Vec::new());
        for lun in update.luns {
            let is_fenced = lun
                .volume
                .as_ref()
                .is_some_and(|it| it.fence_class == FenceClass::Reservation.as_str());
            let volume = crate::parse::volume(lun.volume.clone())?;
            let url = match volume.url.clone() {
                VolumeAddress::Lun(url) => url,
                VolumeAddress::Session(url) => {
                    listed.push((url, lun));
                    continue;
                }
                VolumeAddress::Nfs(_) | VolumeAddress::Device(_) | VolumeAddress::Directory(_) => {
                    return Err(Status::invalid_argument("the volume is not a LUN"));
                }
            };
            let source = Source {
                format: format(&url, &volume.cluster_id, &lun.volume_uuid)?,
                url,
                node: NodeId(update.node),
            };
            let known = attached
                .get(&lun.id)
                .map(|it| it.view.borrow().record.clone());
            let record = record(&lun, known)?;
            let settle = Duration::from_millis(lun.settle_ms.into());
            wanted.insert(
                lun.id,
                (
                    source,
                    View {
                        record,
                        is_fenced,
                        settle,
                    },
                ),
            );
        }
        attached.retain(|id, known| {
            let stays = wanted
                .get(id)
                .is_some_and(|(source, _)| *source == known.source);
            if !stays {
                self.servers
                    .luns
                    .locked()
                    .remove(&known.source.url.to_string());
            }
            stays
        });
        for (id, (source, view)) in wanted {
            let known = attached
                .entry(id)
                .or_insert_with(|| self.start(id, source, view.clone()));
            known.view.send_if_modified(|old| {
                let is_same = Arc::ptr_eq(&old.record, &view.record)
                    && (old.is_fenced, old.settle) == (view.is_fenced, view.settle);
                *old = view;
                !is_same
            });
        }
        self.list_accounts(accounts, listed);
        self.calls.answer(update.answers);
        let route = self.admit(&volumes).await?;
        let luns = volumes.luns.iter().map(|(id, it)| (*id, it.ticket));
        let accounts = volumes.accounts.values();
        let tickets = luns.chain(accounts.filter_map(|it| Some((it.listed?, it.ticket))));
        let relays = tickets.filter_map(|(id, ticket)| Some((id, route(ticket)?)));
        Ok(wire::LunRoutes {
            relays: relays.collect(),
        })
    }

    /// Admits the tickets of all volumes, and returns a function that gives the route for one.
    async fn admit(
        &self,
        volumes: &Volumes,
    ) -> Result<impl Fn(Ticket) -> Option<wire::Relay> + use<>, Status> {
        let luns = volumes.luns.values();
        let luns = luns.map(|it| (it.ticket, it.source.url.to_string()));
        let accounts = volumes.accounts.iter();
        let tickets = luns.chain(accounts.map(|(url, it)| (it.ticket, url.clone())));
        let offer = self
            .local
            .admit(tickets.collect(), Ipv4Addr::LOCALHOST.into(), 0..=0)
            .await;
        let offer = offer.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(move |ticket| {
            offer.as_ref().map(|offer| wire::Relay {
                address: format!("{}:{}", Ipv4Addr::LOCALHOST, offer.port),
                certificate: offer.certificate.clone(),
                ticket: hex::encode(ticket),
            })
        })
    }

    fn start(&self, volume: u64, source: Source, view: View) -> Attached {
        let view = watch::Sender::new(view);
        let ledger = RemoteLedger {
            calls: self.calls.clone(),
            volume,
            node: source.node,
            views: view.subscribe(),
        };
        let device = self.device(source.url.clone(), source.format);
        let server = LunServer::start(Arc::new(device), source.format, Arc::new(ledger));
        tracing::info!(volume = %source.url, "attaching a LUN");
        self.servers
            .luns
            .locked()
            .insert(source.url.to_string(), Arc::new(server));
        Attached {
            source,
            ticket: rand::random(),
            view,
        }
    }
}

pub(crate) struct LunService(Arc<Luns>);

pub(crate) fn service(luns: Arc<Luns>) -> LunsServer<LunService> {
    LunsServer::new(LunService(luns)).max_decoding_message_size(UPDATE_BYTES_MAX)
}

#[tonic::async_trait]
impl luns_server::Luns for LunService {
    type AttachStream = UnboundedReceiverStream<Result<wire::LunMessage, Status>>;

    async fn sign_in(
        &self,
        request: Request<wire::SignInRequest>,
    ) -> Result<Response<wire::SignInReply>, Status> {
        self.0
            .sign_in(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn attach(
        &self,
        request: Request<Streaming<wire::LunUpdate>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (luns, mut updates) = (self.0.clone(), request.into_inner());
        let (messages, receiver) = mpsc::unbounded_channel();
        let stream = luns.calls.connect(messages.clone());
        host_util::spawn(async move {
            let mut sent = None;
            while let Ok(Some(update)) = updates.message().await {
                let message = match luns.update(stream, update).await {
                    Ok(routes) if sent.as_ref() == Some(&routes) => continue,
                    Ok(routes) => Ok(Some(Message::Routes(sent.insert(routes).clone()))),
                    Err(status) => Err(status),
                };
                let _ = messages.send(message.map(|message| wire::LunMessage { message }));
            }
            luns.calls.disconnect(stream);
        });
        Ok(Response::new(receiver.into()))
    }
}
