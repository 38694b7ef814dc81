//! Converts the virtual hardware options between the API and the cluster model.

use cluster_model as model;

use crate::admin as wire;

/// Writes both conversions of enums whose values have the same names.
macro_rules! alike {
    ($($kind:ident { $($value:ident),* })*) => {$(
        impl From<wire::$kind> for model::$kind {
            fn from(value: wire::$kind) -> model::$kind {
                match value { $(wire::$kind::$value => model::$kind::$value,)* }
            }
        }

        impl From<model::$kind> for wire::$kind {
            fn from(value: model::$kind) -> wire::$kind {
                match value { $(model::$kind::$value => wire::$kind::$value,)* }
            }
        }
    )*};
}

alike! {
    Firmware { Bios, Uefi, UefiSecure }
    Os { Linux, Windows11, Windows2025, Other }
    Bus { Virtio, Scsi, Sata, Nvram }
    NicModel { Virtio, E1000e }
    ImageKind { Disk, Iso, Firmware }
}

impl wire::DiskLimits {
    /// Converts the model's limits. Returns `None` for an unlimited disk.
    pub fn from_model(limits: model::replicated::state::DiskLimits) -> Option<Self> {
        let set = |limit: u64| (limit != 0).then_some(limit);
        (!limits.is_unlimited()).then(|| Self {
            iops: set(limits.iops),
            read_iops: set(limits.read_iops),
            write_iops: set(limits.write_iops),
            bytes_s: set(limits.bytes_s),
            read_bytes_s: set(limits.read_bytes_s),
            write_bytes_s: set(limits.write_bytes_s),
        })
    }
}

impl wire::Compute {
    /// Converts the model's CPU and memory options. Returns `None` if none is set.
    pub fn from_model(compute: model::replicated::state::Compute) -> Option<Self> {
        (compute != Default::default()).then_some(Self {
            max_vcpus: compute.max_vcpus,
            max_memory_mib: compute.max_memory_mib,
            sockets: compute.sockets,
            cores: compute.cores,
            threads: compute.threads,
            numa_nodes: compute.numa_nodes,
            huge_page_mib: compute.huge_page_mib,
            cpu_weight: compute.cpu_weight,
        })
    }
}
