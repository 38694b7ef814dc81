//! The storage servers and their faults. Apart from Ceph on the hosts, they run in the harness's network namespace.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use clusterctl::local::{NFS_PORT, Plan, program};
use host_util::testing::wait_until_blocking;
use nix::unistd::Pid;
use test_servers::array::Array;
use test_servers::ceph::Ceph;
use test_servers::ceph::hosted::{CephHost, HostedCeph};
use test_servers::host::run;
use test_servers::samba::Samba;

use super::host::suspend;
use super::table::{StorageFault, Volume};
use crate::chaos::network::Network;
use crate::network_lab::{NODES, Server, start_server};

/// The servers' address on the storage network.
pub const ADDRESS: &str = "10.78.2.100";
const FAULTY_ADDRESS: &str = "10.78.2.12";

/// The server of the volume `store`.
pub enum Storage {
    Nfs(Nfs),
    Smb(Samba),
    Rbd(Ceph),
    Lun(Array),
    CephHosts(HostedCeph),
}

/// Returns the prerequisite that this host lacks, if any.
pub fn missing(volume: Volume) -> Option<String> {
    match volume {
        Volume::Nfs => None,
        Volume::Smb => Samba::missing(),
        Volume::Rbd | Volume::CephHosts => Ceph::missing(),
        Volume::Lun => test_servers::host::missing(&["cc"]),
    }
}

impl Storage {
    pub fn start(volume: Volume, plan: &mut Plan) -> anyhow::Result<Storage> {
        Ok(match volume {
            Volume::Nfs => Storage::Nfs(Nfs::start(plan.folder.join("store"), NFS_PORT + 1)?),
            Volume::Smb => Storage::Smb(Samba::start_on(445, &["bind interfaces only = no"])),
            Volume::Rbd => Storage::Rbd(Ceph::start_on(ADDRESS)),
            Volume::CephHosts => {
                plan.environment
                    .insert("BATON_QEMU_ACCEL".into(), "tcg".into());
                let hosts = (1..).zip(NODES).map(|(number, name)| CephHost {
                    name,
                    ip: Network::Storage.address(plan.ip(number)).to_string(),
                    prefix: plan.enter[name].clone(),
                });
                Storage::CephHosts(HostedCeph::start(hosts.collect()))
            }
            Volume::Lun => {
                let array = Array::start(&NODES, &[("lun", 16 << 30)]);
                let built = program("storage-broker")?.with_file_name("");
                for node in NODES {
                    let programs =
                        array.programs(node, plan.programs.get(node).unwrap_or(&built))?;
                    plan.programs.insert(node.into(), programs);
                }
                Storage::Lun(array)
            }
        })
    }

    /// Returns the arguments of `volume add`. A password file goes into `folder`.
    pub fn arguments(&self, folder: &Path) -> anyhow::Result<String> {
        Ok(match self {
            Storage::Nfs(nfs) => nfs.url(),
            Storage::Smb(_) => {
                let file = folder.join("password");
                fs::write(&file, Samba::PASSWORD)?;
                let (user, file) = (Samba::USER, file.display());
                format!("smb://{ADDRESS}/vms --user {user} --password-file {file}")
            }
            Storage::Rbd(ceph) => format!("{} --keyring {}", ceph.url(), ceph.keyring().display()),
            Storage::CephHosts(it) => format!("{} --keyring {}", it.url(), it.keyring().display()),
            Storage::Lun(_) => "lun:/dev/mock/lun".into(),
        })
    }

    /// Lists the files or images as the server has them. A LUN has no server that knows its files.
    pub fn files(&self) -> anyhow::Result<BTreeSet<String>> {
        Ok(match self {
            Storage::Nfs(nfs) => files_below(&nfs.folder),
            Storage::Smb(samba) => files_below(&samba.path()),
            Storage::Rbd(ceph) => lines(&ceph.rbd(&["ls", test_servers::ceph::POOL])),
            Storage::Lun(_) => BTreeSet::new(),
            Storage::CephHosts(_) => bail!("only an external Ceph can list its images"),
        })
    }

    /// Cuts or restores a host's paths to the mock array, which does not use the network.
    pub fn cut_array(&self, node: &str, is_cut: bool) {
        match self {
            Storage::Lun(array) if is_cut => array.cut(node),
            Storage::Lun(array) => array.release(node),
            Storage::Nfs(_) | Storage::Smb(_) | Storage::Rbd(_) | Storage::CephHosts(_) => {}
        }
    }

    /// Injects or repairs a fault. A fault of one host affects `node`.
    pub fn set(&mut self, fault: StorageFault, node: &str, is_on: bool) -> anyhow::Result<()> {
        use StorageFault::{NewLogin, ReadOnly, RefuseOneHost, RefuseSignIns, Restart, Stall};
        match (self, fault, is_on) {
            (Storage::Nfs(nfs), Stall, _) => nfs.stall(is_on)?,
            (Storage::Nfs(nfs), Restart, true) => nfs.server = None,
            (Storage::Nfs(nfs), ReadOnly, true) => nfs.restart(&["--read-only"])?,
            (Storage::Nfs(nfs), _, false) => nfs.restart(&[])?,

            (Storage::Smb(samba), Stall, _) => samba.suspend(is_on),
            (Storage::Smb(samba), Restart, true) => samba.stop(),
            (Storage::Smb(samba), Restart, false) => samba.crash_and_restart(),
            (Storage::Smb(samba), ReadOnly, _) => {
                // The share is the last section, and its last line wins.
                let config = fs::read_to_string(smb_conf(samba))?;
                fs::write(smb_conf(samba), format!("{config}read only = {is_on}\n"))?;
                samba.crash_and_restart();
            }
            (Storage::Smb(samba), RefuseOneHost, _) => {
                // Samba replaces %I with the client's address.
                let file = |client: &str| samba.path().with_file_name(format!("{client}.conf"));
                fs::write(file(FAULTY_ADDRESS), format!("read only = {is_on}\n"))?;
                if is_on {
                    let config = fs::read_to_string(smb_conf(samba))?;
                    fs::write(
                        smb_conf(samba),
                        format!("{config}include = {}\n", file("%I").display()),
                    )?;
                    samba.crash_and_restart();
                }
            }
            (Storage::Smb(samba), RefuseSignIns, true) => {
                samba.disable_account();
                samba.crash_and_restart();
            }
            (Storage::Smb(samba), RefuseSignIns, false) => samba.enable_account(),

            (Storage::Rbd(ceph), Stall | Restart, true) => ceph.pause(),
            (Storage::Rbd(ceph), Stall, false) => {
                ceph.resume();
                // The repair ends when the OSD serves other clients.
                ceph.rbd(&["ls", test_servers::ceph::POOL]);
            }
            (Storage::Rbd(ceph), Restart, false) => ceph.crash_and_restart(),

            (Storage::Lun(array), Stall, true) => each_node(|it| array.hang_at_write(it, 0)),
            (Storage::Lun(array), Restart, true) => {
                each_node(|it| array.cut(it));
                array.restart();
            }
            (Storage::Lun(array), ReadOnly, true) => each_node(|it| array.refuse_writes(it)),
            (Storage::Lun(array), RefuseOneHost, true) => array.refuse_writes(node),
            (Storage::Lun(array), NewLogin, true) => array.new_login(node),
            (Storage::Lun(array), _, false) => each_node(|it| array.release(it)),
            _ => bail!("this kind of volume has no fault {fault:?}"),
        }
        Ok(())
    }
}

/// Returns the relative paths of the files in a directory tree.
pub fn files_below(root: &Path) -> BTreeSet<String> {
    let mut find = Command::new("find");
    find.arg(root).arg("-ignore_readdir_race");
    lines(&run(find.args(["-type", "f", "-printf", "%P\n"])))
}

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(String::from).collect()
}

fn each_node(action: impl Fn(&'static str)) {
    NODES.into_iter().for_each(action);
}

fn smb_conf(samba: &Samba) -> PathBuf {
    samba.path().with_file_name("smb.conf")
}

/// Baton's embedded NFS server.
pub struct Nfs {
    server: Option<Server>,
    folder: PathBuf,
    port: u16,
}

impl Nfs {
    pub fn start(folder: PathBuf, port: u16) -> anyhow::Result<Nfs> {
        let mut nfs = Nfs {
            server: None,
            folder,
            port,
        };
        nfs.restart(&[])?;
        Ok(nfs)
    }

    pub fn url(&self) -> String {
        format!("nfs://{ADDRESS}:{}/baton", self.port)
    }

    pub fn stall(&self, is_stalled: bool) -> anyhow::Result<()> {
        let server = self.server.as_ref().context("the NFS server is down")?;
        suspend(&[Pid::from_raw(server.0.id().try_into()?)], is_stalled);
        Ok(())
    }

    fn restart(&mut self, options: &[&str]) -> anyhow::Result<()> {
        self.server = None;
        self.server = Some(start_server(
            &["env".into()],
            &self.folder,
            self.port,
            options,
        )?);
        wait_until_blocking("the NFS server", || {
            std::net::TcpStream::connect((ADDRESS, self.port))?;
            Ok(Some(()))
        })
    }
}
