//! Moves a TLS session's records from TCP to RDMA when both hosts have a suitable network card.
//!
//! The source offers RDMA as a second ALPN protocol name. A destination with RDMA devices selects it, and any other selects the
//! original name. After authenticating, the peers test the path ([`::rdma::agree`]). The same session continues over the result, so
//! all data stays encrypted.

use std::io;

use tokio::io::BufReader;
use tokio_rustls::TlsStream;

use crate::net::BoxStream;

#[cfg(feature = "rdma")]
pub use ::rdma::{Devices, Found};

/// The protocol's name where its bytes may go by RDMA.
pub(super) const ALPN: &[u8] = b"baton-memory-rdma/1";

/// Why memory goes over TCP alone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("RDMA is unavailable: {0}")]
pub struct NoRdma(String);

/// Looks for this host's RDMA devices; to be done before this process gives up its rights, and [`Devices::open`] after it.
///
/// # Errors
/// When there is none, or this program was built without the feature `rdma`.
#[cfg(feature = "rdma")]
pub fn look() -> Result<Found, NoRdma> {
    let found = Found::look().map_err(|error| NoRdma(error.to_string()))?;
    if found.is_empty() {
        return Err(NoRdma(
            "this host has no RDMA device (see `rdma link`)".into(),
        ));
    }
    Ok(found)
}

/// What a build without the feature `rdma` can have of devices: nothing.
#[cfg(not(feature = "rdma"))]
#[derive(Clone, Debug)]
pub struct Devices(std::convert::Infallible);

/// What it can find.
#[cfg(not(feature = "rdma"))]
#[derive(Debug)]
pub struct Found(std::convert::Infallible);

#[cfg(not(feature = "rdma"))]
impl Devices {
    /// Never called, as nothing is found.
    pub fn open(found: Found) -> Devices {
        match found.0 {}
    }
}

/// Says that there can be none.
///
/// # Errors
/// Always.
#[cfg(not(feature = "rdma"))]
pub fn look() -> Result<Found, NoRdma> {
    Err(NoRdma("this program was built without RDMA support".into()))
}

/// Which end of a connection this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Source,
    Destination,
}

/// Leaves TCP, if both sides can; otherwise the stream stays as it is.
#[cfg(feature = "rdma")]
pub(super) async fn detour(
    mut tls: TlsStream<BufReader<BoxStream>>,
    devices: &Devices,
    end: End,
) -> io::Result<(BoxStream, bool)> {
    use ::rdma::{RdmaStream, Turn, agree};
    use std::net::{IpAddr, Ipv6Addr};

    let (own, peer) = crate::net::ends(tls.get_ref().0.get_ref()).unwrap_or((
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    ));
    let turn = match end {
        End::Source => Turn::First,
        End::Destination => Turn::Second,
    };
    let place = devices.at(own);
    if place.is_none() {
        tracing::warn!(%own, "no RDMA device has this address");
    }
    let Some(path) = agree(&mut tls, place, peer, turn).await? else {
        tracing::warn!(%own, %peer, "migrating over TCP: RDMA is not available on both hosts");
        return Ok((Box::new(tls), false));
    };
    let under = tls.get_mut().0;
    // What the peer says on the old connection after this may have been read already.
    let heard = under.buffer().to_vec();
    let nothing: BoxStream = Box::new(tokio::io::empty());
    let tcp = std::mem::replace(under.get_mut(), nothing);
    let stream: BoxStream = Box::new(RdmaStream::new(path, tcp, &heard)?);
    *under = BufReader::with_capacity(super::READ_AHEAD_BYTES, stream);
    tracing::info!(%own, %peer, "migrating over RDMA");
    Ok((Box::new(tls), true))
}

/// Never called, as there are no devices.
#[cfg(not(feature = "rdma"))]
pub(super) async fn detour(
    _: TlsStream<BufReader<BoxStream>>,
    devices: &Devices,
    _: End,
) -> io::Result<(BoxStream, bool)> {
    match devices.0 {}
}
