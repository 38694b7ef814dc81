#!/usr/bin/env python3
"""Imports a collection of real VM definitions, and compares each VM with an independent reading of its file.

Usage: collection.py CLUSTERCTL DIRECTORY [FILTER]

DIRECTORY has the subdirectories libvirt, proxmox and ova with definitions, and disk with gzipped VHD and VHDX images.
CLUSTERCTL must reach a disposable cluster with one volume, such as that of `clusterctl dev up`. Each definition gets
small stand-in disks in the stated formats; an OVF descriptor's file sizes are changed to match. Needs qemu-img.
"""

import gzip
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

NAME = "collection"
STAND_IN_BYTES = 1 << 20


def run(*command):
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stderr.strip()[-600:])
    return done.stdout


def parse_xml(text):
    root = ElementTree.fromstring(text)
    for element in root.iter():
        element.tag = element.tag.split("}")[-1]
        element.attrib = {key.split("}")[-1]: value for key, value in element.attrib.items()}
    return root


def mac(text):
    return text and ":".join(re.findall("..", re.sub("[:-]", "", text.lower())))


def read_libvirt(text):
    """Like the other readers, returns the expected VM. A disk is (file or None, format, size or None)."""
    domain = parse_xml(text)

    def attribute(parent, path, name):
        element = parent.find(path)
        return None if element is None else element.get(name)

    disks = [disk for disk in domain.iterfind("devices/disk") if disk.get("device") == "disk"]
    disks.sort(key=lambda disk: int(attribute(disk, "boot", "order") or 999))
    sources = [next(filter(None, map(disk.find("source").get, ["file", "dev", "name"]))) for disk in disks]
    return {
        "vcpus": int(attribute(domain, "vcpu", "current") or domain.findtext("vcpu")),
        "memory_mib": int(domain.findtext("memory")) // 1024,
        "uefi": attribute(domain, "os", "firmware") == "efi" or attribute(domain, "os/loader", "type") == "pflash",
        "tpm": domain.find("devices/tpm") is not None,
        "nics": [
            (mac(attribute(nic, "mac", "address")), attribute(nic, "vlan/tag", "id"))
            for nic in domain.iterfind("devices/interface")
        ],
        "disks": [
            (Path(path).name, attribute(disk, "driver", "type"), None)
            for path, disk in zip(sources, disks, strict=True)
        ],
    }


def read_proxmox(text):
    keys = dict(re.findall(r"^(\w+): *(.*)$", re.split(r"^\[", text, flags=re.MULTILINE)[0], re.MULTILINE))
    order = keys["boot"].removeprefix("order=").split(";") if "boot" in keys else [keys.get("bootdisk")]
    drives = [re.fullmatch(r"(ide|sata|scsi|virtio)(\d+)", key) for key in keys if "cdrom" not in keys[key]]
    drives = sorted(filter(None, drives), key=lambda it: ([*order, it[0]].index(it[0]), it[1], int(it[2])))
    files = [re.split("[:/]", keys[drive[0]].split(",")[0])[-1] for drive in drives]
    nics = [keys[key] for key in sorted(keys) if re.fullmatch(r"net\d", key)]
    return {
        "vcpus": int(keys.get("vcpus", int(keys.get("cores", 1)) * int(keys.get("sockets", 1)))),
        "memory_mib": int(keys.get("memory", 512)),
        "uefi": keys.get("bios") == "ovmf",
        "tpm": "tpmstate0" in keys,
        "nics": [(mac(nic.split(",")[0].split("=")[1]), [*re.findall(r"tag=(\d+)", nic), None][0]) for nic in nics],
        "disks": [(file, Path(file).suffix[1:] or "raw", None) for file in files],
    }


def read_ova(text):
    envelope = parse_xml(text)
    choices = envelope.findall("DeploymentOptionSection/Configuration")
    chosen = [it.get("id") for it in sorted(choices, key=lambda it: it.get("default") != "true")][:1]
    items = [it for it in envelope.find(".//VirtualHardwareSection") if it.tag.endswith("Item")]
    items = [it for it in items if "configuration" not in it.attrib or chosen[0] in it.get("configuration").split()]

    def of_type(number):
        return [item for item in items if item.findtext("ResourceType") == str(number)]

    def scaled(quantity, unit):
        return int(quantity) << (20 if unit == "MegaBytes" else int([*re.findall(r"\^(\d+)", unit), 0][0]))

    def disk(item):
        entry = envelope.find(f"DiskSection/Disk[@diskId='{item.findtext('HostResource').split('/')[-1]}']")
        size = scaled(entry.get("capacity"), entry.get("capacityAllocationUnits", ""))
        file = envelope.find(f"References/File[@id='{entry.get('fileRef')}']")
        if file is None:
            return None, None, size
        name = file.get("href") + (".000000000" if file.get("chunkSize") else "")
        return name, "stream.gz" if file.get("compression") else "stream", size

    addresses = [nic.findtext("Address") for nic in of_type(10)]
    if envelope.find(".//Machine") is not None:
        addresses = [nic.get("MACAddress") for nic in envelope.iterfind(".//Adapter[@enabled='true']")]
    memory = of_type(4)[-1]
    uefi = [".//Config[@key='firmware'][@value='efi']", ".//Firmware[@type='EFI']"]
    return {
        "vcpus": int(of_type(3)[-1].findtext("VirtualQuantity")),
        "memory_mib": scaled(memory.findtext("VirtualQuantity"), memory.findtext("AllocationUnits")) >> 20,
        "uefi": any(envelope.find(path) is not None for path in uefi),
        "tpm": "vmware.vtpm" in text,
        "nics": [(mac(address), None) for address in addresses],
        "disks": [disk(item) for item in of_type(17)],
    }


def write_stand_in(path, image_format):
    """Returns the content of the new disk, which is different for each name."""
    content = (path.name.encode() * STAND_IN_BYTES)[:STAND_IN_BYTES]
    raw = path.with_name("content")
    raw.write_bytes(content)
    is_stream = image_format.startswith("stream")
    options = ["vmdk", "-o", "subformat=streamOptimized"] if is_stream else [image_format]
    run("qemu-img", "convert", "-f", "raw", "-O", *options, raw, path)
    if image_format.endswith(".gz"):
        path.write_bytes(gzip.compress(path.read_bytes()))
    return content


def expect(what, found, expected):
    if found != expected:
        raise RuntimeError(f"{what}: {found!r:.80}, expected {expected!r:.80}")


def check_definition(ctl, file, work):
    system, text = file.parent.name, file.read_text()
    expected = {"libvirt": read_libvirt, "proxmox": read_proxmox, "ova": read_ova}[system](text)
    contents = [
        write_stand_in(work / name, kind) if name else bytes(STAND_IN_BYTES) for name, kind, _ in expected["disks"]
    ]
    if system == "ova":
        file = work / "descriptor.ovf"
        file.write_text(re.sub(r'ovf:size="\d+"', 'ovf:size="1"', text))
    run(ctl, "vm", "import", system, file, "--disks", work, "--name", NAME, "--no-start")
    spec = json.loads(run(ctl, "vm", "show", NAME, "-o", "json"))["spec"]
    boot = spec["boot"]["disk"]
    found = {**spec, "uefi": boot["firmware"] != "bios", "tpm": boot["tpm"]}
    for key in ["vcpus", "memory_mib", "uefi", "tpm"]:
        expect(key, found[key], expected[key])
    expect("NICs", len(spec["nics"]), len(expected["nics"]))
    for nic, (address, vlan) in zip(spec["nics"], expected["nics"], strict=True):
        expect("NIC", (nic["mac"], nic["vlan"]), (address or nic["mac"], vlan and int(vlan)))
    sizes = [disk["size_bytes"] for disk in spec["disks"] if disk["bus"] != "nvram"]
    expect("disk sizes", sizes, [size or STAND_IN_BYTES for _, _, size in expected["disks"]])
    copies = [f'qemu-img dd -f raw bs=1M count=1 if="$DISK{it}" of={work}/read{it}' for it in range(len(contents))]
    run(ctl, "vm", "export", NAME, "--run", " && ".join(copies))
    for number, content in enumerate(contents):
        expect(f"disk {number}", (work / f"read{number}").read_bytes(), content)


def check_disk(ctl, file, work):
    image = work / file.stem
    image.write_bytes(gzip.decompress(file.read_bytes()))
    run(ctl, "vm", "create", NAME, "--image", image, "--firmware", "bios", "--no-start")
    run(ctl, "vm", "export", NAME, "--run", f'qemu-img convert -f raw "$DISK0" {work}/read')
    run("qemu-img", "convert", "-f", "vpc" if image.suffix == ".vhd" else "vhdx", image, work / "raw")
    expect("disk", (work / "read").read_bytes(), (work / "raw").read_bytes())


def main():
    ctl, directory, pattern = [*sys.argv[1:], ""][:3]
    files = [file for file in sorted(Path(directory).glob("*/*")) if re.search(pattern, str(file))]
    correct = 0
    for file in files:
        with tempfile.TemporaryDirectory() as work:
            try:
                (check_disk if file.parent.name == "disk" else check_definition)(ctl, file, Path(work))
                correct += 1
            except RuntimeError as error:
                print(f"{file}: {error}", flush=True)
        subprocess.run([ctl, "vm", "delete", NAME, "--yes"], capture_output=True, check=False)
    print(f"{correct} of {len(files)} files import correctly")
    return 0 if files and correct == len(files) else 1


if __name__ == "__main__":
    sys.exit(main())
