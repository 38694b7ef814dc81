//! Runs the migration engine alone over loopback TCP, with or without TLS, on memory that no guest changes.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use memmap2::MmapMut;
use migration_core::tls::{ExpectedSource, Identity, TlsAcceptor, TlsConnector};
use migration_core::{
    Acceptor, Connector, Credentials, HostError, MachineSink, MachineSource, MemorySink,
    MemorySource, PAGE_SIZE, ReceiveOptions, ReceiveStatus, Region, SendOptions, SendStatus,
    TcpAcceptor, TcpConnector, Ticket, TransferTimes, monotonic_ns, receive, send,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The engine never writes across a chunk of this size, so one lock per chunk is enough.
const CHUNK: usize = 2 << 20;

/// Simulated guest memory. It bypasses the allocator, which would reuse resident pages.
#[derive(Debug)]
pub struct Memory(Vec<Mutex<MmapMut>>);

impl Memory {
    /// Allocates memory without zero pages. `mib` must be even.
    pub fn filled(mib: usize) -> Arc<Memory> {
        Memory::new(mib, |index| {
            (0..CHUNK)
                .map(|at| (at / 64 * 31 + index) as u8 | 1)
                .collect()
        })
    }

    /// Allocates memory with deterministic contents.
    pub fn of(mib: usize, contents: Contents) -> Arc<Memory> {
        Memory::new(mib, |index| contents.fill(index as u64))
    }

    /// Allocates memory that the kernel zeroes on first access, as on a destination.
    pub fn fresh(mib: usize) -> Arc<Memory> {
        Memory::new(mib, |_| Vec::new())
    }

    /// Allocates memory that is already resident, as after the first round.
    pub fn populated(mib: usize) -> Arc<Memory> {
        Memory::new(mib, |_| vec![1; CHUNK])
    }

    /// Writes the bytes from `chunk` to the start of each chunk, and leaves the rest untouched.
    fn new(mib: usize, chunk: impl Fn(usize) -> Vec<u8>) -> Arc<Memory> {
        let mapped = |bytes: Vec<u8>| {
            let mut pages = MmapMut::map_anon(CHUNK).expect("enough memory");
            pages[..bytes.len()].copy_from_slice(&bytes);
            Mutex::new(pages)
        };
        Arc::new(Memory((0..mib / 2).map(chunk).map(mapped).collect()))
    }

    pub fn equals(&self, other: &Memory) -> bool {
        self.0.len() == other.0.len()
            && self.0.iter().zip(&other.0).all(|(ours, theirs)| {
                match (ours.lock(), theirs.lock()) {
                    (Ok(ours), Ok(theirs)) => ours[..] == theirs[..],
                    _ => false,
                }
            })
    }

    fn with(
        &self,
        page: u64,
        length: usize,
        work: impl FnOnce(&mut [u8]),
    ) -> Result<(), HostError> {
        let at = page as usize * PAGE_SIZE;
        let chunk = self.0.get(at / CHUNK).ok_or("there is no such page")?;
        let mut chunk = chunk.lock().map_err(|_| "another thread panicked")?;
        work(&mut chunk[at % CHUNK..at % CHUNK + length]);
        Ok(())
    }

    fn layout(&self) -> Vec<Region> {
        vec![Region {
            guest_address: 0,
            pages: (self.0.len() * CHUNK / PAGE_SIZE) as u64,
        }]
    }
}

impl MemorySource for Memory {
    fn regions(&self) -> Vec<Region> {
        self.layout()
    }
    fn start_dirty_log(&self) -> Result<(), HostError> {
        Ok(())
    }
    fn harvest_dirty(&self, _: usize) -> Result<Vec<u64>, HostError> {
        Ok(vec![0; self.0.len() * CHUNK / PAGE_SIZE / 64])
    }
    fn clear_dirty(&self, _: usize, _: u64, _: &[u64]) -> Result<(), HostError> {
        Ok(())
    }
    fn read_pages(&self, _: usize, page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        self.with(page, buffer.len(), |bytes| buffer.copy_from_slice(bytes))
    }
    fn stop_dirty_log(&self) -> Result<(), HostError> {
        Ok(())
    }
}

#[async_trait]
impl MachineSource for Memory {
    fn slow_down(&self, _: u8) {}

    async fn pause(&self) -> Result<u64, HostError> {
        Ok(monotonic_ns())
    }
    async fn drain_disks(&self) -> Result<(), HostError> {
        Ok(())
    }
    fn mark_quiet(&self) -> Result<(), HostError> {
        Ok(())
    }
    async fn save_device_state(&self) -> Result<Vec<u8>, HostError> {
        Ok(vec![7; 11_000])
    }
}

impl MemorySink for Memory {
    fn regions(&self) -> Vec<Region> {
        self.layout()
    }
    fn write_pages(&self, _: usize, page: u64, data: &[u8]) -> Result<(), HostError> {
        self.with(page, data.len(), |bytes| bytes.copy_from_slice(data))
    }
    fn arrived_pages(&self, _: usize, page: u64, buffer: &mut [u8]) -> Result<(), HostError> {
        self.with(page, buffer.len(), |bytes| buffer.copy_from_slice(bytes))
    }
    fn zero_pages(&self, _: usize, page: u64, count: u64) -> Result<(), HostError> {
        self.with(page, count as usize * PAGE_SIZE, |bytes| bytes.fill(0))
    }
}

#[async_trait]
impl MachineSink for Memory {
    async fn load_device_state(&self, _: Vec<u8>, _: TransferTimes) -> Result<(), HostError> {
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Contents {
    /// Incompressible, like compressed or encrypted data.
    Random,
    /// Resembles documents, logs and source code.
    Text,
    /// Resembles a heap: 64-byte objects that point to nearby objects.
    Pointers,
}

impl Contents {
    pub fn name(self) -> &'static str {
        match self {
            Contents::Random => "random",
            Contents::Text => "text",
            Contents::Pointers => "pointers",
        }
    }

    /// Generates one chunk.
    fn fill(self, chunk: u64) -> Vec<u8> {
        // splitmix64 accepts any seed.
        let mut state = chunk.wrapping_mul(0x2545_f491_4f6c_dd1d) + 1;
        let mut random = move || {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        };
        let mut bytes = Vec::with_capacity(CHUNK + 64);
        let mut word = 0_u64;
        while bytes.len() < CHUNK {
            let drawn = random();
            match self {
                Contents::Random => bytes.extend(drawn.to_le_bytes()),
                Contents::Text => {
                    // Each of 4,096 words of three to ten letters has one likely successor and three rare ones.
                    let follows = (drawn % 8).saturating_sub(4);
                    word = (word * 4 + follows).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 52;
                    let spelt = (word + 1).wrapping_mul(0xd134_2543_de82_ef95);
                    let letter = |at: u64| b'a' + (spelt >> (at * 5)) as u8 % 26;
                    bytes.extend((0..3 + (spelt >> 61)).map(letter));
                    bytes.push(b' ');
                }
                Contents::Pointers => {
                    // A type pointer, two neighbors, a count, a length and zeroed fields.
                    let heap = 0x7f3a_1000_0000 + chunk * CHUNK as u64 + bytes.len() as u64;
                    let near = |drawn: u64| heap + drawn % 256 * 64;
                    let kind = 0x5581_0000_0000 + drawn % 32 * 4_096;
                    let fields = [kind, near(drawn >> 8), near(drawn >> 16), 1, drawn >> 58];
                    fields
                        .iter()
                        .for_each(|field| bytes.extend(field.to_le_bytes()));
                    bytes.extend([0; 24]);
                }
            }
        }
        bytes.truncate(CHUNK);
        bytes
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Timings {
    /// From the first connection to *Complete*.
    pub whole: Duration,
    /// From the VM's pause to *Complete*.
    pub stopped: Duration,
    /// Bytes on the wire.
    pub sent_bytes: u64,
}

/// Times a transfer between two small buffers, which measures the sockets alone.
pub async fn sockets(mib: usize, channels: u16) -> std::io::Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let each = mib / usize::from(channels) * 2;
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..channels {
        let mut to = TcpStream::connect(address).await?;
        let (mut from, _) = listener.accept().await?;
        tasks.spawn(async move {
            let buffer = vec![1; 512 << 10];
            for _ in 0..each {
                to.write_all(&buffer).await?;
            }
            Ok::<_, std::io::Error>(())
        });
        tasks.spawn(async move {
            let mut buffer = vec![0; 512 << 10];
            for _ in 0..each {
                from.read_exact(&mut buffer).await?;
            }
            Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.map_err(std::io::Error::other)??;
    }
    Ok(began.elapsed())
}

fn lost() -> std::io::Error {
    std::io::Error::other("another thread panicked")
}

/// Times an unchecked memory copy over plain sockets, which bounds the engine's speed.
pub fn bare_copy(
    source: &Arc<Memory>,
    sink: &Arc<Memory>,
    channels: u16,
) -> std::io::Result<Duration> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let began = Instant::now();
    std::thread::scope(|scope| {
        let mut ends = Vec::new();
        for channel in 0..usize::from(channels) {
            let mut to = std::net::TcpStream::connect(address)?;
            let (mut from, _) = listener.accept()?;
            let every = usize::from(channels);
            ends.push(scope.spawn(move || {
                for chunk in source.0.iter().skip(channel).step_by(every) {
                    to.write_all(&chunk.lock().map_err(|_| lost())?)?;
                }
                Ok::<_, std::io::Error>(())
            }));
            ends.push(scope.spawn(move || {
                for chunk in sink.0.iter().skip(channel).step_by(every) {
                    from.read_exact(&mut chunk.lock().map_err(|_| lost())?)?;
                }
                Ok(())
            }));
        }
        for end in ends {
            end.join().map_err(|_| lost())??;
        }
        Ok(began.elapsed())
    })
}

/// Migrates `source` to `sink`. `sealed` enables TLS, which real monitors always use.
pub async fn migrate(
    source: &Arc<Memory>,
    sink: &Arc<Memory>,
    sealed: bool,
    options: SendOptions,
) -> Result<Timings, HostError> {
    let credentials = Credentials {
        migration_id: 1,
        ticket: Ticket([1; 32]),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let connector = TcpConnector::new(vec![listener.local_addr()?]);
    let acceptor = TcpAcceptor { listener };
    let ends: (Arc<dyn Connector>, Arc<dyn Acceptor>) = if sealed {
        let (here, there) = (Identity::draw()?, Identity::draw()?);
        let expected = ExpectedSource::default();
        expected.announce(here.fingerprint())?;
        let connector = TlsConnector::new(connector, &here, there.fingerprint())?;
        (
            Arc::new(connector),
            Arc::new(TlsAcceptor::new(acceptor, &there, expected)?),
        )
    } else {
        (Arc::new(connector), Arc::new(acceptor))
    };
    let began = Instant::now();
    let receiving = tokio::spawn(receive(
        ends.1,
        credentials,
        Arc::clone(sink),
        ReceiveOptions::default(),
        watch::channel(ReceiveStatus::default()).0,
        Default::default(),
    ));
    let status = watch::channel(SendStatus::default()).0;
    let source = Arc::clone(source);
    let sent = send(
        ends.0,
        credentials,
        source,
        options,
        status,
        Default::default(),
    )
    .await?;
    let whole = began.elapsed();
    let received = receiving.await??;
    let stopped_ns = received.status.source_timings.vcpus_stopped_ns;
    Ok(Timings {
        whole,
        stopped: Duration::from_nanos(received.status.complete_ns.saturating_sub(stopped_ns)),
        sent_bytes: sent.status.sent_bytes,
    })
}
