//! A file that is given to one VM is no image that others can use, and is read again each time.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, ensure};
use proto::admin::vm_spec::Boot;
use tests::cluster::{Setup, TestCluster};

use super::operations::contents;
use super::teams::token;

const MIB: usize = 1 << 20;
const PC: &str = "--firmware bios --memory 64 --no-start";

/// Replaces a file's contents, and keeps its time of modification, as some copy tools do.
fn refresh(file: &Path, data: &[u8]) -> anyhow::Result<()> {
    let modified = file.metadata()?.modified()?;
    std::fs::write(file, data)?;
    Ok(File::open(file)?.set_modified(modified)?)
}

async fn cd_of(cluster: &TestCluster, vm: &str) -> anyhow::Result<String> {
    match cluster.vm(vm).await?.spec.and_then(|it| it.boot) {
        Some(Boot::Disk(boot)) => boot.cdroms.into_iter().next().context("no CD"),
        other => anyhow::bail!("{vm} boots {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_file_goes_only_into_its_vm() -> anyhow::Result<()> {
    let (cluster, folder) = (
        TestCluster::start(Setup::default()).await?,
        tempfile::tempdir()?,
    );
    let (descriptor, data) = (
        folder.path().join("mail.vmdk"),
        folder.path().join("mail-flat.vmdk"),
    );
    let extent = "RW 2048 FLAT \"mail-flat.vmdk\" 0";
    let text = format!("# Disk DescriptorFile\ncreateType=\"monolithicFlat\"\n{extent}\n");
    std::fs::write(&descriptor, text)?;
    std::fs::write(&data, vec![1; MIB])?;
    let create = |vm: &str, options: &str| {
        format!(
            "vm create {vm} {PC} --image {}{options}",
            descriptor.display()
        )
    };

    cluster.does(&create("monday", "")).await?;
    ensure!(contents(&cluster, "monday").await? == [vec![1; MIB]]);
    let images = cluster.does("-o json image list").await?;
    ensure!(images.trim() == "[]", "{images}");

    refresh(&data, &vec![5; MIB])?;
    let disks = " --disk vol-a:2MiB --disk vol-a:1MiB";
    cluster.does(&create("friday", disks)).await?;
    let grown = [vec![5; MIB], vec![0; MIB]].concat();
    ensure!(contents(&cluster, "friday").await? == [grown, vec![0; MIB]]);

    // Another disk may be one that exists.
    let kept = cluster.vm("monday").await?.disks[0].path.clone();
    cluster.does("-y vm delete monday --keep-disks").await?;
    let disks = format!(" --disk vol-a:1MiB --disk vol-a:existing:{kept}");
    cluster.does(&create("both", &disks)).await?;
    ensure!(contents(&cluster, "both").await? == [vec![5; MIB], vec![1; MIB]]);
    let images = cluster.does("-o json image list").await?;
    ensure!(images.trim() == "[]", "{images}");

    let small = create("small", " --disk vol-a:512KiB");
    cluster.refuses(&small, "use a larger disk").await?;
    let linked = create("linked", " --linked");
    cluster.refuses(&linked, "image import").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_has_a_local_cd_only_through_its_own_vm() -> anyhow::Result<()> {
    let (cluster, folder) = (
        TestCluster::start(Setup::default()).await?,
        tempfile::tempdir()?,
    );
    let shop = token(&cluster, "ann --role operator --tag shop").await?;
    cluster.does("team set shop --volume vol-a").await?;
    let (file, mut cd) = (folder.path().join("answers.iso"), vec![0_u8; 64 << 10]);
    cd[32 << 10..][..7].copy_from_slice(b"\x01CD001\x01");
    std::fs::write(&file, &cd)?;
    let insert = format!("--cdrom {}", file.display());
    cluster
        .does(&format!("vm create payroll {PC} {insert}"))
        .await?;
    let name = cd_of(&cluster, "payroll").await?;

    let list = format!("{shop} image list");
    ensure!(!cluster.does(&list).await?.contains(&name));
    let create = format!("{shop} vm create mine --tag shop {PC}");
    let copy = format!("{create} --disk vol-a:1MiB:{name}");
    cluster.refuses(&copy, "there is no image").await?;
    let file_of_vm = folder.path().join("vm.yaml");
    let spec =
        format!("vcpus: 1, memory_mib: 64, tags: [shop], boot: {{disk: {{cdroms: [{name}]}}}}");
    std::fs::write(&file_of_vm, format!("{{name: mine, spec: {{{spec}}}}}"))?;
    let apply = format!("{shop} -y vm apply --no-start -f {}", file_of_vm.display());
    cluster.refuses(&apply, "there is no image").await?;

    cluster.does("vm set payroll --add-tag shop").await?;
    ensure!(cluster.does(&list).await?.contains(&name));
    cluster
        .does(&format!("{shop} vm set payroll --memory 96"))
        .await?;

    cd[60 << 10] = 1;
    refresh(&file, &cd)?;
    cluster.does(&format!("vm set payroll {insert}")).await?;
    let newer = cd_of(&cluster, "payroll").await?;
    ensure!(super::templates::image(&cluster, &newer).await? == cd);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_disk_file_is_refused() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let folder = tempfile::tempdir()?;
    let (cut, base) = (
        folder.path().join("cut.raw"),
        folder.path().join("base-flat.vmdk"),
    );
    let mut disk = vec![0; MIB];
    std::fs::write(&base, &disk)?;
    std::fs::write(folder.path().join("base-000001.vmdk"), "")?;
    // One Linux partition of 2 MiB.
    (disk[450], disk[459], disk[510], disk[511]) = (0x83, 0x10, 0x55, 0xaa);
    std::fs::write(&cut, &disk)?;
    let create = format!("vm create db {PC} --image");
    for (file, words) in [(&cut, "is truncated"), (&base, "base-000001.vmdk")] {
        for command in [create.as_str(), "image import"] {
            let line = format!("{command} {}", file.display());
            cluster.refuses(&line, words).await?;
        }
    }

    File::options().write(true).open(&cut)?.set_len(2 << 20)?;
    cluster.does(&format!("{create} {}", cut.display())).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_does_not_take_a_volume_for_a_directory() -> anyhow::Result<()> {
    let cluster = TestCluster::start(Setup::default()).await?;
    let backup = "vm backup db --to-dir vol-a";
    cluster.refuses(backup, "vol-a is a volume").await
}
