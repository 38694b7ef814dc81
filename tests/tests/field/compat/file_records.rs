//! Checks that a volume of 0.2.0 gains the records of its files when the upgrade is finalized, and no earlier.

use std::fs;

use anyhow::ensure;
use host_util::testing::wait_until;
use serde_json::Value;

use super::script::{STORED_SUBNET, Session};
use super::{Release, archive};

const OPEN: &str = "
@clock 20
@run clusterd --data-dir {folder}/n1 --name n1 accept-folder
@run clusterd --data-dir {folder}/n2 --name n2 accept-folder
@run clusterd --data-dir {folder}/n3 --name n3 accept-folder
@start nfs
@start n1
@start n2
@start n3
@until /nodes_up = 3 status
@until /guest/found_at_boot != 0 vm show db
@until /1/name = data image list
@let image-file /1/path
@let image-checksum /1/sha256
vm show linked
@let linked-file /disks/0/path
vm show web
@let web-uuid /spec/uuid
";
const FINALIZE: &str = "@until /level != 4 -y cluster upgrade finalize";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_volume_gains_its_records_after_finalizing() -> anyhow::Result<()> {
    let release = Release::named("06f013d");
    let mut session = Session::new(STORED_SUBNET, None).await?;
    session.variables = archive::unpack(&release, session.folder())?;
    session.run_text(&release, OPEN).await?;
    let (root, known) = (session.cluster.local.nfs_root(), session.variables.clone());
    let record = |file: &str| root.join(format!(".baton-files/{}.json", known[file]));
    let definition = root.join(format!(".baton-vms/{}.json", known["web-uuid"]));
    ensure!(!root.join(".baton-files").exists());
    ensure!(!fs::read_to_string(&definition)?.contains("\"snapshots\""));

    session.run_text(&release, FINALIZE).await?;
    let checksum = known["image-checksum"].as_str();
    for (file, pointer, expected) in [
        (record("image-file"), "/contents/image/name", "data"),
        (record("image-file"), "/contents/image/checksum", checksum),
        (
            record("linked-file"),
            "/contents/backed/digest",
            &checksum[..16],
        ),
        (definition, "/snapshots/snapshots/0/name", "first"),
    ] {
        let is_stored = async || {
            let stored: Value = serde_json::from_slice(&fs::read(&file)?)?;
            ensure!(
                stored.pointer(pointer).and_then(Value::as_str) == Some(expected),
                "{stored}"
            );
            Ok(Some(()))
        };
        wait_until(pointer, is_stored).await?;
    }
    Ok(())
}
