//! What becomes of this host's machines when the host itself stops, and when it is back.
//!
//! ```text
//!  host stops ─► migrate: drain ─────────────────► host is back: uncordon, machines return
//!             ├► stay:    shut the machines down ─► host is back: start them here
//!             └► failover: nothing; the lease runs out and the others start them
//! ```
//! `baton-host.service` runs this before network and storage go, and again when they are there. What was done is kept
//! in a file beside the log until it is undone.

use std::path::PathBuf;
use std::time::Duration;

use proto::admin::admin_client::AdminClient;
use proto::admin::{
    DrainState, NodeDrainRequest, NodeDrainStatusRequest, NodeListRequest, NodeUncordonRequest,
    NodeView, VmListRequest, VmStartRequest, VmStopRequest, VmView,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use crate::config::{Config, OnHostStop, Stop};
use crate::own_daemon::{self, NoDaemon};

/// How long machines may take to leave, or to shut down, before the host goes on stopping.
const STOP_PATIENCE: Duration = Duration::from_secs(600);
/// How long a host that is back waits for its cluster.
const BACK_PATIENCE: Duration = Duration::from_secs(900);
/// How long systemd may take to list its jobs.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// How often is looked meanwhile.
const LOOK: Duration = Duration::from_millis(500);
/// Why, for the record.
const STOPS: &str = "its host stops";
const BACK: &str = "its host is back";

/// What was done, for when the host is back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Done {
    /// The node was drained.
    Drained,
    /// These machines were shut down.
    ShutDown(Vec<String>),
}

/// Why it was not done.
#[derive(Debug, thiserror::Error)]
pub enum HostStopError {
    /// No daemon runs here.
    #[error(transparent)]
    NoDaemon(#[from] NoDaemon),
    /// It refused.
    #[error("{}", .0.message())]
    Refused(Box<Status>),
    /// What was done cannot be kept, or read back.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

impl From<Status> for HostStopError {
    fn from(status: Status) -> HostStopError {
        HostStopError::Refused(Box::new(status))
    }
}

/// What follows from the policy; `None`: nothing.
fn moves(policy: OnHostStop, stop: Stop) -> Option<bool> {
    match (policy, stop) {
        (OnHostStop::Migrate, _) | (OnHostStop::Conditional, Stop::PowerOff) => Some(true),
        (OnHostStop::Stay, _) | (OnHostStop::Conditional, Stop::Reboot) => Some(false),
        (OnHostStop::Failover, _) => None,
    }
}

/// How the host stops, by the jobs that systemd has queued; `None`: it does not.
fn stop_of_jobs(jobs: &str) -> Option<Stop> {
    let queued = |target: &str| {
        jobs.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.any(|word| word == target) && words.any(|word| word == "start")
        })
    };
    if queued("reboot.target") || queued("kexec.target") || queued("soft-reboot.target") {
        Some(Stop::Reboot)
    } else if queued("poweroff.target") || queued("halt.target") {
        Some(Stop::PowerOff)
    } else {
        None
    }
}

/// How this host is stopping, by systemd's word; `None` where it goes on, or nobody says.
pub async fn of_host() -> Option<Stop> {
    let jobs = tokio::process::Command::new("systemctl")
        .args(["list-jobs", "--no-legend", "--plain"])
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true)
        .output();
    let jobs = tokio::time::timeout(ASK_TIMEOUT, jobs).await.ok()?.ok()?;
    stop_of_jobs(&String::from_utf8_lossy(&jobs.stdout))
}

fn kept(config: &Config) -> PathBuf {
    config.data_dir.join("host-stop.json")
}

/// Does what the policy says before this host stops: as `stop` says, or as systemd does. Says what was done.
///
/// # Errors
/// See [`HostStopError`].
pub async fn before(config: &Config, stop: Option<Stop>) -> Result<String, HostStopError> {
    let stop = match stop {
        Some(stop) => Some(stop),
        None => of_host().await,
    };
    let Some(stop) = stop else {
        return Ok("this host goes on: its machines are left alone".into());
    };
    let Some(moves) = moves(config.on_host_stop, stop) else {
        return Ok("other nodes start this host's machines when it is gone".into());
    };
    let mut api = own_daemon::api(config).await?;
    let node = config.name.to_string();
    let (done, words) = if moves {
        // Kept first: a host that stops in the middle is to take its machines back, too.
        keep(config, &Done::Drained)?;
        (Done::Drained, drain(&mut api, &node).await?)
    } else {
        let names = shut_down(config, &mut api, &node).await?;
        serve_to_the_end(&mut api, &node).await?;
        let words = format!(
            "{} machines are shut down, to start here again",
            names.len()
        );
        (Done::ShutDown(names), words)
    };
    keep(config, &done)?;
    Ok(words)
}

fn keep(config: &Config, done: &Done) -> Result<(), HostStopError> {
    let path = kept(config);
    let text = serde_json::to_vec(done).unwrap_or_default();
    std::fs::write(&path, text).map_err(|source| HostStopError::File { path, source })
}

async fn drain(api: &mut AdminClient<Channel>, node: &str) -> Result<String, HostStopError> {
    let request = NodeDrainRequest {
        change: own_daemon::change(STOPS),
        node: node.to_owned(),
        dry_run: false,
        with_storage: false,
    };
    api.node_drain(request).await?;
    let deadline = Instant::now() + STOP_PATIENCE;
    loop {
        let node = node.to_owned();
        let status = api
            .node_drain_status(NodeDrainStatusRequest { node })
            .await?;
        let status = status.into_inner();
        if status.state() != DrainState::Draining || Instant::now() > deadline {
            let left = status.stuck.len() + status.waiting.len() + status.moving.len();
            return Ok(format!(
                "{} machines have left; {left} end with the host, and other nodes start them",
                status.gone
            ));
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The machines that run on a node.
async fn running(api: &mut AdminClient<Channel>, node: &str) -> Result<Vec<VmView>, HostStopError> {
    let all = proto::pages::all(async |page| {
        let request = VmListRequest {
            page,
            ..Default::default()
        };
        let reply = api.vm_list(request).await?.into_inner();
        Ok::<_, Status>((reply.vms, reply.next_page))
    })
    .await?;
    let here = all.into_iter().filter(|vm| vm.node == node);
    Ok(here.collect())
}

async fn shut_down(
    config: &Config,
    api: &mut AdminClient<Channel>,
    node: &str,
) -> Result<Vec<String>, HostStopError> {
    let here = running(api, node).await?;
    let wanted = here.into_iter().filter(|vm| vm.desired == "running");
    let names: Vec<String> = wanted.map(|vm| vm.name).collect();
    // Kept before the first is told: whatever happens now, each is started again.
    keep(config, &Done::ShutDown(names.clone()))?;
    for name in &names {
        let request = VmStopRequest {
            change: own_daemon::change(STOPS),
            name: name.clone(),
            force: false,
            timeout_s: None,
        };
        api.vm_stop(request).await?;
    }
    let deadline = Instant::now() + STOP_PATIENCE;
    while !running(api, node).await?.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(LOOK).await;
    }
    Ok(names)
}

/// Waits for machines that run elsewhere and have memory left here: they would begin anew without this host.
async fn serve_to_the_end(api: &mut AdminClient<Channel>, node: &str) -> Result<(), HostStopError> {
    let deadline = Instant::now() + STOP_PATIENCE;
    loop {
        let request = NodeListRequest::default();
        let nodes = api.node_list(request).await?.into_inner().nodes;
        let serves = |one: &NodeView| one.name == node && !one.serves.is_empty();
        if !nodes.iter().any(serves) || Instant::now() > deadline {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Undoes it, now that the host is back; waits for the cluster.
///
/// # Errors
/// See [`HostStopError`].
pub async fn after(config: &Config) -> Result<String, HostStopError> {
    let path = kept(config);
    let done: Done = match std::fs::read(&path) {
        Ok(text) => match serde_json::from_slice(&text) {
            Ok(done) => done,
            Err(error) => {
                let source = std::io::Error::other(error);
                return Err(HostStopError::File { path, source });
            }
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok("nothing was left to be done".into());
        }
        Err(source) => return Err(HostStopError::File { path, source }),
    };
    let deadline = Instant::now() + BACK_PATIENCE;
    let words = loop {
        match undo(config, &done).await {
            Ok(words) => break words,
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(error) => tracing::info!(%error, "the cluster is waited for"),
        }
        tokio::time::sleep(LOOK).await;
    };
    std::fs::remove_file(&path).map_err(|source| HostStopError::File { path, source })?;
    Ok(words)
}

async fn undo(config: &Config, done: &Done) -> Result<String, HostStopError> {
    let mut api = own_daemon::api(config).await?;
    let node = config.name.to_string();
    match done {
        Done::Drained => {
            let request = NodeUncordonRequest {
                change: own_daemon::change(BACK),
                node,
                failback: true,
            };
            api.node_uncordon(request).await?;
            Ok("this node takes machines again, and those that left it return".into())
        }
        Done::ShutDown(names) => {
            for name in names {
                let request = VmStartRequest {
                    change: own_daemon::change(BACK),
                    name: name.clone(),
                    node: node.clone(),
                };
                match api.vm_start(request).await {
                    Ok(_) => {}
                    // Deleted meanwhile.
                    Err(status) if status.code() == tonic::Code::NotFound => {}
                    Err(status) => return Err(status.into()),
                }
            }
            Ok(format!("{} machines start here again", names.len()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_move_stay_or_are_left_as_the_policy_says() {
        use OnHostStop::{Conditional, Failover, Migrate, Stay};
        let of = |policy| [Stop::PowerOff, Stop::Reboot].map(|stop| moves(policy, stop));
        assert_eq!(of(Migrate), [Some(true); 2]);
        assert_eq!(of(Stay), [Some(false); 2]);
        assert_eq!(of(Failover), [None; 2]);
        assert_eq!(of(Conditional), [Some(true), Some(false)]);
    }

    #[test]
    fn a_host_stops_when_systemd_has_a_job_for_it() {
        let jobs =
            "7791 reboot.target                start waiting\n7801 clusterd.service stop running\n";
        assert_eq!(stop_of_jobs(jobs), Some(Stop::Reboot));
        let off = "1 poweroff.target start waiting";
        assert_eq!(stop_of_jobs(off), Some(Stop::PowerOff));
        for none in ["", "No jobs running.", "3 clusterd.service restart running"] {
            assert_eq!(stop_of_jobs(none), None, "{none}");
        }
    }
}
