//! The VM definitions of other systems that `clusterctl vm import` reads.

use clusterctl::fuzzing::vm_definition;

use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "vm_definition",
    run,
    seeds,
    input_bytes_max: 8192,
    // Each setting is a node of a tree, and has its path in the report.
    memory: MemoryBound {
        base: 8 << 20,
        each: 4096,
    },
};

fn run(data: &[u8]) {
    for report in vm_definition(data) {
        assert!(report.chars().all(|c| c == '\n' || !c.is_control()));
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "<domain><memory unit='M'>64</memory><vcpu current='1'>2</vcpu><os firmware='efi'/><devices>\
         <disk><source file='/a'/><target dev='vda'/><serial>A</serial></disk>\
         <interface><source bridge='b'/><vlan><tag id='2'/></vlan></interface></devices></domain>",
        "cores: 2\nscsi0: a:b.raw,size=4G,serial=A\nide2: a:cloudinit\nipconfig0: ip=dhcp\nnet0: virtio=02:00:00:00:00:01,bridge=b\n[a]\n",
        "<Envelope><References><File id='f' href='f'/></References>\
         <DiskSection><Disk diskId='d' fileRef='f' capacity='1' disk-interface='IDE'/></DiskSection>\
         <VirtualSystem><VirtualHardwareSection><Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>\
         <Item><ResourceType>17</ResourceType><HostResource>d</HostResource></Item></VirtualHardwareSection></VirtualSystem></Envelope>",
        "memsize = \"64\"\nscsi0:0.present = \"TRUE\"\nscsi0:0.fileName = \"a|20.vmdk\"\nethernet0.present = \"TRUE\"\n",
        r#"{"Generation": 2, "ProcessorCount": 1, "MemoryStartup": 67108864, "HardDrives": {"Path": "a.vhdx"},
            "NetworkAdapters": [{"SwitchName": "b", "VlanSetting": {"OperationMode": 1, "AccessVlanId": 2}}]}"#,
    ];
    assert!(
        seeds
            .iter()
            .all(|seed| vm_definition(seed.as_bytes()).len() == 1)
    );
    seeds.map(Vec::from).into()
}
