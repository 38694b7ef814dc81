//! A sparse device in memory, with a volatile write cache and injected errors.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use lun_layout::{Device, SEGMENT_BYTES};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

type Sector = [u8; 512];

pub struct Array {
    sector_bytes: u64,
    state: Mutex<State>,
}

pub struct State {
    pub size_bytes: u64,
    /// The sectors that are not zero, by offset.
    pub sectors: BTreeMap<u64, Sector>,
    /// The earlier versions of each sector since the last flush.
    unflushed: BTreeMap<u64, Vec<Sector>>,
    /// The number of writes and flushes before one that fails half done.
    pub fails_after: Option<u32>,
    /// Runs once, before a read at this offset.
    pub before_read: Option<(u64, Box<dyn FnOnce() + Send>)>,
    pub reads: u32,
    pub random: StdRng,
}

impl Array {
    pub fn new(segments: u64, sector_bytes: u64) -> Arc<Array> {
        let state = Mutex::new(State {
            size_bytes: (segments + 2) * SEGMENT_BYTES,
            sectors: BTreeMap::new(),
            unflushed: BTreeMap::new(),
            fails_after: None,
            before_read: None,
            reads: 0,
            random: StdRng::seed_from_u64(0),
        });
        Arc::new(Array {
            sector_bytes,
            state,
        })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns this share of the unflushed sectors to an earlier version.
    pub fn lose_power(&self, share: f64) {
        let state = &mut *self.state();
        for (offset, versions) in std::mem::take(&mut state.unflushed) {
            if state.random.random_bool(share) {
                let version = *versions.choose(&mut state.random).unwrap();
                state.replace(offset, version);
            }
        }
    }

    pub fn flip_bit(&self, offset: u64) {
        self.state()
            .sectors
            .entry(offset / 512 * 512)
            .or_insert([0; 512])[offset as usize % 512] ^= 1;
    }

    fn request(&self, offset: u64, length: u64) -> MutexGuard<'_, State> {
        let state = self.state();
        assert!((offset | length).is_multiple_of(self.sector_bytes));
        assert!(length > 0 && offset + length <= state.size_bytes);
        state
    }
}

impl State {
    fn replace(&mut self, offset: u64, sector: Sector) -> Sector {
        let old = if sector == [0; 512] {
            self.sectors.remove(&offset)
        } else {
            self.sectors.insert(offset, sector)
        };
        old.unwrap_or([0; 512])
    }

    fn change(&mut self, sectors: impl IntoIterator<Item = (u64, Sector)>) -> io::Result<()> {
        let fails = self.fails_after == Some(0);
        self.fails_after = self.fails_after.and_then(|count| count.checked_sub(1));
        for (offset, sector) in sectors {
            if !fails || self.random.random() {
                let old = self.replace(offset, sector);
                self.unflushed.entry(offset).or_default().push(old);
            }
        }
        if fails {
            Err(io::Error::other("injected"))
        } else {
            Ok(())
        }
    }
}

impl Device for Array {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.state().size_bytes)
    }

    fn sector_bytes(&self) -> u64 {
        self.sector_bytes
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let hook = self.state().before_read.take_if(|(at, _)| *at == offset);
        hook.into_iter().for_each(|(_, hook)| hook());
        let mut state = self.request(offset, buffer.len() as u64);
        state.reads += 1;
        buffer.fill(0);
        for (at, sector) in state.sectors.range(offset..offset + buffer.len() as u64) {
            buffer[(at - offset) as usize..][..512].copy_from_slice(sector);
        }
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let sectors = (offset..)
            .step_by(512)
            .zip(data.as_chunks().0.iter().copied());
        self.request(offset, data.len() as u64).change(sectors)
    }

    fn zero(&self, offset: u64, length: u64) -> io::Result<()> {
        let mut state = self.request(offset, length);
        let used = state.sectors.range(offset..offset + length);
        let zeroes: Vec<_> = used.map(|(at, _)| (*at, [0; 512])).collect();
        state.change(zeroes)
    }

    /// Leaves garbage, as an array may.
    fn unmap(&self, offset: u64, length: u64) -> io::Result<bool> {
        let starts = (offset..offset + length).step_by(1 << 20);
        let garbage = starts.map(|at| (at, [0xdd; 512]));
        self.request(offset, length).change(garbage).map(|()| true)
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.state();
        state.change([]).map(|()| state.unflushed.clear())
    }
}
