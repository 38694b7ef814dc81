//! A request keeps what it does not mention, an empty value clears, and a side effect that loses data needs its own flag.

use anyhow::{Context, ensure};
use proto::admin::{
    CaShowRequest, Network, NetworkSetRequest, NodeDrainRequest, Settings, SettingsGetRequest,
    SettingsSetRequest, VmDiskSetRequest,
};
use reqwest::Method;
use serde_json::{Value, json};
use tests::bad_input::change;
use tests::cluster::{Setup, TestCluster};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";

/// The REST API of a cluster's first node, as an administrator.
struct Rest {
    http: reqwest::Client,
    base: String,
    token: String,
}

impl Rest {
    async fn of(cluster: &TestCluster) -> anyhow::Result<Rest> {
        let ca = cluster.api().await?.api.ca_show(CaShowRequest {}).await?;
        let root =
            reqwest::Certificate::from_pem(ca.get_ref().roots[0].certificate_pem.as_bytes())?;
        let token = cluster
            .does("-o json token create rest --role admin")
            .await?;
        let token: Value = serde_json::from_str(&token)?;
        Ok(Rest {
            http: reqwest::Client::builder()
                .add_root_certificate(root)
                .no_proxy()
                .build()?,
            base: format!("https://{}/v1", cluster.local.nodes[0].address),
            token: token["token"].as_str().context("a token")?.to_owned(),
        })
    }

    /// Returns the reply, even if it is an error.
    async fn send(&self, method: Method, path: &str, body: &Value) -> anyhow::Result<Value> {
        let mut request = self.http.request(method, format!("{}{path}", self.base));
        if !body.is_null() {
            request = request
                .header("content-type", "application/json")
                .body(body.to_string());
        }
        let reply = request.bearer_auth(&self.token).send().await?;
        Ok(serde_json::from_slice(&reply.bytes().await?)?)
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.send(Method::GET, path, &Value::Null).await
    }

    async fn put(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        let reply = self.send(Method::PUT, path, body).await?;
        ensure!(reply["error"].is_null(), "{path} {body}: {reply}");
        Ok(())
    }

    async fn refuses(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        code: &str,
    ) -> anyhow::Result<()> {
        let reply = self.send(method, path, body).await?;
        ensure!(reply["error"]["code"] == code, "{path} {body}: {reply}");
        Ok(())
    }

    /// Checks that a request changes the object at `shown` in exactly these places. `shown` is a path and a JSON pointer.
    async fn changes(
        &self,
        path: &str,
        body: Value,
        shown: (&str, &str),
        changes: &[(&str, Value)],
    ) -> anyhow::Result<()> {
        let read = async || {
            let reply = self.get(shown.0).await?;
            reply
                .pointer(shown.1)
                .cloned()
                .with_context(|| format!("no {} in {reply}", shown.1))
        };
        let mut expected = read().await?;
        for (pointer, value) in changes {
            *expected
                .pointer_mut(pointer)
                .with_context(|| format!("no {pointer}"))? = value.clone();
        }
        self.put(path, &body).await?;
        let actual = read().await?;
        ensure!(
            actual == expected,
            "{path} {body}:\n{actual}\ninstead of\n{expected}"
        );
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[rustfmt::skip]
async fn every_object_keeps_omitted_fields() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let rest = Rest::of(&cluster).await?;
    let groups = json!([{"group": "shop", "role": "operator", "tags": ["shop"]}]);
    let schedule = json!({"tags": ["a"], "every_s": 86_400, "offset_s": 60, "retention": {"last": 3, "daily": 7}});
    let mut backups = schedule.clone();
    (backups["volume"], backups["compress"]) = (json!("vol-a"), json!(true));
    // The providers and the mail server are the cluster's own node, so that no check reaches anything else.
    let own = &cluster.local.nodes[0].address;
    for (path, body) in [
        ("/networks/dmz", json!({"bridge": "br0", "vlan": 20, "elsewhere": {"n1": "br1"}})),
        ("/rules/r", json!({"kind": "preferred-owners", "tags": ["a"], "nodes": ["n1"], "labels": {"gpu": "yes"}})),
        ("/schedules/s", backups),
        ("/snapshot-schedules/s", schedule),
        ("/quotas/shop", json!({"vcpus": 4, "memory_mib": 1024})),
        ("/teams/shop", json!({"networks": ["dmz"], "volumes": ["vol-a"]})),
        ("/mail", json!({"mail": {"host": cluster.ip("n1").to_string(), "sender": "a@example.com", "recipients": ["b@example.com"]}})),
        ("/sign-in/directory", json!({"skip_check": true, "directory": {"servers": [format!("ldaps://{own}")], "base_dn": "dc=a", "groups": groups}})),
        ("/sign-in/oidc", json!({"skip_check": true, "oidc": {"issuer": format!("https://{own}"), "client_id": "c", "label": "A", "groups": groups}})),
    ] {
        rest.put(path, &body).await?;
    }
    let viewers = json!([{"group": "shop", "role": "viewer"}]);
    let (dmz, rule) = (("/networks/dmz", ""), ("/rules/r", ""));
    for (path, body, shown, changes) in [
        ("/networks/dmz", json!({"bridge": "br2", "vlan": null}), dmz, vec![("/bridge", json!("br2"))]),
        ("/networks/dmz", json!({"vlan": ""}), dmz, vec![("/vlan", json!(null))]),
        ("/networks/dmz?clear=elsewhere", json!({}), dmz, vec![("/elsewhere", json!({}))]),
        ("/rules/r", json!({"tags": ["b"]}), rule, vec![("/tags", json!(["b"]))]),
        ("/rules/r", json!({"kind": "possible-owners", "labels": {}}), rule,
            vec![("/kind", json!("possible-owners")), ("/soft", json!(false)), ("/labels", json!({}))]),
        ("/schedules/s", json!({"retention": {"daily": 14}}), ("/schedules/s", "/spec"), vec![("/retention/daily", json!(14))]),
        ("/schedules/s", json!({"compress": false}), ("/schedules/s", "/spec"), vec![("/compress", json!(false))]),
        ("/schedules/s?prune=true", json!({"retention": {"last": 0}}), ("/schedules/s", "/spec"), vec![("/retention/last", json!(0))]),
        ("/snapshot-schedules/s", json!({"offset_s": 0}), ("/snapshot-schedules/s", "/spec"), vec![("/offset_s", json!(0))]),
        ("/quotas/shop", json!({"vcpus": "", "priority_max": 0}), ("/quotas", "/quotas/0/quota"),
            vec![("/vcpus", json!(null)), ("/priority_max", json!(0))]),
        ("/teams/shop", json!({"networks": []}), ("/teams", "/teams/0/lists"), vec![("/networks", json!([]))]),
        ("/mail", json!({"mail": {"security": "tls"}}), ("/mail", "/mail"), vec![("/security", json!("tls")), ("/port", json!(465))]),
        ("/sign-in/directory", json!({"skip_check": true, "directory": {"groups": viewers}}), ("/sign-in", "/directory"),
            vec![("/groups/0/role", json!("viewer"))]),
        ("/sign-in/oidc", json!({"skip_check": true, "oidc": {"label": ""}}), ("/sign-in", "/oidc"), vec![("/label", json!(""))]),
    ] {
        rest.changes(path, body, shown, &changes).await?;
    }
    for path in ["/schedules/s", "/snapshot-schedules/s"] {
        rest.refuses(Method::PUT, path, &json!({"retention": {"daily": 1}}), "E-CONSENT").await?;
        rest.refuses(Method::PUT, &format!("{path}?clear=retention.daily"), &json!({}), "E-CONSENT").await?;
    }
    rest.refuses(Method::PUT, "/networks/dmz?clear=vlam", &json!({}), "E-INVALID").await?;

    rest.put("/networks/dmz", &json!({"vlan": 20})).await?;
    for (clear, vlan) in [(vec![], json!(20)), (vec!["vlan".to_owned()], json!(null))] {
        let network = Network { name: "dmz".into(), bridge: "br0".into(), ..Network::default() };
        let change = change().map(|it| proto::admin::Change { clear, ..it });
        let request = NetworkSetRequest { change, network: Some(network), ..NetworkSetRequest::default() };
        cluster.api().await?.api.network_set(request).await?;
        ensure!(rest.get("/networks/dmz").await?["vlan"] == vlan);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[rustfmt::skip]
async fn a_vm_keeps_omitted_fields_and_disks() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let rest = Rest::of(&cluster).await?;
    let (path, shown) = ("/vms/db", ("/vms/db", "/spec"));
    let options = json!({"ssh_keys": [KEY], "password": "secret", "addresses": ["10.0.0.5/24"], "dns": ["10.0.0.1"]});
    let disk = |size: &str| json!({"volume": "vol-a", "size_bytes": size});
    let spec = json!({
        "vcpus": 1, "memory_mib": 64, "tags": ["prod"], "failover": false, "on_crash": "stop", "notes": "n",
        "boot": {"disk": {"vsock": true, "cloud_init": {"options": options}}},
        "disks": [disk("1MiB"), {"volume": "vol-a", "size_bytes": "2MiB", "bus": "scsi", "limits": {"iops": 50, "bytes_s": "1MB/s"}}],
        "nics": [{"bridge": "a", "vlan": 10}, {"bridge": "b", "vlan": 20, "model": "e1000e"}],
    });
    rest.put(path, &json!({"spec": spec})).await?;
    let second_nic = rest.get(path).await?["spec"]["nics"][1].clone();
    for (spec, changes) in [
        (json!({"vcpus": 2, "memory_mib": 64, "boot": {"disk": {}}}), vec![("/vcpus", json!(2))]),
        (json!({"disks": [disk("1MiB"), disk("2MiB")], "nics": [{"bridge": "a"}, {}]}), vec![]),
        (json!({"disks": [{}, {"limits": {"iops": ""}}]}), vec![("/disks/1/limits/iops", json!(null))]),
        (json!({"disks": [{}, {"bus": "virtio", "limits": {}}]}), vec![("/disks/1/bus", json!("virtio")), ("/disks/1/limits", json!(null))]),
        (json!({"on_crash": "restart", "notes": "", "boot": {"disk": {"vsock": false}}}),
            vec![("/on_crash", json!("restart")), ("/notes", json!(null)), ("/boot/disk/vsock", json!(false))]),
    ] {
        rest.changes(path, json!({"spec": spec}), shown, &changes).await?;
    }
    let login = json!({"spec": {"boot": {"disk": {"cloud_init": {"options": {"user": "ann", "dns": []}}}}}});
    rest.changes(path, login, (path, "/cloud_init/options"), &[("/user", json!("ann")), ("/dns", json!([]))]).await?;
    rest.changes(path, json!({"spec": {"nics": [{"bridge": "b"}]}}), (path, "/spec/disks"), &[]).await?;
    ensure!(rest.get(path).await?["spec"]["nics"] == json!([second_nic]));
    rest.changes("/vms/db/disks/disk-1", json!({"read_only": true}), shown, &[("/disks/1/read_only", json!(true))]).await?;

    let vm = rest.get(path).await?;
    let first = json!({"disks": [vm["spec"]["disks"][0]]});
    rest.refuses(Method::PUT, path, &json!({"spec": first}), "E-CONSENT").await?;
    rest.refuses(Method::PATCH, path, &json!({"spec": first, "defined": vm["defined"]}), "E-CONSENT").await?;
    rest.send(Method::PATCH, path, &json!({"spec": {"priority": 9}, "defined": vm["defined"]})).await?;
    let unnamed = VmDiskSetRequest { change: change(), vm: "db".into(), name: "disk-1".into(), ..VmDiskSetRequest::default() };
    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let mut disks = proto::admin::disks_client::DisksClient::new(proto::unix::channel(&socket));
    ensure!(disks.vm_disk_set(unnamed).await.is_err_and(|it| it.message().contains("`detach`")));

    let file = cluster.local.plan.folder.join("db.yaml");
    let apply = format!("vm apply -f {}", file.display());
    std::fs::write(&file, "{name: db, spec: {disks: [{}], boot: {disk: {cloud_init: ''}}}}")?;
    cluster.refuses(&format!("--yes {apply}"), "--detach-disks").await?;
    cluster.does(&format!("{apply} --detach-disks")).await?;
    let spec = rest.get(path).await?["spec"].clone();
    ensure!(spec["disks"] == first["disks"] && spec["boot"]["disk"]["cloud_init"].is_null(), "{spec}");
    ensure!(spec["tags"] == json!(["prod"]) && spec["failover"] == false && spec["priority"] == 9, "{spec}");
    cluster.does("vm set db --remove-tag prod --remove-nic 0").await?;
    let spec = rest.get(path).await?["spec"].clone();
    ensure!(spec["tags"] == json!([]) && spec["nics"] == json!([]), "{spec}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[rustfmt::skip]
async fn a_repeated_command_keeps_omitted_options() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let rest = Rest::of(&cluster).await?;
    for line in [
        "network add dmz --bridge br0 --vlan 20",
        "vm create a --os other --disk vol-a:1MiB --nic dmz --address 10.0.0.5/24 --dns 10.0.0.1 --no-start",
        "vm create b --os other --disk vol-a:1MiB --no-start",
        "rule set apart anti-affinity --tag db --soft",
        "vm snapshot schedule set s --vm a,b --on sun --at 2:30 --keep-monthly 6",
        "backup schedule set s --vm a,b --tag web --to-volume vol-a --keep-daily 7",
        "remote add far --volume vol-a --max-vcpus 8",
        "vm delete b --yes",
    ] {
        cluster.does(line).await?;
    }
    for (line, path, pointer, expected) in [
        ("network add dmz --bridge br0 --on n1=br1", "/networks/dmz", "/vlan", json!(20)),
        ("network update dmz --vlan= --on n1=", "/networks/dmz", "/vlan", json!(null)),
        ("rule set apart anti-affinity --tag web", "/rules/apart", "/soft", json!(true)),
        ("rule update apart --soft=false", "/rules/apart", "/soft", json!(false)),
        ("vm snapshot schedule set s --keep-last 2", "/snapshot-schedules/s", "/spec/retention/monthly", json!(6)),
        ("vm snapshot schedule update s --keep-monthly 0 --prune", "/snapshot-schedules/s", "/absent_vms", json!(["b"])),
        ("backup schedule set s --keep-last 2", "/schedules/s", "/spec/tags", json!(["web"])),
        ("backup schedule update s --tag= --keep-daily 2 --prune", "/schedules/s", "/spec/tags", json!([])),
        ("remote add far --network dmz", "/remotes", "/remotes/0/allowance/vcpus", json!(8)),
        ("vm set a --address 10.0.0.6/24", "/vms/a", "/cloud_init/options/dns", json!(["10.0.0.1"])),
        ("vm set a --address 10.0.0.6/24 --dns=", "/vms/a", "/cloud_init/options/dns", json!([])),
    ] {
        cluster.does(line).await?;
        let shown = rest.get(path).await?;
        ensure!(shown.pointer(pointer) == Some(&expected), "{line}: {shown}");
    }
    for path in ["/schedules/s", "/snapshot-schedules/s"] {
        rest.changes(path, json!({"every_s": 7 * 86_400}), (path, "/absent_vms"), &[]).await?;
    }
    cluster.refuses("--yes backup schedule set s --keep-last 1", "--prune").await?;
    cluster.refuses("--yes vm snapshot schedule set s --keep-last 1", "--prune").await?;
    cluster.refuses("network update lan --vlan 2", "E-NOTFOUND").await?;
    cluster.refuses("network add lan --vlan 2", "--bridge").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn yes_does_not_risk_the_quorum() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let maintain = "node maintain n1 --run true";
    cluster
        .refuses(&format!("--yes {maintain}"), "--allow-quorum-loss")
        .await?;
    cluster
        .does(&format!("{maintain} --allow-quorum-loss"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reused_request_id_does_not_hide_a_new_password() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let file = cluster.local.plan.folder.join("password");
    let server = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = server.local_addr()?.port();
    let mail = format!(
        "mail set --host 127.0.0.1 --security tls --port {port} --user u --from a@example.com --to b@example.com"
    );
    for (id, command) in [
        ("a", "user add ann --role viewer"),
        ("b", "user set ann"),
        ("c", &mail),
        (
            "d",
            "vm create pc --no-start --memory 64 --firmware bios --disk vol-a:1MiB",
        ),
    ] {
        let line = format!(
            "--request-id {id} {command} --password-file {}",
            file.display()
        );
        std::fs::write(&file, format!("the first password of {id}"))?;
        cluster.does(&line).await?;
        cluster.does(&line).await?;
        std::fs::write(&file, "the second password")?;
        cluster.refuses(&line, "E-REQUEST").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_updates_lose_no_change() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let api = cluster.api().await?.api;
    let set = async |settings: Settings| {
        let request = SettingsSetRequest {
            change: change(),
            settings: Some(settings),
            ..Default::default()
        };
        match api.clone().settings_set(request).await {
            Err(status) if status.code() == tonic::Code::Aborted => Ok(false),
            reply => reply.map(|_| true),
        }
    };
    for value in 4..12 {
        let (one, other) = tokio::try_join!(
            set(Settings {
                crashes_max: Some(value),
                ..Default::default()
            }),
            set(Settings {
                losses_max: Some(value),
                ..Default::default()
            }),
        )?;
        let reply = api.clone().settings_get(SettingsGetRequest {}).await?;
        let stored = reply.into_inner().settings.unwrap_or_default();
        let are_stored = [stored.crashes_max, stored.losses_max].map(|it| it == Some(value));
        ensure!(
            (one || other) && are_stored == [one, other],
            "{one} {other} {stored:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fewer_cluster_backups_and_a_needed_voter_need_consent() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::nodes(2)).await?;
    cluster
        .refuses("--yes cluster set backups_kept=13", "--prune")
        .await?;
    cluster.does("cluster set backups_kept=13 --prune").await?;
    cluster.does("cluster set backups_kept=14").await?;

    let mut api = cluster.api().await?.api;
    let drain = |allow_quorum_loss| NodeDrainRequest {
        change: change(),
        node: "n1".into(),
        allow_quorum_loss,
        ..Default::default()
    };
    let refused = api
        .node_drain(drain(false))
        .await
        .err()
        .context("the only voter was drained")?;
    ensure!(
        refused.message().contains("--allow-quorum-loss"),
        "{refused}"
    );
    api.node_drain(drain(true)).await?;
    Ok(())
}
