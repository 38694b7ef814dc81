//! Records the commits that the database guest acknowledges on its console, and has the guest check them.

use std::time::Instant;

use anyhow::{Context, bail, ensure};
use host_util::testing::PATIENCE;
use tests::cluster::TestCluster;
use tests::linux::Terminal;

/// The number of new commits that each host must acknowledge before the next step.
const COMMITS_PER_HOST: u64 = 100;

/// Commits are numbered from 1 without gaps, so the latest acknowledgement covers all earlier ones.
#[derive(Clone, Copy, Debug, Default)]
struct Commit {
    number: u64,
    boot: u64,
}

pub(super) struct Ledger {
    vm: &'static str,
    console: Terminal,
    latest: Commit,
}

impl Ledger {
    /// Waits until a new guest commits.
    pub(super) async fn open(cluster: &TestCluster, vm: &'static str) -> anyhow::Result<Ledger> {
        let mut ledger = Ledger {
            vm,
            console: cluster.terminal(vm).await?,
            latest: Commit::default(),
        };
        ledger.await_commits().await?;
        Ok(ledger)
    }

    /// Follows the guest to its new host after `step`, and checks the commits of both hosts. `boot` is the number of
    /// boots that the guest must have had.
    pub(super) async fn follow(
        &mut self,
        cluster: &TestCluster,
        step: &str,
        boot: u64,
    ) -> anyhow::Result<()> {
        let followed = async {
            // The old console ends with its monitor.
            let deadline = Instant::now() + PATIENCE;
            while let Ok(line) = self.console.wait_for("\n").await {
                ensure!(Instant::now() < deadline, "the old copy still runs");
                self.record(&line)?;
            }
            let on_old_host = self.latest;
            self.console = cluster.terminal(self.vm).await?;
            self.await_commits().await?;
            let on_new_host = self.latest;
            ensure!(on_new_host.boot == boot, "{on_new_host:?}");
            self.check(on_old_host).await?;
            self.check(on_new_host).await?;
            println!("after {step}: found {on_old_host:?} and {on_new_host:?}");
            // The next step must meet a guest that is writing.
            self.await_commits().await
        };
        followed.await.with_context(|| format!("after {step}"))
    }

    async fn await_commits(&mut self) -> anyhow::Result<()> {
        let wanted = self.latest.number + COMMITS_PER_HOST;
        while self.latest.number < wanted {
            let line = self.console.wait_for("\n").await?;
            self.record(&line)?;
        }
        Ok(())
    }

    /// Checks that the disk has this commit and all earlier ones, and that the database is consistent.
    async fn check(&mut self, commit: Commit) -> anyhow::Result<()> {
        let Commit { number, boot } = commit;
        self.console.type_line(&format!("check {number}")).await?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            let line = self.console.wait_for("\n").await?;
            if let Some([_, written_in, intact_rows, problems]) = parse(&line, "checked") {
                ensure!(
                    (written_in, intact_rows, problems) == (boot, number, 0),
                    "{commit:?} was acknowledged, but the guest found: {line}"
                );
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the guest does not check");
            self.record(&line)?;
        }
    }

    fn record(&mut self, line: &str) -> anyhow::Result<()> {
        if line.starts_with("ledger: ") {
            bail!("the guest's database failed: {line}");
        }
        if let Some([number, boot]) = parse(line, "committed") {
            self.latest = Commit { number, boot };
        }
        Ok(())
    }
}

/// Parses `WORD NUMBER….`, and rejects a line that a migration has cut.
fn parse<const N: usize>(line: &str, word: &str) -> Option<[u64; N]> {
    let numbers = line.trim_end().strip_prefix(word)?.strip_suffix('.')?;
    let numbers = numbers.split_whitespace().map(|it| it.parse().ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}
