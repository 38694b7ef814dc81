//! API calls for join tokens and access tokens.

use cluster_model::access::{Role, Sha256};
use cluster_model::{ClusterState, Command, Liveness, Node, NodeRole};
use proto::admin::{
    Done, JoinTokenListReply, JoinTokenListRequest, JoinTokenRevokeRequest, JoinTokenState,
    JoinTokenView, NodeAddReply, NodeAddRequest, NodeJoinReply, NodeJoinRequest, TokenCreateReply,
    TokenCreateRequest, TokenListReply, TokenListRequest, TokenRevokeRequest, TokenView,
};
use proto::token::{ADDRESSES_MAX, AccessToken, JoinToken, Secret};
use tonic::{Code, Status};

use crate::api::admin::error::{has_code, invalid, status};
use crate::api::admin::principal::{self, Principal};
use crate::api::admin::service::{AdminService, name, parse_change};
use crate::resources::{certificates, trust};

/// A join token's default lifetime.
pub(in crate::api::admin) const JOIN_TTL_S: u64 = 3_600;
pub(in crate::api::admin) const JOIN_TTL_S_MAX: u64 = 7 * 24 * 3_600;
/// An access token's default lifetime.
const ACCESS_TTL_S: u64 = 30 * 24 * 3_600;
const ACCESS_TTL_S_MAX: u64 = 366 * 24 * 3_600;

pub(in crate::api::admin) fn ttl(asked_s: u64, default_s: u64, max_s: u64) -> Result<u64, Status> {
    match asked_s {
        0 => Ok(default_s),
        asked if asked <= max_s => Ok(asked),
        _ => Err(invalid(format!(
            "--ttl: at most {} days",
            max_s / (24 * 3_600)
        ))),
    }
}

/// Refuses to repeat a request that returned a secret, because a new secret would not match the log's hash.
pub(in crate::api::admin) fn shown_before(revoke: &str) -> Status {
    status(
        Code::AlreadyExists,
        "E-SHOWN",
        format!(
            "this request was already completed, and its secret is shown only once; if the secret is lost, run `{revoke} ID` and create a new token"
        ),
    )
}

/// Returns a warning if the new node would form a two-node cluster.
fn two_nodes(state: &ClusterState, role: NodeRole) -> String {
    let voting = state.nodes.values().filter(|node| node.role.may_lead());
    match voting.collect::<Vec<_>>().as_slice() {
        [only] if role != NodeRole::Witness => format!(
            "a two-node cluster has only one voter, {}, and is unavailable if that node fails; add a third node or a witness: clusterctl node add NAME --role witness",
            only.name
        ),
        _ => String::new(),
    }
}

pub(in crate::api::admin) fn no_randomness(error: certificates::NoRandomness) -> Status {
    status(Code::Internal, "E-INTERNAL", error.to_string())
}

pub(in crate::api::admin) fn root(state: &ClusterState) -> Result<Sha256, Status> {
    let authority = state.trust.authority.as_ref();
    authority
        .and_then(|authority| authority.roots.last())
        .map(|root| root.fingerprint)
        .ok_or_else(|| {
            status(
                Code::FailedPrecondition,
                "E-NOCLUSTER",
                "the cluster has no certificate authority yet; try again",
            )
        })
}

/// Lists the addresses of the nodes that can admit a member, online nodes first.
pub(in crate::api::admin) fn join_addresses(state: &ClusterState) -> Vec<String> {
    let mut voters: Vec<_> = state
        .nodes
        .values()
        .filter(|node| node.role.may_lead())
        .collect();
    voters.sort_by_key(|node| (node.liveness != Liveness::Up, node.id));
    voters
        .into_iter()
        .map(|node| node.address.clone())
        .take(ADDRESSES_MAX)
        .collect()
}

/// Refuses a member's name. The cluster cannot tell a second host of that name from the member with a wiped disk.
fn already_a_member(member: &Node) -> Status {
    let name = &member.name;
    let role = match member.role {
        NodeRole::Voter => String::new(),
        role => format!(" --role {}", role.as_str()),
    };
    status(
        Code::AlreadyExists,
        "E-EXISTS",
        format!(
            "node `{name}` already exists; choose another name for a new host\n  if {name} was reinstalled or its data directory was wiped, the host has lost that member's identity and must join as a new node\n  try: reboot the host to end its VMs, and wait until clusterctl node list shows {name} as lost\n       clusterctl node confirm-off {name}   (if VMs are held for fencing)\n       clusterctl node remove {name}\n       clusterctl node add {name}{role}"
        ),
    )
}

/// Parses a token or its ID. Any other text may be part of a secret, so it reaches neither the log nor the error.
fn token_id(text: &str, list_command: &str) -> Result<String, Status> {
    proto::token::id_of(text).ok_or_else(|| {
        let message =
            format!("there is no such token; give the whole token or its ID; try: {list_command}");
        status(Code::NotFound, "E-NOTFOUND", message)
    })
}

fn role(text: &str) -> Result<NodeRole, Status> {
    if text.is_empty() {
        return Ok(NodeRole::Voter);
    }
    NodeRole::parse(text)
        .ok_or_else(|| invalid(format!("role `{text}`: use voter, learner or witness")))
}

impl AdminService {
    pub(in crate::api::admin) async fn node_add(
        &self,
        principal: &Principal,
        request: NodeAddRequest,
    ) -> Result<NodeAddReply, Status> {
        let change = parse_change(principal, request.change)?;
        let node = name(&request.name)?;
        let role = role(&request.role)?;
        let ttl_s = ttl(request.ttl_s, JOIN_TTL_S, JOIN_TTL_S_MAX)?;
        let state = self.cluster_state()?;
        let cluster = state.cluster.as_ref().map(|cluster| cluster.id.clone());
        let secret = Secret::new(&certificates::random().map_err(no_randomness)?);
        let token = JoinToken {
            cluster: cluster.unwrap_or_default(),
            ca_sha256: root(&state)?.to_string(),
            addresses: join_addresses(&state),
            id: trust::new_id().map_err(no_randomness)?,
            secret,
            node: node.to_string(),
            expires_at_ms: self.backend.wall_ms().saturating_add(ttl_s * 1_000),
        };
        let command = Command::CreateJoinToken {
            id: token.id.clone(),
            node: node.clone(),
            role,
            secret_hash: Sha256(token.secret.hash()),
            expires_at_ms: token.expires_at_ms,
        };
        let proposed = self.propose(&change, command).await;
        let state = self.state();
        proposed.map_err(|refusal| match state.node_named(&node) {
            Some(member) if has_code(&refusal, "E-EXISTS") => already_a_member(member),
            _ => refusal,
        })?;
        if !state.trust.join_tokens.contains_key(&token.id) {
            return Err(shown_before("clusterctl node join-tokens revoke"));
        }
        Ok(NodeAddReply {
            id: token.id.clone(),
            line: token.line(),
            expires_at_ms: token.expires_at_ms,
            notice: two_nodes(&state, role),
        })
    }

    pub(in crate::api::admin) async fn node_join(
        &self,
        principal: &Principal,
        request: NodeJoinRequest,
    ) -> Result<NodeJoinReply, Status> {
        parse_change(principal, request.change)?;
        let node_id = self.backend.join(&request.token).await?.0;
        let state = self.state();
        let cluster = state.cluster.as_ref();
        Ok(NodeJoinReply {
            node_id,
            cluster_id: cluster
                .map(|cluster| cluster.id.clone())
                .unwrap_or_default(),
            cluster_name: cluster
                .map(|cluster| cluster.name.to_string())
                .unwrap_or_default(),
        })
    }

    pub(in crate::api::admin) async fn join_token_list(
        &self,
        _: &Principal,
        _: JoinTokenListRequest,
    ) -> Result<JoinTokenListReply, Status> {
        let now_ms = self.backend.wall_ms();
        let state = self.cluster_state()?;
        let tokens = state.trust.join_tokens.iter().map(|(id, token)| {
            let stands = match (&token.used_by, token.expires_at_ms <= now_ms) {
                (Some(_), _) => JoinTokenState::Used,
                (None, true) => JoinTokenState::Expired,
                (None, false) => JoinTokenState::Waiting,
            };
            JoinTokenView {
                id: id.clone(),
                node: token.node.to_string(),
                role: token.role.as_str().to_owned(),
                expires_at_ms: token.expires_at_ms,
                made_by: token.made_by.clone(),
                state: stands.into(),
            }
        });
        Ok(JoinTokenListReply {
            tokens: tokens.collect(),
        })
    }

    pub(in crate::api::admin) async fn join_token_revoke(
        &self,
        principal: &Principal,
        request: JoinTokenRevokeRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let id = token_id(&request.id, "clusterctl node join-tokens list")?;
        let command = Command::RevokeJoinToken { id };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }

    pub(in crate::api::admin) async fn token_create(
        &self,
        principal: &Principal,
        request: TokenCreateRequest,
    ) -> Result<TokenCreateReply, Status> {
        let change = parse_change(principal, request.change)?;
        let role = Role::parse(&request.role).ok_or_else(|| {
            invalid(format!(
                "role `{}`: use viewer, operator or admin",
                request.role
            ))
        })?;
        let tags = principal::tags(&request.tags)?;
        let ttl_s = ttl(request.ttl_s, ACCESS_TTL_S, ACCESS_TTL_S_MAX)?;
        let token = AccessToken {
            ca_sha256: root(&*self.cluster_state()?)?.to_string(),
            id: trust::new_id().map_err(no_randomness)?,
            secret: Secret::new(&certificates::random().map_err(no_randomness)?),
        };
        let expires_at_ms = self.backend.wall_ms().saturating_add(ttl_s * 1_000);
        let command = Command::CreateAccessToken {
            id: token.id.clone(),
            user: name(&request.user)?,
            role,
            tags,
            secret_hash: Sha256(token.secret.hash()),
            expires_at_ms,
        };
        self.propose(&change, command).await?;
        if !self.state().trust.access_tokens.contains_key(&token.id) {
            return Err(shown_before("clusterctl token revoke"));
        }
        Ok(TokenCreateReply {
            id: token.id.clone(),
            token: token.line(),
            expires_at_ms,
        })
    }

    pub(in crate::api::admin) async fn token_list(
        &self,
        _: &Principal,
        _: TokenListRequest,
    ) -> Result<TokenListReply, Status> {
        let now_ms = self.backend.wall_ms();
        let state = self.cluster_state()?;
        let tokens = state
            .trust
            .access_tokens
            .iter()
            .map(|(id, token)| TokenView {
                id: id.clone(),
                user: token.user.to_string(),
                role: token.role.as_str().to_owned(),
                tags: token.tags.iter().map(ToString::to_string).collect(),
                expires_at_ms: token.expires_at_ms,
                made_by: token.made_by.clone(),
                expired: token.expires_at_ms <= now_ms,
                session: state.sign_in.sessions.contains_key(id),
            });
        Ok(TokenListReply {
            tokens: tokens.collect(),
        })
    }

    pub(in crate::api::admin) async fn token_revoke(
        &self,
        principal: &Principal,
        request: TokenRevokeRequest,
    ) -> Result<Done, Status> {
        let change = parse_change(principal, request.change)?;
        let id = token_id(&request.id, "clusterctl token list")?;
        let command = Command::RevokeAccessToken { id };
        let (index, _) = self.propose(&change, command).await?;
        Ok(Done { log_index: index.0 })
    }
}
