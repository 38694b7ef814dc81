//! Runs `clusterctl` of the build under test, and logs every command that changes something.

use std::fmt;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use host_util::lock::MutexExt;
use serde_json::Value;

use super::reader::Reader;

/// The default limit of a command or a wait. Reaching it means that something is stuck.
const PATIENCE: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Set on SIGINT and SIGTERM. Every wait then fails, so that the cluster is shut down on the way out.
pub(super) static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// The titles of a run's steps, each followed by its indented commands. All clusters of the run share it.
pub(super) type Log = Arc<Mutex<Vec<String>>>;

/// A `clusterctl` that knows only the test's own cluster.
#[derive(Debug)]
pub struct Client {
    programs: PathBuf,
    folder: PathBuf,
    /// Server addresses and secrets.
    pub(super) variables: Vec<(&'static str, String)>,
    /// The limit of a command or a wait.
    pub patience: Duration,
    pub(super) log: Log,
    /// Precedes each line of the log, to tell two clusters apart.
    pub(super) label: String,
    /// Answers some queries in place of `clusterctl`.
    pub(super) reader: Option<Reader>,
}

/// A command that exited with an error.
#[derive(Debug)]
pub struct CommandError {
    pub line: String,
    /// The exit code, or `None` after a signal.
    pub code: Option<i32>,
    /// The standard error, followed by the standard output.
    pub message: String,
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let code = self.code.map_or("a signal".into(), |code| code.to_string());
        write!(f, "`{}` exited with {code}: {}", self.line, self.message)
    }
}

impl std::error::Error for CommandError {}

/// A command in progress, which is killed when dropped.
#[derive(Debug)]
pub struct Invocation {
    pub child: Child,
    line: String,
    stdout: File,
    stderr: File,
    pub(super) deadline: Instant,
}

impl Client {
    /// Runs the `clusterctl` in `programs`, with `folder` as its working and configuration directory.
    pub fn new(programs: &Path, folder: &Path) -> Client {
        Client {
            programs: programs.into(),
            folder: folder.into(),
            // Without a server, clusterctl would fall back to a real node's socket on this host.
            variables: vec![(
                "CLUSTERCTL_SERVER",
                folder.join("none").display().to_string(),
            )],
            patience: PATIENCE,
            log: Log::default(),
            label: String::new(),
            reader: None,
        }
    }

    /// Uses another server, such as a node's socket.
    pub fn with_server(mut self, server: &str) -> Client {
        self.variables.push(("CLUSTERCTL_SERVER", server.into()));
        self
    }

    /// A client of the same cluster that has another access token.
    pub fn with_token(&self, token: &str) -> Client {
        let mut client = Client::new(&self.programs, &self.folder);
        client.variables.clone_from(&self.variables);
        client.variables.push(("CLUSTERCTL_TOKEN", token.into()));
        client.patience = self.patience;
        client
    }

    /// The working directory of commands.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Prepares a command of one of the build's programs.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command
            .current_dir(&self.folder)
            .env_remove("CLUSTERCTL_CONTEXT")
            .env_remove("CLUSTERCTL_TOKEN")
            .env("XDG_CONFIG_HOME", &self.folder)
            .env("BATON_CONFIG", "/dev/null")
            .env("BATON_PROGRAMS", &self.programs)
            .env("CLUSTERCTL_PROTECTED_CACHE", "true")
            .envs(self.variables.iter().cloned());
        command
    }

    /// Starts `clusterctl` with these arguments, without logging it.
    pub fn spawn_args(&self, args: &[&str]) -> anyhow::Result<Invocation> {
        let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
        let child = self
            .command("clusterctl")
            .args(["--yes", "--output", "json"])
            .args(args)
            .stdin(Stdio::piped())
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?)
            .spawn()
            .with_context(|| format!("cannot start clusterctl in {}", self.programs.display()))?;
        Ok(Invocation {
            child,
            line: args.join(" "),
            stdout,
            stderr,
            deadline: Instant::now() + self.patience,
        })
    }

    /// Logs and starts a command whose arguments are separated by spaces.
    pub fn spawn(&self, line: &str) -> anyhow::Result<Invocation> {
        self.note(format!("clusterctl {line}"));
        self.spawn_args(&line.split(' ').collect::<Vec<_>>())
    }

    /// Logs and runs a command that must succeed, and returns its JSON.
    pub fn run(&self, line: &str) -> anyhow::Result<Value> {
        self.spawn(line)?.finish()
    }

    /// Runs a command that must succeed or name `cause`, and returns whether it was refused.
    pub(super) fn is_refused(&self, line: &str, cause: &str) -> anyhow::Result<bool> {
        let Err(error) = self.run(line) else {
            return Ok(false);
        };
        let error = error.downcast::<CommandError>()?;
        ensure!(
            error.message.contains(cause),
            "the refusal does not say `{cause}`: {error}"
        );
        self.note(error);
        Ok(true)
    }

    /// Runs a command that is repeated until it succeeds, and logs only that success.
    pub(super) fn attempt(&self, line: &str) -> anyhow::Result<()> {
        self.query(line)?;
        self.note(format!("clusterctl {line}"));
        Ok(())
    }

    /// Runs a command that only reads, and returns its JSON.
    pub fn query(&self, line: &str) -> anyhow::Result<Value> {
        let args: Vec<&str> = line.split(' ').collect();
        if let Some(reader) = &self.reader
            && let Some(answer) = reader.answer(&args, self.patience)?
        {
            check_worded(&answer.to_string())?;
            return Ok(answer);
        }
        self.spawn_args(&args)?.finish()
    }

    /// Runs a query whose JSON is an array.
    pub fn list(&self, line: &str) -> anyhow::Result<Vec<Value>> {
        serde_json::from_value(self.query(line)?).with_context(|| format!("`{line}` is no list"))
    }

    /// Whether this build has the command, and its help contains `word`.
    pub fn supports(&self, command: &str, word: &str) -> anyhow::Result<bool> {
        let mut help = self.command("clusterctl");
        let help = help.args(command.split(' ')).arg("--help").output()?;
        Ok(help.status.success() && String::from_utf8_lossy(&help.stdout).contains(word))
    }

    /// Adds a line to the current step's log.
    pub(super) fn note(&self, line: impl fmt::Display) {
        self.log.locked().push(format!("    {}{line}", self.label));
    }

    /// Repeats `check` until it succeeds, and fails with its last error if that takes too long.
    pub fn eventually<T>(&self, mut check: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let deadline = Instant::now() + self.patience;
        loop {
            match check() {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() > deadline => {
                    return Err(error.context(format!("still after {:?}", self.patience)));
                }
                Err(error) => pause(POLL_INTERVAL).context(error)?,
            }
        }
    }
}

impl Invocation {
    /// Waits until the command has printed something or has exited.
    pub(super) fn wait_for_output(&mut self) -> anyhow::Result<()> {
        while self.stdout.metadata()?.len() == 0 && self.is_running()? {}
        Ok(())
    }

    /// Whether the command still runs after a short pause. Fails if it has run for too long.
    pub fn is_running(&mut self) -> anyhow::Result<bool> {
        pause(Duration::from_millis(2))?;
        if self.child.try_wait()?.is_some() {
            return Ok(false);
        }
        if Instant::now() > self.deadline {
            bail!("`{}` is stuck: {}", self.line, contents(&mut self.stderr)?);
        }
        Ok(true)
    }

    /// Closes the command's input, waits for it, and returns its JSON or a [`CommandError`].
    pub fn finish(mut self) -> anyhow::Result<Value> {
        drop(self.child.stdin.take());
        while self.is_running()? {}
        let status = self.child.wait()?;
        let output = contents(&mut self.stdout)?;
        if !status.success() {
            bail!(CommandError {
                line: self.line.clone(),
                code: status.code(),
                message: format!("{} {output}", contents(&mut self.stderr)?),
            });
        }
        if output.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_str(&output).with_context(|| format!("`{}` printed {output}", self.line))
    }
}

impl Drop for Invocation {
    fn drop(&mut self) {
        // An error means that it has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A string field of a JSON object, or the empty string.
pub fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// An array field of a JSON object, or no items.
pub fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map_or(&[], Vec::as_slice)
}

fn pause(duration: Duration) -> anyhow::Result<()> {
    ensure!(!INTERRUPTED.load(Ordering::Relaxed), "interrupted");
    std::thread::sleep(duration);
    Ok(())
}

fn contents(file: &mut File) -> anyhow::Result<String> {
    let mut text = String::new();
    file.rewind()?;
    file.read_to_string(&mut text)?;
    check_worded(&text)?;
    Ok(text.trim().to_owned())
}

/// Fails if a message reached the user in its stored form, which begins with this noncharacter.
fn check_worded(output: &str) -> anyhow::Result<()> {
    ensure!(
        !output.contains('\u{fdd0}'),
        "a message is not worded: {output}"
    );
    Ok(())
}
