//! Alerts by mail, through a local SMTP server.

mod server;

use std::sync::atomic::Ordering;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster, TestVm};

use self::server::{PASSWORD, Server, USER};

/// Writes a file into the cluster's directory, and returns its path.
fn file(cluster: &TestCluster, name: &str, text: &str) -> anyhow::Result<String> {
    let path = cluster.local.plan.folder.join(name);
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

/// Configures STARTTLS with the right password and CA.
async fn configure(cluster: &TestCluster, server: &Server) -> anyhow::Result<()> {
    let ca = file(cluster, "smtp.pem", &server.certificate_pem)?;
    let (password, port) = (file(cluster, "password", PASSWORD)?, server.starttls_port);
    let line = format!(
        "mail set --host 127.0.0.1 --port {port} --ca-file {ca} --user {USER} --password-file {password} \
         --from baton@example.com --to ops@example.com"
    );
    cluster.does(&line).await.map(drop)
}

async fn wait_mail(cluster: &TestCluster, server: &Server, text: &str) -> anyhow::Result<String> {
    let look = async || Ok(server.mails_with(text).pop());
    let found = wait_until(text, look).await;
    if found.is_err() {
        let status = cluster.ctl(&["status"]).await?;
        println!("{}\n{}", status.out, server.mails_with("").join("\n"));
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_test_mail_and_an_alert_arrive_over_tls() -> anyhow::Result<()> {
    let (cluster, server) = (
        TestCluster::start(Setup::default()).await?,
        Server::start()?,
    );
    cluster.refuses("mail test", "E-NOTFOUND").await?;
    configure(&cluster, &server).await?;
    cluster.does("-y ha disarm").await?;
    cluster.does("mail test").await?;
    ensure!(server.mails_with("Test mail").len() == 1);

    cluster
        .does("mail set --to ops@example.com,nobody@example.com")
        .await?;
    cluster.refuses("mail test", "no such user").await?;
    let alert = wait_mail(&cluster, &server, "ALERT ha-disarmed").await?;
    ensure!(alert.contains("Auto-Submitted: auto-generated"), "{alert}");

    let (right, wrong) = (
        file(&cluster, "right", PASSWORD)?,
        file(&cluster, "wrong", "guess")?,
    );
    let tls = format!(
        "mail set --to ops@example.com --security tls --port {}",
        server.tls_port
    );
    let line = format!("{tls} --password-file {wrong}");
    cluster.does(&line).await?;
    cluster.refuses("mail test", "wrong password").await?;
    cluster
        .does(&format!("{tls} --password-file {right}"))
        .await?;
    cluster.does("mail test").await?;
    cluster
        .does(&format!("{tls} --password-file {right} --system-ca"))
        .await?;
    cluster.refuses("mail test", "certificate").await?;
    ensure!(server.mails_with("Test mail").len() == 2);

    for line in ["mail show -o json", "audit --details", "events"] {
        let shown = cluster.does(line).await?;
        ensure!(
            shown.contains("127.0.0.1") && !shown.contains(PASSWORD),
            "{shown}"
        );
    }
    cluster.does("-y mail remove").await?;
    cluster.refuses("mail test", "E-NOTFOUND").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deferred_recipient_is_retried_and_a_refused_one_reported() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let server = Server::start()?;
    configure(&cluster, &server).await?;
    cluster
        .does("mail set --to ops@example.com,greylisted@example.com,nobody@example.com")
        .await?;
    cluster.does("-y ha disarm").await?;
    let copies = |recipient: &str| {
        let mails = server.mails_with(&format!("RCPT TO:<{recipient}@"));
        mails
            .iter()
            .filter(|it| it.contains("ALERT ha-disarmed"))
            .count()
    };
    let has_arrived = async || Ok((copies("greylisted") == 1 && copies("ops") == 1).then_some(()));
    wait_until("one copy for each recipient", has_arrived).await?;
    let is_failing = async || {
        let alerts = super::alerts(&cluster, "part-failing").await?;
        Ok(alerts.into_iter().find(|it| it.contains("nobody@")))
    };
    wait_until("an alert about the address", is_failing)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: waits for several alerts and retries"]
async fn one_node_reports_each_alert_and_the_loss_of_the_quorum() -> anyhow::Result<()> {
    let (mut cluster, server) = (
        TestCluster::start(Setup::new(5, Leases::Short)).await?,
        Server::start()?,
    );
    configure(&cluster, &server).await?;
    server.inbox.is_closed.store(true, Ordering::SeqCst);
    cluster.does("-y ha disarm").await?;
    let is_failing = async || {
        let alerts = super::alerts(&cluster, "part-failing").await?;
        Ok(alerts.into_iter().find(|it| it.contains("alert mail")))
    };
    let alert = wait_until("an alert about mail", is_failing).await?;
    ensure!(alert.contains("closed"), "{alert}");
    server.inbox.is_closed.store(false, Ordering::SeqCst);
    wait_mail(&cluster, &server, "ALERT ha-disarmed").await?;
    cluster.does("ha arm").await?;
    wait_mail(&cluster, &server, "RESOLVED ha-disarmed").await?;
    for text in ["ALERT ha-disarmed", "RESOLVED ha-disarmed"] {
        ensure!(server.mails_with(text).len() == 1, "{text}");
    }

    // The next leader needs the key to the password.
    let leader = cluster.local.index_of(&cluster.leader().await?)?;
    cluster.local.kill_node(leader);
    wait_mail(&cluster, &server, "ALERT node-lost").await?;
    let others: Vec<usize> = (0..5).filter(|at| *at != leader).take(2).collect();
    for at in &others {
        cluster.local.kill_node(*at);
    }
    wait_mail(&cluster, &server, "ALERT no-quorum").await?;
    for at in others {
        cluster.local.start_node(at)?;
    }
    wait_mail(&cluster, &server, "RESOLVED no-quorum").await?;
    ensure!(server.mails_with("ALERT no-quorum").len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mail_names_the_vms_that_crashed_or_failed_over() -> anyhow::Result<()> {
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let server = Server::start()?;
    configure(&cluster, &server).await?;
    for (vm, node) in [("crasher", "n2"), ("billing", "n3")] {
        cluster.create_on(&TestVm::small(vm), Some(node)).await?;
    }
    for monitor in super::migrations::monitors(&cluster.local.nodes[1].folder) {
        nix::sys::signal::kill(monitor, nix::sys::signal::Signal::SIGKILL)?;
    }
    let mail = wait_mail(&cluster, &server, "ALERT vm-interrupted").await?;
    ensure!(
        mail.contains("crasher") && !mail.contains("billing"),
        "{mail}"
    );
    cluster.local.kill_node(2);
    wait_mail(&cluster, &server, "VM billing restarted on")
        .await
        .map(drop)
}
