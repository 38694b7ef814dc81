//! `clusterctl vm vnc` and `vm screenshot`: access a VM's screen through the authenticated API connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpListener;

use super::export::{TunnelTarget, forward};
use crate::Context;
use crate::client::{Api, CliError};
use crate::{output, output_file};

/// The ports of the VNC displays :0 to :99.
const PORTS: std::ops::Range<u16> = 5900..6000;
/// The largest screen: 8K.
const PIXELS_MAX: usize = 7_680 * 4_320;
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves the screen to local VNC viewers until a signal arrives.
pub(super) async fn vnc(c: &Context, name: &str, port: Option<u16>) -> Result<ExitCode, CliError> {
    let api = c.connect().await?.api;
    // Report problems here, because a viewer would only see its connection close.
    picture(api.clone(), name).await?;
    let ports = port.map_or(PORTS.collect(), |port| vec![port]).into_iter();
    let places: Vec<SocketAddr> = ports
        .map(|port| (Ipv4Addr::LOCALHOST, port).into())
        .collect();
    let listener = TcpListener::bind(&places[..]).await;
    let listener = listener.map_err(|error| {
        CliError::Local(format!(
            "cannot listen for VNC viewers: {error}; choose another port with --port"
        ))
    })?;
    let here = listener.local_addr()?;
    c.show(&json!({ "address": here }), format!("vnc://{here}"))?;
    eprintln!(
        "Open this address in a VNC viewer, as the same user. Reconnect after {name} migrates. Press Ctrl-C to stop."
    );
    let mut ended = std::pin::pin!(output::termination_signal());
    loop {
        let (viewer, from) = tokio::select! {
            accepted = listener.accept() => accepted?,
            signal = &mut ended => return signal.map(|_| ExitCode::SUCCESS),
        };
        // VNC also gives keyboard access under this user's token, so reject other users.
        let sockets = ["tcp", "tcp6"]
            .map(|table| std::fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default());
        if user_of(&sockets.concat(), from, here) != Some(nix::unistd::geteuid().as_raw()) {
            eprintln!("rejected a VNC connection from another user");
            continue;
        }
        viewer.set_nodelay(true)?;
        let carried = forward(api.clone(), (name.to_owned(), TunnelTarget::Screen), viewer);
        host_util::spawn(async {
            carried
                .await
                .inspect_err(|error| eprintln!("a VNC viewer was disconnected: {error}"))
        });
    }
}

/// Finds the owner of a connected socket in the kernel's table (Documentation/networking/proc_net_tcp.rst).
fn user_of(sockets: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let is = |written: &str, address| match address {
        SocketAddr::V4(address) => {
            let word = format!(
                "{:08X}:{:04X}",
                u32::from_ne_bytes(address.ip().octets()),
                address.port()
            );
            written.trim_start_matches("0000000000000000FFFF0000") == word
        }
        SocketAddr::V6(_) => false,
    };
    sockets.lines().find_map(
        |line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, ESTABLISHED, _, _, _, user, ..]
                if is(local, from) && is(remote, to) =>
            {
                user.parse().ok()
            }
            _ => None,
        },
    )
}

/// Writes the screen into a PNG file.
pub(super) async fn screenshot(
    c: &Context,
    name: &str,
    file: Option<PathBuf>,
) -> Result<ExitCode, CliError> {
    let file = file.unwrap_or_else(|| format!("{}.png", name.trim_start_matches("vm/")).into());
    output_file::check_replaceable(&file, "a PNG image", b"\x89PNG")?;
    let picture = picture(c.connect().await?.api, name).await?;
    picture
        .write(&file)
        .map_err(|error| CliError::Local(format!("cannot write {}: {error}", file.display())))?;
    let Framebuffer { width, height, .. } = picture;
    c.print(
        &json!({ "file": file, "width": width, "height": height }),
        format!("✔ {}, {width} × {height}", file.display()),
    )
}

async fn picture(api: Api, name: &str) -> Result<Framebuffer, CliError> {
    let (mut near, far) = tokio::io::duplex(1 << 20);
    let carried = host_util::spawn(forward(api, (name.to_owned(), TunnelTarget::Screen), far));
    let seen = tokio::time::timeout(CAPTURE_TIMEOUT, Framebuffer::capture(&mut near)).await;
    let seen = seen.map_err(|_| {
        CliError::timed_out(format!(
            "timed out reading the screen of {name}; see: clusterctl vm show {name}"
        ))
    })?;
    if seen
        .as_ref()
        .is_err_and(|error| error.kind() != io::ErrorKind::InvalidData)
    {
        // The connection ended, so prefer the node's error.
        carried.await.map_err(io::Error::other)??;
    }
    seen.map_err(|error| CliError::Local(format!("cannot read the screen of {name}: {error}")))
}

/// RGB pixels, row by row.
struct Framebuffer {
    width: usize,
    height: usize,
    pixels: Vec<u8>,
}

fn invalid_data<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

async fn bytes(server: &mut DuplexStream, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    server.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn pair(server: &mut DuplexStream) -> io::Result<(usize, usize)> {
    Ok((
        server.read_u16().await?.into(),
        server.read_u16().await?.into(),
    ))
}

impl Framebuffer {
    fn blank((width, height): (usize, usize)) -> io::Result<Framebuffer> {
        match width * height {
            pixels @ 1..=PIXELS_MAX => Ok(Framebuffer {
                width,
                height,
                pixels: vec![0; 3 * pixels],
            }),
            _ => invalid_data("invalid screen size"),
        }
    }

    /// Reads the whole screen from a VNC server, uncompressed (RFC 6143, sections 7.1 to 7.7.1).
    async fn capture(server: &mut DuplexStream) -> io::Result<Framebuffer> {
        /// SetPixelFormat: 32 bits, little-endian, red first. SetEncodings: Raw, DesktopSize.
        const FORMAT: [u8; 20] = [
            0, 0, 0, 0, 32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0,
        ];
        const ENCODINGS: [u8; 12] = [2, 0, 0, 2, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0x21];
        bytes(server, 12).await?;
        server.write_all(b"RFB 003.008\n").await?;
        let offered = server.read_u8().await?;
        bytes(server, offered.into()).await?;
        // Select no authentication and a shared session.
        server.write_all(&[1, 1]).await?;
        if server.read_u32().await? != 0 {
            return invalid_data("the VNC server requires a password");
        }
        let mut picture = Framebuffer::blank(pair(server).await?)?;
        // Skip the server's pixel format and its name, which is shorter than 64 KiB.
        bytes(server, 18).await?;
        let name = server.read_u16().await?;
        bytes(server, name.into()).await?;
        server
            .write_all(&[&FORMAT[..], &ENCODINGS].concat())
            .await?;
        loop {
            let all = [0x0300, 0, 0, picture.width as u16, picture.height as u16];
            server
                .write_all(all.map(u16::to_be_bytes).as_flattened())
                .await?;
            if picture.update(server).await? {
                return Ok(picture);
            }
        }
    }

    /// Applies one FramebufferUpdate, and returns whether it covered every pixel.
    async fn update(&mut self, server: &mut DuplexStream) -> io::Result<bool> {
        const RAW: i32 = 0;
        const DESKTOP_SIZE: i32 = -223;
        let (0, rectangles) = pair(server).await? else {
            return invalid_data("the VNC server sent an unexpected message");
        };
        let mut brought = 0;
        for _ in 0..rectangles {
            let ((left, top), (width, height)) = (pair(server).await?, pair(server).await?);
            match server.read_i32().await? {
                DESKTOP_SIZE => (*self, brought) = (Framebuffer::blank((width, height))?, 0),
                RAW => {
                    for row in top..top + height {
                        self.draw((left, row), &bytes(server, 4 * width).await?);
                    }
                    brought += width * height;
                }
                _ => return invalid_data("the VNC server used an unexpected encoding"),
            }
        }
        Ok(brought >= self.width * self.height)
    }

    /// Draws a row, clipped to the screen.
    fn draw(&mut self, (left, row): (usize, usize), drawn: &[u8]) {
        let row = self
            .pixels
            .chunks_mut(3 * self.width)
            .nth(row)
            .unwrap_or_default();
        for (pixel, drawn) in row.chunks_mut(3).skip(left).zip(drawn.as_chunks::<4>().0) {
            pixel.copy_from_slice(&drawn[..3]);
        }
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = png::Encoder::new(
            std::fs::File::create(path)?,
            self.width as u32,
            self.height as u32,
        );
        file.set_color(png::ColorType::Rgb);
        let mut file = file.write_header()?;
        file.write_image_data(&self.pixels)?;
        Ok(file.finish()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_established_sockets_identify_a_user() {
        let sockets = "0: 0100007F:170C 0100007F:9C40 01 0:0 00:0 0 1000 0 1\n1: 0100007F:9C40 0100007F:170C 01 0:0 00:0 0 1001 0 2\n2: 0100007F:9C41 0100007F:170C 05 0:0 00:0 0 0 0 0";
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        assert_eq!(user_of(sockets, at(40_000), at(5_900)), Some(1_001));
        // The table lists a closed socket with uid 0, which must not count as root.
        assert_eq!(user_of(sockets, at(40_001), at(5_900)), None);
    }
}
