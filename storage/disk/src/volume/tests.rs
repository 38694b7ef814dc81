use super::*;

#[test]
fn address_round_trips() {
    for text in [
        "nfs://10.0.0.1/export",
        "nfs://nas.example:12049/srv/vm",
        "nfs://nas:2049/srv?mountport=20048",
        "nfs://nas:2049/srv?mountport=20048&tls=require",
        "nfs://nas/srv?tls=off",
        "nfs://nas/srv?tls=require&root=0100070a",
        "nfs://[::1]:2049/srv",
        "dir:/var/lib/vm",
        "dev:/dev/sdb",
        "dev:/dev/sdb?fence=scsi-pr",
        "dev:/dev/sdb?id=naa.6001405&fence=scsi-pr",
        "lun:/dev/mapper/mpatha?id=naa.6001405",
        "lun:/var/lib/lun.img",
        "dev:/dev/disk/by-id/wwn-0x6001405?id=naa.6001405",
    ] {
        assert_eq!(text.parse::<VolumeAddress>().unwrap().to_string(), text);
    }
}

#[test]
fn mount_port_defaults_to_explicit_nfs_port() {
    let port = |text: &str| match text.parse::<VolumeAddress>().unwrap() {
        VolumeAddress::Nfs(url) => (url.nfs_port(), url.mount_port()),
        other => panic!("{other} is not NFS"),
    };
    assert_eq!(port("nfs://h/e"), (2049, None));
    assert_eq!(port("nfs://h:7/e"), (7, Some(7)));
    assert_eq!(port("nfs://h:7/e?mountport=8"), (7, Some(8)));
}

#[test]
fn malformed_address_gives_a_reason() {
    for (text, reason) in [
        ("", "must begin with `nfs://`"),
        ("http://x/y", "must begin with `nfs://`"),
        ("nfs://host", "export path after the host is missing"),
        ("nfs:///export", "the host is missing"),
        ("nfs://h:0/e", "not a port"),
        ("nfs://h:99999/e", "not a port"),
        ("nfs://h/e?soft", "not an option"),
        ("nfs://h/e?tls=maybe", "neither `require` nor `off`"),
        ("nfs://h/e?tls=require&tls=off", "twice"),
        ("nfs://h/e?root=", "must be a file handle"),
        ("nfs://h/e?root=012", "must be a file handle"),
        ("nfs://h/e?root=zz", "must be a file handle"),
        ("nfs://h/e/../f", "`..`"),
        ("nfs://h st/e", "not a host name"),
        ("nfs://[::1/e", "not closed"),
        ("dir:relative", "begin with `/`"),
        ("dir:/a/../b", "`..`"),
        ("dir:/a\0b", "control"),
        ("lun:sdb", "begin with `/`"),
        ("lun:/dev/sdb?fence=scsi-pr", "not a device identifier"),
        ("dev:/srv/disk", "`/dev/`"),
        ("dev:/dev/../etc/passwd", "`..`"),
        ("dev:/dev/sdb?id=a b", "not a device identifier"),
        ("dev:/dev/sdb?root=1", "not a device identifier"),
    ] {
        let error = text.parse::<VolumeAddress>().unwrap_err().to_string();
        assert!(error.contains(reason), "{text:?}: {error}");
        assert!(error.contains("nfs://HOST"), "says what to write: {error}");
    }
}

#[test]
fn device_id_round_trips() {
    for text in [
        "naa.6001405",
        " t10.ATA   A DISK  ",
        "a_ _b",
        &"x/".repeat(300),
    ] {
        let id = device_id(text);
        assert_eq!(device_id(&id), id);
        let url = format!("dev:/dev/sdb?id={id}");
        assert_eq!(url.parse::<VolumeAddress>().unwrap().to_string(), url);
    }
}

#[test]
fn disk_path_rejects_escapes_and_reserved_names() {
    for text in [
        "",
        "/etc/passwd",
        "../x",
        "a/../../x",
        "a//b",
        "./a",
        "a/.",
        ".baton-volume.json",
        "vms/.baton-x",
        "a\nb",
        "1/2/3/4/5/6/7/8/9",
    ] {
        assert!(text.parse::<DiskPath>().is_err(), "{text:?}");
    }
    let path: DiskPath = "vms/web1.raw".parse().unwrap();
    assert_eq!(path.parts(), (vec!["vms"], "web1.raw"));
}

#[test]
fn identity_round_trips_and_may_be_empty() {
    let identity = Identity {
        cluster_id: "c1".into(),
        volume_uuid: "u1".into(),
    };
    assert_eq!(
        Identity::from_json(&identity.to_json()).unwrap(),
        Some(identity)
    );
    assert_eq!(Identity::from_json(b"").unwrap(), None);
    assert!(Identity::from_json(b"{\"x\":").is_err());
}

#[test]
fn an_address_keeps_its_text_and_its_kind() {
    for (text, kind) in [
        ("nfs://nas/srv?tls=off", VolumeKind::Nfs),
        ("smb://[::1]:1445/My%20VMs/a?kdc=b", VolumeKind::Smb),
        ("rbd:vms/a?mon=b,c", VolumeKind::Rbd),
        ("lun:/dev/sdb?id=1", VolumeKind::Lun),
        ("dev:/dev/sdb?fence=scsi-pr", VolumeKind::ReservedDevice),
        ("dev:/dev/lun:0?id=1", VolumeKind::Device),
        ("dir:/srv", VolumeKind::Directory),
    ] {
        let address: VolumeAddress = text.parse().unwrap();
        assert_eq!(address.to_string(), text);
        assert_eq!([address.kind(), VolumeKind::of(text)], [kind; 2], "{text}");
        let is_lun = address.clone().into_lun().is_some();
        assert_eq!(is_lun, kind.has_lun_server(), "{text}");
        let is_session = address.into_session().is_some();
        assert_eq!(is_session, kind.has_account(), "{text}");
    }
}
