//! See `fuzz::targets::vm_file`.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz::targets::vm_file::TARGET.check(input));
