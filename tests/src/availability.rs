//! Checks that guests send and write again under each lasting fault of one host or path, and that the cause is reported.
//!
//! | Module | Purpose |
//! |---|---|
//! | `table` | The faults, and the expected responses |
//! | `rows` | Combines faults with kinds of volume and guest |
//! | `frames` | Observes the guests from the switch |
//! | `outcome` | Judges the observations, and computes the figures |
//! | `host`, `storage`, `site` | The hosts, the storage servers and the cluster |
//! | `guest`, `faults` | Starts the guests; injects and repairs the faults |
//! | `trial` | Runs the rows that share a fault and a volume |
//! | `ceph_site`, `ceph_rows` | Hosts that run Ceph themselves, and their rows |
//! | `mixed_site` | A site with every kind of volume, and a paired cluster |
//! | `usage`, `endurance` | Measures the processes and the state; runs that site for hours |

mod ceph_rows;
mod ceph_site;
mod endurance;
mod faults;
mod frames;
mod guest;
mod host;
mod mixed_site;
mod outcome;
mod rows;
mod site;
mod storage;
mod table;
mod trial;
mod usage;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use host_util::testing::wait_until;

pub use self::ceph_site::CephSite;
pub use self::mixed_site::MixedSite;
use self::outcome::{Outcome, Outcomes};
use self::rows::Row;
use self::site::Site;
use self::table::Volume;
use crate::chaos::network;

/// Check that guests recover from each fault of one host or path.
#[derive(clap::Parser)]
pub struct Options {
    /// Run only these rows. Each part of a name may be a prefix.
    #[arg(value_name = "FAULT[/VOLUME[/GUEST]]")]
    rows: Vec<String>,
    /// Run the rows for Ceph on the hosts instead: all, or those with these prefixes.
    #[arg(
        long,
        value_name = "ceph-hosts[/ROW]",
        value_delimiter = ',',
        conflicts_with = "rows"
    )]
    only: Vec<String>,
    /// Run each fault with every kind of volume, with all kinds of guest at once, and for longer.
    #[arg(long)]
    full: bool,
    /// Instead, run one cluster with 30 guests and every kind of volume for this long, with a fault every few minutes.
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["rows", "only", "full", "resume", "list"])]
    endurance: Option<u64>,
    /// Rotate the kinds of volume and guest.
    #[arg(long, default_value_t = 0)]
    seed: u32,
    /// Record the outcomes in this file, and skip the rows that it records as passed.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Print the names of the rows instead of running them.
    #[arg(long)]
    list: bool,
    /// Print the figures as one JSON object on stdout.
    #[arg(long)]
    json: bool,
}

/// Runs the selected rows and prints the figures. Fails if a row fails.
pub fn run(options: &Options) -> anyhow::Result<()> {
    if let Some(minutes) = options.endurance {
        if let Some(why) = MixedSite::missing() {
            bail!("the endurance test cannot run here: {why}");
        }
        let duration = Duration::from_secs(minutes.saturating_mul(60));
        let figures = isolated(async || endurance::run(duration, options.seed).await)?;
        figures.print(options.json);
        return Ok(());
    }
    let mut rows = rows::select(&options.rows, options.full, options.seed as usize)?;
    rows.retain(|_| options.only.is_empty());
    let mut hosted = ceph_rows::select(&options.only)?;
    let mut names: Vec<String> = rows.iter().map(Row::name).collect();
    names.extend(hosted.iter().copied().map(String::from));
    if options.list {
        println!("{}", names.join("\n"));
        return Ok(());
    }
    let volumes =
        (rows.iter().map(|row| row.volume)).chain(hosted.front().map(|_| Volume::CephHosts));
    if let Some(why) = site::missing(volumes) {
        bail!("the availability suite cannot run here: {why}");
    }
    let mut outcomes = match &options.resume {
        Some(file) if file.exists() => load(file).with_context(|| file.display().to_string())?,
        _ => Outcomes::new(),
    };
    let mut pending = VecDeque::from(rows);
    pending.retain(|row| !outcomes.get(&row.name()).is_some_and(Outcome::has_passed));
    hosted.retain(|name| !outcomes.get(*name).is_some_and(Outcome::has_passed));
    while !pending.is_empty() || !hosted.is_empty() {
        isolated(async || {
            if hosted.is_empty() {
                return run_on_one_site(options, &mut pending, &mut outcomes).await;
            }
            ceph_rows::run_on_one_site(&mut hosted, |name, outcome| {
                outcomes.insert(name.to_owned(), outcome);
                options
                    .resume
                    .iter()
                    .try_for_each(|file| save(file, &outcomes))
            })
            .await
        })?;
    }
    outcomes.retain(|name, _| names.contains(name));
    outcome::figures(&outcomes).print(options.json);
    outcomes.retain(|_, outcome| !outcome.has_passed());
    let failed: Vec<String> = outcomes.into_keys().collect();
    ensure!(failed.is_empty(), "these rows failed: {}", failed.join(" "));
    Ok(())
}

/// Runs a test in new namespaces, which have the first bridge.
pub fn isolated<T: Send>(
    test: impl AsyncFnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    test_servers::host::isolated(|| {
        network::enter()?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        runtime.block_on(test())
    })
}

/// Starts a cluster, and runs rows until one fails or needs a new cluster.
async fn run_on_one_site(
    options: &Options,
    pending: &mut VecDeque<Row>,
    outcomes: &mut Outcomes,
) -> anyhow::Result<()> {
    let mut began = Instant::now();
    let mut site = Site::start(pending[0].volume).await?;
    while !pending.is_empty() {
        let rows = rows::take_trial(pending, options.full);
        let mut has_passed = true;
        for (row, outcome) in rows
            .iter()
            .zip(trial::run(&mut site, &rows, options.full).await)
        {
            let seconds = began.elapsed().as_secs();
            eprintln!("{} ({seconds} s): {outcome}", row.name());
            has_passed &= outcome.has_passed();
            outcomes.insert(row.name(), outcome);
        }
        began = Instant::now();
        if let Some(file) = &options.resume {
            save(file, outcomes).with_context(|| file.display().to_string())?;
        }
        if !has_passed {
            site.print_state().await;
            eprintln!("  logs: {}", site.keep_logs());
            break;
        }
        if !pending.front().is_some_and(|next| site.suits(*next)) {
            break;
        }
        let removed = async || guest::remove_all(&site.cluster).await.map(Some);
        let removed = wait_until("the removal of the guests", removed).await;
        removed.with_context(|| format!("logs: {}", site.keep_logs()))?;
    }
    Ok(())
}

fn load(file: &Path) -> anyhow::Result<Outcomes> {
    Ok(serde_json::from_slice(&std::fs::read(file)?)?)
}

/// Replaces the file in one step, so that an interrupted run leaves it intact.
fn save(file: &Path, outcomes: &Outcomes) -> anyhow::Result<()> {
    let new = file.with_extension("new");
    std::fs::write(&new, serde_json::to_vec_pretty(outcomes)?)?;
    Ok(std::fs::rename(new, file)?)
}
