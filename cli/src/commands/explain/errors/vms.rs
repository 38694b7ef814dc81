//! Error codes about a VM's definition, state and host requirements.

use super::ErrorCode;

pub(super) const CODES: &[ErrorCode] = &[
    ErrorCode {
        name: "E-BRIDGE",
        meaning: "A VM's network bridge does not exist on the node that received the request.",
        causes: &[
            "The bridge has not been created there, or has another name.",
            "The request went to a witness, which has no bridges.",
        ],
        next_steps: &[
            "Create the bridge on every node, or map its name with `clusterctl network add`.",
            "Use `--server` to avoid a witness, or `--no-start` to create the VM without this check.",
        ],
        manual: Some("how-to/networks.md#bridges"),
    },
    ErrorCode {
        name: "E-HELD",
        meaning: "The VM is held: the cluster does not restart it automatically.",
        causes: &[
            "It crashed or failed to start `crashes_max` times within ten minutes.",
            "Its node was lost, and failover is disabled or its storage cannot be fenced.",
            "After a cluster recovery, its disks may belong to another VM.",
            "Another cluster owns its disks on a shared volume.",
            "It runs the test guest, which would overwrite other data on its first disk.",
        ],
        next_steps: &[
            "Read `clusterctl why vm/NAME` and the monitor's log. Fix the cause, then run `clusterctl vm start \
             NAME`.",
            "If its storage cannot be fenced, first power the lost host off and run `clusterctl node confirm-off NODE`. \
             After a recovery, check the disks and \
             run `clusterctl vm set NAME --accept-disks`.",
            "If another cluster has the VM, remove it here with `clusterctl vm forget NAME`.",
        ],
        manual: Some("runbooks.md#vms"),
    },
    ErrorCode {
        name: "E-KERNEL",
        meaning: "A directly booted kernel or its initramfs does not exist.",
        causes: &["The path is missing on the node that received the request."],
        next_steps: &[
            "Put the files at the same path on every node, or use `--no-start` to create the VM without this \
             check.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-KVM",
        meaning: "No node has `/dev/kvm`, which the built-in VMM needs.",
        causes: &[
            "Hardware virtualization is disabled, the KVM module is not loaded, or `clusterd` may not open the \
             device.",
        ],
        next_steps: &[
            "Run `clusterctl node check --all`, enable KVM, and restart `clusterd`.",
            "A VM that boots from a disk (`--image`) runs on QEMU, which can emulate the CPU.",
        ],
        manual: None,
    },
    ErrorCode {
        name: "E-PAUSED",
        meaning: "The command waited for the VM to run, but the VM is paused.",
        causes: &["A user paused it with `vm pause`. `vm start` does not resume it."],
        next_steps: &["Run `clusterctl vm resume NAME`."],
        manual: None,
    },
    ErrorCode {
        name: "E-QEMU",
        meaning: "A node's QEMU installation cannot run the VM.",
        causes: &[
            "QEMU is missing or too old, or lacks the VM's machine type or CPU model.",
            "The node lacks the required firmware or swtpm.",
            "For a file-level restore, libguestfs is missing or cannot start its VM.",
        ],
        next_steps: &[
            "Run `clusterctl node check --all`, and install what is missing. Restart `clusterd` after you \
             install packages.",
        ],
        manual: Some("reference/virtual-hardware.md#profiles-and-devices"),
    },
    ErrorCode {
        name: "E-RUNNING",
        meaning: "The request needs a stopped VM.",
        causes: &["The VM is running, or has not finished stopping."],
        next_steps: &["Run `clusterctl vm stop NAME`, then repeat the command."],
        manual: None,
    },
    ErrorCode {
        name: "E-SPEC",
        meaning: "A definition is invalid, or the change is not possible in the object's current state.",
        causes: &[
            "A field of a VM, disk, snapshot, network or other object is out of range or conflicts with another. \
             The message starts with the field.",
            "The test guest would overwrite a disk that has contents.",
        ],
        next_steps: &[
            "Correct that field. To boot from an existing disk, use `--firmware`; `--self-check` overwrites it.",
        ],
        manual: Some("reference/vm-spec.md"),
    },
    ErrorCode {
        name: "E-STOPPED",
        meaning: "The request needs a running VM.",
        causes: &["The VM is stopped or stopping, or is still waiting for a node."],
        next_steps: &[
            "Run `clusterctl vm start NAME`. If it does not start, read `clusterctl why vm/NAME`.",
        ],
        manual: None,
    },
];
