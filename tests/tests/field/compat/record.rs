//! Records the fixtures of a release by running its programs.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use serde_json::json;

use super::command_line::Programs;
use super::script::{STORED_SUBNET, Session};
use super::{Release, archive, routes, servers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes fixtures: cargo xtask record-release"]
async fn record_release() -> anyhow::Result<()> {
    let variable = |name| std::env::var(name).with_context(|| format!("{name} is not set"));
    let release = Release::named(&variable("BATON_RELEASE")?);
    let programs = Programs(PathBuf::from(variable("BATON_OLD_PROGRAMS")?));
    let write = |file, lines: Vec<String>| fs::write(release.0.join(file), lines.join("\n") + "\n");

    let command_line = programs.describe()?;
    release.check(programs.missing(&release.read("hidden.txt")?, &command_line)?)?;
    write("command-line.txt", Vec::from_iter(command_line))?;

    let mut session = Session::new(STORED_SUBNET, Some(&programs.0)).await?;
    session.run(&release, "commands.txt").await?;
    write(
        "output.jsonl",
        session
            .outputs
            .iter()
            .map(|it| json!(it).to_string())
            .collect(),
    )?;
    write("metrics.txt", Vec::from_iter(session.metrics().await?))?;
    let document = serde_json::to_string_pretty(&session.openapi().await?)?;
    write(routes::FILE, vec![document])?;

    session.run(&release, "store.txt").await?;
    archive::pack(&release, session.folder(), session.variables.clone())?;
    servers::record(&release, &programs.0)
}
