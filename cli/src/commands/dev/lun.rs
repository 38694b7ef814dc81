//! `dev up --lun`: adds a sparse file as a shared LUN.

use std::process::ExitCode;

use clap::{Arg, ArgMatches, FromArgMatches, Subcommand};
use proto::admin::VolumeAddRequest;

use super::Command;
use crate::Context;
use crate::client::CliError;
use crate::local::LocalCluster;

const VOLUME: &str = "san";

/// The subcommands of `dev`. [`Command`] is public, so a new field there would break programs that construct it.
#[derive(Debug)]
pub(crate) struct AllCommands {
    command: Command,
    lun_mib: Option<u64>,
}

impl AllCommands {
    pub(crate) async fn run(self, c: &Context) -> Result<ExitCode, CliError> {
        super::run_with(c, self.command, self.lun_mib).await
    }
}

impl FromArgMatches for AllCommands {
    fn from_arg_matches(matches: &ArgMatches) -> Result<AllCommands, clap::Error> {
        let up = matches.subcommand_matches("up");
        Ok(AllCommands {
            command: Command::from_arg_matches(matches)?,
            lun_mib: up.and_then(|up| up.get_one("lun").copied()),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        AllCommands::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl Subcommand for AllCommands {
    fn augment_subcommands(dev: clap::Command) -> clap::Command {
        let lun = Arg::new("lun")
            .long("lun")
            .value_name("SIZE")
            .value_parser(parse_size)
            .help("Also add the volume `san`: a sparse file of this size, used as a shared LUN. A file has no fence");
        Command::augment_subcommands(dev).mut_subcommands(|command| match command.get_name() {
            "up" => command.arg(lun.clone()),
            _ => command,
        })
    }

    fn augment_subcommands_for_update(dev: clap::Command) -> clap::Command {
        AllCommands::augment_subcommands(dev)
    }

    fn has_subcommand(name: &str) -> bool {
        Command::has_subcommand(name)
    }
}

fn parse_size(text: &str) -> Result<u64, String> {
    match crate::commands::vm::parse_mib(text)? {
        mib @ 256..=0x80_0000 => Ok(mib),
        _ => Err("the size must be between 256 MiB and 8 TiB".into()),
    }
}

/// Creates the file and adds it to the cluster.
pub(super) async fn add(
    c: &Context,
    cluster: &LocalCluster,
    size_mib: u64,
) -> Result<(), CliError> {
    let path = cluster.plan.folder.join("san.lun");
    std::fs::File::create(&path)?.set_len(size_mib << 20)?;
    let request = VolumeAddRequest {
        change: c.change(),
        name: VOLUME.into(),
        url: format!("lun:{}", path.display()),
        ..Default::default()
    };
    let volume = cluster
        .connect(0)
        .await?
        .api
        .volume_add(request)
        .await?
        .into_inner();
    eprintln!(
        "  volume {VOLUME} at {}, fence class {}: a file is unfenced, so a failover waits for `node confirm-off`",
        volume.url, volume.fence_class
    );
    Ok(())
}
