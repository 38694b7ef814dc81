//! Builds the test guests. This file builds the small Linux guest: Debian's kernel source and a minimal initramfs.

pub mod pc;
mod version;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};

use crate::build;

/// Debian's package with the kernel's source.
const SOURCE: &str = "/usr/src/linux-source-6.1.tar.xz";
/// The Debian packages that the build needs.
const PACKAGES: &str = "linux-source-6.1 flex bison libelf-dev bc xz-utils cpio busybox-static";

/// The preferred build location, because some disks take ten minutes to delete the 78,000 source files.
const MEMORY: &str = "/dev/shm";
/// The required free space: twice the size of the source and its build.
const BUILD_MIB: u64 = 4_096;

/// Flags of `cargo xtask guest`.
#[derive(Args)]
pub struct GuestArgs {
    /// The guest to build.
    name: Guest,
    /// Rebuild in a separate directory even if the guest is cached, to test its recipe.
    #[arg(long)]
    again: bool,
}

/// The guests that are built outside cargo.
#[derive(Clone, Copy, ValueEnum)]
enum Guest {
    /// Linux 6.1, made small, with busybox.
    Linux,
    /// The same guest with an SMP kernel, which is several times slower on a software KVM.
    LinuxSmp,
    /// For QEMU: a disk and a CD that boot by BIOS or UEFI into a Linux that checks itself.
    Pc,
    /// For QEMU: a cloud image of Debian, with systemd and cloud-init (needs root and mmdebstrap).
    Cloud,
    /// For QEMU: a small stand-in for a cloud image, with DHCP and an SSH server.
    Ssh,
    /// For QEMU: a Linux that commits to SQLite, and acknowledges each commit on its console.
    Database,
    /// The root file system of the acceptance test's hosts (needs root and mmdebstrap).
    Host,
    /// Debian 12's QEMU, unpacked next to the installed version.
    #[value(name = "qemu-7.2")]
    OldQemu,
    /// Debian's kernel NFS server, as a kernel and an initramfs for QEMU.
    Knfsd,
}

const RECIPE: &str = "tests/guests/linux";
/// The files of every build. `FOR_SMP` is appended to the first two for an SMP kernel.
const INGREDIENTS: [&str; 4] = [
    "linux-6.1-tiny.config",
    "linux-6.1-software-kvm.patch",
    "build.sh",
    "init.c",
];
const FOR_SMP: [&str; 2] = ["linux-6.1-smp.config", "linux-6.1-smp.patch"];

/// Builds a guest and prints the paths of its files.
pub fn run(args: &GuestArgs) -> anyhow::Result<()> {
    let cache = if args.again {
        let again = build::target_dir().join("guest-again");
        let _ = std::fs::remove_dir_all(&again);
        again
    } else {
        cache()
    };
    let folder = match args.name {
        Guest::Linux => linux(&cache, "linux", &[]),
        Guest::LinuxSmp => linux(&cache, "linux-smp", &FOR_SMP),
        Guest::Pc => pc::WORKER.folder(&cache),
        Guest::Cloud => pc::CLOUD.folder(&cache),
        Guest::Ssh => pc::SSH.folder(&cache),
        Guest::Database => pc::DATABASE.folder(&cache),
        Guest::Host => pc::HOST.folder(&cache),
        Guest::OldQemu => pc::OLD_QEMU.folder(&cache),
        Guest::Knfsd => pc::KNFSD.folder(&cache),
    }?;
    for file in std::fs::read_dir(folder)? {
        println!("{}", file?.path().display());
    }
    Ok(())
}

/// The directory of the default Linux guest, which is built on first use.
pub fn folder() -> anyhow::Result<PathBuf> {
    linux(&cache(), "linux", &[])
}

/// The directory of the cloud image, which is built on first use.
pub fn cloud_folder() -> anyhow::Result<PathBuf> {
    pc::CLOUD.folder(&cache())
}

/// The directory of the QEMU guest, which is built on first use.
pub fn pc_folder() -> anyhow::Result<PathBuf> {
    pc::WORKER.folder(&cache())
}

/// The directory of the guest with an SSH server, which is built on first use.
pub fn ssh_folder() -> anyhow::Result<PathBuf> {
    pc::SSH.folder(&cache())
}

/// Returns `BATON_CACHE`, or `baton` in the user's cache directory.
pub fn cache() -> PathBuf {
    if let Some(path) = std::env::var_os("BATON_CACHE") {
        return PathBuf::from(path);
    }
    let base = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache")))
        .unwrap_or_else(std::env::temp_dir);
    base.join("baton")
}

/// Name and text of every file that the guest is built from.
fn ingredients(additions: &[&str]) -> anyhow::Result<Vec<(&'static str, Vec<u8>)>> {
    let recipe = build::root().join(RECIPE);
    let read = |file: &str| {
        let path = recipe.join(file);
        std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut files = Vec::new();
    for file in INGREDIENTS {
        files.push((file, read(file)?));
    }
    for ((_, text), more) in files.iter_mut().zip(additions) {
        text.extend(read(more)?);
    }
    Ok(files)
}

/// The kernel and the initramfs, built unless the cache has them from the very same recipe.
fn linux(cache: &Path, kind: &str, additions: &[&str]) -> anyhow::Result<PathBuf> {
    let ingredients = ingredients(additions)?;
    let texts: Vec<u8> = ingredients
        .iter()
        .flat_map(|(_, text)| text)
        .copied()
        .collect();
    let folder = cache.join(format!("{kind}-6.1-{:016x}", version::of(&texts)));
    // Tests ask for the guest concurrently, and all builds share one directory.
    std::fs::create_dir_all(cache)?;
    let lock = std::fs::File::create(cache.join("linux.lock"))?;
    lock.lock()?;
    if folder.join("vmlinux").exists() && folder.join("initramfs.cpio").exists() {
        return Ok(folder);
    }
    ensure!(
        Path::new(SOURCE).exists() && Path::new("/bin/busybox").exists(),
        "the Linux guest is built from Debian packages that are not installed; try: apt-get install {PACKAGES}"
    );
    let work = if has_space(MEMORY) {
        // A fixed name per user lets the next build remove the files of a killed one.
        Path::new(MEMORY).join(format!("baton-guest.{}", own_uid()?))
    } else {
        folder.with_extension("work")
    };
    let _ = std::fs::remove_dir_all(&work);
    // This fails if another user has created the directory.
    std::fs::create_dir(&work).with_context(|| format!("cannot create {}", work.display()))?;
    let recipe = work.join("recipe");
    std::fs::create_dir(&recipe)?;
    for (file, text) in &ingredients {
        std::fs::write(recipe.join(file), text)?;
    }
    let script = recipe.join("build.sh");
    eprintln!(
        "building the Linux guest in {} (takes a few minutes, once)",
        work.display()
    );
    let status = Command::new("sh")
        .arg(&script)
        .args([SOURCE.as_ref(), work.as_os_str()])
        .current_dir(&recipe)
        .status()
        .with_context(|| format!("cannot run {}", script.display()))?;
    if !status.success() {
        let _ = std::fs::remove_dir_all(&work);
        bail!(
            "building the Linux guest failed ({status}); install its requirements: apt-get install {PACKAGES}"
        );
    }
    std::fs::create_dir_all(&folder)?;
    for file in ["initramfs.cpio", "vmlinux"] {
        // Copy and then rename, because `work` may be on another file system.
        let coming = folder.join(format!("{file}.new"));
        std::fs::copy(work.join(file), &coming)?;
        std::fs::rename(coming, folder.join(file))?;
    }
    std::fs::remove_dir_all(&work)?;
    Ok(folder)
}

fn own_uid() -> anyhow::Result<u32> {
    use std::os::unix::fs::MetadataExt;
    Ok(std::fs::metadata("/proc/self")?.uid())
}

/// Whether a source tree can be unpacked and built there.
fn has_space(folder: &str) -> bool {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let runs_programs = mounts
        .lines()
        .map(|line| line.split([' ', ',']).collect::<Vec<_>>())
        .any(|mount| mount.get(1) == Some(&folder) && !mount.contains(&"noexec"));
    let free = Command::new("df")
        .args(["--output=avail", "-BM", folder])
        .output();
    let free_mib = free.ok().and_then(|free| {
        let text = String::from_utf8(free.stdout).ok()?;
        text.lines().nth(1)?.trim().strip_suffix('M')?.parse().ok()
    });
    runs_programs && free_mib.unwrap_or(0u64) >= BUILD_MIB
}
