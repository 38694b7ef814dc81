//! Runs fence agents, which power off the host of a lost node and confirm that it is off.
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

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// How long an agent may take for one action: some wait for a host to stop.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// A host that was told to go off is looked at so often...
const STATUS_POLLS: u32 = 30;
/// ...with this pause.
const STATUS_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1_000 });
/// What an agent says goes into events and errors up to here, bytes.
const OUTPUT_BYTES_MAX: usize = 300;

/// Whether a host has power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// It has.
    On,
    /// It has not.
    Off,
}

/// How one host is switched off.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "expected either `command` (a list of strings) or `agent` with `options` (single-line strings, numbers or booleans)"
)]
pub enum FenceAgent {
    /// By a program of the fence-agents project.
    Agent {
        /// Its name, or where it is.
        agent: String,
        /// What it is told, by the names of its manual; `action` is ours.
        #[serde(default, deserialize_with = "options")]
        options: BTreeMap<String, String>,
    },
    /// By a command of one's own.
    Command {
        /// The program and its first arguments.
        command: Vec<String>,
    },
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

/// Why a host is not known to be off.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    /// The program cannot be run.
    #[error("cannot run the fence agent {program}: {source}")]
    Run {
        /// Which.
        program: String,
        /// Why.
        source: std::io::Error,
    },
    /// It takes too long.
    #[error("the fence agent {program} did not {action} within {} s", ACTION_TIMEOUT.as_secs())]
    TimedOut {
        /// Which.
        program: String,
        /// What it was to do.
        action: &'static str,
    },
    /// It says that it could not.
    #[error("the fence agent {program} could not {action}: {said}")]
    Failed {
        /// Which.
        program: String,
        /// What it was to do.
        action: &'static str,
        /// Its words.
        said: String,
    },
    /// It says that the host still has power.
    #[error("the host is still on after the power-off command")]
    StillOn,
}

/// How a program ended, and what it said.
struct AgentOutput {
    code: Option<i32>,
    said: String,
}

impl FenceAgent {
    /// What it is called, for people.
    pub fn name(&self) -> &str {
        let program = match self {
            FenceAgent::Agent { agent, .. } => agent.as_str(),
            FenceAgent::Command { command } => command.first().map_or("", String::as_str),
        };
        let file = Path::new(program).file_name();
        file.and_then(|file| file.to_str()).unwrap_or(program)
    }

    async fn act(&self, action: &'static str) -> Result<AgentOutput, FenceError> {
        let program = || self.name().to_owned();
        let (mut command, input) = match self {
            FenceAgent::Agent { agent, options } => {
                let mut input = format!("action={action}\n");
                for (name, value) in options.iter().filter(|(name, _)| *name != "action") {
                    input.push_str(&format!("{name}={value}\n"));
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
                // One that does not read it may have ended already.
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
        let said = &said[..said.len().min(OUTPUT_BYTES_MAX)];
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
            said: match ended.said.is_empty() {
                true => format!("it exited with {code}"),
                false => ended.said,
            },
        }
    }

    /// Whether the host has power.
    ///
    /// # Errors
    /// When it does not say.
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

    /// Switches the host off, and waits until it is read back as off: what was told proves nothing.
    ///
    /// # Errors
    /// When it is not known to be off.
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

    /// A host in a folder: `power` has `on` or `off`, `told` what an agent was told.
    fn program(folder: &Path, script: &str) -> String {
        let path = folder.join("fence_test");
        let text = format!("#!/bin/sh\ncd {}\n{script}\n", folder.display());
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::write(folder.join("power"), "on").unwrap();
        path.display().to_string()
    }

    /// As the programs of the fence-agents project behave.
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
    async fn an_agent_is_told_on_its_standard_input_and_the_host_is_read_back_as_off() {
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
    async fn a_host_that_stays_on_is_not_taken_for_off() {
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
        let agent = parse("delay = 0.5, ipport = 623, lanplus = true, verbose = false").unwrap();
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
}
