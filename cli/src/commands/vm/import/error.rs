//! The reasons why a VM definition cannot be imported.

use std::io;

/// A refused import. Each message names the cause and, where there is one, the next step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ImportError {
    /// The file does not have the syntax or structure of its format.
    #[error("{0}")]
    Malformed(String),
    #[error(
        "cannot decode the file as {0}, its declared encoding; convert the file to UTF-8 and declare that"
    )]
    Encoding(String),
    #[error(
        "the VM is suspended, so its disks lack the data that is still in its saved memory; resume it, shut it down, and copy it again"
    )]
    Suspended,
    #[error(
        "the VM has no disk, and boots from the host device {0}; copy that drive with `qemu-img convert -O qcow2 DEVICE FILE`, and use: clusterctl vm create NAME --image FILE"
    )]
    BootsFromHost(String),
    #[error("the definition has no {0}")]
    Missing(&'static str),
    #[error("invalid {what} `{value}`")]
    Invalid { what: &'static str, value: String },
    #[error("the file has too many {what} for a VM definition (limit: {limit})")]
    TooMany { what: &'static str, limit: usize },
    #[error("the VM is for the architecture {0}, and Baton runs only x86 guests")]
    Architecture(String),
    /// The definition is valid, but describes something that cannot become a VM here.
    #[error("{0}")]
    Unsupported(&'static str),
    #[error("this is {format}; {remedy}")]
    OtherFormat {
        format: &'static str,
        remedy: &'static str,
    },
    #[error("{name}: {cause}")]
    File { name: String, cause: String },
    #[error(
        "disk {disk} {problem}. To use another file, pass --disk {disk}=FILE; to import the VM without this disk, --skip-disk {disk}"
    )]
    Disk { disk: String, problem: String },
    #[error(
        "disks {first} and {second} both resolve to {file}; copy them to separate files, and pass --disk {second}=FILE"
    )]
    SameFile {
        first: String,
        second: String,
        file: String,
    },
    #[error("{option} {name} matches nothing; the VM has: {known}")]
    Unmatched {
        option: &'static str,
        name: String,
        known: String,
    },
}

impl ImportError {
    pub fn invalid(what: &'static str, value: &str) -> ImportError {
        let value = value.to_owned();
        ImportError::Invalid { what, value }
    }

    /// Converts the I/O errors of a named file.
    pub fn file(name: &str) -> impl Fn(io::Error) -> ImportError {
        move |error| ImportError::File {
            name: name.to_owned(),
            cause: match error.kind() {
                io::ErrorKind::StorageFull => {
                    "not enough space to extract it; set TMPDIR to a larger directory".into()
                }
                _ => error.to_string(),
            },
        }
    }

    pub fn unmatched<'a>(
        option: &'static str,
        name: &str,
        known: impl Iterator<Item = &'a String>,
    ) -> ImportError {
        let known: Vec<&str> = known.map(String::as_str).collect();
        ImportError::Unmatched {
            option,
            name: name.to_owned(),
            known: if known.is_empty() {
                "none".into()
            } else {
                known.join(", ")
            },
        }
    }
}

impl From<io::Error> for ImportError {
    fn from(error: io::Error) -> ImportError {
        ImportError::Malformed(error.to_string())
    }
}
