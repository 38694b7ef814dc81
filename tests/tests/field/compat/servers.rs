//! Records and reopens a second cluster, whose disks are on a Samba share and in a Ceph pool.

use std::fs;
use std::path::Path;
use std::process::Command;

use test_servers::ceph::{Ceph, POOL};
use test_servers::host::{isolated, run};
use test_servers::samba::Samba;

use super::script::{STORED_SUBNET, Session};
use super::{Release, archive};

/// Holds this cluster's fixture in a release's directory, and the servers' data in the working directory.
pub const DIRECTORY: &str = "servers";
const SHARE: &str = "share.tar";
const OBJECTS: &str = "pool";
const KEYRING: &str = "baton.keyring";
/// The stored volume's address contains it.
const SMB_PORT: u16 = 4450;

#[test]
fn stored_smb_and_rbd_volumes_open_with_their_data() -> anyhow::Result<()> {
    if let Some(why) = Samba::missing().or_else(Ceph::missing) {
        host_util::skip!("stored SMB and RBD volumes", "{why}");
        return Ok(());
    }
    for release in Release::having(DIRECTORY)? {
        let fixture = Release(release.0.join(DIRECTORY));
        with_servers(None, async |session, samba, ceph| {
            session.variables = archive::unpack(&fixture, session.folder())?;
            let data = session.folder().join(DIRECTORY);
            run(tar(samba).arg("-xf").arg(data.join(SHARE)));
            run(rados(ceph).arg("import").arg(data.join(OBJECTS)));
            // Each new Ceph cluster has other keys.
            let mut import = ceph.command("ceph");
            run(import
                .args(["auth", "import", "-i"])
                .arg(data.join(KEYRING)));
            session.run(&fixture, "reopen.txt").await
        })?;
    }
    Ok(())
}

/// Runs `store.txt` with the release's programs, and packs the cluster with the servers' data.
pub fn record(release: &Release, programs: &Path) -> anyhow::Result<()> {
    let fixture = Release(release.0.join(DIRECTORY));
    with_servers(Some(programs), async |session, samba, ceph| {
        let data = session.folder().join(DIRECTORY);
        fs::create_dir(&data)?;
        fs::copy(ceph.keyring(), data.join(KEYRING))?;
        session.variables.extend([
            ("smb".into(), samba.url()),
            ("smb-password".into(), Samba::PASSWORD.into()),
            ("rbd".into(), ceph.url()),
        ]);
        session.run(&fixture, "store.txt").await?;
        run(tar(samba).arg("-cf").arg(data.join(SHARE)).arg("."));
        run(rados(ceph).arg("export").arg(data.join(OBJECTS)));
        archive::pack(&fixture, session.folder(), session.variables.clone())
    })
}

/// Runs `script` in new namespaces, with empty servers.
fn with_servers(
    old: Option<&Path>,
    script: impl AsyncFnOnce(&mut Session, &Samba, &Ceph) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    isolated(|| {
        let (samba, ceph) = (Samba::start_on(SMB_PORT, &[]), Ceph::start());
        tokio::runtime::Runtime::new()?.block_on(async {
            let mut session = Session::new(STORED_SUBNET, old).await?;
            script(&mut session, &samba, &ceph).await
        })
    })
}

/// Samba keeps a file's creation time and flags in an extended attribute.
fn tar(samba: &Samba) -> Command {
    let mut command = Command::new("tar");
    command.args(["--xattrs", "--sparse", "--numeric-owner"]);
    command.current_dir(samba.path());
    command
}

/// Unlike `rbd export`, this also copies the objects that belong to no image, and keeps the images' IDs.
fn rados(ceph: &Ceph) -> Command {
    let mut command = ceph.command("rados");
    command.args(["--pool", POOL]);
    command
}
