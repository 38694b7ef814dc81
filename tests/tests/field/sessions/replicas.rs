//! Replicas on a Samba share and in a Ceph pool.

use test_servers::ceph::Ceph;
use test_servers::samba::Samba;

use super::{password_options, run};
use crate::replicas::round_trip_on;

#[ignore = "waits for several takeovers: .ci/long storage"]
#[test]
fn a_share_holds_a_replica() -> anyhow::Result<()> {
    run("a_share_holds_a_replica", Samba::missing(), async || {
        let (server, folder) = (Samba::start(), tempfile::tempdir()?);
        let options = password_options(folder.path(), Samba::PASSWORD)?;
        round_trip_on(&format!("{} {options}", server.url())).await
    })
}

#[ignore = "waits for several takeovers: .ci/long storage"]
#[test]
fn a_pool_holds_a_replica() -> anyhow::Result<()> {
    run("a_pool_holds_a_replica", Ceph::missing(), async || {
        let server = Ceph::start();
        let (url, keyring) = (server.url(), server.keyring());
        round_trip_on(&format!("{url} --keyring {}", keyring.display())).await
    })
}
