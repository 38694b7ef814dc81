//! The attributes of a VM. Their pointers lead into the API's specification, or into one of its parts.

use crate::schema::Kind::{
    Bool, Bytes, List, Mac, Mib, Number, Rate, Seconds, Set, SshKeys, Text, Vlans, Word,
};
use crate::schema::{Block, Nested, attribute};

#[rustfmt::skip]
pub fn vm() -> Block {
    let attributes = vec![
        attribute("id", Text, "The UUID.").computed().at("/uuid"),
        attribute("name", Text, "The name. Changing it renames the VM.").required(),
        attribute("vcpus", Number, "The number of vCPUs.").required().at("/vcpus"),
        attribute("memory", Mib, "The memory size, such as `2GiB`.").required().at("/memory_mib"),
        attribute("tags", Set, "Labels that tokens, rules and schedules select.").at("/tags"),
        attribute("notes", Text, "Free text for its administrators.").at("/notes"),
        attribute("protected", Bool, "Refuse to delete the VM.").default(false).at("/protected"),
        attribute("priority", Number, "0 to 1000. Default: 500.").default(500).at("/priority"),
        attribute("failover", Bool, "Restart it elsewhere when its node is lost. Default: true.").default(true).at("/failover"),
        attribute("on_crash", Word(&["restart", "stop"]), "Default: `restart`.").default("restart").at("/on_crash"),
        attribute("start_order", Number, "It starts after the VMs with a lower number.").at("/scheduling/start_order"),

        attribute("os", Word(&["linux", "windows-11", "windows-2025", "other"]), "Selects the default hardware. Default: `linux`.").default("linux").at("/boot/disk/os"),
        attribute("firmware", Word(&["bios", "uefi", "uefi-secure"]), "Default: according to `os`.").chosen().at("/boot/disk/firmware"),
        attribute("tpm", Bool, "Add a TPM 2.0 device. Default: according to `os`.").chosen().at("/boot/disk/tpm"),
        attribute("local_time", Bool, "Set the clock to local time. Default: according to `os`.").chosen().at("/boot/disk/local_time"),
        attribute("cdroms", List, "The ISO images in its CD drives.").at("/boot/disk/cdroms"),
        attribute("cdrom_first", Bool, "Boot from CD before the disks.").default(false).at("/boot/disk/cdrom_first"),
        attribute("network_boot", Word(&["first", "last"]), "Boot from the network before or after the disks.").at("/boot/disk/network_boot"),
        attribute("shutdown_timeout", Seconds, "How long a stop waits for the guest. Default: `5m`.").at("/boot/disk/shutdown_timeout_s"),

        attribute("cpu_model", Word(&["common", "host"]), "The CPU features that the guest sees. Default: `common`.").default("common").at("/cpu_model"),
        attribute("nested", Bool, "Let the guest run VMs.").default(false).at("/boot/disk/nested"),
        attribute("max_vcpus", Number, "Up to this many vCPUs can be added while it runs.").at("/boot/disk/compute/max_vcpus"),
        attribute("max_memory", Mib, "Memory can grow to this size while it runs.").at("/boot/disk/compute/max_memory_mib"),
        attribute("sockets", Number, "The number of CPU sockets.").at("/boot/disk/compute/sockets"),
        attribute("cores", Number, "The cores per socket.").at("/boot/disk/compute/cores"),
        attribute("threads", Number, "The threads per core.").at("/boot/disk/compute/threads"),
        attribute("numa_nodes", Number, "The number of NUMA nodes in the guest.").at("/boot/disk/compute/numa_nodes"),
        attribute("huge_pages", Mib, "Use static huge pages of `2MiB` or `1GiB`.").at("/boot/disk/compute/huge_page_mib"),
        attribute("cpu_weight", Number, "Its share of a busy host, 1 to 10000. Default: 100.").at("/boot/disk/compute/cpu_weight"),

        attribute("running", Bool, "Whether it should run. Default: true.").default(true),
        attribute("allow_restart", Bool, "Restart it when a change needs that. Otherwise the change waits for its next start.").default(false),
        attribute("detach_disks", Bool, "Allow removing a `disk` block, which detaches the disk and keeps its file.").default(false),
        attribute("wait_for_address", Bool, "After a start, wait until the guest agent reports an address.").default(false),
        attribute("on_destroy", Word(&["trash", "keep", "purge"]), "Whether destroying it moves its disks to the trash (the default), keeps them as files, or deletes them permanently.").default("trash"),
        attribute("node", Text, "The node that runs it.").computed(),
        attribute("addresses", List, "The IP addresses that its guest agent reports.").computed(),
    ];
    let nested = |name, is_repeated, block| Nested { name, is_repeated, block };
    Block {
        nested: vec![nested("disk", true, disk()), nested("nic", true, nic()), nested("cloud_init", false, cloud_init())],
        ..Block::new("A VM that boots through firmware, on QEMU.", attributes)
    }
}

#[rustfmt::skip]
pub fn disk() -> Block {
    Block::new("A disk. The first one is the boot disk.", vec![
        attribute("slot", Number, "Identifies the disk within the VM, from 0.").required().at("/slot"),
        attribute("volume", Text, "The volume that holds it.").required().at("/volume"),
        attribute("size", Bytes, "The size, which can only grow. Default: that of its image or file.").chosen().at("/size_bytes"),
        attribute("image", Text, "The image with its first contents. Changing it replaces the VM.").chosen(),
        attribute("linked", Bool, "Keep sharing the image instead of copying it. Applies when the disk is created.").default(false),
        attribute("file", Text, "Its file on the volume. Set it to attach a kept file.").chosen().at("/path"),
        attribute("bus", Word(&["virtio", "scsi", "sata"]), "Default: according to `os` in a new VM, and otherwise `virtio`.").chosen().at("/bus"),
        attribute("serial", Text, "The serial number that the guest sees. Default: `disk-SLOT`.").at("/serial"),
        attribute("read_only", Bool, "Prevent the guest from writing.").default(false).at("/read_only"),
        attribute("iops", Number, "The limit on all requests per second.").at("/limits/iops"),
        attribute("read_iops", Number, "The limit on reads per second.").at("/limits/read_iops"),
        attribute("write_iops", Number, "The limit on writes per second.").at("/limits/write_iops"),
        attribute("rate", Rate, "The limit on its throughput, such as `50MiB/s`.").at("/limits/bytes_s"),
        attribute("read_rate", Rate, "The limit on its read throughput.").at("/limits/read_bytes_s"),
        attribute("write_rate", Rate, "The limit on its write throughput.").at("/limits/write_bytes_s"),
    ])
}

#[rustfmt::skip]
pub fn nic() -> Block {
    Block::new("A network interface.", vec![
        attribute("network", Text, "A cluster network, or a bridge on the nodes.").required().at("/bridge"),
        attribute("mac", Mac, "The MAC address. Default: generated.").chosen().at("/mac"),
        attribute("model", Word(&["virtio", "e1000e"]), "Default: according to `os` in a new VM, and otherwise `virtio`.").chosen().at("/model"),
        attribute("vlan", Number, "The VLAN whose traffic the guest sees untagged.").at("/vlan"),
        attribute("trunks", Vlans, "The VLANs whose traffic the guest sees tagged.").at("/trunks"),
        attribute("mtu", Number, "The MTU that is advertised to the guest.").at("/mtu"),
        attribute("rate", Rate, "The limit in each direction, such as `100Mbit/s`.").at("/rate_bytes_s"),
        attribute("link_down", Bool, "Disconnect it.").default(false).at("/link_down"),
        attribute("trusted", Bool, "Exempt it from the default guards, for a router or a nested host.").at("/trusted"),
        attribute("guards", Set, "Port security: any of `mac`, `ip`, `dhcp` and `router`.").at("/security/guards"),
        attribute("allowed_addresses", List, "The only source addresses, subnets or ranges that a guest may use.").at("/security/addresses"),
        attribute("rules", List, "Stateless rules, such as `deny out tcp remote-port 25`.").at("/security/rules"),
    ])
}

/// The write-only attributes of [`cloud_init`], each with the attribute that records whether it is set.
pub const SECRETS: [(&str, &str); 2] =
    [("password", "has_password"), ("user_data", "has_user_data")];

#[rustfmt::skip]
pub fn cloud_init() -> Block {
    Block::new("The data that cloud-init applies at the first boot.", vec![
        attribute("user", Text, "The user that gets the keys and the password. Default: the image's.").at("/options/user"),
        attribute("ssh_keys", SshKeys, "Public keys in OpenSSH's format.").at("/options/ssh_keys"),
        attribute("password", Text, "The user's password, or its SHA-crypt hash. To change it, raise `generation`.").write_only().at("/options/password"),
        attribute("addresses", List, "Static addresses of the first NIC, such as `10.0.0.5/24`.").at("/options/addresses"),
        attribute("gateways", List, "The default gateways.").at("/options/gateways"),
        attribute("dns", List, "The DNS servers.").at("/options/dns"),
        attribute("user_data", Text, "A cloud-config or script, instead of `user`, `ssh_keys` and `password`. To change it, raise `generation`.").write_only().at("/user_data"),
        attribute("has_password", Bool, "Whether `password` is set.").computed(),
        attribute("has_user_data", Bool, "Whether `user_data` is set.").computed(),
        attribute("network_config", Text, "A network configuration, instead of `addresses`.").sensitive().at("/network_config"),
        attribute("generation", Number, "Raise it to run cloud-init again at the next start.").chosen().at("/generation"),
    ])
}
