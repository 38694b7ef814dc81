//! The suites of the long tier, and the xtask commands that each runs.

pub(super) struct Suite {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// The xtask command lines to run in order.
    pub(super) tasks: &'static [&'static str],
    /// The text that identifies the result line in each task's output.
    pub(super) figures: &'static str,
}

/// The suite for one seed of the lifecycle test.
#[rustfmt::skip]
macro_rules! lifecycle {
    ($seed:literal) => { lifecycle!("lifecycle-", $seed, "", "on a real cluster") };
    (servers $seed:literal) => { lifecycle!("lifecycle-", $seed, " --servers", "on a real cluster with Samba and Ceph") };
    (extended $seed:literal) => { lifecycle!("two-sites-", $seed, " --extended", "and disasters on two clusters") };
    ($name:literal, $seed:literal, $flag:literal, $scope:literal) => {
        Suite {
            name: concat!($name, $seed),
            description: concat!("2,000 random steps ", $scope, ", compared with a model"),
            tasks: &[concat!("lifecycle --release --steps 2000 --seed ", $seed, $flag)],
            figures: " steps passed in ",
        }
    };
}

/// Except for `two-sites`, each suite is sized to take less than an hour on two idle cores.
pub(super) const SUITES: &[Suite] = &[
    Suite {
        name: "tests",
        description: "every suite in full except `cutover`, `takeovers` and `remote-trips`",
        tasks: &[
            "test --all -E !(test(cutover_failures::)|test(has_settled)|test(round_trips_between_clusters))",
        ],
        figures: " run: ",
    },
    Suite {
        name: "field",
        description: "failure scenarios known from other cluster managers, including the slow ones",
        tasks: &["field"],
        figures: " run: ",
    },
    Suite {
        name: "cutover",
        description: "every row of the cutover's failure table and every real cell of the crash matrix",
        tasks: &["test --all -E test(cutover_failures::)"],
        figures: " run: ",
    },
    Suite {
        name: "takeovers",
        description: "10,000 takeovers of disks on nfs-ganesha whose old owner keeps writing",
        tasks: &["test --all -E test(has_settled)"],
        figures: " run: ",
    },
    Suite {
        name: "oracle",
        description: "the planners against a brute-force search, in 100,000 small clusters",
        tasks: &["oracle"],
        figures: "ok. 1 passed",
    },
    Suite {
        name: "simulation",
        description: "the simulation's tests, and 2,000 seeds that differ for each commit",
        tasks: &[
            "sim --tests --seeds 2000 --first commit",
            "sim --lun --seeds 2000",
        ],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-1",
        description: "the simulation, the first quarter of 100,000 seeds",
        tasks: &["sim --first 1 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-2",
        description: "the second quarter",
        tasks: &["sim --first 25001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-3",
        description: "the third quarter",
        tasks: &["sim --first 50001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "seeds-4",
        description: "the last quarter",
        tasks: &["sim --first 75001 --seeds 25000"],
        figures: " seeds in ",
    },
    Suite {
        name: "matrix",
        description: "the crash matrix: every fault at every point of a migration, a hundred histories for each cell",
        tasks: &["sim --matrix 100"],
        figures: " cells of the crash matrix",
    },
    Suite {
        name: "mutants",
        description: "every mutant of the simulation and the model is caught",
        tasks: &["sim --mutants", "model --mutants"],
        figures: " mutants caught",
    },
    Suite {
        name: "model",
        description: "the protocol within larger bounds",
        tasks: &["model --deep"],
        figures: " bounds hold: ",
    },
    Suite {
        name: "crash",
        description: "power lost at 100,000 operations of the disk under the Raft log",
        tasks: &["crash --points 100000"],
        figures: " crash points in ",
    },
    Suite {
        name: "fuzzing",
        description: "libFuzzer with coverage, a minute for each target",
        tasks: &["fuzz --seconds 60"],
        figures: " executions, ",
    },
    Suite {
        name: "chaos",
        description: "faults on five real nodes on nfs-ganesha",
        tasks: &["chaos --dev --minutes 30 --nodes 5 --server ganesha"],
        figures: " s of chaos, ",
    },
    Suite {
        name: "chaos-embedded",
        description: "faults on three real nodes on the embedded server",
        tasks: &["chaos --dev --minutes 30"],
        figures: " s of chaos, ",
    },
    lifecycle!(1),
    lifecycle!(2),
    lifecycle!(3),
    lifecycle!(4),
    lifecycle!(5),
    lifecycle!(6),
    lifecycle!(7),
    lifecycle!(8),
    lifecycle!(servers 9),
    lifecycle!(servers 10),
    lifecycle!(extended 1),
    lifecycle!(extended 2),
    lifecycle!(extended 3),
    lifecycle!(extended 4),
    lifecycle!(extended 5),
    Suite {
        name: "backups",
        description: "400 consecutive backups of a VM that keeps one snapshot",
        tasks: &["lifecycle --release --backups 400"],
        figures: " steps passed in ",
    },
    Suite {
        name: "terraform",
        description: "the Terraform provider with OpenTofu, and a generated Go client",
        tasks: &["terraform", "web go-client"],
        figures: " passed in ",
    },
    Suite {
        name: "soak",
        description: "repeated migrations and failovers",
        tasks: &["soak --migrations 200 --failovers 20"],
        figures: "migrations",
    },
    Suite {
        name: "emulated",
        description: "the monitor on the KVM of Debian's kernel, in emulated hosts with AMD-V",
        tasks: &["emulated machine"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-kvm",
        description: "the suites that need KVM, in emulated hosts",
        tasks: &["emulated kvm"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-kernel-tls",
        description: "migration with kernel TLS, in emulated hosts",
        tasks: &["emulated kernel-tls"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-lifecycle",
        description: "migrations, daemon crashes and node failures, in emulated hosts",
        tasks: &["emulated lifecycle"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-isolation",
        description: "network partitions and load balancing, in emulated hosts",
        tasks: &["emulated isolation"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-field",
        description: "failure scenarios known from other cluster managers, in emulated hosts",
        tasks: &["emulated field"],
        figures: " tests passed",
    },
    Suite {
        name: "emulated-attack",
        description: "secrets, bad input, bad volumes and metrics of clusters with guests, in emulated hosts",
        tasks: &["emulated attack"],
        figures: " tests passed",
    },
    Suite {
        name: "watchdog",
        description: "emulated i6300ESB and IPMI watchdogs reset a host in time when clusterd hangs, dies or crash-loops",
        tasks: &["host watchdog"],
        figures: "figure: ",
    },
    Suite {
        name: "systemd",
        description: "package installation, upgrade, reboot and removal with a QEMU guest, on an emulated host under systemd",
        tasks: &["host systemd"],
        figures: "figure: ",
    },
    Suite {
        name: "san",
        description: "the conformance suite and a QEMU guest on iSCSI LUNs with multipath, in emulated hosts",
        tasks: &[
            "san fence-lun",
            "san fence-dev",
            "san manual",
            "san faults",
            "san device",
            "san fibre-channel",
        ],
        figures: " passed in ",
    },
    Suite {
        name: "rdma",
        description: "RDMA migration between two software devices (Soft-RoCE), in an emulated host",
        tasks: &["rdma"],
        figures: "rdma: ",
    },
    Suite {
        name: "guest",
        description: "the Linux guest's kernel is built from its recipe",
        tasks: &["guest linux --again"],
        figures: "vmlinux",
    },
    Suite {
        name: "qemu",
        description: "QEMU VMs: each transport, post-copy, link failures, 50 migrations under load, hot-plugging, hot-adding, huge pages, validation, Secure Boot and a TPM through a failover, a boot from CD, 32 disks, 256 vCPUs, a slow shutdown and freeze, throttling, a scale model of a large guest, from QEMU 7.2 to the installed one under KVM",
        tasks: &["test --all --run-ignored all -E binary_id(tests::field)&test(/^qemu::/)"],
        figures: " run: ",
    },
    Suite {
        name: "daily-work",
        description: "linked disks in the trash, snapshot schedules, alerts by mail, and usage history across restarts",
        tasks: &[
            "test --all --run-ignored all -E binary_id(tests::field)&test(/^(backed_disks|templates|mail|usage_history)::/)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "linux-guest",
        description: "live migrations of Linux in the built-in VMM; needs KVM",
        tasks: &["test --all --run-ignored all -E test(/^linux_guest::/)"],
        figures: " run: ",
    },
    Suite {
        name: "file-restore",
        description: "single files from backups of ext4, NTFS and XFS on LVM",
        tasks: &["test --all --run-ignored all -E test(/^backup_files::/)"],
        figures: " run: ",
    },
    Suite {
        name: "qemu-cutover",
        description: "every row of the cutover's failure table with a QEMU guest, on each TCP transport",
        tasks: &["test --all --run-ignored only -E test(on_qemu_too)"],
        figures: " run: ",
    },
    Suite {
        name: "remote-failures",
        description: "every row of the failure table for moves between clusters, on a shared volume and with copied disks",
        tasks: &["test --all --run-ignored only -E test(the_remote_failure_table)"],
        figures: " run: ",
    },
    Suite {
        name: "remote-trips",
        description: "100 round trips between two clusters with an open TCP connection, on shared and on local storage",
        tasks: &["test --all --run-ignored all -E test(round_trips_between_clusters)"],
        figures: " run: ",
    },
    Suite {
        name: "knfsd",
        description: "Debian's kernel NFS server: a default export on a storage network, slow disks, size and connection limits",
        tasks: &[
            "guest knfsd",
            "test --all --run-ignored only -E test(knfsd::)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "redfish",
        description: "a lost node's host is switched off by Debian's `fence_redfish` (apt-get install fence-agents)",
        tasks: &["test --all --run-ignored only -E test(by_redfish)"],
        figures: " run: ",
    },
    Suite {
        name: "smb-rbd",
        description: "QEMU guests on Samba and Ceph migrate and fail over; Kerberos against a Samba domain controller (apt-get install samba-ad-provision samba-dsdb-modules samba-vfs-modules winbind)",
        tasks: &[
            "test --all --run-ignored only -E test(sessions::long::)|package(smb-store)|package(rbd-store)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "network-faults",
        description: "QEMU guests through failed, lossy and flapping cluster networks, partitions, and ten minutes without a quorum",
        tasks: &["test --all --run-ignored only -E test(network_faults::)"],
        figures: " run: ",
    },
    Suite {
        name: "cloud-image",
        description: "a cloud image made from Debian's packages is imported, boots with cloud-init by BIOS and by UEFI, and moves",
        tasks: &[
            "guest cloud",
            "test --all --run-ignored only -E test(cloud_image::)|test(readme::)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "acceptance",
        description: "the installation guide, with PostgreSQL under pgbench through migration, drain, upgrade and failover",
        tasks: &["acceptance"],
        figures: "figure: ",
    },
    Suite {
        name: "acceptance-kvm",
        description: "a Linux guest under KVM and vhost-net through migrations, a snapshot, a lease freeze, hot-plugging, a drain and a failover",
        tasks: &["acceptance --kvm"],
        figures: "figure: ",
    },
    Suite {
        name: "packages",
        description: "all package formats are built and checked; the demo runs after `cargo install --git`",
        tasks: &["package --dev --check", "install-from-git"],
        figures: "figure: ",
    },
    Suite {
        name: "smp",
        description: "a Linux guest with two processors, whose kernel is built for it, moves between monitors",
        tasks: &[
            "guest linux-smp",
            "test --all --run-ignored only -E test(with_two_processors)",
        ],
        figures: " run: ",
    },
    Suite {
        name: "web",
        description: "the console in Chromium; REST, gRPC, monitoring and Ansible with stock clients",
        tasks: &["web browser", "web api"],
        figures: " passed",
    },
    Suite {
        name: "upgrade",
        description: "a cluster with running guests goes from the last level's programs to these, back, and up again",
        tasks: &["upgrade"],
        figures: "figure: ",
    },
    Suite {
        name: "bench-migrate",
        description: "throughput and downtime of 200 live migrations of each kind; compared with QEMU where it is installed",
        tasks: &["bench migrate --migrations 200"],
        figures: "blackout_",
    },
    Suite {
        name: "bench-raft",
        description: "commit latency with both file sync methods",
        tasks: &["bench raft"],
        figures: "16 clients",
    },
    Suite {
        name: "bench-failover",
        description: "time from a node's failure until its VMs run elsewhere, and pauses during network failures",
        tasks: &["bench failover"],
        figures: "_ms ",
    },
    Suite {
        name: "bench-network",
        description: "a migration as seen by a Linux guest's TCP peer",
        tasks: &["bench network"],
        figures: "_ms ",
    },
    Suite {
        name: "bench-flood",
        description: "commits and heartbeats under a flood of unauthenticated connections",
        tasks: &["bench flood"],
        figures: " × ",
    },
    Suite {
        name: "bench-tls",
        description: "TLS overhead of the migration stream",
        tasks: &["bench tls"],
        figures: " × ",
    },
    Suite {
        name: "bench-pack",
        description: "compression of the migration stream on fast and slow links",
        tasks: &["bench pack"],
        figures: " × ",
    },
    Suite {
        name: "bench-nfs-tls",
        description: "overhead of TLS and of a relay node on NFS I/O",
        tasks: &["bench nfs-tls"],
        figures: " × ",
    },
    Suite {
        name: "bench-storage",
        description: "the disk library compared with libnfs, and copies of disks compared with `cp` and `nfs-cp`",
        tasks: &["bench storage"],
        figures: " × ",
    },
    Suite {
        name: "bench-guest",
        description: "QEMU VMs compared with plain QEMU: start, downtime, stream, freeze, disk (apt-get install qemu-block-extra, of QEMU's version)",
        tasks: &["bench guest"],
        figures: " × ",
    },
    Suite {
        name: "bench-plan",
        description: "the scheduler and a leader at 1,000 nodes, and a drain compared with its prediction",
        tasks: &["bench plan"],
        figures: "_1000_",
    },
    Suite {
        name: "bench-backup",
        description: "backup and restore compared with `qemu-img convert`, their memory use, and the cost of snapshots for writes",
        tasks: &["bench backup"],
        figures: "_over_",
    },
    Suite {
        name: "bench-import",
        description: "image imports compared with `qemu-img convert`, and their memory use (apt-get install qemu-block-extra, of QEMU's version)",
        tasks: &["bench import"],
        figures: "_over_",
    },
    Suite {
        name: "bench-remote",
        description: "moves between clusters compared with moves inside one",
        tasks: &["bench remote"],
        figures: "remote_",
    },
    Suite {
        name: "bench-api",
        description: "the web console with 10,000 VMs, and commits with 200 event streams",
        tasks: &["bench api"],
        figures: "vm_list_usable",
    },
    Suite {
        name: "bench-nbd",
        description: "NBD overhead, compared with `qemu-nbd`",
        tasks: &["bench nbd"],
        figures: " × ",
    },
];
