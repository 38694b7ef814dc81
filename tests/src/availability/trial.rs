//! Runs one trial: starts the guests of its rows, injects the fault, observes, repairs, and waits for a healthy cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_util::testing::{PATIENCE, wait_until};

use super::outcome::{Outcome, Problem, Time};
use super::rows::Row;
use super::site::{FAULTY, Site};
use super::table::{Action, Fault, Guest, Impact, Recovery, Report};
use super::{faults, guest};
use crate::chaos::logs::Logs;

/// The least duration of a fault, which outlasts every lease.
const SHORT_FAULT: Duration = Duration::from_secs(15);
/// Also outlasts the deadlines after which a VM is restarted.
const LONG_FAULT: Duration = Duration::from_secs(50);
/// How long after its time limit a row still waits for steady writes and for the report.
const GRACE: Duration = Duration::from_secs(15);
const CROWD: usize = 60;

/// Returns the outcomes of rows that share a fault and a volume.
pub async fn run(site: &mut Site, rows: &[Row], is_long: bool) -> Vec<Outcome> {
    let fault = rows[0].fault;
    let subject = |row: &Row| Subject {
        kind: row.guest,
        number: 0,
        outcome: Outcome::default(),
    };
    let mut trial = Trial {
        site,
        subjects: rows.iter().map(subject).collect(),
        outcome: Outcome::default(),
        fault,
        limit: Duration::from_secs(fault.response.limit_s.into()),
        earlier_index: 0,
        awaited: fault.report,
        has_alerted: false,
    };
    if let Err(error) = trial.run(is_long).await {
        trial.outcome.add(Problem::Incomplete, format!("{error:#}"));
    }
    trial.site.alerted_rows += u32::from(trial.has_alerted);
    for subject in &mut trial.subjects {
        subject.outcome.include(&trial.outcome);
    }
    trial.subjects.into_iter().map(|it| it.outcome).collect()
}

/// The guest of one row.
struct Subject {
    kind: Guest,
    number: u8,
    outcome: Outcome,
}

struct Trial<'a> {
    site: &'a mut Site,
    subjects: Vec<Subject>,
    /// Applies to all rows.
    outcome: Outcome,
    fault: &'static Fault,
    limit: Duration,
    /// Events up to this log index belong to earlier rows.
    earlier_index: u64,
    /// The expected report, until it has appeared.
    awaited: Report,
    has_alerted: bool,
}

impl Trial<'_> {
    async fn run(&mut self, is_long: bool) -> anyhow::Result<()> {
        let events = self.site.cluster.events().await?;
        self.earlier_index = events.iter().map(|it| it.index).max().unwrap_or(0);
        if self.subjects[0].kind == Guest::Crowd {
            self.with_crowd().await?;
        } else {
            self.with_guests(is_long).await?;
        }
        Logs::default().check(&self.site.cluster.local.plan.folder)?;
        Ok(())
    }

    async fn with_guests(&mut self, is_long: bool) -> anyhow::Result<()> {
        for subject in &mut self.subjects {
            subject.number = guest::start(self.site, subject.kind).await?;
        }
        let numbers: Vec<u8> = self.subjects.iter().map(|it| it.number).collect();
        let works = |site: &Site| numbers.iter().all(|number| site.frames.of(*number).works);
        wait_until("the guests' writes", async || {
            Ok(works(self.site).then_some(()))
        })
        .await?;
        self.wait_healthy().await.context("before the fault")?;
        // A start avoids the host while its path is still recovering from the previous row's fault.
        for number in &numbers {
            let name = format!("g{number}");
            if self.site.cluster.vm(&name).await?.node != FAULTY {
                self.site.cluster.migrate(&name, FAULTY).await?;
            }
        }
        guest::hold_work(self.site)?;
        for subject in &self.subjects {
            guest::begin_work(self.site, subject.kind, subject.number).await?;
        }
        for number in &numbers {
            let vm = self.site.cluster.vm(&format!("g{number}")).await?;
            ensure!(vm.node == FAULTY, "{} is not on the faulty host", vm.name);
        }

        faults::inject(self.site, self.fault.actions).await?;
        guest::continue_work(self.site)?;
        self.site.frames.reset();
        let is_shared = self.fault.response.recovery == Recovery::Shared;
        let least = if is_long || is_shared {
            LONG_FAULT
        } else {
            SHORT_FAULT
        };
        self.observe(least, |site| is_shared || works(site)).await?;
        self.check_impact();
        // The state under the fault explains a failure best.
        if !is_shared && !self.check_recovery(self.limit, Some(Time::Recovery)) {
            return Ok(());
        }

        faults::repair(self.site, self.fault.actions).await?;
        self.site.frames.reset();
        self.observe(Duration::ZERO, works).await?;
        if self.check_recovery(self.limit, is_shared.then_some(Time::Resume)) {
            self.check_repaired().await;
            // The return to a repaired path must not stop the guests either.
            self.observe(Duration::ZERO, works).await?;
            self.check_recovery(GRACE + self.limit, None);
        }
        self.check_impact();
        Ok(())
    }

    fn check_impact(&mut self) {
        for subject in &mut self.subjects {
            let impact = match (subject.kind, self.fault.response.impact) {
                // QEMU pauses a guest for its cutover before it waits for the disks.
                (Guest::Migrating, Impact::DiskWaits) => Impact::Unreachable,
                (_, impact) => impact,
            };
            let seen = self.site.frames.of(subject.number);
            subject.outcome.check_impact(&seen, impact);
            if seen.has_failed_request
                && !matches!(
                    self.fault.actions,
                    [Action::Kill("vmm") | Action::Suspend("vmm") | Action::LimitMemory]
                )
            {
                subject.outcome.add(
                    Problem::DiskError,
                    "a request failed although no monitor was killed".into(),
                );
            }
        }
    }

    /// Records each guest's outage as `time`, and returns whether the trial continues. If not, no row passes.
    fn check_recovery(&mut self, limit: Duration, time: Option<Time>) -> bool {
        for Subject {
            number, outcome, ..
        } in &mut self.subjects
        {
            let seen = self.site.frames.of(*number);
            outcome.check_recovery(&seen, limit);
            outcome
                .seconds
                .extend(time.map(|time| (time, seen.outage.as_secs_f64())));
        }
        let is_good = self.subjects.iter().all(|it| it.outcome.has_passed());
        for subject in &mut self.subjects {
            if !is_good && subject.outcome.has_passed() {
                subject
                    .outcome
                    .add(Problem::Incomplete, "another guest failed".into());
            }
        }
        is_good && self.outcome.has_passed()
    }

    async fn with_crowd(&mut self) -> anyhow::Result<()> {
        let mut numbers = Vec::new();
        for _ in 0..CROWD {
            numbers.push(guest::start(self.site, Guest::Crowd).await?);
        }
        let waiting = |site: &Site, boots: usize| {
            let guests = numbers.iter().map(|number| site.frames.of(*number));
            guests
                .filter(|it| it.boots < boots || !it.has_written)
                .count()
        };
        wait_until("all guests' writes", async || {
            Ok((waiting(self.site, 1) == 0).then_some(()))
        })
        .await?;
        self.wait_healthy().await.context("before the fault")?;
        let began = Instant::now();
        faults::inject(self.site, self.fault.actions).await?;
        self.observe(Duration::ZERO, |site| waiting(site, 2) == 0)
            .await?;
        let (left, elapsed) = (waiting(self.site, 2), began.elapsed());
        self.outcome
            .seconds
            .insert(Time::MassFailover, elapsed.as_secs_f64());
        if left > 0 || elapsed > self.limit {
            self.outcome.add(
                Problem::Unrecovered,
                format!("{left} guests wait after {elapsed:.0?}"),
            );
        } else {
            faults::repair(self.site, self.fault.actions).await?;
            self.check_repaired().await;
        }
        for (kind, text) in self.events().await? {
            if matches!(kind.as_str(), "vm.crashed" | "vm.start-failed" | "vm.held") {
                self.outcome.add(Problem::NeedlessRestart, text);
            }
        }
        for number in numbers {
            self.outcome
                .check_impact(&self.site.frames.of(number), self.fault.response.impact);
        }
        Ok(())
    }

    /// Polls for at least `least`, until the report has appeared and `is_done` holds, or the time is up.
    async fn observe(
        &mut self,
        least: Duration,
        is_done: impl Fn(&Site) -> bool,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut last_error = String::new();
        while began.elapsed() < self.limit.max(least) + GRACE {
            self.site.tick().await?;
            // The cluster may be electing a leader.
            if let Err(error) = self.read_reports().await {
                last_error = format!("; {error:#}");
            }
            if began.elapsed() >= least && self.awaited.is_none() && is_done(self.site) {
                break;
            }
        }
        if let Some((kind, words)) = self.awaited.take() {
            self.outcome.add(
                Problem::Unexplained,
                format!("no `{kind}` names `{words}`{last_error}"),
            );
        }
        Ok(())
    }

    async fn read_reports(&mut self) -> anyhow::Result<()> {
        if self.has_alerted && self.awaited.is_none() {
            return Ok(());
        }
        let alerts = self.site.status().await?.alerts;
        self.has_alerted |= !alerts.is_empty();
        let Some((wanted, words)) = self.awaited else {
            return Ok(());
        };
        // Only the kinds of events contain a dot.
        let reports: Vec<(String, String)> = if wanted.contains('.') {
            self.events().await?
        } else {
            alerts.into_iter().map(|it| (it.kind, it.text)).collect()
        };
        for (kind, text) in reports {
            if wanted.split('|').any(|it| it == kind)
                && words.split(' ').all(|word| text.contains(word))
            {
                self.awaited = None;
            }
        }
        Ok(())
    }

    /// Returns the kind and text of this row's events.
    async fn events(&self) -> anyhow::Result<Vec<(String, String)>> {
        let events = self.site.cluster.events().await?.into_iter();
        let new = events.filter(|it| it.index > self.earlier_index);
        Ok(new.map(|it| (it.kind, it.detail)).collect())
    }

    async fn check_repaired(&mut self) {
        if let Err(error) = self.wait_healthy().await {
            self.outcome
                .add(Problem::Unrecovered, format!("after the repair: {error:#}"));
        }
    }

    async fn wait_healthy(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let health = self.site.check_health().await;
            if health.is_ok() || began.elapsed() > PATIENCE {
                return health.context("the cluster is not healthy");
            }
            self.site.tick().await?;
        }
    }
}
