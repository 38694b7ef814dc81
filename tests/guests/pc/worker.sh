#!/bin/sh
# Makes the worker's disk and its CD: Debian's cloud kernel, busybox, QEMU's guest agent and worker.c.
. "$(dirname "$0")/common.sh"

# The drivers of SCSI disks come last: loading one waits until it has found its disks.
MODULES="virtio_pci virtio_blk virtio_net virtio_console virtio_balloon virtio-rng pvpanic-mmio button evdev efivarfs isofs virtio_scsi sr_mod sd_mod"
# Without what takes an emulated processor long and tells a test nothing.
COMMAND_LINE="console=ttyS0 quiet no_timer_check mitigations=off nokaslr cryptomgr.notests init_on_alloc=0 rodata=off tsc=reliable \
noreplace-smp initcall_blacklist=tracer_init_tracefs,trace_eval_init,init_blk_tracer,crypto_kdf108_init,init_ima,slab_sysfs_init"

kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/^ *Depends: //p' | head -n 1)
version=${kernel#linux-image-}
unpack debian "$kernel" busybox-static qemu-guest-agent isolinux $LOADERS

mkdir -p root/bin root/sbin root/dev root/proc root/sys root/run root/tmp root/data root/mnt root/modules root/etc/acpi/PWRF
cp debian/bin/busybox debian/usr/sbin/qemu-ga root/bin
for applet in bin/sh sbin/hwclock; do ln -s /bin/busybox root/$applet; done
# QEMU itself needs the same libraries, so this host has them.
ldd root/bin/qemu-ga | grep -o '/[^ ]*' | xargs cp --dereference --parents -t root
cc -static -s -O2 -Wall -pthread -o root/bin/worker "$recipe/worker.c"
install "$recipe/init" root/init
install "$recipe/shutdown" root/sbin/shutdown
ln -s /sbin/shutdown root/etc/acpi/PWRF/00000080

depmod -b debian "$version"
modprobe -d debian -S "$version" --show-depends -a $MODULES >needed
awk '$1 == "insmod" && !seen[$2]++ { print 10 + count++, $2 }' needed | while read -r order module; do
  cp "$module" "root/modules/$order-${module##*/}"
done
# Not compressed: to read more is quicker than to unpack.
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >initramfs

mke2fs -q -t ext4 -E lazy_itable_init=0 data.ext4 4M >/dev/null
printf 'worker\0\0' >blocks
truncate -s 2M blocks
boot_files "debian/boot/vmlinuz-$version" initramfs "$COMMAND_LINE"
disk out/worker.qcow2 33 data.ext4 blocks

fat boot/efi.fat 6 boot/EFI
rm -r boot/EFI/BOOT
cp debian/usr/lib/ISOLINUX/isolinux.bin debian/usr/lib/syslinux/modules/bios/ldlinux.c32 boot
xorriso -report_about SORRY -as mkisofs -r -V WORKER -o out/worker.iso \
  -b isolinux.bin -no-emul-boot -boot-load-size 4 -boot-info-table -eltorito-alt-boot -e efi.fat -no-emul-boot boot
