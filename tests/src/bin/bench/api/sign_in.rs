//! Measures commits and leases while the benchmark's own cluster receives wrong passwords.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clusterctl::client::{Api, Bearer, change};
use hyper_util::rt::TokioIo;
use proto::admin::accounts_client::AccountsClient;
use proto::admin::authentication_client::AuthenticationClient;
use proto::admin::{PasswordProof, Settings, SettingsSetRequest, SignInRequest, UserAddRequest};
use proto::tls::Expect;
use rustls::ClientConfig;
use tests::cluster::TestCluster;
use tests::figures::{self, median};
use tests::measure::Samples;
use tests::scrape;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{PACE, start};

const ATTEMPTS_PER_S: u32 = 50;
/// Lets the queue of hashes fill before a measurement.
const WARM_UP: Duration = Duration::from_millis(500);
const PACED: Duration = Duration::from_secs(2);
const SATURATED: Duration = Duration::from_secs(1);
/// The attempts of one measurement. They last as long as its three stages.
const ATTEMPTS: u32 = ATTEMPTS_PER_S * 7 / 2;
/// Below the limit per account.
const ATTEMPTS_PER_USER: u32 = 8;
/// The first of the clients' addresses, which no test cluster uses.
const FIRST_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 98, 0, 1);

#[derive(Clone, Copy, PartialEq)]
enum Load {
    Quiet,
    /// One address tries one account, so the limits soon refuse it.
    OneClient,
    /// Each attempt has its own address, and no account reaches its limit, so each asks for a hash.
    ManyClients,
}

impl Load {
    fn name(self) -> &'static str {
        match self {
            Load::Quiet => "quiet",
            Load::OneClient => "one_client",
            Load::ManyClients => "many_clients",
        }
    }

    /// Numbers the clients that make a round's attempts. A client's number gives its address and its account.
    fn clients(self, round: u32) -> Vec<u32> {
        match self {
            Load::Quiet => Vec::new(),
            Load::OneClient => vec![0; ATTEMPTS as usize],
            Load::ManyClients => (0..ATTEMPTS)
                .map(|attempt| ATTEMPTS_PER_USER + round * ATTEMPTS + attempt)
                .collect(),
        }
    }
}

/// The cluster's nodes, as a client sees them.
#[derive(Clone)]
struct Nodes {
    addresses: Vec<SocketAddr>,
    tls: Arc<ClientConfig>,
}

pub async fn run(result: &mut figures::Result, rounds: u32) -> anyhow::Result<()> {
    let cluster = start().await?;
    let token = cluster.local.token()?;
    let nodes = Nodes {
        addresses: cluster.local.nodes.iter().map(|it| it.address).collect(),
        tls: proto::tls::client(Expect::Root(token.root()?), None)?,
    };
    let channel = nodes.connect(0).await?;
    let mut accounts = AccountsClient::with_interceptor(channel, Bearer::of(Some(&token))?);
    for number in 0..=(rounds * ATTEMPTS).div_ceil(ATTEMPTS_PER_USER) {
        let request = UserAddRequest {
            change: Some(change(None, "benchmark")),
            name: format!("user-{number}"),
            role: "viewer".into(),
            password: "the right password".into(),
            ..UserAddRequest::default()
        };
        accounts.user_add(request).await?;
    }
    let mut api = cluster.api_of(&cluster.leader().await?).await?.api;
    let lost_before = leases_lost(&cluster).await?;
    let mut samples = Samples::default();
    let mut loads = [Load::Quiet, Load::OneClient, Load::ManyClients];
    for round in 0..rounds {
        eprintln!("wrong passwords: round {} of {rounds}", round + 1);
        for load in loads {
            let attempts = tokio::spawn(nodes.clone().attempt_all(load.clients(round)));
            tokio::time::sleep(WARM_UP).await;
            let paced = commits(&mut api, PACED, PACE).await?;
            let saturated = commits(&mut api, SATURATED, Duration::ZERO).await?;
            let refusals = attempts.await??;
            let count = |code: &str| f64::from(refusals.get(code).copied().unwrap_or(0));
            ensure!(
                load != Load::ManyClients || count("E-THROTTLED") == 0.0,
                "the limits refused attempts that should have been hashed"
            );
            let per_s = f64::from(ATTEMPTS_PER_S) / f64::from(ATTEMPTS);
            for (figure, value) in [
                ("commit_p50_ms", median(&paced)),
                ("commit_mean_ms", mean(&paced)),
                ("commits_per_s", 1e3 / mean(&saturated)),
                ("hashed_per_s", count("E-SIGNIN") * per_s),
                ("busy_per_s", count("E-BUSY") * per_s),
            ] {
                samples.add(&format!("{}_{figure}", load.name()), value);
            }
        }
        // No load always follows the same one.
        loads.rotate_left(1);
    }
    report(result, &samples);
    let lost = leases_lost(&cluster).await? - lost_before;
    result.add("leases_lost", lost, "");
    Ok(())
}

fn report(result: &mut figures::Result, samples: &Samples) {
    for load in [Load::OneClient, Load::ManyClients] {
        for (figure, unit) in [
            ("commit_p50_ms", "ms"),
            ("commit_mean_ms", "ms"),
            ("commits_per_s", "/s"),
        ] {
            let name = format!("{}_{figure}", load.name());
            let quiet = samples.all(&format!("{}_{figure}", Load::Quiet.name()));
            result.add_paired(&name, samples.all(&name), unit, "without", quiet);
        }
    }
    for name in ["many_clients_hashed_per_s", "many_clients_busy_per_s"] {
        result.add_rounds(name, samples.all(name), "/s");
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Commits a change that does not grow the state, once per `pace`, and returns the latencies in milliseconds.
async fn commits(api: &mut Api, duration: Duration, pace: Duration) -> anyhow::Result<Vec<f64>> {
    let (end, mut latencies) = (Instant::now() + duration, Vec::new());
    while Instant::now() < end {
        let request = SettingsSetRequest {
            change: Some(change(None, "benchmark")),
            settings: Some(Settings {
                downtime_max_ms: Some(if latencies.len() % 2 == 0 { 200 } else { 201 }),
                ..Settings::default()
            }),
            prune: false,
        };
        let started = Instant::now();
        api.settings_set(request).await?;
        latencies.push(started.elapsed().as_secs_f64() * 1e3);
        if !pace.is_zero() {
            // Not a fixed grid, which would keep the same distance from each attempt.
            tokio::time::sleep(pace).await;
        }
    }
    Ok(latencies)
}

/// Counts expired node leases, without which no VM freezes, and nodes that were declared lost.
async fn leases_lost(cluster: &TestCluster) -> anyhow::Result<f64> {
    let events = cluster.events().await?;
    let mut lost = events.iter().filter(|it| it.kind == "node.lost").count() as f64;
    for node in &cluster.local.nodes {
        let figures = scrape::figures(cluster, &node.name).await?;
        lost += scrape::at(&figures, "clusterd_lease_expirations_total");
    }
    Ok(lost)
}

impl Nodes {
    /// Starts the attempts at a fixed rate, however slowly they are answered, and counts their error codes.
    async fn attempt_all(self, clients: Vec<u32>) -> anyhow::Result<BTreeMap<String, u32>> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / ATTEMPTS_PER_S);
        let mut attempts = JoinSet::new();
        for client in clients {
            ticks.tick().await;
            attempts.spawn(self.clone().attempt(client));
        }
        let mut refusals = BTreeMap::new();
        while let Some(code) = attempts.join_next().await {
            *refusals.entry(code??).or_insert(0) += 1;
        }
        Ok(refusals)
    }

    async fn attempt(self, client: u32) -> anyhow::Result<String> {
        let request = SignInRequest {
            password: Some(PasswordProof {
                user: format!("user-{}", client / ATTEMPTS_PER_USER),
                password: "a wrong password".into(),
                ..PasswordProof::default()
            }),
            ..SignInRequest::default()
        };
        let channel = self.connect(client).await?;
        let reply = AuthenticationClient::new(channel).sign_in(request).await;
        let refusal = reply.err().context("a wrong password was accepted")?;
        let code = refusal.metadata().get("baton-code");
        match code.and_then(|code| code.to_str().ok()) {
            Some(code @ ("E-SIGNIN" | "E-THROTTLED" | "E-BUSY")) => Ok(code.to_owned()),
            _ => bail!("unexpected answer to a wrong password: {refusal}"),
        }
    }

    /// Opens a new TLS connection from a client's address. The clients use the nodes in turn.
    async fn connect(&self, client: u32) -> anyhow::Result<Channel> {
        let node = self.addresses[client as usize % self.addresses.len()];
        let source = Ipv4Addr::from_bits(FIRST_SOURCE.to_bits() + client);
        let tls = self.tls.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let tls = tls.clone();
            async move {
                let socket = TcpSocket::new_v4()?;
                socket.bind(SocketAddr::from((source, 0)))?;
                let stream = socket.connect(node).await?;
                stream.set_nodelay(true)?;
                let stream = proto::tls::connect(tls, stream).await?;
                Ok::<_, std::io::Error>(TokioIo::new(stream))
            }
        });
        let endpoint = Endpoint::from_shared(format!("http://{node}"))?;
        let endpoint = endpoint.origin(format!("https://{node}").parse()?);
        Ok(endpoint.connect_with_connector(connector).await?)
    }
}
