//! See `fuzz::targets::typed_input`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::targets::typed_input::TARGET.check(input));
