//! Plain files on volumes.
use proto::broker as wire;
use proto::broker::files_server::{Files, FilesServer};
use tonic::{Request, Response, Status};
pub(crate) struct FileService;
pub(crate) fn service(_: storage_disk::dialer::Dialer) -> FilesServer<FileService> {
    FilesServer::new(FileService)
}
#[tonic::async_trait]
impl Files for FileService {
    async fn list(
        &self,
        _: Request<wire::ListFilesRequest>,
    ) -> Result<Response<wire::ListFilesReply>, Status> {
        Err(Status::unimplemented(""))
    }
}
