//! Reads the name and the addresses under which Ceph may know this host.

use std::sync::Arc;
use std::time::Duration;

use cluster_model::ceph::hosts::HostIdentity;
use tokio::sync::watch;

use super::networks::own_addresses;

const INTERVAL: Duration = Duration::from_secs(5);
/// Keeps heartbeats small. Physical interfaces are listed before those that were created later.
const ADDRESSES_MAX: usize = 128;

pub(crate) fn read() -> Arc<HostIdentity> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let addresses = own_addresses().into_iter().filter(|it| !it.is_loopback());
    Arc::new(HostIdentity {
        name: name.trim().to_owned(),
        addresses: addresses.take(ADDRESSES_MAX).collect(),
    })
}

/// Publishes changes until the task is dropped. Listing the addresses can block, so the heartbeat must not do it.
pub(crate) async fn refresh(identity: watch::Sender<Arc<HostIdentity>>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Ok(current) = host_util::spawn_blocking(read).await {
            identity.send_replace(current);
        }
    }
}
