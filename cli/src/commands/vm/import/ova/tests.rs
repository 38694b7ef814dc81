//! Tests intact, damaged and malicious packages.

use std::process::Command;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use super::*;

const OVF: &str = include_str!("../ovf/virtualbox.ovf");
const DISK: &[u8] = b"KDMV and the rest";

fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for &(name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Extracts the first disk of the package at `path`.
fn disk_at(path: &Path) -> Result<Vec<u8>, String> {
    let unpack = || {
        let (mut vm, mut package) = Package::open(path, None)?;
        package.inspect(&mut vm)?;
        let Content::Packed(disk) = &vm.disks[0].content else {
            panic!("{vm:?}")
        };
        let file = package.unpack(disk)?;
        let content = std::fs::read(&file).unwrap();
        drop(package);
        assert!(!file.exists());
        Ok(content)
    };
    unpack().map_err(|error: ImportError| error.to_string())
}

fn disk_in(archive: &[u8]) -> Result<Vec<u8>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, archive).unwrap();
    disk_at(file.path())
}

/// Extracts a package both as an archive and as a directory, and checks that the results agree.
fn check(ovf: &str, manifest: &str, disk: &[u8]) -> Result<Vec<u8>, String> {
    let files = [
        ("box.ovf", ovf.as_bytes()),
        ("box.vmdk", disk),
        ("box.mf", manifest.as_bytes()),
    ];
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    let outcome = disk_in(&archive(&files));
    assert_eq!(outcome, disk_at(&folder.path().join("box.ovf")));
    outcome
}

#[track_caller]
fn refused(outcome: Result<Vec<u8>, String>, words: &str) {
    let why = outcome.unwrap_err();
    assert!(why.contains(words), "{why}");
}

#[test]
fn files_are_checked_against_the_manifest() {
    let manifest = format!(
        "SHA1 (box.ovf) = {}\r\nSHA256(box.vmdk)= {}\n",
        hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, OVF.as_bytes())),
        hex::encode(digest(&SHA256, DISK))
    );
    assert_eq!(check(OVF, &manifest, DISK).unwrap(), DISK);
    refused(
        check(OVF, &manifest, b"KDMV and the pest"),
        "box.vmdk: the checksum",
    );
    refused(
        check(&format!("{OVF} "), &manifest, DISK),
        "box.ovf: the checksum",
    );
    refused(check(OVF, "MD5(box.vmdk)= 00", DISK), "not a SHA1");
}

#[test]
fn package_cannot_reference_outside_files() {
    for href in [
        "../box.vmdk",
        "/etc/passwd",
        "file:///etc/passwd",
        "https://example.net/a",
        "..\\a",
        "..",
    ] {
        refused(
            check(&OVF.replace("box.vmdk", href), "", DISK),
            "paths and URLs are not followed",
        );
    }
    let descriptor = b"version=1\nRW 8 FLAT \"/etc/passwd\" 0\n";
    refused(check(OVF, "", descriptor), "other files are not followed");

    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("box.ovf"), OVF).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", folder.path().join("box.vmdk")).unwrap();
    refused(
        disk_at(&folder.path().join("box.ovf")),
        "links are not followed",
    );
    let mut linked = tar::Builder::new(Vec::new());
    linked.follow_symlinks(false);
    linked.append_dir_all(".", folder.path()).unwrap();
    refused(disk_in(&linked.into_inner().unwrap()), "no such file");
}

#[test]
fn truncated_package_is_refused() {
    let whole = archive(&[("box.ovf", OVF.as_bytes()), ("box.vmdk", &DISK.repeat(512))]);
    // The archive ends with two blocks of zeros.
    for length in (128..whole.len() - 1024).step_by(128) {
        refused(disk_in(&whole[..length]), "truncated");
    }
    let longer = OVF.replace("<File ", "<File ovf:size='18' ");
    refused(check(&longer, "", DISK), "17 of 18 bytes");
}

#[test]
fn invalid_or_oversized_package_is_refused() {
    refused(disk_in(OVF.as_bytes()), "not a tar archive");
    refused(disk_in(&archive(&[("a", DISK)])), "not an OVA");
    refused(disk_in(&archive(&[("a", DISK), ("a", DISK)])), "twice");
    refused(
        disk_in(&archive(&[(&"a".repeat(3 << 20), DISK)])),
        "headers are too large",
    );
    let huge = tempfile::NamedTempFile::with_suffix(".ovf").unwrap();
    huge.as_file().set_len(100 << 20).unwrap();
    refused(disk_at(huge.path()), "too large for a VM definition");
}

#[test]
fn decompression_is_limited_by_disk_size() {
    let ovf = OVF.replace("<File ", "<File ovf:compression='gzip' ");
    assert_eq!(check(&ovf, "", &gzip(DISK)).unwrap(), DISK);
    refused(check(&ovf, "", &gzip(DISK)[..30]), "gzip");
    let bomb = gzip(&vec![0; 1 << 20]).repeat(1_000);
    refused(check(&ovf, "", &bomb), "more than the size of its disk");
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    Command::new("gzip")
        .arg("-c")
        .arg(file.path())
        .output()
        .unwrap()
        .stdout
}

#[test]
fn nested_encoded_and_gzipped_files_open() {
    for (href, descriptor, disk) in [
        ("box.vmdk", "export/box.ovf", "export/box.vmdk"),
        ("disks/box.vmdk", "box.ovf", "disks/box.vmdk"),
        ("my%20disk.vmdk", "box.ovf", "my disk.vmdk"),
        ("my%20disk.vmdk", "box.ovf", "my%20disk.vmdk"),
    ] {
        let ovf = OVF.replace("box.vmdk", href);
        let package = archive(&[(descriptor, ovf.as_bytes()), (disk, DISK)]);
        assert_eq!(disk_in(&package).unwrap(), DISK, "{disk}");
        assert_eq!(disk_in(&gzip(&package)).unwrap(), DISK, "{disk}");
    }
    let escaping = OVF.replace("box.vmdk", "%2e%2e%2fbox.vmdk");
    refused(check(&escaping, "", DISK), "are not followed");
}

#[test]
fn chunks_are_verified_and_joined() {
    let ovf = OVF.replace("<File ", "<File ovf:chunkSize='9' ovf:size='17' ");
    let manifest = format!(
        "SHA256(box.vmdk.000000001)= {}",
        hex::encode(digest(&SHA256, &DISK[9..]))
    );
    let with_last = |name, chunk| {
        disk_in(&archive(&[
            ("box.ovf", ovf.as_bytes()),
            ("box.mf", manifest.as_bytes()),
            ("box.vmdk.000000000", &DISK[..9]),
            (name, chunk),
        ]))
    };
    assert_eq!(with_last("box.vmdk.000000001", &DISK[9..]).unwrap(), DISK);
    refused(with_last("box.vmdk.000000001", b"the pest"), "checksum");
    refused(with_last("box.vmdk.000000002", &DISK[9..]), "9 of 17 bytes");
}
