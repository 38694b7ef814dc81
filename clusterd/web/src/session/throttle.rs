//! Limits failed sign-ins per client or account.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};

/// Keys that are tracked. Others go unlimited until a window ends, so that a flood cannot lock everyone out.
const KEYS_MAX: usize = 16_384;

#[derive(Debug)]
struct Window {
    ends_at_ms: u64,
    failures: u32,
}

/// Counts failures per key, in a window that begins with the first one.
#[derive(Debug)]
pub struct Throttle<K> {
    failures_max: u32,
    window_ms: u64,
    windows: HashMap<K, Window>,
}

/// A client's address. One IPv6 host can use a whole /64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClientKey(IpAddr);

impl From<IpAddr> for ClientKey {
    fn from(address: IpAddr) -> ClientKey {
        ClientKey(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

impl Default for Throttle<ClientKey> {
    fn default() -> Self {
        Throttle::new(10, 60_000)
    }
}

impl<K: Eq + Hash> Throttle<K> {
    /// Allows `failures_max` failures within `window_ms`.
    pub fn new(failures_max: u32, window_ms: u64) -> Throttle<K> {
        Throttle {
            failures_max,
            window_ms,
            windows: HashMap::new(),
        }
    }

    /// Returns how long the key is still blocked, if it is.
    pub fn blocked_ms(&self, key: &K, now_ms: u64) -> Option<u64> {
        let window = self.windows.get(key)?;
        (window.failures >= self.failures_max && window.is_open(now_ms, self.window_ms))
            .then(|| window.ends_at_ms - now_ms)
    }

    /// Counts a failure.
    pub fn record_failure(&mut self, key: K, now_ms: u64) {
        let window_ms = self.window_ms;
        self.windows.retain(|_, it| it.is_open(now_ms, window_ms));
        if self.windows.len() < KEYS_MAX || self.windows.contains_key(&key) {
            let new = Window {
                ends_at_ms: now_ms + window_ms,
                failures: 0,
            };
            self.windows.entry(key).or_insert(new).failures += 1;
        }
    }

    /// Takes back one failure. Counting each attempt before it is verified also limits parallel ones.
    pub fn forgive(&mut self, key: &K) {
        match self.windows.get_mut(key) {
            Some(window) if window.failures > 1 => window.failures -= 1,
            _ => drop(self.windows.remove(key)),
        }
    }
}

impl Window {
    /// A clock that is set back does not prolong a window.
    fn is_open(&self, now_ms: u64, window_ms: u64) -> bool {
        (now_ms + 1..=now_ms + window_ms).contains(&self.ends_at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_failures_block_one_source_until_its_window_ends() {
        let client = |text: &str| ClientKey::from(text.parse::<IpAddr>().unwrap());
        let mut throttle = Throttle::default();
        for host in 0..10 {
            assert_eq!(throttle.blocked_ms(&client("2001:db8::1"), 5), None);
            throttle.record_failure(client(&format!("2001:db8::{host}")), 5);
        }
        let blocked = client("2001:db8::ff");
        assert_eq!(throttle.blocked_ms(&blocked, 6), Some(59_999));
        assert_eq!(throttle.blocked_ms(&client("2001:db8:1::1"), 6), None);
        assert_eq!(throttle.blocked_ms(&blocked, 60_005), None);
        assert_eq!(throttle.blocked_ms(&blocked, 4), None);
        throttle.forgive(&blocked);
        assert_eq!(throttle.blocked_ms(&blocked, 6), None);
    }
}
