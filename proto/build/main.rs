//! Compiles the wire contracts with protox (a protobuf compiler in Rust: nothing to install).

mod unary;

/// Fields that hold an enum: in JSON its words (`src/words.rs`).
const WORDS: [(&str, &str); 24] = [
    ("DiskBoot.os", "os"),
    ("DiskSpec.bus", "bus"),
    ("NicSpec.model", "nic_model"),
    ("ImageView.kind", "image_kind"),
    ("DiskBoot.firmware", "firmware"),
    ("NodeView.state", "node_state"),
    ("NodeLevels.state", "node_state"),
    ("Finding.state", "finding_state"),
    ("DrainStatus.state", "drain_state"),
    ("VmSpec.on_isolation", "on_isolation"),
    ("VmSpec.on_reboot", "on_end"),
    ("VmSpec.on_crash", "on_end"),
    ("VmSpec.hot_guest", "hot_guest"),
    ("VmSpec.migration_transport", "transport"),
    ("VmSpec.cpu_model", "cpu_model"),
    ("NodeView.migration_transport", "transport"),
    ("VmView.state", "vm_state"),
    ("VolumeView.state", "volume_state"),
    ("VolumeFile.state", "file_state"),
    ("LeaseView.state", "lease_state"),
    ("MigrationView.state", "migration_state"),
    ("MigrationView.transport", "transport"),
    ("Rule.kind", "rule_kind"),
    ("JoinTokenView.state", "join_token_state"),
];
/// Messages that people write as JSON: what they leave out has its usual value, and what is not known is refused.
const WRITTEN: [&str; 18] = [
    "Compute",
    "San",
    "SanLun",
    "FcAdapter",
    "SchedulingPolicy",
    "CloudInit",
    "CloudInitOptions",
    "OsDefaults",
    "VmSpec",
    "DiskBoot",
    "SelfCheckBoot",
    "LinuxBoot",
    "DiskSpec",
    "DiskLimits",
    "NicSpec",
    "PortSecurity",
    "Settings",
    "Rule",
];

/// Fields of those messages that JSON omits when unset, so that older releases can read the file.
const OMITTED_IF_UNSET: &[&str] = &[
    "VmSpec.scheduling",
    "VmSpec.protected",
    "VmSpec.notes",
    "CloudInit.generation",
    "CloudInitOptions.password",
    "VmSpec.san",
    "VmView.wwpn_set",
    "VmView.impaired",
    "VmView.cloud_init",
    "LeaseView.image",
    "SchedulingPolicy.drain",
    "SchedulingPolicy.auto_migrate",
    "SchedulingPolicy.preemptible",
    "SchedulingPolicy.start_order",
    "SchedulingPolicy.ready",
    "SchedulingPolicy.ready_delay_s",
    "SchedulingPolicy.ready_timeout_s",
    "SchedulingPolicy.isolation_response",
    "SchedulingPolicy.isolation_delay_s",
    "CloudInit.options",
    "DiskSpec.slot",
    "VmSpec.os_defaults",
    "VmSpec.uuid",
    "DiskBoot.cpu_flags",
    "DiskBoot.nested",
    "DiskBoot.hardware_revision",
    "DiskBoot.flash_kib",
    "DiskBoot.shutdown_timeout_s",
    "DiskBoot.freeze_timeout_s",
    "DiskBoot.agent_timeout_s",
    "DiskBoot.compute",
    "Compute.max_vcpus",
    "Compute.max_memory_mib",
    "Compute.sockets",
    "Compute.cores",
    "Compute.threads",
    "Compute.numa_nodes",
    "Compute.huge_page_mib",
    "Compute.cpu_weight",
    "NicSpec.mtu",
    "NicSpec.link_down",
    "DiskBoot.smbios_serial",
    "DiskSpec.serial",
    "DiskSpec.read_only",
    "DiskSpec.linked",
    "VmView.image_disks",
    "DiskSpec.limits",
    "DiskLimits.iops",
    "DiskLimits.read_iops",
    "DiskLimits.write_iops",
    "DiskLimits.bytes_s",
    "DiskLimits.read_bytes_s",
    "DiskLimits.write_bytes_s",
    "NicSpec.trunks",
    "NicSpec.security",
    "NicSpec.trusted",
    "Network.security",
    "NicSpec.rate_bytes_s",
    "DiskBoot.network_boot",
];

/// The API's fields that hold an instant, each with its name in JSON: there the text says what it is, not the name.
fn instants(descriptors: &prost_types::FileDescriptorSet) -> Vec<(String, String)> {
    let admin = descriptors
        .file
        .iter()
        .filter(|file| file.package() == "baton.admin.v1");
    let messages = admin.flat_map(|file| &file.message_type);
    let fields = messages.flat_map(|message| {
        let of = message.name();
        message.field.iter().filter_map(move |field| {
            let name = field.name().strip_suffix("_ms")?;
            let is_instant = name == "at" || name.ends_with("_at");
            is_instant.then(|| {
                let path = format!(".baton.admin.v1.{of}.{}", field.name());
                (path, name.to_owned())
            })
        })
    });
    fields.collect()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "monitor.proto",
        "broker.proto",
        "peer.proto",
        "admin.proto",
        "files.proto",
        "operations.proto",
        "remotes.proto",
        "web.proto",
        "accounts.proto",
        "quotas.proto",
        "templates.proto",
        "fills.proto",
        "history.proto",
        "history_copies.proto",
        "mail.proto",
        "backup_keys.proto",
        "backup_files.proto",
        "disks.proto",
        "replicas.proto",
        "replica_data.proto",
        "blocks.proto",
    ];
    let files: Vec<String> = files.iter().map(|file| format!("proto/{file}")).collect();
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["proto"])?;
    let out_dir = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    let encoded = protox::prost::Message::encode_to_vec(&descriptors);
    std::fs::write(out_dir.join("descriptors.binpb"), encoded)?;
    let instants = instants(&descriptors);
    let mut config = tonic_prost_build::configure()
        // The same message has the same bytes.
        .btree_map(".")
        // See `src/secrets.rs`.
        .skip_debug([
            ".baton.admin.v1.StorageCredentials",
            ".baton.admin.v1.CloudInitOptions",
            ".baton.admin.v1.BackupKeyAddRequest",
            ".baton.admin.v1.VmRestoreRequest",
            ".baton.admin.v1.SignInRequest",
            ".baton.admin.v1.PasswordProof",
            ".baton.admin.v1.OidcProof",
            ".baton.admin.v1.SignInReply",
            ".baton.admin.v1.BackupFilesOpenRequest",
            ".baton.admin.v1.UserAddRequest",
            ".baton.admin.v1.UserSetRequest",
            ".baton.admin.v1.DirectorySetRequest",
            ".baton.admin.v1.OidcSetRequest",
            ".baton.admin.v1.MailSetRequest",
            ".baton.broker.v1.Account",
            ".baton.peer.v1.AccountKeyReply",
        ])
        // What `-o json` prints is the wire's own objects, under the same names; monitors' status
        // rides in heartbeats the same way.
        .type_attribute(
            ".baton.admin.v1",
            "#[derive(serde::Serialize, serde::Deserialize)]",
        )
        .type_attribute(
            ".baton.monitor.v1",
            "#[derive(serde::Serialize, serde::Deserialize)]",
        )
        // A node that is a release older leaves out what came since.
        .message_attribute(".baton.monitor.v1", "#[serde(default)]")
        .type_attribute(
            ".baton.admin.v1.VmSpec.boot",
            "#[serde(rename_all = \"kebab-case\")]",
        );
    for (field, words) in WORDS {
        config = config.field_attribute(
            format!(".baton.admin.v1.{field}"),
            format!("#[serde(with = \"crate::words::{words}\")]"),
        );
    }
    for field in OMITTED_IF_UNSET {
        config = config.field_attribute(
            format!(".baton.admin.v1.{field}"),
            "#[serde(skip_serializing_if = \"Option::is_none\")]",
        );
    }
    for (field, name) in instants {
        config = config.field_attribute(
            field,
            format!("#[serde(rename = \"{name}\", with = \"crate::instant\")]"),
        );
    }
    config = config.field_attribute(
        ".baton.admin.v1.NodeView.incarnation",
        "#[serde(with = \"crate::words::number\")]",
    );
    // Replies rarely set these, and older clients refuse unknown keys in backups and VM files.
    for field in ["SelfCheckBoot.overwrite_disks", "NicSpec.mac_generated"] {
        config = config.field_attribute(
            format!(".baton.admin.v1.{field}"),
            "#[serde(skip_serializing_if = \"std::ops::Not::not\")]",
        );
    }
    config = config.field_attribute(
        ".baton.admin.v1.VmSpec.nic_slots",
        "#[serde(skip_serializing_if = \"Vec::is_empty\")]",
    );
    config = config.field_attribute(
        ".baton.admin.v1.ClusterStatusReply.silences",
        "#[serde(default)]",
    );
    for field in [
        "HaSimulateReply.storage_problem",
        "HaStatusReply.osd_reserve_mib",
        "NodeView.storage",
        "VolumeView.served_by",
        "VolumeView.key_limits",
    ] {
        config = config.field_attribute(format!(".baton.admin.v1.{field}"), "#[serde(default)]");
    }
    // The JSON of earlier releases lacks some of their fields.
    for message in [
        "Alert",
        "ScheduleSpec",
        "ScheduleView",
        "ScheduleListReply",
        "ScheduleSetRequest",
        "SnapshotScheduleSetRequest",
        "VmBackupListRequest",
        "VmBackupView",
    ] {
        config =
            config.message_attribute(format!(".baton.admin.v1.{message}"), "#[serde(default)]");
    }
    for message in WRITTEN {
        config = config.message_attribute(
            format!(".baton.admin.v1.{message}"),
            "#[serde(default, deny_unknown_fields)]",
        );
    }
    // Released with these traits, which prost does not derive for a message with a list of messages.
    config = config.message_attribute(".baton.admin.v1.AuditView", "#[derive(Eq, Hash)]");
    // Disk contents are passed on without being copied.
    for field in [
        ".baton.broker.v1.FileChunk.data",
        ".baton.admin.v1.DiskChunk.data",
    ] {
        config = config.bytes(field);
    }
    config = config.field_attribute(".baton.admin.v1.DiskChunk.data", "#[serde(skip)]");
    config.compile_fds(descriptors.clone())?;
    unary::rewrite(&descriptors, &out_dir)
}
