//! Machines that come from other systems.

use anyhow::ensure;
use tests::cluster::TestCluster;

use super::{files, run, setup};

const MIB: usize = 1 << 20;

/// A machine with an empty disk between two that have files.
const OVF: &str = r#"<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1">
  <References><File id="a" href="a.vmdk"/><File id="c" href="c.gz" compression="gzip"/></References>
  <DiskSection>
    <Disk diskId="a" capacity="4194304" fileRef="a" format="http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized"/>
    <Disk diskId="b" capacity="8" capacityAllocationUnits="byte * 2^20"/>
    <Disk diskId="c" capacity="4194304" fileRef="c"/>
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
async fn an_ova_becomes_a_machine_with_its_disks_and_a_bad_one_leaves_nothing() -> anyhow::Result<()>
{
    if run("qemu-img", &["--version"]).is_err() {
        proto::skip!(
            "an_ova_becomes_a_machine",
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
    let cluster = TestCluster::start(setup()).await?;
    let import = async |name: &str, how: &str| {
        cluster
            .ctl(&["vm", "import", "ova", &path(name), how])
            .await
    };

    let told = import("good.ova", "--dry-run").await?.ended(0)?;
    for line in [
        "kept     disk a.vmdk, sata\n",
        "changed  a.vmdk moves from lsilogic",
        "dropped  Floppy",
    ] {
        ensure!(told.out.contains(line), "{told:?}");
    }
    for (name, words) in [
        ("changed.ova", "c.gz: the checksum"),
        ("prying.ova", "outside the image's directory"),
    ] {
        let refused = import(name, "--no-start").await?;
        ensure!(refused.refuses_with(&[words]), "{refused:?}");
    }
    cluster
        .wait("the first disk of the bad one to go", async || {
            Ok(files(&cluster)?.is_empty().then_some(()))
        })
        .await?;

    import("good.ova", "--no-start").await?.ended(0)?;
    let disks = cluster.vm("old-shop").await?.disks;
    let sizes = disks.iter().map(|disk| disk.size_bytes / MIB as u64);
    ensure!(sizes.eq([4, 8, 4]), "{disks:?}");
    for disk in [&disks[0], &disks[2]] {
        let stored = std::fs::read(cluster.local.nfs_root().join(&disk.path))?;
        ensure!(stored == content, "{} has something else", disk.path);
    }
    Ok(())
}
