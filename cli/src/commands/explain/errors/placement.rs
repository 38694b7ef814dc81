//! Error codes about placement, failover and migration.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-ADMISSION",
        meaning: "The change would leave too little capacity for failover.",
        causes: &[
            "`admission_policy` is `enforce`, and after the change some VM could not restart. The message gives an example.",
            "The nodes serve the VM's volume, and it would not survive the loss of one of them.",
        ],
        next_steps: &[
            "See `clusterctl ha status` and `clusterctl capacity`. Add a node, or stop or shrink VMs.",
            "To accept the risk, use `vm start --skip-admission`, or set `admission_policy` to `warn`.",
        ],
        manual: Some("how-to/high-availability.md#admission-control"),
    },
    ErrorCode {
        name: "E-CLAIM",
        meaning: "A migration's destination could not take over the VM's disks.",
        causes: &[
            "The storage server repeatedly failed to acknowledge the destination's fencing token, so the \
             migration is aborted.",
        ],
        next_steps: &[
            "Check the destination's path to the storage with `clusterctl node check NODE`, then migrate again.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-CPU",
        meaning: "The destination's CPU cannot run this running VM.",
        causes: &[
            "The destination has another CPU vendor.",
            "It lacks features that the guest received at its start, for example with `--cpu-model host`.",
        ],
        next_steps: &["Choose another node, or stop the VM and start it there."],
        manual: Some("reference/virtual-hardware.md#profiles-and-devices"),
    },
    ErrorCode {
        name: "E-FENCE",
        meaning: "The VM cannot start or fail over, because its lost node might still write to its disks.",
        causes: &[
            "A disk is on a volume with fence class `none`, and the host is not known to be off.",
        ],
        next_steps: &[
            "Make sure that the host is powered off, then run `clusterctl node confirm-off NODE`.",
            "If the host is back without a reboot, or a recovery has removed it, make sure that the VM does not run \
             there, then run `clusterctl vm set NAME --accept-disks`.",
            "To automate this, configure a fence agent.",
        ],
        manual: Some("how-to/high-availability.md#fencing"),
    },
    ErrorCode {
        name: "E-MIGRATING",
        meaning: "The VM has a migration that is queued or in progress.",
        causes: &["A user, a drain or the balancer started one earlier."],
        next_steps: &[
            "Wait for it (`clusterctl migration watch ID`), or cancel it (`clusterctl migration cancel ID`).",
        ],
        manual: Some("how-to/migration.md"),
    },
    ErrorCode {
        name: "E-MIGRATION",
        meaning: "A migration was aborted, or its state does not allow the request.",
        causes: &[
            "The migration has already cut over or ended, so it cannot be cancelled or changed.",
            "A migration that you waited for as an operation failed, for example because it did not converge.",
        ],
        next_steps: &["`clusterctl migration show ID` gives its state and the reason."],
        manual: Some("runbooks.md#migrations"),
    },
    ErrorCode {
        name: "E-NOPLACE",
        meaning: "No other node can run the VM.",
        causes: &[
            "Every other node is unavailable, lacks capacity, storage access or CPU features, or is excluded by \
             a placement rule.",
        ],
        next_steps: &[
            "The message gives each node's reason. `clusterctl migrate NAME --to NODE --dry-run` lists every \
             failed check for one node.",
        ],
        manual: Some("how-to/placement.md"),
    },
    ErrorCode {
        name: "E-QUOTA",
        meaning: "The change would exceed the quota of one of the VM's tags.",
        causes: &[
            "The tag's VMs would have too many vCPUs, or too much memory or storage. Stopped VMs, snapshots, kept files and the trash count too.",
            "The VM's priority is above the quota's limit.",
        ],
        next_steps: &[
            "Compare the usage with the limits in `clusterctl quota list`.",
            "Shrink or delete VMs, or delete snapshots. An admin can empty the trash, or raise the limit with `clusterctl quota set`.",
        ],
        manual: Some("how-to/access.md#what-counts"),
    },
    ErrorCode {
        name: "E-REMOTE",
        meaning: "A pairing, a shared volume, a replica or a move between clusters does not allow the request.",
        causes: &[
            "The other cluster is unreachable, has removed the pairing, or does not allow a volume, network or amount that the VM needs.",
            "The VM's name, UUID or MAC address is in use there, or no node there can run it.",
            "The VM is locked by an unfinished move, or by a recovery that a remote has not confirmed yet.",
            "The VM is a replica, a replica's setting is out of range, or the command belongs at the other site.",
        ],
        next_steps: &[
            "See `clusterctl remote show NAME`, `clusterctl replica list` and `clusterctl migration list`. Try a move with `migrate --dry-run`.",
        ],
        manual: Some("how-to/moving-between-clusters.md"),
    },
    ErrorCode {
        name: "E-ROOM",
        meaning: "There is not enough memory or vCPU capacity for the VM.",
        causes: &[
            "The chosen node is full, or the VM is larger than any node. A QEMU guest counts with its overhead.",
            "The node of a running VM has no capacity for added memory or vCPUs. Migrate the VM first, or stop others.",
        ],
        next_steps: &[
            "Compare the nodes with `clusterctl node list`. `clusterctl why vm/NAME` gives each node's reason.",
            "Choose another node, stop or shrink VMs, or add a node. For vCPUs, you can raise `cpu_overcommit`.",
        ],
        manual: Some("how-to/placement.md#capacity"),
    },
    ErrorCode {
        name: "E-RULE",
        meaning: "A placement rule forbids the request.",
        causes: &[
            "An affinity, anti-affinity or possible-owners rule excludes the node. The message names the rule.",
            "A new rule contradicts other hard rules. The message names them.",
        ],
        next_steps: &[
            "Choose another node, or change or remove the rule (`clusterctl rule list`).",
        ],
        manual: Some("how-to/placement.md#placement-rules"),
    },
    ErrorCode {
        name: "E-SAMENODE",
        meaning: "The VM is already on the migration's destination.",
        causes: &[
            "`--to` names the VM's current node.",
            "`vm move-storage` names the volume that already has the VM's disks.",
        ],
        next_steps: &[
            "Choose another node, or omit `--to`. To move only the disks, use `clusterctl vm move-storage`.",
        ],
        manual: Some("how-to/migration.md"),
    },
];
