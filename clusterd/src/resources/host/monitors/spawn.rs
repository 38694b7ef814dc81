//! Starts a monitor's process, and removes its control groups when it exits.

use std::ffi::OsStr;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_model::QemuFacts;
use cluster_model::replicated::state::CpuExtras;
use cluster_model::scheduling::cpu::{CpuFeatures, InvalidCpuFeatures};
use host_util::lock::MutexExt;
use nix::errno::Errno;
use proto::monitor as wire;
use proto::monitor::monitor_client::MonitorClient;
use tonic::transport::Channel;

use super::directory::{client, log_tail, private_directory, private_file, socket};
use super::{KILL_TIMEOUT, Monitor, MonitorError, Monitors};
use crate::base::option_types::accel::Accel;
use crate::resources::host::monitor_config::MachineFile;
use crate::resources::host::progress::{BUSY_FACTOR, Worker};
use crate::resources::host::{confine, process};

/// A new monitor reserves its memory before it reports a status.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts to remove an exited monitor's control groups.
const GROUP_TRIES: u32 = 20;
const GROUP_PAUSE: Duration = Duration::from_millis(100);

/// The timeout of a one-shot run of the monitor program.
const HELPER_TIMEOUT: Duration = Duration::from_secs(10);

/// A one-shot run of the monitor program failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelperError {
    #[error(transparent)]
    Start(#[from] std::io::Error),
    #[error("{stderr}")]
    Failed { stderr: String },
    #[error("no answer")]
    TimedOut,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

/// Detects the CPU features available to guests. They are unknown if the probe fails.
pub async fn cpu_features(program: &Path) -> CpuFeatures {
    let answer = ask(program, &["--cpu-features".as_ref()]).await;
    let answer = answer.map_err(|error| error.to_string()).and_then(|said| {
        said.try_into()
            .map_err(|error: InvalidCpuFeatures| error.to_string())
    });
    answer.unwrap_or_else(|why| {
        let program = program.display();
        tracing::warn!(%program, why, "cannot detect this host's CPU features");
        CpuFeatures::default()
    })
}

/// Asks the monitor program which optional migration features work on this host.
pub async fn migration_support(
    program: &Path,
) -> Option<cluster_model::replicated::state::MigrationSupport> {
    let answer = ask(program, &["--migration-support".as_ref()]).await;
    serde_json::from_str(&answer.ok()?).ok()
}

/// Detects QEMU's capabilities. The error explains why this host cannot run QEMU VMs.
pub async fn qemu_facts(
    program: &Path,
    qemu: &Path,
    accel: Accel,
) -> Result<Box<QemuFacts>, String> {
    detect_qemu(program, qemu, accel)
        .await
        .map_err(|error| error.to_string())
}

/// [`qemu_facts`] with an error that distinguishes a timeout.
pub(crate) async fn detect_qemu(
    program: &Path,
    qemu: &Path,
    accel: Accel,
) -> Result<Box<QemuFacts>, HelperError> {
    let question = [
        "--qemu-facts".as_ref(),
        qemu.as_os_str(),
        accel.here().as_ref(),
    ];
    Ok(serde_json::from_str(&ask(program, &question).await?)?)
}

/// Starts `qemu` with the hardware of each guest profile, and returns an error message for each one that fails.
pub async fn qemu_probe(program: &Path, qemu: &Path, accel: Accel) -> Result<Vec<String>, String> {
    qemu_probe_with_cpu(program, qemu, accel, None)
        .await
        .map_err(|error| error.to_string())
}

/// [`qemu_probe`] with a CPU model and its features.
pub(crate) async fn qemu_probe_with_cpu(
    program: &Path,
    qemu: &Path,
    accel: Accel,
    cpu: Option<(String, CpuExtras)>,
) -> Result<Vec<String>, HelperError> {
    let cpu = serde_json::json!(cpu).to_string();
    let question = [
        "--qemu-probe".as_ref(),
        qemu.as_os_str(),
        accel.here().as_ref(),
        cpu.as_ref(),
    ];
    serde_json::from_str(&ask(program, &question).await?).map_err(HelperError::Json)
}

/// Lists the Secure Boot certificates that this host's firmware lacks.
pub(crate) async fn missing_certificates(program: &Path) -> Result<Vec<String>, HelperError> {
    let answer = ask(program, &["--missing-certificates".as_ref()]).await?;
    serde_json::from_str(&answer).map_err(HelperError::Json)
}

pub(super) async fn ask(program: &Path, question: &[&OsStr]) -> Result<String, HelperError> {
    let child = tokio::process::Command::new(program)
        .args(question)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let worker = Worker::Family(child.id().unwrap_or_default());
    let answer = worker
        .timeout(HELPER_TIMEOUT, child.wait_with_output())
        .await;
    let answer = answer.ok_or(HelperError::TimedOut)??;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if answer.status.success() {
        Ok(text(&answer.stdout))
    } else {
        Err(HelperError::Failed {
            stderr: text(&answer.stderr),
        })
    }
}

impl Monitors {
    /// Starts a monitor in the directory `name`, with all available confinement, and waits for its first status.
    ///
    /// A monitor that makes no progress is killed.
    pub async fn spawn(
        &self,
        name: &str,
        file: MachineFile,
        incoming: bool,
    ) -> Result<Monitor, MonitorError> {
        let (vm, mut is_hosts_fault) = (file.vm, false);
        self.inner.condition.locked().starting.insert(vm);
        let started = self.start(name, file, incoming, &mut is_hosts_fault).await;
        let mut condition = self.inner.condition.locked();
        condition.starting.remove(&vm);
        condition.unstarted.remove(&vm);
        condition
            .unstarted
            .extend(is_hosts_fault.then(|| (vm, Instant::now())));
        started
    }

    async fn start(
        &self,
        name: &str,
        file: MachineFile,
        incoming: bool,
        is_hosts_fault: &mut bool,
    ) -> Result<Monitor, MonitorError> {
        let folder: Arc<Path> = self.inner.folder.join(name).into();
        let failed = |why: String| MonitorError::NotStarted {
            folder: folder.to_path_buf(),
            why,
        };
        let within = START_TIMEOUT + file.loads_for();
        let mut child = match self.start_process(name, &folder, file, incoming).await {
            Ok(child) => child,
            Err(error) => {
                self.remove_groups(name.to_owned());
                *is_hosts_fault = matches!(
                    error.raw_os_error().map(Errno::from_raw),
                    Some(
                        Errno::ENOMEM
                            | Errno::EAGAIN
                            | Errno::EMFILE
                            | Errno::ENFILE
                            | Errno::ENOSPC
                    )
                );
                return Err(failed(error.to_string()));
            }
        };
        let pid = child
            .id()
            .ok_or_else(|| failed("it exited immediately".to_owned()))?;
        self.serve_reserved_ports(&folder, within * BUSY_FACTOR);
        let client = client(&folder);
        // Use the child's handle, because a new process briefly has no command line.
        let is_alive = || matches!(child.try_wait(), Ok(None));
        match first_status(&client, is_alive, Worker::Family(pid), within).await {
            Ok(status) => {
                tracing::info!(pid, vm = status.vm_id, incoming, "monitor started");
                for measure in status.measures.iter().filter(|measure| !measure.applied) {
                    tracing::warn!(
                        vm = status.vm_id,
                        measure = measure.name,
                        why = measure.detail,
                        "a monitor is not fully confined"
                    );
                }
                let nonce = status.nonce;
                self.watch(folder, pid, status, client);
                self.get(nonce)
            }
            Err(why) => {
                *is_hosts_fault = matches!(why, NoStatus::TimedOut { .. });
                let _ = child.start_kill();
                let _ = tokio::time::timeout(KILL_TIMEOUT, child.wait()).await;
                self.remove_groups(name.to_owned());
                Err(failed(format!("{why}{}", log_tail(&folder))))
            }
        }
    }

    async fn start_process(
        &self,
        name: &str,
        folder: &Path,
        file: MachineFile,
        incoming: bool,
    ) -> std::io::Result<tokio::process::Child> {
        private_directory(folder)?;
        let confiner = &self.inner.confiner;
        let mut confinement = confiner.prepare(name, file.vm, &file.limits);
        let (groups, name) = (confiner.groups.clone(), name.to_owned());
        let config_path = folder.join("config.json");
        let log = private_file(&folder.join("log"), |options| options.append(true))?;
        let mut command = tokio::process::Command::new(&self.inner.program);
        command.arg("--config").arg(&config_path);
        command.arg("--control").arg(socket(folder));
        if incoming {
            command.arg("--incoming");
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Keep the terminal's signals away from the monitor. Dropping the child does not kill it either.
            .process_group(0);
        confine::in_own_pid_namespace(move |measure| {
            confinement.measures.push(measure);
            let contents = file.confined(&confinement);
            private_file(&config_path, |options| options.write(true).truncate(true))?
                .write_all(&contents)?;
            let child = command.spawn()?;
            // Join the groups early: earlier allocations are charged to the daemon's group.
            if let Some(pid) = child.id()
                && let Err(error) = groups.join(&name, pid).and_then(|()| {
                    // The monitor may already have started QEMU.
                    process::children(pid).into_iter().try_for_each(|child| groups.join(&name, child))
                })
            {
                tracing::warn!(%error, "a monitor runs without resource limits; see: clusterctl node check");
            }
            Ok(child)
        })
        .await
    }

    /// Removes an exited monitor's control groups, with retries because dying processes remain in them briefly.
    pub(super) fn remove_groups(&self, name: String) {
        let groups = self.inner.confiner.groups.clone();
        if groups.remove(&name) {
            return;
        }
        host_util::spawn(async move {
            for _ in 0..GROUP_TRIES {
                tokio::time::sleep(GROUP_PAUSE).await;
                if groups.remove(&name) {
                    return;
                }
            }
            tracing::debug!(
                name,
                "cannot remove the control group of an exited monitor; it remains until the next start"
            );
        });
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum NoStatus {
    #[error("it exited")]
    Exited,
    #[error("it did not answer within {} s: {last_error}", within.as_secs())]
    TimedOut {
        within: Duration,
        last_error: String,
    },
}

/// Polls a monitor until it reports a status, exits or times out. The progress of a `worker` extends the time.
pub(super) async fn first_status(
    client: &MonitorClient<Channel>,
    mut is_alive: impl FnMut() -> bool,
    worker: Worker,
    within: Duration,
) -> Result<wire::MonitorStatus, NoStatus> {
    let (mut client, mut pause) = (client.clone(), Duration::from_millis(2));
    let mut last_error = None;
    let poll = async {
        loop {
            last_error = None;
            match client.describe(wire::DescribeRequest {}).await {
                Ok(status) => return Ok(status.into_inner()),
                Err(status) => last_error = Some(status.message().to_owned()),
            }
            if !is_alive() {
                return Err(NoStatus::Exited);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    };
    let status = worker.timeout(within, poll).await;
    let last_error = last_error.unwrap_or_else(|| "no answer".to_owned());
    status.unwrap_or(Err(NoStatus::TimedOut { within, last_error }))
}
