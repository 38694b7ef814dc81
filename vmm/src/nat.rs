//! `vmm --serve-nat`: the NAT network of a local cluster, which needs no privileges.
//!
//! ```text
//!  monitor on n1 ─┐
//!                 ├─► this process ◄─► a QEMU without a guest, with its user-mode network ◄─► host
//!  monitor on n2 ─┘                    (DHCP, DNS, NAT, and SSH forwarded from loopback)
//! ```
//! Each MAC address gets its own *gateway*, for as long as a monitor is connected for it. Both sides of a migration share
//! that gateway, so TCP connections survive. They receive the same frames, and the monitor without a run permit drops them.
//!
//! The usage history counts this traffic. The Prometheus metrics do not, because they are per tap.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio_stream::StreamExt;

use crate::confine::dependent_command;
use crate::qemu_process::installed;
use crate::tap::read_frame;

/// The frames that wait in each direction. A monitor that falls further behind loses frames.
const FRAMES_MAX: usize = 512;

type Mac = [u8; 6];
type Gateways = Arc<Mutex<BTreeMap<Mac, Gateway>>>;

struct Gateway {
    process: Child,
    /// The number of connected monitors.
    users: usize,
    from_guest: mpsc::Sender<Vec<u8>>,
    /// Only a source of further receivers.
    to_guest: broadcast::Receiver<Vec<u8>>,
}

/// Serves the monitors that connect to `socket`, until the process is killed.
pub fn serve(socket: &Path) -> io::Result<()> {
    // A gateway dies with the thread that started it, so there is only one.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(accept(socket))
}

async fn accept(socket: &Path) -> io::Result<()> {
    let mut monitors = proto::unix::listen(socket).await?;
    let gateways = Gateways::default();
    while let Some(monitor) = monitors.next().await {
        let served = serve_monitor(monitor?, gateways.clone());
        host_util::spawn(async move {
            if let Err(error) = served.await {
                eprintln!("vmm: cannot connect a NIC: {error}");
            }
        });
    }
    Ok(())
}

async fn serve_monitor(mut monitor: UnixStream, gateways: Gateways) -> io::Result<()> {
    let mut mac = Mac::default();
    monitor.read_exact(&mut mac).await?;
    let (from_guest, mut to_guest) = {
        let mut gateways = gateways.lock().await;
        let mut gateway = gateways.remove(&mac).map_or_else(|| start(mac), Ok)?;
        gateway.users += 1;
        let channels = (gateway.from_guest.clone(), gateway.to_guest.resubscribe());
        gateways.insert(mac, gateway);
        channels
    };
    let (reader, mut writer) = monitor.split();
    let send = async {
        let mut reader = BufReader::new(reader);
        while let Ok(frame) = read_frame(&mut reader).await
            && from_guest.send(frame).await.is_ok()
        {}
    };
    let receive = async {
        loop {
            match to_guest.recv().await {
                Ok(frame) => {
                    if writer.write_all(&frame).await.is_err() {
                        return;
                    }
                }
                Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    };
    tokio::select! {
        () = send => {}
        () = receive => {}
    }
    let mut gateways = gateways.lock().await;
    if let Some(mut gateway) = gateways.remove(&mac) {
        gateway.users -= 1;
        match gateway.users {
            // The lock is held until the process has ended, because its successor listens on the same address.
            0 => gateway.process.kill().await?,
            _ => drop(gateways.insert(mac, gateway)),
        }
    }
    Ok(())
}

fn start(mac: Mac) -> io::Result<Gateway> {
    let program = installed::default_qemu().map_err(io::Error::other)?;
    let (near, far) = std::os::unix::net::UnixStream::pair()?;
    let arguments = format!(
        "-machine none -nodefaults -no-user-config -display none \
         -sandbox on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny \
         -netdev user,id=host,ipv6=off,hostfwd=tcp:{}-:22 -netdev hubport,id=outer,hubid=0,netdev=host \
         -netdev socket,id=guest,fd=0 -netdev hubport,id=inner,hubid=0,netdev=guest",
        proto::nat::ssh_address(mac)
    );
    let process = Command::from(dependent_command(program))
        .args(arguments.split(' '))
        .stdin(Stdio::from(OwnedFd::from(far)))
        .spawn()?;
    near.set_nonblocking(true)?;
    let (reader, mut writer) = UnixStream::from_std(near)?.into_split();
    let (from_guest, mut sent) = mpsc::channel::<Vec<u8>>(FRAMES_MAX);
    let (received, to_guest) = broadcast::channel(FRAMES_MAX);
    host_util::spawn(async move {
        while let Some(frame) = sent.recv().await
            && writer.write_all(&frame).await.is_ok()
        {}
    });
    host_util::spawn(async move {
        let mut reader = BufReader::new(reader);
        while let Ok(frame) = read_frame(&mut reader).await
            && received.send(frame).is_ok()
        {
            // Let the monitors' tasks empty the queue.
            tokio::task::yield_now().await;
        }
    });
    Ok(Gateway {
        process,
        users: 0,
        from_guest,
        to_guest,
    })
}
