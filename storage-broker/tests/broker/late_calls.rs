//! Late calls to the embedded server.

use crate::late;

/// Starts a server, and returns it with its directory.
async fn served() -> (nfs_server::Server, tempfile::TempDir) {
    let root = tempfile::tempdir().unwrap();
    let config = nfs_server::Config::new("127.0.0.1:0".parse().unwrap(), root.path());
    (nfs_server::start(config).await.unwrap(), root)
}

#[tokio::test]
async fn late_creation_is_harmless() {
    let (server, root) = served().await;
    late::late_creation_is_harmless(&server.url(), root.path()).await;
}

#[tokio::test]
async fn late_deletion_destroys_nothing() {
    let (server, root) = served().await;
    late::late_deletion_destroys_nothing(&server.url(), root.path()).await;
}

#[tokio::test]
async fn deletion_spares_a_replacement() {
    let (server, root) = served().await;
    late::deletion_spares_a_replacement(&server.url(), root.path()).await;
}

#[tokio::test]
async fn retry_removes_tombstones() {
    let (server, root) = served().await;
    late::retry_removes_tombstones(&server.url(), root.path()).await;
}
