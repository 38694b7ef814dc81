//! The label, which identifies a LUN and counts its formatted segments.

use uuid::Uuid;

use crate::device::{Buffer, Device};
use crate::error::{LunError, Result};
use crate::geometry::{PAGE_BYTES, SEGMENT_BYTES, SEGMENTS_MAX};
use crate::sector::{self, SECTOR_BYTES, field, put};

const MAGIC: [u8; 8] = *b"BATONLUN";
const VERSION: u32 = 1;
/// The second copy survives a partition table that is written by mistake.
pub(crate) const LABEL_OFFSETS: [u64; 2] = [0, 3 << 20];

const VERSION_AT: usize = 8;
const SEGMENTS_AT: usize = 12;
const VOLUME_AT: usize = 16;
const CLUSTER_AT: usize = 32;

/// The volume on a LUN, and the cluster that formatted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub volume: Uuid,
    pub cluster: Uuid,
}

#[derive(Clone, Copy)]
pub(crate) struct Label {
    pub identity: Identity,
    pub segments: u32,
}

impl Label {
    /// Reads the older copy, or the only intact one. New segments are thus used only when both copies count them, and
    /// the loss of one copy cannot make them look unformatted.
    pub(crate) fn read(device: &dyn Device) -> Result<Label> {
        use LunError::{DamagedLabel, NoLabel};
        if device.size_bytes()? < SEGMENT_BYTES {
            return Err(NoLabel);
        }
        match LABEL_OFFSETS.map(|offset| Label::read_copy(device, offset)) {
            [Ok(first), Ok(second)] if first.identity != second.identity => Err(DamagedLabel),
            [Ok(first), Ok(second)] => Ok(std::cmp::min_by_key(first, second, |it| it.segments)),
            [Err(NoLabel), other] | [other, Err(NoLabel)] => other,
            [Err(DamagedLabel), other] | [other, Err(DamagedLabel)] => other,
            [Err(error), _] | [_, Err(error)] => Err(error),
        }
    }

    pub(crate) fn read_copy(device: &dyn Device, offset: u64) -> Result<Label> {
        let mut page = Buffer::zeroed(PAGE_BYTES);
        device.read_at(&mut page, offset)?;
        if !page.starts_with(&MAGIC) {
            return Err(LunError::NoLabel);
        }
        let [volume, cluster] =
            [VOLUME_AT, CLUSTER_AT].map(|at| Uuid::from_bytes(field(&page, at)));
        if !sector::are_intact(&page[..SECTOR_BYTES], volume, offset) {
            return Err(LunError::DamagedLabel);
        }
        let identity = Identity { volume, cluster };
        match [VERSION_AT, SEGMENTS_AT].map(|at| u32::from_le_bytes(field(&page, at))) {
            [VERSION, segments @ ..=SEGMENTS_MAX] => Ok(Label { identity, segments }),
            [VERSION, _] => Err(LunError::DamagedLabel),
            [version, _] => Err(LunError::Version(version)),
        }
    }

    /// Fails if the label is that of another volume.
    pub(crate) fn of(self, expected: Identity) -> Result<Label> {
        let Identity { volume, cluster } = self.identity;
        if self.identity == expected {
            Ok(self)
        } else {
            Err(LunError::OtherVolume { volume, cluster })
        }
    }

    /// Writes both copies durably, one after the other.
    pub(crate) fn write(&self, device: &dyn Device) -> Result<()> {
        let mut page = Buffer::zeroed(PAGE_BYTES);
        put(&mut page, 0, &MAGIC);
        put(&mut page, VERSION_AT, &VERSION.to_le_bytes());
        put(&mut page, SEGMENTS_AT, &self.segments.to_le_bytes());
        put(&mut page, VOLUME_AT, self.identity.volume.as_bytes());
        put(&mut page, CLUSTER_AT, self.identity.cluster.as_bytes());
        for offset in LABEL_OFFSETS {
            sector::seal(&mut page[..SECTOR_BYTES], self.identity.volume, offset);
            device.write_at(&page, offset)?;
            device.flush()?;
        }
        Ok(())
    }
}
