//! Limits failed sign-ins per client address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

/// Failures that one address may have within the window.
const FAILURES_MAX: u32 = 10;
const WINDOW_MS: u64 = 60_000;
/// Addresses that are tracked. Others go unlimited until a window ends, so that a flood cannot lock everyone out.
const SOURCES_MAX: usize = 16_384;

#[derive(Debug)]
struct Window {
    ends_at_ms: u64,
    failures: u32,
}

#[derive(Debug, Default)]
pub struct Throttle(HashMap<IpAddr, Window>);

impl Throttle {
    pub fn is_blocked(&self, address: IpAddr, now_ms: u64) -> bool {
        let window = self.0.get(&source(address));
        window.is_some_and(|window| window.failures >= FAILURES_MAX && window.ends_at_ms > now_ms)
    }

    pub fn record_failure(&mut self, address: IpAddr, now_ms: u64) {
        self.0.retain(|_, window| window.ends_at_ms > now_ms);
        if self.0.len() < SOURCES_MAX || self.0.contains_key(&source(address)) {
            let new = Window {
                ends_at_ms: now_ms + WINDOW_MS,
                failures: 0,
            };
            self.0.entry(source(address)).or_insert(new).failures += 1;
        }
    }
}

/// One IPv6 host can use a whole /64.
fn source(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_block_one_source_until_its_window_ends() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut throttle = Throttle::default();
        for host in 0..FAILURES_MAX {
            assert!(!throttle.is_blocked(address("2001:db8::1"), 5));
            throttle.record_failure(address(&format!("2001:db8::{host}")), 5);
        }
        assert!(throttle.is_blocked(address("2001:db8::ff"), 6));
        assert!(!throttle.is_blocked(address("2001:db8:1::1"), 6));
        assert!(!throttle.is_blocked(address("2001:db8::ff"), 5 + WINDOW_MS));
    }
}
