//! Puts working secrets where people put them by mistake, and then searches everything that the cluster keeps.

use anyhow::ensure;
use cluster_model::Role;
use proto::admin::{JoinTokenRevokeRequest, NodeAddRequest, TokenRevokeRequest};
use tests::bad_input::change;
use tests::cluster::{Setup, TestCluster};
use tonic::Code;

use super::values::SECRET;
use super::{callers, check_cluster_backup, check_records, closing_server};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pasted_secrets_are_in_no_log_or_backup() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let mut api = cluster.api().await?.api;
    let mut secrets = vec![SECRET.to_owned()];
    let revocation = |id: &str| TokenRevokeRequest {
        change: change(),
        id: id.to_owned(),
    };
    for caller in callers(&cluster)
        .await?
        .iter()
        .filter(|it| it.role == Role::Admin)
    {
        let line = caller.token.line();
        let truncated = &line[..line.len() - 2];
        for text in [truncated, caller.token.secret.expose()] {
            let refused = api.token_revoke(revocation(text)).await;
            ensure!(refused.is_err_and(|it| it.code() == Code::NotFound));
            secrets.push(text.to_owned());
        }
        let with_reason = format!("token create spare --role viewer --reason replaces:{line}");
        cluster.refuses(&with_reason, "contains a token").await?;
        if caller.is_limited {
            api.token_revoke(revocation(&line)).await?;
        } else {
            let said = cluster.does(&format!("-y token revoke {line}")).await?;
            ensure!(!said.contains(truncated), "{said}");
        }
        cluster
            .refuses(&format!("--token {line} vm list"), "E-TOKEN")
            .await?;
        // The log rejects this command.
        ensure!(api.token_revoke(revocation(&line)).await.is_err());
    }

    let request = NodeAddRequest {
        change: change(),
        name: "spare".into(),
        ..NodeAddRequest::default()
    };
    let id = api.node_add(request).await?.into_inner().line;
    secrets.push(id.clone());
    api.join_token_revoke(JoinTokenRevokeRequest {
        change: change(),
        id,
    })
    .await?;

    let download = format!(
        "image download http://{}/os.raw?signature={SECRET}",
        closing_server()?
    );
    cluster.refuses(&download, "cannot download").await?;

    check_cluster_backup(&cluster, &secrets).await?;
    check_records(&cluster, &secrets).await
}
