//! Moves a TLS session's records from TCP to RDMA when both hosts have a suitable network card.
//!
//! The source offers RDMA as a second ALPN protocol name. A destination with RDMA devices selects it, and any other selects the
//! original name. After authenticating, the peers test the path ([`::rdma::agree`]). The same session continues over the result, so
//! all data stays encrypted.

use std::io;

use super::stream::TlsStream;
use crate::net::BoxStream;

#[cfg(feature = "rdma")]
pub use ::rdma::{DeviceList, Devices};

/// The protocol name that offers RDMA.
pub(super) const ALPN: &[u8] = b"baton-memory-rdma/1";

/// The reason why this host can only use TCP.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("RDMA is unavailable: {0}")]
pub struct NoRdma(String);

/// Finds this host's RDMA devices. Call it before dropping privileges, and [`Devices::open`] afterwards.
///
/// # Errors
/// If there is none, or this program was built without the feature `rdma`.
#[cfg(feature = "rdma")]
pub fn look() -> Result<DeviceList, NoRdma> {
    let found = DeviceList::look().map_err(|error| NoRdma(error.to_string()))?;
    if found.is_empty() {
        return Err(NoRdma(
            "this host has no RDMA device (see `rdma link`)".into(),
        ));
    }
    Ok(found)
}

/// An uninhabited placeholder for builds without the `rdma` feature.
#[cfg(not(feature = "rdma"))]
#[derive(Clone, Debug)]
pub struct Devices(std::convert::Infallible);

/// An uninhabited placeholder for builds without the `rdma` feature.
#[cfg(not(feature = "rdma"))]
#[derive(Debug)]
pub struct DeviceList(std::convert::Infallible);

#[cfg(not(feature = "rdma"))]
impl Devices {
    /// Unreachable without the `rdma` feature.
    pub fn open(found: DeviceList) -> Devices {
        match found.0 {}
    }
}

/// Always fails, because this build has no RDMA support.
#[cfg(not(feature = "rdma"))]
pub fn look() -> Result<DeviceList, NoRdma> {
    Err(NoRdma("this program was built without RDMA support".into()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Source,
    Destination,
}

/// Switches to RDMA if both sides can, and otherwise keeps TCP. Also returns whether it switched.
#[cfg(feature = "rdma")]
pub(super) async fn switch_to_rdma(
    mut tls: TlsStream,
    devices: &Devices,
    end: End,
) -> io::Result<(BoxStream, bool)> {
    use ::rdma::{RdmaStream, Turn, agree};
    use std::net::{IpAddr, Ipv6Addr};

    let ends = crate::relay::tcp(tls.transport())
        .and_then(|tcp| Some((tcp.local_addr().ok()?, tcp.peer_addr().ok()?)))
        .map(|(own, peer)| (own.ip().to_canonical(), peer.ip().to_canonical()));
    let (own, peer) = ends.unwrap_or((
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    ));
    let turn = match end {
        End::Source => Turn::First,
        End::Destination => Turn::Second,
    };
    let local = devices.at(own);
    if local.is_none() {
        tracing::warn!(%own, "no RDMA device has this address");
    }
    let Some(path) = agree(&mut tls, local, peer, turn).await? else {
        tracing::warn!(%own, %peer, "migrating over TCP: RDMA is not available on both hosts");
        return Ok((Box::new(tls), false));
    };
    // The peer's next bytes on the TCP connection may already be buffered.
    let tls =
        tls.replace_transport(|tcp, heard| Ok(Box::new(RdmaStream::new(path, tcp, heard)?)))?;
    tracing::info!(%own, %peer, "migrating over RDMA");
    Ok((Box::new(tls), true))
}

/// Unreachable without the `rdma` feature.
#[cfg(not(feature = "rdma"))]
pub(super) async fn switch_to_rdma(
    _: TlsStream,
    devices: &Devices,
    _: End,
) -> io::Result<(BoxStream, bool)> {
    match devices.0 {}
}
