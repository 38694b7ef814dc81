//! Tests the host checks, before and after joining.

use cluster_model::NodeRole;
use clusterd::member::NodeHandle;
use clusterd::resources::check::{self, Finding, State};
use proto::admin::admin_client::AdminClient;
use proto::admin::{FindingState, NodeCheckReply, NodeCheckRequest};
use proto::token::Secret;
use tonic::{Code, Status};

use crate::rig::{Rig, long_leases};

/// Asks on the Unix socket of one node about another, or about itself.
async fn ask(at: &NodeHandle, node: &str) -> Result<NodeCheckReply, Status> {
    let channel = proto::unix::channel(at.config().admin_socket());
    let request = NodeCheckRequest { node: node.into() };
    let reply = AdminClient::new(channel).node_check(request).await?;
    Ok(reply.into_inner())
}

fn named<'f>(findings: &'f [Finding], name: &str) -> &'f Finding {
    let found = findings.iter().find(|finding| finding.name == name);
    found.unwrap_or_else(|| panic!("nothing is said of {name}: {findings:#?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn check_runs_on_the_named_node() {
    let mut rig = Rig::without_machines();
    rig.cluster(2, long_leases()).await;
    let first = rig.handle(1);
    for (node, answers) in [("", "n1"), ("n1", "n1"), ("n2", "n2"), ("node/n2", "n2")] {
        let reply = ask(&first, node).await.unwrap();
        assert_eq!(reply.node, answers, "asked about {node:?}");
        assert!(reply.monitors.is_empty());
        let said = |name: &str| {
            let found = reply.checks.iter().find(|check| check.name == name);
            found.unwrap_or_else(|| panic!("{name}: {reply:#?}"))
        };
        for name in [
            "kvm",
            "confine: uid",
            "confine: processes",
            "confine: memory-limit",
        ] {
            said(name);
        }
        // All nodes share one host, and so its CPU, clock and interface.
        for name in ["cpu", "mtu", "clock", "volumes", "monitors"] {
            assert_eq!(said(name).state(), FindingState::Ok, "{reply:#?}");
        }
        let other = if answers == "n1" { "n2" } else { "n1" };
        assert!(said("clock").detail.contains(other), "{reply:#?}");
        // The finding names the checked node's directory.
        assert!(
            said("data directory")
                .detail
                .contains(&format!("/{answers} ")),
            "{reply:#?}"
        );
    }
    let nobody = ask(&first, "n7").await.unwrap_err();
    assert_eq!(nobody.code(), Code::NotFound);
    rig.take(2).crash().await;
    let silent = ask(&first, "n2").await.unwrap_err();
    assert!(silent.message().contains("cannot contact n2"), "{silent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_check_does_not_consume_the_token() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    let token = rig.token("n2", NodeRole::Learner).await;
    let config = rig.config(2);
    let found = check::join::check(&config, Some(&token)).await;
    for name in ["cluster", "clock", "cpu", "mtu", "volumes"] {
        assert_eq!(named(&found, name).state, State::Ok, "{found:#?}");
    }
    assert!(
        named(&found, "cluster").detail.contains("lab"),
        "{found:#?}"
    );
    assert!(!config.data_dir.exists(), "nothing is made by looking");

    // A wrong secret reveals nothing.
    let mut guessed = token.clone();
    guessed.secret = Secret::from_text("guessed");
    let refused = check::join::check(&config, Some(&guessed)).await;
    assert_eq!(named(&refused, "cluster").state, State::Failed);
    assert!(
        !refused.iter().any(|finding| finding.name == "clock"),
        "{refused:#?}"
    );
    let other = check::join::check(&rig.config(3), Some(&token)).await;
    assert_eq!(named(&other, "cluster").state, State::Failed);

    // The token is still unused. After a join, the check warns about it.
    assert!(
        rig.handle(1).state().trust.join_tokens[&token.id]
            .used_by
            .is_none()
    );
    rig.start(2).await.join(&token.line()).await.unwrap();
    let used = check::join::check(&config, Some(&token)).await;
    assert_eq!(named(&used, "cluster").state, State::Warning, "{used:#?}");

    let alone = check::join::check(&config, None).await;
    assert_eq!(named(&alone, "cluster").state, State::Ok);
}

#[test]
fn check_config_counts_its_warnings() {
    let program = env!("CARGO_BIN_EXE_clusterd");
    for (listen, summary) in [
        ("127.0.0.1:7440", "is valid, with 1 warning: n1"),
        ("192.0.2.1:7440", "is valid: n1"),
    ] {
        let output = std::process::Command::new(program)
            .args(["--config", "/dev/null", "--name", "n1", "--listen", listen])
            .args(["--vmm", program, "--broker", program, "check-config"])
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert!(printed.contains(summary), "{output:?}");
    }
}
