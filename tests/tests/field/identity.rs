//! Identifiers of VMs and callers: UUIDs, slots, request IDs, server-side defaults and access tokens.

use anyhow::{Context, ensure};
use clusterctl::client::change;
use host_util::testing::PATIENCE;
use proto::admin::vm_spec::Boot;
use proto::admin::{
    Bus, EventsRequest, Firmware, TokenCreateRequest, VmConsoleInput, VmCreateRequest, VmSpec,
};
use serde_json::json;
use tests::cluster::{Setup, TestCluster};
use tests::counter;
use tonic::{Code, Request, Streaming};

async fn spec(cluster: &TestCluster, vm: &str) -> anyhow::Result<VmSpec> {
    cluster.vm(vm).await?.spec.context("a spec")
}

async fn create(cluster: &TestCluster, name: &str, spec: VmSpec) -> anyhow::Result<()> {
    let request = VmCreateRequest {
        change: Some(change(None, "")),
        name: name.into(),
        spec: Some(spec),
        start: false,
    };
    cluster.api().await?.api.vm_create(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vms_and_callers_keep_their_identity() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    a_saved_specification_recreates_the_same_vm(&cluster).await?;
    an_api_client_gets_defaults_from_the_server(&cluster).await?;
    open_streams_end_when_their_token_loses_access(&cluster).await
}

async fn a_saved_specification_recreates_the_same_vm(cluster: &TestCluster) -> anyhow::Result<()> {
    let line = "vm create a --firmware bios --disk vol-a:1MiB --disk vol-a:1MiB --disk vol-a:1MiB --nic x --nic y --address 10.0.0.5/24 --no-start --request-id once";
    cluster.does(line).await?;
    cluster.does(line).await?;
    let uuid = spec(cluster, "a").await?.uuid.context("a UUID")?;
    let remove = ["vm", "set", "a", "--remove-disk", "1", "--remove-nic", "0"];
    let removed = cluster.ctl(&remove).await?.ended(0)?;
    ensure!(
        removed.err.contains("still names the removed NIC"),
        "{removed:?}"
    );

    let mut saved = spec(cluster, "a").await?;
    for disk in &mut saved.disks {
        disk.path.clear();
        disk.existing = false;
    }
    let twin = create(
        cluster,
        "twin",
        VmSpec {
            nics: Vec::new(),
            nic_slots: Vec::new(),
            ..saved.clone()
        },
    )
    .await;
    ensure!(twin.is_err_and(|error| error.to_string().contains("already the UUID of a")));
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("copy.json");
    let shown = cluster.ctl(&["-o", "json", "vm", "show", "a"]).await?;
    let shown: serde_json::Value = serde_json::from_str(&shown.ended(0)?.out)?;
    let mut copy = serde_json::json!({"name": "copy", "spec": shown["spec"]});
    for list in ["nics", "nic_slots"] {
        copy["spec"][list] = serde_json::json!([]);
    }
    copy["spec"]["disks"] = serde_json::json!([{"volume": "vol-a", "size_bytes": 4 << 20}]);
    std::fs::write(&file, copy.to_string())?;
    let apply = format!("vm apply -f {} --no-start", file.display());
    cluster.does(&apply).await?;
    ensure!(spec(cluster, "copy").await?.uuid() != uuid);
    cluster.does("-y vm delete a").await?;
    create(cluster, "a", saved).await?;
    let again = spec(cluster, "a").await?;
    let slots: Vec<u32> = again.disks.iter().filter_map(|disk| disk.slot).collect();
    ensure!((again.uuid, slots, again.nic_slots) == (Some(uuid), vec![0, 2], vec![1]));
    Ok(())
}

async fn an_api_client_gets_defaults_from_the_server(cluster: &TestCluster) -> anyhow::Result<()> {
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
    let options = json!({"ssh_keys": [key], "addresses": ["10.0.0.5/24"]});
    let request = json!({
        "memory_mib": 64, "os_defaults": {}, "nics": [{"bridge": "lan"}],
        "boot": {"disk": {"os": "windows-11", "cloud_init": {"options": options}}},
        "disks": [{"volume": "vol-a", "size_bytes": 1 << 20}],
    });
    create(cluster, "w", serde_json::from_value(request)?).await?;
    let spec = spec(cluster, "w").await?;
    let Some(Boot::Disk(boot)) = spec.boot else {
        anyhow::bail!("w boots {:?}", spec.boot);
    };
    ensure!(boot.tpm && boot.firmware() == Firmware::UefiSecure);
    ensure!((spec.vcpus, spec.disks[0].bus()) == (2, Bus::Sata));
    let cloud_init = boot.cloud_init.context("cloud-init")?;
    ensure!(cloud_init.user_data.contains(key));
    ensure!(spec.nics[0].mac.len() == 17 && cloud_init.network_config.contains(&spec.nics[0].mac));
    Ok(())
}

/// Reads a stream to its end, which must be an error.
async fn refusal<T>(stream: &mut Streaming<T>) -> anyhow::Result<Code> {
    let end = async {
        loop {
            match stream.message().await {
                Ok(Some(_)) => {}
                Ok(None) => anyhow::bail!("the stream ended without an error"),
                Err(status) => return Ok(status.code()),
            }
        }
    };
    tokio::time::timeout(PATIENCE, end).await?
}

async fn open_streams_end_when_their_token_loses_access(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    cluster
        .does("vm create db --self-check --memory 32 --tag red --tag blue")
        .await?;
    let request = TokenCreateRequest {
        change: Some(change(None, "")),
        user: "red".into(),
        role: "operator".into(),
        tags: vec!["red".into()],
        ttl_s: 600,
    };
    let token = cluster
        .api()
        .await?
        .api
        .token_create(request)
        .await?
        .into_inner();
    let server = cluster.local.nodes[0].address.to_string();
    let variables = [
        ("CLUSTERCTL_SERVER", &*server),
        ("CLUSTERCTL_TOKEN", &*token.token),
    ];
    let remove = ["vm", "set", "db", "--remove-tag", "blue"];
    let output = tests::ctl::run_with("clusterctl", &remove, &variables).await?;
    ensure!(
        output.refuses_with(&["limited to VMs tagged red"]),
        "{output:?}"
    );

    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let bearer = proto::token::AccessToken::parse(&token.token)?.bearer();
    let bearer: tonic::metadata::AsciiMetadataValue = bearer.parse()?;
    let mut api = proto::admin::admin_client::AdminClient::with_interceptor(
        proto::unix::channel(&socket),
        move |mut request: Request<()>| {
            request
                .metadata_mut()
                .insert("authorization", bearer.clone());
            Ok(request)
        },
    );
    let follow = EventsRequest {
        follow: true,
        ..EventsRequest::default()
    };
    let mut events = api.events(follow).await?.into_inner();
    let first = VmConsoleInput {
        name: "db".into(),
        data: Vec::new(),
    };
    let input =
        futures::StreamExt::chain(futures::stream::iter([first]), futures::stream::pending());
    let mut console = api.vm_console(input).await?.into_inner();
    cluster.does("vm set db --remove-tag red").await?;
    ensure!(refusal(&mut console).await? == Code::PermissionDenied);
    cluster
        .does(&format!("-y token revoke {}", token.id))
        .await?;
    ensure!(refusal(&mut events).await? == Code::Unauthenticated);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_node_with_local_disks_needs_force() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    let folder = tempfile::tempdir()?;
    cluster
        .does(&format!(
            "volume add local dir:{} --nodes n3",
            folder.path().display()
        ))
        .await?;
    cluster
        .does("vm create archive --self-check --disk local:1MiB --no-start")
        .await?;
    let drained = cluster.does("drain n3").await?;
    ensure!(drained.contains("(archive)"), "{drained}");
    cluster
        .refuses("-y node remove n3", "vm move-storage")
        .await?;
    let removed = cluster
        .ctl(&["-y", "node", "remove", "n3", "--force"])
        .await?;
    let advice = "clusterctl volume add local";
    ensure!(removed.ended(0)?.err.contains(advice));
    let listed = cluster.ctl(&["volume", "list"]).await?.ended(0)?;
    ensure!(listed.err.contains(advice), "{listed:?}");
    cluster.refuses("volume remove local", advice).await?;
    let empty = tempfile::tempdir()?;
    let add =
        |path: &std::path::Path| format!("volume add local dir:{} --nodes n1", path.display());
    cluster
        .refuses(&add(empty.path()), "does not hold the files")
        .await?;
    cluster.does(&add(folder.path())).await?;
    let shown = cluster.does("vm show archive").await?;
    ensure!(!shown.contains(advice), "{shown}");
    Ok(())
}

/// The UUID and the generation ID on the command line of the node's QEMU.
fn identifiers(cluster: &TestCluster, node: &str) -> anyhow::Result<(String, String)> {
    let pid = counter::children(cluster, node, "qemu")?[0];
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    let after = |mark| line.split_once(mark).map(|(_, rest)| rest[..36].to_owned());
    after("-uuid\0")
        .zip(after("vmgenid,guid="))
        .context(line.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revert_changes_the_generation_id_only() -> anyhow::Result<()> {
    if !tests::all_or_skip("revert_changes_the_generation_id_only") {
        return Ok(());
    }
    let cluster = TestCluster::start(Setup::nodes(3)).await?;
    counter::start(&cluster, "pc", "n1").await?;
    // The guest reboots at 20, which would cancel the migration.
    counter::counts_beyond(&cluster, "pc", 20).await?;
    let first = identifiers(&cluster, "n1")?;
    ensure!(spec(&cluster, "pc").await?.uuid() == first.0);
    cluster.does("vm migrate pc --to n2").await?;
    ensure!(identifiers(&cluster, "n2")? == first);
    cluster
        .does("vm snapshot create pc before --memory")
        .await?;
    cluster.does("vm stop pc --force").await?;
    cluster.does("vm start pc --on n3").await?;
    ensure!(identifiers(&cluster, "n3")? == first);
    cluster.does("vm stop pc --force").await?;
    cluster.does("-y vm snapshot revert pc before").await?;
    cluster.does("vm start pc --on n1").await?;
    let reverted = identifiers(&cluster, "n1")?;
    ensure!(reverted.0 == first.0 && reverted.1 != first.1);
    Ok(())
}
