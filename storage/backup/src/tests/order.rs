//! The order and retention of backups whose clock was wrong.

use super::*;

const DAY_MS: u64 = 86_400_000;

/// Returns the days of the backups that a prune on that day keeps, in their order.
async fn kept(repository: &Repository, today: u64, retention: Retention) -> Vec<u64> {
    let listing = repository.list(Some("db")).await.unwrap();
    let verdicts = listing.judge_at(today * DAY_MS, retention, |_| true);
    let judged = listing.backups.iter().zip(verdicts);
    let kept = judged.filter(|(_, verdict)| *verdict == Verdict::Keep);
    kept.map(|(it, _)| it.taken_at_ms() / DAY_MS).collect()
}

fn last(last: u32) -> Retention {
    Retention {
        last,
        ..Retention::default()
    }
}

#[tokio::test]
async fn the_newest_backup_stays_whatever_its_date() {
    // The clock is ahead and corrected; the clock is set back.
    for days in [[10, 90, 91, 11, 12], [10, 11, 12, 1, 2]] {
        for are_numbered in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let repository = repository(directory.path());
            for (index, day) in days.into_iter().enumerate() {
                let mut backup = small(&repository, day, None).await;
                if index < 3 && !are_numbered {
                    make_unnumbered(&repository, &mut backup).await;
                }
                assert_eq!(kept(&repository, day, last(1)).await, [day]);
            }
            assert_eq!(kept(&repository, 100, last(5)).await, days);
            assert_eq!(kept(&repository, 100, last(2)).await, days[3..]);
        }
    }
}

#[tokio::test]
async fn future_backups_displace_no_others() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    for day in [9, 10, 11, 90, 91, 12] {
        small(&repository, day, None).await;
    }
    let daily = Retention {
        daily: 3,
        ..Retention::default()
    };
    assert_eq!(kept(&repository, 12, daily).await, [10, 11, 90, 91, 12]);
}

#[tokio::test]
async fn unnumbered_backups_are_placed_by_time() {
    let directory = tempfile::tempdir().unwrap();
    let repository = repository(directory.path());
    for day in [1, 2, 3, 90] {
        let mut backup = small(&repository, day, None).await;
        if day != 2 {
            make_unnumbered(&repository, &mut backup).await;
        }
    }
    assert_eq!(kept(&repository, 4, last(4)).await, [1, 2, 3, 90]);
    assert_eq!(kept(&repository, 4, last(1)).await, [3, 90]);
}
