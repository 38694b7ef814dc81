//! An SMTP server on the loopback interface, which requires TLS and a password.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use host_util::lock::MutexExt;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub const USER: &str = "baton";
pub const PASSWORD: &str = "hunter2";
const AUTHENTICATION: &str = "AUTH PLAIN AGJhdG9uAGh1bnRlcjI=";

#[derive(Default)]
pub struct Inbox {
    pub mails: Mutex<Vec<String>>,
    /// Whether the server refuses every mail.
    pub is_closed: AtomicBool,
    /// Whether the server has deferred `greylisted@`, which it does once.
    has_deferred: AtomicBool,
}

pub struct Server {
    pub starttls_port: u16,
    pub tls_port: u16,
    pub certificate_pem: String,
    pub inbox: Arc<Inbox>,
}

impl Server {
    pub fn start() -> anyhow::Result<Server> {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
        let provider = storage_disk::tls::provider();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![issued.cert.der().clone()], key)?;
        let (config, inbox) = (Arc::new(config), Arc::new(Inbox::default()));
        let listen = |upgrades: bool| -> io::Result<u16> {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let port = listener.local_addr()?.port();
            let (config, inbox) = (config.clone(), inbox.clone());
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let (config, inbox) = (config.clone(), inbox.clone());
                    std::thread::spawn(move || serve(stream, upgrades, config, &inbox));
                }
            });
            Ok(port)
        };
        Ok(Server {
            starttls_port: listen(true)?,
            tls_port: listen(false)?,
            certificate_pem: issued.cert.pem(),
            inbox,
        })
    }

    /// The accepted mails that contain `text`. Each starts with its accepted `RCPT` commands.
    pub fn mails_with(&self, text: &str) -> Vec<String> {
        let mails = self.inbox.mails.locked();
        mails
            .iter()
            .filter(|it| it.contains(text))
            .cloned()
            .collect()
    }
}

/// Sends a reply, if there is one, and reads the next line.
fn exchange(stream: &mut BufReader<impl Read + Write>, reply: &str) -> io::Result<String> {
    if !reply.is_empty() {
        stream
            .get_mut()
            .write_all(format!("{reply}\r\n").as_bytes())?;
        stream.get_mut().flush()?;
    }
    let mut line = String::new();
    match stream.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}

fn serve(
    mut stream: TcpStream,
    upgrades: bool,
    config: Arc<ServerConfig>,
    inbox: &Inbox,
) -> io::Result<()> {
    let mut reply = "220 ready";
    if upgrades {
        let mut plain = BufReader::new(&stream);
        exchange(&mut plain, reply)?;
        if exchange(&mut plain, "250-test\r\n250 STARTTLS")? != "STARTTLS" {
            return stream.write_all(b"530 use STARTTLS\r\n");
        }
        stream.write_all(b"220 go ahead\r\n")?;
        reply = "";
    }
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut stream = BufReader::new(StreamOwned::new(connection, stream));
    let mut is_authenticated = false;
    let mut lines = Vec::new();
    loop {
        let line = exchange(&mut stream, reply)?;
        is_authenticated |= line == AUTHENTICATION;
        reply = match line.split(' ').next().unwrap_or_default() {
            "EHLO" => "250-test\r\n250 AUTH PLAIN",
            "QUIT" => "221 bye",
            _ if !is_authenticated => "535 wrong password",
            "AUTH" => "235 welcome",
            _ if inbox.is_closed.load(Ordering::SeqCst) => "554 closed",
            "RCPT" if line.contains("nobody@") => "550 no such user",
            "RCPT"
                if line.contains("greylisted@")
                    && !inbox.has_deferred.swap(true, Ordering::SeqCst) =>
            {
                "451 try again later"
            }
            "RCPT" => {
                lines.push(line.clone());
                "250 ok"
            }
            "DATA" => {
                lines.push(exchange(&mut stream, "354 go on")?);
                while lines.last().is_some_and(|it| it != ".") {
                    lines.push(exchange(&mut stream, "")?);
                }
                inbox.mails.locked().push(lines.join("\n"));
                "250 accepted"
            }
            _ => "250 ok",
        };
    }
}
