//! Cutover failures that only QEMU VMs have: a child process dies while its monitor survives.

use super::Action::{KillChild, Release};
use super::Outcome::{Continues, ContinuesRekeyed, Moves, Restarts};
use super::Point::Copying;
use super::Role::{Destination, Source, Third};
use super::table::{CLAIMING, COMMITTED, IN_DOUBT};
use super::{Row, row};

macro_rules! deaths_of {
    ($child:literal) => {
        [
            row(
                concat!("the destination's ", $child, " dies while memory arrives"),
                Third,
                Copying,
                &[KillChild(Destination, $child)],
                &[Continues, ContinuesRekeyed],
            ),
            row(
                concat!("the destination's ", $child, " dies before the claim"),
                Third,
                CLAIMING,
                &[KillChild(Destination, $child), Release],
                &[ContinuesRekeyed],
            ),
            row(
                concat!("the destination's ", $child, " dies in doubt"),
                Third,
                IN_DOUBT,
                &[KillChild(Destination, $child), Release],
                &[ContinuesRekeyed, Restarts],
            ),
            row(
                concat!("the destination's ", $child, " dies after the commit"),
                Third,
                COMMITTED,
                &[KillChild(Destination, $child), Release],
                &[Restarts],
            ),
            row(
                concat!("the source's ", $child, " dies while memory is copied"),
                Third,
                Copying,
                &[KillChild(Source, $child)],
                &[Restarts],
            ),
            row(
                concat!("the source's ", $child, " dies in doubt"),
                Third,
                IN_DOUBT,
                &[KillChild(Source, $child), Release],
                &[Moves, Restarts],
            ),
        ]
    };
}

pub const ROWS: &[Row] = [deaths_of!("qemu"), deaths_of!("swtpm")].as_flattened();
