//! Builds the images for QEMU tests from Debian packages, with the scripts in `tests/guests/pc`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use super::version;
use crate::build;

const RECIPES: &str = "tests/guests/pc";

/// The instructions for building one cached artifact.
pub struct Recipe {
    /// The prefix of the cache directory.
    name: &'static str,
    /// A script that runs in an empty directory and writes its results to `out`.
    script: &'static str,
    /// The other recipe files that affect the result.
    ingredients: &'static [&'static str],
}

/// A disk and a CD with a Linux that checks itself.
pub const WORKER: Recipe = Recipe {
    name: "pc",
    script: "worker.sh",
    ingredients: &["common.sh", "init", "shutdown", "worker.c"],
};

/// The root file system of the acceptance test's hosts.
pub const HOST: Recipe = Recipe {
    name: "host",
    script: "host.sh",
    ingredients: &[],
};

/// A cloud image of Debian.
pub const CLOUD: Recipe = Recipe {
    name: "cloud",
    script: "cloud.sh",
    ingredients: &["common.sh"],
};

/// A small stand-in for a cloud image, with DHCP and an SSH server.
pub const SSH: Recipe = Recipe {
    name: "ssh",
    script: "ssh.sh",
    ingredients: &["common.sh", "ssh-init"],
};

/// A Linux that commits to SQLite.
pub const DATABASE: Recipe = Recipe {
    name: "database",
    script: "database.sh",
    ingredients: &["common.sh", "database-init", "ledger.c"],
};

/// Debian's kernel NFS server.
pub const KNFSD: Recipe = Recipe {
    name: "knfsd",
    script: "knfsd.sh",
    ingredients: &["common.sh", "knfsd-init"],
};

/// The kernel and initramfs of an emulated KVM host.
pub const KVM_HOST: Recipe = Recipe {
    name: "kvm-host",
    script: "kvm-host.sh",
    ingredients: &["common.sh", "kvm-host-init"],
};

/// QEMU 7.2.
pub const OLD_QEMU: Recipe = Recipe {
    name: "qemu-7.2",
    script: "qemu-7.2.sh",
    ingredients: &["common.sh"],
};

impl Recipe {
    /// Returns the directory with the results, and builds them unless this version of the recipe is cached.
    pub fn folder(&self, cache: &Path) -> anyhow::Result<PathBuf> {
        let recipes = build::root().join(RECIPES);
        let mut texts = Vec::new();
        for file in self.ingredients.iter().chain([&self.script]) {
            let path = recipes.join(file);
            let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()));
            texts.extend(text?);
        }
        let name = format!("{}-{:016x}", self.name, version::of(&texts));
        let folder = cache.join(&name);
        if folder.exists() {
            return Ok(folder);
        }
        let work = cache.join(format!("{name}.{}", std::process::id()));
        fs::create_dir_all(&work).with_context(|| format!("cannot create {}", work.display()))?;
        eprintln!("building {} (once)", folder.display());
        let made = run(&recipes.join(self.script), &work)
            .and_then(|()| Ok(fs::rename(work.join("out"), &folder)?));
        fs::remove_dir_all(&work)?;
        // A concurrent test may have built the same directory first.
        if !folder.exists() {
            made?;
        }
        Ok(folder)
    }
}

fn run(script: &Path, work: &Path) -> anyhow::Result<()> {
    let output = Command::new("sh")
        .arg(script)
        .current_dir(work)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", script.display()))?;
    ensure!(
        output.status.success(),
        "{} failed; it needs Debian 12, fresh lists (apt-get update) and what .ci/packages installs:\n{}",
        script.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}
