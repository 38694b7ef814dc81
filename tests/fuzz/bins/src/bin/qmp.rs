//! See `fuzz::targets::qmp`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::targets::qmp::TARGET.check(input));
