//! The versions of private files, on which the cache of owner records depends.

use bytes::Bytes;
use storage_disk::dialer::Dialer;
use storage_disk::store::files::PrivatePath;
use storage_disk::store::{Store, VolumeRef};

use crate::common::{BROKER_UID, CLUSTER};

#[tokio::test]
async fn only_a_replaced_file_gets_a_new_version() {
    let root = tempfile::tempdir().unwrap();
    let config = nfs_server::Config::new("127.0.0.1:0".parse().unwrap(), root.path());
    let server = nfs_server::start(config).await.unwrap();
    let volume = VolumeRef::parse(&server.url(), "", CLUSTER, BROKER_UID).unwrap();
    let store = Store::new(Dialer::default());
    store.adopt(&volume, "u").await.unwrap();
    let path = |name: &str| PrivatePath::parse(&format!(".baton-vms{name}")).unwrap();
    let (directory, draft) = (path(""), path("/new"));
    let mut listings = Vec::new();
    for file in ["/a", "/b", "/a"].map(path) {
        let chunks = futures::stream::iter([(0, Bytes::from_static(b"same"))]);
        store.write_file(&volume, &draft, chunks).await.unwrap();
        store.rename_file(&volume, &draft, &file).await.unwrap();
        listings.push(store.list_versions(&volume, &directory).await.unwrap());
    }
    assert_ne!(listings[1][0], listings[2][0]);
    assert_eq!(listings[1][1], listings[2][1]);
}
