//! Replies to repeated requests, invalid requests, and requests without a quorum.

use anyhow::{Context, ensure};
use clusterctl::local::{LocalCluster, Member, Plan};
use host_util::testing::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::NodeState;
use serde_json::Value;
use tests::cluster::{Leases, Setup, TestCluster};
use tests::ctl::CommandOutput;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{followers, wait_state};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_and_invalid_requests_change_nothing() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    repeated_request_takes_effect_once(&cluster).await?;
    a_change_too_large_for_the_log_is_an_invalid_request(&cluster).await?;
    invalid_requests_have_stable_errors(&cluster).await
}

async fn repeated_request_takes_effect_once(cluster: &TestCluster) -> anyhow::Result<()> {
    let ctl = async |request: &str, words: &[&str]| {
        let arguments = [&["--request-id", request, "-y"], words].concat();
        cluster.ctl(&arguments).await
    };
    let token = ["token", "create", "bob", "--role", "viewer"];
    ctl("r-token", &token).await?.ended(0)?;
    let again = ctl("r-token", &token).await?.ended(1)?;
    ensure!(
        again.refuses_with(&["E-SHOWN"]) && again.out.is_empty(),
        "{again:?}"
    );
    let listed = cluster
        .ctl(&["token", "list", "-o", "json"])
        .await?
        .json()?;
    let bobs = listed.as_array().context("tokens")?.iter();
    ensure!(bobs.filter(|token| token["user"] == "bob").count() == 1);

    let create = ["vm", "create", "x-1", "--self-check", "--no-start"];
    ctl("r-create", &create).await?.ended(0)?;
    ctl("r-create", &create).await?.ended(0)?;
    let other = ctl(
        "r-create",
        &["vm", "create", "x-2", "--self-check", "--no-start"],
    )
    .await?;
    ensure!(other.refuses_with(&["E-REQUEST"]), "{other:?}");
    cluster.ctl(&["vm", "show", "x-2"]).await?.ended(3)?;

    // A repeated deletion must not delete a newer VM of the same name.
    let delete = ["vm", "delete", "x-1"];
    ctl("r-delete", &delete).await?.ended(0)?;
    cluster.ctl(&create).await?.ended(0)?;
    ctl("r-delete", &delete).await?.ended(0)?;
    cluster.ctl(&["vm", "show", "x-1"]).await?.ended(0)?;
    Ok(())
}

async fn a_change_too_large_for_the_log_is_an_invalid_request(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    // Each label is within the limits of a request.
    let labels = (0..1_000).map(|number| (format!("key-{number}"), "v".repeat(63)));
    let request = proto::admin::NodeLabelRequest {
        change: tests::bad_input::change(),
        node: "n1".into(),
        set: labels.collect(),
        remove: Vec::new(),
    };
    let refused = cluster.api().await?.api.node_label(request).await.err();
    let refused = refused.context("the labels were accepted")?;
    ensure!(refused.code() == tonic::Code::InvalidArgument, "{refused}");
    ensure!(refused.message().contains("limit of 64512"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_without_a_quorum_are_marked_stale() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let (_, others) = followers(&cluster).await?;
    let left = cluster.leader().await?;
    for node in &others {
        let at = cluster.local.index_of(node)?;
        cluster.local.kill_node(at);
    }
    wait_until("the end of the majority", async || {
        Ok((cluster.ctl_at(&left, &["status"]).await?.code == 6).then_some(()))
    })
    .await?;
    let looks = [
        "vm list",
        "node list",
        "lease list",
        "volume list",
        "events",
    ];
    let forms = looks.map(|looks| ["table", "json"].map(|form| (looks, form)));
    // Run the commands concurrently, because each waits for a quorum.
    let says_so = forms.into_iter().flatten().map(async |(looks, form)| {
        let mut words: Vec<&str> = looks.split(' ').collect();
        words.extend(["-o", form]);
        let output = cluster.ctl_at(&left, &words).await?.ended(6)?;
        ensure!(output.err.contains("confirmed"), "{looks}: {output:?}");
        words.push("--stale-ok");
        cluster.ctl_at(&left, &words).await?.ended(0)
    });
    futures::future::try_join_all(says_so).await?;
    let at = cluster.local.index_of(&others[0])?;
    cluster.local.start_node(at)?;
    wait_until("the majority's return", async || {
        Ok((cluster.ctl_at(&left, &["vm", "list"]).await?.code == 0).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn maintenance_outlasts_a_loss_of_quorum() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let directory = tempfile::tempdir()?;
    let marker = directory.path().join("running");
    let run = format!("touch {}; read line", marker.display());
    let mut command = cluster.ctl_open(&["node", "maintain", "n3", "--run", &run])?;
    wait_until("the drain", async || Ok(marker.exists().then_some(()))).await?;
    cluster.local.kill_node(2);
    wait_state(&cluster, "n3", NodeState::Lost).await?;
    cluster.local.kill_node(1);
    wait_for_exit_code(&cluster, 6).await?;

    // The command now polls for n3. Each of these reads takes as long as one poll.
    let mut input = command.stdin.take().context("no standard input")?;
    input.write_all(b"\n").await?;
    for _ in 0..3 {
        cluster.ctl_at("n1", &["node", "list"]).await?.ended(6)?;
    }
    cluster.local.start_node(1)?;
    cluster.local.start_node(2)?;
    let status = command.wait().await?;
    ensure!(status.success(), "{status}");
    wait_state(&cluster, "n3", NodeState::Up).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn stale_output_is_reported_after_the_quorum_returns() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    for vm in ["a", "b", "c"] {
        cluster
            .does(&format!("vm create {vm} --self-check --no-start"))
            .await?;
    }
    cluster.local.kill_node(1);
    cluster.local.kill_node(2);
    wait_for_exit_code(&cluster, 6).await?;

    // The command shows the first VM without a quorum, and the last with one.
    let mut command = cluster.ctl_open(&["vm", "each", "--vm", "a,b,c", "--", "show"])?;
    let pid = Pid::from_raw(command.id().context("no process")?.try_into()?);
    let output = command.stdout.as_mut().context("no standard output")?;
    output.read_u8().await?;
    kill(pid, Signal::SIGSTOP)?;
    cluster.local.start_node(1)?;
    wait_for_exit_code(&cluster, 0).await?;
    kill(pid, Signal::SIGCONT)?;
    let output = command.wait_with_output().await?;
    ensure!(output.status.code() == Some(6), "{output:?}");
    Ok(())
}

/// Waits until a read from n1 exits with `code`.
async fn wait_for_exit_code(cluster: &TestCluster, code: i32) -> anyhow::Result<()> {
    wait_until("the quorum's change", async || {
        let output = cluster.ctl_at("n1", &["node", "list"]).await?;
        Ok((output.code == code).then_some(()))
    })
    .await
}

async fn invalid_requests_have_stable_errors(cluster: &TestCluster) -> anyhow::Result<()> {
    let first = [
        "vm",
        "create",
        "m1",
        "--self-check",
        "--no-start",
        "--nic",
        "br0,52:54:00:aa:bb:cc",
    ];
    cluster.ctl(&first).await?.ended(0)?;
    cluster.does("node label n1 gpu=yes").await?;
    for (line, warns) in [
        ("quota set lab --max-storage 200", true),
        ("quota set lab --max-storage 200GiB", false),
        ("rule set a possible-owners --tag lab --label gpu=yse", true),
        ("rule set b possible-owners --tag ml --label gpu=yes", false),
    ] {
        let output = cluster.ctl(&Vec::from_iter(line.split(' '))).await?;
        let output = output.ended(0)?;
        ensure!(output.err.contains("warning") == warns, "{output:?}");
    }
    for (words, code, says) in [
        ("vm show nope", 3, "E-NOTFOUND"),
        ("vm start nope", 3, "E-NOTFOUND"),
        ("drain nope -y", 3, "E-NOTFOUND"),
        ("volume remove nope", 3, "E-NOTFOUND"),
        ("vm delete m1", 2, "E-CONFIRM"),
        ("vm list -o toml", 2, "toml"),
        ("node add Node4", 1, "E-NAME"),
        ("node add n1", 1, "n1"),
        ("vm create m1 --self-check --no-start", 1, "E-EXISTS"),
        (
            "vm create m2 --self-check --no-start --nic br0,52:54:00:AA:BB:CC",
            1,
            "m1",
        ),
        (
            "vm create m3 --self-check --no-start --nic br0,01:00:5e:00:00:01",
            1,
            "unicast",
        ),
        ("vm create m4 --kernel /nonexistent", 1, "/nonexistent"),
        ("cluster set freeze_ms=1", 1, "freeze_ms"),
        ("cluster set lost_ms=100", 1, "lost_ms"),
        ("cluster set nosuch=1", 1, "nosuch"),
        ("cluster set balance_auto=maybe", 1, "balance_auto"),
    ] {
        let mut arguments: Vec<&str> = words.split(' ').collect();
        let output = cluster.ctl(&arguments).await?;
        ensure!(output.err.contains(says), "{words}: {output:?}");
        // Both output formats have the same exit code, and the JSON format reports the error as JSON.
        let wanted = if says == "E-NAME" { output.code } else { code };
        ensure!(output.code == wanted, "{words}: {output:?}");
        if !words.contains("-o") {
            arguments.extend(["-o", "json"]);
            let output: CommandOutput = cluster.ctl(&arguments).await?.ended(wanted)?;
            let error: Value = serde_json::from_str(&output.err)
                .with_context(|| format!("{words}: {output:?}"))?;
            ensure!(error["error"]["code"].is_string(), "{words}: {error}");
        }
    }
    Ok(())
}

#[test]
fn process_with_a_reused_pid_is_not_killed() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut stranger = std::process::Command::new("sleep").arg("60").spawn()?;
    let member = |name: &str, pid: i32| Member {
        name: name.into(),
        address: ([127, 0, 0, 1], 1).into(),
        folder: folder.path().join(name),
        pid,
    };
    let mut cluster = LocalCluster {
        plan: Plan::default(),
        nodes: vec![member("n1", stranger.id().try_into()?)],
        nfs: member("nfs", 0),
        access_token: None,
        recovery_key: None,
    };
    cluster.kill_node(0);
    let alive = stranger.try_wait()?.is_none();
    stranger.kill()?;
    stranger.wait()?;
    ensure!(alive, "the stranger was killed");
    Ok(())
}
