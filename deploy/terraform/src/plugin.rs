//! Serves Terraform's plugin protocol: gRPC over TLS, on a socket that the provider announces on standard output.
//!
//! Any client of the socket acts with the user's access token. Terraform's client certificate has a P-521 key, which
//! ring cannot verify, so the socket is in a directory that only this user can enter.

mod calls;
mod messages;
mod msgpack;

use std::error::Error;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, Request, Response};
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

use self::calls::Provider;

/// The compression flag and the length that precede a gRPC message.
const PREFIX_BYTES: usize = 5;
const STATUS_OK: u16 = 0;
const STATUS_UNIMPLEMENTED: u16 = 12;

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Serves until Terraform requests a shutdown.
pub fn serve() -> Fallible<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    runtime.block_on(listen())
}

async fn listen() -> Fallible<()> {
    // Ctrl+C reaches the whole process group. Terraform then stops the provider, and still needs its results.
    let _interrupts = signal(SignalKind::interrupt())?;
    let directory = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path)?;
    let (acceptor, certificate) = tls()?;
    println!("1|6|unix|{}|grpc|{certificate}", path.display());
    let (provider, shutdown) = (Arc::new(Provider::default()), Arc::new(Notify::new()));
    let requested = shutdown.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(
                acceptor.clone(),
                stream,
                provider.clone(),
                shutdown.clone(),
            ));
        }
    });
    requested.notified().await;
    Ok(())
}

/// Creates a self-signed certificate, and returns it in the form of the announcement.
fn tls() -> Fallible<(TlsAcceptor, String)> {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    #[allow(
        deprecated,
        reason = "a local socket needs no post-quantum key exchange"
    )]
    let crypto = rustls::crypto::ring::default_provider();
    let mut config = rustls::ServerConfig::builder_with_provider(crypto.into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok((
        Arc::new(config).into(),
        STANDARD_NO_PAD.encode(identity.cert.der()),
    ))
}

async fn serve_connection(
    acceptor: TlsAcceptor,
    stream: UnixStream,
    provider: Arc<Provider>,
    shutdown: Arc<Notify>,
) -> Fallible<()> {
    let mut connection = h2::server::handshake(acceptor.accept(stream).await?).await?;
    while let Some((request, response)) = connection.accept().await.transpose()? {
        if request.uri().path() == "/plugin.GRPCController/Shutdown" {
            shutdown.notify_one();
        }
        tokio::spawn(serve_call(provider.clone(), request, response));
    }
    Ok(())
}

/// Answers a unary call. Terraform also opens optional streams, and accepts that they are not implemented.
async fn serve_call(
    provider: Arc<Provider>,
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
) -> Fallible<()> {
    let (head, mut body) = request.into_parts();
    let mut reply = None;
    if let Some(method) = head.uri.path().strip_prefix("/tfplugin6.Provider/") {
        let mut message = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            message.extend_from_slice(&chunk);
        }
        let method = method.to_owned();
        let call = move || provider.call(&method, message.get(PREFIX_BYTES..)?);
        reply = tokio::task::spawn_blocking(call).await?;
    }
    let head = Response::builder().header("content-type", "application/grpc");
    let mut stream = response.send_response(head.body(())?, false)?;
    if let Some(reply) = &reply {
        let length = u32::try_from(reply.len())?.to_be_bytes();
        stream.send_data([&[0][..], &length, reply].concat().into(), false)?;
    }
    let mut trailers = HeaderMap::new();
    let status = reply.map_or(STATUS_UNIMPLEMENTED, |_| STATUS_OK);
    trailers.insert("grpc-status", status.into());
    Ok(stream.send_trailers(trailers)?)
}
