//! Receives a migration: listens for the source and runs the engine's destination side. The driver starts this at
//! launch.
//!
//! Nothing here starts the guest. The VM stays paused until the Raft log has transferred ownership and `clusterd` sends
//! a run permit. With *post-copy*, some memory arrives after that, so pages are fetched on threads that never block on
//! a missing one.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use host_util::failpoint;
use migration_core::tls::ExpectedSource;
use migration_core::{
    Credentials, DiskStreams, HostError, ReceiveOptions, ReceiveStatus, receive, receive_stream,
    take_disks,
};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::storage::IncomingDisk;
use super::{IncomingError, Migration, Side, listeners, relay, sink};
use crate::dedicated_runtime;
use crate::hypervisor::IncomingMemory;
use crate::monitor::Monitor;
use crate::phase::Phase;

/// The timeout for the source's first connection. It equals the time for which the source waits for the destination to
/// be ready. If the source's monitor dies in between, its VM stays down for this long.
const SOURCE_TIMEOUT: Duration = Duration::from_nanos(cluster_model::node::flow::READY_PATIENCE_NS);

impl Monitor {
    /// Starts listening for the source on the configured addresses. Called once at startup; does nothing unless this
    /// monitor is a destination.
    pub async fn receive(self: &Arc<Self>) -> Result<(), IncomingError> {
        let Some(incoming) = &self.config.incoming else {
            return Ok(());
        };
        let disks = self.start_disk_receiver();
        let memory = self.machine.incoming();
        let threads = match &memory {
            IncomingMemory::Pages(pages) if pages.late_pages().is_some() => {
                dedicated_runtime::threads("memory").map_err(IncomingError::Threads)?
            }
            _ => Handle::current(),
        };
        let listen = incoming.listen.clone();
        let binding = threads.spawn(async move { listeners::Listeners::bind(&listen).await });
        let listeners = binding.await.map_err(io::Error::from);
        let listeners = listeners.map_err(IncomingError::Threads)??;
        let addresses = listeners.addresses().map(|address| address.to_string());
        let addresses = addresses.collect();
        let expected = ExpectedSource::default();
        let acceptor = self.acceptor(listeners, expected.clone())?;
        let id = incoming.migration;
        let credentials = Credentials {
            migration_id: incoming.source_migration.0,
            ticket: incoming.ticket,
        };
        let (status, watch_status) = watch::channel(ReceiveStatus::default());
        {
            let mut state = self.lock();
            state.incoming_addresses = addresses;
            let side = Side::Receiving {
                status: watch_status.clone(),
                expected,
            };
            state.migration = Some(Migration {
                id,
                side,
                in_place: false,
                permit_ns: 0,
                running_ns: 0,
            });
        }
        self.notify();
        host_util::spawn(relay(
            Arc::downgrade(self),
            watch_status,
            CancellationToken::new(),
        ));
        let (rest, others) = (status.subscribe(), Handle::current());
        let monitor = self.clone();
        threads.spawn(async move {
            let options = ReceiveOptions {
                source_timeout: SOURCE_TIMEOUT,
                ..ReceiveOptions::default()
            };
            let received = async {
                failpoint::reach("sink.setup").await?;
                let cancel = monitor.ended.child_token();
                let received = match memory {
                    IncomingMemory::Pages(pages) => {
                        let vm = Arc::new(sink::Sink::new(monitor.clone(), pages, disks));
                        receive(acceptor, credentials, vm, options, status, cancel).await
                    }
                    IncomingMemory::Stream(stream) => {
                        let vm = (
                            Arc::new(sink::Sink::new(monitor.clone(), (), disks)),
                            stream,
                        );
                        receive_stream(acceptor, credentials, vm, options, status, cancel).await
                    }
                };
                received.map_err(HostError::from)
            };
            match received.await {
                Ok(received) => {
                    let bytes = received.status.received_bytes;
                    tracing::info!(bytes, "received the VM");
                    if let Some(fetching) = received.fetching {
                        // Keep this off the fetching threads: it takes locks whose holder may be waiting for a page.
                        others.spawn(monitor.clone().supervise_post_copy(fetching, rest));
                    }
                }
                // Once the state is loaded, the source's connection no longer matters.
                Err(reason) if monitor.lock().phase != Phase::Incoming => {
                    let reason = reason.to_string();
                    tracing::info!(reason, "the source disconnected after the VM was received");
                }
                Err(reason) => monitor.fail(&format!("could not receive the VM: {reason}")),
            }
            if let Err(error) = failpoint::reach("sink.after_complete").await {
                monitor.fail(&error.to_string());
            }
        });
        Ok(())
    }

    /// Starts writing the disks of a storage migration, if there are any. Returns the queue for admitted disk
    /// connections.
    fn start_disk_receiver(self: &Arc<Self>) -> Option<DiskStreams> {
        let copies = self.machine.take_copies();
        if copies.is_empty() {
            return None;
        }
        let sink = |disk| IncomingDisk::sink(disk, self.allocations());
        let sinks = copies.into_iter().map(sink).collect();
        let (streams, taken) = mpsc::channel(1);
        let monitor = self.clone();
        let disk_receiver = host_util::spawn(async move {
            if let Err(error) = take_disks(taken, sinks).await {
                monitor.fail(&format!("could not receive the VM's disks: {error}"));
            }
        });
        self.lock().disk_receiver = Some(disk_receiver);
        Some(streams)
    }

    /// Stops the disk receiver, so that only the VM writes to the copied disks from now on.
    pub(in crate::monitor) async fn stop_disk_receiver(&self) {
        let disk_receiver = self.lock().disk_receiver.take();
        if let Some(disk_receiver) = disk_receiver {
            disk_receiver.abort();
            let _ = disk_receiver.await;
        }
    }
}
