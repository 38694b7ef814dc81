//! Checks that the memory limit catches a target that trusts a length field.

use fuzz::target::{MemoryBound, Target};
use host_util::lock::MutexExt;

/// Reserves as many MiB as the first input byte specifies.
fn believes_a_length(input: &[u8]) {
    let mib = usize::from(input.first().copied().unwrap_or(0));
    let mut buffer: Vec<u8> = Vec::with_capacity(mib << 20);
    buffer.extend(input);
    assert_eq!(buffer, input);
}

#[test]
fn exceeding_the_memory_limit_fails() {
    let _guard = crate::EXCLUSIVE.locked();
    let target = Target {
        name: "believer",
        run: believes_a_length,
        seeds: Vec::new,
        input_bytes_max: 16,
        memory: MemoryBound {
            base: 4 << 20,
            each: 16,
        },
    };
    target.check(&[3]);
    let found = std::panic::catch_unwind(|| target.check(&[5]));
    let said = found.expect_err("5 MiB are more than 4");
    let said = said.downcast_ref::<String>().unwrap();
    assert!(said.contains("believer: an input of 1 bytes"), "{said}");
}
