//! Tests creating, listing, renaming and removing entries, and stale handles.

use std::collections::BTreeSet;

use super::*;
use futures::future::join_all;
use nfs3_types::nfs3::{createhow3, createverf3, sattr3};

async fn create(
    client: &NfsClient,
    whom: Credential,
    name: &str,
    how: createhow3,
) -> (Status, Option<FileHandle>) {
    let arguments = nfs3::CREATE3args {
        where_: entry(client.root(), name),
        how,
    };
    let (status, mut reply) = call(client, whom, NFS_PROGRAM::NFSPROC3_CREATE, &arguments).await;
    if status != Status::NFS3_OK {
        return (status, None);
    }
    assert!(reply.bool().unwrap(), "the reply carries the handle");
    (
        status,
        Some(storage_disk::nfs::client::file_handle(&mut reply).unwrap()),
    )
}

#[tokio::test]
async fn only_one_concurrent_create_succeeds() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    for round in 0..10 {
        let name = format!("disk{round}");
        let racing = (0..16).map(|_| {
            create(
                &client,
                user(7, 7),
                &name,
                createhow3::GUARDED(sattr3::default()),
            )
        });
        let results = join_all(racing).await;
        let won = results
            .iter()
            .filter(|(status, _)| *status == Status::NFS3_OK)
            .count();
        let lost = results
            .iter()
            .filter(|(status, _)| *status == Status::NFS3ERR_EXIST)
            .count();
        assert_eq!((won, lost), (1, 15));
    }
    let own = std::fs::read_dir(root.path().join(".baton-nfs")).unwrap();
    let left: Vec<_> = own.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left.len(), 2, "no temporary file stays: {left:?}");
}

#[tokio::test]
async fn exclusive_create_is_idempotent_by_verifier() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let me = user(7, 7);
    let with = |verifier| createhow3::EXCLUSIVE(createverf3([verifier; 8]));
    let first = create(&client, me, "lock", with(1)).await;
    assert_eq!(first.0, Status::NFS3_OK);
    assert_eq!(create(&client, me, "lock", with(1)).await, first);
    assert_eq!(
        create(&client, me, "lock", with(2)).await.0,
        Status::NFS3ERR_EXIST
    );
    server.shutdown().await;
    let server = serve(&root).await;
    let client = connect(&server).await;
    assert_eq!(create(&client, me, "lock", with(1)).await, first);
}

#[tokio::test]
async fn unchecked_create_truncates_if_permitted() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let me = user(7, 7);
    let sized = |size| sattr3 {
        mode: nfs3::Nfs3Option::Some(0o600),
        size: nfs3::Nfs3Option::Some(size),
        ..sattr3::default()
    };
    let (_, first) = create(&client, me, "file", createhow3::UNCHECKED(sized(100))).await;
    let (_, again) = create(&client, me, "file", createhow3::UNCHECKED(sized(10))).await;
    assert_eq!(first, again);
    assert_eq!(
        client
            .getattr(me, &first.unwrap())
            .await
            .unwrap()
            .size_bytes,
        10
    );
    let (status, _) = create(&client, user(8, 8), "file", createhow3::UNCHECKED(sized(0))).await;
    assert_eq!(status, Status::NFS3ERR_ACCES);
}

async fn list(client: &NfsClient, directory: &FileHandle, bytes_max: u32) -> Vec<String> {
    let mut names = Vec::new();
    let mut cookie = 0;
    loop {
        let arguments = nfs3::READDIRPLUS3args {
            dir: wire_handle(directory),
            cookie,
            cookieverf: nfs3::cookieverf3::default(),
            dircount: bytes_max,
            maxcount: bytes_max,
        };
        let (status, reply) = call(
            client,
            user(7, 7),
            NFS_PROGRAM::NFSPROC3_READDIRPLUS,
            &arguments,
        )
        .await;
        assert_eq!(status, Status::NFS3_OK);
        assert!(reply.0.len() <= bytes_max as usize);
        let mut bytes: &[u8] = &reply.0;
        let (page, _): (nfs3::READDIRPLUS3resok<'static>, _) =
            nfs3_types::xdr_codec::Unpack::unpack(&mut bytes).unwrap();
        for entry in page.reply.entries.into_inner() {
            cookie = entry.cookie;
            names.push(String::from_utf8(entry.name.0.to_vec()).unwrap());
        }
        if page.reply.eof {
            return names;
        }
    }
}

#[tokio::test]
async fn paged_listing_is_complete_and_hides_state() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let mut expected = BTreeSet::from([".".to_owned(), "..".to_owned()]);
    for number in 0..40 {
        let name = format!("file-with-a-longer-name-{number}");
        client
            .create(user(7, 7), client.root(), &name, mode(0o600))
            .await
            .unwrap();
        expected.insert(name);
    }
    // Among entries added outside the server, files are visible and symbolic links are not.
    std::fs::write(root.path().join("put"), b"there").unwrap();
    std::os::unix::fs::symlink("/etc/passwd", root.path().join("link")).unwrap();
    expected.insert("put".to_owned());
    for bytes_max in [600, 2000, 1 << 20] {
        let names = list(&client, client.root(), bytes_max).await;
        assert_eq!(names.len(), expected.len());
        assert_eq!(names.into_iter().collect::<BTreeSet<_>>(), expected);
    }
    for name in [".baton-nfs", "link"] {
        assert!(
            client
                .lookup(user(7, 7), client.root(), name)
                .await
                .is_err(),
            "{name}"
        );
    }
    assert!(
        client
            .lookup(user(7, 7), client.root(), "put")
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn unsafe_names_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let long = "x".repeat(256);
    for name in ["", ".", "..", "a/b", "/etc", "nul\0", ".baton-nfs", &long] {
        let made = client
            .create(user(7, 7), client.root(), name, mode(0o600))
            .await;
        assert!(made.is_err(), "{name:?}");
        assert!(
            client
                .remove(user(7, 7), client.root(), name)
                .await
                .is_err(),
            "{name:?}"
        );
    }
    assert_eq!(
        client
            .lookup(user(7, 7), client.root(), "..")
            .await
            .unwrap(),
        *client.root()
    );
}

#[tokio::test]
async fn handle_stays_stale_after_inode_reuse() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let me = user(7, 7);
    let gone = client
        .create(me, client.root(), "a", mode(0o600))
        .await
        .unwrap();
    client
        .write(me, &gone, 0, &Bytes::from_static(b"x"), Stable::UNSTABLE)
        .await
        .unwrap();
    client.remove(me, client.root(), "a").await.unwrap();
    for number in 0..5 {
        client
            .create(me, client.root(), &number.to_string(), mode(0o600))
            .await
            .unwrap();
        let stale = client.getattr(me, &gone).await.unwrap_err();
        assert_eq!(stale.status(), Some(Status::NFS3ERR_STALE));
        let stale = client
            .write(me, &gone, 0, &Bytes::from_static(b"y"), Stable::UNSTABLE)
            .await;
        assert_eq!(stale.unwrap_err().status(), Some(Status::NFS3ERR_STALE));
    }
    server.shutdown().await;
    let server = serve(&root).await;
    let client = connect(&server).await;
    let stale = client.getattr(me, &gone).await.unwrap_err();
    assert_eq!(stale.status(), Some(Status::NFS3ERR_STALE));
    let foreign = FileHandle(Bytes::from_static(&[9; 32]));
    assert_eq!(
        client.getattr(me, &foreign).await.unwrap_err().status(),
        Some(Status::NFS3ERR_STALE)
    );
    let short = FileHandle(Bytes::from_static(&[9; 7]));
    assert_eq!(
        client.getattr(me, &short).await.unwrap_err().status(),
        Some(Status::NFS3ERR_BADHANDLE)
    );
}

#[tokio::test]
async fn rename_keeps_handle_and_replaces_target() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let me = user(7, 7);
    let rename = |from: FileHandle, name: &'static str, to: FileHandle, new: &'static str, whom| {
        let client = &client;
        async move {
            let arguments = nfs3::RENAME3args {
                from: entry(&from, name),
                to: entry(&to, new),
            };
            call(client, whom, NFS_PROGRAM::NFSPROC3_RENAME, &arguments)
                .await
                .0
        }
    };
    let top = client.root().clone();
    let directory = client.mkdir(me, &top, "d", 0o755).await.unwrap();
    let file = client.create(me, &top, "a", mode(0o600)).await.unwrap();
    let replaced = client
        .create(me, &directory, "b", mode(0o600))
        .await
        .unwrap();
    let stranger = user(8, 8);
    let status = rename(top.clone(), "a", top.clone(), "c", stranger).await;
    assert_eq!(status, Status::NFS3ERR_PERM, "the root is sticky");
    let status = rename(top.clone(), "a", directory.clone(), "b", me).await;
    assert_eq!(status, Status::NFS3_OK);
    assert_eq!(client.lookup(me, &directory, "b").await.unwrap(), file);
    assert!(client.lookup(me, &top, "a").await.is_err());
    assert!(client.getattr(me, &replaced).await.is_err());
    client
        .write(me, &file, 0, &Bytes::from_static(b"x"), Stable::FILE_SYNC)
        .await
        .unwrap();

    let full = nfs3::RMDIR3args {
        object: entry(&top, "d"),
    };
    let rmdir = NFS_PROGRAM::NFSPROC3_RMDIR;
    assert_eq!(
        call(&client, me, rmdir, &full).await.0,
        Status::NFS3ERR_NOTEMPTY
    );
    let as_file = client.remove(me, &top, "d").await.unwrap_err();
    assert_eq!(as_file.status(), Some(Status::NFS3ERR_ISDIR));
    let into_itself = rename(top.clone(), "d", directory.clone(), "e", me).await;
    assert_eq!(into_itself, Status::NFS3ERR_INVAL);
    client.remove(me, &directory, "b").await.unwrap();
    assert_eq!(call(&client, me, rmdir, &full).await.0, Status::NFS3_OK);
    assert!(client.getattr(me, &directory).await.is_err());
    server.shutdown().await;
}

#[tokio::test]
async fn hard_links_survive_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let me = user(7, 7);
    let top = client.root().clone();
    let file = client.create(me, &top, "a", mode(0o640)).await.unwrap();
    let directory = client.mkdir(me, &top, "d", 0o755).await.unwrap();
    let status = |done: Result<(), NfsError>| done.err().and_then(|error| error.status());
    let stranger = client.link(user(8, 8), &file, &top, "b").await;
    assert_eq!(status(stranger), Some(Status::NFS3ERR_PERM));
    client.link(me, &file, &directory, "b").await.unwrap();
    let taken = client.link(me, &file, &directory, "b").await;
    assert_eq!(status(taken), Some(Status::NFS3ERR_EXIST));
    let of_directory = client.link(me, &directory, &top, "e").await;
    assert_eq!(status(of_directory), Some(Status::NFS3ERR_INVAL));
    server.shutdown().await;

    let server = serve(&root).await;
    let client = connect(&server).await;
    let kept = client.getattr(me, &file).await.unwrap();
    assert_eq!((kept.uid, kept.mode), (7, 0o640));
    for (place, name) in [(&top, "a"), (&directory, "b")] {
        assert_eq!(client.lookup(me, place, name).await.unwrap(), file);
    }
    client.rename(me, &top, "a", "c").await.unwrap();
    client.remove(me, &top, "c").await.unwrap();
    let data = Bytes::from_static(b"x");
    let written = client.write(me, &file, 0, &data, Stable::FILE_SYNC).await;
    written.unwrap();
    client.remove(me, &directory, "b").await.unwrap();
    let gone = client.getattr(me, &file).await.unwrap_err();
    assert_eq!(gone.status(), Some(Status::NFS3ERR_STALE));
}

#[tokio::test]
async fn directory_mode_is_enforced() {
    let root = tempfile::tempdir().unwrap();
    let server = serve(&root).await;
    let client = connect(&server).await;
    let (me, other) = (user(7, 7), user(8, 8));
    let directory = client.mkdir(me, client.root(), "d", 0o701).await.unwrap();
    client
        .create(me, &directory, "a", mode(0o600))
        .await
        .unwrap();
    client.lookup(other, &directory, "a").await.unwrap();
    let acces = Some(Status::NFS3ERR_ACCES);
    let made = client
        .create(other, &directory, "b", mode(0o600))
        .await
        .unwrap_err();
    assert_eq!(made.status(), acces);
    let removed = client.remove(other, &directory, "a").await.unwrap_err();
    assert_eq!(removed.status(), acces);
    let arguments = nfs3::READDIR3args {
        dir: wire_handle(&directory),
        cookie: 0,
        cookieverf: nfs3::cookieverf3::default(),
        count: 4096,
    };
    let listed = call(&client, other, NFS_PROGRAM::NFSPROC3_READDIR, &arguments)
        .await
        .0;
    assert_eq!(listed, Status::NFS3ERR_ACCES);
    client.setattr(me, &directory, mode(0o700)).await.unwrap();
    assert_eq!(
        client
            .lookup(other, &directory, "a")
            .await
            .unwrap_err()
            .status(),
        acces
    );
}
