//! The gRPC service through which `clusterd` fills the disks that are backed by an image.

use std::sync::Arc;

use cluster_model::ids::Token;
use proto::monitor as wire;
use proto::monitor::disk_fill_server::{DiskFill, DiskFillServer};
use storage_disk::backed::FillProgress;
use tonic::{Request, Response, Status};

use super::Control;
use super::errors::refused;
use crate::monitor::Monitor;

impl Control {
    /// Creates the service that is served beside the one of [`Control::new`].
    pub fn disk_fill(monitor: Arc<Monitor>) -> DiskFillServer<Control> {
        DiskFillServer::new(Control { monitor })
    }
}

#[tonic::async_trait]
impl DiskFill for Control {
    async fn fill_disk(
        &self,
        request: Request<wire::FillDiskRequest>,
    ) -> Result<Response<wire::FillDiskReply>, Status> {
        let request = request.into_inner();
        let step = self.monitor.fill_disk(Token(request.token), &request.map);
        let (done_bytes, complete) = match step.await.map_err(refused)? {
            FillProgress::Reached(offset) => (offset, false),
            FillProgress::Complete => (0, true),
        };
        Ok(Response::new(wire::FillDiskReply {
            done_bytes,
            complete,
        }))
    }
}
