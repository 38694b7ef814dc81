//! Opens images that `qemu-img` and common compressors wrote.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

use super::*;

const MIB: usize = 1 << 20;

/// File names, and the `qemu-img convert` options that write them.
const FORMATS: [(&str, &str); 15] = [
    ("v3.qcow2", "qcow2"),
    ("v2.qcow2", "qcow2 -o compat=0.10"),
    ("zlib.qcow2", "qcow2 -c"),
    ("zstd.qcow2", "qcow2 -c -o compression_type=zstd"),
    (
        "extended.qcow2",
        "qcow2 -o extended_l2=on,cluster_size=128k",
    ),
    ("sparse.vmdk", "vmdk"),
    ("stream.vmdk", "vmdk -o subformat=streamOptimized"),
    ("dynamic.vhd", "vpc -o force_size=on"),
    ("fixed.vhd", "vpc -o subformat=fixed,force_size=on"),
    ("dynamic.vhdx", "vhdx -o block_size=1M"),
    ("fixed.vhdx", "vhdx -o subformat=fixed,block_size=1M"),
    ("dynamic.vdi", "vdi"),
    ("static.vdi", "vdi -o static=on"),
    ("disk.qed", "qed"),
    ("disk.hds", "parallels"),
];

/// A directory with a bootable disk in the file `raw`.
struct Scene {
    directory: tempfile::TempDir,
    content: Vec<u8>,
}

impl Scene {
    fn new(test: &str) -> Option<Scene> {
        let mut content = vec![0; 3 * MIB];
        let mut random = StdRng::seed_from_u64(1);
        random.fill_bytes(&mut content[1024..70_000]);
        random.fill_bytes(&mut content[3 * MIB - 70_000..]);
        content[510..512].copy_from_slice(&[0x55, 0xaa]);
        let scene = Scene {
            directory: tempfile::tempdir().unwrap(),
            content,
        };
        fs::write(scene.path("raw"), &scene.content).unwrap();
        let tools =
            "for tool in qemu-img qemu-io xz zstd bzip2 zip; do command -v $tool || exit 1; done";
        if !Command::new("sh")
            .args(["-c", tools])
            .output()
            .unwrap()
            .status
            .success()
        {
            host_util::skip!(test, "it needs qemu-utils, xz-utils, zstd, bzip2 and zip");
            return None;
        }
        Some(scene)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, script: &str) {
        let output = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.directory)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn convert(&self, name: &str, options: &str) {
        self.run(&format!("qemu-img convert -f raw -O {options} raw {name}"));
    }

    fn patch(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        change(&mut bytes);
        fs::write(self.path(name), bytes).unwrap();
    }

    /// Reads a disk as an upload does, skipping what is unallocated.
    fn read(&self, name: &str, declared: Option<ImageFormat>) -> Result<Vec<u8>, String> {
        let image = LocalImage::open_as(&self.path(name), declared)
            .map_err(|it| it.to_string())?
            .image;
        let mut disk = vec![0; image.size_bytes() as usize];
        let mut offset = 0;
        while offset < image.size_bytes() {
            let range = image.next_data(offset).map_err(|it| it.to_string())?;
            let data = &mut disk[range.start as usize..range.end as usize];
            image.read(data, range.start).map_err(|it| it.to_string())?;
            offset = range.end;
        }
        Ok(disk)
    }

    fn accepts(&self, name: &str) {
        assert!(
            self.read(name, None).expect(name) == self.content,
            "{name} differs"
        );
        let size_bytes = inspect(&self.path(name), None).expect(name).size_bytes;
        assert!(
            size_bytes.is_none_or(|it| it == self.content.len() as u64),
            "{name}"
        );
    }

    fn refuses(&self, name: &str, words: &str) {
        let error = self.read(name, None).map(drop).expect_err(name);
        assert!(
            error.contains(words) && !error.contains("clusterctl-image-"),
            "{name}: {error}"
        );
    }
}

#[test]
fn only_the_data_of_thin_images_is_read() {
    let Some(scene) = Scene::new("only_the_data_of_thin_images_is_read") else {
        return;
    };
    for options in ["raw", "qcow2", "qcow2 -o preallocation=metadata"] {
        scene.run(&format!(
            "rm -f thin; qemu-img create -f {options} thin 3G; qemu-io -f {} -c 'write 2G 64k' thin",
            options.split(' ').next().unwrap()
        ));
        let image = LocalImage::open(&scene.path("thin")).unwrap().image;
        let (mut offset, mut steps, mut bytes) = (0, 0, 0);
        while offset < image.size_bytes() {
            let range = image.next_data(offset).unwrap();
            (offset, steps, bytes) = (range.end, steps + 1, bytes + range.end - range.start);
        }
        // A preallocated file may end with one written block.
        let is_thin = (64 << 10..=MIB as u64).contains(&bytes) && steps < 20;
        assert!(is_thin, "{options}: {bytes} bytes in {steps} steps");
    }
}

#[test]
fn every_format_is_read_and_no_truncated_copy_is_misread() {
    let Some(scene) = Scene::new("every_format_is_read") else {
        return;
    };
    let mut random = StdRng::seed_from_u64(2);
    for (name, options) in FORMATS {
        scene.convert(name, options);
        scene.accepts(name);
        let whole = fs::read(scene.path(name)).unwrap();
        let data_end = whole.iter().rposition(|byte| *byte != 0).unwrap();
        let cuts: Vec<usize> = (0..8)
            .map(|_| random.random_range(512..data_end - 2048))
            .collect();
        for length in cuts.into_iter().chain([data_end - 2048]) {
            fs::write(scene.path(name), &whole[..length]).unwrap();
            let error =
                inspect(&scene.path(name), None).expect_err(&format!("{name} cut at {length}"));
            assert!(
                error.to_string().contains("truncated"),
                "{name} cut at {length}: {error}"
            );
        }
        fs::write(scene.path(name), &whole[..data_end - 8]).unwrap();
        assert!(
            scene
                .read(name, None)
                .ok()
                .is_none_or(|disk| disk == scene.content),
            "{name}"
        );
    }
}

#[test]
fn changed_metadata_causes_no_panic() {
    let Some(scene) = Scene::new("changed_metadata") else {
        return;
    };
    let mut random = StdRng::seed_from_u64(3);
    for (name, options) in FORMATS {
        scene.convert(name, options);
        let whole = fs::read(scene.path(name)).unwrap();
        let file = File::options().write(true).open(scene.path(name)).unwrap();
        // Unlike the disk's data, metadata is mostly zeroes.
        let is_metadata =
            |row: &[u8; 16]| *row != [0; 16] && row.iter().filter(|byte| **byte == 0).count() > 3;
        let rows = whole
            .as_chunks::<16>()
            .0
            .iter()
            .enumerate()
            .filter(|(_, row)| is_metadata(row));
        let rows: Vec<usize> = rows.map(|(number, _)| number * 16).collect();
        for _ in 0..100 {
            let at = rows[random.random_range(0..rows.len())] + 4 * random.random_range(0..3);
            let value = [0, 0xff, random.random()][random.random_range(0..3)];
            file.write_all_at(&[value; 8][..random.random_range(1..=8)], at as u64)
                .unwrap();
            let _ = inspect(&scene.path(name), None);
            file.write_all_at(&whole[at..at + 8], at as u64).unwrap();
        }
    }
}

#[test]
fn compressed_files_are_read_unless_they_are_truncated() {
    let Some(scene) = Scene::new("compressed_files") else {
        return;
    };
    scene.convert("a.vhd", "vpc -o subformat=fixed,force_size=on");
    scene.convert("a.qcow2", "qcow2");
    scene.convert("a.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    scene.run(
        "for tool in gzip xz zstd bzip2; do { head -c 1M raw | $tool -1; tail -c 2M raw | $tool -1; } >raw.$tool; done
        gzip -k a.vhd; xz -1k a.qcow2; echo hello >README; mkdir in; cp a*.vmdk in
        zip -q one.zip raw; zip -q readme.zip README a.qcow2; zip -qr split.zip in
        { gzip <raw; echo signature; } >signed.gz",
    );
    for name in [
        "raw.gzip",
        "raw.xz",
        "raw.zstd",
        "raw.bzip2",
        "a.vhd.gz",
        "a.qcow2.xz",
        "one.zip",
        "readme.zip",
        "split.zip",
        "signed.gz",
    ] {
        scene.accepts(name);
        scene.patch(name, |bytes| bytes.truncate(bytes.len() - 15));
        scene.refuses(name, "truncated");
    }
    scene.run(
        "zip -q two.zip a.vhd a.qcow2; zip -q -P key locked.zip raw; head -c 300k a.qcow2 | zstd >cut.zst
        echo '<html>' | gzip >page.gz; touch a.ovf; tar -czf a.ova.gz a.ovf raw; gzip <raw | xz >twice.xz",
    );
    scene.refuses("two.zip", "several disks");
    scene.refuses("locked.zip", "is encrypted");
    scene.refuses("cut.zst", "cut.zst is truncated");
    scene.refuses("page.gz", "an HTML page");
    scene.refuses("a.ova.gz", "vm import ova");
    scene.refuses("twice.xz", "decompress it first");
}

#[test]
fn a_declared_format_is_not_second_guessed() {
    let Some(scene) = Scene::new("a_declared_format") else {
        return;
    };
    scene.convert("nested", "qcow2");
    scene.run("gzip <raw >archive; gzip -k nested");
    for (name, content) in [
        ("nested", "nested"),
        ("archive", "archive"),
        ("nested.gz", "nested"),
    ] {
        let disk = scene.read(name, Some(ImageFormat::Raw)).unwrap();
        assert!(disk == fs::read(scene.path(content)).unwrap(), "{name}");
    }
    for (name, words) in [
        ("nested", "declared as VMDK, but is qcow2"),
        ("raw", "no known signature"),
    ] {
        let error = scene.read(name, Some(ImageFormat::Vmdk)).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_header_that_a_guest_may_have_written_opens_no_other_file() {
    let Some(scene) = Scene::new("a_header_that_a_guest") else {
        return;
    };
    scene.convert("flat.vmdk", "vmdk -o subformat=monolithicFlat");
    scene.run(
        "qemu-img create -q -f qcow2 -b raw -F raw data.raw; truncate -s 8M data.raw; gzip -k data.raw
        cp data.raw data-flat.vmdk; cp data.raw data.img; cp flat.vmdk flat.img; gzip <raw >archive.raw",
    );
    for (name, content) in [
        ("data.raw", "data.raw"),
        ("data.raw.gz", "data.raw"),
        ("data-flat.vmdk", "data.raw"),
        ("archive.raw", "archive.raw"),
    ] {
        let disk = scene.read(name, None).unwrap();
        assert!(disk == fs::read(scene.path(content)).unwrap(), "{name}");
    }
    for (name, format) in [
        ("data.img", ImageFormat::Qcow2),
        ("flat.img", ImageFormat::Vmdk),
    ] {
        scene.refuses(name, "its name does not state that format");
        assert!(scene.read(name, Some(format)).unwrap() == scene.content);
    }
}

#[test]
fn images_of_several_files_are_read() {
    let Some(scene) = Scene::new("images_of_several_files") else {
        return;
    };
    scene.convert("base.qcow2", "qcow2");
    scene.convert("zstd.qcow2", "qcow2 -c -o compression_type=zstd");
    scene.convert("data.qcow2", "qcow2 -o data_file=data");
    scene.convert("data-l2.qcow2", "qcow2 -o data_file=data-l2,extended_l2=on");
    scene.convert("flat.vmdk", "vmdk -o subformat=monolithicFlat");
    scene.convert("split.vmdk", "vmdk -o subformat=twoGbMaxExtentSparse");
    for name in ["data.qcow2", "data-l2.qcow2", "flat.vmdk", "split.vmdk"] {
        scene.accepts(name);
    }
    for (base, format) in [
        ("raw", "raw"),
        ("base.qcow2", "qcow2"),
        ("zstd.qcow2", "qcow2"),
        ("flat.vmdk", "vmdk"),
        ("split.vmdk", "vmdk"),
    ] {
        scene.run(&format!("qemu-img create -q -f qcow2 -u -b /old-host/{base} -F {format} overlay.qcow2 3M; gzip -fk overlay.qcow2"));
        scene.accepts("overlay.qcow2");
        scene.accepts("overlay.qcow2.gz");
    }
    let descriptor = "# Disk DescriptorFile\r\ncreateType=\"custom\"\r\nRDONLY 2048 VMFS \"raw\"\r\nRW 2048 ZERO\r\nRW 2048 FLAT \"C:\\VMs\\raw\" 4096\r\n";
    fs::write(scene.path("mixed.vmdk"), descriptor).unwrap();
    scene.accepts("mixed.vmdk");

    scene.refuses("split-s001.vmdk", "specify the descriptor");
    scene.run("truncate -s -1k flat-flat.vmdk split-s001.vmdk data; rm raw");
    scene.refuses("flat.vmdk", "flat-flat.vmdk is truncated");
    scene.refuses("overlay.qcow2", "split-s001.vmdk is truncated");
    scene.refuses("data.qcow2", "is truncated");
    scene.refuses("mixed.vmdk", "\"raw\", which is missing");
}

#[test]
fn an_image_cannot_name_files_outside_its_directory() {
    let Some(scene) = Scene::new("an_image_cannot_name") else {
        return;
    };
    scene.run("mkdir in; ln -s ../raw in/link; touch other");
    for options in [
        "-b ../raw -F raw",
        "-b $PWD/raw -F raw",
        "-b link -F raw",
        "-o extended_l2=on -b ../raw -F raw",
        "-o data_file=$PWD/other",
    ] {
        scene.run(&format!(
            "qemu-img create -q -f qcow2 {options} in/image.qcow2 3M"
        ));
        scene.refuses("in/image.qcow2", "outside the image's directory");
    }
    let descriptor = format!(
        "# Disk DescriptorFile\nCID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\nRW 2048 FLAT \"{}\" 0\n\0",
        scene.path("raw").display()
    );
    fs::write(scene.path("in/flat.vmdk"), &descriptor).unwrap();
    scene.refuses("in/flat.vmdk", "outside the image's directory");
    scene.convert("in/hollow.vmdk", "vmdk");
    scene.patch("in/hollow.vmdk", |bytes| {
        bytes[12..20].fill(0);
        bytes[512..][..descriptor.len()].copy_from_slice(descriptor.as_bytes());
    });
    scene.refuses("in/hollow.vmdk", "in other files");
    scene.run("qemu-img create -q -f qcow2 -u -b b -F qcow2 a.qcow2 1M; qemu-img create -q -f qcow2 -u -b a.qcow2 -F qcow2 b 1M");
    scene.refuses("a.qcow2", "more than 16 images");
}

#[test]
fn encrypted_images_and_deltas_are_refused() {
    let Some(scene) = Scene::new("encrypted_images_and_deltas") else {
        return;
    };
    // AES and LUKS. Only the header is changed, because deriving a key takes seconds.
    for method in [1, 2] {
        scene.convert("a.qcow2", "qcow2");
        scene.patch("a.qcow2", |bytes| bytes[35] = method);
        scene.refuses("a.qcow2", "is encrypted");
    }
    scene.convert("a.vmdk", "vmdk");
    scene.run("qemu-img create -q -f vmdk -b a.vmdk -F vmdk a-000001.vmdk; qemu-img create -q -f qed -b raw -F raw a.qed");
    scene.refuses("a-000001.vmdk", "consolidate");
    scene.refuses("a.qed", "based on another disk");
    scene.refuses("a.vmdk", "a-000001.vmdk");

    scene.convert("a.avhdx", "vhdx");
    scene.patch("a.avhdx", |bytes| {
        let metadata = find(bytes, b"metadata");
        // The file parameters are the first item, and bit 1 of their flags indicates a parent.
        bytes[metadata + (64 << 10) + 4] |= 2;
    });
    scene.refuses("a.avhdx", "merge the checkpoints");
}

/// The offset of the last 4 KiB page that starts with `signature`.
fn find(bytes: &[u8], signature: &[u8]) -> usize {
    bytes
        .chunks(4096)
        .rposition(|page| page.starts_with(signature))
        .unwrap()
        * 4096
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[test]
fn a_vhdx_log_is_replayed_without_changing_the_file() {
    let Some(scene) = Scene::new("a_vhdx_log") else {
        return;
    };
    scene.convert("a.vhdx", "vhdx -o block_size=1M");
    // Recreates the moment at which the last update of the block table was only in the log.
    scene.patch("a.vhdx", |bytes| {
        let entry = find(bytes, b"loge");
        let log_id = bytes[entry + 32..][..16].to_vec();
        let updated = u64::from_le_bytes(bytes[entry + 80..][..8].try_into().unwrap());
        bytes[updated as usize..][..4096].fill(0);
        for at in [64 << 10, 128 << 10] {
            let header = &mut bytes[at..][..4096];
            header[48..64].copy_from_slice(&log_id);
            header[4..8].fill(0);
            let checksum = crc32c(header);
            header[4..8].copy_from_slice(&checksum.to_le_bytes());
        }
    });
    let before = fs::read(scene.path("a.vhdx")).unwrap();
    scene.accepts("a.vhdx");
    assert!(fs::read(scene.path("a.vhdx")).unwrap() == before);
}

#[test]
fn an_image_is_refused_while_qemu_writes_it() {
    let Some(scene) = Scene::new("an_image_is_refused_while") else {
        return;
    };
    scene.convert("lazy", "qcow2 -o lazy_refcounts=on");
    for (name, format) in [("raw", "raw"), ("lazy", "qcow2")] {
        let mut qemu = Command::new("qemu-io");
        qemu.args(["-f", format, "-t", "writeback"])
            .arg(scene.path(name));
        let mut qemu = qemu
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        writeln!(qemu.stdin.as_mut().unwrap(), "write -P 0 1M 64k").unwrap();
        let mut answers = BufReader::new(qemu.stdout.take().unwrap()).lines();
        assert!(answers.next().unwrap().unwrap().contains("wrote"));
        scene.refuses(name, "QEMU has locked it for writing");
        qemu.kill().unwrap();
        qemu.wait().unwrap();
        scene.accepts(name);
    }
    assert_eq!(
        fs::read(scene.path("lazy")).unwrap()[79],
        1,
        "the dirty bit"
    );
}

#[test]
fn only_a_boot_disk_needs_a_boot_record() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, [0; 4096]).unwrap();
    let local = LocalImage::open(file.path()).unwrap();
    assert!(local.warnings(true).concat().contains("no boot record"));
    assert!(local.warnings(false).is_empty());
}

#[test]
fn a_flat_extent_is_not_taken_for_a_disk() {
    let directory = tempfile::tempdir().unwrap();
    let extent = directory.path().join("big-f002.vmdk");
    fs::write(&extent, [0; 4096]).unwrap();
    let refusal = LocalImage::open(&extent).unwrap_err().to_string();
    assert!(refusal.contains("specify the descriptor"), "{refusal}");
    LocalImage::open_as(&extent, Some(ImageFormat::Raw)).unwrap();
}

#[test]
fn only_the_base_of_a_snapshot_is_outdated() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let checkpoint = "a_01234567-89AB-CDEF-0123-456789ABCDEF.avhdx";
    for name in [checkpoint, "a-000001.vmdk"] {
        fs::write(path(name), []).unwrap();
    }
    for (name, is_outdated) in [
        ("a.vhdx", true),
        ("a.vmdk", true),
        ("a-flat.vmdk", true),
        ("a.raw", false),
        ("b-flat.vmdk", false),
    ] {
        fs::write(path(name), [0; 4096]).unwrap();
        let refusal = inspect(&path(name), None).err().map(|it| it.to_string());
        let names_snapshot = refusal.is_some_and(|it| it.contains("lacks the changes"));
        assert_eq!(names_snapshot, is_outdated, "{name}");
    }
}
