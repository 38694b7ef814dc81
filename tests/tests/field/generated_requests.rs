//! Sends generated requests to every gRPC call and REST route, under every role, with and without tags.
//!
//! No answer may name a VM outside the caller's scope, no error, event, log or backup may hold a secret, every request must be
//! answered, and the daemons' memory must stay bounded. The two rules of [`tests::invariants`] must hold too.
//! `BATON_REQUEST_SEED` selects other requests.

mod grpc;
mod pasted_secrets;
mod rest;
mod values;

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, ensure};
use cluster_model::Role;
use proto::admin::{
    AuditListRequest, MigrationState, Rule, RuleKind, RuleSetRequest, TokenCreateRequest,
    VmCreateRequest,
};
use proto::token::AccessToken;
use serde_json::json;
use tests::bad_input::change;
use tests::cluster::{Setup, TestCluster};
use tests::invariants::recoverable::Watch;
use tests::invariants::{self, Request, privacy};
use tests::lifecycle::client::Client;
use tests::measure::peak_mib;
use tokio::sync::Mutex;

use self::values::{
    HIDDEN_FILE, HIDDEN_MAC, HIDDEN_USER_DATA, HIDDEN_VMS, Objects, SECRET, USER_DATA, Values,
};

const SEED_VARIABLE: &str = "BATON_REQUEST_SEED";

/// The growth of a daemon's peak memory. Password hashes and the allocator's reserves need part of it.
const GROWTH_MIB_MAX: f64 = 384.0;

struct Caller {
    role: Role,
    is_limited: bool,
    token: AccessToken,
}

/// A request and its answer, as text.
struct Exchange {
    call: String,
    request: String,
    answer: String,
    is_error: bool,
}

/// Sends requests. Those that can change something take turns, so that each loss has one suspect.
struct Sender(Mutex<Watch>);

impl Sender {
    /// Awaits `sent`, which returns the answer and whether it was a success. `change` is `None` for a query.
    async fn send<T>(
        &self,
        change: Option<Request>,
        sent: impl Future<Output = anyhow::Result<(T, bool)>>,
    ) -> anyhow::Result<T> {
        let Some(change) = change else {
            return Ok(sent.await?.0);
        };
        let mut watch = self.0.lock().await;
        let (answer, has_succeeded) = sent.await?;
        if has_succeeded {
            watch.allow(&change);
            watch.compare().await?;
        }
        Ok(answer)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn generated_requests_reveal_nothing() -> anyhow::Result<()> {
    run(1, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: .ci/long field"]
async fn many_generated_requests_reveal_nothing() -> anyhow::Result<()> {
    run(rand::random(), 3).await
}

async fn run(default_seed: u64, rounds: u64) -> anyhow::Result<()> {
    let seed = std::env::var(SEED_VARIABLE).map_or(Ok(default_seed), |text| text.parse())?;
    let advice = format!("to send the same requests again, set {SEED_VARIABLE}={seed}");
    // A panic or a timeout of the test runner shows this line too.
    eprintln!("{advice}");
    send_and_check(seed, rounds).await.context(advice)
}

async fn send_and_check(seed: u64, rounds: u64) -> anyhow::Result<()> {
    let mock = mock_guestfish()?;
    let path = format!("{}:{}", mock.path().display(), std::env::var("PATH")?);
    let cluster = TestCluster::start(Setup {
        memory_mib: 512,
        trash: true,
        environment: [("PATH".into(), path)].into(),
        ..Setup::nodes(2)
    })
    .await?;
    let objects = populate(&cluster).await?;
    let callers = callers(&cluster).await?;
    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let programs = clusterctl::local::program("clusterctl")?.with_file_name("");
    let admin = Client::new(&programs, &objects.folder).with_server(&socket.to_string_lossy());
    let leaks = privacy::plant_and_search(&admin, "vol-a");
    let mut watch = Watch::start(&socket).await?;
    watch.repeat_carelessly(&admin, "vol-a").await?;
    admin.run("cluster set trash_retention_s=3d")?;
    let sender = Sender(Mutex::new(watch));
    let (grpc, rest) = (
        grpc::Client::new(&cluster)?,
        rest::Client::new(&cluster).await?,
    );
    let mut secrets = vec![SECRET.to_owned()];
    secrets.extend(callers.iter().map(|it| it.token.secret.expose().to_owned()));
    let before = peaks_mib(&cluster)?;

    let send_all = async |number: usize| {
        let caller = &callers[number];
        let mut values = Values::new(seed, number, &objects);
        let mut successes = 0;
        for _ in 0..rounds {
            let mut exchanges = grpc.call_everything(&sender, caller, &mut values).await?;
            exchanges.extend(rest.call_everything(&sender, caller, &mut values).await?);
            for exchange in &exchanges {
                check(caller, exchange, &secrets).with_context(|| {
                    let Exchange {
                        call,
                        request,
                        answer,
                        ..
                    } = exchange;
                    format!("caller {number}, {call}: {request:.2000}\n{answer:.4000}")
                })?;
            }
            successes += exchanges.iter().filter(|it| !it.is_error).count();
        }
        ensure!(
            successes >= 20,
            "only {successes} requests of caller {number} succeeded"
        );
        anyhow::Ok(())
    };
    // Callers who can change the tags and names of hidden VMs come last.
    let answers = async {
        tokio::try_join!(send_all(0), send_all(1), send_all(2), send_all(3))?;
        tokio::try_join!(send_all(4), send_all(5)).map(drop)
    };
    let answers = answers.await;
    let mut watch = sender.0.lock().await;
    watch.compare().await?;
    invariants::all([leaks, watch.verdict(), answers])?;

    for (before, after) in before.into_iter().zip(peaks_mib(&cluster)?) {
        ensure!(
            after - before <= GROWTH_MIB_MAX,
            "clusterd grew from {before} to {after} MiB"
        );
    }
    secrets.push(values::pasted_token());
    check_cluster_backup(&cluster, &secrets).await?;
    secrets.extend([USER_DATA, HIDDEN_USER_DATA].map(String::from));
    check_records(&cluster, &secrets).await
}

/// A backup has the whole state, including the replies to rejected commands.
async fn check_cluster_backup(cluster: &TestCluster, secrets: &[String]) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("state.backup");
    cluster
        .does(&format!("cluster backup create --to {}", file.display()))
        .await?;
    let bytes = std::fs::read(file)?;
    let text = String::from_utf8_lossy(&bytes);
    ensure!(
        text.contains("access_tokens"),
        "the backup is not plain text"
    );
    let found = secrets.iter().find(|it| text.contains(it.as_str()));
    ensure!(found.is_none(), "a cluster backup holds {found:?}");
    Ok(())
}

/// Searches the events, the audit log and every log file.
async fn check_records(cluster: &TestCluster, secrets: &[String]) -> anyhow::Result<()> {
    let mut api = cluster.api().await?.api;
    let request = AuditListRequest {
        limit: 4_096,
        ..AuditListRequest::default()
    };
    let audit = api.audit_list(request).await?.into_inner();
    let mut records = vec![
        (
            "the events".to_owned(),
            format!("{:#?}", cluster.events().await?),
        ),
        ("the audit log".to_owned(), format!("{audit:#?}")),
    ];
    for node in &cluster.local.nodes {
        read_logs(&node.folder, &mut records)?;
    }
    ensure!(
        records.len() >= 2 + cluster.local.nodes.len(),
        "logs are missing"
    );
    for (place, text) in records {
        let line = text
            .lines()
            .find(|line| secrets.iter().any(|it| line.contains(it.as_str())));
        ensure!(line.is_none(), "a secret is in {place}: {line:?}");
    }
    Ok(())
}

/// Returns a directory with a `guestfish` that finds no file system. The real one would boot a VM for each opened
/// backup to find the same, and starve other tests.
fn mock_guestfish() -> anyhow::Result<tempfile::TempDir> {
    let folder = tempfile::tempdir()?;
    let program = folder.path().join("guestfish");
    std::fs::write(&program, "#!/bin/sh\nexec sed -un 's/^echo //p'\n")?;
    for path in [folder.path(), &program] {
        std::fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    Ok(folder)
}

fn check(caller: &Caller, exchange: &Exchange, secrets: &[String]) -> anyhow::Result<()> {
    let has = |text: &str| exchange.answer.contains(text);
    ensure!(
        !secrets.iter().any(|it| has(it)),
        "the answer holds a secret"
    );
    ensure!(
        !exchange.is_error || !(has(USER_DATA) || has(HIDDEN_USER_DATA)),
        "the error holds user data"
    );
    if caller.is_limited || caller.role == Role::Viewer {
        let leak = privacy::leak(&exchange.answer);
        ensure!(leak.is_none(), "the answer holds {leak:?} of another team");
    }
    ensure!(
        caller.role > Role::Viewer || !has(USER_DATA),
        "a viewer reads user data"
    );
    if caller.is_limited {
        for vm in HIDDEN_VMS {
            ensure!(
                !has(vm) || exchange.request.contains(vm),
                "the answer names {vm}"
            );
        }
    }
    Ok(())
}

fn peaks_mib(cluster: &TestCluster) -> anyhow::Result<Vec<f64>> {
    let nodes = cluster.local.nodes.iter();
    let peaks = nodes.map(|node| peak_mib(node.pid).context("clusterd has exited"));
    peaks.collect()
}

fn read_logs(folder: &std::path::Path, logs: &mut Vec<(String, String)>) -> anyhow::Result<()> {
    // The directory of a VM disappears when it stops.
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let path = entry?.path();
        if path.is_dir() {
            read_logs(&path, logs)?;
        } else if path.extension().is_some_and(|it| it == "log") {
            let bytes = std::fs::read(&path).unwrap_or_default();
            logs.push((
                path.display().to_string(),
                String::from_utf8_lossy(&bytes).into_owned(),
            ));
        }
    }
    Ok(())
}

/// Creates a token for each role with the tag `shop`, and then for each role without tags.
async fn callers(cluster: &TestCluster) -> anyhow::Result<Vec<Caller>> {
    let mut api = cluster.api().await?.api;
    let mut callers = Vec::new();
    for is_limited in [true, false] {
        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            let request = TokenCreateRequest {
                change: change(),
                user: format!("caller-{}", callers.len()),
                role: role.as_str().into(),
                tags: Vec::from_iter(is_limited.then(|| "shop".to_owned())),
                ..TokenCreateRequest::default()
            };
            let token = AccessToken::parse(&api.token_create(request).await?.into_inner().token)?;
            callers.push(Caller {
                role,
                is_limited,
                token,
            });
        }
    }
    Ok(callers)
}

/// Gives two teams a running and a stopped VM each, with migrations, backups, and rules and a schedule that join them.
async fn populate(cluster: &TestCluster) -> anyhow::Result<Objects> {
    cluster.does("team set shop --volume vol-a").await?;
    let mut client = cluster.api().await?;
    let mut objects = Objects {
        folder: cluster.local.plan.folder.join("generated"),
        volume_url: cluster.local.volume_url(),
        // Directories and identity providers are configured with this address, at which no request succeeds.
        server: closing_server()?,
        migrations: Vec::new(),
        operations: Vec::new(),
        backups: Vec::new(),
    };
    std::fs::create_dir_all(&objects.folder)?;
    let teams = [
        ("shop", ["shop-web", "shop-db"], "shop.raw", "", USER_DATA),
        ("hr", HIDDEN_VMS, HIDDEN_FILE, HIDDEN_MAC, HIDDEN_USER_DATA),
    ];
    for (tag, [running, stopped], file, mac, user_data) in teams {
        let mut specs = [values::test_guest(), values::cloud_guest(user_data, mac)];
        specs[0]["disks"] = json!([{"volume": "vol-a", "path": file, "size_bytes": 1 << 20}]);
        for (name, mut spec) in [running, stopped].into_iter().zip(specs) {
            spec["tags"] = json!([tag]);
            spec["protected"] = json!(true);
            let request = VmCreateRequest {
                change: change(),
                name: name.into(),
                spec: Some(serde_json::from_value(spec)?),
                start: name == running,
            };
            client.api.vm_create(request).await?;
        }
        let is_on_n1 = cluster.wait_running(running).await?.node == "n1";
        let migration = cluster
            .migrate(running, if is_on_n1 { "n2" } else { "n1" })
            .await?;
        ensure!(
            migration.state() == MigrationState::CutOver,
            "{}",
            migration.reason
        );
        objects.migrations.push(migration.id);
        let backup = proto::admin::VmBackupCreateRequest {
            change: change(),
            vm: running.into(),
            volume: "vol-a".into(),
            ..Default::default()
        };
        let operation = client
            .operations
            .vm_backup_create(backup)
            .await?
            .into_inner();
        let watch = proto::admin::OperationWatchRequest {
            id: operation.id.clone(),
        };
        let mut views = client.operations.operation_watch(watch).await?.into_inner();
        while views.message().await?.is_some() {}
        objects.operations.push(operation.id);
        objects.backups.push(operation.backup);
    }
    // Each rule makes messages about one team's VM name the other's.
    for (name, kind, vms) in [
        ("apart", RuleKind::AntiAffinity, ["shop-web", HIDDEN_VMS[0]]),
        ("together", RuleKind::Affinity, ["shop-db", HIDDEN_VMS[0]]),
    ] {
        let rule = Rule {
            name: name.into(),
            kind: kind.into(),
            vms: vms.map(String::from).into(),
            ..Rule::default()
        };
        let request = RuleSetRequest {
            change: change(),
            rule: Some(rule),
            remove: false,
            create_only: false,
        };
        client.api.rule_set(request).await?;
    }
    let schedule =
        "backup schedule set rare --tag shop --tag hr --to-volume vol-a --every 366d --keep-last 1";
    let at = super::backups::distant_time();
    cluster.does(&format!("{schedule} --at {at}")).await?;
    Ok(objects)
}

/// Starts a server that closes every connection.
fn closing_server() -> anyhow::Result<std::net::SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || listener.incoming().for_each(drop));
    Ok(address)
}
