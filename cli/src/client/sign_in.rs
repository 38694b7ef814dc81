//! Calls the `Authentication` service, which needs no token, on the first node that can answer.

use std::collections::VecDeque;

use proto::admin::authentication_client::AuthenticationClient;
use proto::admin::{
    PasswordProof, SignInMethodsReply, SignInMethodsRequest, SignInReply, SignInRequest,
};
use tonic::Status;
use tonic::transport::Channel;

use super::{CliError, Server, socket_channel, tls};

/// A client of the nodes that belong to one root certificate.
pub(crate) struct SignInClient {
    /// The current server, and those that have not been tried.
    servers: VecDeque<Server>,
    /// A Unix socket needs none.
    root: Option<[u8; 32]>,
}

impl SignInClient {
    pub(crate) fn new(servers: Vec<Server>, root: Option<[u8; 32]>) -> SignInClient {
        SignInClient {
            servers: servers.into(),
            root,
        }
    }

    pub(crate) async fn methods(&mut self) -> Result<SignInMethodsReply, CliError> {
        self.call(|mut client| async move {
            let reply = client.sign_in_methods(SignInMethodsRequest {}).await;
            reply.map(tonic::Response::into_inner)
        })
        .await
    }

    pub(crate) async fn sign_in(&mut self, proof: &PasswordProof) -> Result<SignInReply, CliError> {
        self.call(|mut client| {
            let request = SignInRequest {
                password: Some(proof.clone()),
                ..SignInRequest::default()
            };
            async move {
                let reply = client.sign_in(request).await;
                reply.map(tonic::Response::into_inner)
            }
        })
        .await
    }

    /// Moves on to the next server only if one has not judged the request, so that a wrong password counts once.
    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        request: impl Fn(AuthenticationClient<Channel>) -> F,
    ) -> Result<T, CliError> {
        let mut failure = None;
        while let Some(server) = self.servers.front() {
            let error = match self.channel(server).await {
                Ok(channel) => match request(AuthenticationClient::new(channel)).await {
                    Ok(reply) => return Ok(reply),
                    Err(status) => CliError::from(status),
                },
                Err(error) => error,
            };
            let is_verdict = matches!(error, CliError::Refused { .. })
                && !["E-NOQUORUM", "E-VERSION"]
                    .iter()
                    .any(|it| error.has_code(it));
            if is_verdict {
                return Err(error);
            }
            // Any other failure is more informative than a host that is down.
            if failure.as_ref().is_none_or(CliError::is_connection_error) {
                failure = Some(error);
            }
            self.servers.pop_front();
        }
        Err(match failure {
            Some(CliError::Trust { server, why }) => CliError::untrusted(&format!(
                "the server at {server} does not belong to the expected root certificate ({why})"
            )),
            Some(error) => error,
            None => CliError::local("no server is left to try"),
        })
    }

    async fn channel(&self, server: &Server) -> Result<Channel, CliError> {
        match (server, self.root) {
            (Server::Socket(path), _) => socket_channel(path).await,
            (Server::Network(address), Some(root)) => tls::pinned_channel(address, root).await,
            (Server::Network(address), None) => Err(CliError::untrusted(&format!(
                "the root certificate of {address} is unknown"
            ))),
        }
    }
}
