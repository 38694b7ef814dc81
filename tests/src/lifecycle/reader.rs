//! Answers the most frequent queries over one lasting connection.
//!
//! An extended run reads the cluster's state dozens of times in each step. A `clusterctl` process and a TLS handshake for
//! each read would cost more than the steps themselves. The replies are the ones that `clusterctl` prints as JSON.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use anyhow::Context;
use clusterctl::client::{CliError, Connection, Endpoint};
use clusterctl::commands::vm::find;
use proto::admin::{
    ClusterStatusRequest, MigrationListRequest, OperationListRequest, ReplicaListRequest,
    VmListRequest, VolumeFilesRequest, VolumeListRequest,
};
use proto::pages;
use serde_json::{Value, to_value};
use tokio::runtime::Handle;

/// A connection to any node of a cluster.
pub struct Reader {
    endpoint: Endpoint,
    runtime: Handle,
    connection: RefCell<Option<Connection>>,
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.endpoint).finish()
    }
}

impl Reader {
    /// Connects at the first query.
    pub fn new(endpoint: Endpoint, runtime: Handle) -> Reader {
        Reader {
            endpoint,
            runtime,
            connection: RefCell::default(),
        }
    }

    /// Sends this access token from the next connection on.
    pub fn use_token(&mut self, token: &str) -> Result<(), CliError> {
        self.endpoint.token = Some(clusterctl::client::token(token)?);
        self.disconnect();
        Ok(())
    }

    /// Closes the connection, because its node may be gone.
    pub fn disconnect(&self) {
        self.connection.take();
    }

    /// Returns the output of `clusterctl` with these arguments, or `None` for a query that this does not know.
    pub fn answer(&self, args: &[&str], patience: Duration) -> anyhow::Result<Option<Value>> {
        let connection = self.connection.take();
        let read = async {
            let mut connection = match connection {
                Some(connection) => connection,
                None => Connection::open(&self.endpoint).await?,
            };
            let answer = read(&mut connection, args).await;
            // After any other failure, the next query chooses a node again.
            let is_absent =
                matches!(&answer, Err(CliError::Refused { code, .. }) if code == "E-NOTFOUND");
            if answer.is_ok() || is_absent {
                self.connection.replace(Some(connection));
            }
            answer
        };
        let line = || args.join(" ");
        let answer = (self.runtime).block_on(async { tokio::time::timeout(patience, read).await });
        let answer = answer.with_context(|| format!("`{}` is stuck", line()))?;
        answer.with_context(|| format!("`{}` failed", line()))
    }
}

async fn read(connection: &mut Connection, args: &[&str]) -> Result<Option<Value>, CliError> {
    let api = &mut connection.api;
    let answer = match *args {
        ["status"] => {
            let reply = api.cluster_status(ClusterStatusRequest {}).await?;
            let status = reply.into_inner();
            if !status.quorum {
                return Err(tonic::Status::unavailable("the node has no quorum").into());
            }
            to_value(status)
        }
        ["vm", "show", name] => to_value(find(connection, name).await?),
        ["vm", "list"] => {
            let vms = pages::all(async |page| {
                let name = String::new();
                let request = VmListRequest {
                    name,
                    page,
                    ..Default::default()
                };
                let reply = api.vm_list(request).await?;
                let reply = reply.into_inner();
                Ok::<_, CliError>((reply.vms, reply.next_page))
            });
            to_value(vms.await?)
        }
        ["migration", "list"] => {
            let migrations = pages::all(async |page| {
                let request = MigrationListRequest {
                    page,
                    ..Default::default()
                };
                let reply = api.migration_list(request).await?.into_inner();
                Ok::<_, CliError>((reply.migrations, reply.next_page))
            });
            to_value(migrations.await?)
        }
        ["operation", "list"] => {
            let reply = connection
                .operations
                .operation_list(OperationListRequest {});
            to_value(reply.await?.into_inner().operations)
        }
        ["replica", "show", vm] => {
            let request = ReplicaListRequest { vm: vm.into() };
            let reply = connection.replicas.replica_list(request).await?;
            let view = reply.into_inner().replicas.pop();
            to_value(view.ok_or_else(|| CliError::Local(format!("{vm} has no replica")))?)
        }
        ["volume", "list"] => {
            let reply = api.volume_list(VolumeListRequest {}).await?;
            to_value(reply.into_inner().volumes)
        }
        ["volume", "files", name] => {
            let files = pages::all(async |page| {
                let request = VolumeFilesRequest {
                    name: name.into(),
                    page,
                    definitions: false,
                    ..Default::default()
                };
                let reply = api.volume_files(request).await?.into_inner();
                Ok::<_, CliError>((reply.files, reply.next_page))
            });
            to_value(files.await?)
        }
        _ => return Ok(None),
    };
    Ok(Some(answer?))
}
