//! Invalid flags, files, VMs and migrations produce a clear error and change nothing. `bad_volumes` covers volumes.

use anyhow::{Context, ensure};
use proto::admin::vm_spec::Boot;
use proto::admin::{
    DiskSpec, MigrationState, SelfCheckBoot, VmCreateRequest, VmMigrateRequest, VmSpec,
};
use proto::token::{AccessToken, Secret};
use tests::bad_input::{change, ensure_undisturbed, refused};
use tests::cluster::{Setup, TestCluster, TestVm};
use tests::ctl::{run, run_with};
use tonic::Status;

/// Checks that a request failed with all of `words`.
fn refused_status<T>(what: &str, result: Result<T, Status>, words: &[&str]) -> anyhow::Result<()> {
    let Err(status) = result else {
        anyhow::bail!("{what} should be refused");
    };
    let message = status.message();
    ensure!(
        words.iter().all(|word| message.contains(word)),
        "{what} should be refused with {words:?}: {message}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_flags_and_files_are_refused() -> anyhow::Result<()> {
    let cases: [(&[&str], &[&str]); 11] = [
        (&["--frobnicate"], &["--frobnicate", "--help"]),
        (&["migrte", "vm-a"], &["migrte", "migrate"]),
        (
            &["vm", "create", "x", "--memory", "lots"],
            &["`lots` is not a size", "512MiB"],
        ),
        (
            &["vm", "create", "x", "--memory", "4QiB"],
            &["`qib` is not a unit", "GiB"],
        ),
        (
            &["vm", "create", "x", "--disk", ":40GiB"],
            &["VOLUME:SIZE", "vol-a:40GiB"],
        ),
        (&["vm", "create", "x", "--cpu", "-1"], &["--help"]),
        (&["-o", "toml", "status"], &["toml", "json"]),
        (&["--timeout", "0", "status"], &["--timeout", "1s to 1d"]),
        (
            &["--server", "nowhere", "status"],
            &["E-ADDRESS", "host:port"],
        ),
        (
            &["--server", "127.0.0.1:1", "status"],
            &["E-TOKEN", "context add NAME 127.0.0.1:1", "--token"],
        ),
        (
            &["--server", "/nowhere/clusterd.sock", "status"],
            &["E-CONNECT", "/nowhere/clusterd.sock", "try:"],
        ),
    ];
    for (arguments, words) in cases {
        let output = run("clusterctl", arguments).await?;
        refused(&format!("clusterctl {arguments:?}"), &output, words)?;
        ensure!(output.out.is_empty(), "errors are no data: {}", output.out);
    }
    let token = AccessToken {
        ca_sha256: "ab".repeat(32),
        id: "t1".into(),
        secret: Secret::new(&[7; 32]),
    };
    let nobody = &["--server", "127.0.0.1:1", "status"];
    for (token, words) in [
        (
            token.line(),
            ["E-CONNECT", "cannot connect to 127.0.0.1:1", "--server"].as_slice(),
        ),
        ("BT1.hidden".to_owned(), &["E-TOKEN", "BT1."]),
    ] {
        let output = run_with("clusterctl", nobody, &[("CLUSTERCTL_TOKEN", &token)]).await?;
        refused("a token and nobody there", &output, words)?;
        ensure!(
            !output.err.contains(&token),
            "a token is shown: {}",
            output.err
        );
    }

    let folder = tempfile::tempdir()?;
    let file = |name: &str, text: &[u8]| -> anyhow::Result<String> {
        let path = folder.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let unknown = file("unknown.toml", b"name = \"n1\"\nmemory-mb = 5\n")?;
    let mistyped = file("mistyped.toml", b"memory-mib = \"much\"\n")?;
    let broken = file("broken.toml", b"name = \"n1\nlisten")?;
    let binary = file("binary.toml", &[0xff, 0xfe, 0, 1, 2])?;
    let long = format!("/tmp/{}", "d".repeat(70));
    let cases: [(&[&str], &[&str]); 14] = [
        (&["--frobnicate"], &["--frobnicate", "--help"]),
        (
            &["--config", &unknown],
            &["unknown.toml", "memory-mb", "memory-mib"],
        ),
        (
            &["--config", &mistyped],
            &["mistyped.toml", "memory-mib", "much"],
        ),
        (&["--config", &broken], &["broken.toml", "line 2"]),
        (&["--config", &binary], &["binary.toml"]),
        (
            &["--config", "/nowhere.toml"],
            &["/nowhere.toml", "No such file"],
        ),
        (&["--listen", "here"], &["--listen", "here"]),
        (
            &["--listen", "0.0.0.0:7440"],
            &["--advertise", "wildcard address"],
        ),
        (&["--migration-ports", "9-3"], &["`9-3`", "7450-7481"]),
        (&["--memory-mib", "0"], &["--memory-mib", "at least 1"]),
        (&["--cpus", "0"], &["--cpus", "at least 1"]),
        (&["--data-dir", &long], &["--data-dir", "shorter path"]),
        (&["--name", "No Name"], &["--name", "a-z"]),
        (
            &["--vmm", "/nowhere/vmm"],
            &["--vmm", "/nowhere/vmm does not exist"],
        ),
    ];
    for (arguments, words) in cases {
        let output = run("clusterd", arguments).await?;
        refused(&format!("clusterd {arguments:?}"), &output, words)?;
    }
    let garbage = file("machine.json", b"{\"vm_id\": }")?;
    let socket = folder.path().join("s").display().to_string();
    let output = run("vmm", &["--config", &garbage, "--control", &socket]).await?;
    refused("vmm with a broken file", &output, &["machine.json"])?;
    let output = run(
        "storage-broker",
        &["serve-nfs", "--listen", "127.0.0.1:0", "--root", "/nowhere"],
    )
    .await?;
    refused("an NFS server of nothing", &output, &["/nowhere"])
}

fn spec() -> VmSpec {
    VmSpec {
        vcpus: 1,
        memory_mib: 64,
        boot: Some(Boot::SelfCheck(SelfCheckBoot {
            overwrite_disks: true,
            working_set_mib: 8,
            dirty_mib_s: 1,
        })),
        ..VmSpec::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_vms_and_migrations_are_refused() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup {
        memory_mib: 512,
        ..Setup::nodes(3)
    })
    .await?;
    let vm = cluster.create(&TestVm::small("vm-a")).await?;
    invalid_vms(&cluster).await?;
    let known = cluster.ctl(&["-o", "json", "vm", "list"]).await?;
    let known: Vec<serde_json::Value> = serde_json::from_str(&known.out)?;
    ensure!(
        known.len() == 1,
        "refused machines were recorded: {known:?}"
    );
    ensure_undisturbed(&cluster, &vm).await?;
    invalid_migrations(&cluster, &vm).await
}

async fn invalid_vms(cluster: &TestCluster) -> anyhow::Result<()> {
    let long = "n".repeat(64);
    let cases: [(&[&str], &[&str]); 15] = [
        (
            &["x", "--memory", "0"],
            &["E-SPEC", "0 MiB; use 16 to 1048576 MiB"],
        ),
        (
            &["x", "--memory", "1000000T"],
            &["E-ROOM", "no node has capacity", "offers 512 MiB"],
        ),
        (&["x", "--cpu", "0"], &["E-SPEC", "use 1 to 32"]),
        (&["x", "--cpu", "64"], &["E-SPEC", "use 1 to 32"]),
        (&["x", "--cpu", "4000000000"], &["E-SPEC", "use 1 to 32"]),
        (&["x", "--priority", "5000"], &["E-SPEC", "use 0 to 1000"]),
        (
            &["x", "--working-set", "4096"],
            &["E-SPEC", "working_set", "MiB of memory"],
        ),
        (
            &["x", "--disk", "vol-a:0"],
            &["E-INVALID", "needs a size", "vol-a:40GiB"],
        ),
        (
            &["x", "--disk", "vol-a:1"],
            &["E-SPEC", "use 64 KiB to 64 TiB"],
        ),
        (
            &["x", "--disk", "build:1GiB"],
            &["build", "clusterctl volume list"],
        ),
        (
            &[
                "x",
                "--memory",
                "64",
                "--disk",
                "vol-a:1MiB:/nowhere/web.raw",
            ],
            &["E-IMAGE", "/nowhere/web.raw", "raw or qcow2"],
        ),
        (
            &["x", "--no-start", "--nic", "br0,zz:zz"],
            &["MAC address like 52:54:00"],
        ),
        (&["vm-a"], &["E-EXISTS", "`vm-a` already", "another name"]),
        (&["VM_A"], &["E-NAME", "a-z"]),
        (&[&long], &["E-NAME", "63"]),
    ];
    for (arguments, words) in cases {
        let output = cluster
            .ctl(&[&["vm", "create", "--self-check"], arguments].concat())
            .await?;
        refused(&format!("vm create {arguments:?}"), &output, words)?;
    }
    let good = spec();
    let nobody = None;
    let cases = [
        ("no spec", None, change(), &["`spec`"][..]),
        (
            "nothing to boot",
            Some(VmSpec {
                boot: None,
                ..good.clone()
            }),
            change(),
            &["nothing to boot"],
        ),
        (
            "a disk that is there and is to be filled",
            Some(VmSpec {
                disks: vec![DiskSpec {
                    volume: "vol-a".into(),
                    path: "a.raw".into(),
                    image: "/etc/hostname".into(),
                    existing: true,
                    ..DiskSpec::default()
                }],
                ..good.clone()
            }),
            change(),
            &["already exists"],
        ),
        (
            "a huge spec",
            Some(VmSpec {
                witness: Some("y".repeat(4_096)),
                ..good.clone()
            }),
            change(),
            &["witness"],
        ),
        ("no change", Some(good), nobody, &["`change`"]),
    ];
    for (what, spec, change, words) in cases {
        let request = VmCreateRequest {
            change,
            name: "x".into(),
            spec,
            start: true,
        };
        let answer = cluster.api().await?.api.vm_create(request).await;
        refused_status(what, answer, words)?;
    }
    Ok(())
}

async fn invalid_migrations(
    cluster: &TestCluster,
    vm: &proto::admin::VmView,
) -> anyhow::Result<()> {
    let others: Vec<String> = cluster
        .local
        .nodes
        .iter()
        .map(|node| node.name.clone())
        .filter(|name| *name != vm.node)
        .collect();
    let (full, free) = (&others[0], &others[1]);
    // Drain one node, so that the large VM fills the other.
    let output = cluster.ctl(&["drain", free, "--yes"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    let big = TestVm {
        memory_mib: 448,
        ..TestVm::small("big")
    };
    ensure!(cluster.create(&big).await?.node == *full);
    let cases: [(&[&str], &[&str]); 6] = [
        (
            &["vm-a", "--to", &vm.node],
            &["E-SAMENODE", "vm-a is already on", "--to"],
        ),
        (
            &["vm-a", "--to", "n9"],
            &["E-NOTFOUND", "node n9", "did you mean n1?"],
        ),
        (
            &["vm-z", "--to", free],
            &["E-NOTFOUND", "vm-z", "did you mean vm-a?"],
        ),
        (
            &["vm-a", "--to", full],
            &["E-ROOM", full, "128", "node list"],
        ),
        (&["vm-a", "--to", free], &["E-NODE", free, "drain"]),
        (&["vm-a"], &["E-NOPLACE", "vm-a"]),
    ];
    for (arguments, words) in cases {
        let output = cluster.ctl(&[&["migrate"], arguments].concat()).await?;
        refused(&format!("migrate {arguments:?}"), &output, words)?;
    }
    let output = cluster.ctl(&["uncordon", free]).await?;
    ensure!(output.code == 0, "{}", output.err);

    // The destination lacks this VM's volume.
    let folder = tempfile::tempdir()?;
    let url = format!("dir:{}", folder.path().display());
    let output = cluster
        .ctl(&["volume", "add", "here", &url, "--nodes", &vm.node])
        .await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster
        .ctl(&[
            "vm",
            "create",
            "local",
            "--self-check",
            "--memory",
            "64",
            "--working-set",
            "8",
            "--disk",
            "here:1MiB",
        ])
        .await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster.ctl(&["migrate", "local", "--to", free]).await?;
    refused(
        "a node without the volume",
        &output,
        &["E-VOLUME", "`here`", "volume list"],
    )?;
    let output = cluster.ctl(&["vm", "stop", "local"]).await?;
    ensure!(output.code == 0, "{}", output.err);
    let output = cluster.ctl(&["migrate", "local", "--to", free]).await?;
    refused("a stopped machine", &output, &["E-STOPPED", "vm start"])?;
    ensure_undisturbed(cluster, vm).await?;

    // A second migration is refused, and the first still completes.
    let request = VmMigrateRequest {
        change: change(),
        name: "vm-a".into(),
        to: free.clone(),
        bandwidth_max_bytes_s: 16 << 20,
        ..VmMigrateRequest::default()
    };
    let first = cluster.api().await?.api.vm_migrate(request).await?;
    let id = first.into_inner().migration.context("no id")?.id;
    let output = cluster.ctl(&["migrate", "vm-a", "--to", free]).await?;
    refused(
        "a second migration",
        &output,
        &["E-MIGRATING", "already migrating", &id, "cancel"],
    )?;
    let end = cluster.wait_migration(&id).await?;
    ensure!(end.state() == MigrationState::CutOver, "{}", end.reason);
    let output = cluster.ctl(&["migration", "cancel", &id]).await?;
    refused("a cancel after the end", &output, &["E-MIGRATION", &id])?;
    let output = cluster.ctl(&["migration", "show", "m-what"]).await?;
    refused("no migration", &output, &["E-NOTFOUND", "migration list"])?;
    ensure!(cluster.wait_progress("vm-a").await?.found_at_boot == 0);
    Ok(())
}
