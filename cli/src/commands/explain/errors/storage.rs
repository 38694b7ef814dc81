//! Error codes about volumes, images, snapshots and VM backups.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-DAMAGED",
        meaning: "A VM backup or an image failed an integrity check.",
        causes: &[
            "A file is truncated, missing or does not match its checksum.",
            "A backup's manifest is invalid, or another tool has converted its files.",
        ],
        next_steps: &[
            "For a backup, find an intact one with `clusterctl backup verify`, and start a new chain with \
             `clusterctl vm backup --full`.",
            "Remove a damaged backup with `clusterctl backup delete`.",
            "For an image, import the same contents again under its name.",
        ],
        manual: Some("how-to/backup.md#verify-and-prune"),
    },
    ErrorCode {
        name: "E-EXPORTED",
        meaning: "The VM's disks are being exported over NBD.",
        causes: &[
            "`clusterctl vm export` is running, or was killed before it could end the export.",
        ],
        next_steps: &["End that command, or run `clusterctl vm stop NAME`."],
        manual: Some("how-to/import.md#export-disks"),
    },
    ErrorCode {
        name: "E-FOREIGN",
        meaning: "The volume belongs to another cluster.",
        causes: &[
            "The URL names the wrong export or directory.",
            "The cluster was recreated, and the volume still has the old one's marker, `.baton-volume.json`.",
        ],
        next_steps: &[
            "Check the URL. To use a paired cluster's volume, run `volume share` there, and add it here with `--shared-by`.",
            "If the other cluster is permanently gone, take over its disks as the manual describes.",
        ],
        manual: Some("how-to/disaster-recovery.md#take-over-the-disks-without-a-backup"),
    },
    ErrorCode {
        name: "E-IMAGE",
        meaning: "A disk's source image does not exist.",
        causes: &["The disk names a path that is missing on the node that received the request."],
        next_steps: &[
            "Upload the image with `clusterctl image import` and use its name, or put the file at the same path \
             on every node.",
        ],
        manual: Some("how-to/storage.md#images"),
    },
    ErrorCode {
        name: "E-KEY",
        meaning: "The key of an encrypted VM backup is missing, wrong or malformed.",
        causes: &[
            "The backup was made with an earlier key, or by another cluster.",
            "The cluster was recovered on new hosts, which cannot decrypt its stored keys.",
            "The volume requires a key that the cluster has not selected, as after a recovery. Add it with `--volume`.",
        ],
        next_steps: &[
            "Find the key's ID in `clusterctl backup list`.",
            "Pass that key with `--key-file`, or store it with `clusterctl backup key add`.",
        ],
        manual: Some("how-to/backup.md#encrypt-backups"),
    },
    ErrorCode {
        name: "E-SNAPSHOT",
        meaning: "A snapshot prevents the request, or a snapshot that it needs is gone.",
        causes: &[
            "The VM's memory is being saved for a snapshot.",
            "Below format level 3, disks with snapshots cannot change volumes.",
            "The snapshot of a backup or clone was refused or deleted, or a disk changed meanwhile.",
        ],
        next_steps: &[
            "Check `clusterctl vm snapshot list NAME`. Wait for a pending snapshot, and repeat the command.",
            "To move disks, finalize the upgrade or delete the snapshots.",
        ],
        manual: Some("how-to/snapshots.md#restrictions"),
    },
    ErrorCode {
        name: "E-STORAGE",
        meaning: "Reading or writing a volume or a backup failed.",
        causes: &[
            "No node that is up can access the volume, or its server is not responding.",
            "The volume is full or read-only, or denies access.",
            "The trash cannot keep a deletion. Free some space, or delete permanently with `--purge`.",
        ],
        next_steps: &[
            "Check `clusterctl volume list` and the alerts in `clusterctl status`. Fix the storage, and repeat \
             the command.",
        ],
        manual: Some("how-to/storage.md#when-an-operation-fails"),
    },
    ErrorCode {
        name: "E-VOLUME",
        meaning: "A volume is inaccessible or still in use.",
        causes: &[
            "The destination node cannot access a volume that holds the VM's disks.",
            "The volume cannot be reached or probed, for example because the export does not admit the node.",
            "A volume that should be removed still holds disks or images.",
        ],
        next_steps: &[
            "For a migration, choose another node or add `--with-storage`.",
            "Check the URL, the export and the owner of its directory (`clusterctl volume uid`).",
            "For an SMB share or RBD pool, check the account and its permissions on the server.",
            "Before you remove a volume, move or delete its contents (`clusterctl volume files NAME`).",
        ],
        manual: Some("how-to/storage.md"),
    },
];
