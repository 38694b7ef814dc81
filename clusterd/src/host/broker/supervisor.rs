//! Starts, replaces and stops the storage broker process.

use std::fs::OpenOptions;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_model::LEVELS;
use proto::broker as wire;

use super::Broker;
use super::error::BrokerError;
use crate::host::process;

const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(10);

impl Broker {
    /// Starts the daemon if none answers on its socket, and replaces one that has outlived an upgrade.
    pub async fn ensure(&self) -> Result<(), BrokerError> {
        let is_current = |daemon: &wire::DescribeReply| {
            daemon.level >= LEVELS.newest || self.has_started.load(Ordering::Relaxed)
        };
        if self.describe().await.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let _one = self.starting.lock().await;
        match self.describe().await {
            Some(daemon) if is_current(&daemon) => return Ok(()),
            Some(outdated) => self.replace(outdated.pid).await?,
            None => {}
        }
        // Not killed when dropped: it outlives this daemon, and the runtime reaps it.
        let mut child = self.spawn().map_err(|error| self.not_started(&error))?;
        tracing::info!(pid = child.id(), "storage broker started");
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            if self.answers().await {
                self.has_started.store(true, Ordering::Relaxed);
                return Ok(());
            }
            if let Ok(Some(status)) = child.try_wait() {
                return Err(self.not_started(&format_args!("it exited with {status}")));
            }
            if tokio::time::Instant::now() > deadline {
                let _ = child.start_kill();
                return Err(self.not_started(&"no answer"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Ends an outdated broker, and waits until its socket is free.
    async fn replace(&self, pid: u32) -> Result<(), BrokerError> {
        tracing::info!(pid, "replacing the storage broker of an older release");
        let folder = self.socket.parent().unwrap_or(&self.socket);
        process::kill(pid, folder);
        let gone = async {
            while !process::is_gone(pid, folder) || self.answers().await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let gone = tokio::time::timeout(START_TIMEOUT, gone).await;
        gone.map_err(|_| {
            self.not_started(&format_args!(
                "the older broker, process {pid}, does not exit"
            ))
        })
    }

    /// Whether no revert or merge can still write, because the broker reports none or has exited.
    pub async fn is_idle(&self) -> bool {
        if let Some(daemon) = self.describe().await {
            return daemon.writers == 0;
        }
        let socket = self.socket.clone();
        let exited = host_util::spawn_blocking(move || !runs_on(&socket));
        exited.await.unwrap_or(false)
    }

    fn not_started(&self, why: &dyn std::fmt::Display) -> BrokerError {
        BrokerError::NotStarted {
            program: self.program.clone(),
            why: why.to_string(),
            log: self.log.clone(),
        }
    }

    /// Ends the daemon, if one answers: it holds files open below the data directory.
    pub async fn end(&self) {
        if let (Some(daemon), Some(folder)) = (self.describe().await, self.socket.parent()) {
            process::kill(daemon.pid, folder);
        }
    }

    /// Ends a broker that was started with a different source address. The next request starts a new one.
    pub async fn end_if_reconfigured(&self) {
        let wanted = (!self.source.is_unspecified()).then_some(self.source);
        let running = self
            .describe()
            .await
            .and_then(|broker| broker.source_address);
        if running.is_some_and(|address| address.parse().ok() != wanted) {
            self.end().await;
        }
    }

    async fn answers(&self) -> bool {
        self.describe().await.is_some()
    }

    async fn describe(&self) -> Option<wire::DescribeReply> {
        let mut client = self.client.clone();
        let described = client.describe(wire::DescribeRequest {});
        let described = tokio::time::timeout(DESCRIBE_TIMEOUT, described).await;
        Some(described.ok()?.ok()?.into_inner())
    }

    fn spawn(&self) -> std::io::Result<tokio::process::Child> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("serve").arg("--socket").arg(&self.socket);
        if !self.source.is_unspecified() {
            command.args(["--source-address", &self.source.to_string()]);
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Keep the terminal's signals away from the broker.
            .process_group(0)
            .spawn()
    }
}

/// Whether a process was started with this socket, whether or not it answers.
fn runs_on(socket: &Path) -> bool {
    let processes = process::of_folder(socket.parent().unwrap_or(socket));
    processes.into_iter().any(|pid| {
        let line = process::command_line(pid).unwrap_or_default();
        let mut arguments = line.split(|byte| *byte == 0);
        arguments.any(|argument| argument == socket.as_os_str().as_encoded_bytes())
    })
}
