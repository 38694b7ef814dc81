//! Reserves a port for an incoming migration, from its choice until the new monitor listens on it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Mutex;

use host_util::lock::MutexExt;

/// Ports belong to the host, so the whole process shares this set.
static RESERVED: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());

/// One port on several addresses, which no other migration gets until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation(Vec<SocketAddr>);

impl Reservation {
    /// Returns `None` unless the port is free on all of the addresses.
    pub(crate) fn new(ips: &[IpAddr], port: u16) -> Option<Reservation> {
        let addresses = Vec::from_iter(ips.iter().map(|ip| SocketAddr::new(*ip, port)));
        let mut reserved = RESERVED.locked();
        let is_free = |it: &SocketAddr| !reserved.contains(it) && TcpListener::bind(it).is_ok();
        if !addresses.iter().all(is_free) {
            return None;
        }
        reserved.extend(&addresses);
        Some(Reservation(addresses))
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.clone()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED.locked().retain(|it| !self.0.contains(it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_has_one_reservation_at_a_time() {
        // Binding port 0 always succeeds, so only the reservation can refuse it.
        let reserve = || Reservation::new(&[[127, 0, 0, 1].into()], 0);
        let first = reserve().unwrap();
        assert!(reserve().is_none());
        drop(first);
        assert!(reserve().is_some());
    }
}
