//! The `Accounts` gRPC service: authenticates each call and passes it to its handler.

use std::sync::Arc;

use proto::admin::accounts_server::{Accounts, AccountsServer};
use proto::admin::*;
use tonic::{Request, Response, Status};

use crate::admin::service::answer;
use crate::admin::{AdminService, NodeBackend};
use crate::member::NodeHandle;

pub(in crate::admin) fn service(node: &NodeHandle) -> AccountsServer<AccountsService> {
    AccountsServer::new(AccountsService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    })
}

pub(in crate::admin) struct AccountsService {
    pub(super) admin: AdminService,
    pub(super) node: NodeHandle,
}

macro_rules! delegate_rpcs {
    ($($method:ident($request:ty) -> $reply:ty;)*) => {
        #[tonic::async_trait]
        impl Accounts for AccountsService {$(
            async fn $method(&self, request: Request<$request>) -> Result<Response<$reply>, Status> {
                let name = stringify!($request).trim_end_matches("Request");
                let principal = self.admin.principal(name, &request).await?.with_content(request.get_ref());
                let since = self.admin.unconfirmed(name, &request).await?;
                let reply = AccountsService::$method(self, &principal, request.into_inner()).await?;
                Ok(principal.with_warning(answer(reply, since)))
            }
        )*}
    };
}

delegate_rpcs! {
    sign_out(SignOutRequest) -> Done;
    user_add(UserAddRequest) -> UserView;
    user_list(UserListRequest) -> UserListReply;
    user_set(UserSetRequest) -> UserView;
    user_remove(UserRemoveRequest) -> Done;
    sign_in_settings_get(SignInSettingsGetRequest) -> SignInSettings;
    directory_set(DirectorySetRequest) -> SignInSettings;
    directory_check(DirectoryCheckRequest) -> DirectoryCheckReply;
    oidc_set(OidcSetRequest) -> SignInSettings;
}
