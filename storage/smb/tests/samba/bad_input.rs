//! The messages for wrong settings and unsuitable servers.

use smb_store::{SmbConfig, SmbSecret};

use crate::support::*;

#[test]
fn wrong_settings_are_named() {
    let lines = ["[closed]", "path = /tmp", "valid users = root"];
    with_samba(&lines, async |samba| {
        let good = config(samba);
        let attempt = |change: fn(&mut SmbConfig)| {
            let mut config = good.clone();
            change(&mut config);
            connect_with(config)
        };
        attempt(|it| it.user = "ANY\\baton".into()).await.unwrap();
        let result = attempt(|it| it.secret = SmbSecret::Password("other".into())).await;
        assert_fails!(result, Rejected, "password is wrong");
        let result = attempt(|it| it.user = "stranger".into()).await;
        assert_fails!(result, Rejected, "user is unknown");
        assert_fails!(attempt(|it| it.user.clear()).await, Invalid, "needs a user");
        let result = attempt(|it| it.secret = SmbSecret::Keytab(b"text".into())).await;
        assert_fails!(result, Invalid, "not a keytab");
        let result = attempt(|it| it.share = "absent".into()).await;
        assert_fails!(result, Unavailable, "does not exist");
        let result = attempt(|it| it.share = "closed".into()).await;
        assert_fails!(result, Unavailable, "no permission");
        let result = attempt(|it| it.directory = "../x".into()).await;
        assert_fails!(result, Invalid, "not a valid path");

        std::fs::create_dir(samba.path().join("roots")).unwrap();
        let session = attempt(|it| it.directory = "roots".into()).await.unwrap();
        let result = create_disk(&*session, DISK, 1).await;
        assert_fails!(result, Unavailable, "no permission");

        samba.disable_account();
        assert_fails!(attempt(|_| ()).await, Rejected, "disabled");
        samba.stop();
        assert_fails!(attempt(|_| ()).await, Unavailable, "cannot reach");
    });
}

#[test]
fn a_read_only_share_can_only_be_read() {
    with_samba(&["read only = yes"], async |samba| {
        std::fs::write(samba.path().join(DISK), block(1)).unwrap();
        let session = connect(samba).await;
        let mut file = session.open(DISK, true).await.unwrap();
        assert_eq!(file.read(0, 4096).await.unwrap(), block(1));
        assert_fails!(file.lock(1).await, ReadOnly, "read-only");
        // The next attempt needs a new session, which would see a share that has become writable.
        assert_fails!(file.read(0, 4096).await, Lost, "read-only");
        let session = connect(samba).await;
        assert_fails!(create_disk(&*session, "a", 1).await, ReadOnly, "read-only");
        let lines = session.describe().await.unwrap().join("\n");
        assert!(lines.contains("WARNING: the SMB share is read-only"));
    });
}

#[test]
fn a_full_share_keeps_the_session_and_lets_disks_be_removed() {
    with_samba(&[], async |samba| {
        mount(samba, "tmpfs", "size=1m,mode=777");
        let session = connect(samba).await;
        let mut file = new_locked(&*session, DISK).await;
        assert_fails!(file.write(0, pattern(2 * MIB)).await, Full, "full");
        file.unlock().await.unwrap();
        file.lock(2).await.unwrap();
        file.remove().await.unwrap();
        assert!(session.space().await.unwrap().free_bytes > MIB / 2);
        unmount(samba);
    });
}

#[test]
fn guest_access_is_refused() {
    let lines = [
        "map to guest = bad user",
        "guest ok = yes",
        "guest only = yes",
    ];
    with_samba(&lines, async |samba| {
        let config = SmbConfig {
            user: "stranger".into(),
            ..config(samba)
        };
        assert_fails!(connect_with(config).await, Rejected, "only guest access");
    });
}

#[test]
fn a_share_is_public_if_a_guest_can_read_its_files() {
    for (lines, expected) in [(&["guest ok = yes"][..], true), (&[], false)] {
        with_samba(lines, async |samba| {
            let session = connect(samba).await;
            create_disk(&*session, DISK, 1).await.unwrap();
            let is_public = session.is_public(DISK).await.unwrap();
            assert_eq!(is_public, expected, "{lines:?}");
        });
    }
}

#[test]
fn ntfs_gets_a_warning() {
    let features_of_windows = format!("share:fake_fscaps = {}", 0xC0_0080);
    with_samba(&[&features_of_windows], async |samba| {
        let report = connect(samba).await.describe().await.unwrap().concat();
        assert!(report.contains("WARNING: the share is on NTFS"), "{report}");
        assert_eq!(count_files(samba.path().join(".baton-drafts")), 0);
    });
}

#[test]
fn a_file_at_a_limit_stays_readable_and_names_the_cause() {
    with_samba(&[], async |samba| {
        let session = connect(samba).await;
        let file = new_locked(&*session, DISK).await;
        file.write(0, block(1)).await.unwrap();
        samba.set_fault("pwrite", &samba.path().join(DISK), 0xC000_0427);
        assert_fails!(file.write(0, block(2)).await, Unavailable, "a limit");
        assert_eq!(file.read(0, 4096).await.unwrap(), block(1));
        samba.set_fault("fsync", &samba.path().join(DISK), 0xC000_0427);
        assert_fails!(file.flush().await, Lost, "a limit");
    });
}

#[test]
fn a_compound_that_also_fails_in_parts_leaves_the_file_closed() {
    with_samba(&[], async |samba| {
        let (session, name) = (connect(samba).await, ".baton-shared");
        session.write_shared(name, 0, block(1)).await.unwrap();
        samba.set_fault("pwrite", &samba.path().join(name), 0xC000_00E5);
        let written = session.write_shared(name, 0, block(2)).await;
        assert_fails!(written, Unavailable, "INTERNAL_ERROR");
        // The server would refuse to replace an open file.
        put(&*session, name, block(3), true).await.unwrap();
    });
}

#[test]
fn old_protocols_are_refused() {
    with_samba(&["server max protocol = SMB2_10"], async |samba| {
        assert_fails!(connect_with(config(samba)).await, Invalid, "only SMB 2");
    });
    let lines = ["server min protocol = NT1", "server max protocol = NT1"];
    with_samba(&lines, async |samba| {
        assert_fails!(connect_with(config(samba)).await, Unavailable, "only SMB 1");
    });
}

#[test]
fn encryption_is_never_silently_dropped() {
    with_samba(&["server smb encrypt = off"], async |samba| {
        let config = SmbConfig {
            encrypts: Some(true),
            ..config(samba)
        };
        assert_fails!(connect_with(config).await, Invalid, "encryption");
    });
}

#[test]
fn a_dfs_referral_names_its_target() {
    let proxy = r"msdfs proxy = \files.test\real";
    with_samba(&["msdfs root = yes", "[proxy]", proxy], async |samba| {
        std::os::unix::fs::symlink(r"msdfs:files.test\real", samba.path().join("link")).unwrap();
        for (share, directory) in [("vms", "link/volume"), ("proxy", "")] {
            let config = SmbConfig {
                share: share.into(),
                directory: directory.into(),
                ..config(samba)
            };
            let result = connect_with(config).await;
            assert_fails!(result, Invalid, r"DFS referral to \\files.test\real");
        }
        create_disk(&*connect(samba).await, DISK, 1).await.unwrap();
    });
}
