//! Stores this node's keys and certificates on disk, and builds its TLS configurations from them.

mod account_keys;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use cluster_model::access::{Issuing, Trust};
use cluster_model::{ClusterState, Name, NodeId};
use host_util::atomic_file;
use host_util::lock::MutexExt;
use proto::tls::{self, Anchors, Credentials, Expect, Identity, RemoteAnchors};
use rcgen::KeyPair;
use rustls::{ClientConfig, ServerConfig};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::addresses::AddressBook;
use super::authority::{AuthorityError, Certified, IntermediateCa, IssuingKey, PublicKey, new_key};
use super::sealed::{SealError, SealingKey};

/// Binds an encrypted issuing key to its purpose.
const ISSUING_CONTEXT: &str = "baton issuing key";
/// The file of the current issuing key.
const ISSUING: &str = "issuing.json";
/// The file of a new key that the log has not activated yet.
const NEXT: &str = "issuing-next.json";

/// An error in loading, storing or using this node's certificates.
#[derive(Debug, thiserror::Error)]
pub enum CertificateStoreError {
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{} is damaged: {why}; remove this node from its cluster and join it again", path.display())]
    Damaged { path: PathBuf, why: String },
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Tls(#[from] tls::TlsError),
    #[error("this node has no certificate, because it is not in a cluster yet")]
    NoPapers,
}

/// A node's certificates and trusted roots, as stored on disk. They contain no secrets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeCertificates {
    pub cluster: String,
    /// The node's certificate, followed by its CAs.
    pub chain_pem: String,
    /// The certificate's expiry, since the Unix epoch.
    pub ends_at_ms: u64,
    /// The issuing CA's generation.
    pub generation: u64,
    /// The trusted roots, in PEM.
    pub roots: Vec<String>,
    /// Roots of other clusters, by the names they are trusted under.
    #[serde(default)]
    pub foreign: BTreeMap<Name, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedIssuing {
    issuing: Issuing,
    /// The encrypted [`Keys`], in hex.
    sealed: String,
}

/// The same file at level 0, where the root signed the issuing CA directly. The next rotation replaces it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Level0Issuing {
    issuing: serde_json::Value,
    root_pem: String,
    sealed_key: String,
}

impl Level0Issuing {
    fn open(self, sealing: &SealingKey) -> Option<IssuingKey> {
        let sealed = hex::decode(&self.sealed_key).ok()?;
        let key_der = sealing.open(ISSUING_CONTEXT, &sealed).ok()?;
        let certificate_pem = self.issuing["certificate_pem"].as_str()?.to_owned();
        let issuing = raft::level0_issuing(self.issuing)?;
        let above = IntermediateCa {
            key_der: key_der.clone(),
            certificate_pem,
            ends_at_ms: issuing.ends_at_ms,
            root_pem: self.root_pem,
        };
        IssuingKey::from_parts(issuing, key_der, above).ok()
    }
}

/// The secret part of an issuing key's file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    key_der: Vec<u8>,
    above: IntermediateCa,
}

/// The certificates and TLS configuration in use.
#[derive(Debug)]
struct Current {
    certificates: NodeCertificates,
    identity: Identity,
    credentials: Credentials,
    anchors: Anchors,
    server: Arc<ServerConfig>,
}

/// This node's keys, certificates and TLS configurations. Clones share them.
#[derive(Clone, Debug)]
pub struct CertificateStore {
    inner: Arc<Inner>,
}

struct Inner {
    /// `None` keeps everything in memory, for tests and benchmarks.
    folder: Option<PathBuf>,
    key: KeyPair,
    current: watch::Sender<Option<Arc<Current>>>,
    issuing: Mutex<Option<Arc<IssuingKey>>>,
    /// A key that this node created for a rotation, until the log activates it.
    next: Mutex<Option<Arc<IssuingKey>>>,
    /// The keys to the secrets of storage accounts, oldest first.
    account_keys: watch::Sender<Vec<account_keys::AccountKey>>,
    addresses: Mutex<AddressBook>,
    /// Set and replaced whenever the certificates change.
    outdated: Mutex<Arc<AtomicBool>>,
    remotes: RemoteAnchors,
    /// The configured `tls-names`.
    extra_names: OnceLock<Vec<String>>,
}

/// The TLS configuration for one outgoing connection.
#[derive(Clone, Debug)]
pub struct TlsClientSetup {
    pub config: Arc<ClientConfig>,
    /// Set when the connection must close. A connection made without a certificate never gains rights and could last
    /// for weeks, so it ends when the node gets a certificate.
    pub outdated: Arc<AtomicBool>,
}

impl From<Arc<ClientConfig>> for TlsClientSetup {
    fn from(config: Arc<ClientConfig>) -> TlsClientSetup {
        TlsClientSetup {
            config,
            outdated: Arc::default(),
        }
    }
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner")
            .field("folder", &self.folder)
            .field("key", &"(secret)")
            .finish_non_exhaustive()
    }
}

impl CertificateStore {
    /// Loads the store from `data_dir`, and creates the node's key if it is missing.
    pub fn open(data_dir: &Path) -> Result<CertificateStore, CertificateStoreError> {
        let folder = data_dir.join("trust");
        make_private(&folder)?;
        let key_path = folder.join("node.key");
        let key = match read(&key_path)? {
            Some(pem) => KeyPair::from_pem(&pem).map_err(|_| CertificateStoreError::Damaged {
                path: key_path,
                why: "the file contains no key".into(),
            })?,
            None => {
                let key = new_key()?;
                write(&key_path, key.serialize_pem().as_bytes())?;
                key
            }
        };
        let store = CertificateStore::with_key(Some(folder.clone()), key);
        let certificates: Option<NodeCertificates> = read_json(&folder.join("papers.json"))?;
        if let Some(certificates) = certificates {
            store.publish(certificates)?;
        }
        *store.inner.issuing.locked() = store.open_issuing(ISSUING)?.map(Arc::new);
        *store.inner.next.locked() = store.open_issuing(NEXT)?.map(Arc::new);
        store.load_account_keys(&folder)?;
        Ok(store)
    }

    fn open_issuing(&self, name: &str) -> Result<Option<IssuingKey>, CertificateStoreError> {
        let Some(folder) = &self.inner.folder else {
            return Ok(None);
        };
        let path = folder.join(name);
        if let Ok(Some(old)) = read_json::<Level0Issuing>(&path)
            && let Some(key) = old.open(&self.sealing())
        {
            return Ok(Some(key));
        }
        let Some(sealed) = read_json::<SealedIssuing>(&path)? else {
            return Ok(None);
        };
        let damaged = |error: SealError| CertificateStoreError::Damaged {
            path: path.clone(),
            why: error.to_string(),
        };
        let bytes = hex::decode(&sealed.sealed).map_err(|_| damaged(SealError))?;
        let opened = self
            .sealing()
            .open(ISSUING_CONTEXT, &bytes)
            .map_err(damaged)?;
        let Keys { key_der, above } =
            serde_json::from_slice(&opened).map_err(|_| damaged(SealError))?;
        let key = IssuingKey::from_parts(sealed.issuing, key_der, above)?;
        Ok(Some(key))
    }

    fn seal_issuing(&self, name: &str, key: &IssuingKey) -> Result<(), CertificateStoreError> {
        let Some(folder) = &self.inner.folder else {
            return Ok(());
        };
        let keys = serde_json::to_vec(&Keys {
            key_der: key.key_der(),
            above: key.above().clone(),
        })
        .unwrap_or_default();
        let sealed = self
            .sealing()
            .seal(ISSUING_CONTEXT, &keys)
            .map_err(AuthorityError::from)?;
        let text = serde_json::to_vec_pretty(&SealedIssuing {
            issuing: key.issuing.clone(),
            sealed: hex::encode(sealed),
        })
        .unwrap_or_default();
        write(&folder.join(name), &text)
    }

    fn remove(&self, name: &str) -> Result<(), CertificateStoreError> {
        let Some(folder) = &self.inner.folder else {
            return Ok(());
        };
        let path = folder.join(name);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(CertificateStoreError::File { path, source })
            }
            _ => Ok(()),
        }
    }

    /// Creates a store without certificates.
    pub(crate) fn with_key(folder: Option<PathBuf>, key: KeyPair) -> CertificateStore {
        CertificateStore {
            inner: Arc::new(Inner {
                folder,
                key,
                current: watch::channel(None).0,
                issuing: Mutex::default(),
                next: Mutex::default(),
                account_keys: Default::default(),
                addresses: Mutex::default(),
                outdated: Mutex::default(),
                remotes: RemoteAnchors::default(),
                extra_names: OnceLock::new(),
            }),
        }
    }

    pub fn public_key(&self) -> Result<PublicKey, CertificateStoreError> {
        Ok(PublicKey::of(&self.inner.key)?)
    }

    fn sealing(&self) -> SealingKey {
        SealingKey::derived(&self.inner.key.serialize_der(), b"issuing key at rest")
    }

    /// Saves certificates, and then starts using them.
    pub fn install(&self, certificates: NodeCertificates) -> Result<(), CertificateStoreError> {
        // Validate them before replacing working ones.
        self.current_of(&certificates)?;
        if let Some(folder) = &self.inner.folder {
            let text = serde_json::to_vec_pretty(&certificates).unwrap_or_default();
            write(&folder.join("papers.json"), &text)?;
        }
        self.publish(certificates)
    }

    fn current_of(
        &self,
        certificates: &NodeCertificates,
    ) -> Result<Current, CertificateStoreError> {
        let key_pem = self.inner.key.serialize_pem();
        let credentials = Credentials::from_pem(&certificates.chain_pem, &key_pem)?;
        let identity = credentials.identity().map_err(tls::TlsError::from)?;
        let roots = tls::root_store(certificates.roots.iter().map(String::as_str))?;
        let foreign = certificates
            .foreign
            .iter()
            .map(|(name, pem)| {
                let store = tls::root_store([pem.as_str()])?;
                Ok((name.clone(), Arc::new(store)))
            })
            .collect::<Result<_, tls::TlsError>>()?;
        let anchors = Anchors {
            cluster: certificates.cluster.clone(),
            roots: Arc::new(roots),
            foreign,
        };
        let server = tls::server_with_remotes(anchors.clone(), self.remotes(), &credentials)?;
        Ok(Current {
            certificates: certificates.clone(),
            identity,
            credentials,
            anchors,
            server,
        })
    }

    fn publish(&self, certificates: NodeCertificates) -> Result<(), CertificateStoreError> {
        let current = self.current_of(&certificates)?;
        self.inner.current.send_replace(Some(Arc::new(current)));
        std::mem::take(&mut *self.inner.outdated.locked()).store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the node's certificates; `None` before it is in a cluster.
    pub fn papers(&self) -> Option<NodeCertificates> {
        let current = self.inner.current.borrow();
        current.as_ref().map(|current| current.certificates.clone())
    }

    /// Returns the identity in the node's certificate.
    pub fn identity(&self) -> Option<Identity> {
        let current = self.inner.current.borrow();
        current.as_ref().map(|current| current.identity.clone())
    }

    /// Installs a renewed certificate.
    pub fn renewed(&self, certified: Certified) -> Result<(), CertificateStoreError> {
        let certificates = self.papers().ok_or(CertificateStoreError::NoPapers)?;
        self.install(NodeCertificates {
            chain_pem: certified.chain_pem,
            ends_at_ms: certified.ends_at_ms,
            generation: certified.generation,
            ..certificates
        })
    }

    /// Adopts the trusted roots and node addresses of the replicated state.
    pub fn believe(&self, state: &ClusterState) -> Result<(), CertificateStoreError> {
        let addresses = state
            .nodes
            .values()
            .map(|node| (node.id, node.address.clone()))
            .collect();
        self.addresses().record(addresses);
        self.inner.remotes.set(state.remotes.peers.values());
        let Some(certificates) = self.papers() else {
            return Ok(());
        };
        let Trust {
            authority: Some(authority),
            clusters,
            ..
        } = &state.trust
        else {
            return Ok(());
        };
        let roots: Vec<String> = authority
            .roots
            .iter()
            .map(|root| root.certificate_pem.clone())
            .collect();
        let foreign: BTreeMap<Name, String> = clusters
            .iter()
            .map(|(name, cluster)| (name.clone(), cluster.root_pem.clone()))
            .collect();
        if certificates.roots == roots && certificates.foreign == foreign {
            return Ok(());
        }
        self.install(NodeCertificates {
            roots,
            foreign,
            ..certificates
        })
    }

    /// Encrypts and stores the issuing key.
    pub fn keep_issuing(&self, key: IssuingKey) -> Result<(), CertificateStoreError> {
        self.seal_issuing(ISSUING, &key)?;
        *self.inner.issuing.locked() = Some(Arc::new(key));
        Ok(())
    }

    /// Stores a new issuing key. Call this before proposing its activation.
    pub fn keep_next(&self, key: &Arc<IssuingKey>) -> Result<(), CertificateStoreError> {
        self.seal_issuing(NEXT, key)?;
        *self.inner.next.locked() = Some(key.clone());
        Ok(())
    }

    /// Returns the key that awaits activation.
    pub fn next(&self) -> Option<Arc<IssuingKey>> {
        self.inner.next.locked().clone()
    }

    /// Activates the pending key if it matches the log's record, and returns whether it did.
    pub fn promote_next(&self, issuing: &Issuing) -> Result<bool, CertificateStoreError> {
        let Some(next) = self.next().filter(|next| next.issuing == *issuing) else {
            return Ok(false);
        };
        self.seal_issuing(ISSUING, &next)?;
        self.remove(NEXT)?;
        *self.inner.issuing.locked() = Some(next);
        *self.inner.next.locked() = None;
        Ok(true)
    }

    /// Deletes the issuing keys of a node that is no longer a voter.
    pub fn forget_issuing(&self) -> Result<(), CertificateStoreError> {
        *self.inner.issuing.locked() = None;
        *self.inner.next.locked() = None;
        self.remove(ISSUING)?;
        self.remove(NEXT)
    }

    /// The issuing CA's key, if this node has it.
    pub fn issuing(&self) -> Option<Arc<IssuingKey>> {
        self.inner.issuing.locked().clone()
    }

    /// Returns the current issuing key or, if its CA has expired, the pending one that a recovery created.
    pub fn signing(&self, now_ms: u64) -> Option<Arc<IssuingKey>> {
        let good = |key: &Arc<IssuingKey>| !key.has_ended(now_ms);
        let held = self.issuing();
        match held.clone().filter(good) {
            Some(held) => Some(held),
            None => self.next().filter(good).or(held),
        }
    }

    /// Returns the TLS server configuration; `None` before the node is in a cluster.
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        let current = self.inner.current.borrow();
        current.as_ref().map(|current| current.server.clone())
    }

    /// Sets the further names that this node requests for its certificate.
    pub(crate) fn request_names(&self, names: &[String]) {
        self.inner.extra_names.get_or_init(|| names.to_vec());
    }

    pub(crate) fn extra_names(&self) -> &[String] {
        self.inner.extra_names.get().map_or(&[], Vec::as_slice)
    }

    /// This node's private key, in PEM.
    pub(crate) fn key_pem(&self) -> String {
        self.inner.key.serialize_pem()
    }

    /// Returns the trust anchors that attribute a client's chain to a cluster.
    pub(crate) fn anchors(&self) -> Option<Anchors> {
        let current = self.inner.current.borrow();
        current.as_ref().map(|current| current.anchors.clone())
    }

    pub(crate) fn addresses(&self) -> MutexGuard<'_, AddressBook> {
        self.inner.addresses.locked()
    }

    /// Returns the address that a node has announced recently, or else the one in the log.
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        self.addresses().address_of(node, Instant::now())
    }

    /// Builds the TLS configuration for connecting to `address`. If a node is known to be there, only that node is
    /// accepted.
    pub fn introduction(&self, address: &str) -> Result<TlsClientSetup, CertificateStoreError> {
        let meant = self.addresses().nodes_at(address, Instant::now());
        self.introduction_to(meant)
    }

    /// Builds a TLS configuration that accepts these nodes, or any node of the cluster if there are none.
    pub(crate) fn introduction_to(
        &self,
        meant: Vec<NodeId>,
    ) -> Result<TlsClientSetup, CertificateStoreError> {
        // Take the flag first, so that a concurrent renewal sets it.
        let outdated = self.inner.outdated.locked().clone();
        let current = self
            .inner
            .current
            .borrow()
            .clone()
            .ok_or(CertificateStoreError::NoPapers)?;
        let expect = Expect::Node(
            current.anchors.clone(),
            Arc::new(move |found| meant.is_empty() || meant.contains(&found.node)),
        );
        // An expired certificate would fail the handshake. Without one, the node can still request a renewal.
        let good = current.certificates.ends_at_ms > host_util::clock::realtime_ns() / 1_000_000;
        let config = tls::client(expect, good.then_some(&current.credentials))?;
        Ok(if good {
            config.into()
        } else {
            TlsClientSetup { config, outdated }
        })
    }

    /// The paired clusters' roots and keys.
    pub(crate) fn remotes(&self) -> RemoteAnchors {
        self.inner.remotes.clone()
    }

    /// The configuration for connecting to a node of the paired cluster with this ID.
    pub(crate) fn remote_introduction(
        &self,
        cluster: &str,
    ) -> Result<TlsClientSetup, CertificateStoreError> {
        let current = self.inner.current.borrow().clone();
        let current = current.ok_or(CertificateStoreError::NoPapers)?;
        let expect = Expect::Remote(self.remotes(), cluster.to_owned());
        Ok(tls::client(expect, Some(&current.credentials))?.into())
    }
}

fn make_private(folder: &Path) -> Result<(), CertificateStoreError> {
    use std::os::unix::fs::DirBuilderExt;
    let made = std::fs::DirBuilder::new()
        .mode(0o700)
        .recursive(true)
        .create(folder);
    made.map_err(|source| CertificateStoreError::File {
        path: folder.to_owned(),
        source,
    })
}

fn read(path: &Path) -> Result<Option<String>, CertificateStoreError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(CertificateStoreError::File {
            path: path.to_owned(),
            source,
        }),
    }
}

fn read_json<T: serde::de::DeserializeOwned>(
    path: &Path,
) -> Result<Option<T>, CertificateStoreError> {
    read(path)?
        .map(|text| {
            serde_json::from_str(&text).map_err(|error| CertificateStoreError::Damaged {
                path: path.to_owned(),
                // Report only the position, because the file may hold an encrypted key.
                why: format!("line {}, column {}", error.line(), error.column()),
            })
        })
        .transpose()
}

/// Atomically writes a file that only its owner can read.
fn write(path: &Path, content: &[u8]) -> Result<(), CertificateStoreError> {
    atomic_file::write(path, content, atomic_file::PRIVATE).map_err(|source| {
        CertificateStoreError::File {
            path: path.to_owned(),
            source,
        }
    })
}
