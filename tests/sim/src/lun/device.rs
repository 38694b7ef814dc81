//! The device that a server opens. Each call blocks its thread while the command travels to the array.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use cluster_model::storage::lun::HostKey;
use lun_layout::Device;
use lun_server::{Array, Attach, Registrations, ServerError};

use super::array::PATHS;
use super::layout::{self, Change, Turn, Write};
use super::runtime::{wait, world};
use super::{Mutant, World};

#[derive(Clone, Copy)]
pub(super) struct SimulatedDevice {
    pub(super) host: usize,
}

impl SimulatedDevice {
    fn submit(&self, change: Change) -> io::Result<()> {
        let world = world();
        let is_data = matches!(change, Change::Data(_));
        world.is_metadata_io.set(!is_data);
        wait(world.submit(self.host, world.attribute(self.host, change)))
    }
}

impl World {
    /// Finds the right under which a host believes that it makes a change.
    fn attribute(&self, host: usize, change: Change) -> Write {
        let (view, origin) = (self.hosts[host].view(), self.origin.get());
        // Work without a request writes to a file's first segment, or to one whose record names the file.
        let file = match origin {
            Some(origin) => view.file(origin.target.file),
            None => change.segment().and_then(|it| {
                let named = self.layout.borrow().named_by(it);
                view.files.get(&it).or_else(|| view.file(named?))
            }),
        };
        Write {
            key: self.hosts[host].process().key.get(),
            turn: file.map(|it| Turn {
                file: it.id,
                since: it.held_since,
            }),
            origin,
            change,
        }
    }
}

impl Attach for SimulatedDevice {
    fn attach(&self) -> Result<Arc<dyn Array>, ServerError> {
        let world = world();
        if world.hosts[self.host].has_commands() && !world.is(Mutant::NoExclusiveOpen) {
            Err(ServerError::InUse("/dev/sdb".into()))
        } else {
            Ok(Arc::new(*self))
        }
    }
}

impl Device for SimulatedDevice {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(layout::device_bytes(world().array.borrow().capacity))
    }

    fn sector_bytes(&self) -> u64 {
        layout::PAGE_BYTES as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let world = world();
        world.is_metadata_io.set(true);
        wait(world.queue(self.host, false));
        world.reads(self.host, offset, buffer.len());
        world.layout.borrow().pages.read_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        if offset == lun_layout::SCRATCH_OFFSET {
            // Like a flush, it needs a registration and changes no file.
            return self.flush();
        }
        self.submit(Change::of(data, offset))
    }

    fn zero(&self, offset: u64, _: u64) -> io::Result<()> {
        self.submit(Change::Zero(layout::segment_at(offset)))
    }

    fn unmap(&self, offset: u64, length: u64) -> io::Result<bool> {
        for segment in layout::segment_at(offset)..layout::segment_at(offset + length) {
            self.submit(Change::Unmap(segment))?;
        }
        Ok(true)
    }

    fn flush(&self) -> io::Result<()> {
        let world = world();
        world.is_metadata_io.set(true);
        let path = wait(world.queue(self.host, false));
        world.admit(self.host, path)
    }
}

impl Array for SimulatedDevice {
    fn registrations(&self) -> io::Result<Option<Registrations>> {
        if world().is_fenced {
            wait(world().read_keys(self.host)).map(Some)
        } else {
            Ok(None)
        }
    }

    fn register(&self, key: HostKey) -> io::Result<()> {
        wait(world().register(self.host, key))
    }

    fn is_persistent(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn preempt(&self, key: HostKey, victim: HostKey) -> io::Result<()> {
        wait(world().preempt((self.host, key), victim))
    }

    fn paths(&self) -> BTreeSet<String> {
        let world = world();
        let paths = if world.is(Mutant::NoSettleAfterPathFailure) {
            (0..PATHS).collect()
        } else {
            world.paths(self.host)
        };
        let names = paths.iter().map(usize::to_string).collect();
        world.hosts[self.host].process().watched.replace(paths);
        names
    }

    fn is_replaced(&self) -> bool {
        false
    }
}
