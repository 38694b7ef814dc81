//! Decides for each chunk whether compressing it gets it across the link sooner. The caller supplies the measurements.
//!
//! A channel's thread either compresses or feeds its link. Compression starts on, and yields only if the link would
//! idle for longer than the smaller chunk saves.

use std::collections::VecDeque;

use crate::socket_options::LinkSample;

/// The link's rate is estimated from this many recent samples.
const RATE_SAMPLES: usize = 64;
/// The estimate is the highest of this fraction of the lowest samples. A rate-limited link that compression leaves partly
/// idle delivers most chunks in fast bursts, whereas a fast link stalls only rarely.
const RATE_QUANTILE_DIVISOR: usize = 8;
/// The first measurements include zstd's allocations and can be a hundred times too slow, so the best of this many counts.
const WARM_UP_SAMPLES: u32 = 4;
/// Data that keeps more of its size than this, in thousandths, is not worth compressing.
const RATIO_MAX: u64 = 950;
/// The ratio of typical guest memory, which is assumed when deciding whether to look for compressible data.
const RATIO_TYPICAL: u64 = 450;
/// On a fast link, one in this many chunks is sampled, which keeps the estimates current.
const SAMPLE_EVERY: u32 = 32;

/// The treatment of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Compress,
    /// Compress its start to update the estimates, and send it as it is.
    Sample,
    Skip,
}

/// The estimates of one channel.
#[derive(Debug, Default)]
pub struct CompressionPolicy {
    rates: VecDeque<u64>,
    chunks: u32,
    /// The CPU time that compression takes.
    ns_per_kib: u64,
    measurements: u32,
    /// The average compressed size in thousandths; 0 until measured.
    ratio: u64,
}

impl CompressionPolicy {
    pub fn choose(&mut self, bytes: usize, link: LinkSample) -> Choice {
        self.chunks = self.chunks.wrapping_add(1);
        self.rates.push_front(link.bytes_s);
        self.rates.truncate(RATE_SAMPLES);
        let mut rates = Vec::from(self.rates.clone());
        let quantile = rates.len() / RATE_QUANTILE_DIVISOR;
        let (_, &mut bytes_s, _) = rates.select_nth_unstable(quantile);
        let bytes = bytes as u64;
        let cost_ns = u128::from(self.ns_per_kib) * u128::from(bytes) / 1_024;
        let sent_meanwhile = u128::from(bytes_s) * cost_ns / 1_000_000_000;
        let pays = |ratio: u64| {
            let saved = bytes * 1_000_u64.saturating_sub(ratio) / 1_000;
            sent_meanwhile <= u128::from(link.queued_bytes.max(saved))
        };
        if self.ratio <= RATIO_MAX && pays(self.ratio) {
            Choice::Compress
        } else if pays(RATIO_TYPICAL)
            || self.measurements < WARM_UP_SAMPLES
            || self.chunks.is_multiple_of(SAMPLE_EVERY)
        {
            Choice::Sample
        } else {
            Choice::Skip
        }
    }

    /// Records that `bytes` were compressed to `compressed_bytes` in `ns`.
    pub fn record(&mut self, bytes: usize, compressed_bytes: usize, ns: u64) {
        let ratio = (compressed_bytes * 1_000 / bytes.max(1)) as u64;
        average(&mut self.ratio, ratio);
        // zstd gives up quickly on such data, which says nothing about its speed on the rest.
        if ratio > RATIO_MAX && self.measurements >= WARM_UP_SAMPLES {
            return;
        }
        let (known, measured) = (self.ns_per_kib, (ns * 1_024 / bytes.max(1) as u64).max(1));
        match self.measurements {
            0 => self.ns_per_kib = measured,
            1..WARM_UP_SAMPLES => self.ns_per_kib = known.min(measured),
            // One stall, such as a page fault, does not make a slow compressor.
            _ => average(&mut self.ns_per_kib, measured.min(known * 2)),
        }
        self.measurements = self.measurements.saturating_add(1);
    }
}

fn average(mean: &mut u64, sample: u64) {
    *mean = match *mean {
        0 => sample,
        known => (known * 3 + sample) / 4,
    }
    .max(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = 256 << 10;
    const MB: u64 = 1_000_000;
    /// zstd at 400 MB/s.
    const COMPRESS_NS: u64 = 655_000;

    /// Simulates a channel that sends 1,000 chunks. Returns how many it compressed, and the time until all had arrived.
    fn transfer(link_bytes_s: u64, ratio: impl Fn(usize) -> usize) -> (usize, u64) {
        let mut policy = CompressionPolicy::default();
        let (mut now_ns, mut link_free_ns, mut compressed) = (0_u64, 0_u64, 0);
        for index in 0..1_000 {
            let link = LinkSample {
                bytes_s: link_bytes_s,
                queued_bytes: link_free_ns.saturating_sub(now_ns) * link_bytes_s / 1_000_000_000,
            };
            let (mut bytes, smaller) = (CHUNK, CHUNK * ratio(index) / 1_000);
            match policy.choose(CHUNK, link) {
                Choice::Compress => {
                    policy.record(CHUNK, smaller, COMPRESS_NS);
                    (bytes, now_ns, compressed) = (smaller, now_ns + COMPRESS_NS, compressed + 1);
                }
                Choice::Sample => policy.record(CHUNK / 16, smaller / 16, COMPRESS_NS / 16),
                Choice::Skip => {}
            }
            // Encryption and the socket take 1 ns per 2 bytes.
            now_ns += bytes as u64 / 2;
            link_free_ns = link_free_ns.max(now_ns) + bytes as u64 * 1_000_000_000 / link_bytes_s;
        }
        (compressed, link_free_ns)
    }

    #[test]
    fn slow_link_gets_every_chunk_compressed() {
        assert_eq!(transfer(120 * MB, |_| 420).0, 1_000);
    }

    #[test]
    fn bursts_of_a_slow_link_do_not_end_compression() {
        let mut policy = CompressionPolicy::default();
        for index in 0..200 {
            let link = LinkSample {
                bytes_s: if index % 5 == 0 { 60 * MB } else { 5_000 * MB },
                queued_bytes: 0,
            };
            assert_eq!(policy.choose(CHUNK, link), Choice::Compress);
            policy.record(CHUNK, CHUNK * 42 / 100, COMPRESS_NS);
        }
    }

    #[test]
    fn fast_link_ends_compression_at_once() {
        let (compressed, _) = transfer(5_000 * MB, |_| 420);
        assert!((1..=3).contains(&compressed), "{compressed}");
    }

    #[test]
    fn link_near_the_compressors_speed_gets_a_mix_that_beats_both() {
        let (compressed, took_ns) = transfer(400 * MB, |_| 420);
        let raw_ns = 1_000 * CHUNK as u64 * 1_000_000_000 / (400 * MB);
        assert!((100..900).contains(&compressed), "{compressed}");
        assert!(
            took_ns < raw_ns.min(1_000 * COMPRESS_NS) * 8 / 10,
            "{took_ns}"
        );
    }

    #[test]
    fn compression_resumes_after_random_data() {
        let (compressed, _) = transfer(120 * MB, |index| if index < 500 { 1_000 } else { 420 });
        assert!((498..=502).contains(&compressed), "{compressed}");
    }

    #[test]
    fn slow_outliers_do_not_disable_compression() {
        let mut policy = CompressionPolicy::default();
        for ns in [341_000, 24_000, 3_000, 5_000] {
            policy.record(1_024, 400, ns);
        }
        assert_eq!(policy.ns_per_kib, 3_000);
        policy.record(1_024, 400, 100_000);
        assert_eq!(policy.ns_per_kib, 3_750);
    }
}
