//! Converts options to the interval and offset of a backup or snapshot schedule.

use crate::client::CliError;
use crate::span;
use crate::value_error::ValueError;

const DAY_S: u32 = 86_400;
const WEEK_S: u32 = 7 * DAY_S;

/// From the Unix epoch on, which was a Thursday.
const WEEKDAYS: [&str; 7] = [
    "thursday",
    "friday",
    "saturday",
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
];

#[derive(Debug, clap::Args)]
pub(crate) struct TimeArgs {
    /// The interval, such as 6h. Default: 1d, or 7d with --on.
    #[arg(long, value_name = "INTERVAL", value_parser = interval_s)]
    every: Option<u32>,
    /// The time of day, in UTC unless the schedule has a time zone. Default: 00:00.
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day_s)]
    at: Option<u32>,
    /// The day of the week, such as sun.
    #[arg(long, value_name = "DAY", value_parser = weekday)]
    on: Option<u32>,
}

impl TimeArgs {
    /// The interval of a new schedule without `--every`.
    pub(crate) fn default_every_s(&self) -> u32 {
        self.on.map_or(DAY_S, |_| WEEK_S)
    }

    /// Returns the new interval and offset.
    pub(crate) fn over(&self, every_s: u32, offset_s: u32) -> Result<(u32, u32), CliError> {
        let every_s = self.every.unwrap_or(every_s);
        if self.on.is_some() && !every_s.is_multiple_of(WEEK_S) {
            return Err(CliError::local(
                "--on needs an interval of whole weeks, such as --every 7d",
            ));
        }
        let day_s = self.on.unwrap_or(offset_s / DAY_S) * DAY_S;
        Ok((
            every_s,
            day_s.saturating_add(self.at.unwrap_or(offset_s % DAY_S)),
        ))
    }
}

pub(crate) fn interval(seconds: u32) -> String {
    let mut units = [(DAY_S, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
    let (unit_s, unit) = units
        .find(|(unit_s, _)| seconds.is_multiple_of(*unit_s))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / unit_s)
}

pub(super) fn interval_s(text: &str) -> Result<u32, ValueError> {
    let seconds = span::lifetime_s(text.trim())?;
    u32::try_from(seconds).map_err(|_| ValueError::IntervalTooLong)
}

fn time_of_day_s(text: &str) -> Result<u32, ValueError> {
    let parse = || {
        let (hours, minutes) = text.trim().split_once(':')?;
        let (hours, minutes): (u32, u32) = (hours.parse().ok()?, minutes.parse().ok()?);
        (hours < 24 && minutes < 60).then(|| hours * 3_600 + minutes * 60)
    };
    parse().ok_or(ValueError::Expected("a time from 00:00 to 23:59"))
}

fn weekday(text: &str) -> Result<u32, ValueError> {
    let text = text.trim().to_lowercase();
    let day = WEEKDAYS
        .iter()
        .position(|day| text.len() >= 2 && day.starts_with(&text));
    day.map(|day| day as u32)
        .ok_or(ValueError::Expected("a day, such as mon or sunday"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_weekdays_parse_leniently() {
        assert_eq!(time_of_day_s("2:30"), Ok(9_000));
        assert_eq!(time_of_day_s(" 02:30 "), Ok(9_000));
        assert!(
            ["24:00", "2", "2:60", "-1:00"]
                .iter()
                .all(|it| time_of_day_s(it).is_err())
        );
        assert_eq!([weekday("Sun"), weekday("thursday")], [Ok(3), Ok(0)]);
        assert!(["s", "", "sundae"].iter().all(|it| weekday(it).is_err()));
    }
}
