//! Lays out the files of each package as they will be installed, next to the packaging tools' input.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::{CLIENT, NODE, VERSION};
use crate::build;

/// The node's programs and the titles of their manual pages.
const NODE_PROGRAMS: [(&str, &str); 3] = [
    ("clusterd", "Baton node daemon"),
    ("vmm", "Baton virtual machine monitor"),
    ("storage-broker", "Baton storage broker"),
];

/// Each shell's completion file, below `/usr/share`. Debian and Fedora differ for zsh.
const COMPLETIONS: [(&str, &str); 4] = [
    ("bash", "bash-completion/completions/clusterctl"),
    ("fish", "fish/vendor_completions.d/clusterctl.fish"),
    ("zsh", "zsh/vendor-completions/_clusterctl"),
    ("zsh", "zsh/site-functions/_clusterctl"),
];

/// Fills the empty directory `stage`.
pub fn fill(stage: &Path, programs: &Path, revision: u32) -> anyhow::Result<()> {
    client(&stage.join(CLIENT), programs)?;
    node(&stage.join(NODE), programs)?;
    for name in [CLIENT, NODE] {
        let share = stage.join(name).join("usr/share");
        write(&share.join("doc").join(name).join("LICENSE"), &copyright()?)?;
        build::run(Command::new("gzip").arg("-9nr").arg(share.join("man")))?;
    }
    let manifest = fs::read_to_string(build::root().join("deploy/package/packages.toml"))?
        .replace("@VERSION@", VERSION)
        .replace("@REVISION@", &revision.to_string());
    write(&stage.join("Cargo.toml"), &manifest)?;
    write(&stage.join("changelog"), &changelog(revision)?)?;
    copy("deploy/package/debian", &stage.join("debian"))
}

fn client(tree: &Path, programs: &Path) -> anyhow::Result<()> {
    let clusterctl = program(tree, programs, "clusterctl")?;
    let share = tree.join("usr/share");
    build::run(
        Command::new(&clusterctl)
            .arg("man")
            .arg(share.join("man/man1")),
    )?;
    for (shell, path) in COMPLETIONS {
        let script = build::output(Command::new(&clusterctl).args(["completion", shell]))?;
        write(&share.join(path), &script)?;
    }
    copy(
        "deploy/package/baton-client.lintian-overrides",
        &share.join("lintian/overrides/baton-client"),
    )
}

fn node(tree: &Path, programs: &Path) -> anyhow::Result<()> {
    for (name, title) in NODE_PROGRAMS {
        let page = build::output(
            Command::new("help2man")
                .args([
                    "--no-info",
                    "--section=8",
                    "--locale=C.UTF-8",
                    "--name",
                    title,
                ])
                .args(["--version-string", VERSION])
                .arg(program(tree, programs, name)?),
        )?;
        write(&tree.join(format!("usr/share/man/man8/{name}.8")), &page)?;
    }
    for (source, destination) in [
        ("deploy/clusterd.toml", "etc/baton/clusterd.toml"),
        (
            "deploy/package/baton-node.lintian-overrides",
            "usr/share/lintian/overrides/baton-node",
        ),
        ("deploy/systemd", "usr/lib/systemd/system"),
        (
            "deploy/package/package-hook",
            "usr/libexec/baton/package-hook",
        ),
        ("deploy/monitoring", "usr/share/doc/baton/deploy/monitoring"),
        (
            "clusterd/console/dist/third-party-licenses.txt",
            "usr/share/doc/baton/clusterd/console/dist/third-party-licenses.txt",
        ),
        ("docs", "usr/share/doc/baton/docs"),
        ("ARCHITECTURE.md", "usr/share/doc/baton/ARCHITECTURE.md"),
        ("CONTRIBUTING.md", "usr/share/doc/baton/CONTRIBUTING.md"),
        ("SECURITY.md", "usr/share/doc/baton/SECURITY.md"),
        ("README.md", "usr/share/doc/baton/README.md"),
        ("CHANGELOG.md", "usr/share/doc/baton/CHANGELOG.md"),
        (
            "deploy/clusterd.toml",
            "usr/share/doc/baton/examples/clusterd.toml",
        ),
    ] {
        copy(source, &tree.join(destination))?;
    }
    Ok(())
}

/// Installs a stripped copy of a program. All programs share one directory, which is how they find each other.
fn program(tree: &Path, programs: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let source = programs.join(name);
    ensure!(source.is_file(), "{} does not exist", source.display());
    let installed = tree.join("usr/bin").join(name);
    create_parent(&installed)?;
    build::run(Command::new("strip").arg(source).arg("-o").arg(&installed))?;
    Ok(installed)
}

fn copyright() -> anyhow::Result<String> {
    let mit = fs::read_to_string(build::root().join("LICENSE-MIT"))?;
    Ok(format!(
        "Baton is available under the MIT License or, at your option, the Apache\n\
         License 2.0 (on Debian: /usr/share/common-licenses/Apache-2.0).\n\n{mit}"
    ))
}

/// Debian requires a changelog in its own format.
fn changelog(revision: u32) -> anyhow::Result<String> {
    let date = build::output(Command::new("date").arg("-uR"))?;
    Ok(format!(
        "baton ({VERSION}-{revision}) unstable; urgency=medium\n\n  \
         * See /usr/share/doc/baton/CHANGELOG.md.\n\n \
         -- The Baton developers <maintainers@baton.example>  {date}"
    ))
}

/// Copies a file or directory of the repository.
fn copy(source: &str, destination: &Path) -> anyhow::Result<()> {
    create_parent(destination)?;
    let source = build::root().join(source);
    build::run(Command::new("cp").arg("-RT").arg(source).arg(destination))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    create_parent(path)?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn create_parent(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)
}
