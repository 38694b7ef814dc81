//! Tests authentication and authorization of anonymous clients, other clusters, a compromised learner and token
//! holders.

use std::net::{Ipv4Addr, SocketAddr};

use cluster_model::access::{Role, Sha256};
use cluster_model::{Command, Envelope, Name, NodeId, NodeRole, RequestId, Settings};
use clusterd::resources::certificates::authority::{PublicKey, identity, new_key};
use clusterd::resources::certificates::ephemeral::Authority;
use clusterd::resources::net::Dialer;
use host_util::testing::{PATIENCE, wait_until};
use proto::admin::admin_client::AdminClient;
use proto::admin::{Change, NodeAddRequest, NodeListRequest, SettingsSetRequest, TokenListRequest};
use proto::peer::peer_client::PeerClient;
use proto::peer::raft_client::RaftClient;
use proto::peer::{
    HeartbeatRequest, IssuingKeyRequest, JoinRequest, ProposeRequest, RaftMessage, ReadIndexRequest,
};
use proto::tls::{self, Credentials, Expect};
use proto::token::Secret;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::rig::{Rig, eventually, long_leases};

/// The limit on concurrent handshakes from unknown addresses.
const STRANGERS_MAX: usize = 256;

async fn within<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, what)
        .await
        .expect("an answer in time")
}

impl Rig {
    /// The fingerprint of the cluster's root.
    fn root(&self) -> [u8; 32] {
        let state = self.handle(1).state();
        state.trust.authority.as_ref().unwrap().roots[0]
            .fingerprint
            .0
    }

    /// Connects to node `number` with the given credentials, if any.
    fn stranger(&self, number: usize, credentials: Option<&Credentials>) -> Channel {
        let config = tls::client(Expect::Root(self.root()), credentials).unwrap();
        let cert_store = Authority::new()
            .unwrap()
            .keeper(NodeId(77), NodeRole::Voter)
            .unwrap();
        Dialer::new([127, 0, 0, 1].into(), cert_store)
            .with_config(&self.address(number).to_string(), config)
            .unwrap()
    }

    /// Uses the cluster's issuing key to create a certificate for any node and time.
    fn forged(&self, node: NodeId, role: NodeRole, made_at_ms: u64, cluster: &str) -> Credentials {
        let issuing = self.handle(1).member().unwrap().keeper.issuing().unwrap();
        let key = new_key().unwrap();
        let certified = issuing
            .certify(
                &identity(cluster, node, role),
                &PublicKey::of(&key).unwrap(),
                made_at_ms,
            )
            .unwrap();
        Credentials::from_pem(&certified.chain_pem, &key.serialize_pem()).unwrap()
    }

    fn cluster_id(&self) -> String {
        self.handle(1).state().cluster.as_ref().unwrap().id.clone()
    }

    /// An access token, as a header.
    async fn access(&self, id: &str, role: Role, tags: &[&str], expires_at_ms: u64) -> String {
        let secret = Secret::new(&clusterd::resources::certificates::random().unwrap());
        let command = Command::CreateAccessToken {
            id: id.into(),
            user: Name::new(format!("user-{id}")).unwrap(),
            role,
            tags: tags.iter().map(|tag| Name::new(*tag).unwrap()).collect(),
            secret_hash: Sha256(secret.hash()),
            expires_at_ms,
        };
        let request = RequestId(format!("access-{id}"));
        let first = self.handle(1);
        first.propose("test", request, command).await.unwrap();
        format!("Bearer {id}.{}", secret.expose())
    }
}

fn heartbeat(node: NodeId) -> HeartbeatRequest {
    HeartbeatRequest {
        node_id: node.0,
        incarnation: 1,
        sequence: 1,
        report: b"{}".to_vec(),
        applied: 0,
        heard: 0,
    }
}

fn envelope(actor: &str, command: Command) -> Vec<u8> {
    serde_json::to_vec(&Envelope {
        request: RequestId(format!("forged-{actor}-{}", std::process::id())),
        actor: actor.into(),
        at_ms: 1,
        asked: None,
        command,
    })
    .unwrap()
}

fn change() -> Option<Change> {
    Some(Change {
        request_id: format!("trust-test-{:?}", std::time::Instant::now()),
        reason: "to try".into(),
        actor: "root".into(),
        clear: Vec::new(),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_calls_need_a_valid_certificate() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    let now_ms = rig.handle(1).clock().wall_ms();
    let first = rig.node_id(1);

    // Users connect without a certificate, and may not act as nodes.
    let nobody = within(PeerClient::new(rig.stranger(1, None)).heartbeat(heartbeat(first))).await;
    assert_eq!(nobody.unwrap_err().code(), Code::Unauthenticated);
    let mut peer = PeerClient::new(rig.stranger(1, None));
    let nobody = within(peer.read_index(ReadIndexRequest {})).await;
    assert_eq!(nobody.unwrap_err().code(), Code::Unauthenticated);

    // Certificates from another CA, outside their validity, or with another cluster's name.
    let eight_days_ms = 8 * 24 * 3_600 * 1_000;
    let id = rig.cluster_id();
    let strangers = [
        (
            "expired",
            rig.forged(first, NodeRole::Voter, now_ms - eight_days_ms, &id),
        ),
        (
            "not valid yet",
            rig.forged(first, NodeRole::Voter, now_ms + eight_days_ms, &id),
        ),
        (
            "another cluster's name",
            rig.forged(first, NodeRole::Voter, now_ms, "another"),
        ),
        (
            "foreign",
            Authority::new().unwrap().credentials(first).unwrap(),
        ),
    ];
    for (what, credentials) in strangers {
        let channel = rig.stranger(1, Some(&credentials));
        let answer = within(PeerClient::new(channel).heartbeat(heartbeat(first))).await;
        let refused = answer.expect_err(what);
        // The refusal must come from TLS, before any service sees the call.
        let transport = std::error::Error::source(&refused).is_some();
        assert!(transport, "{what}: {refused}");
    }
    // As a control, a valid certificate from the same helper is accepted.
    let good = rig.forged(first, NodeRole::Voter, now_ms, &id);
    let channel = rig.stranger(1, Some(&good));
    within(PeerClient::new(channel).read_index(ReadIndexRequest {}))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_and_old_tls_are_refused() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    // A ClientHello that offers TLS 1.2 at most (RFC 5246 section 7.4.1.2), with one cipher suite.
    let mut hello = vec![0x03, 0x03];
    hello.extend([7; 32]);
    hello.extend([0, 0, 2, 0xc0, 0x2f, 1, 0]);
    let mut record = vec![
        22,
        3,
        1,
        0,
        (hello.len() + 4) as u8,
        1,
        0,
        0,
        hello.len() as u8,
    ];
    record.extend(hello);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let http = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec();
    for (what, bytes) in [
        ("TLS 1.2", record),
        ("HTTP/2 in clear", preface),
        ("HTTP", http),
        ("noise", vec![0xff; 4_096]),
    ] {
        let mut stream = TcpStream::connect(rig.address(1)).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        let mut answer = Vec::new();
        let end = within(stream.read_to_end(&mut answer)).await;
        // At most an alert (RFC 8446 section 6): 7 bytes of type 21.
        let alert = answer.len() <= 7 && answer.first().is_none_or(|kind| *kind == 21);
        assert!(alert, "{what}: {answer:?} {end:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_token_admits_only_one_node() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    let token = rig.token("n2", NodeRole::Learner).await;
    let key = || PublicKey::of(&new_key().unwrap()).unwrap();
    let channel = rig.stranger(1, None);
    let ask = async |name: &str, secret: &str, key: &PublicKey| {
        let request = JoinRequest {
            name: name.into(),
            address: "127.0.0.1:7".into(),
            token_id: token.id.clone(),
            secret: secret.into(),
            public_key: key.bytes().to_vec(),
        };
        within(PeerClient::new(channel.clone()).join(request))
            .await
            .unwrap()
            .into_inner()
    };
    let secret = token.secret.expose();
    let (first, second) = (key(), key());
    for (what, reply) in [
        ("wrong secret", ask("n2", "guessed", &first).await),
        ("another name", ask("n3", secret, &first).await),
    ] {
        assert!(!reply.refused.is_empty(), "{what}");
        assert!(reply.certificate.is_none(), "{what}");
    }
    let let_in = ask("n2", secret, &first).await;
    assert_eq!(let_in.refused, "");
    let again = ask("n2", secret, &first).await;
    assert_eq!(
        again.node_id, let_in.node_id,
        "who lost the answer asks again"
    );
    let replayed = ask("n2", secret, &second).await;
    assert!(replayed.certificate.is_none(), "{replayed:?}");
    // The replicated state does not contain the secret.
    let state = serde_json::to_string(&*rig.handle(1).state()).unwrap();
    assert!(!state.contains(secret));
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_is_refused_promptly() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, long_leases()).await;
    let node = rig.join(4, NodeRole::Learner).await;
    let dialer = node.dialer().clone();
    let removed = rig.node_id(4);
    let heard = async |number: usize| -> Result<(), Status> {
        let channel = dialer.channel(&rig.address(number).to_string()).unwrap();
        within(PeerClient::new(channel).read_index(ReadIndexRequest {}))
            .await
            .map(drop)
    };
    for number in 1..=3 {
        heard(number).await.unwrap();
    }
    let remove = Command::RemoveNode { node: removed };
    let request = RequestId("remove-n4".into());
    rig.handle(1)
        .propose("test", request, remove)
        .await
        .unwrap();
    for number in 1..=3 {
        // The node may also close the connection during the call.
        let is_refused = async || {
            let refusal = heard(number).await.err();
            Ok(refusal.filter(|it| it.code() == Code::PermissionDenied))
        };
        wait_until("the refusal", is_refused).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_cannot_act_for_other_nodes() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    let learner = rig.join(2, NodeRole::Learner).await;
    let (own, leader) = (rig.node_id(2), rig.node_id(1));
    let channel = learner
        .dialer()
        .channel(&rig.address(1).to_string())
        .unwrap();
    let mut peer = PeerClient::new(channel.clone());
    let denied = |what: &str, answer: Result<(), Status>| {
        let refused = answer.expect_err(what);
        let fitting = [Code::PermissionDenied, Code::InvalidArgument];
        assert!(fitting.contains(&refused.code()), "{what}: {refused}");
    };
    // Only voters may make Raft calls.
    let mut raft = RaftClient::new(channel);
    let message = || RaftMessage {
        payload: b"x".to_vec(),
    };
    denied("vote", within(raft.vote(message())).await.map(drop));
    let appended = within(raft.append(tokio_stream::once(message()))).await;
    denied("append", appended.map(drop));
    let snapshot = within(raft.snapshot(tokio_stream::once(message()))).await;
    denied("snapshot", snapshot.map(drop));
    denied(
        "lead",
        within(raft.transfer_leader(message())).await.map(drop),
    );
    // The learner may renew only its own lease.
    denied(
        "another's heartbeat",
        within(peer.heartbeat(heartbeat(leader))).await.map(drop),
    );
    let propose = async |mut peer: PeerClient<Channel>, from: NodeId, command: Vec<u8>| {
        let request = ProposeRequest {
            command,
            from_node: from.0,
            credential: String::new(),
        };
        within(peer.propose(request)).await.map(drop)
    };
    let settings = || Command::SetSettings {
        settings: Settings::default(),
    };
    let as_leader = envelope("node/n1", settings());
    denied(
        "in another's name",
        propose(peer.clone(), leader, as_leader).await,
    );
    for (what, actor, command) in [
        ("settings", "node/n2", settings()),
        ("settings as a person", "admin", settings()),
        ("remove", "node/n2", Command::RemoveNode { node: leader }),
        ("a token", "node/n2", {
            Command::CreateAccessToken {
                id: "mine".into(),
                user: Name::new("me").unwrap(),
                role: Role::Admin,
                tags: Default::default(),
                secret_hash: Sha256([1; 32]),
                expires_at_ms: u64::MAX,
            }
        }),
    ] {
        let refused = propose(peer.clone(), own, envelope(actor, command)).await;
        denied(what, refused);
    }
    // Only voters receive the issuing key.
    let asked = within(peer.issuing_key(IssuingKeyRequest { generation: 1 })).await;
    let reply = asked.unwrap().into_inner();
    assert!(reply.key_der.is_empty() && !reply.refused.is_empty());
    assert!(learner.member().unwrap().keeper.issuing().is_none());
    // Calls on its own behalf succeed.
    within(peer.read_index(ReadIndexRequest {})).await.unwrap();
    assert_eq!(rig.handle(1).state().settings, long_leases());
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_limit_calls_and_are_audited() {
    let mut rig = Rig::without_machines();
    rig.cluster(1, long_leases()).await;
    let far = rig.handle(1).clock().wall_ms() + 3_600_000;
    let viewer = rig.access("v", Role::Viewer, &[], far).await;
    let operator = rig.access("o", Role::Operator, &[], far).await;
    let admin = rig.access("a", Role::Admin, &[], far).await;
    let narrowed = rig.access("t", Role::Operator, &["web"], far).await;
    let soon = rig.handle(1).clock().wall_ms() + 300;
    let ended = rig.access("e", Role::Admin, &[], soon).await;
    let clock = rig.handle(1).clock().clone();
    eventually("the token has expired", || clock.wall_ms() > soon).await;
    let channel = rig.stranger(1, None);
    let shown = |header: &str| {
        let header: tonic::metadata::MetadataValue<_> = header.parse().unwrap();
        AdminClient::with_interceptor(channel.clone(), move |mut request: tonic::Request<()>| {
            request
                .metadata_mut()
                .insert("authorization", header.clone());
            Ok(request)
        })
    };
    let settings = || SettingsSetRequest {
        change: change(),
        settings: Some(proto::admin::Settings {
            downtime_max_ms: Some(200),
            ..Default::default()
        }),
        prune: false,
    };
    let add = || NodeAddRequest {
        change: change(),
        name: "n7".into(),
        role: String::new(),
        ttl_s: 60,
    };
    let code = |answer: Result<(), Status>| answer.err().map(|status| status.code());
    for (who, header, looks, sets) in [
        ("viewer", &viewer, None, Some(Code::PermissionDenied)),
        ("operator", &operator, None, Some(Code::PermissionDenied)),
        ("narrowed", &narrowed, None, Some(Code::PermissionDenied)),
        ("admin", &admin, None, None),
        (
            "expired",
            &ended,
            Some(Code::Unauthenticated),
            Some(Code::Unauthenticated),
        ),
        (
            "guessed",
            &"Bearer a.guessed".to_owned(),
            Some(Code::Unauthenticated),
            Some(Code::Unauthenticated),
        ),
    ] {
        let mut api = shown(header);
        let listed = within(api.node_list(NodeListRequest {})).await.map(drop);
        assert_eq!(code(listed), looks, "{who} looks");
        let set = within(api.settings_set(settings())).await.map(drop);
        assert_eq!(code(set), sets, "{who} sets");
        let added = within(api.node_add(add())).await.map(drop);
        assert_eq!(code(added), sets, "{who} adds a node");
    }
    let mut nobody = AdminClient::new(channel.clone());
    let listed = within(nobody.node_list(NodeListRequest {})).await.map(drop);
    assert_eq!(code(listed), Some(Code::Unauthenticated));
    // The audit log names the token's user, and no secret is shown.
    let tokens = within(shown(&admin).token_list(TokenListRequest {})).await;
    assert_eq!(tokens.unwrap().into_inner().tokens.len(), 6);
    let state = rig.handle(1).state();
    let record = state
        .trust
        .audit
        .iter()
        .find(|record| record.asked.method == "SettingsSet")
        .expect("a record");
    assert_eq!(record.actor, "user-a", "not who the request says it is");
    assert_eq!(record.asked.reason, "to try");
    assert!(record.asked.from.starts_with("127.0.0.1:"), "{record:?}");
    assert_eq!(record.refused, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotation_keeps_all_leases() {
    let mut rig = Rig::without_machines();
    let recovery = rig.cluster_with_key(3, long_leases()).await;
    let expirations = || {
        (1..=3)
            .filter(|&number| !rig.handle(number).member().unwrap().lease_is_valid())
            .count()
    };
    for number in 1..=3 {
        let member = rig.handle(number).member().unwrap();
        eventually("the node holds its lease", || member.lease_is_valid()).await;
        eventually("a voter holds the issuing key", || {
            member.keeper.issuing().is_some()
        })
        .await;
    }
    let member = rig.handle(2).member().unwrap();
    let before = member.state().trust.authority.clone().unwrap();
    let rotate =
        async |recovery: &clusterd::resources::certificates::RecoveryKey, root: bool, id: &str| {
            let authority = member.state().trust.authority.clone().unwrap();
            let prepared = clusterd::resources::trust::prepare_rotation(
                &member.keeper,
                member.me.node,
                member.host.clock.wall_ms(),
                &authority,
                recovery,
                root,
            )
            .unwrap();
            let command = Command::RotateAuthority {
                expects: authority.issuing.generation,
                roots: prepared.roots.clone(),
                issuing: prepared.issuing.clone(),
            };
            let request = RequestId(id.into());
            member.log.propose("test", request, command).await.unwrap();
            prepared.recovery_key
        };
    rotate(&recovery, false, "issuing").await;
    let generation = before.issuing.generation + 1;
    for number in 1..=3 {
        let member = rig.handle(number).member().unwrap();
        eventually("every node has a certificate of the new issuer", || {
            assert_eq!(expirations(), 0, "a lease ran out");
            member.keeper.papers().unwrap().generation == generation
        })
        .await;
    }
    let other = clusterd::resources::certificates::RecoveryKey::new().unwrap();
    let authority = member.state().trust.authority.clone().unwrap();
    assert!(
        clusterd::resources::trust::prepare_rotation(
            &member.keeper,
            member.me.node,
            member.host.clock.wall_ms(),
            &authority,
            &other,
            true
        )
        .is_err(),
        "only who holds the recovery key rotates"
    );
    rotate(&recovery, true, "root").await.expect("a new key");
    for number in 1..=3 {
        let member = rig.handle(number).member().unwrap();
        eventually("the old root is gone everywhere", || {
            assert_eq!(expirations(), 0, "a lease ran out");
            let certificates = member.keeper.papers().unwrap();
            let state = member.state();
            let authority = state.trust.authority.as_ref().unwrap();
            authority.roots.len() == 1
                && authority.roots[0].fingerprint != before.roots[0].fingerprint
                && certificates.roots.len() == 1
                && certificates.generation == generation + 1
        })
        .await;
    }
    let lost = rig.handle(1).state();
    assert!(!lost.events.iter().any(|event| event.kind == "node.lost"));
    // New connections use the new root.
    let node = rig.join(4, NodeRole::Learner).await;
    let member = node.member().unwrap();
    eventually("a node that joins now holds a lease", || {
        member.lease_is_valid()
    })
    .await;
}

/// A connection to `to` from a loopback address of its own, so that no one source has too many.
async fn connect_from(source: Ipv4Addr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::new(source.into(), 0))?;
    socket.connect(to).await
}

/// Whether the peer has neither sent data nor closed the connection.
fn is_open(stream: &TcpStream) -> bool {
    let nothing = stream.try_read(&mut [0]);
    matches!(nothing, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_handshakes_do_not_block_nodes() {
    let mut rig = Rig::without_machines();
    rig.cluster(3, long_leases()).await;
    let member = rig.handle(2).member().unwrap();
    eventually("the node holds its lease", || member.lease_is_valid()).await;
    let files = nix::sys::resource::Resource::RLIMIT_NOFILE;
    let (_, hard) = nix::sys::resource::getrlimit(files).unwrap();
    nix::sys::resource::setrlimit(files, hard, hard).unwrap();
    let mut held = Vec::new();
    for number in 0..2_000_u32 {
        let source = Ipv4Addr::new(127, 200, 0, 1 + (number / 50) as u8);
        let mut stream = connect_from(source, rig.address(1)).await.unwrap();
        // Every second client sends the first byte of a 512-byte handshake record (RFC 8446, section 5.1).
        if number % 2 == 0 {
            // The server may already have closed the connection.
            let _ = stream.write_all(&[22, 3, 1, 2, 0, 1]).await;
        }
        held.push(stream);
    }
    // A node can still connect, and the leases are still renewed.
    let dialer = member.dialer.clone();
    let channel = dialer.dedicated(&rig.address(1).to_string()).unwrap();
    within(PeerClient::new(channel).read_index(ReadIndexRequest {}))
        .await
        .unwrap();
    for number in 1..=3 {
        let member = rig.handle(number).member().unwrap();
        let deadline_ns = member.lease.view().deadline_ns;
        eventually("a renewal", || {
            member.lease.view().deadline_ns > deadline_ns
        })
        .await;
    }
    eventually("all but a few strangers are turned away", || {
        held.iter().filter(|stream| is_open(stream)).count() <= STRANGERS_MAX
    })
    .await;
    drop(held);
    let state = rig.handle(1).state();
    assert!(!state.events.iter().any(|event| event.kind == "node.lost"));
}
