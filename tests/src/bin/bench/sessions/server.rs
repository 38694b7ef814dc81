//! The storage server of a run, and the account for it.

use anyhow::bail;
use test_servers::ceph::Ceph;
use test_servers::host;
use test_servers::samba::Samba;
use tests::cluster::TestCluster;

#[derive(Clone, Copy)]
pub enum Kind {
    /// An SMB share on Samba.
    Smb,
    /// An RBD pool on a Ceph cluster with one OSD.
    Rbd,
}

pub enum Server {
    Samba(Samba),
    Ceph(Ceph),
}

impl Server {
    /// Moves this thread into new namespaces, and starts a server that ends with the thread.
    pub fn start(kind: Kind) -> anyhow::Result<Server> {
        let missing = match kind {
            Kind::Smb => Samba::missing(),
            Kind::Rbd => Ceph::missing(),
        };
        if let Some(reason) = missing {
            bail!("cannot start the server: {reason}");
        }
        host::enter_namespaces();
        Ok(match kind {
            Kind::Smb => Server::Samba(Samba::start_with(&["server signing = mandatory"])),
            Kind::Rbd => Server::Ceph(Ceph::start()),
        })
    }

    /// The name of the benchmark, and of the cluster's volume.
    pub fn name(&self) -> &'static str {
        match self {
            Server::Samba(_) => "smb",
            Server::Ceph(_) => "rbd",
        }
    }

    /// Adds the share or pool to a cluster, under [`Server::name`].
    pub async fn add_to(&self, cluster: &TestCluster) -> anyhow::Result<()> {
        let password = tempfile::NamedTempFile::new()?;
        let arguments = match self {
            Server::Samba(samba) => {
                std::fs::write(&password, Samba::PASSWORD)?;
                let (url, file) = (samba.url(), password.path().display());
                format!("{url} --user {} --password-file {file}", Samba::USER)
            }
            Server::Ceph(ceph) => format!("{} --keyring {}", ceph.url(), ceph.keyring().display()),
        };
        let line = format!("volume add {} {arguments}", self.name());
        cluster.does(&line).await.map(drop)
    }
}
