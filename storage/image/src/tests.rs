//! Tests with handwritten files. The `cli` crate tests images that `qemu-img` wrote.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::signature::{self, Signature};
use crate::vmdk::descriptor::{Descriptor, is_descriptor};
use crate::{DiskImage, Extent, ExtentStorage, Layout};

fn padded(start: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = start.to_vec();
    bytes.resize(length, 0);
    bytes
}

fn fixed_vhd(content: &[u8]) -> Vec<u8> {
    let mut footer = padded(b"conectix", 512);
    footer[48..56].copy_from_slice(&(content.len() as u64).to_be_bytes());
    footer[63] = 2;
    let sum: u32 = footer.iter().map(|byte| u32::from(*byte)).sum();
    footer[64..68].copy_from_slice(&(!sum).to_be_bytes());
    [content, &footer].concat()
}

#[test]
fn non_disk_files_are_identified() {
    let tar = |name: &[u8]| [padded(name, 257), padded(b"ustar", 767)].concat();
    let utf16 = "\u{feff}Name : web\r\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes);
    let large_page = format!("{:32768}", "\n<!DOCTYPE html><title>Sign in</title>").repeat(2);
    for (file, words) in [
        (Vec::new(), "is empty"),
        (b"<html><body>404</body></html>".to_vec(), "an HTML page"),
        (large_page.into_bytes(), "an HTML page"),
        (b"<?xml version='1.0'?><Error/>".to_vec(), "an XML document"),
        (b"{\"message\": \"Not Found\"}".to_vec(), "a text file"),
        (utf16.collect(), "a text file"),
        (
            tar(b"shop.ovf"),
            "an OVA package, not a disk image; use: clusterctl vm import ova",
        ),
        (tar(b"disk.raw"), "a tar archive"),
        (padded(b"7z\xbc\xaf\x27\x1c", 512), "a 7z archive"),
        (padded(b"COWD", 512), "snapshot delta"),
        (padded(b"\xbe\xba\xfe\xca", 512), "snapshot delta"),
        (padded(b"LUKS\xba\xbe", 512), "is encrypted"),
        (
            padded(b"QFI\xfb\0\0\0\x01", 512),
            "version other than 2 or 3",
        ),
    ] {
        let refused = signature::check_upload(&file, file.len() as u64).unwrap_err();
        assert!(refused.to_string().contains(words), "{words}: {refused}");
    }
}

#[test]
fn a_disk_without_a_signature_is_raw() {
    for disk in [vec![0; 1000], vec![0xff; 4096], b"data\n".repeat(1 << 16)] {
        let head = &disk[..disk.len().min(signature::HEAD_BYTES)];
        assert_eq!(
            signature::identify(head, disk.len() as u64),
            Ok(Signature::Unknown)
        );
    }
}

#[test]
fn fixed_vhd_is_readable_but_not_uploadable() {
    let (directory, file) = (tempfile::tempdir().unwrap(), fixed_vhd(&[7; 4096]));
    let path = directory.path().join("disk");
    std::fs::write(&path, &file).unwrap();
    assert_eq!(DiskImage::open(&path).unwrap().size_bytes(), 4096);
    assert!(signature::check_upload_end(&file).is_err());
    assert!(signature::check_upload_end(&file[..4096]).is_ok());

    std::fs::write(&path, fixed_vhd(&padded(b"QFI\xfb", 4096))).unwrap();
    assert_eq!(Layout::of(&path, None).unwrap().size_bytes, 4096);
}

#[test]
fn a_short_iso_or_partitioned_disk_is_noticed() {
    let mut iso = [vec![0; 0x8000], padded(b"\x01CD001\x01", 2048)].concat();
    (iso[0x8051], iso[0x8081]) = (4, 8);
    assert!(signature::check_iso_length(&iso, 2 << 20).is_ok());
    assert!(signature::check_iso_length(&iso, 1 << 20).is_err());

    let mut disk = vec![0; 1024];
    assert_eq!(signature::partitioned_bytes(&disk), None);
    (disk[450], disk[454], disk[458], disk[510], disk[511]) = (0x83, 8, 24, 0x55, 0xaa);
    assert_eq!(signature::partitioned_bytes(&disk), Some(32 * 512));
    disk[512..520].copy_from_slice(b"EFI PART");
    disk[544] = 63;
    assert_eq!(signature::partitioned_bytes(&disk), Some(64 * 512));
}

#[test]
fn unusable_descriptors_are_refused() {
    for (line, words) in [
        ("parentFileNameHint=\"base.vmdk\"", "snapshot delta"),
        ("parentCID=1a2b3c4d", "snapshot delta"),
        (
            "ddb.uuid.parent=\"7c0e4a11-0000-4000-8000-000000000001\"",
            "snapshot delta",
        ),
        ("RW 8 SESPARSE \"a-sesparse.vmdk\"", "snapshot delta"),
        ("RW 8 VMFSRDM \"a-rdm.vmdk\"", "raw device mapping"),
        ("encryption.keySafe = \"vmware:key\"", "is encrypted"),
        ("ddb.iofilters = \"vmwarevmcrypt\"", "is encrypted"),
        ("RW many FLAT \"a\" 0", "invalid extent"),
        ("RW 8 FLAT \"a", "invalid extent"),
        ("R 8 FLAT \"a\" 0", "invalid extent"),
        (&"RW 8 ZERO\n".repeat(2049), "more than 2048 extents"),
    ] {
        let refused = Descriptor::parse(line.as_bytes()).unwrap_err().to_string();
        assert!(refused.contains(words), "{line}: {refused}");
    }
}

fn extents() -> impl Strategy<Value = Vec<(String, bool, u64, u64)>> {
    let name = prop::collection::vec(
        prop::sample::select(&['a', ' ', '=', '#', 'é', '-'][..]),
        1..12,
    );
    let extent = (
        name.prop_map(String::from_iter),
        any::<bool>(),
        1..1_u64 << 40,
        0..1_u64 << 20,
    );
    prop::collection::vec(extent, 1..8)
}

const MAGIC_NUMBERS: [&[u8]; 9] = [
    b"QFI\xfb\0\0\0\x02",
    b"QFI\xfb\0\0\0\x03",
    b"KDMV",
    b"# Disk DescriptorFile\nRW ",
    b"conectix",
    b"<<< ",
    b"QED\0",
    b"WithouFreSpacExt",
    b"\xff\xfe",
];

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(41),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn descriptor_extents_round_trip(
        extents in extents(),
        start in prop::sample::select(&["# Disk DescriptorFile", "\u{feff}# Disk DescriptorFile", "version=1"][..]),
        newline in prop::sample::select(&["\n", "\r\n", " \n\n\t"][..]),
    ) {
        let mut lines = vec![start.to_owned(), "parentCID=ffffffff".into(), "createType = \"vmfs\"".into()];
        let mut expected = Vec::new();
        for (name, is_flat, sectors, offset) in extents {
            let (line, storage) = if is_flat {
                (format!("RW {sectors} FLAT \"{name}\" {offset}"), ExtentStorage::Flat(name.into_bytes(), offset * 512))
            } else {
                (format!("RDONLY  {sectors}\tSPARSE \"{name}\""), ExtentStorage::Sparse(name.into_bytes()))
            };
            lines.push(line);
            expected.push(Extent { size_bytes: sectors * 512, storage });
        }
        let text = lines.join(newline) + "\0\0RW 1 ZERO";
        prop_assert!(is_descriptor(text.as_bytes()));
        prop_assert_eq!(Descriptor::parse(text.as_bytes()), Ok(Descriptor { extents: expected }));
    }

    #[test]
    fn no_header_causes_a_panic(
        magic in prop::sample::select(&MAGIC_NUMBERS[..]),
        rest in prop::collection::vec(prop_oneof![12 => Just(0), 1 => Just(0xff), 2 => 1..22_u8], 0..700),
    ) {
        let bytes = [magic, &rest].concat();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &bytes).unwrap();
        let _ = Layout::of(file.path(), None);
        let _ = signature::check_upload(&bytes, bytes.len() as u64);
        let _ = signature::check_upload_end(&bytes);
        let _ = signature::partitioned_bytes(&bytes);
    }
}
