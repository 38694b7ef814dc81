//! Runs the cutover failure table of `tests::cutover`: the marked rows in pre-merge CI, and all in the long tier.

use std::collections::BTreeSet;

use anyhow::ensure;
use tests::cutover::matrix::{FAULTS, STEPS, UNTESTED};
use tests::cutover::{Guest, Outcome, Row, play, play_over, rows};

/// Selects rows of either tier by comma-separated parts of their titles.
const ONLY: &str = "BATON_ROWS";

/// Runs the rows of this tier that satisfy `takes`.
async fn part(takes: impl Fn(&Row) -> bool) -> anyhow::Result<()> {
    let mine: Vec<&Row> = rows().filter(|row| takes(row)).collect();
    ensure!(!mine.is_empty(), "no row of the table");
    let all = host_util::testing::by_tier(false, true);
    let only = std::env::var(ONLY).ok();
    let chosen = |row: &Row| match &only {
        Some(words) => words.split(',').any(|word| row.title().contains(word)),
        None => all || row.pre_merge,
    };
    let chosen: Vec<&Row> = mine.into_iter().filter(|row| chosen(row)).collect();
    play(Guest::SelfChecking, &chosen).await
}

fn stays(row: &Row) -> bool {
    let stays = [Outcome::Continues, Outcome::ContinuesRekeyed];
    row.outcomes.iter().all(|outcome| stays.contains(outcome))
}

fn restarts(row: &Row) -> bool {
    row.outcomes == [Outcome::Restarts]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_migration_stays_on_the_source() -> anyhow::Result<()> {
    part(stays).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_cutover_survives_failures() -> anyhow::Result<()> {
    part(|row| !stays(row) && !restarts(row)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_memory_restarts_the_vm_once() -> anyhow::Result<()> {
    part(restarts).await
}

/// QEMU runs the copy rounds itself, so they have no failpoints.
fn is_known_to_qemu(row: &Row) -> bool {
    let rounds = ["source.round", "sink.round"];
    !row.failpoints().iter().any(|name| rounds.contains(name))
}

#[ignore = "takes minutes: .ci/long qemu-cutover"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_row_holds_on_qemu_too_with_tcp() -> anyhow::Result<()> {
    every_row_on_qemu("tcp").await
}

#[ignore = "takes minutes: .ci/long qemu-cutover"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_row_holds_on_qemu_too_with_compression() -> anyhow::Result<()> {
    every_row_on_qemu("compression").await
}

#[ignore = "takes minutes: .ci/long qemu-cutover"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_row_holds_on_qemu_too_with_multichannel() -> anyhow::Result<()> {
    every_row_on_qemu("multichannel").await
}

async fn every_row_on_qemu(transport: &str) -> anyhow::Result<()> {
    if !tests::counter::has_qemu() {
        host_util::skip!(
            "every_row_on_qemu",
            "no QEMU: apt-get install qemu-system-x86"
        );
        return Ok(());
    }
    let only = std::env::var(ONLY).unwrap_or_default();
    let chosen = |row: &&Row| only.split(',').any(|word| row.title().contains(word));
    let rows: Vec<&Row> = rows()
        .chain(tests::cutover::children::ROWS)
        .filter(chosen)
        .filter(|row| is_known_to_qemu(row))
        .collect();
    play_over(Some(transport), Guest::Counting, &rows).await
}

/// The failpoints of resizing, hot-plugging, filling and merging, which their own tests arm.
const NOT_OF_A_CUTOVER: [&str; 8] = [
    "definition.before_write",
    "agent.after_merge",
    "agent.before_spawn",
    "fill.before_step",
    "fill.before_report",
    "agent.before_grow",
    "agent.after_new_disk",
    "agent.before_set_devices",
];

/// The names in `failpoint::reach("…")` in the sources of one program.
fn failpoints(program: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut folders = vec![std::path::Path::new(root).join(program).join("src")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let text = std::fs::read_to_string(&path).expect("a source");
            let names = text.split("failpoint::reach(\"").skip(1);
            found.extend(names.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
        }
    }
    found
}

#[test]
fn rows_cover_exactly_the_cutover_failpoints() {
    let there: BTreeSet<String> = ["clusterd", "monitor-core", "vmm"]
        .into_iter()
        .flat_map(failpoints)
        .filter(|name| {
            !["operation.", "remote.", "replica.", "settings."]
                .iter()
                .any(|it| name.starts_with(it))
        })
        .filter(|name| !NOT_OF_A_CUTOVER.contains(&&**name))
        .collect();
    assert!(there.len() > 10, "{there:?}");
    let armed = rows().flat_map(Row::failpoints).map(str::to_owned);
    let armed: BTreeSet<String> = armed.collect();
    assert_eq!(armed, there);
}

#[test]
fn rows_are_unique_and_ci_covers_each_outcome() {
    let names: BTreeSet<&str> = rows().map(|row| row.name).collect();
    assert_eq!(names.len(), rows().count());
    for outcome in [
        Outcome::Continues,
        Outcome::ContinuesRekeyed,
        Outcome::Moves,
        Outcome::Restarts,
    ] {
        let mut pre_merge = rows().filter(|row| row.pre_merge);
        assert!(
            pre_merge.any(|row| row.outcomes == [outcome]),
            "{outcome:?}"
        );
    }
}

#[test]
fn every_matrix_cell_has_a_row_or_reason() {
    let mut empty = Vec::new();
    for step in STEPS {
        for fault in FAULTS {
            let cell = (step, fault);
            let played = rows().any(|row| row.cell == Some(cell));
            let reason = UNTESTED.iter().find(|left| (left.0, left.1) == cell);
            match (played, reason) {
                (true, None) => {}
                (false, Some((_, _, why))) => assert!(!why.is_empty(), "{cell:?} has no reason"),
                (true, Some(_)) => panic!("{cell:?} is played and has a reason not to be"),
                (false, None) => empty.push(cell),
            }
        }
    }
    assert!(empty.is_empty(), "nobody plays {empty:?}");
}
