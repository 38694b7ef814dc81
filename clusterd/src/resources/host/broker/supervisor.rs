//! Starts, replaces and stops the storage broker process.

use std::fs::OpenOptions;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_model::LEVELS;
use proto::broker as wire;
use proto::broker::broker_client::BrokerClient;

use super::Broker;
use super::error::BrokerError;
use crate::base::faults::{Faults, OptionalPart};
use crate::resources::host::process;
use crate::resources::host::progress::Worker;

const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for a new broker to resume the guests' I/O before the leader restarts them elsewhere.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// The alert about a hang lasts long enough to be seen and sent.
const ALERT_DURATION: Duration = Duration::from_secs(60);

/// The result of one call to the broker's socket.
enum Presence {
    Answers(wire::DescribeReply),
    /// A broker listens, but is slow or hung.
    Silent,
    Absent,
}

/// The step that makes the broker usable.
enum Need {
    Nothing,
    Start,
    Replacement(u32),
}

impl Broker {
    /// Starts the broker, and replaces it when it hangs or has outlived an upgrade. Runs until it is dropped.
    ///
    /// An upgrade waits until `can_resume` says that a new broker could resume every disk.
    pub(crate) async fn supervise(self, faults: Faults, can_resume: impl Fn() -> bool) {
        let mut may_be_old = true;
        let mut hung_at: Option<Instant> = None;
        loop {
            let unfit = match self.presence(DESCRIBE_TIMEOUT).await {
                Presence::Silent => {
                    (self.hung_process().await).inspect(|_| hung_at = Some(Instant::now()))
                }
                // Only a new daemon checks, so that the broker is not upgraded first.
                Presence::Answers(broker) if may_be_old => {
                    may_be_old = process::runs_deleted_program(broker.pid);
                    (may_be_old && broker.writers == 0 && can_resume()).then_some(broker.pid)
                }
                Presence::Answers(_) | Presence::Absent => None,
            };
            let repair = async {
                if let Some(pid) = unfit {
                    let _one = self.starting.lock().await;
                    self.replace(pid).await?;
                }
                self.ensure().await
            };
            let failure = repair.await.err().map(|error| error.to_string());
            self.is_down.store(failure.is_some(), Ordering::Relaxed);
            let is_recent = hung_at.is_some_and(|at| at.elapsed() < ALERT_DURATION);
            let hang = is_recent.then(|| "it stopped responding, and was restarted".to_owned());
            faults.set(OptionalPart::Broker, failure.or(hang));
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// Waits for a silent broker's answer, and returns its process ID if it is hung.
    async fn hung_process(&self) -> Option<u32> {
        let pid = self.process().await.ok()??;
        // The usual connection may be full of data, and a broker without a free descriptor accepts no new one.
        let mut usual = self.client.clone();
        let mut fresh = BrokerClient::new(proto::unix::channel(&self.socket));
        let answer = async {
            tokio::select! {
                _ = usual.describe(wire::DescribeRequest {}) => {}
                _ = fresh.describe(wire::DescribeRequest {}) => {}
            }
        };
        let answer = Worker::Process(pid).timeout(HANG_TIMEOUT, answer).await;
        answer.is_none().then_some(pid)
    }

    /// Starts the daemon if none listens on its socket, and replaces one of an older format level.
    pub async fn ensure(&self) -> Result<(), BrokerError> {
        if let Need::Nothing = self.need().await? {
            return Ok(());
        }
        let one = self.starting.clone().lock_owned().await;
        match self.need().await? {
            Need::Nothing => return Ok(()),
            Need::Replacement(pid) => self.replace(pid).await?,
            Need::Start => {}
        }
        // The start outlives a caller that gives up, or the next caller would start a second broker.
        let broker = self.clone();
        let started = host_util::spawn(async move {
            let _one = one;
            broker.start().await
        });
        started.await.map_err(|error| self.not_started(&error))?
    }

    async fn need(&self) -> Result<Need, BrokerError> {
        let is_current = self.is_current.load(Ordering::Relaxed);
        let within = if is_current {
            DESCRIBE_TIMEOUT
        } else {
            START_TIMEOUT
        };
        match self.presence(within).await {
            Presence::Absent => Ok(Need::Start),
            _ if is_current => Ok(Need::Nothing),
            Presence::Silent => Err(BrokerError::TimedOut {
                what: "answer",
                within,
            }),
            Presence::Answers(broker) if broker.level < LEVELS.newest => {
                Ok(Need::Replacement(broker.pid))
            }
            Presence::Answers(_) => {
                self.is_current.store(true, Ordering::Relaxed);
                Ok(Need::Nothing)
            }
        }
    }

    async fn start(&self) -> Result<(), BrokerError> {
        // Not killed when dropped: it outlives this daemon, and the runtime reaps it.
        let mut child = self.spawn().map_err(|error| self.not_started(&error))?;
        let pid = child.id().unwrap_or_default();
        tracing::info!(pid, "storage broker started");
        let answer = async {
            while !self.answers().await {
                if let Ok(Some(status)) = child.try_wait() {
                    return Err(self.not_started(&format_args!("it exited with {status}")));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.is_current.store(true, Ordering::Relaxed);
            Ok(())
        };
        let started = Worker::Process(pid).timeout(START_TIMEOUT, answer).await;
        started.unwrap_or_else(|| {
            let _ = child.start_kill();
            Err(self.not_started(&"no answer"))
        })
    }

    /// Kills a broker, and waits until it has exited.
    async fn replace(&self, pid: u32) -> Result<(), BrokerError> {
        tracing::info!(pid, "replacing the storage broker");
        let folder = self.socket.parent().unwrap_or(&self.socket);
        process::kill(pid, folder);
        if process::wait_gone(pid, folder, START_TIMEOUT).await {
            return Ok(());
        }
        Err(self.not_started(&format_args!(
            "the previous broker, process {pid}, does not exit"
        )))
    }

    /// Whether no revert or merge can still write, because the broker reports none or has exited.
    pub async fn is_idle(&self) -> bool {
        if let Some(daemon) = self.describe().await {
            return daemon.writers == 0;
        }
        matches!(self.process().await, Ok(None))
    }

    async fn process(&self) -> std::io::Result<Option<u32>> {
        let socket = self.socket.clone();
        host_util::spawn_blocking(move || process_on(&socket)).await?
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

    pub(crate) async fn answers(&self) -> bool {
        self.describe().await.is_some()
    }

    async fn describe(&self) -> Option<wire::DescribeReply> {
        match self.presence(DESCRIBE_TIMEOUT).await {
            Presence::Answers(reply) => Some(reply),
            Presence::Silent | Presence::Absent => None,
        }
    }

    async fn presence(&self, within: Duration) -> Presence {
        let mut client = self.client.clone();
        match tokio::time::timeout(within, client.describe(wire::DescribeRequest {})).await {
            Ok(Ok(reply)) => Presence::Answers(reply.into_inner()),
            Ok(Err(_)) => Presence::Absent,
            Err(_) => Presence::Silent,
        }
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

/// Finds the process that was started with this socket, whether or not it answers.
fn process_on(socket: &Path) -> std::io::Result<Option<u32>> {
    let processes = process::command_lines(socket.parent().unwrap_or(socket))?;
    let broker = processes.into_iter().find(|(_, line)| {
        let mut arguments = line.split(|byte| *byte == 0);
        arguments.any(|argument| argument == socket.as_os_str().as_encoded_bytes())
    });
    Ok(broker.map(|(pid, _)| pid))
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{Resource, setrlimit};

    use super::*;
    use crate::base::shortage::tests::passed_in_a_child;

    #[test]
    fn no_broker_counts_as_exited_without_free_descriptors() {
        if passed_in_a_child() {
            return;
        }
        let socket = Path::new("/nonexistent/broker.sock");
        assert_eq!(process_on(socket).unwrap(), None);
        setrlimit(Resource::RLIMIT_NOFILE, 0, 0).unwrap();
        assert!(process_on(socket).is_err());
    }
}
