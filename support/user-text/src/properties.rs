//! Properties of the parsers and of escaping. The seed is fixed, so a failure repeats; `tests/fuzz` explores further.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::{escape, file, mac, name, quantity, volume};

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_size_is_rounded_up_by_less_than_one_unit(thousandths in 2_000_u64..10_000_000, unit in 0_usize..6) {
        let (suffix, factor) = [
            ("M", 1_u64 << 20), ("Gi", 1 << 30), ("tib", 1 << 40),
            ("MB", 1_000_000), (" GB", 1_000_000_000), ("GiB", 1 << 30),
        ][unit];
        let text = format!("{}.{:03}{suffix}", thousandths / 1_000, thousandths % 1_000);
        let exact = (u128::from(thousandths) * u128::from(factor) / 1_000) as u64;
        prop_assert_eq!(quantity::bytes(&text), Ok(exact));
        let disk = quantity::disk_bytes(&text).unwrap();
        prop_assert!(disk.is_multiple_of(512) && (exact..exact + 512).contains(&disk));
        prop_assert!((exact..exact + (1 << 20)).contains(&(quantity::mib(&text).unwrap() << 20)));
    }

    #[test]
    fn a_duration_is_the_sum_of_its_parts(total in 0_u64..1 << 32, space in " ?") {
        let (days, hours, minutes) = (total / 86_400, total / 3_600 % 24, total / 60 % 60);
        let text = format!("{}w{}d{space}{hours}h{minutes}{space}m{}s", days / 7, days % 7, total % 60);
        prop_assert_eq!(quantity::seconds(&text), Ok(total));
    }

    #[test]
    fn every_spelling_of_a_mac_address_agrees(octets: [u8; 6]) {
        let hex = octets.map(|octet| format!("{octet:02x}"));
        for (group, separator) in [(1, ":"), (1, "-"), (1, ""), (2, "."), (2, "-"), (3, "-")] {
            let groups: Vec<String> = hex.chunks(group).map(<[String]>::concat).collect();
            prop_assert_eq!(mac::parse(&groups.join(separator).to_uppercase()), Some(hex.join(":")));
        }
    }

    #[test]
    fn every_encoding_gives_the_same_text(text in "[^\0\u{feff}]*") {
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for saved in [text.clone().into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            prop_assert_eq!(&file::decode(&saved).unwrap(), &text);
        }
    }

    #[test]
    fn escaped_text_has_no_control_characters(characters: Vec<char>) {
        let text = String::from_iter(characters);
        let line = escape::line(&text);
        prop_assert!(!line.contains(escape::is_control));
        prop_assert_eq!(&escape::lines(&line), &line);
        let rest = escape::lines(&text).replace("\r\n", "").replace(['\n', '\t'], "");
        prop_assert!(!rest.contains(escape::is_control));
    }

    #[test]
    fn no_text_causes_a_panic(text in r"[0-9a-fhikmsM.:/+é\[\] -]{0,24}") {
        let _ = (quantity::disk_bytes(&text), quantity::mib(&text), quantity::seconds(&text));
        let _ = (mac::parse(&text), name::suggest(&text));
        let url = volume::url(&text);
        prop_assert_eq!(volume::url(&url), url);
    }
}
