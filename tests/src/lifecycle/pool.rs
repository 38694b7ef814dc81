//! An RBD namespace as a volume, and a Ceph client that reads it past the cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};
use rbd_store::RbdConfig;
use session_store::{PRIVATE_PREFIX, Session};
use test_servers::ceph::{Ceph, MON_CAPS, POOL};
use tokio::runtime::Runtime;

use super::client::text;
use super::world::file_names;

/// The file in a cluster's folder that has the current keyring.
const KEYRING_FILE: &str = "pool.keyring";

/// Numbers the namespaces and clients, because all clusters of a run use one Ceph cluster.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

/// One cluster's namespace.
pub struct Pool {
    // The session must end before its runtime, and that before the server.
    session: Arc<dyn Session>,
    runtime: Runtime,
    ceph: Arc<Ceph>,
    namespace: String,
    keyring_file: PathBuf,
}

impl Pool {
    /// Creates a namespace and a client for the cluster in `folder`.
    pub fn create(ceph: &Arc<Ceph>, folder: &Path) -> anyhow::Result<Pool> {
        let namespace = unique_name();
        ceph.rbd(&["namespace", "create", &format!("{POOL}/{namespace}")]);
        let storage = rbd_store::open(RbdConfig {
            pool: POOL.into(),
            namespace: namespace.clone(),
            monitors: vec![ceph.monitor()],
            user: String::new(),
            key: fs::read_to_string(ceph.keyring())?,
            host_id: "lifecycle".into(),
        })?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let pool = Pool {
            session: runtime.block_on(storage.connect())?,
            runtime,
            ceph: ceph.clone(),
            namespace,
            keyring_file: folder.join(KEYRING_FILE),
        };
        pool.create_client()?;
        Ok(pool)
    }

    pub fn url(&self) -> String {
        format!("rbd:{}?mon={}", self.place(), self.ceph.monitor())
    }

    /// `POOL/NAMESPACE`, as the `rbd` command writes it.
    pub fn place(&self) -> String {
        format!("{POOL}/{}", self.namespace)
    }

    /// The options that pass the current credentials to `clusterctl`.
    pub fn credentials(&self) -> String {
        format!("--keyring {KEYRING_FILE}")
    }

    /// Replaces the keyring with that of a new client, which is limited to the namespace.
    pub fn create_client(&self) -> anyhow::Result<()> {
        let client = format!("client.{}", unique_name());
        let osd_caps = format!("profile rbd pool={POOL} namespace={}", self.namespace);
        let caps = ["mon", MON_CAPS, "osd", &osd_caps];
        let create = [&["auth", "get-or-create", &client][..], &caps].concat();
        Ok(fs::write(&self.keyring_file, self.ceph.ceph(&create))?)
    }

    /// The name of the client in the current keyring.
    pub fn client(&self) -> anyhow::Result<String> {
        let keyring = fs::read_to_string(&self.keyring_file)?;
        let name = keyring.split(['[', ']']).nth(1);
        Ok(name.context("the keyring has no client")?.to_owned())
    }

    /// Deletes a client, which cannot sign in from then on.
    pub fn delete_client(&self, client: &str) {
        self.ceph.ceph(&["auth", "rm", client]);
    }

    /// The names of the images, and of the private files that are in no directory.
    ///
    /// Hidden images are left out. They are drafts and unfinished deletions, which a killed broker may leave for half an hour.
    pub fn top_files(&self) -> anyhow::Result<Vec<String>> {
        // The session would list only the images that have a token.
        let images = self.ceph.rbd(&["ls", "--format", "json", &self.place()]);
        let mut names: Vec<String> = serde_json::from_str(&images)?;
        names.retain(|name| !name.starts_with(PRIVATE_PREFIX));
        for (name, _) in self.runtime.block_on(self.session.list_private(""))? {
            if self.size_bytes(&name)?.is_some() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// The paths of the private files in a directory and its subdirectories.
    pub fn private_files(&self, directory: &str) -> anyhow::Result<Vec<String>> {
        let mut paths = Vec::new();
        for (name, size_bytes) in self
            .runtime
            .block_on(self.session.list_private(directory))?
        {
            let path = format!("{directory}{name}");
            match size_bytes {
                0 => paths.extend(self.private_files(&format!("{path}/"))?),
                _ => paths.push(path),
            }
        }
        Ok(paths)
    }

    /// Deletes an image or private file, if it exists. `rbd rm` would refuse an image that a killed broker had open.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        self.runtime.block_on(async {
            if name.starts_with(PRIVATE_PREFIX) {
                self.session.remove_private(name).await?;
            } else if let Some(token) = self.session.token(name).await? {
                let mut file = self.session.open(name, true).await?;
                file.lock(token).await?;
                file.remove().await?;
            }
            anyhow::Ok(())
        })
    }

    /// Returns `None` if the image or private file does not exist.
    pub fn size_bytes(&self, name: &str) -> anyhow::Result<Option<u64>> {
        let info = self.runtime.block_on(self.session.stat(name))?;
        Ok(info.map(|it| it.size_bytes))
    }

    /// Fills `buffer` from an image or private file, without taking its lock.
    pub fn read_at(&self, name: &str, buffer: &mut [u8], offset: u64) -> anyhow::Result<()> {
        let length = u32::try_from(buffer.len())?;
        let data = self.runtime.block_on(async {
            let file = self.session.open(name, false).await?;
            file.read(offset, length).await
        });
        let data = data.with_context(|| format!("cannot read {name} in {}", self.place()))?;
        ensure!(data.len() == buffer.len(), "{name} is too short");
        buffer.copy_from_slice(&data);
        Ok(())
    }

    /// Changes a part of one of an image's objects, past the image's lock.
    pub fn overwrite(&self, name: &str, data: &[u8], offset: u64) -> anyhow::Result<()> {
        let image = format!("{}/{name}", self.place());
        let info = self.ceph.rbd(&["info", "--format", "json", &image]);
        let info: serde_json::Value = serde_json::from_str(&info)?;
        let object_bytes = info["object_size"].as_u64().context("no object size")?;
        let prefix = text(&info, "block_name_prefix");
        let source = tempfile::NamedTempFile::new()?;
        fs::write(&source, data)?;
        let mut rados = self.ceph.command("rados");
        rados.args(["--pool", POOL, "--namespace", &self.namespace, "put"]);
        rados.arg(format!("{prefix}.{:016x}", offset / object_bytes));
        rados.arg(source.path());
        rados.args(["--offset", &(offset % object_bytes).to_string()]);
        let output = rados.output()?;
        ensure!(output.status.success(), "cannot write {image}: {output:?}");
        Ok(())
    }

    /// Copies Ceph's logs to `folder`, because they are deleted with the server.
    pub fn save(&self, folder: &Path) -> anyhow::Result<()> {
        let source = self.ceph.config().with_file_name("");
        for name in file_names(&source).iter().filter(|it| it.ends_with(".log")) {
            fs::copy(source.join(name), folder.join(name))?;
        }
        Ok(())
    }
}

fn unique_name() -> String {
    format!("baton-{}", NEXT_NUMBER.fetch_add(1, Ordering::Relaxed))
}
