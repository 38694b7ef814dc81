//! Input as users type and save it: spellings, encodings, files with several VMs, control characters and limits.

use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;
use tests::cluster::{Setup, TestCluster};
use tests::ctl::run;

/// Runs a program of ours with 1 GB of address space, and returns its exit code and its messages.
fn run_limited(line: &str) -> anyhow::Result<(Option<i32>, String)> {
    let (name, arguments) = line.split_once(' ').context("arguments")?;
    let output = Command::new("sh")
        .args(["-c", "ulimit -v 1000000 && exec \"$@\" </dev/zero", "sh"])
        .arg(tests::storage_bench::program(name)?)
        .args(arguments.split(' '))
        .env("XDG_CONFIG_HOME", "/nonexistent")
        .output()?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

fn vm(name: &str, vcpus: u32) -> String {
    let rest = "memory_mib: 64, boot: {self-check: {working_set_mib: 8}}";
    format!("---\nname: {name}\nspec: {{vcpus: {vcpus}, {rest}}}\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_is_accepted_or_changes_nothing() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    spellings(&cluster).await?;
    several_vms(&cluster).await?;
    control_characters(&cluster).await?;
    limits(&cluster)
}

async fn spellings(cluster: &TestCluster) -> anyhow::Result<()> {
    let options = "--memory 100MB --disk vol-a:1.1M --nic x,00-15-5D-AB-CD-EF --no-start";
    cluster
        .does(&format!("vm create a --self-check {options}"))
        .await?;
    let spec = cluster.vm("a").await?.spec.context("a spec")?;
    ensure!(spec.memory_mib == 96 && spec.disks[0].size_bytes == 1_153_536);
    ensure!(spec.nics[0].mac == "00:15:5d:ab:cd:ef");
    cluster.does("vm set a --remove-nic 00155DABCDEF").await?;
    cluster
        .does("token create ada --role viewer --ttl 2w")
        .await?;
    cluster
        .refuses("vm create Web_01 --self-check", "did you mean web-01?")
        .await?;
    let nfs = cluster.ip("nfs");
    let url = format!("nfs://{nfs}");
    cluster
        .refuses(&format!("volume add b {nfs}:/other"), &url)
        .await
}

async fn several_vms(cluster: &TestCluster) -> anyhow::Result<()> {
    let file = cluster.local.plan.folder.join("vms.yaml");
    // As `>` writes in Windows PowerShell.
    let apply = |text: String| {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, bytes).map(|()| format!("vm apply -f {} --no-start", file.display()))
    };
    let line = apply(vm("b", 1) + &vm("c", 1))? + " --request-id once -o json";
    let created: Value = serde_json::from_str(&cluster.does(&line).await?)?;
    ensure!(
        created[1]["name"] == "c" && created[1]["created"] == true,
        "{created}"
    );

    let line = apply(vm("b", 2) + &vm("d", 1) + &vm("c", 0))?;
    cluster
        .refuses(&line, "nothing was changed, because c")
        .await?;
    cluster
        .refuses(&apply(vm("b", 2) + &vm("''", 1))?, "needs a name")
        .await?;
    let line = apply(vm("Web_01", 1))? + " --dry-run";
    cluster.refuses(&line, "did you mean web-01?").await?;
    cluster.refuses("vm show d", "E-NOTFOUND").await?;
    ensure!(cluster.vm("b").await?.spec.is_some_and(|it| it.vcpus == 1));

    let line = apply(vm("c", 2))? + " -o json";
    let changes: Value = serde_json::from_str(&cluster.does(&line).await?)?;
    ensure!(changes[0]["to"] == "2", "{changes}");
    Ok(())
}

async fn control_characters(cluster: &TestCluster) -> anyhow::Result<()> {
    let forged = "/k\x1b[31m\u{9b}\x07";
    for line in [
        format!("vm create k --no-start --kernel {forged}"),
        format!("vm create k --self-check --no-start --witness {forged}"),
        format!("vm create k --no-start --disk vol-a:1MiB:{forged}"),
    ] {
        cluster.refuses(&line, "control character").await?;
    }
    for arguments in [
        &["vm", "show", forged][..],
        &["vm", "show", forged, "-o", "json"],
        &["vm", "apply", "-f", forged],
        &["vm", "create", "k", "--memory", forged],
    ] {
        let response = cluster.ctl(arguments).await?;
        ensure!(response.err.contains("/k"), "{response:?}");
        ensure!(
            !response.err.contains(['\x1b', '\u{9b}', '\x07']),
            "{response:?}"
        );
    }
    Ok(())
}

fn limits(cluster: &TestCluster) -> anyhow::Result<()> {
    let sparse = tempfile::NamedTempFile::new()?;
    sparse.as_file().set_len(3 << 30)?;
    let sparse = sparse.path().display().to_string();
    let socket = cluster.local.nodes[0].folder.join("clusterd.sock");
    let clusterctl = format!("clusterctl -s {}", socket.display());
    let mut lines = vec![
        format!("{clusterctl} vm restore {sparse}"),
        format!("{clusterctl} vm apply -f -"),
    ];
    for file in ["/dev/zero", &sparse] {
        lines.extend([
            format!("{clusterctl} vm apply -f {file}"),
            format!("{clusterctl} vm create x --ssh-key {file}"),
            format!("{clusterctl} vm create x --user-data {file}"),
            format!("{clusterctl} cluster trust add x --ca-file {file}"),
            format!("{clusterctl} status --token-file {file}"),
            format!("clusterctl plan --from {file}"),
            format!("clusterd --config {file} check-config"),
            format!("storage-broker backups dir:/nonexistent --tls-ca {file}"),
        ]);
    }
    for line in lines {
        let (code, message) = run_limited(&line)?;
        ensure!(
            code.is_some() && message.contains("larger than"),
            "{line}: {message}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn check_config_reads_utf16_and_checks_qemu() -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let text = "\u{feff}name = 'n1'\r\nmemory-mib = '2Gi'\r\n".encode_utf16();
    std::fs::write(&file, Vec::from_iter(text.flat_map(u16::to_le_bytes)))?;
    let path = file.path().display().to_string();
    let check = async |qemu| {
        run(
            "clusterd",
            &["--config", &path, "--qemu", qemu, "check-config"],
        )
        .await
    };
    ensure!(check("sh").await?.ended(0)?.out.contains("2048 MiB"));
    for missing in ["/nonexistent/qemu", "qemu-nonexistent"] {
        let response = check(missing).await?.ended(78)?;
        ensure!(response.err.contains(missing), "{response:?}");
    }
    Ok(())
}
