//! `cargo xtask bench tls`: measures the cost of TLS for the migration stream, and the CPU's raw encryption speed.
//!
//! Runs with and without TLS alternate over loopback; real monitors always use TLS. Source and destination share this
//! host's cores, so CPU time per GiB is more meaningful than the rate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use clap::Parser;
use migration_core::{Capabilities, SendOptions, tls};
use ring::aead::{
    AES_128_GCM, AES_256_GCM, Aad, Algorithm, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce,
    UnboundKey,
};
use tests::figures::{self, median};
use tests::loopback::{self, Memory};
use vmm::clock::process_cpu_ns;

/// Plaintext of a full TLS record (RFC 8446, section 5.1).
const RECORD_BYTES: usize = 16 << 10;
/// The duration of each cipher's measurement.
const SEALING: Duration = Duration::from_millis(300);

#[derive(Parser)]
pub struct Args {
    /// Memory of the machine, MiB.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u64).range(2..=65_536))]
    mib: u64,
    /// Connections.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    channels: u16,
    /// Runs of each kind; the median counts.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    runs: u32,
}

#[tokio::main]
pub async fn run(args: Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let kernel = if tls::kernel_seals() { "yes" } else { "no" };
    eprintln!("kernel TLS is in use: {kernel}");
    let suite = tls::provider().cipher_suites[0].suite();
    eprintln!("the monitors here agree on {suite:?}");
    measure(&args, result).await?;
    beside_a_bare_copy(&args, result).await?;
    for (name, algorithm) in [
        ("tls_seal_aes_128_gcm", &AES_128_GCM),
        ("tls_seal_aes_256_gcm", &AES_256_GCM),
        ("tls_seal_chacha20_poly1305", &CHACHA20_POLY1305),
    ] {
        result.add(name, seal(algorithm)?, "GiB/s a thread");
    }
    let available = if tls::kernel_seals() { 1.0 } else { 0.0 };
    result.add("tls_kernel_offers_ktls", available, "0 no, 1 yes");
    Ok(())
}

/// Runs of one kind.
#[derive(Default)]
pub struct Runs {
    pub gib_s: Vec<f64>,
    pub cpu_s_gib: Vec<f64>,
    stopped_ms: Vec<f64>,
    /// The bytes that the last run sent, as a share of the memory.
    pub on_the_wire: f64,
}

impl Runs {
    /// Measures one migration into fresh memory.
    pub async fn migrate(
        &mut self,
        source: &Arc<Memory>,
        mib: usize,
        is_sealed: bool,
        options: SendOptions,
    ) -> anyhow::Result<()> {
        let (sink, begun_ns) = (Memory::fresh(mib), process_cpu_ns());
        let took = loopback::migrate(source, &sink, is_sealed, options).await;
        let took = took.map_err(|error| anyhow!(error))?;
        let cpu_s = Duration::from_nanos(process_cpu_ns() - begun_ns).as_secs_f64();
        ensure!(source.equals(&sink), "the copy differs");
        let gib = mib as f64 / 1024.0;
        self.gib_s.push(gib / took.whole.as_secs_f64());
        self.cpu_s_gib.push(cpu_s / gib);
        self.stopped_ms.push(took.stopped.as_secs_f64() * 1e3);
        self.on_the_wire = took.sent_bytes as f64 / (mib as f64 * f64::from(1 << 20));
        Ok(())
    }
}

async fn measure(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let mib = usize::try_from(args.mib / 2 * 2)?;
    let gib = mib as f64 / 1024.0;
    let source = Memory::filled(mib);
    let (mut sockets, mut plain, mut sealed) = (Vec::new(), Runs::default(), Runs::default());
    for _ in 0..args.runs {
        let took = loopback::sockets(mib, args.channels).await?;
        sockets.push(gib / took.as_secs_f64());
        for (is_sealed, runs) in [(false, &mut plain), (true, &mut sealed)] {
            let options = SendOptions {
                channels: args.channels,
                // Compression would leave less to encrypt.
                capabilities: Capabilities::NONE,
                ..SendOptions::default()
            };
            runs.migrate(&source, mib, is_sealed, options).await?;
        }
    }
    let (plain_gib_s, socket_gib_s) = (median(&plain.gib_s), median(&sockets));
    result.add_beside("tls_none", plain_gib_s, "GiB/s", "sockets", socket_gib_s);
    let sealed_gib_s = median(&sealed.gib_s);
    result.add_beside("tls_1_3", sealed_gib_s, "GiB/s", "without", plain_gib_s);
    result.add_beside(
        "tls_1_3_cpu",
        median(&sealed.cpu_s_gib),
        "s/GiB",
        "without",
        median(&plain.cpu_s_gib),
    );
    result.add_beside(
        "tls_1_3_stopped_to_complete",
        median(&sealed.stopped_ms),
        "ms",
        "without",
        median(&plain.stopped_ms),
    );
    Ok(())
}

/// Compares the engine without TLS with an unchecked copy, both into resident memory.
async fn beside_a_bare_copy(args: &Args, result: &mut figures::Result) -> anyhow::Result<()> {
    let mib = usize::try_from(args.mib / 2 * 2)?;
    let gib = mib as f64 / 1024.0;
    let source = Memory::filled(mib);
    let (mut engine, mut bare) = (Vec::new(), Vec::new());
    for _ in 0..args.runs {
        let sink = Memory::populated(mib);
        let took = loopback::bare_copy(&source, &sink, args.channels)?;
        ensure!(source.equals(&sink), "the copy differs");
        bare.push(gib / took.as_secs_f64());
        let sink = Memory::populated(mib);
        let options = SendOptions {
            channels: args.channels,
            capabilities: Capabilities::NONE,
            ..SendOptions::default()
        };
        let took = loopback::migrate(&source, &sink, false, options)
            .await
            .map_err(|error| anyhow!(error))?;
        engine.push(gib / took.whole.as_secs_f64());
    }
    let (engine, bare) = (median(&engine), median(&bare));
    result.add_beside(
        "engine_plain_over_ceiling",
        engine,
        "GiB/s",
        "a bare copy",
        bare,
    );
    Ok(())
}

/// Returns the GiB/s at which one thread encrypts cached records, an upper bound for TLS.
fn seal(algorithm: &'static Algorithm) -> anyhow::Result<f64> {
    let failed = |_| anyhow!("sealing failed");
    let key = UnboundKey::new(algorithm, &vec![7; algorithm.key_len()]).map_err(failed)?;
    let key = LessSafeKey::new(key);
    let mut record = vec![1; RECORD_BYTES];
    let (mut records, began) = (0_u64, Instant::now());
    while began.elapsed() < SEALING {
        for _ in 0..64 {
            let mut nonce = [0; NONCE_LEN];
            nonce[4..].copy_from_slice(&records.to_be_bytes());
            let nonce = Nonce::assume_unique_for_key(nonce);
            // The tag is unused.
            let _ = key
                .seal_in_place_separate_tag(nonce, Aad::empty(), &mut record)
                .map_err(failed)?;
            records += 1;
        }
    }
    let gib = records as f64 * RECORD_BYTES as f64 / (1_u64 << 30) as f64;
    Ok(gib / began.elapsed().as_secs_f64())
}
