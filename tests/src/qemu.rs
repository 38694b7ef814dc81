//! Plain QEMU as a benchmark baseline: live migration between two local processes, following QEMU's
//! docs/devel/migration and the QMP reference for `migrate`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use host_util::testing::{PATIENCE, wait_until};
use proto::admin::MigrationView;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};

use crate::measure;

/// Benchmarks time a migration by polling for its end.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The destination's listening address. Replies go to 127.0.0.1, so a benchmark can shape one direction.
pub const DESTINATION: &str = "127.0.0.2";
const PROGRAM: &str = "qemu-system-x86_64";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationOptions {
    /// The number of `multifd` connections; 0 uses a single stream.
    pub multifd: u32,
    /// Compress with zstd at its default level. Needs `multifd`.
    pub zstd: bool,
    pub tls: bool,
    /// The downtime limit.
    pub downtime_ms: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct MigrationResult {
    /// From the command to the source's last byte.
    pub total: Duration,
    /// From the command until the destination runs, like the `total_us` of a Baton migration.
    pub elapsed: Duration,
    /// The CPU time of the source and of the destination, without the start of one and the exit of the other.
    pub cpu_s: [f64; 2],
    /// QEMU's definition of downtime: from the source's pause to its last byte.
    pub downtime: Duration,
    /// Baton's definition of downtime: from the source's STOP timestamp to the destination's RESUME.
    pub blackout: Duration,
    /// On the wire.
    pub sent_bytes: u64,
}

/// Returns the duration of a Baton migration without the destination's startup, which QEMU's total also excludes.
pub fn copied_in(end: &MigrationView) -> Duration {
    let rounds = end.rounds.iter().map(|round| round.duration_us);
    Duration::from_micros(rounds.sum())
}

/// Returns QEMU's version, or an error that names the package to install.
pub async fn version() -> Result<String, String> {
    let output = Command::new(PROGRAM).arg("--version").output().await;
    let text = match output {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).into_owned()
        }
        _ => {
            return Err(format!(
                "{PROGRAM} does not run; on Debian: apt-get install qemu-system-x86"
            ));
        }
    };
    let word = text.split_whitespace().nth(3);
    word.map(str::to_owned)
        .ok_or_else(|| format!("{PROGRAM} says no version"))
}

/// A VM on plain QEMU. Each migration replaces its process.
pub struct QemuVm {
    folder: PathBuf,
    arguments: Vec<String>,
    process_count: u32,
    /// Whether migrations omit QEMU's description of the device state, as they do under Baton.
    pub omits_description: bool,
    process: Process,
}

struct Process {
    child: Child,
    input: Lines<BufReader<OwnedReadHalf>>,
    output: OwnedWriteHalf,
    serial: UnixStream,
    /// The Unix time of the guest's last pause or resumption.
    switched: Duration,
}

impl QemuVm {
    /// Starts a VM with a serial port. `arguments` define its hardware and disks.
    pub async fn start(folder: &Path, arguments: Vec<String>) -> anyhow::Result<QemuVm> {
        certificates(folder)?;
        // Start paused, so that no serial output is lost before the connection.
        let mut process = Process::start(folder, &arguments, 0, &["-S"]).await?;
        process.ask("cont", json!({})).await?;
        Ok(QemuVm {
            folder: folder.to_owned(),
            arguments,
            process_count: 1,
            omits_description: false,
            process,
        })
    }

    pub fn pid(&self) -> anyhow::Result<u32> {
        self.process.child.id().context("QEMU has exited")
    }

    pub async fn type_line(&mut self, line: &str) -> anyhow::Result<()> {
        let line = format!("{line}\n");
        Ok(self.process.serial.write_all(line.as_bytes()).await?)
    }

    /// Reads the serial port up to `wanted`, and returns the text.
    pub async fn wait_for(&mut self, wanted: &str) -> anyhow::Result<String> {
        let mut response = Vec::new();
        let reading = async {
            while !response.ends_with(wanted.as_bytes()) {
                response.push(self.process.serial.read_u8().await?);
            }
            anyhow::Ok(())
        };
        let read = tokio::time::timeout(PATIENCE, reading).await;
        read.with_context(|| format!("the guest under QEMU does not say `{wanted}`"))??;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    /// Migrates the VM to a new process.
    pub async fn migrate(&mut self, way: MigrationOptions) -> anyhow::Result<MigrationResult> {
        let moved = self.try_migrate(way, PATIENCE).await?;
        moved.context("QEMU's migration does not converge")
    }

    /// Pauses or resumes the guest.
    pub async fn set_paused(&mut self, paused: bool) -> anyhow::Result<()> {
        let command = if paused { "stop" } else { "cont" };
        self.process.ask(command, json!({})).await.map(drop)
    }

    /// Like [`migrate`](Self::migrate), but cancels after `patience` and returns `None`.
    pub async fn try_migrate(
        &mut self,
        way: MigrationOptions,
        patience: Duration,
    ) -> anyhow::Result<Option<MigrationResult>> {
        let mut there = Process::start(
            &self.folder,
            &self.arguments,
            self.process_count,
            &["-incoming", "defer"],
        )
        .await?;
        self.process_count += 1;
        let cpu_before_s = [self.process.cpu_s()?, there.cpu_s()?];
        for process in [&mut self.process, &mut there] {
            process.prepare(way).await?;
            let value = self.omits_description;
            let property =
                json!({ "path": "/machine", "property": "suppress-vmdesc", "value": value });
            process.ask("qom-set", property).await?;
        }
        let port = free_port()?;
        let uri = format!("tcp:{DESTINATION}:{port}");
        there.ask("migrate-incoming", json!({ "uri": uri })).await?;
        let began = SystemTime::now().duration_since(UNIX_EPOCH)?;
        self.process.ask("migrate", json!({ "uri": uri })).await?;
        // Polling would cost the source CPU time.
        let resumed = tokio::time::timeout(patience, there.resumed()).await;
        if !matches!(resumed, Ok(Ok(()))) {
            self.process.ask("migrate_cancel", json!({})).await?;
        }
        let response = self.process.migration_end().await?;
        match (response["status"].as_str(), resumed) {
            (Some("completed"), Ok(resumed)) => resumed?,
            (Some("completed"), Err(_)) => {
                tokio::time::timeout(PATIENCE, there.resumed()).await??
            }
            (Some("cancelled"), Err(_)) => return Ok(None),
            _ => bail!("QEMU's migration: {response}"),
        }
        let cpu_s = [
            self.process.cpu_s()? - cpu_before_s[0],
            there.cpu_s()? - cpu_before_s[1],
        ];
        let number = |at: &Value| at.as_u64().context("a number in query-migrate");
        let moved = MigrationResult {
            total: Duration::from_millis(number(&response["total-time"])?),
            downtime: Duration::from_millis(number(&response["downtime"])?),
            elapsed: there.switched.saturating_sub(began),
            cpu_s,
            blackout: there.switched.saturating_sub(self.process.switched),
            sent_bytes: number(&response["ram"]["transferred"])?,
        };
        let mut old = std::mem::replace(&mut self.process, there);
        old.child.kill().await?;
        Ok(Some(moved))
    }
}

impl Process {
    async fn start(
        folder: &Path,
        arguments: &[String],
        life: u32,
        more: &[&str],
    ) -> anyhow::Result<Process> {
        let control = folder.join(format!("qmp-{life}"));
        let serial = folder.join(format!("serial-{life}"));
        let socket = |path: &Path| format!("unix:{},server=on,wait=off", path.display());
        let tls = |endpoint: &str| {
            let folder = folder.display();
            format!("tls-creds-x509,id={endpoint},endpoint={endpoint},dir={folder},verify-peer=on")
        };
        let mut child = Command::new(PROGRAM)
            .args(["-nodefaults", "-display", "none"])
            .args(["-serial", &socket(&serial), "-qmp", &socket(&control)])
            .args(["-object", &tls("client"), "-object", &tls("server")])
            .args(arguments)
            .args(more)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {PROGRAM}"))?;
        let serial = connect(&mut child, &serial).await?;
        let (input, output) = connect(&mut child, &control).await?.into_split();
        let mut process = Process {
            child,
            input: BufReader::new(input).lines(),
            output,
            serial,
            switched: Duration::ZERO,
        };
        process.ask("qmp_capabilities", json!({})).await?;
        Ok(process)
    }

    /// Sets the migration parameters, which must match on both sides.
    async fn prepare(&mut self, way: MigrationOptions) -> anyhow::Result<()> {
        let capabilities = json!([{ "capability": "multifd", "state": way.multifd > 0 }]);
        self.ask(
            "migrate-set-capabilities",
            json!({ "capabilities": capabilities }),
        )
        .await?;
        let incoming = self.ask("query-status", json!({})).await?["status"] == "inmigrate";
        let credentials = match (way.tls, incoming) {
            (false, _) => "",
            (true, true) => "server",
            (true, false) => "client",
        };
        let parameters = json!({
            "multifd-channels": way.multifd.max(1),
            "multifd-compression": if way.zstd { "zstd" } else { "none" },
            // Unlimited.
            "max-bandwidth": 0,
            "downtime-limit": way.downtime_ms,
            "tls-creds": credentials,
            "tls-hostname": if way.tls { "qemu" } else { "" },
        });
        self.ask("migrate-set-parameters", parameters).await?;
        Ok(())
    }

    fn cpu_s(&self) -> anyhow::Result<f64> {
        measure::cpu_s(self.child.id().context("QEMU has exited")?)
    }

    /// Waits for the outgoing migration to end, and returns its statistics.
    async fn migration_end(&mut self) -> anyhow::Result<Value> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let response = self.ask("query-migrate", json!({})).await?;
            if let Some("completed" | "failed" | "cancelled") = response["status"].as_str() {
                return Ok(response);
            }
            ensure!(Instant::now() < deadline, "QEMU's migration: {response}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn resumed(&mut self) -> anyhow::Result<()> {
        while self.next_message().await?["event"] != "RESUME" {}
        Ok(())
    }

    async fn next_message(&mut self) -> anyhow::Result<Value> {
        let line = self.input.next_line().await?.context("QEMU has exited")?;
        let message: Value = serde_json::from_str(&line)?;
        if message["event"] == "STOP" || message["event"] == "RESUME" {
            let part = |unit: &str| message["timestamp"][unit].as_u64().unwrap_or_default();
            self.switched =
                Duration::from_secs(part("seconds")) + Duration::from_micros(part("microseconds"));
        }
        Ok(message)
    }

    async fn ask(&mut self, command: &str, arguments: Value) -> anyhow::Result<Value> {
        let line = json!({ "execute": command, "arguments": arguments }).to_string();
        self.output.write_all(line.as_bytes()).await?;
        let answer = async {
            loop {
                let mut response = self.next_message().await?;
                if let Some(error) = response.get("error") {
                    bail!("QEMU refuses {command}: {error}");
                }
                // Skip the greeting and asynchronous events.
                if let Some(answer) = response.get_mut("return") {
                    return Ok(answer.take());
                }
            }
        };
        tokio::time::timeout(PATIENCE, answer)
            .await
            .with_context(|| format!("QEMU does not answer to {command}"))?
    }
}

async fn connect(child: &mut Child, socket: &Path) -> anyhow::Result<UnixStream> {
    let connect = async || match child.try_wait()? {
        Some(status) => Ok(Some(Err(anyhow::anyhow!("QEMU has ended: {status}")))),
        None => Ok(Some(Ok(UnixStream::connect(socket).await?))),
    };
    wait_until("QEMU's socket", connect).await?
}

fn free_port() -> anyhow::Result<u16> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    Ok(listener.local_addr()?.port())
}

/// Writes the files that `tls-creds-x509` expects.
fn certificates(folder: &Path) -> anyhow::Result<()> {
    let named = |name: &str| -> anyhow::Result<CertificateParams> {
        let mut params = CertificateParams::new(vec![name.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        Ok(params)
    };
    let mut authority = named("authority")?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    std::fs::write(
        folder.join("ca-cert.pem"),
        authority.self_signed(&key)?.pem(),
    )?;
    let issuer = Issuer::new(authority, key);
    for (name, purpose) in [
        ("server", ExtendedKeyUsagePurpose::ServerAuth),
        ("client", ExtendedKeyUsagePurpose::ClientAuth),
    ] {
        let mut params = named("qemu")?;
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyEncipherment,
        ];
        params.extended_key_usages = vec![purpose];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = params.signed_by(&key, &issuer)?;
        std::fs::write(folder.join(format!("{name}-cert.pem")), certificate.pem())?;
        std::fs::write(folder.join(format!("{name}-key.pem")), key.serialize_pem())?;
    }
    Ok(())
}
