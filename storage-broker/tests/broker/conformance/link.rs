//! A TCP link between one host and its storage server, which a test can stall and break.

use storage_disk::volume::VolumeAddress;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub struct Link {
    /// The volume's address through this link.
    pub url: String,
    is_stalled: watch::Sender<bool>,
    /// Each connection holds a receiver, and ends at the next change.
    connections: watch::Sender<()>,
}

impl Link {
    pub async fn to_nfs(url: &str) -> Link {
        let VolumeAddress::Nfs(mut url) = url.parse().unwrap() else {
            panic!("not NFS")
        };
        let server = (url.host.clone(), url.nfs_port());
        url.mount_port.get_or_insert(server.1);
        let through = |port| {
            url.port = Some(port);
            VolumeAddress::Nfs(url).to_string()
        };
        Link::to(server, through).await
    }

    /// `url` returns the volume's address for the link's port.
    pub async fn to(server: (String, u16), url: impl FnOnce(u16) -> String) -> Link {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url(listener.local_addr().unwrap().port());
        let (is_stalled, stalls) = watch::channel(false);
        let connections = watch::Sender::new(());
        let breaks = connections.clone();
        tokio::spawn(async move {
            while let Ok((host, _)) = listener.accept().await {
                let forwarding = forward(host, server.clone(), stalls.clone());
                let mut broken = breaks.subscribe();
                tokio::spawn(async move {
                    tokio::select! {
                        _ = forwarding => {}
                        _ = broken.changed() => {}
                    }
                });
            }
        });
        Link {
            url,
            is_stalled,
            connections,
        }
    }

    /// A stalled link queues the host's requests, and delivers them afterwards.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.send_replace(is_stalled);
    }

    /// Closes the present connections.
    pub fn disconnect(&self) {
        self.connections.send_replace(());
    }
}

async fn forward(
    mut host: TcpStream,
    server: (String, u16),
    mut is_stalled: watch::Receiver<bool>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    host.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_host, mut to_host) = host.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from_host.read(&mut buffer).await?;
            if length == 0 || is_stalled.wait_for(|it| !it).await.is_err() {
                return Ok(());
            }
            to_server.write_all(&buffer[..length]).await?;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_host) => ended.map(drop),
    }
}
