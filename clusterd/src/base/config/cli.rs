//! The command line of `clusterd`: its subcommands and the choice of a configuration file.

use std::path::{Path, PathBuf};

use super::options::{Options, read_file};
use super::{Config, ConfigError};

/// The configuration file that `clusterd` reads by default.
pub const DEFAULT_FILE: &str = "/etc/baton/clusterd.toml";

/// Flags of `clusterd`.
#[derive(Clone, Debug, Default, clap::Parser)]
#[command(name = "clusterd", version, about = "Baton's node daemon")]
pub struct Cli {
    /// Read this TOML file, whose keys are the names of the long flags. Flags override the file.
    /// Use /dev/null to read no file. Default: /etc/baton/clusterd.toml, if it exists.
    #[arg(long, global = true, value_name = "FILE", env = "BATON_CONFIG")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    /// A command to run instead of the daemon.
    #[command(subcommand)]
    pub action: Option<Action>,
}

/// Subcommands of `clusterd`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Action {
    /// Renew certificates after the certificates that signed them have expired. Run on one voter,
    /// with the recovery key.
    RecoverTrust {
        /// Read the recovery key, as printed by `cluster init`, from this file.
        #[arg(long, value_name = "FILE")]
        recovery_key_file: PathBuf,
    },
    /// Restore quorum after a majority of the voters is permanently lost.
    ///
    /// Run on the node with the most complete Raft log, with its clusterd stopped. Without
    /// --confirm, the command only shows the plan.
    RecoverFromQuorumLoss {
        /// Comma-separated nodes that are permanently lost.
        #[arg(long, value_name = "NODE", value_delimiter = ',', required = true)]
        gone: Vec<String>,
        /// The confirmation phrase that the command prints when run without this option.
        #[arg(long, value_name = "WORDS")]
        confirm: Option<String>,
        /// Confirm that the lost hosts are powered off or reinstalled, so that no guest can still
        /// run there, and skip the wait.
        #[arg(long)]
        hosts_are_off: bool,
    },
    /// Reset this host's cluster membership, so that the host can join again. Stop clusterd first.
    /// The old state is set aside.
    BeginAnew,
    /// Accept a data directory that was moved as a whole while clusterd was stopped. Never accept a
    /// directory restored from an older copy.
    AcceptFolder,
    /// Apply the on-host-stop policy to this host's VMs before shutdown. Used by
    /// baton-host.service.
    HostStops {
        /// The type of shutdown. Default: as reported by systemd.
        #[arg(long, value_enum)]
        by: Option<Stop>,
    },
    /// Undo host-stops after the host has started. Used by baton-host.service.
    HostStarted,
    /// Hold the watchdog device for the daemon, which starts this process itself.
    #[command(hide = true)]
    HoldWatchdog {
        /// The watchdog device.
        device: PathBuf,
        /// The socket on standard input, which identifies the node in process lists.
        socket: PathBuf,
    },
    /// Validate the configuration without starting the node.
    CheckConfig,
    /// Join the clusterd running on this host to a cluster.
    ///
    /// The join token is read from standard input, as in the command that `clusterctl node add`
    /// prints.
    ///
    /// The host is checked first: /dev/kvm, CPU, memory, disk, MTU, clock and access to the
    /// cluster's volumes. If a check fails, nothing is changed.
    Join {
        /// Read the join token from this file. Default: standard input.
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Only check this host, and change nothing. With a token, the host is compared with the
        /// cluster and the token stays valid. Without one (standard input is empty or a terminal),
        /// only local checks run.
        #[arg(long)]
        check: bool,
        /// Join even if a check fails.
        #[arg(long, conflicts_with = "check")]
        skip_check: bool,
    },
    /// Tell another node this host's new address, after the addresses of all hosts have changed.
    ///
    /// Run on every host but one, with that host's address, while clusterd runs on both.
    Announce {
        /// The new address of another node.
        #[arg(value_name = "HOST:PORT")]
        peer: String,
    },
}

/// The type of a host shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stop {
    /// The host powers off.
    PowerOff,
    /// The host reboots.
    Reboot,
}

impl Cli {
    /// Uses `path` as the configuration file if none was specified and `path` exists.
    #[must_use]
    pub fn with_default_file(mut self, path: &Path) -> Cli {
        // An unreadable file or a broken link must be an error: with the defaults this would be a different node.
        let absent = path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
        if self.config.is_none() && !absent {
            self.config = Some(path.to_owned());
        }
        self
    }

    /// Merges the flags, the file and the host's defaults in that order of precedence, and validates the result.
    pub fn load(&self) -> Result<Config, ConfigError> {
        let file = match &self.config {
            Some(path) => read_file(path)?,
            None => Options::default(),
        };
        self.options.clone().over(file).check()
    }
}
