//! Error codes about the cluster, its nodes and its quorum.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-BACKUP",
        meaning: "A backup of the cluster state cannot be read or written.",
        causes: &[
            "The backup file is damaged.",
            "The node cannot access the file, or its disk is full.",
        ],
        next_steps: &[
            "For a damaged file, use another one: each node keeps its own (`clusterctl cluster backup list`).",
            "Otherwise, check the path, permissions and free space on the node that received the request.",
        ],
        manual: Some("how-to/disaster-recovery.md#back-up-the-cluster-state"),
    },
    ErrorCode {
        name: "E-DRAIN",
        meaning: "A drain or failback is not in the required state, or a drain left VMs behind.",
        causes: &[
            "The node is already being drained.",
            "Some VMs have no possible destination, or their migrations kept failing.",
        ],
        next_steps: &[
            "`clusterctl node show NODE` shows the drain and why each VM stayed. Fix the cause, or stop those \
             VMs, and drain again.",
            "`clusterctl uncordon NODE` cancels a drain.",
        ],
        manual: Some("how-to/maintenance.md#patch-a-host"),
    },
    ErrorCode {
        name: "E-INITIALISED",
        meaning: "The node already belongs to a cluster.",
        causes: &[
            "`cluster init`, a join or a cluster restore was run on a node that is already a member.",
        ],
        next_steps: &[
            "Check `clusterctl status` on that node. To reuse a removed node, reset it as the manual describes.",
        ],
        manual: Some("how-to/maintenance.md#rejoin-a-removed-node"),
    },
    ErrorCode {
        name: "E-LEAVING",
        meaning: "A node's removal has started, but has not finished in time.",
        causes: &["The cluster has not yet removed the node's Raft vote. The removal continues."],
        next_steps: &[
            "Follow it with `clusterctl node list`, and check that the other voters are up.",
            "`clusterctl uncordon NODE` cancels it.",
        ],
        manual: Some("how-to/maintenance.md#remove-a-node"),
    },
    ErrorCode {
        name: "E-LEVEL",
        meaning: "The request does not fit the cluster's format level.",
        causes: &[
            "The feature needs a higher level, and the upgrade has not been finalized.",
            "A node's `clusterd` is too old for the level, or there is no higher level to finalize.",
        ],
        next_steps: &[
            "Check `clusterctl cluster upgrade status`. Upgrade all nodes, then run `clusterctl cluster upgrade \
             finalize`.",
        ],
        manual: Some("how-to/upgrade.md#rolling-upgrade"),
    },
    ErrorCode {
        name: "E-LOOPBACK",
        meaning: "The first node's address is a loopback address, so no other host could join.",
        causes: &["`listen` in `clusterd.toml` has not been set to a reachable address."],
        next_steps: &[
            "Set `listen` to the host's management address, restart `clusterd`, and repeat `cluster init`.",
            "For a cluster on this host only, add `--loopback`.",
        ],
        manual: Some("how-to/install.md"),
    },
    ErrorCode {
        name: "E-MAIL",
        meaning: "The SMTP server did not accept a test mail.",
        causes: &[
            "The server does not answer on that port with that encryption, or its certificate is not trusted.",
            "The server refuses the password, the sender or a recipient.",
        ],
        next_steps: &[
            "Compare the message with `clusterctl mail show`, and correct the settings with `clusterctl mail set`.",
        ],
        manual: Some("how-to/monitoring.md#send-alerts-by-mail"),
    },
    ErrorCode {
        name: "E-NOCLUSTER",
        meaning: "The node does not belong to a cluster yet.",
        causes: &[
            "It is newly installed or was reset, or `cluster init` has not finished.",
            "It was a member, but its data directory was wiped, or `data-dir` names another one.",
        ],
        next_steps: &[
            "To create a cluster, run `sudo clusterctl cluster init` on the node.",
            "To join one, run `clusterctl node add NAME` against that cluster, and run the printed command on \
             the node.",
            "If that cluster still lists a wiped node, run `clusterctl node remove NAME` there first.",
        ],
        manual: Some("how-to/install.md"),
    },
    ErrorCode {
        name: "E-NODE",
        meaning: "A node's state does not allow the request.",
        causes: &[
            "The destination is down, drained, quarantined or a witness, or has no address on the migration \
             networks.",
            "A node that should be removed still has VMs or migrations, or is the last one.",
            "Removing the node would leave the voters without a majority, or strand the disks of stopped VMs.",
            "The storage that the node's host serves cannot spare it.",
            "`node confirm-off` named a node that is not lost.",
        ],
        next_steps: &[
            "Check `clusterctl node show NODE`. Choose another node, or return it to service with `clusterctl \
             uncordon NODE`.",
            "Drain a node before you remove it.",
        ],
        manual: Some("how-to/maintenance.md"),
    },
    ErrorCode {
        name: "E-NOQUORUM",
        meaning: "The node cannot reach a majority of the voters.",
        causes: &[
            "Too many voters are down, the network is partitioned, or a leader is being elected.",
            "The node has just started, and has not caught up yet.",
        ],
        next_steps: &[
            "Check `clusterctl status`, and retry or use another node with `--server`.",
            "To read the node's last known state, add `--stale-ok`.",
            "A change may still have been applied. Repeating it is safe if both attempts have the same \
             `--request-id`.",
        ],
        manual: Some("concepts/failover.md#quorum"),
    },
    ErrorCode {
        name: "E-NOREPORTS",
        meaning: "The node cannot get the current load and health reports that a plan needs.",
        causes: &["Only the leader has these reports, and it is unreachable or being elected."],
        next_steps: &["Retry in a few seconds. If the error persists, check `clusterctl status`."],
        manual: Some("concepts/failover.md#quorum"),
    },
    ErrorCode {
        name: "E-QUORUM",
        meaning: "An image was uploaded, but the node could not record its completion.",
        causes: &["The node lost contact with the leader or the quorum at the end of the upload."],
        next_steps: &[
            "Check `clusterctl status` and `clusterctl image list`. If the image is not complete, import it \
             again.",
        ],
        manual: Some("concepts/failover.md#quorum"),
    },
    ErrorCode {
        name: "E-REMOVED",
        meaning: "A node that was removed from the cluster tried to contact it. Only nodes receive this code.",
        causes: &["The host came back after `node remove`, with its old data directory."],
        next_steps: &["Stop `clusterd` on that host, or reset the node and join it again."],
        manual: Some("how-to/maintenance.md#rejoin-a-removed-node"),
    },
    ErrorCode {
        name: "E-SETTING",
        meaning: "A cluster setting has an invalid value.",
        causes: &[
            "The value is out of range, or `heartbeat_ms`, `freeze_ms` and `lost_ms` are too close to each \
             other.",
        ],
        next_steps: &[
            "`clusterctl explain NAME` gives the allowed values. Change dependent settings in one `cluster set` \
             command.",
        ],
        manual: Some("reference/settings.md"),
    },
    ErrorCode {
        name: "E-TOKENS",
        meaning: "The cluster has used up its fencing tokens. This is unrelated to access tokens.",
        causes: &[
            "The cluster-wide counter, which every change of ownership advances, has reached 2^30.",
        ],
        next_steps: &["Back up the VMs, and restore them into a new cluster."],
        manual: Some("how-to/backup.md"),
    },
    ErrorCode {
        name: "E-VERSION",
        meaning: "A node's release is too old for the request.",
        causes: &[
            "The node does not have the API call that this `clusterctl` uses.",
            "A migration's destination cannot read the source's migration stream.",
        ],
        next_steps: &[
            "Compare the versions with `clusterctl cluster upgrade status`, and upgrade the older node.",
        ],
        manual: Some("how-to/upgrade.md#rolling-upgrade"),
    },
];
