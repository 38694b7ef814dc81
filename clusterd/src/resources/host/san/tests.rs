use std::fs;

use serde_json::json;

use super::*;
use crate::base::shortage::tests::{during_a_shortage, passed_in_a_child};

const WWID: &str = "naa.5001405abcdef012";
const NAMES: &str = "3000000000000001:3000000000000009\n";

/// A host whose physical port in fabric `a` is SCSI host 1.
struct FakeHost(tempfile::TempDir);

impl FakeHost {
    fn new() -> FakeHost {
        let host = FakeHost(tempfile::tempdir().unwrap());
        host.write("class/fc_host/host1/port_name", "0x1000000000000001\n");
        host
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join("sys").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns and clears what was written to a file of the physical port.
    fn take(&self, file: &str) -> Option<String> {
        let path = self.0.path().join("sys/class/fc_host/host1").join(file);
        let text = fs::read_to_string(&path).ok()?;
        fs::remove_file(path).unwrap();
        Some(text)
    }

    /// Adds the port of [`port`] as SCSI host 2.
    fn add_vport(&self, state: &str) {
        self.write("class/fc_host/host2/port_name", "0x3000000000000001\n");
        self.write(
            "class/fc_vports/vport-1:0-0/port_name",
            "0x3000000000000001\n",
        );
        self.write(
            "class/fc_vports/vport-1:0-0/node_name",
            "0x3000000000000009\n",
        );
        self.write("class/fc_vports/vport-1:0-0/vport_state", state);
    }

    fn add_disk(&self, name: &str, address: &str, wwid: &str) {
        self.write(&format!("devices/{address}/wwid"), wwid);
        self.write(&format!("devices/{address}/state"), "running\n");
        self.write(&format!("block/{name}/queue/logical_block_size"), "512\n");
        let link = self.0.path().join(format!("sys/block/{name}/device"));
        std::os::unix::fs::symlink(format!("../../devices/{address}"), link).unwrap();
    }

    fn ports(&self) -> Ports {
        let fabrics = Fabrics::new(&["a=1000000000000001".parse().unwrap()]).unwrap();
        Ports::new(Sysfs::below(self.0.path()), fabrics, self.0.path())
    }

    fn find(&self, ports: &[VirtualPort], reservations: bool) -> Result<String, SanError> {
        let lun = serde_json::from_value(json!({"wwid": WWID, "reservations": reservations}));
        let found = devices::find(&Sysfs::below(self.0.path()), &[lun.unwrap()], ports)?;
        Ok(found[0][0].file_name().unwrap().to_string_lossy().into())
    }
}

fn port() -> VirtualPort {
    VirtualPort {
        fabric: Name::new("a").unwrap(),
        wwpn: Wwn(0x3000_0000_0000_0001),
        wwnn: Wwn(0x3000_0000_0000_0009),
    }
}

#[test]
fn a_port_is_created_once_and_deleted_after_a_restart() {
    let host = FakeHost::new();
    host.ports().create(&port()).unwrap();
    assert_eq!(host.take("vport_create").as_deref(), Some(NAMES));
    host.add_vport("Active");
    host.ports().create(&port()).unwrap();
    assert_eq!(host.take("vport_create"), None);

    let restarted = host.ports();
    assert!(restarted.delete_all(&restarted.recorded()));
    assert_eq!(host.take("vport_delete").as_deref(), Some(NAMES));
    assert_eq!(restarted.recorded(), []);
}

#[test]
fn a_shortage_of_descriptors_hides_no_port() {
    if passed_in_a_child() {
        return;
    }
    let host = FakeHost::new();
    host.add_vport("Active");
    let sysfs = Sysfs::below(host.0.path());
    assert_eq!(during_a_shortage(|| sysfs.vports().len()).0, 1);
    assert_eq!(during_a_shortage(|| sysfs.host(port().wwpn)).0, Some(2));
    let ports = host.ports();
    assert!(!ports.may_have_records());
    assert!(during_a_shortage(|| ports.may_have_records()).0);
}

#[test]
fn another_programs_port_is_not_deleted() {
    let host = FakeHost::new();
    host.add_vport("Active");
    // The kernel refuses a name that exists.
    host.write("class/fc_host/host1/vport_create/refuses", "");
    assert!(host.ports().create(&port()).is_err());
    assert!(host.ports().delete_all(&[port().wwpn]));
    assert_eq!(host.take("vport_delete"), None);
}

#[test]
fn a_port_must_see_the_lun_itself() {
    let host = FakeHost::new();
    host.add_disk("sda", "1:0:0:0", WWID);
    host.add_vport("No Fabric Support");
    let find = || host.find(&[port()], false);
    assert!(matches!(find(), Err(SanError::NoLogin { state, .. }) if state == "No Fabric Support"));
    host.add_vport("Active");
    host.add_disk("sdb", "2:0:0:0", "naa.5001405abcdef099");
    assert!(matches!(find(), Err(SanError::NotZoned { .. })));
    host.add_disk("sdc", "2:0:0:1", WWID);
    host.write("devices/2:0:0:1/access_state", "standby\n");
    host.add_disk("sdd", "2:0:1:1", WWID);
    assert_eq!(find().unwrap(), "sdd");
    host.write("block/sdd/queue/logical_block_size", "4096\n");
    assert!(matches!(find(), Err(SanError::BlockSize(_))));
}

#[test]
fn without_ports_a_vm_gets_the_hosts_map_or_one_path() {
    let host = FakeHost::new();
    host.add_vport("Active");
    host.add_disk("sda", "2:0:0:0", WWID);
    assert!(matches!(host.find(&[], false), Err(SanError::NotMapped(_))));
    host.add_disk("sdb", "1:0:0:0", WWID);
    assert_eq!(host.find(&[], false).unwrap(), "sdb");
    host.write("block/sdb/holders/dm-3", "");
    host.write("block/dm-3/dm/uuid", "mpath-35001405abcdef012\n");
    assert_eq!(host.find(&[], false).unwrap(), "dm-3");
    assert_eq!(host.find(&[], true).unwrap(), "sdb");
}
