//! The `clusterd` program: loads the configuration, then runs the node or a subcommand.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use cluster_model::counted;
use clusterd::base::config::{Action, Cli, Config, DEFAULT_FILE};
use clusterd::member::NodeError;
use clusterd::node::{self, Node};
use clusterd::resources::check;
use clusterd::resources::host::watchdog::holder;
use clusterd::subcommands::{announce, host_stop, join, recover};
use clusterd::tasks::service;
use tokio::signal::unix::{SignalKind, signal};
use user_text::escape;

/// With glibc's allocator, commits on a busy log take about 20% longer.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// EX_CONFIG of sysexits.h, after which the service manager does not restart the daemon.
const EXIT_CONFIG: u8 = 78;

/// The longest time for which one blocked worker thread delays the others. It is well below the election timeout.
const WAKE_INTERVAL: Duration = Duration::from_millis(200);

fn main() -> ExitCode {
    host_util::core_dump::rule_out();
    let command = Cli::command().version(build_version::version!());
    let cli = Cli::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit());
    let cli = cli.with_default_file(Path::new(DEFAULT_FILE));
    // The holder needs no threads, and must start even if the configuration file has become invalid.
    let Some(Action::HoldWatchdog { device, .. }) = &cli.action else {
        return configured(cli);
    };
    match holder::run(device) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("clusterd: cannot hold the watchdog: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Loads the configuration and runs the daemon or a subcommand.
#[tokio::main]
async fn configured(cli: Cli) -> ExitCode {
    let config = match cli.load() {
        Ok(config) => config,
        Err(error) => {
            report(&error);
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let is_check = matches!(cli.action, Some(Action::CheckConfig));
    if let Err(error) = config.check_optional() {
        report(&error);
        if is_check {
            return ExitCode::from(EXIT_CONFIG);
        }
    }
    if is_check && let Err(error) = config.check_qemu() {
        report(&error);
        return ExitCode::from(EXIT_CONFIG);
    }
    let ended = match cli.action {
        None => run(config).await,
        Some(action) => act(&config, cli.config.as_deref(), action).await,
    };
    ended.unwrap_or_else(|error| {
        report(&error);
        match error.downcast_ref() {
            // An administrator must intervene, so a restart would not help.
            Some(NodeError::PutBack { .. } | NodeError::Identity { .. }) => {
                ExitCode::from(EXIT_CONFIG)
            }
            _ => ExitCode::FAILURE,
        }
    })
}

fn report(error: &dyn std::fmt::Display) {
    eprintln!("clusterd: {}", escape::lines(&error.to_string()));
}

/// Runs a subcommand.
async fn act(config: &Config, file: Option<&Path>, action: Action) -> anyhow::Result<ExitCode> {
    let said = match action {
        Action::Announce { peer } => announce::run(config, &peer).await?,
        Action::Join {
            token_file,
            check: true,
            ..
        } => {
            let findings = join::check(config, token_file.as_deref()).await?;
            println!("{}", check::table(&findings));
            return Ok(if check::any_failed(&findings) {
                ExitCode::FAILURE
            } else {
                ExitCode::SUCCESS
            });
        }
        Action::Join {
            token_file,
            skip_check,
            ..
        } => join::run(config, token_file.as_deref(), skip_check).await?,
        Action::RecoverTrust { recovery_key_file } => {
            recover::trust(config, &recovery_key_file).await?
        }
        Action::RecoverFromQuorumLoss {
            gone,
            confirm,
            hosts_are_off,
        } => recover::quorum::go_on(config, &gone, confirm.as_deref(), hosts_are_off).await?,
        Action::BeginAnew => {
            node::begin_anew(config).await?;
            format!(
                "this node's cluster state was set aside in {}; to join again, run on another node: clusterctl node add {}",
                config.data_dir.display(),
                config.name
            )
        }
        Action::AcceptFolder => {
            let _alone = node::claim_folder(&config.data_dir)?;
            node::accept_folder(&config.data_dir)?;
            "the data directory is accepted; start clusterd".to_owned()
        }
        Action::HostStops { by } => host_stop::before(config, by).await?,
        Action::HostStarted => host_stop::after(config).await?,
        Action::HoldWatchdog { .. } => unreachable!("handled in main"),
        Action::CheckConfig => check_config(config, file),
    };
    println!("{}", escape::lines(&said));
    Ok(ExitCode::SUCCESS)
}

/// Prints the warnings about a configuration that has loaded, and returns its summary.
fn check_config(config: &Config, file: Option<&Path>) -> String {
    match file {
        Some(file) => eprintln!("read {}", file.display()),
        None => eprintln!("{DEFAULT_FILE} does not exist; using flags and defaults"),
    }
    let mut findings = Vec::from_iter(check::loopback(config));
    findings.extend(file.and_then(|file| check::exposed_secrets(config, file)));
    let mut warnings = String::new();
    if !findings.is_empty() {
        eprintln!("{}", check::table(&findings));
        warnings = format!(", with {}", counted(findings.len(), "warning"));
    }
    format!(
        "the configuration is valid{warnings}: {} at {}, {} MiB and {} CPUs for VMs, data in {}",
        config.name,
        config.advertise,
        config.memory_mib,
        config.cpus,
        config.data_dir.display()
    )
}

/// Wakes an idle worker thread regularly. tokio polls its sockets and timers on one worker. If that worker then blocks
/// on a stalled disk, the idle ones do not take over, and the node would stop renewing its lease.
fn keep_workers_polling() -> std::io::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let thread = std::thread::Builder::new().name("wake-workers".into());
    let waking = thread.spawn(move || {
        loop {
            std::thread::sleep(WAKE_INTERVAL);
            runtime.spawn(async {});
        }
    });
    waking.map(drop)
}

async fn run(config: Config) -> anyhow::Result<ExitCode> {
    clusterd::base::telemetry::init();
    keep_workers_polling()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let ended = loop {
        let node = Node::start(config.clone(), clusterd::api::admin::serve).await?;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = service::keep_told(node.handle()) => {}
            () = node.broken() => {
                // Guests run until their lease expires, and the service manager restarts the daemon.
                tracing::error!("this node's Raft log has stopped, possibly because its disk has failed or is full; exiting so that the service restarts");
                node.crash().await;
                break ExitCode::FAILURE;
            }
            () = node.removed() => {
                // Start over as a node without a cluster.
                node.forget().await?;
                continue;
            }
        }
        service::stops();
        node.stop().await;
        break ExitCode::SUCCESS;
    };
    clusterd::base::telemetry::stop();
    Ok(ended)
}
