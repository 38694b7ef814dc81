//! The `Accounts` gRPC service, which manages local users and sign-in settings.

use std::sync::Arc;

use proto::admin::accounts_server::{Accounts, AccountsServer};
use proto::admin::*;

use crate::api::admin::pipeline::grpc_service;
use crate::api::admin::{AdminService, NodeBackend};
use crate::member::NodeHandle;

pub(in crate::api::admin) fn service(node: &NodeHandle) -> AccountsServer<AccountsService> {
    AccountsServer::new(AccountsService {
        admin: AdminService::new(Arc::new(NodeBackend::new(node.clone()))),
        node: node.clone(),
    })
}

pub(in crate::api::admin) struct AccountsService {
    pub(super) admin: AdminService,
    pub(super) node: NodeHandle,
}

grpc_service! {
    impl Accounts for AccountsService via admin;
    unary {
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
}
