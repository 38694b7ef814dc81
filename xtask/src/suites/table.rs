//! The table of all suites. A new test joins the quick tier, or the cluster tier if it is an end-to-end test.
//!
//! A test's name begins with its binary's source directory, as in `tests/tests/field::backups::a_test`. A pattern selects
//! everything below it, and the longest pattern wins, so `!` excludes a part.

use super::{Patterns, Suite, Tier};

/// Needs neither root nor KVM nor other packages, and takes at most five minutes on two cores.
pub const QUICK: Suite = Suite {
    tier: Tier::Quick,
    tests: &[
        "*",
        "!clusterd/raft/src::disk::power_failures",
        "!clusterd/tests",
        "!storage/lun/tests/layout::files::requests_match_a_model_on_block_devices",
        "!storage/rbd/tests",
        "!storage/smb/tests",
        "!storage-broker/tests",
        "!tests/src::wire::tests::capture_stays_in_its_namespace",
        "!tests/tests",
        "!vmm/src::tap::deadline",
        "!vmm/tests",
        "tests/tests/cluster::balance::dry_run_explains_and_run_migrates_live",
        "tests/tests/cluster::lifecycle::dead_leader_fails_over_without_loss",
        "tests/tests/cluster::lifecycle::drain_empties_a_node_and_failback_refills_it",
        "tests/tests/cluster::lifecycle::vm_migrates_back_and_forth_intact",
        "tests/tests/field::compat::old_logs_replay_to_the_same_state",
    ],
    ..optional(
        "quick",
        "unit tests, replay, samples of the model and simulation, and the main job on real clusters",
    )
};

/// The rest of CI's tests. Each exclusion must be in a required suite.
pub const CLUSTER: Suite = Suite {
    tier: Tier::Cluster,
    tests: &[
        "*",
        "!storage-broker/tests/broker::conformance::luns::dev_mock_array",
        "!tests/tests/cluster::absence",
        "!tests/tests/cluster::attack::no_secret_leaks_into_files_or_processes",
        "!tests/tests/cluster::bad_volumes",
        "!tests/tests/cluster::balance",
        "!tests/tests/cluster::garbage",
        "!tests/tests/cluster::network",
        "!tests/tests/cluster::observability",
        "!tests/tests/cluster::smp",
        "!tests/tests/field::backed_disks",
        "!tests/tests/field::backup_repositories",
        "!tests/tests/field::backup_teams",
        "!tests/tests/field::bridges",
        "!tests/tests/field::clocks",
        "!tests/tests/field::compat::file_records",
        "!tests/tests/field::contexts",
        "!tests/tests/field::devices",
        "!tests/tests/field::directory",
        "!tests/tests/field::drain_waits",
        "!tests/tests/field::exports",
        "!tests/tests/field::fences",
        "!tests/tests/field::full_state",
        "!tests/tests/field::generated_requests",
        "!tests/tests/field::guests",
        "!tests/tests/field::host_shutdown",
        "!tests/tests/field::identity",
        "!tests/tests/field::images",
        "!tests/tests/field::imports",
        "!tests/tests/field::lun_maps::the_largest_disk_loads_in_large_concurrent_reads",
        "!tests/tests/field::luns::a_hung_load_does_not_block_the_agent",
        "!tests/tests/field::luns::a_slow_listing_continues_while_its_volume_responds",
        "!tests/tests/field::mail",
        "!tests/tests/field::members",
        "!tests/tests/field::migrations",
        "!tests/tests/field::network_faults",
        "!tests/tests/field::nfs_exports",
        "!tests/tests/field::operations",
        "!tests/tests/field::outside_writes",
        "!tests/tests/field::owners",
        "!tests/tests/field::prepared_disks",
        "!tests/tests/field::qemu",
        "tests/tests/field::qemu::hosts::a_node_without_kvm_runs_qemu_guests_and_exports",
        "tests/tests/field::qemu::limits::limits_and_networks_change_live_and_migrate",
        "!tests/tests/field::readme",
        "!tests/tests/field::recovery",
        "tests/tests/field::recovery::restored_cluster_runs_its_vms",
        "!tests/tests/field::remotes",
        "tests/tests/field::remotes::vm_moves_with_its_disks_and_snapshots",
        "!tests/tests/field::replicas",
        "tests/tests/field::replicas::a_guest_is_replicated_tested_failed_over_and_brought_back",
        "!tests/tests/field::scheduling",
        "!tests/tests/field::sessions::file_faults",
        "!tests/tests/field::sick_hosts",
        "!tests/tests/field::site_changes",
        "!tests/tests/field::snapshot_merges",
        "!tests/tests/field::stale_records",
        "!tests/tests/field::system_disk",
        "!tests/tests/field::templates",
        "!tests/tests/field::thin_images",
        "!tests/tests/field::trash",
        "!tests/tests/field::uplinks",
        "!tests/tests/field::usage_history",
        "!tests/tests/field::vm_ids::alerts_and_history_follow_a_vm_among_decoys",
        "!tests/tests/field::volume_records",
        "!tests/tests/field::watchdogs",
        "!vmm/tests/monitor::linux",
    ],
    ..optional(
        "cluster",
        "end-to-end tests with real servers, guests and faults",
    )
};

/// The tests that are skipped without /dev/kvm, apart from [`KVM_EXTRA`].
pub const NEED_KVM: Patterns = &[
    "tests/tests/cluster::network::tcp_connection_survives_migrations",
    "tests/tests/field::qemu::cpus::host_that_loses_kvm_loses_its_vm",
    "tests/tests/field::qemu::kvmclock",
    "vmm/tests/monitor::confinement",
    "vmm/tests/monitor::guest",
    "vmm/tests/monitor::linux::linux_boots_and_migrates",
    "vmm/tests/monitor::machine",
    "vmm/tests/monitor::storage::rekey_during_drain_prevents_quiet",
];

/// Ignored tests that need /dev/kvm, and would take a required suite past its time limit in emulated hosts.
pub const KVM_EXTRA: Patterns = &[
    "tests/tests/cluster::linux_guest",
    "tests/tests/cluster::network::tcp_survives_round_trips_between_clusters",
    "tests/tests/field::qemu::hardware::under_kvm_a_guest_with_256_vcpus_migrates",
    "tests/tests/field::qemu::hosts::migration_to_an_older_qemu_is_refused",
];

/// Tests that must not run beside others.
pub const ALONE: Patterns = &[
    // Each row expects one outcome, which a stall of 1.5 s would change.
    "tests/tests/cluster::cutover_failures::aborted_migration_stays_on_the_source",
    "tests/tests/cluster::cutover_failures::committed_cutover_survives_failures",
    "tests/tests/cluster::cutover_failures::every_row_holds_on_qemu_too_with_tcp",
    "tests/tests/cluster::cutover_failures::lost_memory_restarts_the_vm_once",
    "tests/tests/cluster::linux_guest",
    "tests/tests/cluster::network",
    "tests/tests/field::migrations::large_drain_does_not_starve_leases",
];

/// Ignored functions that are no tests.
pub const NOT_TESTS: Patterns = &[
    // These record fixtures.
    "cluster-model/src::replicated::level::tests::golden",
    "tests/sim/tests/simulation::recorded_logs::write_logs",
    "tests/tests/field::compat::record",
    // Another test runs this as its child process.
    "vmm/tests/monitor::confinement::the_attacker",
];

/// With [`KVM_EXTRA`], the only tests that may be in optional suites alone. They need an emulated host, a special guest, or very long.
pub const OPTIONAL_TESTS: Patterns = &[
    "migration-core/src::tls::tests::records",
    "tests/tests/cluster::cutover_failures",
    "tests/tests/field::cloud_image",
    "tests/tests/field::knfsd",
    "tests/tests/field::readme",
    "vmm/tests/monitor::linux::linux_with_two_processors_migrates",
    "vmm/tests/monitor::taps",
];

/// The code of the four programs, and the harness that runs them.
const PRODUCT: &[&str] = &[
    "Cargo.lock",
    "cli",
    "cluster-model",
    "clusterd",
    ":!clusterd/console",
    "migration-core",
    "monitor-core",
    "proto",
    "storage",
    "storage-broker",
    "support",
    "tests/guests",
    "tests/servers",
    "tests/src",
    ":!tests/src/bin/bench",
    "vmm",
];
const END_TO_END: &[&[&str]] = &[PRODUCT, &["tests/tests"]];

const REMOTE_TABLE_SHARED: &str =
    "tests/tests/field::remotes::the_remote_failure_table_holds_on_a_shared_volume";
const REMOTE_TABLE_COPIED: &str =
    "tests/tests/field::remotes::the_remote_failure_table_holds_with_copied_disks";

const fn optional(name: &'static str, description: &'static str) -> Suite {
    Suite {
        name,
        tier: Tier::Optional,
        description,
        tests: &[],
        omits_ci: false,
        tasks: &[],
        task_tests: &[],
        covers: &[],
    }
}

const fn required(name: &'static str, description: &'static str) -> Suite {
    Suite {
        tier: Tier::Required,
        covers: END_TO_END,
        ..optional(name, description)
    }
}

/// An optional suite that consists of xtask commands.
const fn tasks(
    name: &'static str,
    tasks: &'static [&'static str],
    description: &'static str,
) -> Suite {
    Suite {
        tasks,
        ..optional(name, description)
    }
}

#[rustfmt::skip]
pub const SUITES: &[Suite] = &[
    QUICK,
    CLUSTER,

    // The required suites take at most 45 minutes each on two cores, and five hours together.
    Suite {
        tests: &["tests/tests/field::main_job"],
        tasks: &["guest database"],
        ..required("main-job", "a database in Linux through migration, drain, balancing and failover on NFS, SMB, Ceph and a LUN")
    },
    Suite {
        tests: &["clusterd/raft", "tests/model"],
        tasks: &[
            "sim --tests --first {seed}0000 --seeds 2000",
            "sim --lun --first {seed}0000 --seeds 2000",
            "sim --matrix 10",
            "model --mutants",
            "oracle",
        ],
        task_tests: &["cluster-model/src::scheduling::tests::oracle", "tests/sim/tests"],
        covers: &[&["cluster-model", "clusterd/raft", "storage/lun", "storage/lun-server", "tests/model", "tests/sim"]],
        ..required("simulation", "new simulation seeds, the crash matrix, all mutants, the planners' oracle, and power losses under the Raft log")
    },
    Suite {
        tests: &[
            "migration-core/tests",
            "tests/tests/cluster::cutover_failures",
            "!tests/tests/cluster::cutover_failures::every_row_holds_on_qemu_too_with_compression",
            "!tests/tests/cluster::cutover_failures::every_row_holds_on_qemu_too_with_multichannel",
            REMOTE_TABLE_SHARED,
            REMOTE_TABLE_COPIED,
        ],
        ..required("cutover", "every row of the failure tables of migrations and of moves between clusters")
    },
    Suite {
        tests: &[
            "tests/tests/cluster",
            "!tests/tests/cluster::cutover_failures",
            "!tests/tests/cluster::linux_guest",
            "!tests/tests/cluster::network",
            "tests/tests/cluster::network::ipv6_cluster_uses_its_migration_networks",
            "tests/tests/field",
            "!tests/tests/field::cloud_image",
            "!tests/tests/field::compat",
            "tests/tests/field::compat::file_records",
            "!tests/tests/field::knfsd",
            "!tests/tests/field::main_job",
            "!tests/tests/field::network_faults",
            "!tests/tests/field::qemu",
            "!tests/tests/field::readme",
            "!tests/tests/field::remotes::the_remote_failure_table_holds_on_a_shared_volume",
            "!tests/tests/field::remotes::the_remote_failure_table_holds_with_copied_disks",
            "!tests/tests/field::sessions",
        ],
        omits_ci: true,
        ..required("field", "administrators' scenarios: outages, recovery, balancing, backups, snapshots, users, alerts and bad input")
    },
    Suite {
        tests: &[
            "tests/tests/field::qemu",
            "!tests/tests/field::qemu::cpus::host_that_loses_kvm_loses_its_vm",
            "!tests/tests/field::qemu::hardware::under_kvm_a_guest_with_256_vcpus_migrates",
            "!tests/tests/field::qemu::hosts::migration_to_an_older_qemu_is_refused",
            "!tests/tests/field::qemu::kvmclock",
            "tests/tests/field::readme::tour_ends_with_a_shell_in_the_guest",
        ],
        omits_ci: true,
        ..required("qemu", "QEMU guests: transports, post-copy, hot-plugging, hot-adding, firmware, validation and the README's tour")
    },
    Suite {
        tests: NEED_KVM,
        tasks: &["guest linux"],
        ..required("kvm", "the built-in VMM and QEMU under KVM, with Linux and open TCP connections; in emulated hosts without /dev/kvm")
    },
    Suite {
        tests: &["tests/tests/field::network_faults"],
        tasks: &["chaos --dev --minutes 5 --nodes 5 --server ganesha --seed {seed}"],
        ..required("network-faults", "failed, lossy and flapping networks, partitions, a loss of quorum, and random faults")
    },
    Suite {
        tasks: &["availability --seed {seed}", "availability --only ceph-hosts"],
        covers: &[PRODUCT],
        ..required("availability", "guests recover in time from each fault of one host or path, and 60 fail over under a CPU quota")
    },
    Suite {
        tests: &[
            "storage/rbd/tests",
            "storage/smb/tests",
            "storage-broker/tests",
            "!storage-broker/tests/broker::conformance::luns::dev_reserved",
            "!storage-broker/tests/broker::conformance::luns::lun_lio",
            "!storage-broker/tests/broker::conformance::luns::lun_sample_lio_4k",
            "!storage-broker/tests/broker::conformance::luns::lun_sample_tgt_is_not_certified",
            "tests/tests/field::sessions",
        ],
        ..required("storage", "nfs-ganesha, Samba, Kerberos and Ceph: conformance, takeovers, outages and QEMU guests")
    },
    Suite {
        tasks: &["san sample fence-lun fence-dev manual faults device fibre-channel"],
        task_tests: &[
            "storage-broker/tests/broker::conformance::luns::dev_reserved",
            "storage-broker/tests/broker::conformance::luns::lun_lio",
            "storage-broker/tests/broker::conformance::luns::lun_sample_lio_4k",
            "storage-broker/tests/broker::conformance::luns::lun_sample_tgt_is_not_certified",
        ],
        covers: &[PRODUCT, &["tests/san"]],
        ..required("san", "the conformance suite and a QEMU guest on Linux LIO with multipath, in emulated hosts")
    },
    Suite {
        tasks: &[
            "lifecycle --steps 200 --seed {seed}",
            "lifecycle --steps 100 --seed {seed} --servers --recovery",
            "lifecycle --steps 100 --seed {seed} --extended",
            "lifecycle --steps 140 --seed {seed} --replicas",
            "lifecycle --steps 75 --seed {seed} --replicas --servers",
        ],
        covers: &[PRODUCT],
        ..required("lifecycle", "new random sequences of actions and disasters, compared with a model")
    },
    Suite {
        tasks: &["upgrade", "acceptance --short --upgrade"],
        task_tests: &["tests/tests/field::compat::site_upgrade", "tests/tests/field::compat::upgrade"],
        covers: &[PRODUCT, &["tests/releases", "tests/tests/field/compat"]],
        ..required("upgrade", "a site's rolling upgrade from the latest release, a rollback, and that release's clients")
    },
    Suite {
        tasks: &["web browser", "web api", "terraform"],
        covers: &[&["Cargo.lock", "cluster-model", "clusterd", "deploy", "proto", "support", "tests/api"]],
        ..required("web", "the console in Chromium; REST, gRPC, monitoring, Ansible and Terraform with stock clients")
    },
    Suite {
        tasks: &["package --dev --check", "acceptance"],
        covers: &[PRODUCT, &["deploy", "docs/how-to/install.md", "tests/acceptance"]],
        ..required("acceptance", "the packages and the installation guide, with PostgreSQL through migration, drain, upgrade and failover")
    },

    // Optional suites: larger bounds, rarer environments, and benchmarks.
    Suite { tests: &["tests/tests/cluster::cutover_failures"], ..optional("qemu-cutover", "the cutover's failure table with QEMU on each TCP transport") },
    Suite { tests: &["tests/tests/field::knfsd"], ..tasks("knfsd", &["guest knfsd"], "Debian's kernel NFS server: default exports, slow disks and limits") },
    Suite { tests: &["tests/tests/field::cloud_image", "tests/tests/field::readme"], ..tasks("cloud-image", &["guest cloud"], "a Debian cloud image with cloud-init, and the README's tour with it") },
    Suite { tests: &["vmm/tests/monitor::linux::linux_with_two_processors_migrates"], ..tasks("smp", &["guest linux-smp"], "Linux with two vCPUs in the built-in VMM; needs KVM") },
    tasks("tests", &["test --all"], "every test that is not ignored, with its larger samples"),
    tasks("model", &["model --deep"], "the protocol model with larger bounds"),
    tasks("crash", &["crash --points 100000 --seed {seed}"], "100,000 power losses under the Raft log"),
    tasks("fuzzing", &["fuzz --seconds 60"], "libFuzzer, for one minute per target"),
    tasks("chaos", &["chaos --dev --minutes 30 --nodes 5 --server ganesha --seed {seed}"], "30 minutes of faults on five nodes with nfs-ganesha"),
    tasks("chaos-embedded", &["chaos --dev --minutes 30 --seed {seed}"], "30 minutes of faults on three nodes with the embedded NFS server"),
    tasks("recovery", &["lifecycle --steps 1000 --seed {seed} --servers --recovery"], "1,000 random steps with lost state and lost files, on NFS, SMB, Ceph and a fenced LUN"),
    tasks("replicas", &["lifecycle --release --steps 1000 --seed {seed} --replicas --servers"], "1,000 random steps on a replicated VM, with damage and restores at both sites, on NFS, SMB, Ceph and a fenced LUN"),
    tasks("endurance", &["availability --endurance 120 --seed {seed}"], "two hours of faults and routine work with 30 guests on NFS, SMB, Ceph and a LUN"),
    tasks("backups", &["lifecycle --release --backups 400"], "400 consecutive backups of a VM that keeps one snapshot"),
    tasks("soak", &["soak --migrations 200 --failovers 20"], "200 migrations and 20 failovers"),
    tasks("terraform", &["terraform", "web go-client"], "the Terraform provider, and a generated Go client; needs Java"),
    tasks("watchdog", &["host watchdog"], "emulated i6300ESB and IPMI watchdogs reset a host in time"),
    tasks("systemd", &["host systemd"], "package installation, upgrade, reboot and removal on an emulated host"),
    tasks("guest", &["guest linux --again"], "the Linux guest's kernel builds from its recipe"),
    tasks("acceptance-kvm", &["acceptance --kvm"], "a Linux guest under nested KVM and vhost-net"),
    tasks("packages", &["package --dev --check", "install-from-git"], "all package formats, and the demo after `cargo install --git`"),
    tasks("rdma", &["rdma"], "migration over Soft-RoCE in an emulated host; builds its tests with the `rdma` feature"),
    Suite { tests: KVM_EXTRA, ..tasks("kvm-extra", &["guest linux", "guest qemu-7.2"], "256 vCPUs, an older QEMU, and Linux in and between clusters, under KVM") },
    Suite { task_tests: KVM_EXTRA, ..tasks("emulated-kvm-extra", &["emulated kvm-extra"], "the tests of `kvm-extra` in emulated hosts, even with /dev/kvm") },
    Suite { task_tests: NEED_KVM, ..tasks("emulated-kvm", &["emulated kvm"], "the tests of `kvm` in emulated hosts, even with /dev/kvm") },
    Suite {
        task_tests: &[
            "vmm/tests/monitor::channels",
            "vmm/tests/monitor::confinement",
            "vmm/tests/monitor::machine",
            "vmm/tests/monitor::storage",
            "vmm/tests/monitor::taps::tap_is_isolated_in_its_vlan",
            "vmm/tests/monitor::taps::trunk_carries_only_its_vlans",
        ],
        ..tasks("emulated-machine", &["emulated machine"], "the monitor and VLANs on Debian's kernel, in emulated hosts")
    },
    Suite {
        task_tests: &[
            "migration-core/src::tls::tests",
            "migration-core/tests/migration::lanes::lanes_cross_tls_without_checksums_if_both_sides_can",
            "vmm/tests/monitor::migration::working_guest_moves_intact",
        ],
        ..tasks("emulated-kernel-tls", &["emulated kernel-tls"], "migration with kernel TLS, in emulated hosts")
    },
    Suite {
        task_tests: &["clusterd/tests/node::vms", "tests/tests/cluster::absence", "tests/tests/cluster::lifecycle"],
        ..tasks("emulated-lifecycle", &["emulated lifecycle"], "migrations, daemon crashes and node failures, in emulated hosts")
    },
    Suite {
        task_tests: &["tests/tests/cluster::balance", "tests/tests/cluster::isolation"],
        ..tasks("emulated-isolation", &["emulated isolation"], "network partitions and load balancing, in emulated hosts")
    },
    Suite {
        task_tests: &[
            "tests/tests/field::guests",
            "tests/tests/field::recovery",
            "tests/tests/field::storage::deletion_outlasts_an_outage_or_keeps_disks",
            "tests/tests/field::storage::guest_on_a_full_volume_waits_and_migrates",
            "tests/tests/field::storage::hung_storage_alerts_without_failover",
            "tests/tests/field::storage::vms_wait_for_storage_after_a_power_cut",
        ],
        ..tasks("emulated-field", &["emulated field"], "administrators' scenarios, in emulated hosts")
    },
    Suite {
        task_tests: &[
            "tests/tests/cluster::attack",
            "tests/tests/cluster::bad_input",
            "tests/tests/cluster::bad_volumes",
            "tests/tests/cluster::garbage",
            "tests/tests/cluster::observability",
        ],
        ..tasks("emulated-attack", &["emulated attack"], "secrets, bad input, bad volumes and metrics, in emulated hosts")
    },
    tasks("bench-api", &["bench api"], "the web console with 10,000 VMs, and commits with 200 event streams"),
    tasks("bench-backup", &["bench backup"], "backup and restore, compared with `qemu-img convert`"),
    tasks("bench-disk", &["bench disk"], "a guest's disk I/O, compared with plain QEMU; needs qemu-block-extra"),
    tasks("bench-failover", &["bench failover"], "the time from a node's failure until its VMs run elsewhere"),
    tasks("bench-flood", &["bench flood"], "commits and heartbeats under a flood of unauthenticated connections"),
    tasks("bench-guest", &["bench guest"], "VMs compared with plain QEMU; needs qemu-block-extra"),
    tasks("bench-import", &["bench import"], "image imports, compared with `qemu-img convert`; needs qemu-block-extra"),
    tasks("bench-migrate", &["bench migrate --migrations 200"], "throughput and downtime of live migrations"),
    tasks("bench-network", &["bench network"], "a migration as seen by a guest's TCP peer"),
    tasks("bench-nfs-tls", &["bench nfs-tls"], "the cost of TLS and of a relay node for NFS"),
    tasks("bench-pack", &["bench pack"], "compression of the migration stream"),
    tasks("bench-plan", &["bench plan"], "the scheduler and a leader at 1,000 nodes"),
    tasks("bench-raft", &["bench raft"], "commit latency"),
    tasks("bench-remote", &["bench remote"], "moves between clusters, compared with moves inside one"),
    tasks("bench-replica", &["bench replica"], "a replica's lag, traffic and failover over a slow link"),
    tasks("bench-scale", &["bench scale"], "32 idle nodes, and 100 guests through a drain, a failover and a cold start"),
    tasks("bench-tls", &["bench tls"], "the cost of TLS for the migration stream"),
];
