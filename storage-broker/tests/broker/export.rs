//! Tests the `storage-broker export` process with third-party NBD clients, and its fencing.

mod fixture;

use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::Value;

use fixture::{Exporter, MIB, Storage, run, succeed, without};

/// The size of the test image, which has data, holes and written zeroes.
const IMAGE_BYTES: u64 = 24 * MIB;

fn image(path: &Path) {
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::create(path).unwrap();
    file.set_len(IMAGE_BYTES).unwrap();
    let data: Vec<u8> = (0..4 * MIB).map(|at| (at * at / 7 + at) as u8).collect();
    file.write_all_at(&data, 0).unwrap();
    file.write_all_at(&data, 9 * MIB + 512).unwrap();
    file.write_all_at(&vec![0; MIB as usize], 16 * MIB).unwrap();
    file.write_all_at(b"end", IMAGE_BYTES - 3).unwrap();
}

/// Copies the test image out with `qemu-img` and `nbdcopy`, and fails to change it.
async fn copy_out(exporter: &Exporter, original: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let copy = directory.path().join("copy.raw");
    let (uri, to) = (exporter.uri.as_str(), copy.to_str().unwrap());
    let info = succeed("qemu-img", &["info", "--output=json", uri]).await;
    let info: Value = serde_json::from_str(&info).unwrap();
    assert_eq!(info["virtual-size"], IMAGE_BYTES);

    // A write would bypass the disk's snapshots, which may have no files yet.
    let write = run("qemu-io", &["-f", "raw", "-c", "write 0 4k", uri]).await;
    assert!(write.is_err(), "{write:?}");

    let expected = std::fs::read(original).unwrap();
    succeed("nbdcopy", &[uri, to]).await;
    assert!(std::fs::read(to).unwrap() == expected);
    succeed("qemu-img", &["convert", "-f", "raw", "-O", "raw", uri, to]).await;
    assert!(std::fs::read(to).unwrap() == expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nbd_tools_copy_a_directory_disk() {
    if without("nbd_tools_copy_a_directory_disk") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let disk = directory.path().join("d.raw");
    image(&disk);
    let volume = format!("dir:{}", directory.path().display());
    let exporter = Exporter::start(&volume, "d.raw", 1, &[]).await;
    copy_out(&exporter, &disk).await;

    let info = succeed("nbdinfo", &["--json", &exporter.uri]).await;
    let info: Value = serde_json::from_str(&info).unwrap();
    let export = &info["exports"][0];
    assert_eq!(export["export-size"], IMAGE_BYTES);
    assert_eq!(export["can_multi_conn"], true);
    let map = succeed("nbdinfo", &["--map", "--json", &exporter.uri]).await;
    let map: Value = serde_json::from_str(&map).unwrap();
    let holes = map
        .as_array()
        .unwrap()
        .iter()
        .filter(|part| part["type"] == 3);
    let zeroes: u64 = holes.map(|part| part["length"].as_u64().unwrap()).sum();
    assert!(zeroes >= 10 * MIB, "the holes are reported: {map}");
    let map = succeed(
        "qemu-img",
        &["map", "--output=json", "-f", "raw", &exporter.uri],
    )
    .await;
    let map: Value = serde_json::from_str(&map).unwrap();
    let last = map.as_array().unwrap().last().unwrap();
    let end = last["start"].as_u64().unwrap() + last["length"].as_u64().unwrap();
    assert_eq!(end, IMAGE_BYTES);
    exporter.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nbd_tools_copy_a_fenced_disk() {
    if without("nbd_tools_copy_a_fenced_disk") {
        return;
    }
    let mut storage = Storage::start().await;
    storage.create("vms/d.raw", IMAGE_BYTES, 3).await;
    let disk = storage.root.path().join("vms/d.raw");
    image(&disk);
    for options in [&[][..], &["--read-only"]] {
        let exporter = Exporter::start(&storage.url, "vms/d.raw", 3, options).await;
        copy_out(&exporter, &disk).await;
        exporter.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_ends_when_the_token_changes() {
    let mut storage = Storage::start().await;
    storage.create("vms/d.raw", MIB, 3).await;
    std::fs::write(storage.root.path().join("vms/d.raw"), [1; MIB as usize]).unwrap();
    let exporter = Exporter::start(&storage.url, "vms/d.raw", 3, &[]).await;
    let disk = exporter.connect().await;
    disk.read(0, 4096).await.unwrap();
    storage.claim("vms/d.raw", 4).await;
    let refused = disk.read(0, 4096).await;
    assert!(
        matches!(refused, Err(nbd::NbdError::Lost { .. })),
        "{refused:?}"
    );
    let said = exporter.ended().await.unwrap_err();
    assert!(
        said.contains("no longer accepts fencing token t3"),
        "{said}"
    );

    let owner = ["--uid", "50000"];
    let said = Exporter::try_start(&storage.url, "vms/d.raw", 4, &owner).await;
    let said = said.unwrap_err();
    assert!(
        said.contains("user 50000 owns the volume's files"),
        "{said}"
    );
    let late = Exporter::try_start(&storage.url, "vms/d.raw", 3, &[]).await;
    let said = late.unwrap_err();
    assert!(
        said.contains("`vms/d.raw` has fencing token t4, not t3"),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_directory_export_detects_a_claim() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = Storage::of(format!("dir:{}", directory.path().display())).await;
    storage.create("d.raw", MIB, 3).await;
    let exporter = Exporter::start(&storage.url, "d.raw", 3, &[]).await;
    storage.claim("d.raw", 4).await;
    let said = exporter.ended().await.unwrap_err();
    assert!(
        said.contains("`d.raw` has fencing token t4, not t3"),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_wait_during_a_storage_outage() {
    let mut storage = Storage::start().await;
    storage.create("vms/d.raw", MIB, 3).await;
    std::fs::write(storage.root.path().join("vms/d.raw"), [1; MIB as usize]).unwrap();
    let exporter = Exporter::start(&storage.url, "vms/d.raw", 3, &[]).await;
    let disk = exporter.connect().await;
    storage.go_away().await;
    let mut read = std::pin::pin!(disk.read(0, 4096));
    let early = tokio::time::timeout(Duration::from_millis(200), &mut read).await;
    assert!(early.is_err(), "{early:?}");
    storage.come_back().await;
    assert_eq!(read.await.unwrap(), vec![1; 4096]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_clients_need_a_certificate() {
    if without("tcp_clients_need_a_certificate") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(at("d.raw"), vec![5; MIB as usize]).unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    std::fs::write(at("ca-cert.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::new(params, key);
    for who in ["server", "client"] {
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap().pem();
        std::fs::write(at(&format!("{who}-cert.pem")), certificate).unwrap();
        std::fs::write(at(&format!("{who}-key.pem")), key.serialize_pem()).unwrap();
    }
    let volume = format!("dir:{}", directory.path().display());
    let (certificate, key, authority) = (
        at("server-cert.pem"),
        at("server-key.pem"),
        at("ca-cert.pem"),
    );
    let tls = [
        "--listen",
        "127.0.0.1:0",
        "--tls-cert",
        &certificate,
        "--tls-key",
        &key,
        "--tls-client-ca",
        &authority,
    ];
    let exporter = Exporter::try_start_at(&volume, "d.raw", 1, &tls)
        .await
        .unwrap();
    let directory = directory.path().display();
    let known = format!("{}?tls-certificates={directory}", exporter.uri);
    assert_eq!(
        succeed("nbdinfo", &["--size", &known]).await.trim(),
        MIB.to_string()
    );
    succeed("nbdcopy", &[&known, &at("copy.raw")]).await;
    assert!(std::fs::read(at("copy.raw")).unwrap() == vec![5; MIB as usize]);

    let address = exporter.uri.trim_start_matches("nbds://");
    let (host, port) = address.trim_end_matches('/').split_once(':').unwrap();
    let object = format!("tls-creds-x509,id=tls,dir={directory},endpoint=client");
    let options = format!("driver=nbd,host={host},port={port},tls-creds=tls");
    let info = ["info", "--object", &object, "--image-opts", &options];
    succeed("qemu-img", &info).await;

    let plain = run("nbdinfo", &["--size", &exporter.uri.replace("nbds", "nbd")]).await;
    assert!(plain.is_err(), "{plain:?}");
    std::fs::remove_file(at("client-cert.pem")).unwrap();
    let stranger = run("nbdinfo", &["--size", &known]).await;
    assert!(stranger.is_err(), "{stranger:?}");
}

#[tokio::test]
async fn qcow2_import_follows_only_safe_backing_files() {
    if without("qcow2_import_follows_only_safe_backing_files") {
        return;
    }
    let mut storage = Storage::start().await;
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name).display().to_string();
    let (raw, base, top) = (at("base.raw"), at("base.qcow2"), at("top.qcow2"));
    image(raw.as_ref());
    // Compressed, like distributed images.
    let convert = ["convert", "-c", "-f", "raw", "-O", "qcow2", &raw, &base];
    succeed("qemu-img", &convert).await;
    let based_on = async |base: &str, top: &str| {
        let create = [
            "create", "-q", "-u", "-f", "qcow2", "-F", "qcow2", "-b", base, top, "24M",
        ];
        succeed("qemu-img", &create).await;
    };
    based_on("base.qcow2", &top).await;
    succeed("qemu-io", &["-f", "qcow2", "-c", "write -P 5 1M 1M", &top]).await;
    storage
        .create_from("d.raw", IMAGE_BYTES + MIB, top.as_ref())
        .await
        .unwrap();
    let mut expected = std::fs::read(&raw).unwrap();
    expected[MIB as usize..2 * MIB as usize].fill(5);
    expected.resize((IMAGE_BYTES + MIB) as usize, 0);
    assert!(std::fs::read(storage.root.path().join("d.raw")).unwrap() == expected);

    let elsewhere = tempfile::tempdir().unwrap();
    let away = elsewhere.path().join("away.qcow2").display().to_string();
    std::fs::copy(&base, &away).unwrap();
    let (round, there, cut) = (at("round.qcow2"), at("there.qcow2"), at("cut.qcow2"));
    based_on(&away, &there).await;
    based_on("round.qcow2", &round).await;
    std::fs::write(&cut, &std::fs::read(&base).unwrap()[..100]).unwrap();
    let large = at("large.qcow2");
    let mut bytes = std::fs::read(&base).unwrap();
    bytes[36..40].fill(0xff);
    std::fs::write(&large, bytes).unwrap();
    for (bad, word) in [
        (&there, "outside the image's directory"),
        (&round, "backing chain"),
        (&cut, "is truncated"),
        (&large, "L1 table is too large"),
    ] {
        let refused = storage
            .create_from("e.raw", IMAGE_BYTES, bad.as_ref())
            .await;
        let refused = refused.unwrap_err();
        assert!(refused.contains(word), "{bad}: {refused}");
    }
    let small = storage.create_from("e.raw", MIB, base.as_ref()).await;
    assert!(small.unwrap_err().contains("use a larger disk"));
    assert!(!storage.root.path().join("e.raw").exists());
}
