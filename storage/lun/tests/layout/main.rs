//! Tests of the LUN layout, on a simulated array and on a file.

mod array;
mod crashes;
mod damage;
mod files;
mod in_place;
mod labels;
mod trims;

use std::sync::Arc;

use lun_layout::{
    Attributes, BlockSize, Device, FileId, Identity, Lun, LunError, Pool, Reader, Writer,
};
use uuid::Uuid;

const MIB: u64 = 1 << 20;
const TOKEN: u64 = 7;
const IDENTITY: Identity = Identity {
    volume: Uuid::from_u128(1),
    cluster: Uuid::from_u128(2),
};

/// A host whose pool has all free segments.
struct Host {
    lun: Lun,
    pool: Pool,
}

impl Host {
    fn format(device: &Arc<impl Device + 'static>) -> Host {
        let (lun, pool) = (
            Lun::format(device.clone(), IDENTITY).unwrap(),
            Pool::default(),
        );
        pool.grant(lun.scan().unwrap().free);
        Host { lun, pool }
    }

    /// Creates a file of 1 GiB whose first `blocks` blocks begin with the byte 1.
    fn disk(&self, blocks: u64) -> (FileId, Writer) {
        let file = self
            .lun
            .create(&self.pool, attributes(1 << 30), BlockSize::Large)
            .unwrap();
        let writer = Writer::claim(self.reader(file), self.pool.clone(), TOKEN).unwrap();
        (0..blocks).for_each(|block| writer.write_at(&[1], block * MIB).unwrap());
        writer.flush().unwrap();
        (file, writer)
    }

    /// Returns a file's empty segments to the array and the pool.
    fn shrink(&self, mut writer: Writer) -> Result<Writer, LunError> {
        while writer.inspect_trim()? {}
        for segment in writer.empty_segments(usize::MAX) {
            let is_released;
            (writer, is_released) = writer.release(segment)?;
            assert!(is_released);
            self.lun.unmap([segment])?;
            self.pool.grant([segment]);
        }
        Ok(writer)
    }

    fn reader(&self, file: FileId) -> Reader {
        Reader::open(&self.lun, file).unwrap()
    }
}

fn attributes(size_bytes: u64) -> Attributes {
    Attributes {
        name: "disk.raw".into(),
        size_bytes,
        token: TOKEN,
    }
}

fn byte_at(reader: &mut Reader, offset: u64) -> u8 {
    let mut byte = [0xff];
    reader.read_at(&mut byte, offset).unwrap();
    byte[0]
}

#[macro_export]
macro_rules! assert_fails {
    ($result:expr, $error:pat) => {
        match $result.err() {
            Some($error) => {}
            other => panic!("expected {}, got {other:?}", stringify!($error)),
        }
    };
}
