//! Converts the virtual hardware enums between the API and the cluster model.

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
