//! Identifies and checks disk image files, and reads the raw and qcow2 formats.
//!
//! | Module | Purpose |
//! |---|---|
//! | `format` | Image and compression formats |
//! | `error` | Errors and defects |
//! | `file` | Bounded reads of an image file |
//! | `qcow2`, `vhd`, `vhdx`, `vmdk`, `minor_formats` | Checks for single formats |
//! | `signature` | Recognizes a file by its first bytes |
//! | `layout` | The format, size and files of an image; checks that nothing is missing |
//! | `holes` | The holes of a sparse file |
//! | `reader` | The disk's contents, for layouts that need no conversion |
//!
//! The modules for single formats read only headers and allocation tables. `qemu-img` decodes the other formats' data.

#![forbid(unsafe_code)]

mod error;
mod file;
mod format;
mod holes;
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
