//! Identifies and checks disk image files, and reads the raw and qcow2 formats.
//!
//! ```text
//!  signature   what a file is, from its first bytes
//!  layout      the format, the size and the files of an image; checks that nothing is missing
//!  reader      the disk's contents, for layouts that need no conversion
//! ```
//!
//! The modules for single formats read only headers and allocation tables. `qemu-img` decodes the other formats' data.

#![forbid(unsafe_code)]

mod error;
mod file;
mod format;
mod layout;
mod minor_formats;
mod qcow2;
mod reader;
pub mod signature;
#[cfg(test)]
mod tests;
mod vhd;
mod vhdx;
mod vmdk;

pub use self::error::{Defect, ImageError};
pub use self::format::{Compression, ImageFormat};
pub use self::layout::{Layout, Storage};
pub use self::reader::DiskImage;
pub use self::vmdk::descriptor::{Extent, ExtentStorage};
