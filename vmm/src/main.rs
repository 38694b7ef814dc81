//! `vmm`: runs one VM, configured by its machine file and controlled through its control socket.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, ensure};
use clap::{CommandFactory, FromArgMatches, Parser};
use tokio::signal::unix::{SignalKind, signal};
use vmm::builtin::accelerator::Accelerator;
use vmm::builtin_driver;
use vmm::confine::{self, RdmaDevices};
use vmm::control::Control;
use vmm::exports;
use vmm::handles::{Handles, folder_of};
use vmm::monitor::Monitor;
use vmm::passed_files;
use vmm::qemu;
use vmm::qemu_process::{installed, probe};
use vmm::reserved_ports;
use vmm::spec::{Measure, ValidatedSpec};
use vmm::telemetry;

/// Large reads allocate and free 1 MiB buffers, which glibc would return to the kernel and fault in again each time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run one VM for `clusterd`, with the built-in VMM or QEMU.
#[derive(Debug, Parser)]
#[command(arg_required_else_help = true)]
struct Cli {
    /// Print the CPU features that this host can offer to guests, and exit.
    #[arg(long, exclusive = true)]
    cpu_features: bool,
    /// Print the optional migration features that work on this host, as JSON, and exit.
    #[arg(long, exclusive = true)]
    migration_support: bool,
    /// Print the capabilities of a QEMU binary with an accelerator (kvm or tcg), as JSON, and exit.
    #[arg(long, exclusive = true, num_args = 2, value_names = ["PROGRAM", "ACCELERATOR"])]
    qemu_facts: Vec<String>,
    /// Start a QEMU binary with the hardware of each guest profile, print the failures as JSON, and exit.
    #[arg(long, exclusive = true, num_args = 2..=3, value_names = ["PROGRAM", "ACCELERATOR", "CPU"])]
    qemu_probe: Vec<String>,
    /// Print the Secure Boot certificates that this host's firmware lacks, as JSON, and exit.
    #[arg(long, exclusive = true)]
    missing_certificates: bool,
    /// Create the tap of a NIC, given as JSON, pass it to a running monitor, and exit.
    #[arg(long, exclusive = true, num_args = 3, value_names = ["CONFIG", "CONTROL", "NIC"])]
    pass_tap: Vec<String>,
    /// Set the bridge, VLANs and rate of a running monitor's tap, given as JSON, and exit.
    #[arg(long, exclusive = true, value_name = "NIC")]
    configure_tap: Option<String>,
    /// Serve the NAT network of a local cluster on this Unix socket.
    #[arg(long, exclusive = true, value_name = "SOCKET")]
    serve_nat: Option<PathBuf>,
    #[command(flatten)]
    machine: Option<Arguments>,
}

#[derive(Debug, clap::Args)]
struct Arguments {
    /// Path of the machine file, which configures the VM (JSON).
    #[arg(long)]
    config: PathBuf,
    /// Path of the Unix control socket to listen on.
    #[arg(long)]
    control: PathBuf,
    /// Wait for an incoming migration, as configured by `incoming` in the machine file.
    #[arg(long)]
    incoming: bool,
}

/// Threads for everything but vCPUs and the disks that are served over NBD.
const THREADS_MIN: usize = 2;
/// One for each channel of the widest migration. More would only idle, in every monitor of a large host.
const THREADS_MAX: usize = 16;

fn main() -> ExitCode {
    // mimalloc disables transparent huge pages for this process and its children, but guest memory needs them.
    let _ = nix::sys::prctl::set_thp_disable(false);
    if let Some(error) = confine::child::Launch::become_it() {
        eprintln!("vmm: {error}");
        return ExitCode::FAILURE;
    }
    confine::close_inherited();
    let cli = parse_arguments();
    if let [program, accelerator, cpu @ ..] = &cli.qemu_probe[..] {
        let cpu = cpu
            .first()
            .map_or(Ok(None), |cpu| serde_json::from_str(cpu));
        let failures = cpu
            .map_err(Into::into)
            .and_then(|cpu| probe::failures_with_cpu(program.as_ref(), accelerator == "kvm", cpu));
        return print(failures.map(|failures| serde_json::json!(failures)));
    }
    if cli.missing_certificates {
        return print(installed::missing_certificates().map(|names| serde_json::json!(names)));
    }
    if let [config, control, nic] = &cli.pass_tap[..] {
        return print(pass_tap(config, control, nic).map(|()| "passed"));
    }
    if let Some(nic) = &cli.configure_tap {
        return print(configure_tap(nic).map(|()| "configured"));
    }
    if let Some(socket) = &cli.serve_nat {
        return print(vmm::nat::serve(socket).map(|()| "closed"));
    }
    let arguments = match (cli.machine, &cli.qemu_facts[..]) {
        (Some(arguments), _) => arguments,
        (None, _) if cli.migration_support => {
            return print(serde_json::to_string(
                &cluster_model::replicated::state::MigrationSupport {
                    post_copy: vmm::builtin::userfault::UserFaults::open().is_ok(),
                    rdma: migration_core::tls::rdma::look().is_ok(),
                },
            ));
        }
        (None, [program, accelerator]) => {
            let facts = installed::facts(program.as_ref(), accelerator == "kvm");
            return print(facts.map(|facts| serde_json::json!(facts)));
        }
        (None, _) => return print(Accelerator::open().and_then(|it| it.cpu_features())),
    };
    let begun = match begin(&arguments) {
        Ok(begun) => begun,
        Err(error) => {
            eprintln!("vmm: {}", host_util::error_chain::format(&*error));
            return ExitCode::FAILURE;
        }
    };
    // One worker may block on missing guest memory; the others keep serving the control socket.
    let threads = std::thread::available_parallelism().map_or(THREADS_MIN, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.clamp(THREADS_MIN, THREADS_MAX))
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("vmm: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(run(begun));
    // Do not wait for tasks that are blocked on a server or a client. Even a shutdown in the background would make a
    // blocking thread panic if it awaits a timer.
    std::mem::forget(runtime);
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("vmm: {}", host_util::error_chain::format(&*error));
            ExitCode::FAILURE
        }
    }
}

fn parse_arguments() -> Cli {
    let command = Cli::command().version(build_version::version!());
    Cli::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}

fn pass_tap(config: &str, control: &str, nic: &str) -> anyhow::Result<()> {
    let (spec, nic) = (
        ValidatedSpec::read(config.as_ref())?,
        serde_json::from_str(nic)?,
    );
    Ok(vmm::passed_taps::pass(&spec, control.as_ref(), &nic)?)
}

fn configure_tap(nic: &str) -> Result<(), migration_core::HostError> {
    vmm::passed_taps::configure(&serde_json::from_str(nic)?)
}

fn print(answer: Result<impl Display, impl Display>) -> ExitCode {
    match answer {
        Ok(answer) => {
            println!("{answer}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("vmm: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The resources that were opened before the process confined itself and started its first thread.
struct Prepared {
    spec: ValidatedSpec,
    socket: UnixListener,
    /// Receives files from `clusterd`.
    files: UnixListener,
    /// Receives storage connections from a `clusterd` that runs as root.
    ports: Option<UnixListener>,
    handles: Handles,
    measures: Vec<Measure>,
    /// The user that started this process.
    user: u32,
}

fn begin(arguments: &Arguments) -> anyhow::Result<Prepared> {
    let spec = ValidatedSpec::read(&arguments.config)?;
    ensure!(
        arguments.incoming == spec.is_incoming(),
        "--incoming must be given exactly when the machine file has `incoming`"
    );
    let user = nix::unistd::geteuid().as_raw();
    let control = &arguments.control;
    let socket = proto::unix::bind(control)
        .with_context(|| format!("cannot listen on {}", control.display()))?;
    let files = proto::unix::bind(&passed_files::socket(control)).with_context(|| {
        format!(
            "cannot create the file-passing socket next to {}",
            control.display()
        )
    })?;
    let ports = spec
        .file()
        .confinement
        .uid
        .map(|_| reserved_ports::bind(control));
    let ports = ports
        .transpose()
        .context("cannot create the socket for storage connections")?;
    let mut handles = Handles::open(&spec, control)?;
    let cards = RdmaDevices::look();
    let folder = folder_of(control);
    let child = handles.qemu.as_ref().map(|qemu| qemu.process.id());
    let measures = confine::enter(&spec, folder, &cards, child)?;
    handles.rdma = cards.open();
    Ok(Prepared {
        spec,
        socket,
        files,
        ports,
        handles,
        measures,
        user,
    })
}

async fn run(begun: Prepared) -> anyhow::Result<()> {
    let telemetry = telemetry::start("vmm", begun.spec.file());
    for measure in begun.measures.iter().filter(|measure| !measure.applied) {
        tracing::warn!(
            measure = measure.name,
            why = measure.detail,
            "a confinement measure is not applied"
        );
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let socket = proto::unix::accept_on(begun.socket)?;
    let users = vec![0, begun.user];
    begun.handles.handed.receive(begun.files, users.clone())?;
    if let Some(ports) = begun.ports {
        reserved_ports::install(ports)?;
    }
    let callers = proto::unix::only_from(socket, users);
    let Prepared {
        spec, mut handles, ..
    } = begun;
    let monitor = match handles.qemu.take() {
        Some(qemu) => qemu::start(&spec, qemu, handles, begun.measures).await?,
        None if spec.file().exported => exports::start(&spec, handles, begun.measures).await?,
        None => builtin_driver::start(&spec, handles, begun.measures).await?,
    };
    monitor.receive().await?;
    let server = tonic::transport::Server::builder()
        .add_service(Control::new(monitor.clone()))
        .add_service(Control::disk_fill(monitor.clone()))
        .serve_with_incoming_shutdown(callers, monitor.ended().clone().cancelled_owned());
    let mut server = host_util::spawn(server);
    tracing::info!("ready");
    loop {
        tokio::select! {
            biased;
            () = monitor.ended().cancelled() => break,
            served = &mut server => {
                served??;
                monitor.end().await;
                anyhow::bail!("the control socket has closed");
            }
            _ = hangup.recv() => tracing::info!("hangup ignored"),
            _ = interrupt.recv() => { terminated(&monitor).await; break }
            _ = terminate.recv() => { terminated(&monitor).await; break }
        }
    }
    monitor.end().await;
    // Let the last replies go out, but do not wait for a watcher that keeps its stream open.
    let _ = tokio::time::timeout(telemetry::GOODBYE_MAX, server).await;
    telemetry.stop();
    Ok(())
}

/// Handles a termination signal like a stop request.
async fn terminated(monitor: &Arc<Monitor>) {
    tracing::info!("received a termination signal; stopping the VM");
    if let Err(error) = monitor.stop(None, false).await {
        tracing::warn!(%error, "the VM did not stop cleanly");
    }
    monitor.ended().cancel();
}
