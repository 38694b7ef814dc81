//! A command that is given a path removes or overwrites only what Baton created there.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use clusterctl::local::{processes_of, program};

/// A user's home directory, in which commands run.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> anyhow::Result<Home> {
        Ok(Home(tempfile::tempdir()?))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns whether the command succeeded, and its messages.
    fn run(&self, line: &str) -> anyhow::Result<(bool, String)> {
        let output = Command::new(program("clusterctl")?)
            .args(line.split(' '))
            .current_dir(self.path())
            .env_clear()
            .envs(std::env::vars().filter(|(name, _)| name.starts_with("BATON_") || name == "PATH"))
            .envs([("HOME", self.path()), ("TMPDIR", self.path())])
            .stdin(Stdio::null())
            .output()?;
        Ok((output.status.success(), String::from_utf8(output.stderr)?))
    }

    fn does(&self, line: &str) -> anyhow::Result<()> {
        let (succeeded, said) = self.run(line)?;
        ensure!(succeeded, "{line}: {said}");
        Ok(())
    }

    fn refuses(&self, line: &str, words: &str) -> anyhow::Result<()> {
        let (succeeded, said) = self.run(line)?;
        ensure!(!succeeded && said.contains(words), "{line}: {said}");
        Ok(())
    }

    fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let entries = fs::read_dir(self.path().join(folder))?;
        entries
            .map(|entry| Ok(entry?.file_name().display().to_string()))
            .collect()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = self.run("dev down --dir lab");
    }
}

#[test]
fn a_directory_with_files_is_refused() -> anyhow::Result<()> {
    let home = Home::new()?;
    fs::create_dir(home.path().join("lab"))?;
    fs::write(home.path().join("lab/thesis.txt"), "mine")?;
    home.refuses("dev up --nodes 1 --dir lab", "it is not empty")?;
    home.refuses("demo --dir lab", "it is not empty")?;
    ensure!(home.list("lab")? == ["thesis.txt"]);
    Ok(())
}

#[test]
fn dev_down_removes_only_the_cluster() -> anyhow::Result<()> {
    let home = Home::new()?;
    let (lab, copy) = (home.path().join("lab"), home.path().join("copy"));
    home.does("dev up --nodes 1 --lun 256MiB --dir lab")?;
    fs::write(lab.join("thesis.txt"), "mine")?;

    fs::create_dir(&copy)?;
    fs::copy(lab.join("cluster.json"), copy.join("cluster.json"))?;
    home.refuses("dev down --dir copy", "it was copied or moved")?;

    home.does("dev down --dir lab")?;
    ensure!(home.list("lab")? == ["thesis.txt"]);
    ensure!(processes_of(&lab).is_empty());

    // The directory itself goes only if it was created for the cluster.
    fs::remove_file(lab.join("thesis.txt"))?;
    home.does("dev up --nodes 1 --dir lab")?;
    home.does("dev down --dir lab")?;
    fs::remove_dir(&lab)?;
    home.does("dev up --nodes 1 --dir lab")?;
    home.does("dev down --dir lab")?;
    ensure!(!lab.exists());
    Ok(())
}

#[test]
fn a_screenshot_replaces_no_other_kind_of_file() -> anyhow::Result<()> {
    let home = Home::new()?;
    fs::write(home.path().join("web.raw"), "a disk")?;
    let line = "--server ./absent.sock vm screenshot web web.raw";
    home.refuses(line, "is not a PNG image")
}
