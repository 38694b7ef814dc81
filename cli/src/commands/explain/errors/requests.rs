//! Error codes about connections and requests of any kind.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-ADDRESS",
        meaning: "A server address is malformed.",
        causes: &[
            "`--server`, `CLUSTERCTL_SERVER` or the context has an address without a port, an IPv6 address \
             without brackets, or a relative socket path.",
        ],
        next_steps: &[
            "Use `HOST:PORT`, `[IPV6]:PORT` or an absolute path. Separate several servers with commas.",
        ],
        manual: Some("how-to/access.md#connect-to-a-cluster"),
    },
    ErrorCode {
        name: "E-BUSY",
        meaning: "A limit on concurrent work has been reached.",
        causes: &[
            "Another command is changing the same VM's backups in a local directory.",
            "A node is at its limit of concurrent migrations. Further migrations wait in the queue.",
            "Too many passwords are waiting to be verified.",
        ],
        next_steps: &[
            "Wait for the other work to end.",
            "To run more migrations at once, raise `migrations_out_max` or `migrations_in_max`.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-CANCELLED",
        meaning: "The operation that the command was waiting for was cancelled.",
        causes: &[
            "A user cancelled it, or the command that supplied its data was interrupted or run again.",
        ],
        next_steps: &[
            "Read `clusterctl operation show ID`, and repeat the command if you still need it.",
        ],
        manual: Some("concepts/operations.md"),
    },
    ErrorCode {
        name: "E-CONFIRM",
        meaning: "The command needs confirmation, but standard input is not a terminal.",
        causes: &["A destructive command was run from a script or a pipe."],
        next_steps: &["Read the question in the message, and add `--yes` to confirm."],
        manual: None,
    },
    ErrorCode {
        name: "E-CONNECT",
        meaning: "`clusterctl` cannot reach a node's API, or lost the connection.",
        causes: &[
            "`clusterd` is down, or a firewall blocks its port.",
            "The node is not in a cluster, for example because its data directory was wiped. It then answers only on \
             its Unix socket.",
            "You lack permission to open the node's Unix socket.",
            "Another service listens at that address. The exit code is then 1.",
        ],
        next_steps: &[
            "Check `systemctl status clusterd`, `listen` in `clusterd.toml` and the firewall, or use another \
             node with `--server`.",
            "On a node, use `sudo`.",
            "If the connection broke during a change, check whether the change was applied before you repeat it.",
        ],
        manual: Some("how-to/networks.md#firewall-ports"),
    },
    ErrorCode {
        name: "E-CONSENT",
        meaning: "The request would delete data, detach a disk, end backups or risk the quorum as a side effect, and was refused.",
        causes: &[
            "A list of disks omits one of the VM's.",
            "A retention is lower than before.",
            "A volume's new address lacks images or unused files.",
            "The cluster would lose its quorum without a node that is to be drained.",
            "A VM with a backup schedule would move to a cluster that has none for it.",
        ],
        next_steps: &[
            "If that is intended, add the flag that the message names. `--yes` does not replace it.",
            "In the APIs, Terraform and Ansible, set the field of the same name, such as `detach_disks` or `prune`.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-EXISTS",
        meaning: "The name or identity is already in use.",
        causes: &[
            "A VM, node, volume, image or trusted cluster has this name, or an image of this name is still being \
             imported.",
            "A join token for this node is still valid, or its key or the root certificate is already \
             registered.",
        ],
        next_steps: &[
            "Choose another name, or remove the existing object.",
            "Revoke an unused join token with `clusterctl node join-tokens revoke`.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-FAILED",
        meaning: "A request or operation failed for a reason that has no code of its own.",
        causes: &[
            "The node could not carry out a step.",
            "An operation was overtaken by another change, such as a VM start or a cluster recovery, or used up \
             its attempts.",
        ],
        next_steps: &[
            "Read the message, and `clusterctl operation show ID` for an operation. Fix the cause and repeat the \
             command.",
            "`journalctl -u clusterd` on the node may have details.",
        ],
        manual: Some("concepts/operations.md#failures"),
    },
    ErrorCode {
        name: "E-INTERNAL",
        meaning: "The node or the connection failed unexpectedly.",
        causes: &[
            "A bug, a failure of the host's random number generator, or a gRPC error without a Baton code.",
        ],
        next_steps: &[
            "Retry. If the error persists, report it with the output of `journalctl -u clusterd` from the node.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-INVALID",
        meaning: "The request has an invalid or missing value.",
        causes: &[
            "An option is out of range or conflicts with another, or a VM definition asks for something \
             impossible, such as a smaller disk.",
        ],
        next_steps: &[
            "Correct the value that the message names. The command's `--help` lists the accepted forms.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-LARGE",
        meaning: "A value or a number of objects exceeds a fixed limit.",
        causes: &[
            "A text is too long, or the cluster has the maximum number of objects of this kind. The message \
             gives the limit.",
        ],
        next_steps: &["Shorten the value, or remove objects that you no longer need."],
        manual: None,
    },
    ErrorCode {
        name: "E-LOCAL",
        meaning: "`clusterctl` itself reported the error. Text output shows no code for it.",
        causes: &[
            "A local file is missing, unreadable or invalid, options conflict, or a required program is not \
             installed.",
            "The command was interrupted. The exit code is then 130.",
        ],
        next_steps: &[
            "Follow the message. After an interrupt, `clusterctl operation list` shows the work that continues.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-NAME",
        meaning: "A name is invalid.",
        causes: &[
            "It is empty, too long, or contains other characters than a-z, 0-9 and `-`.",
            "`uncordon` was given more than one node.",
        ],
        next_steps: &[
            "Use up to 63 lowercase letters, digits and inner hyphens. Name one node per command.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-NOTFOUND",
        meaning: "The named object does not exist.",
        causes: &[
            "The name is misspelled, or the object was deleted or renamed.",
            "The command went to another cluster.",
        ],
        next_steps: &[
            "List the objects, for example with `clusterctl vm list`. Check the cluster with `clusterctl context \
             show`.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-REFUSED",
        meaning: "The node refused the request in its current state, without a more specific code.",
        causes: &["A precondition was not met, or the state changed during the request."],
        next_steps: &["Follow the message, and retry."],
        manual: None,
    },
    ErrorCode {
        name: "E-REQUEST",
        meaning: "The request ID was already used for a different request.",
        causes: &[
            "A script passed the same `--request-id` to different commands, or changed the arguments in a retry.",
        ],
        next_steps: &[
            "Use a new ID for each change, and reuse it only to repeat that exact change.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-STALE",
        meaning: "The object changed while the request was in progress.",
        causes: &[
            "Another command, a migration or a failover changed the VM, a node restarted, or the CA was rotated \
             concurrently.",
            "Two requests updated the settings, or the same network, rule, schedule or other object, at once.",
            "A session for browsing a backup has ended.",
        ],
        next_steps: &["Check the current state, and repeat the command."],
        manual: None,
    },
    ErrorCode {
        name: "E-TIMEOUT",
        meaning: "The work did not finish in time.",
        causes: &[
            "`--timeout` expired. The work continues in the cluster.",
            "A guest ignored a shutdown request, or the cluster ended an operation that made no progress.",
            "The storage on a drained host cannot spare it, or has not recovered. `clusterctl node show NODE` says why.",
        ],
        next_steps: &[
            "Check `clusterctl operation list` or `clusterctl why vm/NAME`. Wait for running work with \
             `clusterctl operation wait ID`.",
            "Power off an unresponsive guest with `clusterctl vm stop NAME --force`.",
        ],
        manual: Some("concepts/operations.md"),
    },
    ErrorCode {
        name: "E-USAGE",
        meaning: "A required option is missing.",
        causes: &[
            "`--password-file` was given without `--user`, and no account could be read from the file.",
        ],
        next_steps: &["Add `--user NAME`, or a `username=NAME` line to a credentials file."],
        manual: Some("how-to/smb.md#add-the-volume"),
    },
];
