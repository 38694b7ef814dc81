//! See `fuzz::targets::image_layout`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::targets::image_layout::TARGET.check(input));
