//! `clusterctl vm export`: serves a stopped VM's disks to local programs over NBD, under a storage lease.
//!
//! ```text
//!  export ─► started on a node, without its guest ─► local NBD socket ─► Ctrl-C, or the command exits ─► stopped
//! ```
//! Ending the export waits until all writes are on stable storage.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt;
use proto::admin::{VmDisksInput, VmExportRequest, VmState, VmView};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::io::ReaderStream;

use super::{find, wait_for};
use crate::Context;
use crate::client::{Api, CliError, Connection};
use crate::output::{self, Format};

/// The most client data in one gRPC message.
const MESSAGE_BYTES: usize = 1 << 20;
/// The interval between checks that the export still exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// `vm export`.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    /// The VM's name. The VM must be stopped.
    name: String,
    /// Run this shell command, and end the export when the command exits. The disks' addresses are
    /// in $DISK0, $DISK1 and so on, for example:
    /// `--run 'qemu-img convert -O qcow2 "$DISK0" db.qcow2'`.
    #[arg(long, value_name = "COMMAND")]
    run: Option<String>,
    /// The Unix socket to listen on, accessible only to you. Default: a new socket.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Export from this node, if possible.
    #[arg(long, value_name = "NODE", default_value = "")]
    on: String,
}

/// Removes the socket file when dropped.
struct Socket(PathBuf);

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

enum ExportEnd {
    /// This process finished or failed, and must end the export.
    ByClient(Result<ExitCode, CliError>),
    /// The export was stopped elsewhere or lost its node. The VM may be in use again, so this process must not stop it.
    ByCluster(CliError),
}

pub async fn run(c: &Context, args: ExportArgs) -> Result<ExitCode, CliError> {
    let folder = tempfile::tempdir()?;
    let socket = args.socket.clone();
    let socket = socket.unwrap_or_else(|| folder.path().join("disks.nbd"));
    let programs = proto::unix::listen(&socket).await.map_err(|error| {
        CliError::Local(format!("cannot listen on {}: {error}", socket.display()))
    })?;
    let socket = Socket(socket);
    let mut connection = c.connect().await?;
    let request = VmExportRequest {
        change: c.change(),
        name: args.name.clone(),
        node: args.on.clone(),
        ends: false,
        export: None,
    };
    let started = connection.api.vm_export(request).await?.into_inner();
    let export = started.vm.and_then(|vm| vm.export);
    let mut watching = connection.clone();
    let served = tokio::select! {
        ended = serve(c, &mut connection, &args, &socket.0, programs) => ExportEnd::ByClient(ended),
        error = await_external_end(&mut watching, &args.name, export) => ExportEnd::ByCluster(error),
    };
    drop(socket);
    let ended = match served {
        ExportEnd::ByClient(ended) => ended,
        ExportEnd::ByCluster(error) => return Err(error),
    };
    // The export may have been lost since the last poll, with its unflushed writes.
    if let Ok(vm) = find(&mut connection, &args.name).await
        && has_ended(&vm, export)
    {
        return Err(CliError::Local(describe_end(&args.name, &vm.held)));
    }
    let request = VmExportRequest {
        change: crate::client::change(None, &c.reason).into(),
        name: args.name.clone(),
        node: String::new(),
        ends: true,
        export,
    };
    let reply = connection.api.vm_export(request).await?.into_inner();
    // A node that was isolated may have missed the loss until now.
    if let Some(vm) = reply.vm.filter(|vm| vm.desired != "stopped") {
        return Err(CliError::Local(describe_end(&args.name, &vm.held)));
    }
    let vm = wait_for(&mut connection, &args.name, VmState::Stopped, c.timeout).await?;
    if vm.unflushed() && ended.is_ok() {
        return Err(CliError::Local(format!(
            "the export of {0} was stopped before its disks were flushed, so its last writes may be lost; see: clusterctl why {0}",
            args.name
        )));
    }
    if matches!(c.output, Format::Table) && ended.is_ok() {
        eprintln!(
            "✔ ended the export of {}; all writes are on its disks",
            args.name
        );
    }
    ended
}

/// Serves the disks until the command exits or a signal arrives.
async fn serve(
    c: &Context,
    connection: &mut Connection,
    args: &ExportArgs,
    socket: &Path,
    programs: UnixListenerStream,
) -> Result<ExitCode, CliError> {
    let vm = wait_for(connection, &args.name, VmState::Exported, c.timeout).await?;
    let address = |number| format!("nbd+unix:///{number}?socket={}", socket.display());
    let addresses: Vec<String> = (0..vm.disks.len()).map(address).collect();
    print_addresses(c, &vm, &addresses)?;
    tokio::select! {
        ended = run_or_wait(args.run.as_deref(), &addresses) => ended,
        error = forward_all(connection.api.clone(), &args.name, programs) => Err(error),
    }
}

fn print_addresses(c: &Context, vm: &VmView, addresses: &[String]) -> Result<(), CliError> {
    if matches!(c.output, Format::Json) {
        return output::json(&json!({ "node": vm.node, "disks": addresses }));
    }
    eprintln!(
        "✔ {} serves the disks of {} with fencing token t{}",
        vm.node, vm.name, vm.token
    );
    let lines = vm.disks.iter().zip(addresses);
    let lines =
        lines.map(|(disk, address)| format!("{address}  {}", output::bytes(disk.size_bytes)));
    output::text(lines.collect::<Vec<_>>().join("\n"))
}

/// Runs the command, if any, until it exits or a signal arrives.
async fn run_or_wait(program: Option<&str>, addresses: &[String]) -> Result<ExitCode, CliError> {
    let Some(program) = program else {
        eprintln!("press Ctrl-C to end the export");
        output::termination_signal().await?;
        return Ok(ExitCode::SUCCESS);
    };
    let disks = addresses.iter().enumerate();
    let mut program = Command::new("sh")
        .args(["-c", program])
        .envs(disks.map(|(number, address)| (format!("DISK{number}"), address)))
        .kill_on_drop(true)
        .spawn()?;
    tokio::select! {
        ended = program.wait() => {
            let code = ended?.code().and_then(|code| u8::try_from(code).ok());
            Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
        }
        signal = output::termination_signal() => {
            signal.and(Err(CliError::Interrupted("the command was terminated".into())))
        }
    }
}

/// Forwards each NBD connection until the listener fails.
async fn forward_all(api: Api, name: &str, mut programs: UnixListenerStream) -> CliError {
    let mut served = JoinSet::new();
    loop {
        tokio::select! {
            program = programs.next() => match program {
                Some(Ok(program)) => drop(served.spawn(forward(api.clone(), (name.to_owned(), TunnelTarget::Disks), program))),
                Some(Err(error)) => return error.into(),
                None => return CliError::Local("the export's socket was closed".into()),
            },
            Some(ended) = served.join_next() => if let Ok(Err(error)) = ended {
                eprintln!("an NBD client was disconnected: {error}");
            },
        }
    }
}

pub(super) enum TunnelTarget {
    Disks,
    Screen,
}

/// Forwards one connection to the VM's disks or screen until either side closes it.
pub(super) async fn forward(
    mut api: Api,
    (name, what): (String, TunnelTarget),
    program: impl AsyncRead + AsyncWrite + Send + 'static,
) -> Result<(), CliError> {
    let (requests, mut replies) = tokio::io::split(program);
    let first = VmDisksInput {
        name,
        data: Vec::new(),
    };
    let requests = ReaderStream::with_capacity(requests, MESSAGE_BYTES);
    // Treat a read error as the end of the client's stream.
    let requests = requests.take_while(|asked| std::future::ready(asked.is_ok()));
    let requests = requests.map(|asked| VmDisksInput {
        name: String::new(),
        data: asked.map(Vec::from).unwrap_or_default(),
    });
    let requests = futures::stream::iter([first]).chain(requests);
    let carried = async {
        let mut answers = match what {
            TunnelTarget::Disks => api.vm_disks(requests).await?.into_inner(),
            TunnelTarget::Screen => api.vm_screen(requests).await?.into_inner(),
        };
        while let Some(answer) = answers.message().await? {
            if replies.write_all(&answer.data).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    let carried = carried.await;
    // This fails if the client has already disconnected.
    let _ = replies.shutdown().await;
    carried
}

/// Says that an export has ended, with the VM's hold reason if it has one.
fn describe_end(name: &str, held: &str) -> String {
    match held {
        "" => format!("the export of {name} has ended; see: clusterctl why {name}"),
        _ => format!("the export of {name} has ended, and the VM is held: {held}"),
    }
}

/// Returns whether this export is over. The VM may have been started or exported again since.
fn has_ended(vm: &VmView, export: Option<u64>) -> bool {
    vm.desired == "stopped"
        || vm.export != export
        || matches!(vm.state(), VmState::Running | VmState::Migrating)
}

/// Returns when another client has stopped the export, or its node is lost.
async fn await_external_end(
    connection: &mut Connection,
    name: &str,
    export: Option<u64>,
) -> CliError {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match find(connection, name).await {
            Ok(vm) if has_ended(&vm, export) => {
                let cause = super::query::first_event(connection, name, "vm.start-failed", export);
                return CliError::Local(match cause.await {
                    Some(cause) => format!("the export of {name} has ended: {cause}"),
                    None => describe_end(name, &vm.held),
                });
            }
            Err(error) if !error.is_connection_error() => return error,
            // Any other node can answer instead.
            Err(_) => drop(connection.open_again().await),
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_export_shows_the_hold_reason() {
        assert!(describe_end("db", "run: clusterctl vm forget db").ends_with("vm forget db"));
        assert!(describe_end("db", "").ends_with("clusterctl why db"));
    }
}
