# What the recipes of this folder share. Each is run in an empty folder and leaves its results in `out` there.
set -eu
recipe=$(dirname "$(realpath "$0")")
PATH=$PATH:/usr/sbin:/sbin
export MTOOLS_SKIP_CHECK=1
mkdir out

# Debian's boot loaders: syslinux for a BIOS; for UEFI shim and GRUB, as signed for Secure Boot.
LOADERS="syslinux syslinux-common shim-signed grub-efi-amd64-signed"

# unpack FOLDER PACKAGE...: has Debian's packages there, and installs nothing.
unpack() {
  into=$1
  shift
  mkdir debs
  (cd debs && apt-get -qq -o APT::Sandbox::User="$(id -un)" download "$@")
  for deb in debs/*.deb; do dpkg -x "$deb" "$into"; done
  rm -r debs
}

# boot_files KERNEL INITRAMFS COMMAND-LINE: fills the folder `boot` with what either firmware needs to start that kernel, from
# the loaders unpacked in `debian`. No loader has a menu or listens to keys: tests type before the guest is there.
boot_files() {
  mkdir -p boot/EFI/BOOT boot/EFI/debian
  cp "$1" boot/vmlinuz
  cp "$2" boot/initrd
  cp debian/usr/lib/shim/shimx64.efi.signed boot/EFI/BOOT/BOOTX64.EFI
  cp debian/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed boot/EFI/BOOT/grubx64.efi
  printf 'linux /vmlinuz %s\ninitrd /initrd\nboot\n' "$3" >boot/EFI/debian/grub.cfg
  printf 'NOESCAPE 1\nDEFAULT linux\nLABEL linux\nLINUX /vmlinuz\nINITRD /initrd\nAPPEND %s\n' "$3" >boot/syslinux.cfg
}

# fat FILE MIB CONTENT...: makes a FAT file system. Loaders read a cluster at a time, so these are large.
fat() {
  file=$1
  rm -f "$file"
  truncate -s "$2M" "$file"
  mformat -i "$file" -T $(($2 * 2048)) -h 64 -s 32 -c 64 ::
  shift 2
  mcopy -s -i "$file" "$@" ::
}

# disk QCOW2 MIB PARTITION...: makes a disk of `boot`, in a partition of that size, and of these files of whole MiB behind it.
disk() {
  image=$1
  fat boot.fat "$2" boot/*
  shift 2
  debian/usr/bin/syslinux --install boot.fat
  cp debian/usr/lib/syslinux/mbr/mbr.bin disk.raw
  at_mib=1
  kind='ef,*'
  for partition in boot.fat "$@"; do
    size_mib=$(($(stat -c %s "$partition") >> 20))
    dd if="$partition" of=disk.raw bs=1M seek=$at_mib conv=sparse status=none
    echo "${at_mib}MiB,${size_mib}MiB,$kind"
    at_mib=$((at_mib + size_mib))
    kind=83
  done >partitions
  sfdisk --quiet --no-reread --no-tell-kernel disk.raw <partitions
  qemu-img convert -f raw -O qcow2 disk.raw "$image"
}
