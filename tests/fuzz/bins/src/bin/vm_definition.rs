//! See `fuzz::targets::vm_definition`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::targets::vm_definition::TARGET.check(input));
