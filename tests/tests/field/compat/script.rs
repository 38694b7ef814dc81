//! Runs a fixture script against a local cluster of any version. `tests/releases/README.md` describes the syntax.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, bail, ensure};
use clusterctl::local::{API_PORT, LocalCluster, Member, NFS_PORT, Plan};
use host_util::testing::{PATIENCE, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proto::admin::{Change, NodeUncordonRequest};
use serde_json::Value;
use tests::cluster::{TestCluster, shift_wall_clock};
use tests::ctl::CommandOutput;

use super::breaks::Breaks;
use super::command_line::Programs;
use super::output::Output;
use super::{Release, lines};

/// The addresses of stored clusters. Their logs contain them, so they cannot change.
pub const STORED_SUBNET: [u8; 3] = [127, 98, 1];
/// The addresses of clusters that are not stored.
pub const SCRATCH_SUBNET: [u8; 3] = [127, 98, 2];
/// A session reserves its subnet by listening on this port.
const RESERVATION_PORT: u16 = 7439;
const DAY_NS: i64 = 86_400_000_000_000;

pub type Variables = BTreeMap<String, String>;

/// Up to five nodes, and the state of the script that drives them.
pub struct Session {
    pub cluster: TestCluster,
    pub variables: Variables,
    pub outputs: Vec<Output>,
    programs: Programs,
    is_this_build: bool,
    /// The JSON that the last command printed.
    last: Value,
    _reservation: TcpListener,
}

impl Session {
    /// Prepares a cluster of the `old` programs, or of this build. The script starts the processes.
    pub async fn new(subnet: [u8; 3], old: Option<&Path>) -> anyhow::Result<Session> {
        let folder = tempfile::Builder::new().prefix("baton-test-").tempdir()?;
        let programs = match old {
            Some(old) => Programs(old.to_owned()),
            None => Programs::current()?,
        };
        let names = ["nfs", "n1", "n2", "n3", "n4", "n5"];
        let clock = folder.path().join("clock");
        host_util::clock::write_shifts(&clock, 0, 0)?;
        let plan = Plan {
            folder: folder.path().join("cluster"),
            subnet,
            memory_mib: 4096,
            cpus: 16,
            failpoints: true,
            programs: names.map(|name| (name.into(), programs.0.clone())).into(),
            environment: [(
                host_util::clock::VARIABLE.into(),
                clock.display().to_string(),
            )]
            .into(),
            ..Plan::default()
        };
        fs::create_dir(&plan.folder)?;
        let member = |number: u8, port| Member {
            name: names[usize::from(number)].into(),
            address: SocketAddr::new(plan.ip(number), port),
            folder: plan.folder.join(names[usize::from(number)]),
            pid: 0,
        };
        let local = LocalCluster {
            nodes: (1..=5).map(|number| member(number, API_PORT)).collect(),
            nfs: member(0, NFS_PORT),
            plan,
            access_token: None,
            recovery_key: None,
        };
        let cluster = TestCluster::around(local, folder).await?;
        let reserve = async || {
            Ok(Some(TcpListener::bind((
                cluster.ip("nfs"),
                RESERVATION_PORT,
            ))?))
        };
        Ok(Session {
            _reservation: wait_until("a free subnet", reserve).await?,
            variables: names
                .map(|name| (name.into(), cluster.ip(name).to_string()))
                .into(),
            cluster,
            outputs: Vec::new(),
            programs,
            is_this_build: old.is_none(),
            last: Value::Null,
        })
    }

    /// The working directory of commands, with one subdirectory per node.
    pub fn folder(&self) -> &Path {
        &self.cluster.local.plan.folder
    }

    pub async fn run(&mut self, release: &Release, script: &str) -> anyhow::Result<()> {
        let ran = self.run_text(release, &release.read(script)?).await;
        ran.with_context(|| release.0.join(script).display().to_string())
    }

    /// Runs lines that need not be in a fixture.
    pub async fn run_text(&mut self, release: &Release, script: &str) -> anyhow::Result<()> {
        let fixture = release.0.display().to_string();
        let breaks = if self.is_this_build {
            Breaks::of(release)?
        } else {
            Breaks::default()
        };
        for line in lines(script) {
            let expand = |word: &str| {
                let word = word
                    .replace("{fixture}", &fixture)
                    .replace("{folder}", &self.folder().to_string_lossy());
                self.variables.iter().fold(word, |word, (name, value)| {
                    word.replace(&format!("{{{name}}}"), value)
                })
            };
            let words: Vec<String> = breaks.rewrite(line).split(' ').map(expand).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            println!("{line}");
            self.step(line, &words)
                .await
                .with_context(|| line.to_owned())?;
        }
        Ok(())
    }

    async fn step(&mut self, line: &str, words: &[&str]) -> anyhow::Result<()> {
        let local = &mut self.cluster.local;
        match *words {
            ["@start", "nfs"] => local.start_nfs()?,
            ["@start", node] => {
                let at = local.index_of(node)?;
                local.start_node(at)?;
                local.connect_socket(at).await?;
            }
            ["@kill", node] => local.kill_node(local.index_of(node)?),
            ["@stop", node] => stop_clusterd(&mut self.cluster, node).await?,
            ["@arm", node, failpoints] => self.cluster.arm(node, failpoints)?,
            ["@init"] => {
                let mut words = vec!["cluster", "init"];
                if self
                    .programs
                    .supports("clusterctl cluster init --loopback")?
                {
                    words.push("--loopback");
                }
                self.command(line, &words, Some(true)).await?;
            }
            ["@join", node] => self.join(node).await?,
            ["@run", program, ref words @ ..] => {
                drop(self.execute(program, words).await?.ended(0)?)
            }
            ["@let", name, pointer] => self.bind(name, text(&self.last, pointer)?)?,
            ["@hash", name, file] => {
                let hash = proto::tls::sha256(&fs::read(self.folder().join(file))?);
                self.bind(name, cluster_model::Sha256(hash).to_string())?;
            }
            ["@mkdir", directory] => fs::create_dir(self.folder().join(directory))?,
            ["@blank", file, mib] => {
                fs::File::create(self.folder().join(file))?.set_len(mib.parse::<u64>()? << 20)?
            }
            ["@write", file, content] => {
                clusterctl::private_file::write(&self.folder().join(file), content.as_bytes())?
            }
            ["@until", pointer, operator, value, ref words @ ..] => {
                self.until((pointer, operator, value), words).await?
            }
            ["@clock", days] => {
                let then =
                    self.variables["recorded_ns"].parse::<i64>()? + days.parse::<i64>()? * DAY_NS;
                let shift = then - i64::try_from(host_util::clock::realtime_ns())?;
                shift_wall_clock(&self.folder().with_file_name("clock"), shift)?;
            }
            ["@pad", from, to] => self.pad(to.parse::<u64>()? - from.parse::<u64>()?).await?,
            ["!", ref words @ ..] => self.command(line, words, Some(false)).await?,
            ["?", ref words @ ..] => self.command(line, words, None).await?,
            _ => self.command(line, words, Some(true)).await?,
        }
        Ok(())
    }

    /// Sets a variable, or checks its value if it is already set.
    fn bind(&mut self, name: &str, value: String) -> anyhow::Result<()> {
        let bound = self.variables.entry(name.into()).or_insert(value.clone());
        ensure!(*bound == value, "{name} was {bound}, is {value}");
        Ok(())
    }

    async fn command(
        &mut self,
        line: &str,
        words: &[&str],
        succeeds: Option<bool>,
    ) -> anyhow::Result<()> {
        // At its recorded time of day, a schedule would start backups in the middle of the script.
        let (mut words, distant) = (words.to_vec(), crate::backups::distant_time());
        if let Some(flag) = words.iter().position(|it| *it == "--at") {
            words[flag + 1] = &distant;
        }
        let response = self.execute("clusterctl", &words).await?;
        ensure!(
            succeeds.is_none_or(|it| it == (response.code == 0)),
            "{response:?}"
        );
        self.last = printed(&response);
        self.outputs.push(Output::new(
            line,
            succeeds.map(|_| response.code),
            &self.last,
        ));
        Ok(())
    }

    async fn until(
        &mut self,
        (pointer, operator, value): (&str, &str, &str),
        words: &[&str],
    ) -> anyhow::Result<()> {
        let look = async || {
            let response = self.execute("clusterctl", words).await?;
            let json = printed(&response);
            let found = text(&json, pointer).with_context(|| response.err.clone())?;
            let holds = match operator {
                "=" => found == value,
                "!=" => found != value,
                "~" => found.contains(value),
                _ => bail!("unknown operator {operator}"),
            };
            ensure!(holds, "{pointer} is {found} in {json}");
            Ok(Some(json))
        };
        self.last = wait_until(pointer, look).await?;
        Ok(())
    }

    async fn execute(&self, program: &str, words: &[&str]) -> anyhow::Result<CommandOutput> {
        let mut command = tokio::process::Command::new(self.programs.0.join(program));
        command
            .args(words)
            .current_dir(self.folder())
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .envs(&self.cluster.local.plan.environment)
            .env("XDG_CONFIG_HOME", self.folder().join("config"))
            .env("CLUSTERCTL_OUTPUT", "json")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        if !words.contains(&"--context") {
            command.env("CLUSTERCTL_SERVER", self.folder().join("n1/clusterd.sock"));
        }
        let output = tokio::time::timeout(PATIENCE, command.output()).await??;
        Ok(CommandOutput {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8(output.stdout)?,
            err: String::from_utf8(output.stderr)?,
        })
    }

    /// Joins a node with the token that the last command printed.
    async fn join(&self, node: &str) -> anyhow::Result<()> {
        let line = text(&self.last, "/line")?;
        let token = line.rsplit([' ', '<']).next().unwrap_or_default();
        clusterctl::private_file::write(&self.folder().join("join-token"), token.as_bytes())?;
        let data_dir = self.folder().join(node).display().to_string();
        let words = [
            "--data-dir",
            &data_dir,
            "--name",
            node,
            "join",
            "--skip-check",
            "--token-file",
            "join-token",
        ];
        self.execute("clusterd", &words).await?.ended(0).map(drop)
    }

    /// Repeats one request. Level 0 logs every duplicate, which triggers a snapshot without changing the state.
    async fn pad(&self, entries: u64) -> anyhow::Result<()> {
        let mut connection = self.cluster.local.connect_socket(0).await?;
        let request = NodeUncordonRequest {
            change: Some(Change {
                request_id: "pad".into(),
                actor: "admin".into(),
                ..Change::default()
            }),
            node: "n1".into(),
            ..NodeUncordonRequest::default()
        };
        for _ in 0..entries {
            connection.api.node_uncordon(request.clone()).await?;
        }
        Ok(())
    }

    /// The OpenAPI document that n1 serves.
    pub async fn openapi(&self) -> anyhow::Result<Value> {
        let shown = self.execute("clusterctl", &["cluster", "ca", "show"]);
        let root = text(&printed(&shown.await?), "/roots/0/certificate_pem")?;
        let http = reqwest::Client::builder()
            .add_root_certificate(reqwest::Certificate::from_pem(root.as_bytes())?)
            .no_proxy()
            .build()?;
        let address = self.cluster.local.nodes[0].address;
        let url = format!("https://{address}/v1/openapi.json");
        let response = http.get(url).send().await?.error_for_status()?;
        Ok(serde_json::from_slice(&response.bytes().await?)?)
    }

    /// The metrics of all running nodes: one line per name, and one per name and label.
    pub async fn metrics(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut lines = BTreeSet::new();
        for node in self.cluster.local.nodes.iter().filter(|node| node.pid != 0) {
            for series in tests::scrape::figures(&self.cluster, &node.name)
                .await?
                .keys()
            {
                let (name, labels) = series.split_once('{').unwrap_or((series, ""));
                let labels = labels.split("\",").filter_map(|it| it.split_once('='));
                lines.extend(labels.map(|(label, _)| format!("{name} {label}")));
                lines.insert(name.to_owned());
            }
        }
        Ok(lines)
    }
}

/// Stops a node's `clusterd` as systemd does. Its guests keep running.
pub async fn stop_clusterd(cluster: &mut TestCluster, node: &str) -> anyhow::Result<()> {
    let at = cluster.local.index_of(node)?;
    let pid = cluster.local.nodes[at].pid;
    ensure!(pid > 0, "{node} is not running");
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    let exited = async || {
        Ok(fs::read(format!("/proc/{pid}/cmdline"))
            .unwrap_or_default()
            .is_empty()
            .then_some(()))
    };
    wait_until("clusterd to exit", exited).await?;
    cluster.local.kill_clusterd(at);
    Ok(())
}

/// The last JSON value on stdout, or else the JSON error on stderr.
fn printed(response: &CommandOutput) -> Value {
    let values = serde_json::Deserializer::from_str(&response.out).into_iter::<Value>();
    let error = || serde_json::from_str(response.err.lines().next_back()?).ok();
    values
        .map_while(Result::ok)
        .last()
        .or_else(error)
        .unwrap_or_default()
}

fn text(json: &Value, pointer: &str) -> anyhow::Result<String> {
    match json.pointer(pointer.trim_end_matches('/')) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(other) => Ok(other.to_string()),
        None => bail!("no {pointer} in {json}"),
    }
}

#[tokio::test]
async fn a_changed_disk_is_detected() -> anyhow::Result<()> {
    let mut session = Session::new([127, 98, 3], None).await?;
    for (content, is_same) in [("data", true), ("data", true), ("dbta", false)] {
        fs::write(session.folder().join("disk"), content)?;
        let result = session.step("", &["@hash", "contents", "disk"]).await;
        assert_eq!(result.is_ok(), is_same);
    }
    Ok(())
}
