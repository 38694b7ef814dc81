//! Everything that is fuzzed, one module each.

use crate::target::Target;

pub mod boot_image;
pub mod device_state;
pub mod disk_image;
pub mod guest_io;
pub mod image_layout;
pub mod migration_receive;
pub mod migration_stream;
pub mod nbd_reply;
pub mod nbd_request;
pub mod nfs_call;
pub mod nfs_reply;
pub mod qmp;
pub mod rpc;
pub mod snapshot;
pub mod stored_file;
pub mod typed_input;
pub mod vm_definition;
pub mod vm_file;
pub mod vm_spec;

pub const TARGETS: &[Target] = &[
    boot_image::TARGET,
    device_state::TARGET,
    disk_image::TARGET,
    guest_io::TARGET,
    image_layout::TARGET,
    migration_receive::TARGET,
    migration_stream::TARGET,
    nbd_reply::TARGET,
    nbd_request::TARGET,
    nfs_call::TARGET,
    nfs_reply::TARGET,
    qmp::TARGET,
    rpc::TARGET,
    snapshot::TARGET,
    stored_file::TARGET,
    typed_input::TARGET,
    vm_definition::TARGET,
    vm_file::TARGET,
    vm_spec::TARGET,
];
