//! Reads a time zone from the host's database, as the table of offsets that the log stores.

use cluster_model::operations::TimeZone;
use jiff::Timestamp;
use jiff::tz::Offset;

/// A table covers the years 2025 to 2099.
const START: Timestamp = Timestamp::constant(1_735_689_600, 0);
const END: Timestamp = Timestamp::constant(4_102_444_800, 0);

#[derive(Debug, thiserror::Error)]
#[error(
    "`{0}` is not a time zone in this node's package tzdata; use a name such as Europe/Berlin or UTC"
)]
pub(crate) struct UnknownZone(String);

/// Ignores the case of the name, and takes a space for an underscore.
pub(crate) fn read(name: &str) -> Result<TimeZone, UnknownZone> {
    let unknown = || UnknownZone(name.to_owned());
    let zone = jiff::tz::TimeZone::get(&name.replace(' ', "_")).map_err(|_| unknown())?;
    let in_ms = |offset: Offset| i64::from(offset.seconds()) * 1_000;
    let mut offsets = vec![(0, in_ms(zone.to_offset(START)))];
    let changes = zone.following(START).take_while(|it| it.timestamp() < END);
    offsets.extend(changes.map(|it| (it.timestamp().as_millisecond() as u64, in_ms(it.offset()))));
    // A zone may change only its abbreviation.
    offsets.dedup_by_key(|(_, offset_ms)| *offset_ms);
    let name = zone.iana_name().ok_or_else(unknown)?.to_owned();
    Ok(TimeZone { name, offsets })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_becomes_a_table_of_offsets() {
        let zone = read("america/new york").unwrap();
        assert_eq!(zone.name, "America/New_York");
        // Daylight saving time began on 9 March 2025 at 07:00 UTC.
        assert_eq!(
            zone.offsets[..2],
            [(0, -18_000_000), (1_741_503_600_000, -14_400_000)]
        );
        assert_eq!(read("Asia/Kolkata").unwrap().offsets, [(0, 19_800_000)]);
        assert_eq!(read("utc").unwrap().offsets, [(0, 0)]);
        for other in ["Berlin", "../../../etc/localtime", "Etc/Unknown"] {
            assert!(read(other).is_err(), "{other}");
        }
    }
}
