//! Converts a checked image to a temporary qcow2 file with `qemu-img`.
//!
//! `qemu-img` gets a complete block graph, in which every format, backing file and data file is stated. It therefore
//! probes nothing and follows no name from an image, whether or not the kernel can confine it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use disk_image::{DiskImage, Extent, ExtentStorage, ImageFormat, Layout, Storage};
use serde_json::{Value, json};

use super::error::OpenError;
use super::sandbox::Sandbox;
use super::scratch::Scratch;
use crate::output;

const RESULT: &str = "result.qcow2";
/// The processor time limit is a minute, plus a second for this many bytes of the disk: far below any real speed.
const BYTES_PER_CPU_SECOND: u64 = 4 << 20;

/// Converts an image, and opens the result, which disappears when it is closed.
pub(super) fn convert(layout: &Layout) -> Result<DiskImage, OpenError> {
    let mut conversion = Conversion {
        image: layout,
        scratch: Scratch::new()?,
        inputs: Vec::new(),
    };
    let source = format!("json:{}", conversion.node(layout)?);
    let mut arguments = vec!["convert", "-O", "qcow2", &source, RESULT];
    if output::interactive() {
        eprintln!("converting from {} with qemu-img", layout.format);
        arguments.insert(1, "-p");
    }
    conversion.run(&arguments)?;
    let result = Layout::of(
        &conversion.scratch.path().join(RESULT),
        Some(ImageFormat::Qcow2),
    )?;
    if result.size_bytes < layout.size_bytes / 512 * 512 {
        return Err(conversion.failed("it found a smaller disk than the image's header states"));
    }
    Ok(DiskImage::of(&result)?)
}

struct Conversion<'a> {
    image: &'a Layout,
    scratch: Scratch,
    /// The user's files that `qemu-img` may read.
    inputs: Vec<PathBuf>,
}

impl Conversion<'_> {
    /// The block graph that presents an image's disk.
    fn node(&mut self, layout: &Layout) -> Result<Value, OpenError> {
        Ok(match &layout.storage {
            Storage::Flat { file, start } => {
                let mut node = json!({ "driver": "raw", "file": file_node(&self.link(file)?) });
                if layout.format != ImageFormat::Raw {
                    (node["offset"], node["size"]) = (json!(start), json!(layout.size_bytes));
                }
                node
            }
            Storage::Qcow2 {
                backing, data_file, ..
            } => {
                let backing = backing.as_deref().map(|it| self.node(it)).transpose()?;
                let file = file_node(&self.link(&layout.path)?);
                let mut node = json!({ "driver": "qcow2", "file": file, "backing": backing });
                if let Some(data_file) = data_file {
                    node["data-file"] = file_node(&self.link(data_file)?);
                }
                node
            }
            Storage::Extents(extents) => {
                json!({ "driver": "vmdk", "file": file_node(&self.descriptor(extents)?), "backing": null })
            }
            Storage::Container { has_log: true } => self.replay_log(&layout.path)?,
            Storage::Container { has_log: false } => {
                let file = file_node(&self.link(&layout.path)?);
                let driver = layout.format.name().to_ascii_lowercase();
                match layout.format {
                    // By default, QEMU derives some disks' sizes from their geometry, which can cut off their end.
                    ImageFormat::Vhd => {
                        json!({ "driver": "vpc", "file": file, "force_size_calc": "current_size" })
                    }
                    ImageFormat::Vmdk | ImageFormat::Qed => {
                        json!({ "driver": driver, "file": file, "backing": null })
                    }
                    _ => json!({ "driver": driver, "file": file }),
                }
            }
        })
    }

    /// Makes a file available under a plain name, which needs no quoting in JSON or in a descriptor.
    fn link(&mut self, path: &Path) -> Result<String, OpenError> {
        let real = path
            .canonicalize()
            .map_err(|error| OpenError::read(path, error))?;
        let name = format!("input-{}", self.inputs.len());
        std::os::unix::fs::symlink(&real, self.scratch.path().join(&name))
            .map_err(OpenError::scratch)?;
        self.inputs.push(real);
        Ok(name)
    }

    /// Writes a VMDK descriptor that names only checked extents.
    fn descriptor(&mut self, extents: &[Extent<PathBuf>]) -> Result<String, OpenError> {
        let mut text = "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"twoGbMaxExtentSparse\"\n".to_owned();
        for (number, extent) in extents.iter().enumerate() {
            let storage = match &extent.storage {
                ExtentStorage::Flat(file, start) => {
                    format!("FLAT \"{}\" {}", self.link(file)?, start / 512)
                }
                ExtentStorage::Sparse(file) => format!("SPARSE \"{}\"", self.link(file)?),
                // QEMU would skip a ZERO extent, and shift the rest of the disk.
                ExtentStorage::Zero => {
                    let name = format!("zeroes-{number}");
                    let hole = File::create(self.scratch.path().join(&name));
                    hole.and_then(|it| it.set_len(extent.size_bytes))
                        .map_err(OpenError::scratch)?;
                    format!("FLAT \"{name}\" 0")
                }
            };
            text += &format!("RW {} {storage}\n", extent.size_bytes / 512);
        }
        fs::write(self.scratch.path().join("extents.vmdk"), text).map_err(OpenError::scratch)?;
        Ok("extents.vmdk".into())
    }

    /// Replays a VHDX file's log into a copy-on-write overlay of the file, which itself stays read-only.
    fn replay_log(&mut self, path: &Path) -> Result<Value, OpenError> {
        let file_bytes = path
            .metadata()
            .map_err(|error| OpenError::read(path, error))?
            .len();
        let original = json!({ "driver": "raw", "file": file_node(&self.link(path)?) });
        self.run(&[
            "create",
            "-q",
            "-f",
            "qcow2",
            "replay.qcow2",
            &file_bytes.to_string(),
        ])?;
        let overlay =
            json!({ "driver": "qcow2", "file": file_node("replay.qcow2"), "backing": original });
        let node = json!({ "driver": "vhdx", "file": overlay });
        self.run(&["check", "-q", "-r", "all", &format!("json:{node}")])?;
        Ok(node)
    }

    fn run(&self, arguments: &[&str]) -> Result<(), OpenError> {
        let sandbox = Sandbox {
            directory: self.scratch.path(),
            readable: &self.inputs,
            cpu_seconds: 60 + self.image.size_bytes / BYTES_PER_CPU_SECOND,
        };
        let progress = if output::interactive() {
            io::stderr().into()
        } else {
            Stdio::null()
        };
        let ended = sandbox
            .run("qemu-img", arguments, progress)
            .map_err(|source| OpenError::NoQemuImg {
                path: self.image.path.clone(),
                source,
            })?;
        if ended.status.success() {
            return Ok(());
        }
        let mut message = String::from_utf8_lossy(&ended.stderr).replace("qemu-img: ", "");
        if message.contains("No space left on device") || message.contains("Disk quota exceeded") {
            return Err(OpenError::ScratchFull);
        }
        for argument in arguments {
            message = message.replace(&format!("Could not open '{argument}': "), "");
        }
        Err(match message.lines().next() {
            Some(line) => self.failed(line),
            None => self.failed(&format!("it ended with {}", ended.status)),
        })
    }

    fn failed(&self, message: &str) -> OpenError {
        OpenError::Convert {
            path: self.image.path.clone(),
            message: message.replace(char::is_control, " "),
        }
    }
}

fn file_node(name: &str) -> Value {
    json!({ "driver": "file", "filename": name })
}
