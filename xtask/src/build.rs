//! Builds Baton's programs and runs commands.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};

/// The programs that make up an installed Baton.
pub const PROGRAMS: [&str; 4] = ["clusterd", "vmm", "storage-broker", "clusterctl"];

/// The flags that select the programs' packages.
pub const PACKAGES: [&str; 4] = ["-pcli", "-pclusterd", "-pstorage-broker", "-pvmm"];

/// The root of the workspace.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("."))
}

/// Returns Cargo's target directory. The path is absolute, because child processes run in other directories.
pub fn target_dir() -> PathBuf {
    let here = std::env::current_dir().unwrap_or_else(|_| root().into());
    target_below(std::env::var_os(TARGET_DIR), &here)
}

const TARGET_DIR: &str = "CARGO_TARGET_DIR";

/// Resolves a relative target directory against the working directory, as Cargo does.
fn target_below(named: Option<OsString>, here: &Path) -> PathBuf {
    match named.filter(|named| !named.is_empty()) {
        Some(named) => here.join(named),
        None => root().join("target"),
    }
}

/// Returns a Cargo command without this package's variables. Build scripts such as ring's watch them, so they would
/// cause a rebuild whenever Cargo is run from elsewhere.
pub fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // The working directory changes, but the target directory must not.
    command.current_dir(root()).env(TARGET_DIR, target_dir());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs a command and returns its standard output, or fails when the command fails.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {command:?}"))?;
    let status = output.status;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command to its end and fails when it fails.
pub fn run(command: &mut Command) -> anyhow::Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot start {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}

/// Runs test guests in user mode, without KVM; see `host_util::guests`.
pub const USER_MODE: &str = "BATON_USER_MODE";

/// Checks that this user can open /dev/kvm. The error explains the fix.
pub fn kvm() -> anyhow::Result<()> {
    use std::io::ErrorKind;
    match std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/kvm")
    {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(
            "permission denied for /dev/kvm: add yourself to its group (sudo usermod -aG kvm $USER, then log in again)"
        ),
        Err(error) => bail!(
            "/dev/kvm cannot be opened ({error}): enable virtualization in the firmware and load kvm_intel or kvm_amd; \
             in a VM, enable nested virtualization"
        ),
    }
}

/// Selects the features of the whole workspace, including its tests, so that no dependency is built twice. There are no
/// examples, but requesting them makes Cargo include dev-dependencies in the feature resolution.
pub const SAME_FEATURES: [&str; 2] = ["--workspace", "--examples"];

/// A Cargo profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The tests' build, with assertions and little optimization.
    Dev,
    /// The build that is packaged.
    Release,
}

impl Profile {
    /// The directory of the profile's programs.
    pub fn folder(self) -> PathBuf {
        target_dir().join(match self {
            Profile::Dev => "debug",
            Profile::Release => "release",
        })
    }
}

/// Builds the named programs, and returns their directory.
pub fn programs(profile: Profile, names: &[&str]) -> anyhow::Result<PathBuf> {
    let mut command = cargo();
    command.arg("build").args(SAME_FEATURES);
    if profile == Profile::Release {
        command.arg("--release");
    }
    for name in names {
        command.args(["--bin", name]);
    }
    if names.iter().any(|name| is_long(name)) {
        command.args(["--features", LONG]);
    }
    run(&mut command)?;
    Ok(profile.folder())
}

/// The feature that enables benchmarks and soak tests.
pub const LONG: &str = "tests/long";

fn is_long(program: &str) -> bool {
    matches!(program, "bench" | "soak")
}

/// Builds Baton's programs and `starter`.
pub fn installed_and(profile: Profile, starter: &str) -> anyhow::Result<PathBuf> {
    let names: Vec<&str> = PROGRAMS.into_iter().chain([starter]).collect();
    programs(profile, &names)
}

/// Returns the directory of the programs that test clusters run.
pub fn tested_programs() -> std::io::Result<PathBuf> {
    std::env::var_os("BATON_PROGRAMS").map_or(Ok(Profile::Dev.folder()), std::path::absolute)
}

/// Builds the named programs, and returns [`tested_programs`].
pub fn for_clusters(names: &[&str]) -> anyhow::Result<PathBuf> {
    programs(Profile::Dev, names)?;
    Ok(tested_programs()?)
}

/// Returns the command that builds all programs and tests.
pub fn everything() -> Command {
    let mut command = cargo();
    // `--all-targets` would also build test harnesses for programs that have no tests.
    command.args(["build", "--workspace", "--lib", "--bins", "--tests"]);
    command
}

/// Writes the build's output to disk. Otherwise a cluster that starts next waits for it in every Raft commit.
pub fn write_back() {
    // This only saves time later, so a failure does not matter.
    let _ = Command::new("sync").arg("-f").arg(target_dir()).status();
}

/// Builds the programs together, and installs them. `cargo install` would compile their dependencies once for each.
pub fn install(to: Option<PathBuf>) -> anyhow::Result<()> {
    let cargo_home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo_home = cargo_home.or_else(|| Some(std::env::home_dir()?.join(".cargo")));
    let to = to.or(cargo_home.map(|home| home.join("bin")));
    let to = to.context("there is no home directory; pass --to DIR")?;
    std::fs::create_dir_all(&to).with_context(|| format!("cannot create {}", to.display()))?;
    run(cargo()
        .args(["build", "--locked", "--release"])
        .args(PACKAGES))?;
    // install(1) replaces a file instead of writing into it, so a running program does not prevent it.
    let built = PROGRAMS.map(|name| Profile::Release.folder().join(name));
    run(Command::new("install").args(built).arg(&to))?;
    println!("installed {} in {}", PROGRAMS.join(", "), to.display());
    Ok(())
}

/// Builds a test binary with extra features. Returns its path, because the default build has one of the same name.
pub fn test_with(suite: &str, features: &str) -> anyhow::Result<PathBuf> {
    let built = cargo()
        .arg("build")
        .args(SAME_FEATURES)
        .args(["--test", suite, "--features", features])
        .args(["--message-format", "json"])
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    ensure!(built.status.success(), "{suite} cannot be built");
    let value = String::from_utf8_lossy(&built.stdout);
    let mut messages = value
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter(|message| message["target"]["name"] == suite);
    let program = messages.find_map(|message| Some(message["executable"].as_str()?.into()));
    program.with_context(|| format!("cargo reported no executable for {suite}"))
}

/// Runs Clippy on everything, including the code behind features.
pub fn lints() -> anyhow::Result<()> {
    run(cargo()
        .args([
            "clippy",
            "--quiet",
            "--workspace",
            "--lib",
            "--bins",
            "--tests",
        ])
        .args([
            "--features",
            LONG,
            "--features",
            "vmm/rdma",
            "--",
            "-D",
            "warnings",
        ]))
}

/// Checks the dependencies' bans, licenses and sources, and both lock files.
pub fn dependencies() -> anyhow::Result<()> {
    run(cargo()
        .args(["deny", "--log-level", "error", "check"])
        .args(["bans", "licenses", "sources"]))?;
    // The fuzz programs are a separate workspace, whose lock file is updated manually.
    let bins = root().join("tests/fuzz/bins/Cargo.toml");
    run(cargo()
        .args([
            "metadata",
            "--locked",
            "--format-version",
            "1",
            "--manifest-path",
        ])
        .arg(bins)
        .stdout(Stdio::null()))
}

/// Builds what the demo runs and nothing else, then runs `clusterctl demo` from there.
pub fn demo(release: bool, args: &[String]) -> anyhow::Result<()> {
    let profile = if release {
        Profile::Release
    } else {
        Profile::Dev
    };
    let programs = programs(profile, &PROGRAMS)?;
    write_back();
    run(Command::new(programs.join("clusterctl"))
        .arg("demo")
        .args(args))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_target_dir_uses_the_working_dir() {
        let here = Path::new("/home/somebody");
        let of = |named: &str| target_below(Some(named.into()), here);
        assert_eq!(of("made"), Path::new("/home/somebody/made"));
        assert_eq!(of("/made"), Path::new("/made"));
        // An empty value counts as unset.
        assert_eq!(of(""), root().join("target"));
        assert_eq!(target_below(None, here), root().join("target"));
    }

    #[test]
    fn nested_cargo_uses_the_same_target_dir() {
        let value = cargo();
        let value = value.get_envs().find(|(name, _)| *name == TARGET_DIR);
        let value = value
            .and_then(|(_, value)| value)
            .expect("the variable is set");
        assert!(Path::new(value).is_absolute());
        assert_eq!(value, target_dir());
    }
}
