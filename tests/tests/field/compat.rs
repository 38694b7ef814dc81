//! Checks this build against the recorded releases in `tests/releases`. The README there describes the files.

mod api;
mod archive;
mod breaks;
mod command_line;
mod file_records;
mod output;
mod record;
mod routes;
mod script;
mod servers;
mod site_upgrade;
mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clusterd::raft;
use host_util::testing::wait_until;
use serde_json::{Value, json};

use self::breaks::Breaks;
use self::script::Session;

/// The fixture directory of one release.
struct Release(PathBuf);

impl Release {
    fn root() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
    }

    fn all() -> anyhow::Result<Vec<Release>> {
        let names = fs::read_to_string(Release::root().join("index.txt"))?;
        let all: Vec<Release> = lines(&names).map(Release::named).collect();
        ensure!(!all.is_empty(), "no release is listed");
        Ok(all)
    }

    /// The first release that has `file`, and all later ones.
    fn having(file: &str) -> anyhow::Result<Vec<Release>> {
        let all = Release::all()?.into_iter();
        let later = Vec::from_iter(all.skip_while(|it| !it.0.join(file).exists()));
        ensure!(!later.is_empty(), "no release has {file}");
        Ok(later)
    }

    fn named(name: &str) -> Release {
        Release(Release::root().join(name))
    }

    fn read(&self, file: &str) -> anyhow::Result<String> {
        let path = self.0.join(file);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Fails on every breaking change that neither `breaks.txt` nor the release's `conflicts.txt` lists.
    fn check(&self, mut breaks: Vec<String>) -> anyhow::Result<()> {
        let conflicts = self.read("conflicts.txt").unwrap_or_default();
        let intended = Breaks::of(self)?;
        breaks.retain(|it| !intended.accepts(it) && lines(&conflicts).all(|known| known != it));
        ensure!(
            breaks.is_empty(),
            "this build breaks {}:\n{}",
            self.0.display(),
            breaks.join("\n")
        );
        Ok(())
    }
}

/// The lines of a fixture file, without comments and blank lines.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[test]
fn grpc_api_stays_compatible() -> anyhow::Result<()> {
    let current = api::describe(proto::DESCRIPTORS)?;
    for release in Release::all()? {
        let old = api::describe(&fs::read(release.0.join("api.binpb"))?)?;
        release.check(old.difference(&current).cloned().collect())?;
    }
    Ok(())
}

#[test]
fn rest_routes_stay_compatible() -> anyhow::Result<()> {
    let current = routes::describe(&routes::current()?);
    for release in Release::having(routes::FILE)? {
        let old = routes::describe(&serde_json::from_str(&release.read(routes::FILE)?)?);
        release.check(old.difference(&current).cloned().collect())?;
    }
    Ok(())
}

#[test]
fn commands_flags_and_config_keys_remain() -> anyhow::Result<()> {
    let programs = command_line::Programs::current()?;
    let current = programs.describe()?;
    for release in Release::all()? {
        let old = release.read("command-line.txt")? + &release.read("hidden.txt")?;
        release.check(programs.missing(&old, &current)?)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_scripts_get_compatible_output() -> anyhow::Result<()> {
    for release in Release::all()? {
        let mut session = Session::new(script::SCRATCH_SUBNET, None).await?;
        session.run(&release, "commands.txt").await?;
        release.check(output::breaks(
            &release.read("output.jsonl")?,
            &session.outputs,
        )?)?;
        let (old, by_event) = (release.read("metrics.txt")?, event_metrics()?);
        let is_steady = |metric: &str| !lines(&by_event).any(|name| metric.starts_with(name));
        let exported = async || {
            let current = session.metrics().await?;
            let missing =
                lines(&old).filter(|metric| is_steady(metric) && !current.contains(*metric));
            release
                .check(missing.map(str::to_owned).collect())
                .map(Some)
        };
        wait_until("the metrics", exported).await?;
    }
    Ok(())
}

fn event_metrics() -> std::io::Result<String> {
    fs::read_to_string(Release::root().join("event-metrics.txt"))
}

#[test]
fn clusterd_keeps_the_names_of_event_metrics() -> anyhow::Result<()> {
    let clusterd = clusterctl::local::program("clusterd")?;
    for name in lines(&event_metrics()?) {
        let mut grep = std::process::Command::new("grep");
        let found = grep.args(["-qF", name]).arg(&clusterd).status()?;
        ensure!(found.success(), "clusterd has no metric {name}");
    }
    Ok(())
}

#[test]
fn old_logs_replay_to_the_same_state() -> anyhow::Result<()> {
    for release in Release::all()? {
        let folder = tempfile::tempdir()?;
        archive::unpack(&release, folder.path())?;
        let expected = raft::read_state(fs::read(archive::saved_state(folder.path())?)?.into())?;
        let n3 = folder.path().join("n3");
        let snapshots = fs::read_dir(n3.join("raft/snapshots"))?.count();
        ensure!(snapshots == 0, "n3 must replay from the first entry");
        let node = clusterd::node::kept_identity(&n3)?.context("n3 is not a member")?;
        let mut replayed = raft::inspect_log(&n3.join("raft"), node)?.state;
        // Only duplicate requests, which change nothing else, follow the end of n3's log.
        replayed.applied = expected.applied;
        // No list of intended breaks applies here, because replicas would diverge.
        let found = differences("", &json!(expected), &json!(replayed));
        ensure!(found.is_empty(), "{}: {found:#?}", release.0.display());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_clusters_open_with_their_data() -> anyhow::Result<()> {
    for release in Release::all()? {
        let mut session = Session::new(script::STORED_SUBNET, None).await?;
        session.variables = archive::unpack(&release, session.folder())?;
        session.run(&release, "reopen.txt").await?;
    }
    Ok(())
}

/// The paths at which two states differ.
fn differences(path: &str, old: &Value, new: &Value) -> Vec<String> {
    match (old, new) {
        _ if old == new => Vec::new(),
        (Value::Object(old), Value::Object(new)) if old.keys().eq(new.keys()) => old
            .iter()
            .flat_map(|(key, old)| differences(&format!("{path}/{key}"), old, &new[key]))
            .collect(),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => (0..old.len())
            .flat_map(|at| differences(&format!("{path}/{at}"), &old[at], &new[at]))
            .collect(),
        _ => vec![format!("{path}: was {old}, is {new}")],
    }
}

#[test]
fn a_reworded_event_fails_the_check() {
    let state = |detail| json!({ "level": 2, "events": [{ "detail": detail }] });
    let found = differences("", &state("made"), &state("created"));
    assert_eq!(found, [r#"/events/0/detail: was "made", is "created""#]);
}
