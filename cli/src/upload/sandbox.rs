//! Runs a program that parses untrusted files, with resource limits and, where the kernel has it, Landlock.
//!
//! Landlock applies to the calling thread and its children. A short-lived thread therefore restricts itself and starts the
//! program, which needs no `unsafe` code between fork and exec.

use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use landlock::{
    ABI, Access, AccessFs, AccessNet, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError,
    Scope, path_beneath_rules,
};

/// Several times what `qemu-img` needs for the tables and thread stacks of the largest images.
const MEMORY_KIB_MAX: u64 = 2 << 20;
/// One for each extent of a split VMDK, and some more.
const OPEN_FILES: u64 = 4096;
/// Programs, libraries, and the files that they read when they start.
const SYSTEM: [&str; 11] = [
    "/usr",
    "/bin",
    "/lib",
    "/lib64",
    "/nix/store",
    "/gnu/store",
    "/etc/ld.so.cache",
    "/etc/gnutls",
    "/etc/crypto-policies",
    "/proc/sys/crypto",
    "/dev/urandom",
];

/// The resources that a program may use.
pub(super) struct Sandbox<'a> {
    /// The working directory, and the only writable one.
    pub directory: &'a Path,
    pub readable: &'a [PathBuf],
    pub cpu_seconds: u64,
}

impl Sandbox<'_> {
    /// Runs a program from `PATH` to its end, and captures its standard error.
    pub(super) fn run(
        &self,
        program: &str,
        arguments: &[&str],
        stdout: Stdio,
    ) -> io::Result<Output> {
        let program = find(program)?;
        // A limit fails to apply only if the user's own is lower. If this process dies, the input ends without a line, and
        // the program is killed before it fills the temporary directory.
        let script = format!(
            "{{ ulimit -c 0; ulimit -d {MEMORY_KIB_MAX}; ulimit -t {}; ulimit -n {OPEN_FILES}; }} 2>/dev/null
            exec 3<&0
            {{ read -r line <&3 || kill -KILL $$; }} >/dev/null 2>&1 &
            exec \"$@\" </dev/null 3<&-",
            self.cpu_seconds
        );
        let library_path = std::env::var_os("LD_LIBRARY_PATH");
        let mut system: Vec<PathBuf> = SYSTEM.map(PathBuf::from).into();
        system.extend(library_path.iter().flat_map(std::env::split_paths));
        // An installation outside /usr has its libraries beside its programs.
        system.extend(["../lib", "../lib64"].map(|it| program.with_file_name(it)));
        system.push(program.clone());
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", &script, "sh"])
            .arg(program)
            .args(arguments)
            .env_clear()
            .envs(library_path.map(|it| ("LD_LIBRARY_PATH", it)))
            .current_dir(self.directory)
            .stdin(Stdio::piped())
            .stdout(stdout)
            .stderr(Stdio::piped());
        let run = || {
            self.restrict_thread(&system).map_err(io::Error::other)?;
            let mut child = command.spawn()?;
            let input = child.stdin.take();
            let output = child.wait_with_output()?;
            if let Some(mut input) = input {
                let _ = input.write_all(b"\n");
            }
            Ok::<_, io::Error>(output)
        };
        let outcome = std::thread::scope(|scope| scope.spawn(run).join());
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Enforces as much as this kernel supports, which may be nothing.
    fn restrict_thread(&self, system: &[PathBuf]) -> Result<(), RulesetError> {
        let abi = ABI::V6;
        let write = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::Truncate;
        Ruleset::default()
            .handle_access(AccessFs::from_all(abi))?
            .handle_access(AccessNet::from_all(abi))?
            .scope(Scope::from_all(abi))?
            .create()?
            .add_rules(path_beneath_rules(system, AccessFs::from_read(abi)))?
            .add_rules(path_beneath_rules(self.readable, AccessFs::ReadFile))?
            .add_rules(path_beneath_rules(["/dev/null"], write))?
            .add_rules(path_beneath_rules(
                [self.directory],
                write | AccessFs::MakeReg | AccessFs::RemoveFile,
            ))?
            .restrict_self()
            .map(drop)
    }
}

fn find(program: &str) -> io::Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    let is_program = |it: &PathBuf| {
        it.metadata()
            .is_ok_and(|about| about.is_file() && about.permissions().mode() & 0o111 != 0)
    };
    let found = std::env::split_paths(&path)
        .map(|it| it.join(program))
        .find(is_program);
    found
        .ok_or_else(|| io::Error::other("it is not in PATH"))?
        .canonicalize()
}

#[cfg(test)]
mod tests {
    use landlock::RulesetStatus;

    use super::*;

    fn has_landlock() -> bool {
        let restrict = || {
            Ruleset::default()
                .handle_access(AccessFs::Execute)?
                .create()?
                .restrict_self()
        };
        let status = std::thread::spawn(restrict).join().unwrap();
        status.is_ok_and(|it| it.ruleset != RulesetStatus::NotEnforced)
    }

    #[test]
    fn a_program_has_limits_and_only_its_own_files() {
        let (work, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let [given, other] = ["given", "other"].map(|name| files.path().join(name));
        for file in [&given, &other] {
            std::fs::write(file, "text").unwrap();
        }
        let sandbox = Sandbox {
            directory: work.path(),
            readable: std::slice::from_ref(&given),
            cpu_seconds: 77,
        };
        let succeeds = |script: &str, file: &Path| {
            let output = sandbox.run("sh", &["-c", script, file.to_str().unwrap()], Stdio::null());
            output.unwrap().status.success()
        };
        assert!(succeeds(
            "cat \"$0\" >copy && test $(ulimit -t) = 77",
            &given
        ));
        let is_open = !has_landlock();
        assert_eq!(succeeds("cat \"$0\"", &other), is_open);
        assert_eq!(succeeds("echo >>\"$0\"", &given), is_open);
        std::fs::read(other).expect("the caller is not restricted");
    }
}
