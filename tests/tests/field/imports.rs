//! Imports of VMs from other systems.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use host_util::testing::wait_until;
use tests::cluster::{Setup, TestCluster};

use super::operations::{arm_all, contents, json, running, text};
use super::{files, run};

const MIB: usize = 1 << 20;

/// A VM with an empty disk between two that have files. The last disk is larger than its image.
const OVF: &str = r#"<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1">
  <References><File id="a" href="a.vmdk"/><File id="c" href="c.gz" compression="gzip"/></References>
  <DiskSection>
    <Disk diskId="a" capacity="4194304" fileRef="a" format="http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized"/>
    <Disk diskId="b" capacity="8" capacityAllocationUnits="byte * 2^20"/>
    <Disk diskId="c" capacity="6291456" fileRef="c"/>
  </DiskSection>
  <VirtualSystem id="Old Shop"><VirtualHardwareSection>
    <Item><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
    <Item><ResourceType>6</ResourceType><InstanceID>1</InstanceID><ResourceSubType>lsilogic</ResourceSubType></Item>
    <Item><ResourceType>17</ResourceType><Parent>1</Parent><HostResource>ovf:/disk/a</HostResource></Item>
    <Item><ResourceType>17</ResourceType><Parent>1</Parent><HostResource>ovf:/disk/b</HostResource></Item>
    <Item><ResourceType>17</ResourceType><Parent>1</Parent><HostResource>ovf:/disk/c</HostResource></Item>
    <Item><ResourceType>14</ResourceType><ElementName>Floppy</ElementName></Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>"#;

/// Makes three packages: a good one, one whose last disk is not the manifest's, and one whose last disk leads to a file of this host.
const PACK: &str = r#"cd "$0"
qemu-img convert -f raw -O vmdk -o subformat=streamOptimized raw a.vmdk
gzip -1 <a.vmdk >c.gz
sha256sum --tag shop.ovf a.vmdk c.gz >shop.mf
tar -cf good.ova --format=ustar shop.ovf shop.mf a.vmdk c.gz
qemu-img create -q -f qcow2 -b "$PWD/raw" -F raw c
gzip -f c
tar -cf changed.ova shop.ovf shop.mf a.vmdk c.gz
tar -cf prying.ova --format=pax shop.ovf a.vmdk c.gz"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ova_imports_completely_or_not_at_all() -> anyhow::Result<()> {
    if run("qemu-img", &["--version"]).is_err() {
        host_util::skip!(
            "ova_imports_completely_or_not_at_all",
            "there is no qemu-img; apt-get install qemu-utils"
        );
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    let mut content: Vec<u8> = (0..MIB as u32).flat_map(u32::to_le_bytes).collect();
    content[MIB..3 * MIB].fill(0);
    std::fs::write(path("raw"), &content)?;
    std::fs::write(path("shop.ovf"), OVF)?;
    run("sh", &["-ec", PACK, &path("")])?;
    let cluster = TestCluster::start(Setup::default()).await?;
    let import = async |name: &str, how: &str| {
        cluster
            .ctl(&["vm", "import", "ova", &path(name), how])
            .await
    };

    let dry_run = import("good.ova", "--dry-run").await?.ended(0)?;
    for line in [
        "kept     disk a: a.vmdk, sata\n",
        "changed  disk a moves from lsilogic",
        "dropped  Floppy",
    ] {
        ensure!(dry_run.out.contains(line), "{dry_run:?}");
    }
    for (name, words) in [
        ("changed.ova", "c.gz: the checksum"),
        ("prying.ova", "refers to other files"),
    ] {
        let refused = import(name, "--no-start").await?;
        ensure!(refused.refuses_with(&[words]), "{refused:?}");
    }
    wait_until("the first disk of the bad one to go", async || {
        Ok(files(&cluster)?.is_empty().then_some(()))
    })
    .await?;

    import("good.ova", "--no-start").await?.ended(0)?;
    let disks = cluster.vm("old-shop").await?.disks;
    let sizes = disks.iter().map(|disk| disk.size_bytes / MIB as u64);
    ensure!(sizes.eq([4, 8, 6]), "{disks:?}");
    for disk in [&disks[0], &disks[2]] {
        let stored = std::fs::read(cluster.local.nfs_root().join(&disk.path))?;
        let (image, rest) = stored.split_at(content.len());
        ensure!(
            image == content && rest.iter().all(|byte| *byte == 0),
            "{} has something else",
            disk.path
        );
    }
    settings_are_validated_first_and_then_kept(&cluster, folder.path()).await?;
    a_packaged_cd_is_stored_once_and_inserted(&cluster, folder.path()).await
}

/// A VM that has only a CD.
const LIVE_OVF: &str = r#"<Envelope><References><File id="a" href="Live.iso"/></References>
  <VirtualSystem id="live"><VirtualHardwareSection>
    <Item><ResourceType>4</ResourceType><VirtualQuantity>128</VirtualQuantity></Item>
    <Item><ResourceType>15</ResourceType><HostResource>ovf:/file/a</HostResource></Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>"#;

async fn a_packaged_cd_is_stored_once_and_inserted(
    cluster: &TestCluster,
    folder: &Path,
) -> anyhow::Result<()> {
    let mut cd = vec![0_u8; 64 << 10];
    cd[32 << 10..][..7].copy_from_slice(b"\x01CD001\x01");
    std::fs::write(folder.join("Live.iso"), cd)?;
    std::fs::write(folder.join("live.ovf"), LIVE_OVF)?;
    let folder = folder.display().to_string();
    let package = format!("{folder}/live.ova");
    run(
        "tar",
        &["-cf", &package, "-C", &folder, "live.ovf", "Live.iso"],
    )?;
    for name in ["first", "second"] {
        let import = format!("vm import ova {package} --name {name} --no-start");
        cluster.does(&import).await?;
        let shown = cluster.does(&format!("vm show {name}")).await?;
        ensure!(shown.contains("private-live-"), "{shown}");
    }
    let images = cluster.does("image list").await?;
    let rows = images.lines().filter(|row| row.contains("private-live-"));
    ensure!(rows.count() == 1, "{images}");
    Ok(())
}

/// A `qemu-img` that never ends, and leaves its process ID in its working directory.
const ENDLESS: &str = "#!/bin/sh\necho $$ >pid\nexec sleep 600\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_import_leaves_nothing() -> anyhow::Result<()> {
    if run("qemu-img", &["--version"]).is_err() {
        host_util::skip!(
            "a_killed_import_leaves_nothing",
            "there is no qemu-img; apt-get install qemu-utils"
        );
        return Ok(());
    }
    let (folder, temporary) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let path = |name: &str| folder.path().join(name).display().to_string();
    let content: Vec<u8> = (0..MIB as u32).flat_map(u32::to_le_bytes).collect();
    std::fs::write(path("raw"), &content)?;
    std::fs::write(path("shop.ovf"), OVF)?;
    run("sh", &["-ec", PACK, &path("")])?;
    run("gzip", &["-1", &path("good.ova")])?;
    std::fs::write(path("qemu-img"), ENDLESS)?;
    std::fs::set_permissions(path("qemu-img"), PermissionsExt::from_mode(0o755))?;
    let mut cluster = TestCluster::start(Setup::nodes(3)).await?;
    let package = path("good.ova.gz");
    let line = ["vm", "import", "ova", &package, "--no-start"];
    let directory = temporary.path().display().to_string();
    let tmpdir = ("TMPDIR", directory.as_str());
    let nothing_remains = async |cluster: &TestCluster| {
        let gone = wait_until("all files to disappear", async || {
            let is_clean = files(cluster)?.is_empty() && temporary.path().read_dir()?.count() == 0;
            Ok(is_clean.then_some(()))
        });
        gone.await?;
        ensure!(cluster.vm("old-shop").await.is_err());
        anyhow::Ok(())
    };

    // The client is killed during a conversion.
    let programs = format!("{}:{}", path(""), std::env::var("PATH")?);
    let mut client = cluster.ctl_open_with(&line, &[tmpdir, ("PATH", &programs)])?;
    let converter = wait_until("a conversion", async || {
        let mut directories = temporary.path().read_dir()?.flatten();
        let pid = directories.find_map(|it| std::fs::read_to_string(it.path().join("pid")).ok());
        Ok(pid.and_then(|pid| pid.trim().parse::<u32>().ok()))
    });
    let converter = converter.await?;
    client.kill().await?;
    nothing_remains(&cluster).await?;
    let ended = wait_until("the conversion to end", async || {
        let command = std::fs::read(format!("/proc/{converter}/cmdline")).unwrap_or_default();
        Ok(command.is_empty().then_some(()))
    });
    ended.await?;

    // An import is cancelled after its first disk.
    arm_all(&cluster, "operation.after_disk=hold")?;
    let has_a_disk = |it: &serde_json::Value| it["transfer"]["uploads"][0]["complete"] == true;
    let mut client = cluster.ctl_open_with(&line, &[tmpdir])?;
    let cancelled = running(&cluster, "vm-import", has_a_disk).await?;
    client.kill().await?;
    let cancel = format!("operation cancel {}", text(&cancelled, "id"));
    cluster.does(&cancel).await?;
    nothing_remains(&cluster).await?;

    // The next run replaces a killed one, and outlives its node's daemon.
    let mut client = cluster.ctl_open_with(&line, &[tmpdir])?;
    let killed = running(&cluster, "vm-import", has_a_disk).await?;
    client.kill().await?;
    let mut client = cluster.ctl_open_with(&line, &[tmpdir])?;
    let show = format!("operation show {}", text(&killed, "id"));
    let replaced = wait_until("the killed import to be replaced", async || {
        Ok((json(&cluster, &show).await?["state"] != "running").then_some(()))
    });
    replaced.await?;
    let last = running(&cluster, "vm-import", has_a_disk).await?;
    let runner = cluster.local.index_of(text(&last, "node"))?;
    cluster.local.kill_clusterd(runner);
    arm_all(&cluster, "")?;
    cluster.local.start_node(runner)?;
    ensure!(client.wait().await?.success());
    let mut grown = content.clone();
    grown.resize(6 * MIB, 0);
    ensure!(contents(&cluster, "old-shop").await? == [content, vec![0; 8 * MIB], grown]);
    let only_its_disks = wait_until("the replaced import's files to disappear", async || {
        Ok((files(&cluster)?.len() == 3).then_some(()))
    });
    only_its_disks.await?;
    ensure!(temporary.path().read_dir()?.count() == 0);
    Ok(())
}

const CONF: &str = "name: db
memory: 128
smbios1: uuid=0a0a0a0a-1111-4222-8333-444444444444,serial=KEY-1
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,link_down=1,mtu=1400
virtio0: tank:raw,serial=DATA01,ro=1
";

/// `folder` has a disk named `raw`.
async fn settings_are_validated_first_and_then_kept(
    cluster: &TestCluster,
    folder: &Path,
) -> anyhow::Result<()> {
    let import = async |conf: &str, options: &str| {
        let file = folder.join("100.conf");
        std::fs::write(&file, conf)?;
        let line = format!(
            "vm import proxmox {} --disks {} {options}",
            file.display(),
            folder.display()
        );
        cluster
            .ctl(&line.split_whitespace().collect::<Vec<_>>())
            .await
    };
    import(CONF, "--no-start").await?.ended(0)?;
    cluster.does("vm set db --priority 7 --add-tag old").await?;
    cluster.does("vm clone db copy --no-start").await?;
    for (vm, has_identity) in [("db", true), ("copy", false)] {
        let shown = cluster.does(&format!("vm show {vm}")).await?;
        ensure!(
            shown.contains("serial DATA01, read-only")
                && shown.contains("MTU 1400, virtio, link down"),
            "{shown}"
        );
        ensure!(
            ["0a0a0a0a-1111", "KEY-1"].map(|it| shown.contains(it)) == [has_identity; 2],
            "{shown}"
        );
    }
    cluster
        .refuses("vm set db --disk-bus 0=sata", "cannot be read-only")
        .await?;
    cluster
        .refuses("vm set db --disk-serial 0=a,drive=b", "serial")
        .await?;
    cluster
        .does("vm set copy --disk-serial 0= --disk-read-only 0=false --nic-link 0=up")
        .await?;
    let shown = cluster.does("vm show copy").await?;
    ensure!(
        !["DATA01", "read-only", "link down"]
            .iter()
            .any(|it| shown.contains(it)),
        "{shown}"
    );

    let other = CONF.replace("db", "other").replace(":01,", ":02,");
    let many: String = (0..32)
        .map(|it| format!("scsi{it}: tank:missing-{it}\n"))
        .collect();
    let before = files(cluster)?.len();
    for (conf, options, words) in [
        (CONF, "--no-start", "already exists"),
        (CONF, "--no-start --name twin", "already used by db"),
        (&other, "--no-start --name Other", "Other"),
        (&other, "--no-start --volume nowhere", "nowhere"),
        (
            &other,
            "--no-start --bridge vmbr0=longer-than-a-bridge",
            "not the name of a bridge",
        ),
        (&other, "--bridge vmbr0=no-such-bridge", "--bridge OLD=NEW"),
        (&format!("{other}cores: 0"), "--no-start", "vcpus"),
        (&format!("{other}{many}"), "--no-start", "32"),
    ] {
        for mode in ["--dry-run", ""] {
            let refused = import(conf, &format!("{options} {mode}")).await?;
            ensure!(
                refused.code != 0 && refused.err.contains(words),
                "{options} {mode}: {refused:?}"
            );
        }
    }
    ensure!(files(cluster)?.len() <= before);

    let notes = "x".repeat(cluster_model::replicated::limits::NOTES_BYTES_MAX + 1);
    let tuned = format!("{other}sockets: 2\n#{notes}\nhugepages: 1024");
    let report = import(&tuned, "--no-start --dry-run").await?.ended(0)?.out;
    for line in [
        "kept     2 CPU sockets",
        "dropped  the notes, which the cluster refuses",
        "dropped  huge pages of 1 GiB",
    ] {
        ensure!(report.contains(line), "{report}");
    }

    let with_missing = format!("{other}virtio1: tank:missing");
    let report = import(&with_missing, "--no-start --dry-run")
        .await?
        .ended(0)?
        .out;
    ensure!(
        report.contains("db has the same UUID") && report.contains("unchecked disk virtio1"),
        "{report}"
    );
    let refused = import(&with_missing, "--no-start").await?;
    ensure!(
        refused.code != 0 && refused.err.contains("--skip-disk virtio1"),
        "{refused:?}"
    );
    Ok(())
}

#[tokio::test]
async fn a_dry_run_needs_neither_a_cluster_nor_the_disks() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name).display().to_string();
    std::fs::write(path("100.conf"), CONF)?;
    let (socket, conf) = (path("none.sock"), path("100.conf"));
    let line = ["-s", &socket, "vm", "import", "proxmox", &conf, "--dry-run"];
    let report = tests::ctl::run("clusterctl", &line).await?.ended(0)?.out;
    for line in [
        "kept     1 vCPU",
        "unchecked whether the cluster accepts",
        "unchecked disk virtio0",
    ] {
        ensure!(report.contains(line), "{report}");
    }
    Ok(())
}
