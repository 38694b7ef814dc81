//! Membership: nodes that join, leave, change their address or fail.

mod divergence;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, ensure};
use clusterctl::client::Connection;
use clusterctl::local::Member;
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{NodeJoinRequest, NodeState};
use tests::cluster::{Leases, Setup, TestCluster};
use tests::ctl;
use tokio::net::UnixStream;

use super::recovery::clusterd_on;
use super::{SmallTmpfs, alert, alerts, followers, status, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_removal_preserves_the_quorum() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (leader, others) = followers(&cluster).await?;
    let [dead, live] = &others[..] else {
        anyhow::bail!("three nodes, not {others:?}")
    };
    let at = cluster.local.index_of(dead)?;
    cluster.local.kill_node(at);
    wait_state(&cluster, dead, NodeState::Lost).await?;
    let refused = cluster.ctl(&["-y", "node", "remove", live]).await?;
    ensure!(
        refused.refuses_with(&["E-NODE", dead, "quorum"]),
        "{refused:?}"
    );
    let voters = status(&cluster).await?["voters"].clone();
    ensure!(
        voters.as_array().is_some_and(|all| all.len() == 3),
        "{voters}"
    );

    cluster
        .ctl(&["-y", "node", "remove", dead])
        .await?
        .ended(0)?;
    cluster
        .ctl(&["-y", "node", "remove", &leader])
        .await?
        .ended(0)?;
    let left = wait_until("a cluster of one", async || {
        let output = cluster
            .ctl_at(live, &["status", "-o", "json"])
            .await?
            .json()?;
        let alone = output["voters"] == serde_json::json!([live]) && output["nodes_all"] == 1;
        Ok((alone && output["quorum"] == true).then_some(output))
    })
    .await?;
    ensure!(left["leader"] == live.as_str(), "{left}");
    // A removed node resets itself and belongs to no cluster.
    wait_until("the former leader idle", async || {
        let output = cluster.ctl_at(&leader, &["vm", "list"]).await?;
        Ok(output.refuses_with(&["not in a cluster"]).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_drained_voter_must_stay_on() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let (_, others) = followers(&cluster).await?;
    let [first, second] = &others[..] else {
        anyhow::bail!("three nodes, not {others:?}")
    };
    let safe = "safe to power off";
    let output = cluster.ctl(&["-y", "drain", first]).await?.ended(0)?;
    ensure!(output.out.contains(safe), "{output:?}");
    let flag = "--allow-quorum-loss";
    cluster.refuses(&format!("-y drain {second}"), flag).await?;
    let output = cluster
        .ctl(&["-y", "drain", second, flag])
        .await?
        .ended(0)?;
    ensure!(
        !output.out.contains(safe) && output.out.contains(first),
        "{output:?}"
    );
    alert(&cluster, "votes-needed").await?;
    cluster.ctl(&["uncordon", first]).await?.ended(0)?;
    ensure!(alerts(&cluster, "votes-needed").await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flapping_node_is_quarantined() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (_, others) = followers(&cluster).await?;
    let flaps = cluster.local.index_of(&others[0])?;
    cluster
        .ctl(&["cluster", "set", "losses_max=2"])
        .await?
        .ended(0)?;
    for state in [NodeState::Lost, NodeState::Quarantined] {
        cluster.local.kill_node(flaps);
        wait_state(&cluster, &others[0], state).await?;
        let nodes = cluster.nodes().await?;
        let dead = nodes.iter().find(|node| node.name == others[0]);
        let dead = dead.context("the killed node")?;
        ensure!(dead.lease_slack_ms == -1, "{dead:?}");
        ensure!(
            state == NodeState::Lost || dead.note == "not responding",
            "{dead:?}"
        );
        cluster.local.start_node(flaps)?;
        cluster.local.connect(flaps).await?;
        if state == NodeState::Lost {
            wait_state(&cluster, &others[0], NodeState::Up).await?;
        }
    }
    alert(&cluster, "node-quarantined").await?;
    // A quarantined node still votes, so the cluster survives another failure.
    cluster.local.kill_node(cluster.local.index_of(&others[1])?);
    let create = ["vm", "create", "v", "--self-check", "--no-start"];
    cluster.ctl(&create).await?.ended(0)?;
    cluster.ctl(&["uncordon", &others[0]]).await?.ended(0)?;
    wait_state(&cluster, &others[0], NodeState::Up).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_voter_does_not_count() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        relay: true,
        ..Setup::new(3, Leases::Short)
    })
    .await?;
    let (leader, others) = followers(&cluster).await?;
    let [blocked, drained] = &others[..] else {
        anyhow::bail!("{others:?} are not two followers");
    };
    let ctl = async |line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        cluster.ctl_at(&leader, &arguments).await?.ended(0)
    };
    ctl("cluster set lost_ms=600000").await?;
    cluster.relay.block_inbound(cluster.ip(blocked));
    // Its replica lags only once the log has grown.
    ctl(&format!("drain {drained} --yes --allow-quorum-loss")).await?;
    let status = wait_until("the alert", async || {
        let status = ctl("status -o json").await?.json()?;
        let alerts = status["alerts"].to_string();
        Ok(alerts.contains("cannot renew its lease").then_some(status))
    })
    .await?;
    ensure!(
        status["nodes_up"] == 2 && status["tolerates_one_loss"] == false,
        "{status}"
    );
    let warning = format!("keep {drained} powered on while {blocked} is down");
    for options in ["--yes --allow-quorum-loss", "--dry-run"] {
        let output = ctl(&format!("drain {drained} {options} -o json"))
            .await?
            .out;
        ensure!(output.contains(&warning), "{output}");
    }

    cluster.relay.heal_all();
    wait_until("the node's recovery", async || {
        let status = ctl("status -o json").await?.json()?;
        Ok((status["nodes_up"] == 3 && status["tolerates_one_loss"] == true).then_some(()))
    })
    .await
}

/// Interrupts a join with a single-use token at several points, by killing the daemon or by cancelling the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_join_can_be_repeated() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let plan = &cluster.local.plan;
    let fourth = Member {
        name: "n4".into(),
        address: (plan.ip(4), clusterctl::local::API_PORT).into(),
        folder: plan.folder.join("n4"),
        pid: 0,
    };
    cluster.local.nodes.push(fourth);
    for (breaks_ms, dies) in [
        (10, true),
        (100, true),
        (400, true),
        (30, false),
        (60, false),
    ] {
        cluster.local.start_node(3)?;
        let mut joining = cluster.local.connect_socket(3).await?;
        let added = cluster.ctl(&["node", "add", "n4", "-o", "json"]).await?;
        let line = added.ended(0)?.json()?["line"].clone();
        let token = line
            .as_str()
            .and_then(|line| line.split(['<', ' ']).next_back());
        let token = token.context("a token in the line")?;
        let request = |token: &str| proto::admin::NodeJoinRequest {
            change: Some(clusterctl::client::change(None, "field")),
            token: token.to_owned(),
        };
        let broken = joining.api.node_join(request(token));
        let _ = tokio::time::timeout(Duration::from_millis(breaks_ms), broken).await;
        if dies {
            cluster.local.kill_clusterd(3);
            cluster.local.start_node(3)?;
        }
        // Either the node has joined, or the same token still works.
        wait_until("the same line", async || {
            let mut joining = cluster.local.connect_socket(3).await?;
            let again = joining.api.node_join(request(token)).await;
            let there = |status: &tonic::Status| status.message().contains("cluster");
            Ok((again.is_ok() || again.is_err_and(|why| there(&why))).then_some(()))
        })
        .await?;
        wait_state(&cluster, "n4", NodeState::Up).await?;
        cluster
            .ctl(&["-y", "node", "remove", "n4"])
            .await?
            .ended(0)?;
        wait_until("its going", async || {
            let nodes = cluster.nodes().await?;
            Ok((nodes.len() == 3).then_some(()))
        })
        .await?;
        cluster.local.kill_node(3);
        std::fs::remove_dir_all(&cluster.local.nodes[3].folder)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_can_change_its_address() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let (leader, others) = followers(&cluster).await?;
    let at = cluster.local.index_of(&others[0])?;
    cluster.local.kill_node(at);
    let old = cluster.local.nodes[at].address.ip();
    let new = cluster.local.plan.ip(30);
    cluster.local.nodes[at].address.set_ip(new);
    let enter = ["bash", "-c", &format!("exec \"${{@//{old}/{new}}}\""), "-"];
    let enter = enter.map(str::to_owned).to_vec();
    cluster.local.plan.enter.insert(others[0].clone(), enter);
    cluster.local.start_node(at)?;
    wait_until("the new address", async || {
        let nodes = cluster.nodes().await?;
        let there = nodes.iter().any(|node| {
            node.name == others[0]
                && node.state() == NodeState::Up
                && node.address.starts_with(&new.to_string())
        });
        Ok(there.then_some(()))
    })
    .await?;
    // The node votes from its new address.
    cluster.local.kill_node(cluster.local.index_of(&others[1])?);
    let create = ["vm", "create", "v", "--self-check", "--no-start"];
    cluster.ctl_at(&leader, &create).await?.ended(0)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_a_nearly_full_disk() -> anyhow::Result<()> {
    if !tests::all_or_skip("field") {
        return Ok(());
    }
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let (_, others) = followers(&cluster).await?;
    let at = cluster.local.index_of(&others[0])?;
    cluster.local.kill_node(at);
    let folder = cluster.local.nodes[at].folder.clone();
    let small = SmallTmpfs::mount(&folder, 320)?;
    // The data directory has moved to another file system.
    let accepted = clusterd_on(&cluster, &others[0], &["accept-folder"]).await?;
    accepted.ended(0)?;
    cluster.local.start_node(at)?;
    wait_state(&cluster, &others[0], NodeState::Up).await?;
    let reserve = folder.join("reserve");
    wait_until("room kept for the log", async || {
        Ok((reserve.metadata().is_ok_and(|it| it.len() == 64 << 20)).then_some(()))
    })
    .await?;

    let fill = folder.join("fill");
    let mut filling = std::fs::File::create(&fill)?;
    while filling.write_all(&[1; 1 << 20]).is_ok() {}
    filling.set_len(filling.metadata()?.len() - (12 << 20))?;
    // The space that the node gains from its reserve must not end the alert.
    wait_until("half of the reserve released", async || {
        Ok((reserve.metadata()?.len() == 32 << 20).then_some(()))
    })
    .await?;
    let used = clusterd::resources::check::host::disk_permille(&folder);
    ensure!(used >= 900, "{used}");
    let message = alert(&cluster, "disk-full").await?;
    ensure!(message.contains(&others[0]), "{message}");
    drop(filling);
    std::fs::remove_file(&fill)?;
    wait_until("the alert to end", async || {
        Ok(alerts(&cluster, "disk-full")
            .await?
            .is_empty()
            .then_some(()))
    })
    .await?;
    cluster.local.kill_node(at);
    drop(small);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_reachable_over_ipv6() -> anyhow::Result<()> {
    let port = match std::net::TcpListener::bind("[::1]:0") {
        Ok(free) => free.local_addr()?.port(),
        Err(error) => {
            host_util::skip!("field", "this host has no ::1 ({error})");
            return Ok(());
        }
    };
    let folder = tempfile::tempdir()?;
    let data = folder.path().display().to_string();
    let listen = format!("[::1]:{port}");
    let with =
        |listen: &str| ["--data-dir", &data, "--name", "n1", "--listen", listen].map(str::to_owned);
    for wrong in [format!("::1:{port}"), "::1".into()] {
        let advertise = ["--advertise", &wrong];
        let arguments = with(&listen);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let refused = ctl::run("clusterd", &[&arguments[..], &advertise].concat()).await?;
        ensure!(refused.refuses_with(&["advertise", &wrong]), "{refused:?}");
    }
    let mut daemon = tokio::process::Command::new(clusterctl::local::program("clusterd")?)
        .args(["--config", "/dev/null"])
        .args(with(&listen))
        .kill_on_drop(true)
        .spawn()?;
    let socket = folder.path().join("clusterd.sock");
    wait_until("its socket", async || {
        Ok(UnixStream::connect(&socket).await.ok())
    })
    .await?;
    let at = socket.display().to_string();
    let ask = |words: &'static [&'static str]| {
        let at = at.clone();
        async move { ctl::run_with("clusterctl", words, &[("CLUSTERCTL_SERVER", &at)]).await }
    };
    ask(&["cluster", "init", "six", "--loopback"])
        .await?
        .ended(0)?;
    let made = ask(&["token", "create", "ann", "--role", "viewer", "-o", "json"]).await?;
    let made = made.ended(0)?.json()?;
    let token = made["token"].as_str().context("a token")?;
    let there = [("CLUSTERCTL_SERVER", &*listen), ("CLUSTERCTL_TOKEN", token)];
    let listed = ctl::run_with("clusterctl", &["node", "list"], &there).await?;
    let listed = listed.ended(0)?;
    ensure!(listed.out.contains(&listen), "{listed:?}");
    let unclear = ctl::run("clusterctl", &["-s", &format!("::1:{port}"), "status"]).await?;
    ensure!(unclear.refuses_with(&["[fd00::11]"]), "{unclear:?}");
    // The storage broker outlives its daemon.
    daemon.kill().await?;
    for pid in clusterctl::local::processes_of(folder.path()) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_survive_losing_the_learner() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::nodes(2)).await?;
    let (leader, others) = followers(&cluster).await?;
    let status = status(&cluster).await?;
    ensure!(status["voters"] == serde_json::json!([leader]), "{status}");
    cluster.local.kill_node(cluster.local.index_of(&others[0])?);
    let create = ["vm", "create", "v", "--self-check", "--no-start"];
    cluster.ctl_at(&leader, &create).await?.ended(0)?;
    Ok(())
}

/// Wipes a node's data directory, and brings the host back as the error messages advise.
pub(super) async fn wipe_and_rejoin(
    cluster: &mut TestCluster,
    node: &str,
    role: &str,
) -> anyhow::Result<()> {
    let at = cluster.local.index_of(node)?;
    cluster.local.kill_node(at);
    let folder = cluster.local.nodes[at].folder.clone();
    std::fs::remove_dir_all(&folder)?;
    std::fs::create_dir(&folder)?;
    cluster.local.start_node(at)?;
    let mut wiped = cluster.local.connect_socket(at).await?;
    let idle = cluster.ctl_at(node, &["vm", "list"]).await?;
    let advice = ["not in a cluster", "node remove", "node add"];
    ensure!(idle.refuses_with(&advice), "{idle:?}");
    let remote = Connection::open(&cluster.local.endpoint(at)?).await.err();
    let remote = remote.context("a wiped node has no certificate")?;
    ensure!(remote.to_string().contains("node remove"), "{remote}");
    let taken = cluster.ctl(&["node", "add", node]).await?;
    let advice = ["E-EXISTS", "wiped", &format!("node remove {node}")];
    ensure!(taken.refuses_with(&advice), "{taken:?}");
    wait_state(cluster, node, NodeState::Lost).await?;
    cluster.does(&format!("-y node remove {node}")).await?;
    let add = ["node", "add", node, "--role", role, "-o", "json"];
    let added = cluster.ctl(&add).await?.ended(0)?.json()?;
    let request = NodeJoinRequest {
        change: Some(clusterctl::client::change(None, "test")),
        token: added["line"].as_str().context("a join token")?.into(),
    };
    wiped.api.node_join(request).await?;
    wait_state(cluster, node, NodeState::Up).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_is_told_how_to_rejoin() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(2, Leases::Short)).await?;
    wipe_and_rejoin(&mut cluster, "n2", "voter").await
}
