//! File-level restore from ext4, NTFS and XFS on LVM, with the real libguestfs appliance.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use host_util::testing::wait_until;
use tests::cluster::{Leases, Setup, TestCluster};

use super::operations::json;
use super::teams::token;

/// Partition 4 is damaged afterwards.
const LAYOUT: &str = r#"run
part-init /dev/sda gpt
part-add /dev/sda p 2048 65535
part-add /dev/sda p 65536 131071
part-add /dev/sda p 131072 819199
part-add /dev/sda p 819200 835583
mkfs ext4 /dev/sda1 label:root
mkfs ntfs /dev/sda2 label:Windows
mkfs ext4 /dev/sda4 blocksize:1024
pvcreate /dev/sda3
vgcreate vg /dev/sda3
lvcreate data vg 320
mkfs xfs /dev/vg/data
mount /dev/sda1 /
mkdir /many
fill-dir /many 600
mkdir /etc
write /etc/passwd guest
write /same ext4
write "/odd\x0a\xff!|" odd
touch /empty
ln-s ../../../../etc/passwd /escape
mkfifo 0600 /pipe
umount /
mount /dev/sda2 /
mkdir /Users
write /Users/Bericht-ü.txt ntfs
umount /
mount /dev/vg/data /
write /same xfs
upload LARGE /large
"#;

fn build_disk(disk: &Path, large: &Path) -> anyhow::Result<()> {
    std::fs::File::create(disk)?.set_len(420 << 20)?;
    let script = disk.with_extension("fish");
    std::fs::write(&script, LAYOUT.replace("LARGE", &large.to_string_lossy()))?;
    let built = Command::new("guestfish")
        .env("LIBGUESTFS_BACKEND", "direct")
        .env("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg")
        .args(["--format=raw", "-a"])
        .args([disk, Path::new("-f"), &script])
        .output()?;
    ensure!(built.status.success(), "{built:?}");
    // The group descriptors follow the superblock.
    let disk = std::fs::File::options().write(true).open(disk)?;
    Ok(disk.write_all_at(&[0xff; 1024], 819_200 * 512 + 2048)?)
}

/// Lists the file systems. The appliance may start more slowly than the harness allows for a command.
async fn open(cluster: &TestCluster, backup: &str) -> anyhow::Result<String> {
    let command = cluster.ctl_open(&["backup", "files", backup, "--volume", "vol-a"])?;
    let output = command.wait_with_output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier: starts the libguestfs appliance three times"]
async fn files_are_restored_from_each_file_system() -> anyhow::Result<()> {
    if Command::new("guestfish").arg("--version").output().is_err() {
        let test = "files_are_restored_from_each_file_system";
        host_util::skip!(test, "guestfish is not installed");
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let [disk, large, saved] = ["disk.raw", "large", "saved"].map(|it| folder.path().join(it));
    let pattern: Vec<u8> = (0..3_500_001_u32).map(|at| (at % 251) as u8).collect();
    std::fs::write(&large, &pattern)?;
    build_disk(&disk, &large)?;
    let mut cluster = TestCluster::start(Setup::new(3, Leases::Short)).await?;
    let image = format!("--image {} --firmware bios", disk.display());
    (cluster.does(&format!("vm create db {image} --memory 64 --tag prod"))).await?;
    cluster.does("-y vm stop db --force").await?;
    json(&cluster, "vm backup db --to-volume vol-a").await?;
    let backup = json(&cluster, "vm backup db --to-volume vol-a").await?;
    let backup = backup["name"].as_str().context("a name")?;
    let files = |rest: &str| format!("backup files {backup} --volume vol-a {rest}");
    let extract = |rest: &str| format!("backup extract {backup} --volume vol-a {rest}");

    let listed = open(&cluster, backup).await?;
    for word in ["ext4", "ntfs", "xfs", "/dev/vg/data", "Windows"] {
        ensure!(listed.contains(word), "{listed}");
    }
    for (path, contents) in [
        ("C:\\Users\\Bericht-ü.txt", "ntfs"),
        ("/same --file-system /dev/vg/data", "xfs"),
        ("/same --file-system root", "ext4"),
        ("/odd%0A%FF!| --file-system root", "odd"),
        ("/empty --file-system root", ""),
        ("/escape --file-system root", "guest"),
    ] {
        let found = cluster.does(&extract(&format!("{path} --to -"))).await?;
        ensure!(found == contents, "{path}: {found}");
    }
    let root = cluster.does(&files("--file-system root")).await?;
    ensure!(root.contains("odd%0A%FF!|"), "{root}");
    let many = json(&cluster, &files("/many --file-system root")).await?;
    ensure!(many["entries"].as_array().map(Vec::len) == Some(600));
    let save_large = extract(&format!("/large --to {}", saved.display()));
    cluster.does(&save_large).await?;
    ensure!(std::fs::read(&saved)? == pattern);
    cluster.refuses(&save_large, "already exists").await?;

    let other_team = token(&cluster, "ann --role operator --tag test").await?;
    let viewer = token(&cluster, "vic --role viewer").await?;
    for (rest, refusal) in [
        ("/etc/../../x", "must not contain `..`"),
        ("/same", "choose one of /dev/sda1, /dev/vg/data"),
        ("/none --file-system root", "does not exist"),
        ("/pipe --file-system root", "not a regular file"),
        ("/etc --file-system root", "not a regular file"),
        ("/x --file-system /dev/sdb", "no file system /dev/sdb"),
        ("/x --file-system /dev/sda4", "cannot mount /dev/sda4"),
        (&format!("/large {other_team}"), "there is no backup"),
        (&format!("/large {viewer}"), "operator"),
    ] {
        let line = extract(&format!("{rest} --to -"));
        cluster.refuses(&line, refusal).await?;
    }

    // The appliance ends with its host, and another node takes over.
    cluster.local.kill_node(0);
    let read = extract("/etc/passwd --file-system root --to -");
    let served = wait_until("a quorum", async || Ok(cluster.does("vm list").await.ok()));
    served.await?;
    open(&cluster, backup).await?;
    ensure!(cluster.does(&read).await? == "guest");
    let verify = format!("backup verify {backup} --volume vol-a");
    cluster.does(&verify).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_is_served_from_a_damaged_chain() -> anyhow::Result<()> {
    let (cluster, folder) = (
        TestCluster::start(Setup::nodes(1)).await?,
        tempfile::tempdir()?,
    );
    let (disk, volume) = (folder.path().join("disk.raw"), folder.path().join("volume"));
    std::fs::write(&disk, vec![7; 4 << 20])?;
    std::fs::create_dir(&volume)?;
    let (image, url) = (disk.display(), volume.display());
    for line in [
        format!("vm create db --image {image} --firmware bios --memory 64 --no-start"),
        format!("volume add backups dir:{url} --nodes n1"),
    ] {
        cluster.does(&line).await?;
    }
    let back_up = "vm backup db --to-volume backups";
    let full = json(&cluster, back_up).await?;
    let backup = json(&cluster, back_up).await?;
    let (full, backup) = full["name"]
        .as_str()
        .zip(backup["name"].as_str())
        .context("names")?;

    let pattern = format!("{full}*.qcow2");
    let found = Command::new("find")
        .arg(&volume)
        .args(["-name", &pattern])
        .output()?;
    let file = std::fs::File::options()
        .write(true)
        .open(String::from_utf8(found.stdout)?.trim())?;
    file.write_all_at(b"X", 2_000_000)?;
    let extract = format!("backup extract {backup} --volume backups /etc/passwd --to -");
    cluster.refuses(&extract, "damaged backup").await
}
