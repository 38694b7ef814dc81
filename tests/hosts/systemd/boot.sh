#!/usr/bin/env bash
# Boots a cloud image that runs test.sh: boot.sh IMAGE DIRECTORY. DIRECTORY/seed must contain revisions 1 and 2 of the packages.
set -euo pipefail
sources=$(dirname "$(realpath "$0")")
image=$(realpath "$1")
cd "$2"

cp "$sources"/{test.sh,user-data} seed
echo '{instance-id: baton-test, local-hostname: n1}' >seed/meta-data
echo '{config: disabled}' >seed/network-config
as --32 -o guest.o "$sources/guest.s"
ld -melf_i386 -Ttext=0x7c00 --oformat=binary -o seed/guest.img guest.o
truncate -s 1M seed/guest.img

# The emulated host has no network, so it gets a copy of this host's QEMU. Both run Debian 12.
qemu=/usr/bin/qemu-system-x86_64
{
  ldd $qemu | grep -o '/lib/[^ ]*' | sed 's,^,/usr,'
  printf '%s\n' $qemu /usr/lib/x86_64-linux-gnu/qemu /usr/share/seabios /usr/share/qemu/*.{bin,rom} /usr/share/qemu/keymaps
} | cut -c 2- | tar -chf seed/qemu.tar -C / -T -
xorriso -report_about SORRY -as mkisofs -r -V cidata -o seed.iso seed
qemu-img convert -O raw "$image" host.raw
truncate -s 3G host.raw
echo ', +' | sfdisk --quiet --no-reread --no-tell-kernel -N 2 host.raw

# Time is counted in instructions, so leases do not expire when this machine is busy.
exec timeout 3300 $qemu -accel tcg -icount shift=1,sleep=off -cpu qemu64,svm=off -m 3G -display none -serial stdio -nic none \
  -device virtio-rng-pci -drive file=host.raw,format=raw,if=virtio,cache=unsafe -drive file=seed.iso,if=virtio,format=raw,readonly=on </dev/null
