//! Runs fence agents, which power off the host of a lost node and confirm that it is off.
//!
//! The leader's fencing controller uses them for VMs whose storage cannot reject a former owner. Such a VM fails over
//! once the host is known to be off, so success requires reading the power state back.
//!
//! ```toml
//! [fence.n2]
//! agent = "fence_ipmilan"                # any program of the fence-agents project: fence_redfish, fence_apc, …
//! options = { ip = "10.0.9.12", lanplus = true, username = "baton", password_script = "/etc/baton/n2-password" }
//!
//! [fence.n3]
//! command = ["/usr/local/bin/power", "n3"]  # called with `off`, then with `status`, which prints `off` or `on`
//! ```
//! An agent receives its options on standard input, because other users could read a command line (FenceAgentAPI.md of
//! the ClusterLabs fence-agents: `name=value` lines; `status` exits with 0 for on and 2 for off).

mod probes;

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use cluster_model::Name;
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

pub(crate) use self::probes::{Probe, Probes};

/// The timeout of one action. Some agents wait for the host to stop.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of times that the power state is read after a power-off.
const STATUS_POLLS: u32 = 30;
const STATUS_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1_000 });
/// Limits the agent output that events and errors quote.
const OUTPUT_BYTES_MAX: usize = 300;
/// Options that are off by default and weaken a check. Some agents enable them whenever they are present, even as `0`.
const OMITTED_IF_FALSE: [&str; 3] = ["ssl_insecure", "notls", "missing_as_off"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    On,
    Off,
}

/// The method for powering off one host.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected either `command` (a list of strings) or `agent` with `options` (single-line strings, numbers or booleans)"
)]
pub enum FenceAgent {
    /// A program of the fence-agents project.
    Agent {
        /// The program's name or path.
        agent: String,
        /// Options as named in the agent's manual. `action` is ignored.
        #[serde(default, deserialize_with = "options")]
        options: BTreeMap<String, String>,
    },
    /// A custom command.
    Command {
        /// The program and its first arguments.
        command: Vec<String>,
    },
}

/// Omits the options and arguments, which may be secret.
impl fmt::Debug for FenceAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FenceAgent").field(&self.name()).finish()
    }
}

/// A table `[fence.NAME]` that can never work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TableError {
    #[error("`{0}` is not a node name; use the name that `clusterctl node list` shows")]
    Name(String),
    #[error("the table of {0} names no program")]
    NoProgram(String),
    #[error("the program {program} for {node} does not exist or is not executable")]
    NotExecutable { node: String, program: String },
}

/// Checks the names and programs of the fence tables, without running an agent.
pub(crate) fn check(tables: &BTreeMap<String, FenceAgent>) -> Result<(), TableError> {
    tables.iter().try_for_each(|(node, agent)| {
        Name::new(node).map_err(|_| TableError::Name(node.clone()))?;
        match agent.program() {
            "" => Err(TableError::NoProgram(node.clone())),
            program if is_executable(program) => Ok(()),
            _ => Err(TableError::NotExecutable {
                node: node.clone(),
                program: agent.name().to_owned(),
            }),
        }
    })
}

fn is_executable(program: &str) -> bool {
    let runs = |path: &Path| {
        let metadata = path.metadata();
        metadata.is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return runs(Path::new(program));
    }
    let directories = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&directories).any(|directory| runs(&directory.join(program)))
}

fn is_false(value: &str) -> bool {
    let words = ["0", "no", "off", "false"];
    words.iter().any(|it| it.eq_ignore_ascii_case(value.trim()))
}

/// Converts TOML values to the text that fence agents read, one option per line.
fn options<'de, D: serde::Deserializer<'de>>(
    input: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    use toml::Value;
    let convert = |(name, value): (String, Value)| {
        let text = match value {
            Value::String(text) if !text.trim_end().contains('\n') => text,
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            Value::Boolean(enabled) => u8::from(enabled).to_string(),
            _ => return Err(serde::de::Error::custom(format!("invalid option {name}"))),
        };
        Ok((name, text))
    };
    BTreeMap::<String, Value>::deserialize(input)?
        .into_iter()
        .map(convert)
        .collect()
}

/// The host is not known to be off.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    #[error("cannot run the fence agent {program}: {source}")]
    Run {
        program: String,
        source: std::io::Error,
    },
    #[error("the fence agent {program} did not {action} within {} s", ACTION_TIMEOUT.as_secs())]
    TimedOut {
        program: String,
        action: &'static str,
    },
    #[error("the fence agent {program} could not {action}: {said}")]
    Failed {
        program: String,
        action: &'static str,
        said: String,
    },
    #[error("the host is still on after the power-off command")]
    StillOn,
}

struct AgentOutput {
    code: Option<i32>,
    said: String,
}

impl FenceAgent {
    /// Returns the program's file name, for messages.
    pub fn name(&self) -> &str {
        // A whole command line in place of the program may contain a secret.
        let program = self.program().split(' ').next().unwrap_or_default();
        let file = Path::new(program).file_name();
        file.and_then(|file| file.to_str()).unwrap_or(program)
    }

    fn program(&self) -> &str {
        match self {
            FenceAgent::Agent { agent, .. } => agent,
            FenceAgent::Command { command } => command.first().map_or("", String::as_str),
        }
    }

    /// Whether the table itself, rather than a script that it names, has a password or a similar option.
    pub(crate) fn has_secret(&self) -> bool {
        let is_secret = |name: &String| {
            let words = ["pass", "secret", "token", "community"];
            words.iter().any(|word| name.contains(word)) && !name.ends_with("script")
        };
        matches!(self, FenceAgent::Agent { options, .. } if options.keys().any(is_secret))
    }

    /// Prepares a program's output for events and alerts, which viewers read. Agents repeat each option that they do
    /// not know, so any value may be a password.
    fn redact(&self, output: &str) -> String {
        let mut values: Vec<&str> = match self {
            FenceAgent::Agent { options, .. } => {
                // A trace of the session with the device may show the password from a script.
                if (options.iter()).any(|(name, it)| name.starts_with("verbose") && !is_false(it)) {
                    return "its verbose output is withheld".to_owned();
                }
                options.values().map(String::as_str).collect()
            }
            FenceAgent::Command { command } => (command.iter().skip(1))
                .flat_map(|word| [word.as_str(), word.split_once('=').map_or("", |it| it.1)])
                .collect(),
        };
        for value in &mut values {
            *value = value.trim().trim_matches('"');
        }
        values.retain(|value| !matches!(*value, "" | "0" | "1"));
        // One value may be part of another.
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        let mut text =
            (values.iter()).fold(output.to_owned(), |it, value| it.replace(value, "***"));
        text.truncate(text.floor_char_boundary(OUTPUT_BYTES_MAX));
        text
    }

    async fn act(&self, action: &'static str) -> Result<AgentOutput, FenceError> {
        let program = || self.name().to_owned();
        let (mut command, input) = match self {
            FenceAgent::Agent { agent, options } => {
                let mut input = format!("action={action}\n");
                for (name, value) in options.iter().filter(|(name, _)| *name != "action") {
                    if !(is_false(value) && OMITTED_IF_FALSE.contains(&&*name.replace('-', "_"))) {
                        input.push_str(&format!("{name}={value}\n"));
                    }
                }
                (Command::new(agent), input)
            }
            FenceAgent::Command { command } => {
                let mut words = command.iter();
                let mut run = Command::new(words.next().map_or("", String::as_str));
                run.args(words).arg(action);
                (run, String::new())
            }
        };
        let failed = |source| FenceError::Run {
            program: program(),
            source,
        };
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let run = async {
            if let Some(mut stdin) = child.stdin.take() {
                // A program that ignores its input may have exited already.
                let _ = stdin.write_all(input.as_bytes()).await;
            }
            child.wait_with_output().await
        };
        let ended = tokio::time::timeout(ACTION_TIMEOUT, run).await;
        let ended = ended.map_err(|_| FenceError::TimedOut {
            program: program(),
            action,
        })?;
        let output = ended.map_err(failed)?;
        let said = match output.stdout.trim_ascii() {
            [] => output.stderr.trim_ascii(),
            said => said,
        };
        Ok(AgentOutput {
            code: output.status.code(),
            said: String::from_utf8_lossy(said).into_owned(),
        })
    }

    fn failed(&self, action: &'static str, ended: AgentOutput) -> FenceError {
        let code = ended
            .code
            .map_or("a signal".to_owned(), |code| code.to_string());
        FenceError::Failed {
            program: self.name().to_owned(),
            action,
            said: if ended.said.is_empty() {
                format!("it exited with {code}")
            } else {
                self.redact(&ended.said)
            },
        }
    }

    /// Reads the host's power state.
    pub async fn status(&self) -> Result<Power, FenceError> {
        let ended = self.act("status").await?;
        let power = match (self, ended.code, ended.said.as_str()) {
            (FenceAgent::Agent { .. }, Some(0), _) => Some(Power::On),
            (FenceAgent::Agent { .. }, Some(2), _) => Some(Power::Off),
            (FenceAgent::Command { .. }, Some(0), "on") => Some(Power::On),
            (FenceAgent::Command { .. }, Some(0), "off") => Some(Power::Off),
            _ => None,
        };
        power.ok_or_else(|| self.failed("read the host's power state", ended))
    }

    /// Powers off the host and waits until it reads as off, because an accepted command proves nothing.
    pub async fn switch_off(&self) -> Result<(), FenceError> {
        let ended = self.act("off").await?;
        if ended.code != Some(0) {
            return Err(self.failed("power off the host", ended));
        }
        for _ in 0..STATUS_POLLS {
            if self.status().await? == Power::Off {
                return Ok(());
            }
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
        Err(FenceError::StillOn)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Simulates a host with two files: `power` holds `on` or `off`, and `told` records the agent's input.
    pub(super) fn program(folder: &Path, script: &str) -> String {
        let path = folder.join("fence_test");
        let text = format!("#!/bin/sh\ncd {}\n{script}\n", folder.display());
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(folder.join("power"), "on").unwrap();
        path.display().to_string()
    }

    /// Imitates a program of the fence-agents project.
    const AGENT: &str = r#"
cat >told
case $(sed -n 's/^action=//p' told) in
  off) grep -q '^password=secret$' told || { echo "Login failed" >&2; exit 1; }; printf off >power ;;
  status) [ "$(cat power)" = on ] || exit 2 ;;
esac"#;

    fn agent(program: String, password: &str) -> FenceAgent {
        let options = [("password".to_owned(), password.to_owned())];
        FenceAgent::Agent {
            agent: program,
            options: options.into(),
        }
    }

    #[tokio::test]
    async fn agent_reads_its_options_from_stdin() {
        let folder = tempfile::tempdir().unwrap();
        let path = program(folder.path(), AGENT);
        let wrong = agent(path.clone(), "guessed").switch_off().await;
        let wrong = wrong.unwrap_err().to_string();
        assert!(
            wrong.contains("fence_test could not power off the host: Login failed"),
            "{wrong}"
        );
        let agent = agent(path, "secret");
        assert_eq!(agent.status().await.unwrap(), Power::On);
        agent.switch_off().await.unwrap();
        assert_eq!(agent.status().await.unwrap(), Power::Off);
    }

    #[tokio::test]
    async fn host_that_stays_on_is_not_fenced() {
        let folder = tempfile::tempdir().unwrap();
        let path = program(folder.path(), r#"[ "$2" = off ] || cat power"#);
        let own = |words: &[&str]| FenceAgent::Command {
            command: words.iter().map(|word| (*word).to_owned()).collect(),
        };
        let stays = own(&[&path, "n2"]).switch_off().await;
        assert!(matches!(stays, Err(FenceError::StillOn)), "{stays:?}");
        std::fs::write(folder.path().join("power"), "perhaps").unwrap();
        assert!(own(&[&path, "n2"]).status().await.is_err());
        let none = own(&["/nowhere/power"]).status().await;
        assert!(matches!(none, Err(FenceError::Run { .. })), "{none:?}");
    }

    #[tokio::test]
    async fn options_may_be_numbers_and_booleans() {
        let directory = tempfile::tempdir().unwrap();
        let path = program(directory.path(), AGENT);
        let parse = |options: &str| {
            toml::from_str::<FenceAgent>(&format!("agent = '{path}'\noptions = {{ {options} }}"))
        };
        let agent = parse(
            "delay = 0.5, ipport = 623, lanplus = true, ssl_insecure = false, verbose = false",
        )
        .unwrap();
        agent.status().await.unwrap();
        assert_eq!(
            std::fs::read_to_string(directory.path().join("told")).unwrap(),
            "action=status\ndelay=0.5\nipport=623\nlanplus=1\nverbose=0\n"
        );
        for invalid in ["ip = [1]", r#"ip = "a\nb""#] {
            let error = parse(invalid).unwrap_err().to_string();
            assert!(error.contains("numbers or booleans"), "{error}");
        }
    }

    #[test]
    fn both_kinds_are_read_from_the_configuration() {
        let text = r#"
            n2 = { agent = "fence_redfish", options = { ip = "10.0.9.12" } }
            n3 = { command = ["/usr/local/bin/power", "n3"] }
        "#;
        let read: BTreeMap<String, FenceAgent> = toml::from_str(text).unwrap();
        assert_eq!(
            (read["n2"].name(), read["n3"].name()),
            ("fence_redfish", "power")
        );
        assert!(toml::from_str::<BTreeMap<String, FenceAgent>>("n2 = { ip = 'x' }").is_err());
    }

    #[tokio::test]
    async fn errors_repeat_no_option_or_argument() {
        let directory = tempfile::tempdir().unwrap();
        // The padding puts the limit on quoted output into the middle of the password.
        let path = program(
            directory.path(),
            r#"printf '%268s' . | tr ' ' .; cat; echo "$@"; exit 1"#,
        );
        let command = FenceAgent::Command {
            command: vec![path.clone(), "--key=hunter2-and-more".into()],
        };
        for agent in [agent(path, "hunter2-and-more"), command] {
            let error = agent.status().await.unwrap_err();
            let shown = format!("{error} {error:?} {agent:?}");
            assert!(
                shown.contains("***") && !shown.contains("hunter"),
                "{shown}"
            );
        }
    }

    #[test]
    fn tables_that_cannot_work_are_refused() {
        let checked =
            |text: &str| check(&toml::from_str(text).unwrap()).map_err(|it| it.to_string());
        assert_eq!(checked("n2.agent = 'sh'\nn3.command = ['/bin/sh']"), Ok(()));
        for (text, cause) in [
            ("n2.agent = 'fence_ipmilann'", "fence_ipmilann for n2"),
            ("n2.agent = '/etc/passwd'", "not executable"),
            ("n2.command = []", "no program"),
            ("'N2.example.com'.agent = 'sh'", "not a node name"),
        ] {
            assert!(checked(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
