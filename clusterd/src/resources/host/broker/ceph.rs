//! Sends requests to Ceph through this node's broker.

use std::time::Duration;

use cluster_model::ceph::{CephAnswer, CephRequest};
use cluster_model::json;
use proto::broker::AskCephRequest;

use super::Broker;

/// The broker itself gives up a second earlier.
pub(crate) const CEPH_TIMEOUT: Duration = Duration::from_secs(6);

impl Broker {
    /// Asks the Ceph cluster of an RBD volume. A broker that is down or too old gives an unknown answer.
    pub(crate) async fn ask_ceph(&self, url: &str, request: &CephRequest) -> CephAnswer {
        let request = AskCephRequest {
            url: url.to_owned(),
            request: json::encode(request).unwrap_or_default(),
        };
        let reply = self.call("ask Ceph", CEPH_TIMEOUT, |mut client| async move {
            client.ask_ceph(request).await
        });
        match reply.await {
            Ok(reply) => decode_answer(&reply.answer),
            Err(error) => CephAnswer::Unknown(error.to_string()),
        }
    }
}

pub(crate) fn decode_answer(answer: &[u8]) -> CephAnswer {
    json::decode(answer)
        .unwrap_or_else(|error| CephAnswer::Unknown(format!("cannot read the answer: {error}")))
}
