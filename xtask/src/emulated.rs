//! Runs tests in emulated AMD-V hosts with Debian's kernel, one host for each CPU. This needs no /dev/kvm.
//!
//! An emulated host counts time in instructions (see `.ci/emulated`). One of its seconds takes 10 to 30 real ones, but
//! no lease expires because of that, so the tests run unchanged.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use clap::Args;

use crate::build::{self, Profile};
use crate::test::compiled::{self, Test};
use crate::test::transcript::Transcript;
use crate::{guest, suites};

/// Flags of `cargo xtask emulated`.
#[derive(Args)]
pub struct EmulatedArgs {
    /// Run the tests of the long suite `emulated-PART`: `kvm`, `machine` (minutes), `lifecycle`, `isolation`, `field`,
    /// `attack`, `kernel-tls` or `kvm-extra`.
    #[arg(default_value = "kvm")]
    part: String,
}

/// The Debian suite whose kernel can replace the keys of kernel TLS.
const KERNEL_TLS_SUITE: &str = "trixie-backports";

/// Runs a part's tests.
pub fn run(args: &EmulatedArgs) -> anyhow::Result<()> {
    let suite = suites::named(&format!("emulated-{}", args.part))?;
    let tests = compiled::all()?;
    let tests: Vec<&Test> = tests.iter().filter(|test| suite.tasks_run(test)).collect();
    let linux = || anyhow::Ok(("BATON_LINUX_GUEST", guest::folder()?.display().to_string()));
    let variables = match suite.name {
        // The emulated host cannot build anything.
        "emulated-kvm" => vec![linux()?],
        "emulated-kvm-extra" => {
            let old_qemu = guest::pc::OLD_QEMU.folder(&guest::cache())?;
            vec![linux()?, ("BATON_OLD_QEMU", old_qemu.display().to_string())]
        }
        "emulated-kernel-tls" => vec![
            ("EMULATED_SUITE", KERNEL_TLS_SUITE.into()),
            ("EMULATED_MODULES", "tls aesni-intel".into()),
        ],
        _ => Vec::new(),
    };
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let hosts = cpus.min(tests.len());
    let ended: Vec<_> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..hosts).map(|host| {
            // The longest tests come first, so dealing back and forth evens out the shares.
            let turns = (0..hosts).chain((0..hosts).rev()).cycle();
            let dealt = tests.iter().zip(turns).filter(|(_, turn)| *turn == host);
            let share: Vec<&Test> = dealt.map(|(test, _)| *test).collect();
            let variables = &variables;
            scope.spawn(move || run_host(&share, variables))
        }));
        threads.into_iter().map(|thread| thread.join()).collect()
    });
    for one in ended {
        one.unwrap_or_else(|_| bail!("a thread panicked"))?;
    }
    Ok(())
}

/// Prints the host's output at its end, so that it does not mix with that of another host.
fn run_host(tests: &[&Test], variables: &[(&str, String)]) -> anyhow::Result<()> {
    let programs = Profile::Dev.folder();
    let mut command = Command::new(build::root().join(".ci/emulated"));
    command
        .args(["bash", "-c", &script(&programs, tests)])
        .env("BATON_PROGRAMS", programs)
        .env("BATON_TEST_ALL", "1")
        // The suite `kvm-extra` outlasts the script's default limit.
        .env("EMULATED_SECONDS", "7000")
        // The larger samples would take hours.
        .env_remove("BATON_TIER")
        .envs(variables.iter().cloned());
    println!("running {} tests in an emulated host", tests.len());
    let (mut transcript, mut output) = (Transcript::default(), Vec::new());
    let ended = transcript.record(command, &mut output);
    print!("{}", String::from_utf8_lossy(&output));
    transcript.judge(tests.iter().copied())?;
    ended.context("the emulated host failed")
}

/// Returns the script that runs the tests. It reads the programs into the page cache first, because emulated time jumps
/// during disk waits.
fn script(programs: &Path, tests: &[&Test]) -> String {
    let mut binaries: BTreeMap<&Path, Vec<&str>> = BTreeMap::new();
    for test in tests {
        binaries
            .entry(&test.program)
            .or_default()
            .push(test.local_name());
    }
    let mut script = String::from("failed=0\n");
    for program in build::PROGRAMS {
        script += &format!("cat {:?} >/dev/null\n", programs.join(program));
    }
    for (binary, names) in binaries {
        let flags = "--test-threads=1 --color=never --show-output --include-ignored --exact";
        script += &format!("cat {binary:?} >/dev/null\n");
        script += &format!("{binary:?} {flags} {} || failed=1\n", names.join(" "));
    }
    script + "exit $failed"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_runs_once_with_its_ignored_tests() {
        let tests = ["a::one", "a::two"].map(|name| Test {
            name: name.into(),
            is_ignored: true,
            program: "/c".into(),
            package: "a".into(),
        });
        let script = script(Path::new("/p"), &Vec::from_iter(&tests));
        assert_eq!(script.matches("--test-threads").count(), 1, "{script}");
        assert!(
            script.contains("--include-ignored --exact one two ||"),
            "{script}"
        );
    }
}
